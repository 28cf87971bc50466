//! Finds the runs of a continuous backup and the moments that they can restore.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::feed::{FeedPosition, Marker};

use super::{SegmentName, list_segments, map_concurrently, usable_segments};
use crate::store::{self, Store};
use crate::{ArchiveError, BackupEntry, BackupLocation, Manifest};

const DIRECTORY_SUFFIX: &str = ".changes";
/// How often the directory is listed before a missing segment counts as damaged. A running `backup follow`
/// replaces its last idle segment, so a listed file may be deleted before it is opened.
const LISTINGS_MAX: u32 = 2;
/// A backup and a marker take their times from different servers, which may disagree by less than this.
const CLOCK_MARGIN_MS: u64 = 60_000;
/// The most segments that [`readable_runs`] compares with their checksums, and the most of which it reads the
/// first line. A directory may have hundreds of thousands.
const CHECKSUMMED_SEGMENTS_MAX: usize = 64;
const OPENED_SEGMENTS_MAX: usize = 256;

/// The segments that cannot be read, each with its error.
type Damage = BTreeMap<SegmentName, ArchiveError>;

/// Returns the name of the directory with a cluster's segments.
pub fn directory_name(cluster: &ClusterName) -> String {
    format!("{cluster}{DIRECTORY_SUFFIX}")
}

/// Reverses [`directory_name`]. Returns `None` for any other name.
pub fn cluster_of_directory(name: &str) -> Option<ClusterName> {
    name.strip_suffix(DIRECTORY_SUFFIX)?.parse().ok()
}

/// Returns the clusters that have a continuous backup in this location.
pub fn followed_clusters(place: &BackupLocation) -> Result<Vec<ClusterName>, ArchiveError> {
    let folders = store::folders(&*place.open()?)?;
    Ok(folders.iter().filter_map(|folder| cluster_of_directory(folder)).collect())
}

/// Segments that follow each other without a gap.
#[derive(Debug, Clone)]
pub struct Run {
    /// The segments, oldest first. There is at least one.
    pub segments: Vec<SegmentName>,
    pub cluster_id: ClusterId,
    /// The last marker.
    pub end: Marker,
    /// The backups that were taken since the run started, oldest first, each with its name.
    pub bases: Vec<(String, Manifest)>,
}

impl Run {
    /// Returns the first and the last moment that can be restored, or `None` if the run has no base. There
    /// may be holes between them.
    pub fn window(&self) -> Option<(u64, u64)> {
        let from_ms = self.bases.first()?.1.taken_at_ms;
        Some((from_ms, self.end.time_ms.max(from_ms)))
    }

    /// Returns the newest base that is not later than this moment.
    pub fn base_at(&self, at_ms: u64) -> Option<&(String, Manifest)> {
        self.bases.iter().rfind(|(_, base)| base.taken_at_ms <= at_ms)
    }

    /// Returns the number of segments at the start that end well before this base. It does not need them.
    pub fn segments_before(&self, base: &Manifest) -> usize {
        let early = self.segments.partition_point(|name| name.to_ms + CLOCK_MARGIN_MS < base.taken_at_ms);
        early.min(self.segments.len() - 1)
    }
}

/// Returns the runs in a directory of segments, oldest first, and an error for each segment that counts as
/// missing because it is damaged. `backups` are the backups next to the directory.
///
/// A restore reads the segments from shortly before its base, so their damage would block it although it
/// needs none of their changes. These segments are compared with their checksums. Of the others, only the
/// newest are opened.
pub fn readable_runs(
    store: &dyn Store,
    backups: &[BackupEntry],
) -> Result<(Vec<Run>, Vec<ArchiveError>), ArchiveError> {
    let mut damage = Damage::new();
    let mut runs = undamaged_runs(store, usable_segments(store)?, backups, &mut damage)?;
    let newest_first =
        runs.iter().rev().flat_map(|run| run.segments.iter().rev().map(move |item| (run, *item)));
    let with_changes = newest_first.filter(|(_, name)| !name.is_idle);
    let precedes_base = |(run, name): &(&Run, SegmentName)| {
        let times = name.from_ms..=name.to_ms + CLOCK_MARGIN_MS;
        run.bases.iter().any(|(_, base)| times.contains(&base.taken_at_ms))
    };
    let summed: BTreeSet<SegmentName> = with_changes
        .clone()
        .filter(precedes_base)
        .take(CHECKSUMMED_SEGMENTS_MAX)
        .map(|(_, name)| name)
        .gather();
    let opened =
        with_changes.take(OPENED_SEGMENTS_MAX).map(|(_, name)| name).filter(|name| !summed.contains(name));
    let checked: Vec<SegmentName> = opened.chain(summed.iter().copied()).collect();
    let check = |name: SegmentName| {
        if summed.contains(&name) { name.check_sum(store) } else { name.open(store).map(drop) }
    };
    let known = damage.len();
    for (name, read) in map_concurrently(&checked, check) {
        // A lost connection says nothing about the file.
        if let Err(error @ ArchiveError::Damaged { .. }) = read {
            damage.insert(name, error);
        }
    }
    if damage.len() > known {
        runs = undamaged_runs(store, usable_segments(store)?, backups, &mut damage)?;
    }
    // An idle segment may only have been replaced.
    damage.retain(|name, _| !name.is_idle);
    Ok((runs, damage.into_values().collect()))
}

/// Returns the runs that there would be if the files that are marked as damaged were repaired.
pub fn runs_after_repair(store: &dyn Store, backups: &[BackupEntry]) -> Result<Vec<Run>, ArchiveError> {
    undamaged_runs(store, list_segments(store)?, backups, &mut Damage::new())
}

/// Returns the runs for a caller that has already listed the directory, and that checks the segments
/// itself. It lists the directory again only if a segment is damaged or has disappeared.
pub fn runs_of_listing(
    store: &dyn Store,
    names: Vec<SegmentName>,
    backups: &[BackupEntry],
) -> Result<Vec<Run>, ArchiveError> {
    undamaged_runs(store, names, backups, &mut Damage::new())
}

/// Returns the runs without the segments in `damage`, and adds the damage that it finds at their ends.
fn undamaged_runs(
    store: &dyn Store,
    mut names: Vec<SegmentName>,
    backups: &[BackupEntry],
    damage: &mut Damage,
) -> Result<Vec<Run>, ArchiveError> {
    let mut listings = 1;
    loop {
        names.retain(|name| !damage.contains_key(name));
        let described = join(names.clone()).into_iter().map(|segments| read_run(store, segments, backups));
        match described.collect::<Result<Vec<_>, _>>().map(separate_histories) {
            Err(ArchiveError::Damaged { .. }) if listings < LISTINGS_MAX => {
                (names, listings) = (usable_segments(store)?, listings + 1)
            }
            // A damaged segment at the start or the end of a run only shortens that run.
            Err(ArchiveError::Damaged { path, why }) => {
                let name = names.iter().find(|name| path.ends_with(name.to_string()));
                let error = ArchiveError::Damaged { path, why };
                let Some(name) = name else { return Err(error) };
                damage.insert(*name, error);
            }
            result => return result,
        }
    }
}

/// Joins the segments, from the newest backwards. A segment that overlaps a run of its chain is left out. An
/// interrupted replacement or a second `backup follow` leaves such segments.
pub(super) fn join(mut names: Vec<SegmentName>) -> Vec<Vec<SegmentName>> {
    names.order_by(|a, b| b.cmp(a));
    let mut by_end: BTreeMap<(u32, u64), SegmentName> =
        names.iter().map(|item| ((item.chain, item.to_ms), *item)).gather();
    let mut runs = Vec::new();
    while let Some((_, last)) = by_end.pop_last() {
        let mut run = vec![last];
        while let Some(earlier) = run.last().and_then(|next| by_end.remove(&(next.chain, next.from_ms))) {
            run.push(earlier);
        }
        run.reverse();
        by_end.split_off(&(last.chain, run[0].from_ms));
        runs.push(run);
    }
    runs.order_by_key(|run| run.last().map(|last| last.to_ms));
    runs
}

/// A cluster that is destroyed and deployed again keeps its id and repeats its positions, so a backup from
/// within the clock margin can seem to be a base in both histories. It is left to the run that is nearer in
/// time. Each run comes with the position at its start.
fn separate_histories(all: Vec<(Run, FeedPosition)>) -> Vec<Run> {
    let times = |run: &Run| (run.segments[0].from_ms, run.end.time_ms);
    let distance_ms = |(from_ms, to_ms): (u64, u64), at_ms: u64| at_ms.abs_diff(at_ms.clamp(from_ms, to_ms));
    let repeats = |(earlier, _): &(Run, FeedPosition), (later, start): &(Run, FeedPosition)| {
        earlier.cluster_id == later.cluster_id
            && earlier.segments[0].chain != later.segments[0].chain
            && earlier.end.time_ms < later.segments[0].from_ms
            && (*start == earlier.end.position || !start.is_at_least(&earlier.end.position))
    };
    let conflicts_of = |one: &(Run, FeedPosition)| -> Vec<(u64, u64)> {
        let conflicting = all.iter().filter(|&other| repeats(one, other) || repeats(other, one));
        conflicting.map(|(run, _)| times(run)).collect()
    };
    let conflicting: Vec<_> = all.iter().map(conflicts_of).collect();
    let separate = |((mut run, _), conflicting): ((Run, FeedPosition), Vec<(u64, u64)>)| {
        let own = times(&run);
        run.bases.retain(|(_, base)| {
            let own_ms = distance_ms(own, base.taken_at_ms);
            conflicting.iter().all(|rival| own_ms <= distance_ms(*rival, base.taken_at_ms))
        });
        run
    };
    all.into_iter().zip(conflicting).map(separate).collect()
}

/// Returns the run of these segments, and the position at its start.
fn read_run(
    store: &dyn Store,
    segments: Vec<SegmentName>,
    backups: &[BackupEntry],
) -> Result<(Run, FeedPosition), ArchiveError> {
    let (first, last) = (segments[0], segments[segments.len() - 1]);
    let (start, opened) = (first.open(store)?.start, last.open(store)?);
    let (cluster_id, end) = (opened.header.cluster_id, Marker { time_ms: last.to_ms, position: opened.end });
    // A cluster that is destroyed and deployed again keeps its id and repeats positions, so the time counts
    // too.
    let times = first.from_ms.saturating_sub(CLOCK_MARGIN_MS)..=last.to_ms + CLOCK_MARGIN_MS;
    let is_base = |manifest: &Manifest| {
        let position = manifest.position.as_deref().and_then(FeedPosition::of_word);
        manifest.cluster_id == cluster_id
            && times.contains(&manifest.taken_at_ms)
            && position
                .is_some_and(|position| position.is_at_least(&start) && end.position.is_at_least(&position))
    };
    let readable = backups.iter().filter_map(|(name, read)| Some((name, read.as_ref().ok()?)));
    let mut bases: Vec<_> =
        readable.filter(|(_, item)| is_base(item)).map(|(name, item)| (name.clone(), item.clone())).collect();
    bases.order_by_key(|(_, base)| base.taken_at_ms);
    Ok((Run { segments, cluster_id, end, bases }, start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_segments_are_joined_only_if_consecutive_and_in_the_same_chain() {
        let runs = |all: &[(u32, u64, u64)]| -> Vec<Vec<(u64, u64)>> {
            let name = |&(chain, from_ms, to_ms)| SegmentName { chain, from_ms, to_ms, is_idle: false };
            let times = |run: Vec<SegmentName>| run.iter().map(|item| (item.from_ms, item.to_ms)).collect();
            join(all.iter().map(name).collect()).into_iter().map(times).collect()
        };
        assert_eq!(runs(&[(1, 2, 3), (1, 1, 2), (1, 4, 5)]), [vec![(1, 2), (2, 3)], vec![(4, 5)]]);
        assert_eq!(runs(&[(9, 1, 2), (1, 2, 3)]), [[(1, 2)], [(2, 3)]]);
        assert_eq!(runs(&[(1, 1, 2), (1, 2, 3), (1, 2, 5), (1, 5, 6)]), [[(1, 2), (2, 5), (5, 6)]]);
    }
}
