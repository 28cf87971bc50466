//! What a server knows and holds while it runs: itself, the ring, its peers and its replicas. `drivers` act
//! on it.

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
