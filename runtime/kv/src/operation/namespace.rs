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
    /// `KEYS`, or a whole `SCAN` in one step for a leader that lacks [`NamespaceAct::Scan`].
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
    /// `RANDOMKEY`
    RandomKey {
        /// The seed for the choice.
        seed: u64,
    },
    /// One step of `SCAN`. It depends on the leader's cache of cursors, so it never enters the log.
    Scan {
        /// The cursor that the client has sent.
        cursor: u64,
        /// The number of keys to examine.
        count: u32,
        /// The glob pattern that keys must match.
        pattern: Bytes,
        /// The data type that keys must have (`TYPE`).
        kind: Option<Bytes>,
    },
}

impl NamespaceAct {
    #[inline(always)]
    pub(super) fn usage(&self) -> Usage<'_> {
        use NamespaceAct::*;
        match self {
            Flush => Usage::write(Capability::Settings),
            Count | Keys { .. } | Events | RandomKey { .. } | Scan { .. } => {
                Usage::read(Capability::Settings)
            }
        }
    }
}
