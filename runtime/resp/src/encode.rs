//! Encodes replies in RESP2 or RESP3. RESP2 has no doubles, sets or maps, so they become strings and arrays.

use bytes::BytesMut;
use dkc_kv::codec::PutFields;
use dkc_kv::decimal::score_text;
use dkc_kv::{Fault, Texts, Value};

use crate::refusal::with_visible_code;

/// The protocol version of a connection. A new connection uses RESP2.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Version {
    /// RESP2
    #[default]
    Two,
    /// RESP3, after `HELLO 3`
    Three,
}

/// Redis's error for keys in different slots, followed by the remedy, because applications often show only
/// this message. The text of `Fault::CrossSlot` omits the remedy: replicas may store it, so it cannot change.
pub(crate) const CROSS_SLOT: &str = "CROSSSLOT Keys in request don't hash to the same slot. \
    Give the keys the same {tag}.";

/// Replaces the text of `Fault::ElementTooLong`, which cannot change either.
const ELEMENT_TOO_LONG: &str = "TOOLARGE element is too long: a group or consumer may have 16384 bytes. \
    A field or member may have value_max_bytes.";

/// The maximum length of an error message. Longer messages are truncated.
const ERROR_MAX_BYTES: usize = 4096;
/// The size of the header and the line end of any bulk string, and of one with fewer than 1,000 bytes.
const BULK_FRAMING_MAX_BYTES: usize = 24;
const SHORT_BULK_FRAMING_BYTES: usize = 8;

/// Appends a reply to `out`. `now_ms` is the current Unix time, from which a remaining time to live is
/// computed.
pub fn write_value(out: &mut BytesMut, value: &Value, version: Version, now_ms: u64) {
    write_observed(out, value, version, &|| now_ms, &|_| {});
}

/// Like [`write_value`], but reads the clock only if needed, and passes each error in the reply to
/// `on_error`.
pub fn write_observed(
    out: &mut BytesMut,
    value: &Value,
    version: Version,
    now_ms: &dyn Fn() -> u64,
    on_error: &dyn Fn(&str),
) {
    match value {
        Value::Nil if version == Version::Three => out.put_slice(b"_\r\n"),
        Value::Nil => out.put_slice(b"$-1\r\n"),
        Value::NilArray if version == Version::Three => out.put_slice(b"_\r\n"),
        Value::NilArray => out.put_slice(b"*-1\r\n"),
        Value::Word(word) => {
            out.put_u8(b'+');
            out.put_slice(word);
            out.put_slice(b"\r\n");
        }
        Value::Integer(number) => write_number(out, b':', *number),
        Value::Double(score) if version == Version::Three => {
            out.put_u8(b',');
            out.put_slice(score_text(score.0).as_bytes());
            out.put_slice(b"\r\n");
        }
        Value::Double(score) => write_bulk(out, score_text(score.0).as_bytes()),
        Value::Text(text) => write_bulk(out, text),
        Value::Array(all) => write_all(out, b'*', all.len(), all, version, now_ms, on_error),
        Value::Set(all) => {
            let mark = if version == Version::Three { b'~' } else { b'*' };
            let ordered = dkc_kv::in_integer_order(all);
            write_all(out, mark, all.len(), ordered.as_ref().unwrap_or(all), version, now_ms, on_error);
        }
        Value::Map(all) | Value::Keyed(all) if version == Version::Three => {
            write_all(out, b'%', all.len() / 2, all, version, now_ms, on_error);
        }
        Value::Map(all) | Value::Pairs(all) if version == Version::Two => {
            write_all(out, b'*', all.len(), all, version, now_ms, on_error)
        }
        Value::Map(all) | Value::Pairs(all) | Value::Keyed(all) => {
            write_number(out, b'*', (all.len() / 2) as i64);
            all.chunks(2).for_each(|pair| write_all(out, b'*', pair.len(), pair, version, now_ms, on_error));
        }
        Value::Boolean(is) if version == Version::Three => {
            out.put_slice(if *is { b"#t\r\n" } else { b"#f\r\n" })
        }
        Value::Boolean(is) => write_number(out, b':', i64::from(*is)),
        Value::Error(text) => write_observed_error(out, on_error, &String::from_utf8_lossy(text)),
        Value::Remaining { until_ms, in_seconds } => {
            write_number(out, b':', remaining(*until_ms, *in_seconds, now_ms()));
        }
        Value::Fault(Fault::CrossSlot) => write_observed_error(out, on_error, CROSS_SLOT),
        Value::Fault(Fault::ElementTooLong) => write_observed_error(out, on_error, ELEMENT_TOO_LONG),
        Value::Fault(fault) => write_observed_error(out, on_error, &fault.to_string()),
    }
}

/// Appends the same bytes as [`write_value`] does for the decoded list.
pub fn write_texts(out: &mut BytesMut, texts: &Texts, version: Version) {
    out.reserve(texts.text_bytes() + texts.count() * SHORT_BULK_FRAMING_BYTES + BULK_FRAMING_MAX_BYTES);
    match version {
        Version::Three if texts.is_map() => write_number(out, b'%', texts.count() as i64 / 2),
        _ => write_array_head(out, texts.count()),
    }
    texts.iter().for_each(|text| write_bulk(out, text));
}

fn write_observed_error(out: &mut BytesMut, on_error: &dyn Fn(&str), text: &str) {
    on_error(text);
    write_error(out, text);
}

/// Returns the integer for a [`Value::Remaining`] at the time `now_ms`.
pub fn remaining(until_ms: u64, in_seconds: bool, now_ms: u64) -> i64 {
    let left_ms = until_ms.saturating_sub(now_ms);
    (if in_seconds { left_ms.saturating_add(500) / 1000 } else { left_ms }) as i64
}

/// Appends a push message, such as a message for a subscriber. RESP2 clients get an array.
pub fn write_push(out: &mut BytesMut, all: &[Value], version: Version) {
    write_all(
        out,
        if version == Version::Three { b'>' } else { b'*' },
        all.len(),
        all,
        version,
        &|| 0,
        &|_| {},
    );
}

/// Appends an error reply. Line breaks in the text are replaced by spaces, and an error about a limit gets
/// the code `TOOLARGE`.
pub fn write_error(out: &mut BytesMut, text: &str) {
    let text = with_visible_code(text);
    out.put_u8(b'-');
    let end = text.floor_char_boundary(ERROR_MAX_BYTES);
    out.extend(text[..end].bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.put_slice(b"\r\n");
}

/// Appends the header of a bulk string. The caller must append `length` bytes and CRLF.
#[inline]
pub fn write_bulk_head(out: &mut BytesMut, length: usize) {
    write_number(out, b'$', length as i64);
}

/// Encodes a command as a client sends it, which is an array of bulk strings.
pub fn command(args: &[&[u8]]) -> BytesMut {
    let mut out = BytesMut::new();
    write_array_head(&mut out, args.len());
    args.iter().for_each(|word| write_bulk(&mut out, word));
    out
}

/// Appends the header of an array. The caller must append `count` values.
pub fn write_array_head(out: &mut BytesMut, count: usize) {
    write_number(out, b'*', count as i64);
}

#[inline]
fn write_bulk(out: &mut BytesMut, text: &[u8]) {
    out.reserve(text.len() + BULK_FRAMING_MAX_BYTES);
    write_bulk_head(out, text.len());
    out.put_slice(text);
    out.put_slice(b"\r\n");
}

/// Most numbers are short lengths. A line of a fixed size needs no call of `memcpy`.
#[inline]
fn write_number(out: &mut BytesMut, mark: u8, number: i64) {
    let digit = |unit: i64| b'0' + (number / unit % 10) as u8;
    match number {
        0..10 => out.put_slice(&[mark, digit(1), b'\r', b'\n']),
        10..100 => out.put_slice(&[mark, digit(10), digit(1), b'\r', b'\n']),
        100..1000 => out.put_slice(&[mark, digit(100), digit(10), digit(1), b'\r', b'\n']),
        _ => write_long_number(out, mark, number),
    }
}

fn write_long_number(out: &mut BytesMut, mark: u8, number: i64) {
    out.put_u8(mark);
    if number < 0 {
        out.put_u8(b'-');
    }
    let (digits, start) = dkc_kv::number::decimal(number.unsigned_abs());
    out.put_slice(&digits[start..]);
    out.put_slice(b"\r\n");
}

fn write_all(
    out: &mut BytesMut,
    mark: u8,
    count: usize,
    all: &[Value],
    version: Version,
    now_ms: &dyn Fn() -> u64,
    on_error: &dyn Fn(&str),
) {
    write_number(out, mark, count as i64);
    for value in all {
        match value {
            Value::Text(text) => write_bulk(out, text),
            other => write_observed(out, other, version, now_ms, on_error),
        }
    }
}

#[cfg(test)]
mod tests {
    use dkc_kv::Reply;
    use dkc_kv::codec::{Reader, encode_reply};

    use super::*;

    #[test]
    fn texts_are_written_like_their_decoded_list() {
        let all = Vec::from_iter((0..12).map(|count| Value::Text("\r\n-".repeat(count * 40).into())));
        for (value, version) in [Value::Array(all.clone()), Value::Map(all)]
            .iter()
            .flat_map(|value| [(value, Version::Two), (value, Version::Three)])
        {
            let [mut sent, mut want, mut written] = Default::default();
            encode_reply(&Reply::Value(value.clone()), &mut sent);
            let Ok(Reply::Texts(texts)) = Reader::new(&sent.freeze(), "reply").keeping_texts(true).reply()
            else {
                panic!("{value:?} was decoded");
            };
            write_value(&mut want, value, version, 0);
            write_texts(&mut written, &texts, version);
            assert_eq!(written, want);
        }
    }

    #[test]
    fn numbers_of_every_length_are_written_in_decimal() {
        for number in (-11..1100).chain([i64::MIN, i64::MAX]) {
            let mut out = BytesMut::new();
            write_number(&mut out, b':', number);
            assert_eq!(out, format!(":{number}\r\n"));
        }
    }
}
