//! Defines a script call as it is sent to the leader, and the effects that replace it in the log.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Operations;
use crate::Value;
use crate::channels::Message;

/// One call of `EVAL` or a related command. Its reply is packed with [`Script::answer`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Script {
    /// The SHA-1 of the source, in lower-case hex digits.
    pub digest: Bytes,
    /// The Lua source. It is empty if an earlier call in the same transaction carries it. On the wire it is
    /// also empty if it was sent on the connection before (`wire/sources.rs` in `dkc-cluster`).
    pub source: Bytes,
    /// `KEYS`. The first key determines the slot, and the script may use any key of that slot.
    pub keys: Vec<Bytes>,
    /// `ARGV`
    pub arguments: Vec<Bytes>,
    /// Whether the script may only read (`EVAL_RO`).
    pub is_read_only: bool,
    /// The context of the call, which limits the keys and commands that the script may use.
    pub caller: Caller,
    /// The seed for commands that choose random elements.
    pub seed: u64,
}

/// The context in which a script is called.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "CallerOnWire", into = "CallerOnWire")]
pub struct Caller {
    /// Whether the pair has an upstream. Only the declared keys were fetched from it, so other keys would
    /// wrongly appear absent and are refused.
    pub has_upstream: bool,
    /// The ACL rules of the calling user (`dkc_resp::acl::User`), or `None` for the user `default`.
    pub rights: Option<String>,
    /// For `FCALL`, the function to run. The source is then the library that defines it.
    pub function: Option<String>,
}

/// The wire format of [`Caller`]. The first two variants are short forms for a script of the user `default`.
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

/// A seed with all these bits set asks for a trace. The request has no field of its own, because a server of
/// 0.5.0 would refuse such a call.
const TRACE_BITS: u64 = 0xffff_ffff_0000_0000;

/// Follows the return value in the answer of a script that needs one slot.
const ONE_SLOT_MARK: Value = Value::Boolean(true);

/// The work that a script leaves to the slave, because a tablet runs it in only one database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DatabaseRequest {
    /// The script selected this database before it used a key. It has had no effect, and should run there.
    RunIn(u32),
    /// The script's `FLUSHALL` has emptied its own database, and the others should follow.
    FlushOthers,
}

impl DatabaseRequest {
    const RUN_IN: Value = Value::Word(Bytes::from_static(b"select"));
    const FLUSH_OTHERS: Value = Value::Word(Bytes::from_static(b"flushall"));

    /// Adds the request to the result of [`Script::answer`], as a map.
    pub fn add_to(self, answer: &mut Value) {
        let Value::Array(parts) = answer else { return };
        parts.push(Value::Map(match self {
            DatabaseRequest::RunIn(database) => vec![Self::RUN_IN, Value::Integer(database.into())],
            DatabaseRequest::FlushOthers => vec![Self::FLUSH_OTHERS, Value::Nil],
        }));
    }

    /// Returns the request in a script's answer.
    pub fn of(answer: &Value) -> Option<DatabaseRequest> {
        let Value::Array(parts) = answer else { return None };
        parts.iter().skip(1).find_map(|part| {
            let Value::Map(request) = part else { return None };
            match &request[..] {
                [name, Value::Integer(database)] if *name == Self::RUN_IN => {
                    u32::try_from(*database).ok().map(DatabaseRequest::RunIn)
                }
                [name, _] if *name == Self::FLUSH_OTHERS => Some(DatabaseRequest::FlushOthers),
                _ => None,
            }
        })
    }
}

impl Script {
    /// Marks the result of [`Script::answer`] for [`Script::needs_one_slot`].
    pub fn mark_needs_one_slot(answer: &mut Value) {
        if let Value::Array(parts) = answer
            && !parts.is_empty()
        {
            parts.insert(1, ONE_SLOT_MARK);
        }
    }

    /// Returns whether a script in a one-slot namespace has made a call that a spread namespace would refuse.
    pub fn needs_one_slot(answer: &Value) -> bool {
        matches!(answer, Value::Array(parts) if parts.get(1) == Some(&ONE_SLOT_MARK))
    }

    /// Asks the leader to return the commands that the script calls, for `MONITOR`.
    pub fn ask_for_trace(&mut self) {
        self.seed |= TRACE_BITS;
    }

    /// Returns whether [`Script::ask_for_trace`] was called.
    pub fn wants_trace(&self) -> bool {
        self.seed & TRACE_BITS == TRACE_BITS
    }

    /// Adds the commands that the script has called to the result of [`Script::answer`].
    pub fn add_trace(answer: &mut Value, calls: Vec<Vec<Bytes>>) {
        if let Value::Array(parts) = answer {
            parts.push(Value::Set(calls.into_iter().map(Value::texts).collect()));
        }
    }

    /// Returns the commands that [`Script::add_trace`] has added to an answer.
    pub fn trace(answer: &Value) -> Vec<Vec<Bytes>> {
        let Value::Array(parts) = answer else { return Vec::new() };
        let [_, .., Value::Set(calls)] = &parts[..] else { return Vec::new() };
        let word = |word: &Value| if let Value::Text(word) = word { Some(word.clone()) } else { None };
        let args = |call: &Value| {
            let Value::Array(args) = call else { return None };
            args.iter().map(word).collect()
        };
        calls.iter().filter_map(args).collect()
    }

    /// Packs the script's return value together with the messages that the slave must publish, because the
    /// channels are in another slot.
    pub fn answer(returned: Value, unpublished: Vec<Message>) -> Value {
        Value::Array(
            std::iter::once(returned).chain(unpublished.into_iter().map(Message::into_value)).collect(),
        )
    }

    /// Reverses [`Script::answer`]. The reply for a script that did not run is a plain error, which is
    /// returned unchanged.
    pub fn unpack(answer: Value) -> (Value, Vec<Message>) {
        let Value::Array(all) = answer else { return (answer, Vec::new()) };
        let mut all = all.into_iter();
        (all.next().unwrap_or(Value::Nil), all.filter_map(Message::of_value).collect())
    }
}

/// The result of evaluating a write on the leader (`evaluation/` in `dkc-tablet`). Replicas apply it instead
/// of the original write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Effects {
    /// The log index for which the write was evaluated. At any other index, the whole entry has no effect.
    pub index: u64,
    /// The operations that wrote, in execution order.
    pub operations: Operations,
    /// The reply, which the session keeps for retries. It is `None` if it is too large to keep.
    pub answer: Option<Value>,
}
