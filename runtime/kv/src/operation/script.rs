//! A script on its way to the leader, and what the log has in its place.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Operations;
use crate::Value;
use crate::channels::Message;

/// One call of `EVAL`. Its answer is packed with `Script::answer`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// The SHA-1 of the source, in small hex digits.
    pub digest: Bytes,
    /// Lua. Empty where an earlier call of the same transaction has it, and on the wire where the connection
    /// has carried it before (`wire::sources`).
    pub source: Bytes,
    /// `KEYS`. The first one decides the slot, in which the script may use any key.
    pub keys: Vec<Bytes>,
    /// `ARGV`
    pub arguments: Vec<Bytes>,
    /// `EVAL_RO`
    pub is_read_only: bool,
    /// What it may use.
    pub caller: Caller,
    /// Decides what commands draw by chance.
    pub seed: u64,
}

/// The circumstances of a call.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "CallerOnWire", into = "CallerOnWire")]
pub struct Caller {
    /// Only `keys` were fetched from the pair's upstream: any other key would seem to be missing, and is
    /// refused.
    pub has_upstream: bool,
    /// The rules of its user (`acl::User`), unless that is `default`.
    pub rights: Option<String>,
    /// `FCALL`: the source is a library, and this function of it runs.
    pub function: Option<String>,
}

/// Wire 5 has the first two.
#[derive(Serialize, Deserialize)]
enum CallerOnWire {
    Plain,
    WithUpstream,
    Whole(bool, Option<String>, Option<String>),
}

impl From<Caller> for CallerOnWire {
    fn from(caller: Caller) -> CallerOnWire {
        match (caller.has_upstream, caller.rights, caller.function) {
            (false, None, None) => CallerOnWire::Plain,
            (true, None, None) => CallerOnWire::WithUpstream,
            (has_upstream, rights, function) => CallerOnWire::Whole(has_upstream, rights, function),
        }
    }
}

impl From<CallerOnWire> for Caller {
    fn from(caller: CallerOnWire) -> Caller {
        match caller {
            CallerOnWire::Plain => Caller::default(),
            CallerOnWire::WithUpstream => Caller { has_upstream: true, ..Caller::default() },
            CallerOnWire::Whole(has_upstream, rights, function) => Caller { has_upstream, rights, function },
        }
    }
}

impl Script {
    /// What the script returned, with the messages that the slave has to publish because the channels lie in
    /// another slot.
    pub fn answer(returned: Value, unpublished: Vec<Message>) -> Value {
        Value::Array(
            std::iter::once(returned).chain(unpublished.into_iter().map(Message::into_value)).collect(),
        )
    }

    /// The reverse. A script that was not run has a bare error as its answer.
    pub fn unpack(answer: Value) -> (Value, Vec<Message>) {
        let Value::Array(all) = answer else { return (answer, Vec::new()) };
        let mut all = all.into_iter();
        (all.next().unwrap_or(Value::Nil), all.filter_map(Message::of_value).collect())
    }
}

/// What a write came to when the leader rehearsed it (`tablet::rehearsal`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Effects {
    /// The index in the log for which it was rehearsed; at any other the whole entry is void.
    pub index: u64,
    /// Those that wrote, in their order.
    pub operations: Operations,
    /// For retries. `None`: too large for a session to keep.
    pub answer: Option<Value>,
}
