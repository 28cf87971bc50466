//! The Raft log that all groups of a server share.
//!
//! A server hosts many Raft groups, and a log file for each would need one `fdatasync` for each group. This
//! crate appends the records of all groups to one sequence of segment files instead. A single writer thread
//! takes everything that is queued and makes it durable with one `fdatasync`. That unit of group commit is
//! called a *round*. A segment's sequence number, which is also its file name, is its *generation*.
//!
//! `dkc-server` opens the [`SharedLog`], and `dkc-raft` adapts one [`GroupLog`] for each group to openraft.
//! Entries, votes and commit positions are opaque bytes here. The callers decide what they mean, and when
//! entries may be purged. The feature `simulation` replaces the files with a simulated disk behind the same
//! interface.
//!
//! ```text
//! GroupLog, one per group          queue            log-writer thread
//!   append, save_vote,    ---->  requests of  ---->  1. write the records
//!   truncate_from, purge_to      all groups          2. fdatasync
//!      |                                             3. acknowledge, call each `Done`
//!      v                                                  |
//!   recent payloads in memory                             v
//!      ^                                      segments:  7.seg  8.seg  9.seg (newest)
//!      |                                                   |             ^
//!   read ---- older entries are read from segments         v             |
//!                                                spare files, recycled or zero-filled
//!                                                by the log-filler thread
//! ```
//!
//! # Invariants
//!
//! - *D1, D7:* the [`Done`] callback of an append, a vote, a truncation, a purge or a drop reports success
//!   only after an `fdatasync` that covers the request. These calls happen in the order of submission. An
//!   [`Acknowledgement`] waits for that `fdatasync` too.
//! - *D2:* on a full disk all requests wait until there is space, and [`SharedLog::trouble`] returns the
//!   reason. A failed `fdatasync` of records ends the process and is never retried.
//! - *D3:* the log opens only if its damage, if any, can be explained by a torn last round, which was never
//!   acknowledged. Otherwise [`SharedLog::open`] reports what is missing.
//!
//! # Where to start reading
//!
//! 1. `disk/mod.rs` has the two handles, and the queue that connects them to the writer.
//! 2. `disk/format.rs` defines the bytes on disk, and how a torn write is distinguished from damage.
//! 3. `disk/writer.rs` runs the rounds, switches segments and frees old ones.
//! 4. `disk/recover.rs` rebuilds the state of every group when the log is opened.
//! 5. `disk/segment.rs` creates, recycles and deletes the files.

#![cfg_attr(feature = "simulation", allow(dead_code, reason = "the simulated log has no files"))]

#[cfg(not(feature = "simulation"))]
mod disk;
mod error;
mod interface;
#[cfg(feature = "simulation")]
mod simulated;
mod sync_times;

#[cfg(not(feature = "simulation"))]
pub use disk::*;
pub use error::LogError;
pub use interface::{Acknowledgement, Done, GroupState, LogOptions, LogUsage};
#[cfg(feature = "simulation")]
pub use simulated::*;
pub use sync_times::{SyncStats, SyncTimes};
