//! Turns queued writes into log entries.

mod batching;
pub(crate) mod entry_clock;
mod layout_upgrade;
pub mod pause;
pub(crate) mod propose;
pub(crate) mod split_fence;
pub(crate) mod unlogged;
