//! Defines the size limits of entries and append requests.
//!
//! Every write that a server admits fits into an entry. Every entry fits into an append request, together
//! with the entries that precede it in that request. A tablet therefore never has an entry that cannot be
//! sent.

use dkc_cluster::wire::{DOUBLE_ANSWER_FRAME_MAX_BYTES, FRAME_MAX_BYTES};
use dkc_kv::{KEY_MAX_BYTES, OPERATIONS_MAX_BYTES, VALUE_MAX_BYTES_LIMIT};
pub(crate) use dkc_tablet::batch::{BATCH_BYTES_MAX, ITEM_REST_MAX_BYTES};

/// An upper bound of an entry's size, which covers both a full batch and the largest single write.
pub(crate) const ENTRY_MAX_BYTES: usize =
    BATCH_BYTES_MAX + KEY_MAX_BYTES + VALUE_MAX_BYTES_LIMIT + ITEM_REST_MAX_BYTES;
/// Reading the log for one append request, or for one step of a replay, stops after the entry that brings the
/// total to this size. The limit is far below the largest frame, so that a lagging follower costs the leader
/// little memory.
pub(crate) const READ_BYTES_MAX: usize = 4 * 1024 * 1024;
/// An upper bound of the size of an append request without its entries.
const APPEND_OVERHEAD_MAX_BYTES: usize = 64 * 1024;
const _: () = assert!(READ_BYTES_MAX + ENTRY_MAX_BYTES + APPEND_OVERHEAD_MAX_BYTES <= FRAME_MAX_BYTES);
/// An entry can also carry a script's reply of this size (`dkc_tablet::double_answer_max_bytes`).
const DOUBLE_REPLY_MAX_BYTES: usize = OPERATIONS_MAX_BYTES + VALUE_MAX_BYTES_LIMIT;
const _: () = assert!(
    READ_BYTES_MAX + ENTRY_MAX_BYTES + DOUBLE_REPLY_MAX_BYTES + APPEND_OVERHEAD_MAX_BYTES
        <= DOUBLE_ANSWER_FRAME_MAX_BYTES
);
