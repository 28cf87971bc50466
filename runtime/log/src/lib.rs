//! The Raft log of a node: one sequence of segments on disk shared by all groups, so that everything queued
//! at a moment becomes durable with one write and one fdatasync. Payloads are opaque here.
//!
//! *Invariant (D1, D7):* `done` of an append, a vote, a truncation, a purge or a drop is called only after an
//! fdatasync that covers it, in submission order.
//! *Invariant (D2):* on a full disk everything waits, with the reason in `trouble`, until there is space; a
//! failed fdatasync ends the process and is never retried.
//! *Invariant (D3):* the log opens only if everything ever acknowledged is present; otherwise it reports what
//! is missing.
//!
//! It knows nothing of terms, votes or commands; those belong to the Raft library and its glue.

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
pub use interface::{Done, GroupState, LogOptions, LogUsage};
#[cfg(feature = "simulation")]
pub use simulated::*;
pub use sync_times::{SyncTimes, SyncTook};
