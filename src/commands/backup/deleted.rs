//! Tells a cluster that its newest backup in a place was deleted, so that `status` and the metrics show the
//! age of a backup that exists.
//!
//! *Invariant:* deleting an older backup contacts no server, and no deletion fails because of a server.

use std::collections::BTreeMap;

use dkc_archive::{self as archive, BackupEntry, BackupLocation};
use dkc_base::ids::{ClusterId, ClusterName};
use dkc_base::ordering::Gather;
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_platform::clock::now_ms;

use super::{is_left_by_restore, location};
use crate::errors::CommandError;
use crate::execution::operation::host_record::backups::RecordHosts;
use crate::execution::operation::{self, ask_running};
use crate::execution::session::Session;
use crate::hosts::observe::{DOWN_TIMEOUT, Scope};

/// The time of each cluster's newest backup in a place.
pub(super) type NewestTimes = BTreeMap<(ClusterName, ClusterId), u64>;

/// Runs `delete`, which removes backups from the place `from`, and then corrects the records. Before its
/// first removal, `delete` must set its second argument to the result of [`outdated_times`].
pub(super) async fn recording(
    session: &mut Session,
    from: Option<&BackupLocation>,
    delete: impl FnOnce(&Session, &mut NewestTimes) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let place = &location(session, from)?;
    let mut before = NewestTimes::new();
    let outcome = delete(session, &mut before);
    if before.is_empty() {
        return outcome;
    }
    // List the place again, because the command may have failed partway, or a new backup may have arrived.
    let Ok(after) = archive::list(place).map(|found| newest_times(found.iter())) else { return outcome };
    for (owner, deleted_ms) in before {
        let left_ms = after.get(&owner).copied().unwrap_or(0);
        if left_ms < deleted_ms
            && let Err(error) = correct(session, place, &owner, deleted_ms, left_ms).await
        {
            session.ui.warn(&format!("status may still show the age of the deleted backup: {}", error.what));
        }
    }
    outcome
}

/// Returns the times of the clusters that are about to lose their newest backup.
pub(super) fn outdated_times(found: &[BackupEntry], is_deleted: impl Fn(&str) -> bool) -> NewestTimes {
    let left = newest_times(found.iter().filter(|(name, _)| !is_deleted(name)));
    newest_times(found.iter())
        .into_iter()
        .filter(|(owner, time_ms)| left.get(owner) != Some(time_ms))
        .gather()
}

fn newest_times<'a>(found: impl Iterator<Item = &'a BackupEntry>) -> NewestTimes {
    let mut times = NewestTimes::new();
    for manifest in found.filter_map(|(_, read)| read.as_ref().ok()) {
        if !is_left_by_restore(manifest) {
            let newest_ms = times.entry((manifest.cluster.clone(), manifest.cluster_id)).or_insert(0);
            *newest_ms = manifest.taken_at_ms.max(*newest_ms);
        }
    }
    times
}

/// Records that a cluster's newest backup in a place is no longer from `deleted_ms`, but from `left_ms`.
pub(super) async fn correct(
    session: &mut Session,
    place: &BackupLocation,
    (cluster, id): &(ClusterName, ClusterId),
    deleted_ms: u64,
    left_ms: u64,
) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let is_registered = inventory.clusters.get(cluster).is_some_and(|known| known.id == *id);
    let own = session.store.update_backup_record(cluster, |record| {
        if is_registered || record.places.iter().any(|entry| entry.cluster_id == *id) {
            record.set_newest(place, *id, left_ms, now_ms());
        }
    })?;
    if !is_registered || !inventory.is_bootstrapped(cluster) {
        return Ok(());
    }
    let servers = inventory.servers_of(cluster);
    let scope = Scope {
        down_limit: Some(DOWN_TIMEOUT),
        ..Scope::of(inventory.hosts_of(&servers), session.timeout())
    };
    let (inventory, observed) = operation::observe_scope(session, scope).await?;
    let record = RecordHosts::of(session, &inventory, cluster).publish(|_| {}).await.unwrap_or(own);
    let entries = record.places.iter().filter(|entry| entry.cluster_id == *id);
    let taken_at_ms = entries.map(|entry| entry.newest_ms).fold(left_ms, u64::max);
    if taken_at_ms >= deleted_ms {
        return Ok(());
    }
    // A later time is from a backup that an earlier release has made without recording its place.
    let deleted_s = (taken_at_ms / 1000 + 1)..=(deleted_ms / 1000);
    let (fleet, mut unaware, mut outdated) = (&session.fleet, servers.len(), Vec::new());
    for (server, figures) in operation::figures_of(fleet, &inventory, &observed, servers).await {
        if figures.last_backup_s.is_some_and(|time_s| deleted_s.contains(&time_s)) {
            outdated.push(server);
        } else {
            unaware -= 1;
        }
    }
    let replies =
        ask_running(fleet, &inventory, &observed, outdated, &ControlRequest::BackupDone { taken_at_ms })
            .await;
    if replies.iter().filter(|(_, reply)| matches!(reply, ControlReply::Ok)).count() < unaware {
        session.ui.warn(&format!(
            "a server of {cluster} did not answer, so status may show the age of the deleted backup"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_deletion_of_the_latest_backup_outdates_a_time() {
        let entry = |name: &str, operation: &str, ring_version: u64, taken_at_ms: u64| -> BackupEntry {
            let manifest = serde_json::json!({
                "format": 1, "name": name, "cluster": "c0", "release": "0.3.0", "operation": operation,
                "cluster_id": "11111111-2222-4333-8444-555555555555", "servers": 1,
                "ring_version": ring_version, "taken_at_ms": taken_at_ms, "chunks": []
            });
            (name.to_owned(), Ok(serde_json::from_value(manifest).unwrap()))
        };
        let found =
            [entry("old", "op-1", 1, 10), entry("recovery", "op-2", 0, 20), entry("moment", "moment", 0, 30)];
        let outdated = ["old", "recovery", "moment"]
            .map(|deleted| outdated_times(&found, |name| name == deleted).into_values().next());
        assert_eq!(outdated, [None, Some(20), None]);
    }
}
