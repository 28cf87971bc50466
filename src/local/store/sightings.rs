//! Remembers what the running command has seen of each host, until a plan records it.

use std::collections::BTreeMap;

use dkc_base::ids::HostAddress;
use dkc_inventory::edit::ConfirmedHosts;

#[derive(Debug, Default)]
pub(crate) struct Sightings {
    /// The hosts that answered when they were last asked.
    pub hosts: BTreeMap<HostAddress, Sighting>,
    pub confirmed: ConfirmedHosts,
    /// Whether the command has met hosts that the inventory lacks.
    pub has_new_hosts: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Sighting {
    pub root: String,
    pub machine: Option<String>,
    /// Whether the root has a node of this inventory.
    pub has_nodes: bool,
}
