//! Turns reads into writes, so that they run at a position in the log between two writes of a pipeline.
//!
//! The resulting writes can be applied by every release. [`Operations`] that only read are already such a
//! write. For a [`Read::Get`], the leader evaluates the write and logs only the reply.

use crate::{Operations, Read, Recache, Record, Reply, Value, Write};

impl Read {
    /// Returns the write that performs this read in the log, or `None` if the read does not concern specific
    /// keys.
    pub fn logged(&self) -> Option<Write> {
        let operations = match self {
            Read::Get { key } => Box::new(Operations::read_of_record(key.clone())),
            Read::Operations(operations) => operations.clone(),
            _ => return None,
        };
        Some(Write::Operations(operations))
    }
}

/// Packs the reply to a `Read::Get` as a value, which sessions can keep for retries.
pub fn pack(reply: Reply) -> Value {
    let number = |number: u64| Value::Integer(number.cast_signed());
    Value::Array(match reply {
        Reply::Record(record) => vec![
            Value::Text(record.value),
            number(record.flags.into()),
            number(record.version),
            record.expires_at_ms.map_or(Value::Nil, number),
            number(record.recache.with_time(record.modified_at_ms)),
        ],
        Reply::WrongType => vec![Value::Nil],
        _ => Vec::new(),
    })
}

/// Reverses [`pack`]. Returns `None` for any other reply.
pub fn unpack(reply: &Reply) -> Option<Reply> {
    let Reply::Value(Value::Array(parts)) = reply else { return None };
    let number =
        |part: &Value| if let Value::Integer(item) = part { Some(item.cast_unsigned()) } else { None };
    match &parts[..] {
        [] => Some(Reply::NotFound),
        [Value::Nil] => Some(Reply::WrongType),
        [Value::Text(value), flags, version, expiry, time] => {
            let (modified_at_ms, recache) = Recache::split(number(time)?);
            Some(Reply::Record(Record {
                value: value.clone(),
                flags: number(flags)?.try_into().ok()?,
                version: number(version)?,
                expires_at_ms: number(expiry),
                modified_at_ms,
                recache,
            }))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Winner;

    #[test]
    fn every_reply_to_a_get_survives_packing() {
        let record = |expires_at_ms| {
            Reply::Record(Record {
                value: "v".into(),
                flags: u32::MAX,
                version: u64::MAX,
                expires_at_ms,
                modified_at_ms: 7,
                recache: Recache { is_stale: true, winner: Winner::Other },
            })
        };
        for reply in [Reply::NotFound, Reply::WrongType, record(None), record(Some(u64::MAX))] {
            assert_eq!(unpack(&Reply::Value(pack(reply.clone()))), Some(reply));
        }
        assert_eq!(unpack(&Reply::Value(Value::Nil)), None);
    }
}
