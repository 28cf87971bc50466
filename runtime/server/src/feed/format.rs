//! Encodes the files in which a server keeps the change feed for its next process.
//!
//! A file has `PREFIX`, the SHA-256 of the rest, and its packed content. A release that changes a layout
//! changes the prefix, so that other releases ignore the file.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use dkc_base::ids::TabletId;
use dkc_kv::change::Change;
use dkc_kv::codec::{pack, unpack};
use dkc_services::feed_buffer::Recording;
use dkc_tablet::{Captured, CapturedChanges, CapturedWriter};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const PREFIX: &[u8] = b"dkc feed 1\n";
const DIGEST_BYTES: usize = 32;

pub(crate) fn encode(content: &impl Serialize) -> Vec<u8> {
    let body = pack(content);
    [PREFIX, &Sha256::digest(&body)[..], &body[..]].concat()
}

fn decode<T: DeserializeOwned>(file: &[u8]) -> Option<T> {
    let (digest, body) = file.strip_prefix(PREFIX)?.split_at_checked(DIGEST_BYTES)?;
    if Sha256::digest(body)[..] != *digest {
        return None;
    }
    unpack(body, "saved changes").ok()
}

/// Returns the content of a file. Logs a warning if the file exists and cannot be used.
pub(crate) fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let reason = match std::fs::read(path).map(|file| decode(&file)) {
        Ok(Some(content)) => return Some(content),
        Ok(None) => "damaged, or of another release".to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => error.to_string(),
    };
    tracing::warn!(file = %path.display(), why = reason, "saved changes not read; the change feed may have a gap");
    None
}

/// A [`Recording`] in a file.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedChanges {
    ranges: BTreeMap<TabletId, (u64, u64)>,
    entries: Vec<(TabletId, u64, Vec<Captured>)>,
}

impl SavedChanges {
    pub(crate) fn of(Recording { ranges, entries }: &Recording) -> SavedChanges {
        let entries =
            entries.iter().map(|(tablet, index, changes)| (*tablet, *index, changes.iter().collect()));
        SavedChanges { ranges: ranges.clone(), entries: entries.collect() }
    }

    pub(crate) fn into_recording(self) -> Option<Recording> {
        let SavedChanges { ranges, entries } = self;
        let entries =
            entries.into_iter().map(|(tablet, index, changes)| Some((tablet, index, to_captured(changes)?)));
        Some(Recording { ranges, entries: entries.collect::<Option<_>>()? })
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

        let saved = SavedChanges {
            ranges: [(TabletId(3), (4, 6))].into(),
            entries: vec![(TabletId(3), 5, changes.iter().collect())],
        };
        let file = encode(&saved);
        for at in 0..file.len() {
            let mut damaged = file.clone();
            damaged[at] ^= 1;
            assert_eq!((decode::<SavedChanges>(&damaged), decode::<SavedChanges>(&file[..at])), (None, None));
        }
        assert_eq!(decode::<SavedChanges>(&file), Some(saved));
    }
}
