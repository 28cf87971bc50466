//! Defines a recorded operation: a client's call on a key, its start and end times, and its outcome.

/// A client's request. Values and versions are plain numbers. The recorder maps them to and from its
/// protocol.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Call {
    Get,
    /// Stores the value unconditionally.
    Set {
        value: u64,
    },
    /// Stores the value only if the key is absent.
    Add {
        value: u64,
    },
    /// Stores the value only if the key still has `version`, which an earlier read returned.
    Cas {
        version: u64,
        value: u64,
    },
    Delete,
    Increment {
        by: u64,
    },
    /// Appends a piece to the existing value.
    Append {
        piece: u64,
    },
}

/// The store's reply to a completed call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// The reply to a get. It includes the version if the client requested it.
    Value {
        value: u64,
        version: Option<u64>,
    },
    /// The reply to a get of a list that was built by appends.
    Pieces(Box<[u64]>),
    /// The reply to an increment, which is the counter's new value.
    Number(u64),
    Stored,
    /// The condition of an add or append did not hold.
    NotStored,
    /// A cas failed because the key now has another version.
    Exists,
    Deleted,
    /// A get, cas, delete or increment found the key absent.
    NotFound,
}

/// The client's knowledge of whether its call took effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Done(Reply),
    /// The call did not take effect and never will.
    Refused,
    /// The call may have taken effect, may take effect later, or may never do so.
    Unknown,
}

/// One recorded operation. If the outcome is unknown, `end` is the time at which the client gave up, and the
/// call may still take effect later.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    pub key: u32,
    pub client: u32,
    pub begin: u64,
    pub end: u64,
    pub call: Call,
    pub outcome: Outcome,
}

impl Operation {
    pub fn reply(&self) -> Option<&Reply> {
        match &self.outcome {
            Outcome::Done(reply) => Some(reply),
            _ => None,
        }
    }

    pub fn is_unknown(&self) -> bool {
        self.outcome == Outcome::Unknown
    }

    /// Returns the value that a set, add or cas tried to write, regardless of the outcome.
    pub fn written(&self) -> Option<u64> {
        match self.call {
            Call::Set { value } | Call::Add { value } | Call::Cas { value, .. } => Some(value),
            _ => None,
        }
    }

    /// Returns whether this operation completed before `other` began. Every linearization must keep that
    /// order.
    pub fn precedes(&self, other: &Operation) -> bool {
        !self.is_unknown() && self.end < other.begin
    }
}
