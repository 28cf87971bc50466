//! Defines markers, which are log entries that instruct the replicas of a tablet and change no record.
//!
//! A marker is an ordinary batch with one conditional delete, whose key encodes the instruction. The delete
//! does nothing, because it requires a version that no record ever has. Every release applies it with the
//! same result, so markers need no new log format and do not prevent a rollback. Clients cannot forge a
//! marker, because their batches carry a timestamp and a marker's timestamp is 0.

use bytes::Bytes;
use dkc_kv::{Key, Write};
use dkc_tablet::{Batch, Item};

use crate::types::{Entry, Payload, Proposal};

const SKIP: &[u8] = b"\0skip";
const CHECKSUM: &[u8] = b"\0checksum";
/// The position of the timestamp and the epoch in an encoded batch, after its format byte.
const TIME_AND_EPOCH: std::ops::Range<usize> = 1..13;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Marker {
    /// No replica may apply the entry with this index.
    Skip(u64),
    /// Every replica takes a storage snapshot at this entry, so that the leader can compare their checksums.
    Checksum,
}

impl Marker {
    pub(crate) fn proposal(self) -> Proposal {
        let bytes = match self {
            Marker::Skip(index) => [SKIP, &index.to_be_bytes()].concat().into(),
            Marker::Checksum => Bytes::from_static(CHECKSUM),
        };
        let key = Key { namespace: Default::default(), bytes };
        let write = Write::Delete { key, version: Some(u64::MAX) };
        let item = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
        Proposal(Batch { now_ms: 0, epoch: 0, items: vec![item] }.encode())
    }

    /// Returns the marker that this entry holds, if any.
    pub(crate) fn from_entry(entry: &Entry) -> Option<Marker> {
        let Payload::Normal(Proposal(bytes)) = &entry.payload else { return None };
        if bytes.get(TIME_AND_EPOCH)?.iter().any(|byte| *byte != 0) {
            return None;
        }
        let batch = Batch::decode(bytes).ok()?;
        let [Item { write: Write::Delete { key, version: Some(u64::MAX) }, .. }] = &batch.items[..] else {
            return None;
        };
        match key.bytes.strip_prefix(SKIP) {
            Some(index) => Some(Marker::Skip(u64::from_be_bytes(index.try_into().ok()?))),
            None => (key.bytes == CHECKSUM).then_some(Marker::Checksum),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::log_id;

    #[test]
    fn a_marker_round_trips_and_an_identical_client_write_is_not_a_marker() {
        let read = |proposal| {
            Marker::from_entry(&Entry { log_id: log_id(1, 1), payload: Payload::Normal(proposal) })
        };
        for marker in [Marker::Skip(0), Marker::Skip(u64::MAX), Marker::Checksum] {
            assert_eq!(read(marker.proposal()), Some(marker));
            let batch = Batch::decode(&marker.proposal().0).unwrap();
            assert_eq!(read(Proposal(Batch { now_ms: 1, ..batch }.encode())), None);
        }
        assert_eq!(read(Proposal(Batch::default().encode())), None);
    }
}
