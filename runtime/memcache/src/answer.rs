//! Encodes the replies of the text protocol. Each function appends to a connection's output buffer.

use bytes::BytesMut;
use dkc_kv::borrowed::RecordRef;
use dkc_kv::codec::PutFields;
use dkc_kv::{Record, Reply};

/// The maximum length of an error message. Longer messages are truncated.
pub(super) const ERROR_TEXT_MAX_BYTES: usize = 400;
/// The error message for a write whose outcome can no longer be determined.
pub(super) const OUTCOME_UNKNOWN: &str = "outcome unknown: the write may or may not have been carried out";

/// The error for a key that holds a Redis collection. memcached has only strings.
pub const WRONG_TYPE: &[u8] = b"SERVER_ERROR the key holds a list, hash, set or sorted set\r\n";

/// Appends the `VALUE` line, with the cas unique if `with_version` is set. The caller must append the value
/// and CRLF.
pub fn write_value_head(out: &mut BytesMut, key: &[u8], record: &Record, with_version: bool) {
    write_value_line(out, key, record.into(), with_version);
}

/// Appends the `VALUE` line, the value and CRLF.
pub fn write_value_block(out: &mut BytesMut, key: &[u8], record: RecordRef<'_>, with_version: bool) {
    write_value_line(out, key, record, with_version);
    out.put_slice(record.value);
    out.put_slice(b"\r\n");
}

fn write_value_line(out: &mut BytesMut, key: &[u8], record: RecordRef<'_>, with_version: bool) {
    out.reserve(key.len() + 64);
    out.put_slice(b"VALUE ");
    out.put_slice(key);
    out.put_u8(b' ');
    put_decimal(out, u64::from(record.flags));
    out.put_u8(b' ');
    put_decimal(out, record.value.len() as u64);
    if with_version {
        out.put_u8(b' ');
        put_decimal(out, record.version);
    }
    out.put_slice(b"\r\n");
}

/// Appends the `END` line that finishes a `get` or a list of statistics.
pub fn write_end(out: &mut BytesMut) {
    out.put_slice(b"END\r\n");
}

/// Appends the reply to a write.
pub fn write_reply(out: &mut BytesMut, reply: &Reply) {
    let word: &[u8] = match reply {
        Reply::Stored { .. } => b"STORED\r\n",
        // The parser refuses oversized values, so `TooLarge` is the result of an append or a prepend.
        Reply::NotStored | Reply::TooLarge => b"NOT_STORED\r\n",
        Reply::Exists => b"EXISTS\r\n",
        Reply::NotFound => b"NOT_FOUND\r\n",
        Reply::Deleted => b"DELETED\r\n",
        Reply::Touched => b"TOUCHED\r\n",
        Reply::Done => b"OK\r\n",
        Reply::NotANumber => b"CLIENT_ERROR cannot increment or decrement non-numeric value\r\n",
        Reply::Number { value, .. } => {
            put_decimal(out, *value);
            b"\r\n"
        }
        Reply::WrongType => WRONG_TYPE,
        Reply::Record(_)
        | Reply::Keys { .. }
        | Reply::Count { .. }
        | Reply::OutOfRange
        | Reply::Value(_)
        | Reply::Texts(_)
        | Reply::Moved(_)
        | Reply::Switching => b"SERVER_ERROR this command has no such answer\r\n",
    };
    out.put_slice(word);
}

/// Appends the error for a write that may or may not have been executed.
pub fn write_unknown(out: &mut BytesMut) {
    write_server_error(out, OUTCOME_UNKNOWN);
}

/// Appends a `SERVER_ERROR`. Except in [`write_unknown`], it means that the command was not executed and
/// never will be. Control characters are removed from the text.
pub fn write_server_error(out: &mut BytesMut, text: &str) {
    out.put_slice(b"SERVER_ERROR ");
    out.extend(text.bytes().filter(|byte| !byte.is_ascii_control()).take(ERROR_TEXT_MAX_BYTES));
    out.put_slice(b"\r\n");
}

/// Appends the reply to `version`.
pub fn write_version(out: &mut BytesMut, version: &str) {
    out.put_slice(b"VERSION ");
    out.put_slice(version.as_bytes());
    out.put_slice(b"\r\n");
}

/// Appends one line of statistics.
pub fn write_stat(out: &mut BytesMut, name: &str, value: &dyn std::fmt::Display) {
    out.put_slice(format!("STAT {name} {value}\r\n").as_bytes());
}

/// Appends one line of `stats detail dump`, with the numbers of gets, hits, sets and deletes for a key
/// prefix.
pub fn write_prefix(out: &mut BytesMut, prefix: &[u8], [gets, hits, sets, deletes]: [u64; 4]) {
    out.put_slice(b"PREFIX ");
    out.put_slice(prefix);
    out.put_slice(format!(" get {gets} hit {hits} set {sets} del {deletes}\r\n").as_bytes());
}

pub(super) fn put_decimal(out: &mut BytesMut, value: u64) {
    // Flags usually have one digit, which needs no copy of variable length.
    if value < 10 {
        return out.put_u8(b'0' + value as u8);
    }
    let (digits, start) = dkc_kv::number::decimal(value);
    out.put_slice(&digits[start..]);
}
