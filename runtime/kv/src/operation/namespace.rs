//! Operations on all keys of a namespace with a tag, which lie in one slot.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::usage::Usage;
use crate::Feature;

/// What a transaction or a script does with all keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum NamespaceAct {
    /// `FLUSHDB`
    Flush,
    /// `DBSIZE`
    Count,
    /// `KEYS`, or a whole `SCAN` in one step.
    Keys {
        /// A glob.
        pattern: Bytes,
        /// `TYPE`
        kind: Option<Bytes>,
        /// The answer begins with a cursor.
        is_scan: bool,
    },
    /// The letters of `notify-keyspace-events`, which every tablet knows of any namespace.
    Events,
}

impl NamespaceAct {
    pub(super) fn usage(&self) -> Usage {
        use NamespaceAct::*;
        match self {
            Flush => Usage::write(Feature::Settings),
            Count | Keys { .. } | Events => Usage::read(Feature::Settings),
        }
    }
}
