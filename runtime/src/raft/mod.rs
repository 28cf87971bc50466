//! Consensus: the glue between openraft and our log, storage and connections. One Raft group holds the node
//! registry and ring map (the meta group), one each tablet. Nothing outside this folder names an openraft
//! type.

mod batching;
mod channels;
mod circle;
pub mod codec;
pub mod cut;
mod entry_clock;
mod follower_read;
mod freshness;
pub mod group;
mod held_lease;
pub mod hibernate;
mod idle;
mod inquiry;
mod limits;
mod lines;
mod load;
mod log_ends;
mod log_store;
pub mod machine;
pub mod outbox;
mod patient;
mod promise;
mod propose;
mod queue_room;
pub mod quotas;
pub mod read;
pub mod receive;
mod rehearser;
mod replication;
pub mod respond;
mod ring_version;
mod rivals;
pub mod salvage;
pub mod snapshot;
pub mod snapshot_receive;
pub mod snapshot_sends;
mod space;
mod splitting;
mod succession;
mod tracking;
pub mod transport;
mod tuning;
pub mod types;
pub mod vote_floor;
pub mod write_pause;

pub use circle::{Circle, patience};
pub use group::{Group, GroupContext, GroupError, GroupProgress, Members};
pub use machine::{Machine, TabletBounds};
pub use propose::{NotProposed, QueuedWrite};
pub use read::QueuedRead;
pub use respond::Respond;
pub use ring_version::RingVersionSource;
pub use transport::Transport;
pub use tuning::Tuning;
