//! Everything with which a command does its work: the session, the stages of an operation, and the queries
//! that several commands share.

pub(crate) mod databases;
pub(crate) mod discovery;
pub(crate) mod feed_client;
pub(crate) mod joined_slave;
pub(crate) mod new_hosts;
pub(crate) mod operation;
pub(crate) mod partner;
pub(crate) mod passphrase;
pub(crate) mod preflight;
pub(crate) mod session;
pub(crate) mod stored_namespaces;
