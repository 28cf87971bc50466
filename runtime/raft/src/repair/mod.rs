//! Finds replicas that have stopped or differ from the others, and rebuilds them.

mod compare;
mod rebuild;
mod replica_peers;
pub mod salvage;
pub(crate) mod stopped;
