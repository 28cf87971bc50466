//! Consensus.

#![cfg_attr(feature = "simulation", allow(dead_code, reason = "a simulation has no files"))]

pub mod codec;
pub mod election;
pub mod group;
mod heartbeat_timeout;
pub mod hibernate;
pub mod inbound;
#[cfg(debug_assertions)]
pub mod injected;
mod limits;
pub mod machine;
#[cfg(feature = "simulation")]
pub mod observe;
pub mod read;
pub mod repair;
pub mod replication;
pub mod respond;
mod ring_version;
mod service_host;
#[cfg(feature = "simulation")]
pub mod simulated_runtime;
pub mod snapshot;
mod tuning;
pub mod types;
pub mod write;
mod write_budget;

pub use group::repair_state::ReplicaMessage;
pub use group::{Group, GroupContext, GroupError, GroupProgress, Members};
pub use machine::skipped::SkippedEntries;
pub use machine::{Machine, TabletBounds};
pub use read::QueuedRead;
pub use repair::stopped::RepairError;
pub use replication::peer_set::{Circle, patience};
pub use replication::transport::Transport;
pub use respond::Respond;
pub use ring_version::RingVersionSource;
pub use tuning::Tuning;
pub use write::propose::{NotProposed, QueuedWrite};
