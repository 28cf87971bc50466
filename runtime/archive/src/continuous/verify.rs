//! Checks all segments of a continuous backup, without restoring anything.

use dkc_base::ordering::Order;

use super::window::join;
use super::{SegmentName, list_segments, map_concurrently};
use crate::ArchiveError;
use crate::seal::Identities;
use crate::store::Store;

/// The outcome of [`verify`].
#[derive(Debug, Default)]
pub struct Verification {
    /// The segments that the directory had when the check began.
    pub segments: Vec<SegmentName>,
    pub files: usize,
    /// The number of changes in the files that could be decrypted.
    pub changes: usize,
    /// The number of encrypted files of which only the checksum was checked, because no key was given.
    pub locked_files: usize,
    /// One error for each damaged file.
    pub damage: Vec<ArchiveError>,
    /// The start and the end of each period whose files were deleted from the middle of a chain.
    pub missing: Vec<(u64, u64)>,
}

/// Reads every segment in a directory. `on_progress` receives the number of finished files and the total
/// number. If it returns false, the result is `None`.
pub fn verify(
    store: &dyn Store,
    identities: Option<&Identities>,
    on_progress: &dyn Fn(u64, u64) -> bool,
) -> Result<Option<Verification>, ArchiveError> {
    let names = list_segments(store)?;
    let mut found = Verification { missing: missing_periods(&names), ..Verification::default() };
    let count = |name: SegmentName| match name.read_with_retries(store, identities) {
        Ok(segment) => Ok(segment
            .steps
            .iter()
            .flat_map(|step| &step.entries)
            .map(|item| item.changes.len())
            .sum::<usize>()),
        // A running `backup follow` replaces its last idle segment.
        Err(_) if name.is_idle && matches!(store.read(&name.to_string()), Ok(None)) => Ok(0),
        Err(error) => Err(error),
    };
    for (_, counted) in map_concurrently(&names, count) {
        match counted {
            Ok(changes) => found.changes += changes,
            Err(ArchiveError::Locked { .. }) => found.locked_files += 1,
            Err(damage @ ArchiveError::Damaged { .. }) => found.damage.push(damage),
            Err(error) => return Err(error),
        }
        found.files += 1;
        if !on_progress(found.files as u64, names.len() as u64) {
            return Ok(None);
        }
    }
    found.segments = names;
    Ok(Some(found))
}

/// A gap in the feed starts a new chain, so two runs of one chain mean that files are missing between them.
fn missing_periods(names: &[SegmentName]) -> Vec<(u64, u64)> {
    let runs = join(names.to_vec());
    let mut ends: Vec<_> = runs.iter().map(|run| (run[0], run[run.len() - 1])).collect();
    ends.order();
    let between = |pair: &[(SegmentName, SegmentName)]| {
        let (last, first) = (pair[0].1, pair[1].0);
        (last.chain == first.chain).then_some((last.to_ms, first.from_ms))
    };
    ends.windows(2).filter_map(between).collect()
}
