//! memcached's binary protocol, as 1.6 speaks it beside text and meta commands: PHP's sessions, dalli and
//! memjs know no other. The first byte of a connection tells it from text.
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

/// What an answer repeats of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Head {
    opcode: u8,
    opaque: u32,
}

impl Head {
    /// Whether the request is a `set`, with or without a cas value.
    pub fn is_set(self) -> bool {
        matches!(Opcode::of(self.opcode), Some((Opcode::Set, _)))
    }
}

/// Without its quiet form.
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
    /// And whether an answer that says nothing new is left out.
    fn of(byte: u8) -> Option<(Opcode, bool)> {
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

    fn names_key(self) -> bool {
        matches!(self, Opcode::GetKey | Opcode::GetKeyAndTouch)
    }
}

/// The outcome of a request, in memcached's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    /// It was done.
    Success = 0x00,
    /// There is no such record.
    NotFound = 0x01,
    /// The record exists, or has another version.
    Exists = 0x02,
    /// The value is larger than the limit.
    TooLarge = 0x03,
    /// The request has not the form that its opcode wants.
    Invalid = 0x04,
    /// There is nothing to append to.
    NotStored = 0x05,
    /// Counting in what is no number.
    NotANumber = 0x06,
    /// The password is wrong, or was not shown.
    Unauthenticated = 0x20,
    /// No such opcode.
    Unknown = 0x81,
    /// There is no memory for the value at the moment.
    OutOfMemory = 0x82,
    /// Something else went wrong, and the text says what.
    Internal = 0x84,
    /// No server carried it out.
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

/// What the parser found at the beginning of the buffer. Everything but `NeedMore` has been taken out of it.
/// Without `Debug`: nothing logs a password.
pub enum Packet {
    /// Nothing whole yet; at least so many bytes are missing.
    NeedMore {
        /// At least 1.
        bytes_min: usize,
    },
    /// To be carried out; its answer keeps its place among the others.
    Request(Head, BinaryRequest),
    /// Close the connection once the answers before are sent. Returned again by every later call.
    Close,
}

/// What a request asks for, and how it is answered.
pub enum BinaryRequest {
    /// With `write_packet`.
    Command(Command),
    /// A value that there is no room for, with this status once what the key held is removed.
    Unstored {
        /// To be deleted, whether or not it exists.
        key: Key,
        /// Why.
        status: Status,
    },
    /// A `Write::Flush` for every tablet; with `write_status`. `when` is never `Never`.
    Flush {
        /// `After(0)` without a delay.
        when: Expiry,
    },
    /// With `write_stats`.
    Stats {
        /// Empty for the general ones.
        word: Bytes,
    },
    /// Nothing is to be done; with `write_status`.
    Answer(Status),
    /// With `write_text`.
    Version,
    /// With `write_mechanisms`.
    Mechanisms,
    /// To be compared; with `write_text` or `Status::Unauthenticated`.
    Login {
        /// As SASL's PLAIN has it.
        user: Bytes,
        /// Likewise.
        password: Bytes,
    },
}
