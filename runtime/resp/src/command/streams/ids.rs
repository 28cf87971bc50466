//! Parses the ids of stream entries in the forms that commands accept.

use dkc_kv::operation::stream::{NewId, StreamId};

use crate::command::ErrorMessage;

const INVALID: ErrorMessage =
    ErrorMessage::Borrowed("ERR Invalid stream ID specified as stream command argument");

fn number(digits: &[u8]) -> Result<u64, ErrorMessage> {
    std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok()).ok_or(INVALID)
}

fn with_sequence(word: &[u8], missing: u64) -> Result<StreamId, ErrorMessage> {
    Ok(match memchr::memchr(b'-', word) {
        Some(at) => StreamId(number(&word[..at])?, number(&word[at + 1..])?),
        None => StreamId(number(word)?, missing),
    })
}

pub(crate) fn exact(word: &[u8]) -> Result<StreamId, ErrorMessage> {
    with_sequence(word, 0)
}

/// Parses an id, `-` or `+`. `missing` is the sequence number for an id that has none.
pub(crate) fn bound(word: &[u8], missing: u64) -> Result<StreamId, ErrorMessage> {
    match word {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => with_sequence(word, missing),
    }
}

pub(crate) fn start(word: &[u8]) -> Result<StreamId, ErrorMessage> {
    let Some(before) = word.strip_prefix(b"(") else { return bound(word, 0) };
    exact(before)?.next().ok_or("ERR invalid start ID for the interval".into())
}

pub(crate) fn end(word: &[u8]) -> Result<StreamId, ErrorMessage> {
    let Some(exclusive) = word.strip_prefix(b"(") else { return bound(word, u64::MAX) };
    with_sequence(exclusive, u64::MAX)?.previous().ok_or("ERR invalid end ID for the interval".into())
}

pub(crate) fn new(word: &[u8]) -> Result<NewId, ErrorMessage> {
    Ok(match word {
        b"*" => NewId::Any,
        [ms @ .., b'-', b'*'] => NewId::Within(number(ms)?),
        _ => NewId::Exact(exact(word)?),
    })
}
