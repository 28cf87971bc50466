//! Exchanges a cluster's record of its backups with the hosts of its servers, so that another operator finds
//! the backups and encrypts to the same recipients.
//!
//! *Invariant:* a host's copy is untrusted input. It reaches the inventory directory only through `adopt`,
//! which reports what is new and never replaces a recipients file. A slave's host is not asked.
//!
//! *Invariant:* a failure to publish the record never fails the command.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dkc_archive::{BackupLocation, Manifest};
use dkc_base::ids::{ClusterId, ClusterName, HostAddress};
use dkc_base::ordering::Gather;
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::{ClusterAction, Plan};
use dkc_platform::clock::now_ms;
use dkc_platform::concurrent::join_limited;
use serde::{Deserialize, Serialize};

use super::{SCRIPT_TIMEOUT, read_lines, write_line};
use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::hosts::fleet::HostError;
use crate::hosts::observe::{self, WIDTH};
use crate::local::store::{BackupRecord, RECIPIENTS_FILE};

const KIND: &str = "backups";

#[derive(Serialize, Deserialize)]
struct HostCopy {
    /// Tells the copy from the leftover of an earlier cluster with the same name.
    cluster_id: ClusterId,
    record: BackupRecord,
}

/// The hosts of a cluster's servers that have answered the running command.
pub(crate) struct RecordHosts<'a> {
    session: &'a Session,
    inventory: &'a Inventory,
    cluster: &'a ClusterName,
    roots: BTreeMap<HostAddress, String>,
}

impl<'a> RecordHosts<'a> {
    pub(crate) fn of(session: &'a Session, inventory: &'a Inventory, cluster: &'a ClusterName) -> Self {
        let servers = inventory.hosts_of(inventory.servers_of(cluster));
        let mut seen = session.store.sightings().hosts.clone();
        seen.retain(|address, _| servers.contains(address));
        let roots = seen.into_iter().map(|(address, host)| (address, host.root)).gather();
        RecordHosts { session, inventory, cluster, roots }
    }

    fn cluster_id(&self) -> Option<ClusterId> {
        self.inventory.clusters.get(self.cluster).map(|cluster| cluster.id)
    }

    /// Writes `copy` to one host. Without it, returns the text of the host's copy.
    async fn exchange(&self, address: &HostAddress, copy: Option<&HostCopy>) -> Result<String, HostError> {
        let host = observe::open(&self.session.fleet, self.inventory, address).await?;
        let root = &self.roots[address];
        match copy {
            Some(copy) => write_line(&host, root, KIND, self.cluster, copy).await.map(|()| String::new()),
            None => read_lines(&host, root, KIND, &[self.cluster.as_str()]).await,
        }
    }

    /// Returns the hosts' replies, and warns of each host that fails.
    async fn exchange_with_all(&self, copy: Option<&HostCopy>) -> Vec<Option<String>> {
        let mut tasks = Vec::new();
        for address in self.roots.keys() {
            tasks.push(async move {
                let cause = match tokio::time::timeout(SCRIPT_TIMEOUT, self.exchange(address, copy)).await {
                    Ok(Ok(text)) => return Some(text),
                    Ok(Err(error)) => error.to_string(),
                    Err(_) => "no reply".into(),
                };
                let verb = if copy.is_some() { "write" } else { "read" };
                self.session.ui.warn(&format!(
                    "cannot {verb} the places and recipients of backups on {address} ({cause})"
                ));
                None
            });
        }
        join_limited(WIDTH, tasks).await
    }

    /// Merges the hosts' copies. Returns `None` if no host replies.
    async fn read(&self) -> Option<BackupRecord> {
        let mut merged: Option<BackupRecord> = None;
        for text in self.exchange_with_all(None).await.into_iter().flatten() {
            let record = merged.get_or_insert_default();
            if let Ok(copy) = serde_json::from_str::<HostCopy>(&text)
                && Some(copy.cluster_id) == self.cluster_id()
            {
                record.merge(copy.record);
            }
        }
        merged
    }

    /// Applies `change` to the inventory's record, and adds that record to the hosts' copies. Returns the
    /// combined record, or `None` if nothing was published.
    pub(crate) async fn publish(&self, change: impl FnOnce(&mut BackupRecord)) -> Option<BackupRecord> {
        let (cluster_id, store) = (self.cluster_id()?, &self.session.store);
        let saved = store.update_backup_record(self.cluster, |record| {
            change(record);
            // Only a change of the file counts, so an operator with an old file does not revert a new key.
            if let Ok(recipients) = store.backup_recipients()
                && recipients != record.recipients
            {
                record.recipients = recipients;
                record.recipients_changed_ms = now_ms().max(record.recipients_changed_ms.saturating_add(1));
            }
        });
        let saved = saved.inspect_err(|error| self.session.ui.warn(&error.what));
        let mut record = saved.ok().filter(|record| *record != BackupRecord::default())?;
        // A backup node cannot log in to the hosts.
        if self.inventory.is_ring_view() {
            return None;
        }
        let own = record.recipients.clone();
        record.merge(self.read().await?);
        // The record says "not encrypted" only until an operator who has a recipients file publishes it.
        if record.recipients.is_empty() && !own.is_empty() {
            record.recipients = own;
            record.recipients_changed_ms = record.recipients_changed_ms.saturating_add(1);
        }
        let copy = HostCopy { cluster_id, record };
        self.exchange_with_all(Some(&copy)).await;
        Some(copy.record)
    }
}

/// Returns the place that contains the backup in `directory`, and the backup's manifest.
fn written_backup(directory: &str) -> Result<(BackupLocation, Manifest), CommandError> {
    let parse = |text: &str| BackupLocation::parse(text).map_err(CommandError::bug);
    let manifest = Manifest::read(&*parse(directory)?.open()?)?;
    let place = directory.rsplit_once('/').map(|(place, _)| place).filter(|place| !place.is_empty());
    Ok((parse(place.unwrap_or("/"))?, manifest))
}

/// Records the backups that a plan has just written.
pub(crate) async fn note_backups(session: &Session, inventory: &Inventory, plan: &Plan) {
    for step in &plan.steps {
        let Some(ClusterAction::BackUp { cluster, directory, .. }) = step.action.on_cluster() else {
            continue;
        };
        let (place, manifest) = match written_backup(directory) {
            Ok(written) => written,
            Err(error) => {
                session.ui.warn(&format!("the place of this backup is not recorded: {}", error.what));
                continue;
            }
        };
        let mut hosts = RecordHosts::of(session, inventory, cluster);
        // `resume` has observed no host.
        let servers = inventory.hosts_of(inventory.servers_of(cluster));
        for endpoint in plan.endpoints() {
            if let Some(root) = Path::new(&endpoint.dir).parent().filter(|_| servers.contains(&endpoint.host))
            {
                hosts.roots.insert(endpoint.host.clone(), root.display().to_string());
            }
        }
        let (id, taken_at_ms) = (manifest.cluster_id, manifest.taken_at_ms);
        let record = hosts.publish(|record| record.set_newest(&place, id, taken_at_ms, now_ms())).await;
        if manifest.encrypted_to.is_empty()
            && record.is_some_and(|record| !record.recipients.is_empty())
            && session.store.backup_recipients().is_ok_and(|own| own.is_empty())
        {
            session.ui.warn(&format!(
                "{} is not encrypted, but another operator encrypts the backups of {cluster}; to get their \
                 {RECIPIENTS_FILE}: fetch -n {cluster}",
                manifest.name
            ));
        }
    }
}

/// Copies the hosts' records of all clusters, or of the cluster `only`, into the inventory directory.
/// `before` and `after` are the inventory without and with the fetched clusters. Returns a line for each
/// change. A dry run saves nothing.
pub(crate) async fn adopt(
    session: &Session,
    before: &Inventory,
    after: &Inventory,
    only: Option<&ClusterName>,
) -> Result<Vec<String>, CommandError> {
    let mut records = BTreeMap::new();
    for cluster in after.clusters.keys() {
        if only.is_none_or(|only| only == cluster)
            && let Some(record) = RecordHosts::of(session, after, cluster).read().await
        {
            records.insert(cluster, record);
        }
    }
    let (store, mut lines) = (&session.store, Vec::new());
    let mut own = store.backup_recipients().ok();
    if own.as_ref().is_some_and(Vec::is_empty)
        && let Some(recipients) = common_recipients(&records, before.clusters.keys())
    {
        if !session.settings.dry_run {
            store.save_backup_recipients(&recipients)?;
        }
        lines.push(format!("{RECIPIENTS_FILE}: backups are encrypted to {}", recipients.join(", ")));
        own = Some(recipients);
    }
    for (cluster, mut record) in records {
        if own.as_ref() != Some(&record.recipients) {
            if !record.recipients.is_empty() {
                session.ui.warn(&format!(
                    "another operator encrypts the backups of {cluster} to {}; to do the same, list exactly these keys in {}",
                    record.recipients.join(", "),
                    store.dir().join(RECIPIENTS_FILE).display()
                ));
            }
            // The inventory's record must keep describing the inventory's own file.
            record.recipients_changed_ms = 0;
        }
        let known = store.backup_record(cluster)?;
        let mut merged = known.clone();
        merged.merge(record);
        let places = |record: &BackupRecord| {
            record.used_places().map(|entry| entry.place.clone()).gather::<BTreeSet<_>>()
        };
        lines.extend(
            places(&merged)
                .difference(&places(&known))
                .map(|place| format!("{cluster} has backups in {place}")),
        );
        if !session.settings.dry_run {
            store.update_backup_record(cluster, |record| record.merge(merged))?;
        }
    }
    Ok(lines)
}

/// Returns the recipients for a new recipients file. That file applies to every cluster, so the records must
/// agree. A cluster that was already registered must not get the keys of another cluster's operators.
fn common_recipients<'a>(
    records: &BTreeMap<&ClusterName, BackupRecord>,
    mut registered: impl Iterator<Item = &'a ClusterName>,
) -> Option<Vec<String>> {
    let mut lists = records.values().map(|record| &record.recipients).filter(|list| !list.is_empty());
    let first = lists.next()?;
    let is_common = lists.all(|list| list == first)
        && registered.all(|name| records.get(name).is_some_and(|record| record.recipients == *first));
    is_common.then(|| first.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recipients_are_adopted_only_if_they_suit_every_cluster() {
        let names: [ClusterName; 2] = ["a", "b"].map(|name| name.parse().unwrap());
        for (keys, registered, is_adopted) in [
            (["k", "k"], 2, true),
            (["", "k"], 0, true),
            (["", "k"], 1, false),
            (["j", "k"], 0, false),
            (["", ""], 0, false),
        ] {
            let records = keys.map(|keys| BackupRecord {
                recipients: keys.split_whitespace().map(String::from).collect(),
                ..BackupRecord::default()
            });
            let records = names.iter().zip(records).collect();
            let adopted = common_recipients(&records, names[..registered].iter());
            assert_eq!(adopted.is_some(), is_adopted, "{keys:?} {registered}");
        }
    }
}
