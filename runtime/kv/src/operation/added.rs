//! Defines the actions that were added after release 0.4.0. Unlike [`Act`](super::Act), this enum can grow.
//!
//! *Invariant:* the position of a variant is its tag in requests and logs. So variants are only added at the
//! end, and their fields never change.
//!
//! *Invariant:* an action names all keys that it uses, so it may be part of a transaction across slots.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::stream::StreamId;
use super::usage::Usage;
use crate::Capability;

/// An action that release 0.4.0 lacks. `into` makes it an [`Act`](super::Act), whose `kind` returns it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddedAct {
    /// `XACKDEL`, with its consumer group.
    AcknowledgeAndDelete(Bytes, References, Vec<StreamId>),
    /// `XDELEX`
    DeleteEntries(References, Vec<StreamId>),
    /// `DELEX` with a condition.
    DeleteIf {
        /// The value, or its digest in hexadecimal.
        expected: Bytes,
        /// Whether `expected` is the XXH3 digest of the value.
        is_digest: bool,
        /// Whether the key is deleted if it matches, or if it differs.
        must_match: bool,
    },
}

impl AddedAct {
    pub(crate) fn usage(&self) -> Usage<'_> {
        match self {
            AddedAct::AcknowledgeAndDelete(..) | AddedAct::DeleteEntries(..) => {
                Usage::write(Capability::ConditionalDeletes)
            }
            AddedAct::DeleteIf { .. } => Usage::write(Capability::ConditionalDeletes).composed(),
        }
    }
}

/// The treatment of a stream's entry that consumer groups still need.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum References {
    /// `KEEPREF` deletes the entry, and leaves it pending in the groups.
    Keep,
    /// `DELREF` deletes the entry, and removes it from the pending entries of all groups.
    Delete,
    /// `ACKED` keeps the entry until all groups have read and acknowledged it.
    Wait,
}
