//! Receives the Raft messages and the snapshots that other servers send.

pub mod messages;
pub mod snapshots;
