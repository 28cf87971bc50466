//! Records which slave is a cluster's backup node, and what it does.
//!
//! *Invariant:* only servers tell `fetch` which slave has the role, because that slave can read all data.

use std::time::Duration;

use dkc_base::ids::{ClusterName, HostAddress, NodeUuid, SlaveId};
use dkc_base::units::{self, Unit};
use dkc_cluster::backup_node::Settings;
use serde::{Deserialize, Serialize};

use crate::wanted::model::{Inventory, NodeName};
use crate::wanted::record::Record;

pub(crate) const RECORD: &str = Option::<BackupNode>::NAME;

const HOUR_S: u64 = 3600;
const DAY_S: u64 = 24 * HOUR_S;
const WEEK_S: u64 = 7 * DAY_S;
const NAMED_INTERVALS: [(&str, u64); 3] = [("hourly", HOUR_S), ("daily", DAY_S), ("weekly", WEEK_S)];
/// The word that switches an optional part off.
pub const OFF: &str = "off";

/// Returns the default settings for a place.
pub fn default_settings(to: String) -> Settings {
    Settings {
        to,
        encrypt_to: Vec::new(),
        every_s: DAY_S,
        keep_daily: 7,
        keep_weekly: 5,
        is_continuous: true,
        test_every_s: Some(WEEK_S),
    }
}

/// Parses an interval such as `daily` or `6h` into seconds.
pub fn parse_interval(word: &str) -> Result<u64, String> {
    let named = NAMED_INTERVALS.iter().find(|(name, _)| *name == word).map(|(_, seconds)| *seconds);
    // `--every 1` is more likely to mean a day than a second.
    let has_unit = word.contains(char::is_alphabetic);
    let time = units::parse_unambiguous_time(word, Duration::from_secs(1)).ok().filter(|_| has_unit);
    named
        .or(time.map(|time| time.as_secs()))
        .filter(|seconds| (1..=366 * DAY_S).contains(seconds))
        .ok_or_else(|| "use hourly, daily, weekly, or a time from 1s to 366d, such as 6h".to_owned())
}

/// Like [`parse_interval`], and returns `None` for [`OFF`].
pub fn parse_optional_interval(word: &str) -> Result<Option<u64>, String> {
    (word != OFF).then(|| parse_interval(word)).transpose()
}

/// Returns the word from which [`parse_interval`] gets this interval.
pub(crate) fn spell_interval(seconds: u64) -> String {
    let named = NAMED_INTERVALS.iter().find(|(_, named)| *named == seconds);
    named.map_or_else(
        || Unit::Milliseconds.spell(seconds.saturating_mul(1000)),
        |(name, _)| (*name).to_owned(),
    )
}

/// Describes the settings in one line.
pub fn summary(settings: &Settings) -> String {
    let often = |seconds: u64| match spell_interval(seconds) {
        time if time.starts_with(char::is_numeric) => format!("every {time}"),
        name => name,
    };
    format!(
        "backs up to {} {}{}, {}; keeps {} daily and {} weekly backups; {}",
        settings.to,
        often(settings.every_s),
        if settings.is_continuous { " and continuously" } else { "" },
        if settings.encrypt_to.is_empty() { "unencrypted" } else { "encrypted" },
        settings.keep_daily,
        settings.keep_weekly,
        settings
            .test_every_s
            .map_or("tests none".to_owned(), |seconds| format!("tests one {}", often(seconds))),
    )
}

/// The record of a backup node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupNode {
    /// The node's cluster. A standby that has copied the parameters ignores the record.
    pub cluster: ClusterName,
    /// The slave that has the role.
    pub id: SlaveId,
    /// The slave's identity. A later slave with the same id does not inherit the role.
    pub uuid: NodeUuid,
    /// The place, schedule and retention of the backups.
    pub settings: Settings,
    /// A random number that changes with the node's secrets.
    pub revision: u32,
    /// The nodes that had the role before. They are listed so that an interrupted move can be completed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replaces: Vec<(SlaveId, NodeUuid)>,
}

impl BackupNode {
    /// Returns the name of the slave.
    pub fn node(&self) -> NodeName {
        NodeName::Slave(self.cluster.clone(), self.id)
    }

    /// Returns the earlier nodes that are still registered.
    pub fn retired(&self, inventory: &Inventory) -> Vec<SlaveId> {
        let registered = self.replaces.iter().filter(|(id, uuid)| inventory.has_slave(*id, *uuid));
        registered.map(|(id, _)| *id).collect()
    }

    /// Stores the record in the inventory.
    pub fn record_in(&self, inventory: &mut Inventory) {
        if let Some(cluster) = inventory.clusters.get_mut(&self.cluster) {
            Some(self.clone()).store(&mut cluster.parameters);
        }
    }
}

impl Inventory {
    pub(crate) fn has_slave(&self, id: SlaveId, uuid: NodeUuid) -> bool {
        self.slaves.get(&id).is_some_and(|slave| slave.node_uuid == uuid)
    }

    pub(crate) fn remove_backup_record(&mut self, cluster: &ClusterName) {
        if let Some(cluster) = self.clusters.get_mut(cluster) {
            None::<BackupNode>.store(&mut cluster.parameters);
        }
    }

    /// Returns a cluster's record, even if the slave is not registered because `fetch` missed its host.
    pub fn recorded_backup_node(&self, cluster: &ClusterName) -> Option<BackupNode> {
        Option::<BackupNode>::read(&self.clusters.get(cluster)?.parameters)
            .filter(|record| record.cluster == *cluster)
    }

    /// Returns a cluster's backup node, if it is a registered slave.
    pub fn backup_node_of(&self, cluster: &ClusterName) -> Option<BackupNode> {
        let record = self.recorded_backup_node(cluster)?;
        let slave = self.slaves.get(&record.id)?;
        (slave.node_uuid == record.uuid && slave.cluster == *cluster && slave.pairs.is_empty())
            .then_some(record)
    }

    /// Returns the host of a place that is reached over SSH.
    pub fn host_of_place(&self, to: &str) -> Option<HostAddress> {
        let login = match to.split_once("://") {
            Some((scheme, rest)) => rest.split('/').next().filter(|_| scheme == "ssh")?,
            None => to.split_once(":/")?.0,
        };
        let host = login.rsplit('@').next()?;
        let mut parts = host.strip_prefix('[').map_or(host.split(':'), |address| address.split(']'));
        Some(self.address_of(&parts.next()?.parse::<HostAddress>().ok()?))
    }

    /// Returns the node's record, if it is a backup node.
    pub fn as_backup_node(&self, node: &NodeName) -> Option<BackupNode> {
        self.backup_node_of(node.cluster()).filter(|record| record.node() == *node)
    }

    /// Returns whether the slave is the backup node of its cluster.
    pub fn is_backup_node(&self, id: SlaveId) -> bool {
        self.slave_node(id).is_some_and(|node| self.as_backup_node(&node).is_some())
    }

    /// Returns the slaves of a cluster that can have pairs.
    pub fn proxies_of(&self, cluster: &ClusterName) -> Vec<SlaveId> {
        let retired =
            self.recorded_backup_node(cluster).map(|record| record.retired(self)).unwrap_or_default();
        let backup = self.backup_node_of(cluster).map(|record| record.id);
        self.slaves_of(cluster)
            .into_iter()
            .filter(|id| Some(*id) != backup && !retired.contains(id))
            .collect()
    }
}
