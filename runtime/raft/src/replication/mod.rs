//! Stores log entries and sends them to the other replicas.

pub(crate) mod acknowledgements;
pub(crate) mod catch_up;
pub(crate) mod log_ends;
pub(crate) mod log_growth;
pub(crate) mod log_store;
mod pacing;
pub(crate) mod peer_set;
pub(crate) mod read_ahead;
pub mod transport;
pub mod witnesses;
