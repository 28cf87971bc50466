//! Defines the observed state, and derives the facts that plans and reports share.

pub(crate) mod certificate_expiry;
pub mod enrolled;
mod exit_messages;
pub(crate) mod hidden;
pub mod liveness;
pub(crate) mod lock_purpose;
pub mod observed;
pub mod replicas;
pub mod ring_facts;
pub(crate) mod situation;
pub mod system_user;
pub(crate) mod tolerance;
pub(crate) mod zones;
