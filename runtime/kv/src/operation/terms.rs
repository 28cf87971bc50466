//! Defines the terms that a coordinator attaches to a `Prepare` or a `Decide` (see [`super::transaction`]).
//!
//! A tablet confirms the terms of a `Prepare` with one more answer, which is its packed [`Timing`].

use serde::{Deserialize, Serialize};

use super::{Act, CompoundAct, FieldAct, KeyAct, NamespaceAct, StringAct};
use crate::Expiry;

/// The reply to a step that has had no effect, because the transaction needs an attempt with a later time.
pub const OUTDATED: crate::Reply = crate::Reply::Touched;

/// The conditions under which a tablet runs its part. They are stored in logs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// The time of the attempt.
    pub timing: Timing,
    /// For a part with a flush, the first and last slot that the tablet must have, so that no slot is missed.
    pub slots: Option<(u16, u16)>,
}

/// The time of an attempt, and the findings of the parts that have run so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// The time from which all parts compute expiry times and stream ids.
    pub now_ms: u64,
    /// A tablet does not use `now_ms` if its own clock differs by more than this.
    pub tolerance_ms: u64,
    /// Whether a tablet answers [`OUTDATED`] rather than disagree with the other parts about the time.
    pub is_strict: bool,
    /// The latest of `now_ms` and the clocks of the parts' tablets.
    pub latest_ms: u64,
    /// The earliest expiry time of a key or field that a part has found alive.
    pub first_expiry_ms: u64,
}

impl Timing {
    /// Starts an attempt at `now_ms`.
    pub fn new(now_ms: u64, tolerance_ms: u64, is_strict: bool) -> Timing {
        Timing { now_ms, tolerance_ms, is_strict, latest_ms: now_ms, first_expiry_ms: u64::MAX }
    }

    /// Adds the findings of a part.
    pub fn include(&mut self, clock_ms: u64, first_expiry_ms: u64) {
        self.latest_ms = self.latest_ms.max(clock_ms);
        self.first_expiry_ms = self.first_expiry_ms.min(first_expiry_ms);
    }

    /// Returns whether all parts have found exactly the keys that are alive at `latest_ms`.
    pub fn is_consistent(&self) -> bool {
        self.latest_ms < self.first_expiry_ms
    }
}

impl Act {
    /// Returns whether the action empties its namespace.
    pub fn is_flush(&self) -> bool {
        matches!(self, Act::Namespace(NamespaceAct::Flush))
    }

    /// Returns whether the action may set an expiry time or change a stream, which stores times too.
    pub fn stores_time(&self) -> bool {
        use CompoundAct::*;
        let expiry = match self {
            Act::Stream(_) | Act::DeleteIf { .. } | Act::DeleteEntries(_) => return self.changes_data(),
            Act::String(StringAct::Set { expiry, .. } | StringAct::GetAndExpire { expiry, .. }) => *expiry,
            Act::Key(KeyAct::Expire { expiry, .. } | KeyAct::Restore { expiry, .. })
            | Act::Fields(_, FieldAct::Expire(expiry, _)) => Some(*expiry),
            // Tablets have always given the time of its transaction to a `DELIFEQ` (R1).
            Act::DeleteIfEqual(_) => return true,
            Act::Compound(act) => match **act {
                SetIfEqual { expiry, .. }
                | SetIf { expiry, .. }
                | SetMany { expiry, .. }
                | SetFields { expiry, .. }
                | SetFieldsIfKey { expiry, .. } => expiry,
                GetFieldsAndExpire(_, expiry) | RestoreExpiringHash { expiry, .. } => Some(expiry),
                TrimReferenced { .. } => return true,
                TakeFields(_)
                | SelectBits { .. }
                | RankWithScore { .. }
                | ScanFields { .. }
                | ScanPrefix { .. }
                | ReadStreams { .. }
                | InspectGroup { .. }
                | Transaction(_)
                | TrackConsumers
                | IsConsumerUnseen { .. } => None,
            },
            Act::String(_)
            | Act::Key(_)
            | Act::List(_)
            | Act::Hash(_)
            | Act::Set(_)
            | Act::SortedSet(_)
            | Act::Publish(_)
            | Act::Script(_)
            | Act::Geo(_)
            | Act::HyperLogLog(_)
            | Act::Sort(_)
            | Act::Fields(..)
            | Act::Namespace(_)
            | Act::ReadPart(_)
            | Act::ReadWhole(_)
            | Act::WriteWhole { .. } => None,
        };
        expiry.is_some_and(|expiry| expiry != Expiry::Never)
    }
}
