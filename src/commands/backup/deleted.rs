//! Tells a cluster that its newest backup in a place was deleted, so that `status` and the metrics show the
//! age of a backup that exists.
//!
//! *Invariant:* deleting an older backup contacts no server, and no deletion fails because of a server.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_platform::clock::now_ms;

use super::location;
use crate::archive::{self, BackupLocation};
use crate::error::CommandError;
use crate::observe::{DOWN_TIMEOUT, Scope};
use crate::operation::host_record::backups::{RecordHosts, backup_time_s};
use crate::operation::{self, ask_running};
use crate::session::Session;

/// Runs `delete`, which removes backups from the place `from`, and then corrects the records.
pub(super) async fn recording(
    session: &mut Session,
    from: Option<&BackupLocation>,
    delete: impl FnOnce(&Session) -> Result<(), CommandError>,
) -> Result<(), CommandError> {
    let place = &location(session, from)?;
    let before = if session.settings.dry_run { None } else { newest_times(place) };
    // A command that fails may have deleted some backups.
    let outcome = delete(session);
    let Some(before) = before else { return outcome };
    let Some(after) = newest_times(place) else { return outcome };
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

/// Returns the time of each cluster's newest snapshot, or `None` if the place cannot be read.
fn newest_times(place: &BackupLocation) -> Option<BTreeMap<(ClusterName, ClusterId), u64>> {
    let mut times = BTreeMap::new();
    for manifest in archive::list(place).ok()?.into_iter().filter_map(|(_, read)| read.ok()) {
        if !manifest.is_recovery() && !manifest.is_undo {
            let newest_ms = times.entry((manifest.cluster, manifest.cluster_id)).or_insert(0);
            *newest_ms = manifest.taken_at_ms.max(*newest_ms);
        }
    }
    Some(times)
}

async fn correct(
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
    let (world, mut unaware, mut outdated) = (&session.world, servers.len(), Vec::new());
    for (server, reply) in ask_running(world, &inventory, &observed, servers, &ControlRequest::Metrics).await
    {
        let ControlReply::Text(metrics) = reply else { continue };
        if backup_time_s(&metrics).is_some_and(|time_s| deleted_s.contains(&time_s)) {
            outdated.push(server);
        } else {
            unaware -= 1;
        }
    }
    let replies =
        ask_running(world, &inventory, &observed, outdated, &ControlRequest::BackupDone { taken_at_ms })
            .await;
    if replies.iter().filter(|(_, reply)| matches!(reply, ControlReply::Ok)).count() < unaware {
        session.ui.warn(&format!(
            "a server of {cluster} did not answer, so status may show the age of the deleted backup"
        ));
    }
    Ok(())
}
