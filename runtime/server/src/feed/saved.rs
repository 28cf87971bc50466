//! Keeps the change feed across a clean restart. A server that stops writes its recent changes to a file, and
//! its next process reads and deletes that file. Without the file, the server only lacks those changes.
//!
//! The file has `PREFIX`, the SHA-256 of the rest, and a packed [`SavedFeed`]. A release that changes the
//! layout changes the prefix, so that other releases ignore the file.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_cluster::config::layout;
use dkc_cluster::control::FeedHistoryId;
use dkc_kv::change::Change;
use dkc_kv::codec::{pack, unpack};
use dkc_platform::durable_file::{self, PRIVATE_MODE};
use dkc_services::feed_buffer::Recording;
use dkc_tablet::{Captured, CapturedChanges, CapturedWriter};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::Feed;

const PREFIX: &[u8] = b"dkc feed 1\n";
const DIGEST_BYTES: usize = 32;
/// Only this much of the newest changes is saved, so that a large buffer does not delay the restart.
const SAVED_BYTES_MAX: u64 = 64 * 1024 * 1024;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct SavedFeed {
    histories: Vec<FeedHistoryId>,
    /// The consumers that want the recording, each with the time until its request expires.
    requests: Vec<(String, Duration)>,
    /// See [`Recording`].
    ranges: BTreeMap<TabletId, (u64, u64)>,
    entries: Vec<(TabletId, u64, Vec<Captured>)>,
}

impl SavedFeed {
    fn encode(&self) -> Vec<u8> {
        let body = pack(self);
        [PREFIX, &Sha256::digest(&body)[..], &body[..]].concat()
    }

    fn decode(file: &[u8]) -> Option<SavedFeed> {
        let (digest, body) = file.strip_prefix(PREFIX)?.split_at_checked(DIGEST_BYTES)?;
        if Sha256::digest(body)[..] != *digest {
            return None;
        }
        unpack(body, "saved changes").ok()
    }
}

/// Returns `None` if a change is of a kind that only a later release knows.
fn to_captured(changes: Vec<Captured>) -> Option<CapturedChanges> {
    let mut writer = CapturedWriter::default();
    for change in changes {
        match change {
            Captured::Row(row, value) => writer.push_row(&row, value.as_deref()),
            Captured::Packed(packed) => writer.push_change(&unpack::<Change>(&packed, "change").ok()?),
            Captured::Compact(packed) => {
                writer.push_compact(&unpack::<Vec<Change>>(&packed, "changes").ok()?)
            }
        }
    }
    Some(writer.finish())
}

impl Feed {
    /// Writes the file, unless no consumer has used this server. Call it after the groups have closed.
    pub fn save(&self, directory: &Path) -> io::Result<()> {
        let (histories, requests) = (self.histories.known(), self.buffer.requests());
        if histories.is_empty() && requests.is_empty() {
            return Ok(());
        }
        let groups = self.replicas.tablets();
        let replicas = groups.iter().filter_map(|group| group.id.tablet().zip(group.machine.feed()));
        let Recording { ranges, entries } = self.buffer.export(&replicas.collect(), SAVED_BYTES_MAX);
        let entries =
            entries.iter().map(|(tablet, index, changes)| (*tablet, *index, changes.iter().collect()));
        let saved = SavedFeed { histories, requests, ranges, entries: entries.collect() };
        durable_file::replace(&directory.join(layout::SAVED_FEED), &saved.encode(), PRIVATE_MODE)
    }

    /// Reads and deletes the file, and continues recording if the previous process was. Call it before the
    /// tablets open, and pass the result to [`Feed::restore`] afterwards.
    pub fn load(&self, directory: &Path) -> Option<Recording> {
        let path = directory.join(layout::SAVED_FEED);
        let read = std::fs::read(&path).and_then(|file| std::fs::remove_file(&path).map(|()| file));
        let saved = match read {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => Err(error.to_string()),
            Ok(file) => SavedFeed::decode(&file).ok_or_else(|| "damaged, or of another release".to_owned()),
        };
        let SavedFeed { histories, requests, ranges, entries } = saved
            .inspect_err(|reason| {
                tracing::warn!(why = reason, "saved changes not read; the change feed may have a gap")
            })
            .ok()?;
        histories.into_iter().for_each(|id| self.histories.remember(id));
        self.buffer.resume(requests);
        let entries =
            entries.into_iter().map(|(tablet, index, changes)| Some((tablet, index, to_captured(changes)?)));
        Some(Recording { ranges, entries: entries.collect::<Option<_>>()? })
    }

    /// Gives the open replicas the changes that the previous process has saved.
    pub fn restore(&self, recording: Recording) {
        let groups = self.replicas.tablets();
        let replicas = groups.iter().filter_map(|group| group.id.tablet().zip(group.machine.feed()));
        self.buffer.import(&replicas.collect(), recording);
    }
}

#[cfg(test)]
mod tests {
    use dkc_kv::change::Slots;

    use super::*;

    #[test]
    fn saved_changes_are_read_back_unless_a_byte_differs() {
        let mut writer = CapturedWriter::default();
        writer.push_compact(&[Change::Flush(Default::default(), Slots { first: 3, last: 4 })]);
        writer.push_row(b"stored", Some(b"value"));
        writer.push_row(b"removed", None);
        writer.push_change(&Change::Flush(Default::default(), Slots { first: 1, last: 2 }));
        let changes = writer.finish();
        assert!(to_captured(changes.iter().collect()).unwrap().iter().eq(changes.iter()));

        let saved = SavedFeed {
            histories: vec![FeedHistoryId(7)],
            requests: vec![("standby c1".into(), Duration::from_secs(9))],
            ranges: [(TabletId(3), (4, 6))].into(),
            entries: vec![(TabletId(3), 5, changes.iter().collect())],
        };
        let file = saved.encode();
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert_eq!((SavedFeed::decode(&damaged), SavedFeed::decode(&file[..at])), (None, None));
        }
        assert_eq!(SavedFeed::decode(&file), Some(saved));
    }
}
