//! Describes a command that a batch has already sent. The protocols use this description to build replies,
//! and the activity statistics use it to find hot keys and big keys.

use dkc_kv::{Command, Expiry, Key, Operations};

/// The facts about a command that the batch keeps after the command has been sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CommandTarget {
    pub key: Option<Key>,
    pub is_write: bool,
    /// How to fetch the reply if only its size has arrived. `None` if it cannot be fetched again, in which
    /// case the server is asked for the whole reply at once.
    pub fetch: Option<Fetch>,
    /// For an increment that creates a missing counter: the same increment without the initial value. It is
    /// the fallback in a namespace that is over its quota, where existing counters can still change.
    pub update_only: Option<Box<Command>>,
}

/// The command that gets a large reply once memory is reserved for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fetch {
    /// Repeats a read of the key's record.
    Record,
    /// Repeats operations that change nothing.
    Operations(Box<Operations>),
    /// Runs a get-and-touch that was postponed because its value is large. It changes the expiry time, so it
    /// must not be repeated.
    Touch(Expiry),
}

impl CommandTarget {
    /// Returns whether the reply may be dropped and read again.
    pub fn is_repeatable(&self) -> bool {
        matches!(self.fetch, Some(Fetch::Record | Fetch::Operations(_)))
    }

    /// Returns the bytes of the key, or an empty slice for a command without a key.
    pub fn name(&self) -> &[u8] {
        self.key.as_ref().map_or(&[], |key| &key.bytes)
    }
}
