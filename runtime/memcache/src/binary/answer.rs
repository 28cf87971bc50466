//! Encodes the replies of the binary protocol.

use bytes::{BufMut, BytesMut};
use dkc_kv::{Reply, number};

use super::{ANSWER, HEAD_BYTES, Head, Opcode, Status};
use crate::answer::{ERROR_TEXT_MAX_BYTES, OUTCOME_UNKNOWN};

/// The lengths of the body's parts, for the header of a reply.
#[derive(Default)]
struct Lengths {
    extras: usize,
    key: usize,
    value: usize,
}

fn put_head(out: &mut BytesMut, head: Head, status: Status, lengths: &Lengths, version: u64) {
    let body = lengths.extras + lengths.key + lengths.value;
    out.reserve(HEAD_BYTES + body.min(HEAD_BYTES * 16));
    out.put_u8(ANSWER);
    out.put_u8(head.opcode);
    out.put_u16(lengths.key as u16);
    out.put_u8(lengths.extras as u8);
    out.put_u8(0);
    out.put_u16(status as u16);
    out.put_u32(body as u32);
    out.put_u32(head.opaque);
    out.put_u64(version);
}

/// Appends a reply that consists of a status and its standard text. A quiet request gets no reply on success.
pub fn write_status(out: &mut BytesMut, head: Head, status: Status) {
    if status != Status::Success {
        return write_failure(out, head, status, status.text());
    }
    if !is_quiet(head) {
        put_head(out, head, status, &Lengths::default(), 0);
    }
}

/// Appends an error with a custom text. Quiet requests receive errors too.
pub fn write_failure(out: &mut BytesMut, head: Head, status: Status, text: &str) {
    let text = &text.as_bytes()[..text.len().min(ERROR_TEXT_MAX_BYTES)];
    put_head(out, head, status, &Lengths { value: text.len(), ..Lengths::default() }, 0);
    out.put_slice(text);
}

/// Appends the error for a write that may or may not have been executed.
pub fn write_unknown(out: &mut BytesMut, head: Head) {
    write_failure(out, head, Status::Internal, OUTCOME_UNKNOWN);
}

/// Appends a successful reply with a text, such as the version.
pub fn write_text(out: &mut BytesMut, head: Head, text: &str) {
    put_head(out, head, Status::Success, &Lengths { value: text.len(), ..Lengths::default() }, 0);
    out.put_slice(text.as_bytes());
}

/// Appends the list of supported SASL mechanisms.
pub fn write_mechanisms(out: &mut BytesMut, head: Head) {
    write_text(out, head, "PLAIN");
}

/// Appends the reply to a command. Returns true if the caller must append the record's value.
pub fn write_packet(out: &mut BytesMut, head: Head, key: &[u8], reply: &Reply) -> bool {
    let Some((opcode, is_quiet)) = Opcode::decode(head.opcode) else { return false };
    let status = match reply {
        Reply::Record(record) if matches!(opcode, Opcode::Increment | Opcode::Decrement) => {
            if !is_quiet {
                let lengths = Lengths { value: 8, ..Lengths::default() };
                put_head(out, head, Status::Success, &lengths, record.version);
                out.put_u64(number::parse(&record.value).unwrap_or(0));
            }
            return false;
        }
        Reply::Record(record) => {
            let has_value = opcode != Opcode::Touch;
            let key = if opcode.reply_includes_key() { key } else { b"" };
            let value = if has_value { record.value.len() } else { 0 };
            let lengths = Lengths { extras: 4, key: key.len(), value };
            put_head(out, head, Status::Success, &lengths, record.version);
            out.put_u32(record.flags);
            out.put_slice(key);
            return has_value;
        }
        Reply::Stored { version } => {
            if !is_quiet {
                put_head(out, head, Status::Success, &Lengths::default(), *version);
            }
            return false;
        }
        Reply::NotFound if is_get(opcode) => {
            match (is_quiet, opcode.reply_includes_key()) {
                (true, _) => {}
                (false, true) => {
                    let lengths = Lengths { key: key.len(), ..Lengths::default() };
                    put_head(out, head, Status::NotFound, &lengths, 0);
                    out.put_slice(key);
                }
                (false, false) => write_status(out, head, Status::NotFound),
            }
            return false;
        }
        Reply::Deleted | Reply::Touched | Reply::Done => Status::Success,
        Reply::NotFound => Status::NotFound,
        Reply::Exists => Status::Exists,
        Reply::NotStored if opcode == Opcode::Add => Status::Exists,
        Reply::NotStored if opcode == Opcode::Replace => Status::NotFound,
        Reply::NotStored | Reply::TooLarge => Status::NotStored,
        Reply::NotANumber => Status::NotANumber,
        Reply::WrongType => {
            write_failure(out, head, Status::Invalid, "the key holds a list, hash, set or sorted set");
            return false;
        }
        Reply::Number { .. }
        | Reply::Keys { .. }
        | Reply::Moved(_)
        | Reply::Switching
        | Reply::Count { .. }
        | Reply::OutOfRange
        | Reply::Texts(_)
        | Reply::Value(_) => Status::Internal,
    };
    write_status(out, head, status);
    false
}

/// Converts statistics from the lines of the text protocol into one packet each, followed by an empty packet.
pub fn write_stats(out: &mut BytesMut, head: Head, lines: &[u8]) {
    for line in lines.split(|byte| *byte == b'\n') {
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        if line == b"ERROR" {
            return write_status(out, head, Status::NotFound);
        }
        if let Some(reason) = line.strip_prefix(b"SERVER_ERROR ") {
            return write_failure(out, head, Status::Temporary, &String::from_utf8_lossy(reason));
        }
        let Some(row) = line.strip_prefix(b"STAT ") else { continue };
        let end = memchr::memchr(b' ', row).unwrap_or(row.len());
        let (name, value) = (&row[..end], row.get(end + 1..).unwrap_or_default());
        let lengths = Lengths { extras: 0, key: name.len(), value: value.len() };
        put_head(out, head, Status::Success, &lengths, 0);
        out.put_slice(name);
        out.put_slice(value);
    }
    put_head(out, head, Status::Success, &Lengths::default(), 0);
}

fn is_quiet(head: Head) -> bool {
    Opcode::decode(head.opcode).is_some_and(|(_, is_quiet)| is_quiet)
}

fn is_get(opcode: Opcode) -> bool {
    matches!(
        opcode,
        Opcode::Get | Opcode::GetKey | Opcode::GetAndTouch | Opcode::GetKeyAndTouch | Opcode::Touch
    )
}
