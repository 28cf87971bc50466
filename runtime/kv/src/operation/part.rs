//! Joins a part of a transaction with its step of the commit protocol (see [`super::transaction`]).

use bytes::Bytes;
use dkc_base::ids::Namespace;

use super::transaction::TransactionStep;
use super::{Act, CompoundAct, KeyAct, Operation, Operations};
use crate::{Key, Write};

impl TransactionStep {
    /// Returns this step without a part, for the tablet of `key`.
    pub fn at(self, key: Key) -> Operations {
        Operations { key, watched: Some(Vec::new()), all: Vec::new() }.with_step(self)
    }
}

impl Operations {
    /// Returns the request of `MOVE`. Release 0.3.0 answers it with `CROSSSLOT`, because it has a step but is
    /// no transaction.
    #[doc(hidden)]
    pub fn move_to(source: Key, target: Namespace) -> Operations {
        let act = KeyAct::Rename { to: source.bytes.clone(), only_if_absent: true };
        Operations::transfer(source, act, target)
    }

    /// Like [`Operations::move_to`], for `COPY` with a target in another namespace.
    #[doc(hidden)]
    pub fn copy_to(source: Key, target: Key, replaces: bool) -> Operations {
        Operations::transfer(source, KeyAct::Copy { to: target.bytes, replaces }, target.namespace)
    }

    fn transfer(source: Key, act: KeyAct, namespace: Namespace) -> Operations {
        Operations::one(source.namespace, Operation { key: source.bytes, act: act.into() })
            .with_step(TransactionStep::InNamespace { namespace, must_be_absent: false })
    }

    /// Returns the target of a request from [`Operations::move_to`] or [`Operations::copy_to`].
    #[doc(hidden)]
    pub fn transfer_target(&self) -> Option<Key> {
        let TransactionStep::InNamespace { namespace, .. } = self.step()? else { return None };
        let [Operation { act: Act::Key(KeyAct::Rename { to, .. } | KeyAct::Copy { to, .. }), .. }] =
            self.commands()
        else {
            return None;
        };
        self.watched.is_none().then(|| Key { namespace: namespace.clone(), bytes: to.clone() })
    }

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
    /// Returns whether a transaction across slots may contain this action. It must name all keys that it
    /// uses. Parts are logged without an evaluation, so a compound action of a later release needs a feature.
    #[rustfmt::skip]
    pub fn may_span_slots(&self) -> bool {
        use CompoundAct::*;
        match self {
            Act::Script(_) | Act::Publish(_) | Act::Namespace(_) => false,
            Act::Sort(_) => !self.has_patterns(),
            Act::Compound(act) => match **act {
                Transaction(_) | TrackConsumers | IsConsumerUnseen { .. } => false,
                SetIfEqual { .. } | SetMany { .. } | TakeFields(..) | GetFieldsAndExpire(..) | SetFields { .. }
                | SetFieldsIfKey { .. } | RestoreExpiringHash { .. }
                | RankWithScore { .. } | ScanFields { .. } | ReadStreams { .. } | InspectGroup { .. } => true,
            },
            Act::String(_) | Act::Key(_) | Act::List(_) | Act::Hash(_) | Act::Set(_) | Act::SortedSet(_)
            | Act::Stream(_) | Act::Geo(_) | Act::HyperLogLog(_) | Act::Fields(..) => true,
        }
    }
}
