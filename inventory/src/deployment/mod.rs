//! Renders the files that a deploy writes, and finds where hosts and nodes differ from them.

pub mod config_drift;
pub(crate) mod divergence;
pub(crate) mod listeners;
pub(crate) mod pair_changes;
pub mod render;
pub mod scrape_config;
pub(crate) mod undeployed;
