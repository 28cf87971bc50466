//! Reads and writes the inventory file and the descriptions of clusters.

pub(crate) mod comments;
pub mod spec;
pub mod yaml;
pub mod yaml_limits;
