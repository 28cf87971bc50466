//! RESP2 and RESP3, the protocol of Redis: bytes to commands (`parse`), commands to operations (`command`),
//! and values to bytes (`encode`). The texts of errors are those of Redis 7.0.
//!
//! What differs from Redis on purpose:
//! - `SELECT n` chooses the namespace `NAME-n` beside the pair's own, which is number 0, if the slave's
//!   certificate is for it. A pair of that namespace with a password of its own opens it by `AUTH` with that
//!   password only.
//! - Keys of one command that lie in different slots: `MGET`, `MSET`, `DEL`, `UNLINK`, `EXISTS` and `TOUCH`
//!   are carried out key by key and side by side, as a proxy does, and are not atomic then; every other
//!   command is refused with `CROSSSLOT`, and so is a transaction. With a `{tag}` all of them are atomic.
//! - Sets and large hashes are returned in byte order. A scan's `COUNT` is a lower bound.
//! - Modules are unknown. The book says what differs about scripts, channels, streams, users and clients.
//! - `OBJECT ENCODING` answers what Redis would of a value that was written at once, `REFCOUNT` always 1,
//!   `IDLETIME` the time since the key was written: reads leave no trace.
//! - `HELP` of a command lists the subcommands that are known here. `COMMAND GETKEYS` wants a command without
//!   mistakes.
//! - `INFO` counts keys of the selected database alone, and not which of them expire.
//! - A connection that begins with a request line of HTTP, of any method and version, is closed.
//! - `CONFIG SET` accepts the values that are in use; others are parameters of the cluster.
//! - `DUMP` writes the plainest form, which is larger than Redis's.
//!
//! Transactions over several slots are not offered: they need locks that outlive leaders. A namespace that
//! begins with a `{tag}` has all its keys in one slot instead.

#![warn(missing_docs)]

pub mod acl;
mod command;
mod cursor;
mod encode;
#[cfg(any(test, feature = "testing"))]
mod examples;
mod inline;
mod parse;
pub mod settings;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

pub use command::{
    Access, Blocking, COMMANDS, CommandInfo, Complexity, ConnectionCommand, Replies, Request,
    SCAN_COUNT_DEFAULT, Scan, Subcommand, Subscription, find, find_whole, key_uses, matching, named,
    next_seed, request, request_of_script, rows, time, whole_name,
};
pub use cursor::Cursor;
pub use encode::{
    CROSS_SLOT, Version, command, remaining, write_array_head, write_bulk_head, write_error, write_push,
    write_value,
};
pub use parse::{ARGUMENTS_MAX, COMMAND_MAX_BYTES, Parsed, Parser};
