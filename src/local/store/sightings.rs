//! Remembers what the running command has seen of each host, until a plan records it.

use std::collections::BTreeMap;

use dkc_base::ids::HostAddress;

#[derive(Debug, Default)]
pub(crate) struct Sightings {
    /// The hosts that answered when they were last asked.
    pub hosts: BTreeMap<HostAddress, Sighting>,
    /// The data directories that a completed plan has confirmed, and that its inventory lacked.
    pub data_dirs: BTreeMap<HostAddress, String>,
    /// Whether a completed plan has confirmed a new data directory or machine id.
    pub is_unsaved: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sighting {
    pub root: String,
    pub machine: Option<String>,
    /// Whether the root has a node of this inventory.
    pub has_nodes: bool,
}
