//! Defines the inventory, which is the wanted state, and the queries on it.

pub mod backup_node;
pub mod fitted;
pub mod generation;
pub mod model;
pub mod names;
pub mod parameters;
pub(crate) mod plain_apps;
pub(crate) mod protection;
pub(crate) mod record;
mod record_texts;
pub(crate) mod siblings;
pub(crate) mod socket_users;
pub mod twins;
