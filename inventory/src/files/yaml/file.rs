//! Defines the top level of the inventory file, in both of its versions.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterName, ConfigName, HostAddress, SlaveId};
use serde::{Deserialize, Serialize};

use super::apps::{AppRecord, AppRecords};
use crate::wanted::generation::Generation;
use crate::wanted::model::{Cluster, Host, Inventory, Overrides, Slave};

/// The version of the file's format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileVersion {
    /// The format of 0.5.0. It lists every pair with its slave, and the shell keeps some fields in other
    /// files (see [`Inventory::without_side_fields`]).
    One = 1,
    /// The whole inventory, with one record for each application.
    Two = 2,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct File {
    version: u32,
    generation: Generation,
    #[serde(default)]
    hosts: BTreeMap<HostAddress, Host>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    configs: BTreeMap<ConfigName, Overrides>,
    #[serde(default)]
    clusters: BTreeMap<ClusterName, Cluster>,
    #[serde(default)]
    slaves: BTreeMap<SlaveId, Slave>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    apps: Vec<AppRecord>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pair_order: BTreeMap<SlaveId, Vec<String>>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    jump_hosts: BTreeMap<String, Vec<String>>,
}

impl File {
    pub(crate) fn new(mut inventory: Inventory, version: FileVersion) -> File {
        let AppRecords { apps, pair_order } = match version {
            FileVersion::One => AppRecords::default(),
            FileVersion::Two => AppRecords::take_from(&mut inventory),
        };
        let Inventory { generation, hosts, configs, clusters, slaves, jump_hosts } = inventory;
        File {
            version: version as u32,
            generation,
            hosts,
            configs,
            clusters,
            slaves,
            apps,
            pair_order,
            jump_hosts,
        }
    }

    /// Returns the inventory without the applications, and their records.
    pub(super) fn into_parts(self) -> (Inventory, AppRecords) {
        let File { generation, hosts, configs, clusters, slaves, apps, pair_order, jump_hosts, .. } = self;
        (
            Inventory { generation, hosts, configs, clusters, slaves, jump_hosts },
            AppRecords { apps, pair_order },
        )
    }
}

impl Inventory {
    /// Removes the fields that [`FileVersion::One`] lacks.
    pub fn without_side_fields(mut self) -> Inventory {
        for host in self.hosts.values_mut() {
            (host.ssh_address, host.ssh_interface, host.ssh_key, host.machine_id) = (None, None, None, None);
        }
        self.clusters.values_mut().for_each(|cluster| cluster.has_chosen_tablets = false);
        self
    }
}
