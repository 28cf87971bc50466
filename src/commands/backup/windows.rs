//! Finds the windows of continuous backups, for the commands that list, prune and restore them.

use std::time::Duration;

use dkc_base::ids::ClusterName;

use super::archive_error;
use crate::archive::continuous::{self, Run, SegmentName, directory_name};
use crate::archive::{self, ArchiveError, BackupEntry, BackupLocation};
use crate::error::CommandError;
use crate::moment;
use crate::session::Session;
use crate::ui::numbers::count;

const REMOVALS_AT_ONCE: usize = 8;

/// Returns the runs of a cluster's continuous backup, oldest first. `backups` are those in `place`.
pub fn runs(
    place: &BackupLocation,
    cluster: &ClusterName,
    backups: &[BackupEntry],
) -> Result<Vec<Run>, ArchiveError> {
    continuous::runs(&*place.join(&directory_name(cluster)).open()?, backups)
}

/// Warns if deleting this backup would shorten a window.
pub fn warn_if_first_base(session: &Session, place: &BackupLocation, name: &str) {
    let backups = archive::list(place).unwrap_or_default();
    let clusters = continuous::followed_clusters(place).unwrap_or_default();
    for run in clusters.iter().flat_map(|cluster| runs(place, cluster, &backups).unwrap_or_default()) {
        if run.bases.first().is_some_and(|(first, _)| first == name) {
            let until = run.bases.get(1).map_or(run.end.time_ms, |(_, next)| next.taken_at_ms);
            let until = moment::text(until);
            session.ui.warn(&format!("restore --at needs {name} for the moments up to {until}"));
        }
    }
}

/// Deletes all segments in a directory. Other files stay.
pub fn delete(session: &Session, place: &BackupLocation, name: &str) -> Result<(), CommandError> {
    let store = place.open().map_err(archive_error)?;
    let mut all: Vec<_> =
        store.names().map_err(archive_error)?.iter().filter_map(|it| SegmentName::parse(it)).collect();
    all.sort_by_key(|segment| segment.to_ms);
    session
        .ui
        .say(&format!("deletes {place}: {} of changes; its base backups stay", count(all.len(), "file")));
    if session.settings.dry_run {
        return Ok(());
    }
    session.confirm_word("No moment between the backups can be restored afterwards.", name)?;
    remove_segments(place, &all)?;
    if let BackupLocation::Directory(path) = place {
        let _ = std::fs::remove_dir(path);
    }
    session.ui.say(&format!("{name} is deleted"));
    Ok(())
}

/// Removes segments in order, a few at once, because each takes a round trip to a bucket or a host.
pub fn remove_segments(place: &BackupLocation, names: &[SegmentName]) -> Result<(), CommandError> {
    let store = &*place.open().map_err(archive_error)?;
    let remove = |some: &[SegmentName]| {
        std::thread::scope(|scope| {
            let all: Vec<_> =
                some.iter().map(|name| scope.spawn(move || store.remove(&name.to_string()))).collect();
            all.into_iter()
                .try_for_each(|one| one.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    };
    names.chunks(REMOVALS_AT_ONCE).try_for_each(remove).map_err(archive_error)
}

/// The effect of `backup prune` on a continuous backup.
#[derive(Default)]
pub struct Pruning {
    /// The backups with which the remaining windows start.
    pub first_bases: Vec<String>,
    /// The segments that no remaining window needs, oldest first.
    pub removed: Vec<SegmentName>,
}

/// Keeps every moment within `span` before the newest one. Without a span, it keeps all windows whole.
pub fn prune(runs: &[Run], span: Option<Duration>) -> Pruning {
    let newest_ms = runs.iter().filter_map(Run::window).map(|(_, to_ms)| to_ms).max().unwrap_or(0);
    let from_ms =
        span.map_or(0, |span| newest_ms.saturating_sub(span.as_millis().try_into().unwrap_or(u64::MAX)));
    let mut pruning = Pruning::default();
    for run in runs {
        if run.end.time_ms < from_ms {
            pruning.removed.extend(&run.segments);
        } else if let Some((name, base)) = run.base_at(from_ms).or(run.bases.first()) {
            pruning.first_bases.push(name.clone());
            // Without a span, earlier segments stay too: their base may only be unreadable at present.
            let unneeded = span.map_or(0, |_| run.segments_before(base));
            pruning.removed.extend(&run.segments[..unneeded]);
        }
    }
    pruning
}
