//! Holds the in-memory state of a running server: its configuration, the ring map, its peers and its
//! replicas. The loops in [`crate::drivers`] act on this state.

pub(crate) mod gossip;
pub(crate) mod known_ring;
pub(crate) mod leadership;
pub(crate) mod liveness;
pub(crate) mod load;
pub(crate) mod local_node;
pub(crate) mod meta_group;
pub(crate) mod proposal_codec;
pub(crate) mod replica_error;
pub(crate) mod replicas;
