//! Holds the in-memory state of a running server: its configuration, the ring map, its peers and its
//! replicas. The loops in [`crate::drivers`] act on this state.

pub mod gossip;
pub mod known_ring;
pub mod leadership;
pub mod liveness;
pub mod load;
pub mod local_node;
pub mod meta_group;
pub mod proposal_codec;
pub mod replica_error;
pub mod replicas;
