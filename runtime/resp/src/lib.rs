//! Implements the server side of the Redis protocol (RESP2 and RESP3) without any I/O. For migrations,
//! [`reply`] and [`topology`] also read the replies of a real Redis.
//!
//! The crate splits a client's bytes into commands, translates each command into a [`Request`], checks it
//! against ACL rules and encodes the reply. Error messages follow Redis 7.0. `dkc-slave` uses the crate for
//! its Redis connections, and `dkc-tablet` uses it for the commands that scripts call. The crate executes
//! nothing. Sockets and connection state belong to `dkc-slave`, and the data types to `dkc-tablet`.
//!
//! ```text
//! bytes ──▶ Parser::next ──▶ words ──▶ request ──▶ Request ──▶ acl::User::check
//!                                         ▲                           │
//!                             COMMANDS: one row for each              ▼
//!                             command, with its parser     the slave or a tablet executes it
//!                                                                     │
//! bytes ◀──────────────── write_value ◀──────────────── Value ◀───────┘
//! ```
//!
//! # Example
//!
//! Parse `ECHO hello` and encode its reply. Most commands yield a [`Request::Operation`] for a tablet instead
//! of a reply that is already known.
//!
//! ```
//! use bytes::BytesMut;
//! use dkc_resp::{Parser, Request, RespParseOutcome, Version, request, write_value};
//!
//! let mut input = BytesMut::from("*2\r\n$4\r\nECHO\r\n$5\r\nhello\r\n");
//! let mut parser = Parser::new(1024);
//! let RespParseOutcome::Command(words) = parser.next(&mut input) else { panic!("incomplete command") };
//!
//! let (seed, now_ms) = (0, 0);
//! let Ok(Request::Known(reply)) = request(&words, seed) else { panic!("ECHO needs no tablet") };
//!
//! let mut output = BytesMut::new();
//! write_value(&mut output, &reply, Version::Two, now_ms);
//! assert_eq!(&output[..], b"$5\r\nhello\r\n");
//! ```
//!
//! # Differences from Redis
//!
//! These differences are deliberate.
//!
//! - `SELECT n` switches to the namespace `NAME-n`, where `NAME` is the pair's own namespace (database 0).
//!   The slave's certificate must allow that namespace. If another pair serves it with its own password, the
//!   client must first send that password with `AUTH`.
//! - If the keys of `MGET`, `MSET`, `DEL`, `UNLINK`, `EXISTS` or `TOUCH` are in different slots, the slave
//!   runs the command as a transaction. Only a pair that allows stale reads runs it for each key in parallel,
//!   as a proxy does. All other commands across slots are always atomic.
//! - A script may use only the slots of its declared keys. A namespace that begins with a `{tag}` has all its
//!   keys in one slot, so neither of these limits applies to it.
//! - Sets and large hashes are returned in byte order. The `COUNT` of a scan is a lower bound.
//! - Modules are not supported. The manual (`docs/src/compatibility.md`) lists the differences for scripts,
//!   channels, streams, users and clients.
//! - `OBJECT ENCODING` returns the encoding that Redis would choose if the value were written in one step.
//!   `OBJECT REFCOUNT` always returns 1. `OBJECT IDLETIME` and `FREQ` are errors, because reads are not
//!   recorded.
//! - A command's `HELP` lists only the subcommands that dkc supports.
//! - `COMMAND GETKEYS` accepts only commands whose arguments are all valid.
//! - `INFO` counts only the keys of the selected database, and does not count the keys that have an expiry.
//! - A connection that begins with an HTTP request line, of any method and version, is closed.
//! - `CONFIG SET` accepts only the values that are already in effect. To use other values, change the
//!   cluster's parameters.
//! - `DUMP` writes the simplest encoding of a value, which is larger than Redis's payload.
//!
//! # Invariants
//!
//! - The crate performs no I/O, reads no clock and generates no random numbers. The time and the seed are
//!   arguments.
//! - A declared length allocates no memory. An argument that exceeds a limit is discarded as it arrives, and
//!   its command is refused.
//! - No part of an HTTP request is executed as a command.
//! - Each command is defined by one row of [`COMMANDS`]. A row with a missing column or a duplicate name does
//!   not compile.
//! - Parsing the text form of an [`acl::User`] gives the same user.
//!
//! # Where to start reading
//!
//! 1. [`Request`] in `command/mod.rs` lists everything that a command can ask the slave to do.
//! 2. `command/row.rs` explains the columns of the command table.
//! 3. `command/strings.rs` is a typical group of rows with their parsers, and the model for a new command.
//! 4. [`Parser`] in `parse.rs` handles framing, size limits and partial input.
//! 5. [`write_value`] in `encode.rs` shows how replies differ between RESP2 and RESP3.

#![warn(missing_docs)]

pub mod acl;
mod command;
mod cursor;
mod encode;
#[cfg(any(test, feature = "testing"))]
mod examples;
#[cfg(test)]
mod golden;
pub mod inline;
mod parse;
pub mod refusal;
pub mod reply;
pub mod settings;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
pub mod topology;
pub mod units;

pub use command::{
    Access, BlockingCommand, COMMANDS, Call, CommandInfo, Complexity, ConnectionCommand, Derivation,
    KeyTransfer, NO_SAVES, NO_SWAP, REDIS_VERSION, Replies, Request, Scan, Subcommand, Subscription,
    command_docs, command_info, command_list, find, find_whole, info_for_script, named, next_seed, request,
    request_of_script, rows, slave, time, whole_name,
};
pub use cursor::Cursor;
pub use encode::{
    Version, command, remaining, write_array_head, write_bulk_head, write_error, write_observed, write_push,
    write_texts, write_value,
};
pub use parse::{ARGUMENTS_MAX, COMMAND_MAX_BYTES, Parser, RespParseOutcome};
