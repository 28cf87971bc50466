//! Finds the windows of continuous backups, for the commands that list, verify, prune and restore them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::feed::{Hole, HoleCause, RestoreWindow};
use serde::Serialize;

use super::IdentityArgs;
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::ui::numbers::{count, duration};
use crate::words::moment;
use dkc_archive::continuous::{
    self, Run, SegmentName, directory_name, list_segments, map_concurrently, restore_window,
};
use dkc_archive::owners::short_id;
use dkc_archive::seal::Identities;
use dkc_archive::{self as archive, ArchiveError, BackupEntry, BackupLocation, Manifest};

/// The number of damaged files that an error names.
pub(crate) const DAMAGE_SHOWN: usize = 10;
/// The number of holes that the description of a window names.
const HOLES_SHOWN: usize = 3;

/// Returns the runs of a cluster's continuous backup, oldest first, and warns of the damaged segments that
/// they leave out. `backups` are those in `place`.
pub(crate) fn readable_runs(
    session: &Session,
    place: &BackupLocation,
    cluster: &ClusterName,
    backups: &[BackupEntry],
) -> Result<Vec<Run>, ArchiveError> {
    let (runs, damage) = continuous::readable_runs(&*place.join(&directory_name(cluster)).open()?, backups)?;
    for error in damage.iter().take(DAMAGE_SHOWN) {
        session.ui.warn(&format!("{error}; the file counts as missing"));
    }
    Ok(runs)
}

/// Like [`readable_runs`], with only the bases that have all their files.
pub(crate) fn runs(
    session: &Session,
    place: &BackupLocation,
    cluster: &ClusterName,
    backups: &[BackupEntry],
) -> Result<Vec<Run>, ArchiveError> {
    let mut runs = readable_runs(session, place, cluster, backups)?;
    continuous::skip_incomplete_bases(place, &mut runs)?;
    Ok(runs)
}

/// Returns the cluster whose continuous backup has the directory `name` in this location, if there is one.
pub(crate) fn cluster_of(place: &BackupLocation, name: &str) -> Result<Option<ClusterName>, CommandError> {
    let Some(cluster) = continuous::cluster_of_directory(name) else { return Ok(None) };
    let followed = continuous::followed_clusters(place)?;
    Ok(followed.contains(&cluster).then_some(cluster))
}

/// Returns the id of the inventory's cluster with this name. Backups must be usable without an inventory.
pub(crate) fn registered_id(session: &Session, cluster: &ClusterName) -> Option<ClusterId> {
    session.inventory().ok()?.clusters.get(cluster).map(|known| known.id)
}

/// Describes the moments of a window.
pub(crate) fn describe(window: &RestoreWindow) -> String {
    let (from, to) = (moment::text(window.from_ms), moment::text(window.to_ms));
    format!("any moment from {from} to {to}{}", describe_holes(window))
}

/// Describes the newest holes of a window. The text is empty if there are none.
pub(crate) fn describe_holes(window: &RestoreWindow) -> String {
    let (earlier, shown) = window.holes.split_at(window.holes.len().saturating_sub(HOLES_SHOWN));
    let text = |hole: &Hole| {
        format!("between {} and {} ({})", moment::text(hole.from_ms), moment::text(hole.to_ms), hole.cause)
    };
    let mut parts: Vec<String> = shown.iter().map(text).collect();
    parts.extend((!earlier.is_empty()).then(|| format!("in {}", count(earlier.len(), "earlier hole"))));
    if parts.is_empty() { String::new() } else { format!(" except {}", parts.join(" and ")) }
}

/// A row of `backup list` for a continuous backup.
#[derive(Default)]
pub(crate) struct Row {
    pub cluster_id: Option<ClusterId>,
    /// The time of the last marker.
    pub time_ms: Option<u64>,
    pub description: String,
    pub problem: Option<String>,
    pub window: Option<Window>,
}

/// The first and the last moment that a run can restore, and the periods between them that it cannot.
#[derive(Serialize)]
pub(crate) struct Window {
    from: String,
    to: String,
    holes: Vec<ListedHole>,
}

#[derive(Serialize)]
struct ListedHole {
    from: String,
    to: String,
    cause: HoleCause,
}

/// Returns a row for each window, and one for each cluster of this name whose newest changes have no base.
pub(crate) fn rows(
    session: &Session,
    place: &BackupLocation,
    cluster: &ClusterName,
    backups: &[BackupEntry],
) -> Vec<Row> {
    let runs = match runs(session, place, cluster, backups) {
        Ok(runs) => runs,
        Err(error) => return vec![Row { problem: Some(error.to_string()), ..Row::default() }],
    };
    let newest: BTreeMap<ClusterId, u64> = runs.iter().map(|run| (run.cluster_id, run.end.time_ms)).gather();
    let row = |run: &Run| {
        let row = Row { cluster_id: Some(run.cluster_id), time_ms: Some(run.end.time_ms), ..Row::default() };
        let Some(window) = restore_window([run]) else {
            let is_newest = newest[&run.cluster_id] == run.end.time_ms;
            return is_newest.then(|| Row { problem: Some(describe_run_without_base(run)), ..row });
        };
        let listed = |hole: &Hole| ListedHole {
            from: moment::text(hole.from_ms),
            to: moment::text(hole.to_ms),
            cause: hole.cause,
        };
        let (from, to) = (moment::text(window.from_ms), moment::text(window.to_ms));
        let holes = window.holes.iter().map(listed).collect();
        Some(Row { description: describe(&window), window: Some(Window { from, to, holes }), ..row })
    };
    runs.iter().filter_map(row).collect()
}

/// Describes a run that has no base.
pub(crate) fn describe_run_without_base(run: &Run) -> String {
    let (from, to) = (moment::text(run.segments[0].from_ms), moment::text(run.end.time_ms));
    format!("the changes from {from} to {to} have no base backup, and cannot be restored")
}

/// Warns if the place has changes that follow this backup. A restore must not depend on reading them.
pub(crate) fn warn_of_later_changes(session: &Session, place: &BackupLocation, base: &Manifest) {
    let list = || list_segments(&*place.join(&directory_name(&base.cluster)).open()?);
    let is_later = |name: &SegmentName| !name.is_idle && name.to_ms > base.taken_at_ms;
    if super::is_left_by_restore(base) || !list().is_ok_and(|all| all.iter().any(is_later)) {
        return;
    }
    let backups = archive::list(place).unwrap_or_default();
    let runs = runs(session, place, &base.cluster, &backups).unwrap_or_default();
    let own = runs.iter().filter(|run| run.cluster_id == base.cluster_id && run.window().is_some());
    if let Some(to_ms) = own.flat_map(|run| &run.segments).filter(|it| is_later(it)).map(|it| it.to_ms).max()
    {
        let span = duration((to_ms - base.taken_at_ms).div_ceil(1000));
        session.ui.warn(&format!(
            "this leaves out the stored changes of the {span} after {}; to restore them too, use --at latest \
             instead of --backup",
            base.name
        ));
    }
}

/// Warns if deleting a backup of this cluster would shorten a window.
pub(crate) fn warn_if_first_base(
    session: &Session,
    place: &BackupLocation,
    cluster: &ClusterName,
    name: &str,
) {
    let backups = archive::list(place).unwrap_or_default();
    for run in runs(session, place, cluster, &backups).unwrap_or_default() {
        if run.bases.first().is_some_and(|(first, _)| first == name) {
            let until = run.bases.get(1).map_or(run.end.time_ms, |(_, next)| next.taken_at_ms);
            let until = moment::text(until);
            session.ui.warn(&format!("restore --at needs {name} for the moments up to {until}"));
        }
    }
}

/// Reads all segments in a directory, and fails if any is damaged or missing. `place` has the bases.
pub(crate) fn verify(
    session: &Session,
    place: &BackupLocation,
    cluster: &ClusterName,
    key: &IdentityArgs,
) -> Result<(), CommandError> {
    let (name, store) = (directory_name(cluster), place.join(&directory_name(cluster)).open()?);
    let identities = key.identity.as_deref().map(Identities::read).transpose()?;
    let (progress, task) = (session.ui.progress(session.settings.output), format!("check of {name}"));
    progress.begin(&task, 100);
    let found = continuous::verify(&*store, identities.as_ref(), &|done, all| {
        progress.advance(&task, done * 100 / all, "reading");
        !session.interrupt.is_requested()
    });
    let is_intact = matches!(&found, Ok(Some(found)) if found.damage.is_empty() && found.missing.is_empty());
    progress.end(&task, "all files", is_intact);
    let found = found?;
    let found = found.ok_or_else(|| CommandError::new(&codes::INTERRUPTED, "interrupted"))?;
    if is_intact {
        let contents = match found.locked_files {
            0 => format!(" with {}", count(found.changes, "change")),
            _ => "; add --identity to read their changes too".into(),
        };
        session.ui.data_line(&format!("{name}: whole, {}{contents}", count(found.files, "file")));
        let backups = archive::list(place)?;
        let mut runs = continuous::runs_of_listing(&*store, found.segments, &backups)?;
        continuous::skip_incomplete_bases(place, &mut runs)?;
        return report_windows(session, cluster, &runs);
    }
    let missing = found.missing.iter().map(|(from_ms, to_ms)| {
        format!("the files from {} to {} are missing", moment::text(*from_ms), moment::text(*to_ms))
    });
    let causes: Vec<String> = missing.chain(found.damage.iter().map(ToString::to_string)).collect();
    let message = format!("{name} is damaged in {}", count(causes.len(), "place"));
    let error =
        CommandError::new(&codes::BACKUP_DAMAGED, message).causes(causes.into_iter().take(DAMAGE_SHOWN));
    Err(error.next("make a backup in the same place while backup follow runs, and delete the damaged files; moments after that backup do not need them"))
}

/// Prints the periods that can and cannot be restored. Fails if none can. The windows of a namesake do not
/// count if the inventory's cluster has changes here.
fn report_windows(session: &Session, cluster: &ClusterName, runs: &[Run]) -> Result<(), CommandError> {
    let registered = registered_id(session, cluster);
    let own = registered.filter(|id| runs.iter().any(|run| run.cluster_id == *id));
    let has_name_clash = runs.iter().any(|run| run.cluster_id != registered.unwrap_or(runs[0].cluster_id));
    if let Some(id) = registered.filter(|_| has_name_clash && own.is_none()) {
        session.ui.warn(&format!("none of these changes belong to the {cluster} of this inventory, {id}"));
    }
    for run in runs {
        let owner = if has_name_clash { format!("cluster {}: ", run.cluster_id) } else { String::new() };
        match restore_window([run]) {
            Some(window) => session.ui.say(&format!("{owner}{} can be restored", describe(&window))),
            None => session.ui.warn(&format!("{owner}{}", describe_run_without_base(run))),
        }
    }
    if restore_window(runs.iter().filter(|run| own.is_none_or(|id| id == run.cluster_id))).is_some() {
        return Ok(());
    }
    let message = format!("no moment of {cluster} can be restored, because its changes have no base backup");
    Err(CommandError::new(&codes::BACKUP_DAMAGED, message)
        .next("make a backup in the same place while backup follow runs"))
}

/// Deletes the segments of one cluster from a directory that namesakes may share: those of the inventory's
/// cluster if it has any, and otherwise those of the cluster whose changes end first. Other files stay.
pub(crate) fn delete(session: &Session, place: &BackupLocation, name: &str) -> Result<(), CommandError> {
    let store = place.open()?;
    let all = list_segments(&*store)?;
    let runs = continuous::runs_of_listing(&*store, all.clone(), &[])?;
    let owners: BTreeMap<u32, ClusterId> =
        runs.iter().map(|run| (run.segments[0].chain, run.cluster_id)).gather();
    let ends: BTreeMap<ClusterId, u64> = runs.iter().map(|run| (run.cluster_id, run.end.time_ms)).gather();
    let own = continuous::cluster_of_directory(name).and_then(|cluster| registered_id(session, &cluster));
    let oldest = ends.iter().min_by_key(|(_, end_ms)| **end_ms).map(|(id, _)| *id);
    let chosen = own.filter(|id| ends.contains_key(id)).or(oldest);
    // A chain without a readable segment has no known owner, and is deleted together with the last cluster.
    let (removed, kept): (Vec<SegmentName>, Vec<SegmentName>) =
        all.into_iter().partition(|name| ends.len() <= 1 || owners.get(&name.chain).copied() == chosen);
    let files = count(removed.len(), "file");
    session.ui.say(&format!("deletes {place}: {files} of changes; its base backups stay"));
    if !kept.is_empty() {
        session.ui.say(&format!("keeps {} of other clusters with this name", count(kept.len(), "file")));
    }
    let other_id = chosen.filter(|id| own != Some(*id) && (own.is_some() || ends.len() > 1));
    if let Some(id) = other_id {
        session.ui.warn(&format!("these changes belong to the cluster {id}, which is not in this inventory"));
    }
    if session.settings.dry_run {
        return Ok(());
    }
    let word = other_id.map_or_else(|| name.to_owned(), short_id);
    session.confirm_word("No moment between the backups can be restored afterwards.", &word)?;
    remove_segments(session, place, &removed)?;
    if !kept.is_empty() {
        session.ui.say(&format!("{files} of {name} deleted"));
        return Ok(());
    }
    super::history::remove(&*store)?;
    if let BackupLocation::Directory(path) = place {
        let _ = std::fs::remove_dir(path);
    }
    session.ui.say(&format!("{name} is deleted"));
    Ok(())
}

/// Removes segments, oldest first, so that an interruption leaves a shorter window and not a broken one.
pub(crate) fn remove_segments(
    session: &Session,
    place: &BackupLocation,
    names: &[SegmentName],
) -> Result<(), ArchiveError> {
    let store = &*place.open()?;
    let (progress, task) = (session.ui.progress(session.settings.output), format!("deletion in {place}"));
    progress.begin(&task, names.len() as u64);
    let removals = map_concurrently(names, |name| store.remove(&name.to_string()));
    let removed = removals.zip(1..).try_for_each(|((_, removed), done)| {
        progress.advance(&task, done, "files");
        removed
    });
    progress.end(&task, &count(names.len(), "file"), removed.is_ok());
    removed.and_then(|()| archive::store::remove_stale_marks(store))
}

/// The effect of `backup prune` on a continuous backup.
#[derive(Default)]
pub(crate) struct PruneEffect {
    /// The backups with which the remaining windows start.
    pub first_bases: Vec<String>,
    /// The segments that no remaining window needs, oldest first.
    pub removed: Vec<SegmentName>,
}

/// Keeps every moment within `span` before the newest one. Without a span, it keeps all windows whole.
/// `listed` must contain every segment in the directory, even a segment that no run can use.
pub(crate) fn prune(runs: &[Run], listed: &[SegmentName], span: Option<Duration>) -> PruneEffect {
    let newest_ms = runs.iter().filter_map(Run::window).map(|(_, to_ms)| to_ms).max().unwrap_or(0);
    let from_ms =
        span.map_or(0, |span| newest_ms.saturating_sub(span.as_millis().try_into().unwrap_or(u64::MAX)));
    let mut pruning = PruneEffect::default();
    for run in runs {
        if run.end.time_ms < from_ms {
            pruning.removed.extend(&run.segments);
        } else if let Some((name, base)) = run.base_at(from_ms).or(run.bases.first()) {
            pruning.first_bases.push(name.clone());
            // Earlier segments within the span stay too: their base may only be unreadable at present.
            let outside = run.segments.partition_point(|name| name.to_ms < from_ms);
            pruning.removed.extend(&run.segments[..run.segments_before(base).min(outside)]);
        }
    }
    let chains: BTreeSet<u32> = runs.iter().map(|run| run.segments[0].chain).gather();
    let used: BTreeSet<&SegmentName> = runs.iter().flat_map(|run| &run.segments).gather();
    let is_useless =
        |name: &&SegmentName| name.to_ms < from_ms && chains.contains(&name.chain) && !used.contains(name);
    pruning.removed.extend(listed.iter().filter(is_useless));
    pruning.removed.order_by_key(|name| name.to_ms);
    pruning
}

#[cfg(test)]
mod tests {
    use dkc_cluster::feed::Marker;

    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    #[test]
    fn a_shortened_window_starts_at_the_last_base_that_covers_its_span() {
        let base = |hour: u64| {
            let manifest = serde_json::json!({
                "format": 1, "name": "n", "cluster": "c0", "cluster_id": uuid::Uuid::nil(), "release": "0.1.0",
                "operation": "op-1", "servers": 1, "ring_version": 1, "taken_at_ms": hour * HOUR_MS, "chunks": []
            });
            (format!("hour-{hour}"), serde_json::from_value(manifest).unwrap())
        };
        let segment = |hour| SegmentName {
            chain: 1,
            from_ms: hour * HOUR_MS,
            to_ms: (hour + 1) * HOUR_MS,
            is_idle: false,
        };
        let runs = [Run {
            segments: (0..72).map(segment).collect(),
            cluster_id: dkc_base::ids::ClusterId(uuid::Uuid::nil()),
            end: Marker { time_ms: 72 * HOUR_MS, position: Default::default() },
            bases: [0, 24, 48].map(base).into(),
        }];
        // The segment that ends at a base stays, because clocks may differ.
        for (hours, first_base, removed) in
            [(None, 0, 0), (Some(100), 0, 0), (Some(49), 0, 0), (Some(25), 24, 23), (Some(24), 48, 47)]
        {
            let pruning = prune(&runs, &[], hours.map(|hours| Duration::from_millis(hours * HOUR_MS)));
            assert_eq!(pruning.first_bases, [format!("hour-{first_base}")], "{hours:?}");
            assert_eq!(pruning.removed, runs[0].segments[..removed], "{hours:?}");
        }
    }
}
