//! Defines the facts about a host that the shell records beside the inventory.

use std::path::PathBuf;

use dkc_base::ids::HostAddress;
use dkc_inventory::model;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HostDetails {
    /// The `ssh_alias` that the host had when `ssh_address` was recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<HostAddress>,
    /// Where SSH connects, if the host's peers use another address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ssh_address: Option<HostAddress>,
    /// The interface of this machine that leads to a link-local `ssh_address`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    /// A private key on this machine, as for `ssh -i`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub identity_file: Option<PathBuf>,
    /// The content of the host's `/etc/machine-id`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub machine: Option<String>,
}

impl HostDetails {
    /// Returns a link-local SSH address with its interface, such as `fe80::1%eth0`.
    pub(crate) fn scoped_address(&self) -> Option<String> {
        Some(format!("{}%{}", self.ssh_address.as_ref()?, self.interface.as_ref()?))
    }

    /// Drops an SSH address that belongs to an earlier host with the same peer address.
    pub(crate) fn valid_for(self, host: &model::Host) -> HostDetails {
        if self.name == host.ssh_alias {
            self
        } else {
            HostDetails { name: None, ssh_address: None, interface: None, ..self }
        }
    }
}
