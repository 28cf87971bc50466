//! Joins a part of a transaction with its step of the commit protocol (see [`super::transaction`]).

use bytes::Bytes;

use super::transaction::TransactionStep;
use super::{Act, CompoundAct, Operation, Operations};
use crate::{Key, Write};

impl TransactionStep {
    /// Returns this step without a part, for the tablet of `key`.
    pub fn at(self, key: Key) -> Operations {
        Operations { key, watched: Some(Vec::new()), all: Vec::new() }.with_step(self)
    }
}

impl Operations {
    /// Appends a step of the commit protocol.
    pub fn with_step(mut self, step: TransactionStep) -> Operations {
        self.all.push(Operation { key: self.key.bytes.clone(), act: CompoundAct::Transaction(step).into() });
        self
    }

    /// Returns the step of the commit protocol, if the operations end with one.
    #[inline]
    pub fn step(&self) -> Option<&TransactionStep> {
        let Act::Compound(act) = &self.all.last()?.act else { return None };
        if let CompoundAct::Transaction(step) = &**act { Some(step) } else { None }
    }

    /// Like [`Operations::step`], but the caller may change the step.
    pub fn step_mut(&mut self) -> Option<&mut TransactionStep> {
        let Act::Compound(act) = &mut self.all.last_mut()?.act else { return None };
        if let CompoundAct::Transaction(step) = &mut **act { Some(step) } else { None }
    }

    /// Returns the operations without the step.
    pub fn commands(&self) -> &[Operation] {
        &self.all[..self.all.len() - usize::from(self.step().is_some())]
    }

    /// Returns the keys of the commands, and then the watched keys. A key may occur several times.
    pub fn named_keys(&self) -> impl Iterator<Item = &Bytes> {
        let watched = self.watched.iter().flatten().map(|(key, _)| key);
        self.commands().iter().flat_map(Operation::keys).chain(watched)
    }
}

impl Write {
    /// Returns the step of the commit protocol, if this write is one.
    #[inline]
    pub fn step(&self) -> Option<&TransactionStep> {
        if let Write::Operations(operations) = self { operations.step() } else { None }
    }
}

impl Act {
    /// Returns whether a part of a transaction across slots may contain this action. It must name all keys
    /// that it uses, and every server must know it, because parts are logged as they are. A coordinator
    /// evaluates a transaction that has any other action.
    #[rustfmt::skip]
    pub fn may_span_slots(&self) -> bool {
        use CompoundAct::*;
        match self {
            Act::Script(_) | Act::Publish(_) | Act::Namespace(_) => false,
            Act::Sort(_) => !self.has_patterns(),
            Act::Compound(act) => match &**act {
                Transaction(_) | TrackConsumers | IsConsumerUnseen { .. } | ScanPrefix { .. }
                | SetIf { .. } | SelectBits { .. } | TrimReferenced { .. } => false,
                SetIfEqual { .. } | SetMany { .. } | TakeFields(..) | GetFieldsAndExpire(..) | SetFields { .. }
                | SetFieldsIfKey { .. } | RestoreExpiringHash { .. }
                | RankWithScore { .. } | ScanFields { .. } | ReadStreams { .. } | InspectGroup { .. } => true,
            },
            Act::String(_) | Act::Key(_) | Act::List(_) | Act::Hash(_) | Act::Set(_) | Act::SortedSet(_)
            | Act::Stream(_) | Act::Geo(_) | Act::HyperLogLog(_) | Act::Fields(..)
            | Act::ReadPart(_) | Act::ReadWhole(_) | Act::WriteWhole { .. } | Act::DeleteIfEqual(_)
            | Act::DeleteIf { .. } | Act::DeleteEntries(_) => true,
        }
    }
}
