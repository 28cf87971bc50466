//! Derives the settings of discovered hosts from the records that dkc has left on other hosts.
//!
//! *Invariant:* a record never changes a registered host, and never takes the name of another host.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{HostAddress, NodeUuid};
use dkc_base::ordering::Gather;
use dkc_inventory::model::{Host, Inventory, THIS_MACHINE};
use dkc_inventory::observed::HostFacts;

use crate::execution::operation::host_record::{HostRecord, RecordedHost};
use crate::execution::session::Session;
use crate::hosts::observe;

/// Returns the records of the clusters that have nodes on a host. Earlier releases left none.
pub(crate) async fn read_records(
    session: &Session,
    logins: &Inventory,
    address: &HostAddress,
    facts: &HostFacts,
) -> Vec<HostRecord> {
    let nodes = facts.nodes.iter().filter(|(_, view)| view.config_text.is_some() && !view.is_removed);
    let clusters = Vec::from_iter(nodes.map(|(node, _)| node.cluster().as_str()).gather::<BTreeSet<_>>());
    if clusters.is_empty() {
        return Vec::new();
    }
    let Ok(host) = observe::open(&session.fleet, logins, address).await else { return Vec::new() };
    HostRecord::read(&host, &facts.root, &clusters).await.unwrap_or_default()
}

/// Returns whether no host of the inventory has this address or alias.
pub(crate) fn is_free_name(inventory: &Inventory, name: &HostAddress) -> bool {
    name.as_str() != THIS_MACHINE
        && !inventory
            .hosts
            .iter()
            .any(|(address, host)| address == name || host.ssh_alias.as_ref() == Some(name))
}

/// The entries of all records that were read. The first entry for a host counts.
#[derive(Default)]
pub(crate) struct RecordedHosts {
    hosts: BTreeMap<HostAddress, RecordedHost>,
    slaves: BTreeMap<NodeUuid, HostAddress>,
}

impl RecordedHosts {
    pub(crate) fn add(&mut self, record: HostRecord) {
        for host in record.hosts {
            for slave in &host.slaves {
                self.slaves.entry(*slave).or_insert_with(|| host.address.clone());
            }
            self.hosts.entry(host.address.clone()).or_insert(host);
        }
    }

    pub(crate) fn host_of_slave(&self, slave: NodeUuid) -> Option<HostAddress> {
        self.slaves.get(&slave).cloned()
    }

    /// Returns the settings for a host that `known` lacks. If no host was recorded with the user of `login`,
    /// the operator has an account of their own, which then applies to every host.
    pub(crate) fn settings(&self, known: &Inventory, address: &HostAddress, login: &Host) -> Option<Host> {
        let recorded = self.hosts.get(address)?;
        let mut entry = recorded.entry(login.clone());
        if !self.hosts.values().any(|host| host.user == login.user) {
            entry.user.clone_from(&login.user);
        }
        entry.ssh_alias.take_if(|name| {
            !is_free_name(known, name) || (*name != *address && self.hosts.contains_key(name))
        });
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_recorded_login_gives_way_to_the_operators_account_and_to_a_registered_name() {
        let hosts = json!([
            { "address": "10.0.0.1", "user": "ann", "port": 22 },
            { "address": "10.0.0.2", "user": "admin", "port": 2202, "name": "db2", "ssh_address": "192.0.2.2" },
        ]);
        let mut recorded = RecordedHosts::default();
        recorded.add(serde_json::from_value(json!({ "own": "10.0.0.1", "hosts": hosts })).unwrap());
        let mut known = Inventory::empty();
        let settings = |known: &Inventory, user: &str| {
            let login = Host { user: user.into(), ..Host::with_defaults() };
            let entry = recorded.settings(known, &"10.0.0.2".parse().unwrap(), &login).unwrap();
            let target = entry.ssh_address.as_ref().unwrap();
            (format!("{}@{target}:{}", entry.user, entry.port), entry.ssh_alias.is_some())
        };
        assert_eq!(settings(&known, "ann"), ("admin@192.0.2.2:2202".into(), true));
        known.hosts.insert("db2".parse().unwrap(), Host::with_defaults());
        assert_eq!(settings(&known, "root"), ("root@192.0.2.2:2202".into(), false));
    }
}
