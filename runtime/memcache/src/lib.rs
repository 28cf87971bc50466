//! Implements the server side of memcached 1.6's text, meta and binary protocols without any I/O.
//!
//! The parsers turn a client's bytes into the commands of `dkc-kv`, and the `write_*` functions encode the
//! replies. `dkc-slave` uses the crate for its memcached connections, and is responsible for sockets,
//! routing, statistics and checking passwords. Messages, limits and edge cases follow memcached 1.6.18. The
//! tests compare the replies byte for byte with tables recorded from that release.
//!
//! ```text
//!           ┌─ LoginParser ───▶ Login (text protocol, until the client has logged in)
//! bytes ────┼─ Parser ────────▶ Request ────────┬──▶ dkc_kv::Command ──▶ slave ──▶ tablet
//!           └─ BinaryParser ──▶ BinaryRequest ──┘                                    │
//!                                                                                    ▼
//! bytes ◀── write_reply, write_value_head, write_meta, write_packet ◀──────── dkc_kv::Reply
//! ```
//!
//! # Differences from memcached
//!
//! - Numbers that exceed memcached's types, such as flags above 32 bits, lengths and times, are either
//!   refused or used in full. memcached drops their upper bits.
//! - The line of a `get`, `gets`, `gat` or `gats` is limited to [`MULTIGET_LINE_MAX_BYTES`]. memcached has no
//!   limit for `get`, and closes the connection on a long `gat`.
//! - A TLS handshake or an HTTP request line closes the connection ([`ForeignProtocol`]). memcached answers
//!   `ERROR` to a request line without `HTTP/`.
//! - `me` and the flags `h` and `l` of `mg` report only the accesses that one pair of one slave has seen
//!   ([`AccessTable`]).
//! - The flags `T` and `N` of `mg` take effect before `t` and `R`, in whatever order they are sent. The flag
//!   `T` of `ma` takes effect even if the number gets longer.
//! - dkc does not store whether a key was sent as base64. A reply uses the encoding of its request.
//! - An `ms` with an invalid length closes the connection. Any other refused `ms` discards its data block.
//! - An unknown command that seems to announce a data block closes the connection, because the block would be
//!   parsed as commands.
//! - Commands that tune the cache get the replies of a memcached in which the feature is disabled
//!   (`admin.rs`). Key listings omit access times (`listing.rs`).
//! - A refused `get` only produces its own error. memcached also drops the previous reply if both commands
//!   arrived together.
//!
//! # Invariants
//!
//! - The crate performs no I/O and reads no clock. The time is an argument.
//! - Each call of a parser consumes input or asks for more. No input causes a panic.
//! - The results do not depend on how the input is split into packets.
//! - The length of an unfinished line is limited, and a value that is too large is discarded as it arrives.
//!
//! # Where to start reading
//!
//! 1. [`RequestKind`] in this file lists the requests, and how the caller must answer each.
//! 2. [`Parser`] in `parse.rs` parses the text protocol, including its error cases.
//! 3. `testing.rs` is a small but complete server loop that shows how the parts fit together.
//! 4. `meta/recache.rs` explains why one `mg` can need several commands.
//! 5. [`binary`] maps the binary protocol to the same commands.

#![warn(missing_docs)]

mod access_table;
mod admin;
mod answer;
pub mod binary;
mod expiry;
mod foreign;
mod keys;
mod line;
mod listing;
mod login;
mod meta;
mod parse;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use access_table::{AccessTable, Usage};
pub use answer::{
    WRONG_TYPE, write_end, write_prefix, write_reply, write_server_error, write_stat, write_unknown,
    write_value_block, write_value_head, write_version,
};
use bytes::Bytes;
use dkc_kv::{Command, Expiry, Key, Write};
pub use foreign::ForeignProtocol;
pub use keys::Keys;
pub use listing::{ListedKey, Listing, write_listed};
pub use login::{LOGGED_IN, LOGIN_MAX_BYTES, Login, LoginParser, WRONG_LOGIN};
pub use meta::{Meta, Verb, get_command, write_meta};
pub use parse::{LINE_MAX_BYTES, MULTIGET_LINE_MAX_BYTES, Parser};

/// The result of [`Parser::next`]. For every variant except `NeedMore`, the parser has consumed the
/// corresponding input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemcacheParseOutcome {
    /// The buffer does not contain a complete request yet.
    NeedMore {
        /// The minimum number of missing bytes, as a hint for reserving memory. It is at least 1.
        bytes_min: usize,
    },
    /// A request to execute. Replies must be sent in the order of the requests.
    Request(Request),
    /// A fixed reply, to be sent in order with the other replies. There is nothing to execute.
    Answer(&'static [u8]),
    /// The caller must close the connection after sending the earlier replies, and must not parse further.
    Close,
    /// Like `Close`, because the client speaks another protocol.
    Foreign(ForeignProtocol),
}

/// A client's request, translated into the commands of `dkc-kv`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The command and its arguments.
    pub kind: RequestKind,
    /// Whether to send no reply, not even an error.
    pub noreply: bool,
}

fn request(kind: RequestKind, noreply: bool) -> MemcacheParseOutcome {
    MemcacheParseOutcome::Request(Request { kind, noreply })
}

/// The kinds of requests. Each variant says how the caller must reply.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestKind {
    /// `get` and `gets`. For each record found, reply with [`write_value_head`], the value and CRLF. Finish
    /// with [`write_end`].
    Get {
        /// The keys to read, in the order of the replies.
        keys: Keys,
        /// Whether each reply includes the version (`gets`).
        with_version: bool,
    },
    /// `gat` and `gats`. Each key becomes a [`Write::GetAndTouch`], and the reply is the same as for `Get`.
    GetAndTouch {
        /// The keys to read and touch, in the order of the replies.
        keys: Keys,
        /// The new expiry of every key that is found.
        expiry: Expiry,
        /// Whether each reply includes the version (`gats`).
        with_version: bool,
    },
    /// A write to one key. Reply with [`write_reply`].
    Write(Write),
    /// A store that was refused, because the value is too large or memory is short. As in memcached, the
    /// caller deletes the old value, so that clients do not read outdated data.
    Unstored {
        /// The key to delete. It need not exist.
        key: Key,
        /// The error to send after the deletion.
        why: &'static [u8],
    },
    /// A meta command. Reply with [`write_meta`].
    Meta {
        /// The command for the tablet.
        command: Command,
        /// The flags that determine the reply.
        meta: Meta,
    },
    /// `flush_all`. Send a [`Write::Flush`] to every tablet, then reply with [`write_reply`] for
    /// `Reply::Done`.
    FlushAll {
        /// The time of the flush. It is `After(0)` if there is no delay, and never [`Expiry::Never`].
        when: Expiry,
    },
    /// `version`. Reply with [`write_version`].
    Version,
    /// `stats`. Reply with [`write_stat`] for each value and then [`write_end`], or with [`ERROR`] if the
    /// group is unknown.
    Stats {
        /// The group of statistics, which is the word after `stats`. It is empty for the general statistics.
        word: Bytes,
    },
    /// `stats detail`
    Detail(Detail),
    /// A key listing. Reply with [`write_listed`] for each key and then [`write_end`].
    List(Listing),
}

/// The subcommand of `stats detail`, which controls the statistics for each key prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detail {
    /// Starts counting. Reply with [`write_reply`] for `Reply::Done`.
    On,
    /// Stops counting. The reply is the same as for `On`.
    Off,
    /// Lists the counts. Reply with [`write_prefix`] for each prefix and then [`write_end`].
    Dump,
}

/// memcached's maximum key length.
pub const KEY_MAX_BYTES: usize = 250;

/// The answer to unknown commands.
pub const ERROR: &[u8] = b"ERROR\r\n";
const BAD_FORMAT: &[u8] = b"CLIENT_ERROR bad command line format\r\n";

#[cfg(test)]
mod tests;
