//! Defines the record that dkc leaves on each host of a cluster. It describes all hosts of that cluster, so
//! that another operator can log in to them without reaching the addresses that the servers use.
//!
//! *Invariant:* a record is untrusted input. Its values pass the inventory's checks, and it holds no host key
//! and no path on the operator's machine.

pub(crate) mod backups;

use std::net::IpAddr;
use std::time::Duration;

use dkc_base::ids::{ClusterName, HostAddress, NodeUuid};
use dkc_inventory::edit::is_valid_host;
use dkc_inventory::model::{Host as HostEntry, Inventory, THIS_MACHINE};
use serde::{Deserialize, Serialize};

use crate::hosts::fleet::{Host, HostError, Input, Script};

const KIND: &str = "hosts";
const WRITE: &str = include_str!("scripts/write.sh");
const READ: &str = include_str!("scripts/read.sh");
const FIND_ROOTS: &str = include_str!("scripts/find_roots.sh");

pub(crate) const SCRIPT_TIMEOUT: Duration = Duration::from_secs(20);
/// The limit for all records of one host. An entry has about 200 bytes.
const READ_MAX_BYTES: usize = 2 << 20;
const MACHINE_ID_MAX_BYTES: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HostRecord {
    /// The address of the host that stores this record.
    pub own: HostAddress,
    pub hosts: Vec<RecordedHost>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedHost {
    /// The address at which peers reach the host.
    pub address: HostAddress,
    pub name: Option<HostAddress>,
    pub user: String,
    pub ssh_address: Option<HostAddress>,
    pub port: u16,
    pub zone: Option<String>,
    pub machine: Option<String>,
    pub data_dir: Option<String>,
    /// The slaves on the host. The servers know only the address from which a slave connects.
    #[serde(default)]
    pub slaves: Vec<NodeUuid>,
}

impl RecordedHost {
    /// Returns `None` for the operator's own machine, which has no login.
    pub(crate) fn of(inventory: &Inventory, address: &HostAddress) -> Option<RecordedHost> {
        let host = inventory.hosts.get(address).filter(|host| !host.local)?;
        let slaves = inventory.slaves.values().filter(|slave| slave.host.as_ref() == Some(address));
        Some(RecordedHost {
            address: address.clone(),
            name: host.ssh_alias.clone(),
            user: host.user.clone(),
            ssh_address: host.ssh_address.clone(),
            port: host.port,
            zone: host.zone.clone(),
            machine: host.machine_id.clone(),
            data_dir: host.data_dir.clone(),
            slaves: slaves.map(|slave| slave.node_uuid).collect(),
        })
    }

    /// Returns `base` with the recorded settings.
    pub(crate) fn entry(&self, base: HostEntry) -> HostEntry {
        let RecordedHost { name, user, ssh_address, port, zone, machine, data_dir, .. } = self.clone();
        HostEntry { ssh_alias: name, user, ssh_address, port, zone, machine_id: machine, data_dir, ..base }
    }

    fn is_valid(&self) -> bool {
        let is_unicast = |address: &HostAddress| match address.ip().map(|ip| ip.to_canonical()) {
            Some(IpAddr::V4(ip)) if ip.is_link_local() => false,
            Some(ip) => !ip.is_unspecified() && !ip.is_multicast(),
            None => true,
        };
        is_valid_host(&self.entry(HostEntry::with_defaults()))
            && self.address.as_str() != THIS_MACHINE
            && is_unicast(self.ssh_address.as_ref().unwrap_or(&self.address))
            && self.machine.as_deref().is_none_or(is_machine_id)
    }
}

pub(crate) fn is_machine_id(text: &str) -> bool {
    text.len() <= MACHINE_ID_MAX_BYTES && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Replaces a cluster's record of this kind on a host.
async fn write_line(
    host: &Host,
    root: &str,
    kind: &str,
    cluster: &ClusterName,
    record: &impl Serialize,
) -> Result<(), HostError> {
    let text = serde_json::to_string(record).expect("a record is plain data") + "\n";
    let bytes = text.len().to_string();
    let arguments = [root, cluster.as_str(), &bytes, kind];
    let script = Script::new("write the host record", WRITE, &arguments, SCRIPT_TIMEOUT);
    host.must(Script { input: Input::Bytes(text.as_bytes()), ..script }).await.map(drop)
}

/// Returns a host's records of this kind for these clusters, each on its own line.
async fn read_lines(host: &Host, root: &str, kind: &str, clusters: &[&str]) -> Result<String, HostError> {
    let limit = READ_MAX_BYTES.to_string();
    let arguments = [&[root, limit.as_str(), kind][..], clusters].concat();
    Ok(host.must(Script::new("read the host record", READ, &arguments, SCRIPT_TIMEOUT)).await?.text())
}

impl HostRecord {
    pub(crate) async fn write(
        &self,
        host: &Host,
        root: &str,
        cluster: &ClusterName,
    ) -> Result<(), HostError> {
        write_line(host, root, KIND, cluster, self).await
    }

    /// Returns the readable records of these clusters, without their invalid entries.
    pub(crate) async fn read(
        host: &Host,
        root: &str,
        clusters: &[&str],
    ) -> Result<Vec<HostRecord>, HostError> {
        Ok(read_lines(host, root, KIND, clusters).await?.lines().filter_map(HostRecord::parse).collect())
    }

    fn parse(line: &str) -> Option<HostRecord> {
        let mut record: HostRecord = serde_json::from_str(line).ok()?;
        record.hosts.retain(RecordedHost::is_valid);
        Some(record)
    }

    pub(crate) fn own_entry(&self) -> Option<&RecordedHost> {
        self.hosts.iter().find(|host| host.address == self.own)
    }
}

/// A data directory with nodes, which may belong to another user than the login's.
pub(crate) struct FoundRoot {
    pub owner: String,
    pub path: String,
}

pub(crate) async fn find_roots(host: &Host) -> Result<Vec<FoundRoot>, HostError> {
    let text = host.must(Script::new("the search for nodes", FIND_ROOTS, &[], SCRIPT_TIMEOUT)).await?.text();
    let parse = |line: &str| {
        let (owner, path) = line.split_once('\t')?;
        let entry =
            HostEntry { user: owner.into(), data_dir: Some(path.into()), ..HostEntry::with_defaults() };
        is_valid_host(&entry).then(|| FoundRoot { owner: owner.into(), path: path.into() })
    };
    Ok(text.lines().filter_map(parse).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn an_entry_with_an_unsafe_value_is_ignored() {
        let entries = |field: &str, value: Value| {
            let mut entry = json!({ "address": "10.0.0.1", "user": "ann", "port": 22 });
            entry[field] = value;
            let line = json!({ "own": "10.0.0.1", "hosts": [entry] }).to_string();
            HostRecord::parse(&line).map_or(0, |record| record.hosts.len())
        };
        assert_eq!(entries("field_of_a_later_release", json!(1)), 1);
        assert_eq!(entries("port", json!(0)), 0);
        for (field, value) in [
            ("user", "-v"),
            ("name", "-v"),
            ("ssh_address", "a b"),
            ("ssh_address", "0.0.0.0"),
            ("address", THIS_MACHINE),
            ("data_dir", "/srv/../etc"),
            ("zone", "a\nb"),
            ("machine", "\x1b[2J"),
        ] {
            assert_eq!(entries(field, json!(value)), 0, "{field}: {value}");
        }
    }
}
