//! Translates between a tablet's rows and the changes of the change feed ([`dkc_kv::change`]).
//!
//! - `capture` derives the changes of a log entry from the rows that it writes. It knows no commands, so a
//!   new command appears in the feed without further work.
//! - `shortcuts` describes a large key by a value that the consumer already has, such as after a rename.
//! - `captured` is the encoding in which a replica keeps these changes.
//! - `copy` reads whole keys as changes, for the first copy of a standby.
//! - `namespace_copy` reads the keys of one namespace, for a change of its layout.
//! - `hash_order` keeps the order of a small hash's fields in changes and copies.
//! - `replay` applies changes on a standby.
//! - `layout` applies them to the hidden twin of a namespace.
//!
//! *Invariant:* applying the captured changes of an entry to the keys before it gives the keys after it.

mod capture;
mod captured;
mod copy;
mod hash_order;
mod layout;
mod namespace_copy;
mod replay;
mod row_parts;
mod shortcuts;
#[cfg(test)]
mod tests;
mod tree_difference;

pub use capture::{Capture, has_feed_changes};
pub use captured::{Captured, CapturedChanges, CapturedWriter};
use dkc_kv::change::Attributes;
use dkc_kv::codec::BadBytes;
pub use namespace_copy::{ListedValue, NamespaceRead, NamespaceReply};

use crate::stop::EarlyExit;

fn attributes_of(record: &dkc_kv::Record) -> Attributes {
    Attributes { flags: record.flags, expires_at_ms: record.expires_at_ms, recache: record.recache }
}

/// Converts the result of a read without a budget. Only the storage or damaged rows can make it fail.
fn from_unbudgeted<T, E: From<BadBytes>>(result: Result<T, EarlyExit<E>>) -> Result<T, E> {
    result.map_err(|exit| match exit {
        EarlyExit::Rows(error) => error,
        _ => BadBytes { what: "collection", at: 0, rule: "it matches its head" }.into(),
    })
}
