//! Defines the actions on all keys of a one-slot namespace. A flush can also span tablets.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::usage::Usage;
use crate::Capability;

/// An action with which a transaction or a script works on a whole namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamespaceAct {
    /// `FLUSHDB`
    Flush,
    /// `DBSIZE`
    Count,
    /// `KEYS`, or a whole `SCAN` in one step.
    Keys {
        /// The glob pattern that keys must match.
        pattern: Bytes,
        /// The data type that keys must have (`TYPE`).
        kind: Option<Bytes>,
        /// Whether the reply begins with a cursor, as for `SCAN`.
        is_scan: bool,
    },
    /// Returns the letters of `notify-keyspace-events`. Every tablet stores them, so this works in any
    /// namespace.
    Events,
    /// `RANDOMKEY` in a script.
    RandomKey {
        /// The seed for the choice.
        seed: u64,
    },
}

impl NamespaceAct {
    pub(super) fn usage(&self) -> Usage<'_> {
        use NamespaceAct::*;
        match self {
            Flush => Usage::write(Capability::Settings),
            Count | Keys { .. } | Events | RandomKey { .. } => Usage::read(Capability::Settings),
        }
    }
}
