//! Keeps the files with which continuous backups continue after a crash.
//!
//! The replay of the Raft log yields the changes since the last ingestion. The journal has the earlier ones
//! that a backup has not stored yet, in numbered *parts*. Its *head* tells the next process to record them.
//!
//! *Invariant (C1):* each part names the ranges of the logs of which it has all changes, and has only
//! committed entries. A part that is missing, damaged or outdated therefore causes at worst a reported gap.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use dkc_base::ids::TabletId;
use dkc_base::ordering::Order;
use dkc_cluster::control::FeedHistoryId;
use dkc_platform::durable_file::{self, PRIVATE_MODE, if_exists};
use dkc_platform::task::spawn_blocking;
use dkc_services::feed_buffer::{Recording, ReplicaFeed};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::format::{self, SavedChanges};

const DIRECTORY: &str = "data/feed-journal";
const HEAD: &str = "head";
/// A part ends with the entry that brings it to this size, which bounds the memory for its encoding.
const PART_BYTES: usize = if cfg!(test) { 100 } else { 8 * 1024 * 1024 };
/// A smaller part counts as this size, which bounds the number of files.
const PART_COUNTED_MIN_BYTES: u64 = 64 * 1024;
/// Like the buffer, the journal has room for one large entry beyond `feed_buffer_bytes`.
const EXTRA_BYTES: u64 = 2 * dkc_kv::OPERATIONS_MAX_BYTES as u64;

#[derive(PartialEq, Serialize, Deserialize)]
pub struct JournalHead {
    pub histories: Vec<FeedHistoryId>,
    /// The consumers that want the recording.
    pub consumers: Vec<String>,
    /// For each tablet, the last log index whose changes need not be recovered.
    pub unneeded_through: BTreeMap<TabletId, u64>,
}

#[derive(Default)]
struct HeadFile {
    written: Option<JournalHead>,
    is_failing: bool,
}

struct Part {
    /// See [`Recording`].
    ranges: BTreeMap<TabletId, (u64, u64)>,
    bytes: u64,
}

pub struct Journal {
    directory: PathBuf,
    head: Arc<tokio::sync::Mutex<HeadFile>>,
    parts: Mutex<BTreeMap<u64, Part>>,
}

fn write(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    if !directory.exists() {
        fs::create_dir(directory).or_else(|error| if directory.exists() { Ok(()) } else { Err(error) })?;
        durable_file::sync_directory_of(directory)?;
    }
    durable_file::replace(&directory.join(name), content, PRIVATE_MODE)
}

/// Divides the replicas' changes after these indexes into parts.
fn new_parts(replicas: &BTreeMap<TabletId, &ReplicaFeed>, after: &BTreeMap<TabletId, u64>) -> Vec<Recording> {
    let (mut parts, mut open, mut bytes) = (Vec::new(), Recording::default(), 0);
    for (&tablet, replica) in replicas {
        let recorded = replica.export_after(tablet, after.get(&tablet).copied().unwrap_or(0));
        let Some((mut start, last)) = recorded.ranges.get(&tablet).copied() else { continue };
        for (_, index, changes) in recorded.entries {
            bytes += changes.size_bytes();
            open.entries.push((tablet, index, changes));
            if bytes >= PART_BYTES {
                open.ranges.insert(tablet, (start, index));
                parts.push(std::mem::take(&mut open));
                (start, bytes) = (index, 0);
            }
        }
        if start < last {
            open.ranges.insert(tablet, (start, last));
        }
    }
    if !open.ranges.is_empty() {
        parts.push(open);
    }
    parts
}

impl Journal {
    pub fn new(node_directory: &Path) -> Journal {
        Journal { directory: node_directory.join(DIRECTORY), head: Arc::default(), parts: Mutex::default() }
    }

    pub(crate) fn read_head(&self) -> Option<JournalHead> {
        format::read(&self.directory.join(HEAD))
    }

    /// Writes the head if it has changed. `current` runs after earlier writes have ended, so an older head
    /// never replaces a newer one. A failure is only logged, because the feed must work on a full disk.
    pub async fn write_head(&self, current: impl FnOnce() -> JournalHead) {
        let mut file = self.head.clone().lock_owned().await;
        let (head, directory) = (current(), self.directory.clone());
        if file.written.as_ref() == Some(&head) {
            return;
        }
        let writing = spawn_blocking(move || {
            let result = write(&directory, HEAD, &format::encode(&head));
            if let Err(error) = &result
                && !file.is_failing
            {
                tracing::warn!(%error, "marker not saved; a crash may leave a gap in the change feed");
            }
            *file = HeadFile { written: result.is_ok().then_some(head), is_failing: result.is_err() };
        });
        let _ = writing.await;
    }

    /// Passes the parts of earlier processes to `take`, newest first, and deletes unusable files.
    pub(crate) fn read_changes(&self, mut take: impl FnMut(Recording)) {
        let files = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let mut numbered: Vec<_> = files
            .filter(|file| file.file_name() != HEAD)
            .map(|file| (file.file_name().to_string_lossy().parse::<u64>().ok(), file.path()))
            .collect();
        numbered.order();
        for (number, path) in numbered.into_iter().rev() {
            let recording = number.and_then(|_| format::read::<SavedChanges>(&path)?.into_recording());
            let Some((number, recording)) = number.zip(recording) else {
                let _ = fs::remove_file(path);
                continue;
            };
            let bytes = fs::metadata(path).map_or(0, |file| file.len());
            self.parts.lock().insert(number, Part { ranges: recording.ranges.clone(), bytes });
            take(recording);
        }
    }

    /// Saves the replicas' changes after these indexes, unless a part has them already. Uses at most half of
    /// `spare_bytes`, because the log and the state store grow meanwhile.
    pub fn append(
        &self,
        replicas: &BTreeMap<TabletId, &ReplicaFeed>,
        mut after: BTreeMap<TabletId, u64>,
        spare_bytes: u64,
    ) -> io::Result<()> {
        let (mut parts, mut room) = (self.parts.lock(), spare_bytes / 2);
        for (tablet, (start, last)) in parts.values().flat_map(|part| &part.ranges) {
            let index = after.entry(*tablet).or_default();
            if (*start..*last).contains(&*index) {
                *index = *last;
            }
        }
        for recording in new_parts(replicas, &after) {
            let file = format::encode(&SavedChanges::of(&recording));
            let (number, bytes) = (parts.last_key_value().map_or(0, |(last, _)| last + 1), file.len() as u64);
            room = room.checked_sub(bytes).ok_or(io::ErrorKind::StorageFull)?;
            write(&self.directory, &number.to_string(), &file)?;
            parts.insert(number, Part { ranges: recording.ranges, bytes });
        }
        Ok(())
    }

    /// Deletes the parts that have nothing after these indexes, and the oldest beyond the buffer's size.
    pub fn prune(&self, unneeded_through: &BTreeMap<TabletId, u64>, buffer_bytes: u64) -> io::Result<()> {
        let (mut parts, mut kept_bytes, mut unneeded) = (self.parts.lock(), 0, Vec::new());
        for (number, part) in parts.iter().rev() {
            let is_needed = part
                .ranges
                .iter()
                .any(|(tablet, (_, last))| unneeded_through.get(tablet).is_some_and(|index| index < last));
            if is_needed && kept_bytes < buffer_bytes.saturating_add(EXTRA_BYTES) {
                kept_bytes += part.bytes.max(PART_COUNTED_MIN_BYTES);
            } else {
                unneeded.push(*number);
            }
        }
        for number in unneeded {
            if_exists(fs::remove_file(self.directory.join(number.to_string())))?;
            parts.remove(&number);
        }
        Ok(())
    }

    /// Deletes the journal, unless a new backup is just writing its head.
    pub fn remove(&self) -> io::Result<()> {
        let Ok(mut head) = self.head.try_lock() else { return Ok(()) };
        head.written = None;
        self.parts.lock().clear();
        if_exists(fs::remove_dir_all(&self.directory)).map(drop)
    }
}

#[cfg(test)]
mod tests {
    use dkc_kv::change::Slots;
    use dkc_services::feed_buffer::{FeedBuffer, ReplicaPosition};
    use dkc_tablet::CapturedWriter;

    use super::*;

    const TABLET: TabletId = TabletId(0);

    fn at(index: u64) -> ReplicaPosition {
        ReplicaPosition { term: 1, index, slots: Slots { first: 0, last: 9 } }
    }

    /// Opens a replica after the entry `ingested`, and applies the entries up to `last`. Two fill a part.
    fn replica(ingested: u64, last: u64) -> Arc<ReplicaFeed> {
        let buffer = Arc::<FeedBuffer>::default();
        buffer.set_limit(u64::MAX);
        let replica = ReplicaFeed::new(buffer, at(ingested));
        for index in ingested + 1..=last {
            let mut writer = CapturedWriter::default();
            writer.push_row(&index.to_be_bytes(), Some(&[0; PART_BYTES / 2]));
            replica.advance(at(index), Some(writer.finish()));
        }
        replica
    }

    #[test]
    fn the_journal_and_the_replay_have_each_change_once_or_report_a_gap() {
        let node = tempfile::tempdir().unwrap();
        fs::create_dir(node.path().join("data")).unwrap();
        let journal = Journal::new(node.path());
        let append = |last, spare_bytes| {
            let replica = replica(0, last);
            journal.append(&[(TABLET, &*replica)].into(), [(TABLET, 1)].into(), spare_bytes)
        };
        // Returns the first entry that a process has after a crash. It must have all later ones.
        let first_recovered = |ingested| {
            let replica = replica(ingested, 12);
            Journal::new(node.path())
                .read_changes(|part| replica.buffer.import(&[(TABLET, &*replica)].into(), part));
            let first = replica.complete_after() + 1;
            let entries = replica.export_after(TABLET, 0).entries;
            assert!(entries.iter().map(|(_, index, _)| *index).eq(first..=12), "{entries:?}");
            first
        };
        for last in [4, 4, 9] {
            append(last, u64::MAX).unwrap();
        }
        assert_eq!(append(11, 10).unwrap_err().kind(), io::ErrorKind::StorageFull);
        let ranges: Vec<_> = journal.parts.lock().values().map(|part| part.ranges[&TABLET]).collect();
        assert_eq!(ranges, [(1, 3), (3, 4), (4, 6), (6, 8), (8, 9)]);
        (1..=9).for_each(|ingested| assert_eq!(first_recovered(ingested), 2));
        assert_eq!(first_recovered(10), 11, "entry 10 was not saved");

        journal.prune(&[(TABLET, 5)].into(), 0).unwrap();
        assert_eq!(first_recovered(9), 5);
        fs::write(journal.directory.join("3"), "damaged").unwrap();
        assert_eq!(first_recovered(9), 9);
        journal.remove().unwrap();
        assert!(!journal.directory.exists());
    }
}
