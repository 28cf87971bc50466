//! Splits multi-key commands whose keys may be in different slots into one operation for each key, and
//! combines the replies.

use bytes::Bytes;

use crate::operation::{Act, KeyAct, Operation, SetAnswer, StringAct};
use crate::{Expiry, Value};

/// The way in which the replies for the individual keys are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyAggregation {
    /// An array with one element for each key, for `MGET`.
    Array,
    /// The sum of the integer replies, for `DEL` and `EXISTS`.
    Sum,
    /// `OK`, for `MSET`.
    Okay,
}

impl Operation {
    /// Splits the operation into one operation for each key. Returns `None` if the command must not be split.
    #[expect(clippy::wildcard_enum_match_arm, reason = "a new command is atomic unless it is listed here")]
    pub fn split(&self) -> Option<(Vec<Operation>, ReplyAggregation)> {
        let each = |others: &[Bytes], act: &dyn Fn() -> Act| {
            let keys = std::iter::once(&self.key).chain(others);
            keys.map(|key| Operation { key: key.clone(), act: act() }).collect()
        };
        match &self.act {
            Act::String(StringAct::GetMany { others }) => {
                Some((each(others, &|| Act::String(StringAct::Get)), ReplyAggregation::Array))
            }
            Act::Key(KeyAct::Exists { others }) => Some((
                each(others, &|| Act::Key(KeyAct::Exists { others: Vec::new() })),
                ReplyAggregation::Sum,
            )),
            Act::Key(KeyAct::Delete { others }) => Some((
                each(others, &|| Act::Key(KeyAct::Delete { others: Vec::new() })),
                ReplyAggregation::Sum,
            )),
            Act::String(StringAct::SetMany { value, others, only_if_none: false }) => {
                let first = std::iter::once((&self.key, value));
                let set = |(key, value): (&Bytes, &Bytes)| Operation { key: key.clone(), act: set(value) };
                let all = first.chain(others.iter().map(|(key, value)| (key, value))).map(set);
                Some((all.collect(), ReplyAggregation::Okay))
            }
            _ => None,
        }
    }
}

fn set(value: &Bytes) -> Act {
    Act::String(StringAct::Set {
        value: value.clone(),
        condition: None,
        expiry: Some(Expiry::Never),
        answer: SetAnswer::Okay,
    })
}

/// Combines the replies for the individual keys. An error for one key becomes the whole reply, except in
/// `MGET`, where it becomes nil.
pub fn gathered(gather: ReplyAggregation, answers: Vec<Value>) -> Value {
    let fault = answers.iter().find(|answer| matches!(answer, Value::Fault(_)));
    match (gather, fault) {
        (ReplyAggregation::Array, _) => Value::Array(
            answers
                .into_iter()
                .map(|value| if matches!(value, Value::Fault(_)) { Value::Nil } else { value })
                .collect(),
        ),
        (_, Some(fault)) => fault.clone(),
        (ReplyAggregation::Sum, None) => {
            let number = |value: &Value| if let Value::Integer(number) = value { *number } else { 0 };
            Value::Integer(answers.iter().map(number).sum())
        }
        (ReplyAggregation::Okay, None) => Value::OKAY,
    }
}
