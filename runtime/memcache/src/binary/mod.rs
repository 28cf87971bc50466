//! Implements the binary protocol of memcached 1.6, which PHP's sessions, dalli and memjs require. The first
//! byte of a connection distinguishes it from the text protocol.
//!
//! ```text
//! request  0x80 | u8 opcode | u16 key's length | u8 extras' length | u8 0 | u16 0 | u32 body's length | u32 opaque | u64 cas
//!          | extras | key | value
//! answer   0x81, and the same with u16 status in the place of the second 0
//! ```

mod answer;
mod parse;
#[cfg(test)]
mod tests;

pub use answer::{
    write_failure, write_mechanisms, write_packet, write_stats, write_status, write_text, write_unknown,
};
use bytes::Bytes;
use dkc_kv::{Command, Expiry, Key};
pub use parse::BinaryParser;

/// The first byte of every request.
pub const BINARY_REQUEST: u8 = 0x80;
const ANSWER: u8 = 0x81;
const HEAD_BYTES: usize = 24;

/// The header fields of a request that its reply repeats.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    opcode: u8,
    opaque: u32,
}

impl Head {
    /// Returns whether the request is a `set`, with or without a cas value.
    pub fn is_set(self) -> bool {
        matches!(Opcode::decode(self.opcode), Some((Opcode::Set, _)))
    }
}

/// A binary command. The quiet and the normal form share a variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Opcode {
    Get,
    Set,
    Add,
    Replace,
    Delete,
    Increment,
    Decrement,
    Quit,
    Flush,
    Noop,
    Version,
    GetKey,
    Append,
    Prepend,
    Stat,
    Touch,
    GetAndTouch,
    GetKeyAndTouch,
    Mechanisms,
    Login,
    LoginStep,
}

impl Opcode {
    /// Decodes an opcode, and returns whether it is the quiet form. Quiet commands omit the reply for a
    /// successful write or a missed read.
    fn decode(byte: u8) -> Option<(Opcode, bool)> {
        Some(match byte {
            0x00 => (Opcode::Get, false),
            0x01 => (Opcode::Set, false),
            0x02 => (Opcode::Add, false),
            0x03 => (Opcode::Replace, false),
            0x04 => (Opcode::Delete, false),
            0x05 => (Opcode::Increment, false),
            0x06 => (Opcode::Decrement, false),
            0x07 => (Opcode::Quit, false),
            0x08 => (Opcode::Flush, false),
            0x09 => (Opcode::Get, true),
            0x0a => (Opcode::Noop, false),
            0x0b => (Opcode::Version, false),
            0x0c => (Opcode::GetKey, false),
            0x0d => (Opcode::GetKey, true),
            0x0e => (Opcode::Append, false),
            0x0f => (Opcode::Prepend, false),
            0x10 => (Opcode::Stat, false),
            0x11 => (Opcode::Set, true),
            0x12 => (Opcode::Add, true),
            0x13 => (Opcode::Replace, true),
            0x14 => (Opcode::Delete, true),
            0x15 => (Opcode::Increment, true),
            0x16 => (Opcode::Decrement, true),
            0x17 => (Opcode::Quit, true),
            0x18 => (Opcode::Flush, true),
            0x19 => (Opcode::Append, true),
            0x1a => (Opcode::Prepend, true),
            0x1c => (Opcode::Touch, false),
            0x1d => (Opcode::GetAndTouch, false),
            0x1e => (Opcode::GetAndTouch, true),
            0x20 => (Opcode::Mechanisms, false),
            0x21 => (Opcode::Login, false),
            0x22 => (Opcode::LoginStep, false),
            0x23 => (Opcode::GetKeyAndTouch, false),
            0x24 => (Opcode::GetKeyAndTouch, true),
            _ => return None,
        })
    }

    fn reply_includes_key(self) -> bool {
        matches!(self, Opcode::GetKey | Opcode::GetKeyAndTouch)
    }
}

/// The status of a reply, with memcached's codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// The request succeeded.
    Success = 0x00,
    /// There is no such record.
    NotFound = 0x01,
    /// The record exists, or has another version.
    Exists = 0x02,
    /// The value is larger than the limit.
    TooLarge = 0x03,
    /// The request is malformed for its opcode.
    Invalid = 0x04,
    /// An append or prepend found no record, or its result would be too large.
    NotStored = 0x05,
    /// The value to increment or decrement is not a number.
    NotANumber = 0x06,
    /// The password is wrong, or the client has not logged in.
    Unauthenticated = 0x20,
    /// The opcode is unknown.
    Unknown = 0x81,
    /// There is no memory for the value at the moment.
    OutOfMemory = 0x82,
    /// Another error, which the reply's text describes.
    Internal = 0x84,
    /// No server executed the request.
    Temporary = 0x86,
}

impl Status {
    fn text(self) -> &'static str {
        match self {
            Status::Success => "",
            Status::NotFound => "Not found",
            Status::Exists => "Data exists for key.",
            Status::TooLarge => "Too large.",
            Status::Invalid => "Invalid arguments",
            Status::NotStored => "Not stored.",
            Status::NotANumber => "Non-numeric server-side value for incr or decr",
            Status::Unauthenticated => "Auth failure.",
            Status::Unknown => "Unknown command",
            Status::OutOfMemory => "Out of memory",
            Status::Internal => "Internal error",
            Status::Temporary => "Temporary failure",
        }
    }
}

/// The result of [`BinaryParser::next`]. For every variant except `NeedMore`, the parser has consumed the
/// corresponding input. The type does not implement `Debug`, so that passwords cannot be logged.
pub enum Packet {
    /// The buffer does not contain a complete request yet.
    NeedMore {
        /// The minimum number of missing bytes, at least 1.
        bytes_min: usize,
    },
    /// A request to execute. Replies must be sent in the order of the requests.
    Request(Head, BinaryRequest),
    /// The caller must close the connection after sending the earlier replies. Every later call returns
    /// `Close` too.
    Close,
}

/// The kinds of binary requests. Each variant says how the caller must reply.
pub enum BinaryRequest {
    /// A command for a tablet. Reply with [`write_packet`].
    Command(Command),
    /// A `set` that was refused, because the value is too large or memory is short. Delete the old value,
    /// then reply with the status.
    Unstored {
        /// The key to delete. It need not exist.
        key: Key,
        /// The reason for the refusal.
        status: Status,
    },
    /// A flush. Send a `Write::Flush` to every tablet, then reply with [`write_status`].
    Flush {
        /// The time of the flush. It is `After(0)` if there is no delay, and never `Never`.
        when: Expiry,
    },
    /// A request for statistics. Reply with [`write_stats`].
    Stats {
        /// The group of statistics. It is empty for the general statistics.
        word: Bytes,
    },
    /// A request with nothing to execute. Reply with [`write_status`].
    Answer(Status),
    /// A request for the version. Reply with [`write_text`].
    Version,
    /// A request for the SASL mechanisms. Reply with [`write_mechanisms`].
    Mechanisms,
    /// A SASL PLAIN login. Check the credentials, then reply with [`write_text`] or
    /// [`Status::Unauthenticated`].
    Login {
        /// The user name (SASL's authentication identity).
        user: Bytes,
        /// The password in plain text.
        password: Bytes,
    },
}
