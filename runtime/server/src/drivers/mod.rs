//! Contains the background workers of a server (`dkc_platform::worker`). In each round, a worker compares the
//! current [`state`](crate::state) with the desired one and takes the next step.

pub(crate) mod abandoned_leave;
pub(crate) mod address;
mod apply_waits;
pub(crate) mod bootstrap;
pub(crate) mod catch_up;
pub(crate) mod cluster_events;
pub(crate) mod disk_space;
pub(crate) mod drop_replicas;
pub(crate) mod eviction;
pub(crate) mod follow_meta;
pub(crate) mod gossip;
pub(crate) mod heartbeats;
pub(crate) mod hibernation;
pub(crate) mod key_events;
pub(crate) mod memory;
pub(crate) mod merge_driver;
mod merge_schedule;
pub(crate) mod meta_voters;
pub(crate) mod peer_set;
pub(crate) mod persist;
pub(crate) mod reclaim;
pub(crate) mod replica_checks;
pub(crate) mod serviceout;
pub(crate) mod split_driver;
pub(crate) mod token_sweep;
