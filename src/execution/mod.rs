//! Everything with which a command does its work: the session, the stages of an operation, and the queries
//! that several commands share.

pub(crate) mod new_hosts;
pub mod operation;
pub(crate) mod passphrase;
pub(crate) mod preflight;
pub mod session;
