//! Converts the replies of Redis commands to and from the control socket's JSON.
//!
//! *Invariant:* every value survives the round trip unchanged. A `Value::Fault` is written as its Redis error
//! message, and is recognised by that message when it is read.

use dkc_kv::value::FAULTS;
use dkc_kv::{Score, Value};
use serde::{Deserialize, Serialize};

use super::{BadBase64, Blob};

/// The JSON form of a [`Value`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum AnswerJson {
    Nil,
    NilArray,
    Word(Blob),
    Integer(i64),
    /// A floating-point number, written as text because JSON has no infinity.
    Double(String),
    Text(Blob),
    Array(Vec<AnswerJson>),
    Set(Vec<AnswerJson>),
    Map(Vec<AnswerJson>),
    Pairs(Vec<AnswerJson>),
    Remaining {
        until_ms: u64,
        in_seconds: bool,
    },
    Fault(String),
    Error(Blob),
    Keyed(Vec<AnswerJson>),
    Boolean(bool),
}

/// An error in converting an [`AnswerJson`] to a [`Value`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum BadAnswer {
    #[error(transparent)]
    Base64(#[from] BadBase64),
    #[error("not a number: {0}")]
    Number(String),
    #[error("unknown fault: {0}")]
    Fault(String),
}

impl From<&Value> for AnswerJson {
    fn from(value: &Value) -> AnswerJson {
        let each = |all: &[Value]| all.iter().map(AnswerJson::from).collect();
        match value {
            Value::Nil => AnswerJson::Nil,
            Value::NilArray => AnswerJson::NilArray,
            Value::Word(text) => AnswerJson::Word(Blob::from_bytes(text)),
            Value::Integer(number) => AnswerJson::Integer(*number),
            Value::Double(score) => AnswerJson::Double(score.0.to_string()),
            Value::Text(text) => AnswerJson::Text(Blob::from_bytes(text)),
            Value::Array(all) => AnswerJson::Array(each(all)),
            Value::Set(all) => AnswerJson::Set(each(all)),
            Value::Map(all) => AnswerJson::Map(each(all)),
            Value::Pairs(all) => AnswerJson::Pairs(each(all)),
            Value::Keyed(all) => AnswerJson::Keyed(each(all)),
            Value::Error(text) => AnswerJson::Error(Blob::from_bytes(text)),
            Value::Boolean(is) => AnswerJson::Boolean(*is),
            Value::Remaining { until_ms, in_seconds } => {
                AnswerJson::Remaining { until_ms: *until_ms, in_seconds: *in_seconds }
            }
            Value::Fault(fault) => AnswerJson::Fault(fault.to_string()),
        }
    }
}

impl TryFrom<AnswerJson> for Value {
    type Error = BadAnswer;

    fn try_from(answer: AnswerJson) -> Result<Value, BadAnswer> {
        let each = |all: Vec<AnswerJson>| all.into_iter().map(Value::try_from).collect::<Result<_, _>>();
        Ok(match answer {
            AnswerJson::Nil => Value::Nil,
            AnswerJson::NilArray => Value::NilArray,
            AnswerJson::Word(text) => Value::Word(text.to_bytes()?.into()),
            AnswerJson::Integer(number) => Value::Integer(number),
            AnswerJson::Double(text) => {
                Value::Double(Score(text.parse().map_err(|_| BadAnswer::Number(text))?))
            }
            AnswerJson::Text(text) => Value::Text(text.to_bytes()?.into()),
            AnswerJson::Array(all) => Value::Array(each(all)?),
            AnswerJson::Set(all) => Value::Set(each(all)?),
            AnswerJson::Map(all) => Value::Map(each(all)?),
            AnswerJson::Pairs(all) => Value::Pairs(each(all)?),
            AnswerJson::Keyed(all) => Value::Keyed(each(all)?),
            AnswerJson::Error(text) => Value::Error(text.to_bytes()?.into()),
            AnswerJson::Boolean(is) => Value::Boolean(is),
            AnswerJson::Remaining { until_ms, in_seconds } => Value::Remaining { until_ms, in_seconds },
            AnswerJson::Fault(text) => {
                let found = FAULTS.into_iter().find(|fault| fault.to_string() == text);
                Value::Fault(found.ok_or(BadAnswer::Fault(text))?)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_answer_round_trips_and_malformed_ones_are_refused() {
        let scores = [f64::INFINITY, f64::NEG_INFINITY, 0.1, -0.0].map(|n| Value::Double(Score(n)));
        let all = Value::Array(vec![
            Value::Nil,
            Value::NilArray,
            Value::OKAY,
            Value::Integer(-7),
            Value::Text(vec![0xff, 0].into()),
            Value::Set(scores.to_vec()),
            Value::Map(vec![Value::Text("a".into()), Value::Pairs(vec![])]),
            Value::Remaining { until_ms: 5, in_seconds: true },
            Value::Array(FAULTS.map(Value::Fault).to_vec()),
        ]);
        let text = serde_json::to_string(&AnswerJson::from(&all)).unwrap();
        let read: AnswerJson = serde_json::from_str(&text).unwrap();
        assert_eq!(Value::try_from(read), Ok(all));
        for bad in [r#"{"fault":"ERR unheard of"}"#, r#"{"double":"x"}"#, r#"{"text":{"base64":"="}}"#] {
            assert!(Value::try_from(serde_json::from_str::<AnswerJson>(bad).unwrap()).is_err(), "{bad}");
        }
    }
}
