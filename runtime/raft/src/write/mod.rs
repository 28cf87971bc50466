//! Turns queued writes into log entries.

mod batching;
pub(crate) mod clock_lead;
pub(crate) mod entry_clock;
pub(crate) mod lock_queue;
mod memcached_limit;
pub(crate) mod overlap;
pub mod pause;
pub(crate) mod propose;
pub(crate) mod queued;
pub(crate) mod split_fence;
mod successors;
pub(crate) mod unlogged;
