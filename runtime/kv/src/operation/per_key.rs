//! Splits multi-key commands whose keys may be in different slots into one operation for each key, and
//! combines the replies.

use bytes::Bytes;

use crate::operation::{Act, CompoundAct, KeyAct, Operation, SetAnswer, StringAct};
use crate::{Expiry, Fault, Value};

/// The way in which the replies for the individual keys are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplyAggregation {
    /// An array with one element for each key, for `MGET`.
    Array,
    /// The sum of the integer replies, for `DEL` and `EXISTS`.
    Sum,
    /// `OK`, for `MSET`.
    Okay,
    /// The integer 1, for `MSETEX`.
    One,
}

impl Operation {
    /// Splits the operation into one operation for each key. Returns `None` if the command must not be split.
    #[rustfmt::skip]
    pub fn split(&self) -> Option<(Vec<Operation>, ReplyAggregation)> {
        use {CompoundAct::*, KeyAct::*, StringAct::*};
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
                Some((self.set_each(value, others, Some(Expiry::Never)), ReplyAggregation::Okay))
            }
            Act::Compound(act) => match &**act {
                CompoundAct::SetMany { value, others, condition: None, expiry } => {
                    Some((self.set_each(value, others, *expiry), ReplyAggregation::One))
                }
                SetIfEqual { .. } | TakeFields(..) | GetFieldsAndExpire(..) | SetFields { .. }
                | RankWithScore { .. } | ScanFields { .. } | ReadStreams { .. } | InspectGroup { .. }
                | SetFieldsIfKey { .. } | RestoreExpiringHash { .. } | TrackConsumers | ScanPrefix { .. }
                | SetIf { .. } | SelectBits { .. } | TrimReferenced { .. }
                | IsConsumerUnseen { .. } | Transaction(_) | CompoundAct::SetMany { .. } => None,
            },
            Act::String(
                Get | Set { .. } | GetAndExpire { .. } | GetAndDelete | Length | Append { .. }
                | GetRange { .. } | SetRange { .. } | Increment { .. } | IncrementFloat { .. } | SetBit { .. }
                | GetBit { .. } | BitCount { .. } | BitPosition { .. } | BitOperation { .. }
                | LongestCommon { .. } | CommonRanges { .. } | BitFields { .. } | StringAct::SetMany { .. },
            )
            | Act::Key(
                Expire { .. } | Persist | Remaining { .. } | ExpiresAt { .. } | Type | Encoding | Version
                | Rename { .. } | Copy { .. } | IdleTime | References | Frequency | Dump | Restore { .. }
                | Size | BadRestore(..) | Evict { .. },
            )
            | Act::List(..) | Act::Hash(..) | Act::Set(..) | Act::SortedSet(..) | Act::Stream(..)
            | Act::Publish(..) | Act::Script(..) | Act::Geo(..) | Act::HyperLogLog(..) | Act::Sort(..)
            | Act::Fields(..) | Act::Namespace(..)
            | Act::ReadPart(_) | Act::ReadWhole(_) | Act::WriteWhole { .. } | Act::DeleteIfEqual(_)
            | Act::DeleteIf { .. } | Act::DeleteEntries(_) => None,
        }
    }

    /// Returns a `SET` of this operation's key to `value`, and one for each of the other pairs.
    pub fn set_each(
        &self,
        value: &Bytes,
        others: &[(Bytes, Bytes)],
        expiry: Option<Expiry>,
    ) -> Vec<Operation> {
        let set = |(key, value): (&Bytes, &Bytes)| {
            let set =
                StringAct::Set { value: value.clone(), condition: None, expiry, answer: SetAnswer::Okay };
            Operation { key: key.clone(), act: set.into() }
        };
        let first = std::iter::once((&self.key, value));
        first.chain(others.iter().map(|(key, value)| (key, value))).map(set).collect()
    }
}

/// Combines the replies for the individual keys. An error for one key becomes the whole reply, except that
/// `MGET` reports a key of another type as nil.
pub fn gathered(gather: ReplyAggregation, mut answers: Vec<Value>) -> Value {
    if gather == ReplyAggregation::Array {
        for answer in answers.iter_mut().filter(|answer| matches!(answer, Value::Fault(Fault::WrongType))) {
            *answer = Value::Nil;
        }
    }
    let error = answers.iter().find(|answer| matches!(answer, Value::Fault(_) | Value::Error(_))).cloned();
    match (gather, error) {
        (_, Some(error)) => error,
        (ReplyAggregation::Array, None) => Value::Array(answers),
        (ReplyAggregation::Sum, None) => {
            let number = |value: &Value| if let Value::Integer(number) = value { *number } else { 0 };
            Value::Integer(answers.iter().map(number).sum())
        }
        (ReplyAggregation::Okay, None) => Value::OKAY,
        (ReplyAggregation::One, None) => Value::Integer(1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_wrong_type_in_mget_becomes_nil() {
        let wrong_type = || Value::Fault(Fault::WrongType);
        assert_eq!(gathered(ReplyAggregation::Array, vec![wrong_type()]), Value::Array(vec![Value::Nil]));
        assert_eq!(gathered(ReplyAggregation::Sum, vec![wrong_type()]), wrong_type());
        for error in [Value::Fault(Fault::AnswerTooLarge), Value::error("ERR failed")] {
            assert_eq!(gathered(ReplyAggregation::Array, vec![wrong_type(), error.clone()]), error);
            assert_eq!(gathered(ReplyAggregation::Okay, vec![Value::OKAY, error.clone()]), error);
        }
    }
}
