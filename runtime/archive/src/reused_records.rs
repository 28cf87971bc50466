//! Describes which records of an earlier backup's chunk an incremental backup reuses, in run-length encoding.

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::ArchiveError;
use super::store::{self, Store};

/// Maximum size of a runs file. A larger file would have more runs than a chunk has records.
const RUNS_MAX_BYTES: u64 = 64 * 1024 * 1024;

/// A reference to a chunk of an earlier backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkReference {
    /// The name of the backup that holds the file. It is in the same location as this backup.
    pub of: String,
    /// The file that lists the reused records. `None` means all records.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs: Option<RunsFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunsFile {
    pub file: String,
    pub sha256: String,
}

/// A set of records as alternating run lengths: first skipped records, then reused records, and so on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Runs {
    lengths: Vec<u32>,
    /// The index of the current run, and the number of its records that have been consumed.
    at: (usize, u32),
}

impl Runs {
    /// Builds the runs from non-overlapping ranges, each given as its first record and its length.
    pub fn of(mut ranges: Vec<(u32, u32)>) -> Runs {
        ranges.sort_unstable();
        let (mut lengths, mut end) = (Vec::new(), 0);
        for (first, records) in ranges {
            match lengths.last_mut().filter(|_| first == end) {
                Some(last) => *last += records,
                None => lengths.extend([first - end, records]),
            }
            end = first + records;
        }
        Runs { lengths, at: (0, 0) }
    }

    /// Advances by one record of the file, and returns whether that record is reused.
    pub fn has_next(&mut self) -> bool {
        while self.lengths.get(self.at.0).is_some_and(|length| self.at.1 == *length) {
            self.at = (self.at.0 + 1, 0);
        }
        self.at.1 += 1;
        self.at.0 % 2 == 1 && self.at.0 < self.lengths.len()
    }

    /// Returns the reused records as half-open ranges.
    pub fn ranges(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut end = 0;
        self.lengths.chunks(2).map(move |pair| {
            let first = end + u64::from(pair[0]);
            end = first + pair.get(1).map_or(0, |records| u64::from(*records));
            (first, end)
        })
    }

    pub fn write(&self, store: &dyn Store, file: String) -> Result<RunsFile, ArchiveError> {
        let bytes: Vec<u8> = self.lengths.iter().flat_map(|length| length.to_le_bytes()).collect();
        store.replace(&file, &bytes)?;
        Ok(RunsFile { file, sha256: hex::encode(Sha256::digest(&bytes)) })
    }

    pub fn read(store: &dyn Store, from: &RunsFile) -> Result<Runs, ArchiveError> {
        let damaged =
            |reason: &str| ArchiveError::Damaged { path: store.path(&from.file), why: reason.into() };
        let bytes = store::read_small(store, &from.file, RUNS_MAX_BYTES)?;
        let bytes = bytes.ok_or_else(|| damaged("it is missing"))?;
        if hex::encode(Sha256::digest(&bytes)) != from.sha256 {
            return Err(damaged("it does not match the manifest"));
        }
        let lengths = bytes.as_chunks::<4>().0.iter().map(|four| u32::from_le_bytes(*four));
        Ok(Runs { lengths: lengths.collect(), at: (0, 0) })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::btree_set;
    use proptest::prelude::*;

    use super::super::BackupLocation;
    use super::*;

    proptest! {
        #[test]
        fn ranges_cover_exactly_the_reused_records(kept in btree_set(0..60_u32, 0..60)) {
            let mut runs = Runs::of(kept.iter().rev().map(|&record| (record, 1)).collect());
            let ranges: BTreeSet<u32> = runs.ranges().flat_map(|(first, end)| first as u32..end as u32).collect();
            prop_assert_eq!(&ranges, &kept);
            let again: BTreeSet<u32> = (0..80).filter(|_| runs.has_next()).collect();
            prop_assert_eq!(again, kept);
        }
    }

    #[test]
    fn a_damaged_or_missing_file_of_reused_records_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let store = BackupLocation::Directory(directory.path().into()).open().unwrap();
        let runs = Runs::of(vec![(5, 2), (7, 1), (20, 3)]);
        let written = runs.write(&*store, "00000-00001.kept".into()).unwrap();
        assert_eq!(Runs::read(&*store, &written).unwrap(), runs);
        assert_eq!(runs.lengths, [5, 3, 12, 3]);
        let path = directory.path().join(&written.file);
        let mut bytes = std::fs::read(&path).unwrap();
        bytes[0] ^= 1;
        std::fs::write(&path, bytes).unwrap();
        assert!(matches!(Runs::read(&*store, &written), Err(ArchiveError::Damaged { .. })));
        std::fs::remove_file(&path).unwrap();
        assert!(matches!(Runs::read(&*store, &written), Err(ArchiveError::Damaged { .. })));
    }
}
