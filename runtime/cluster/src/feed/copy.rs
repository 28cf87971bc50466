//! Defines the requests with which a standby reads whole keys from a snapshot of one tablet.
//!
//! Keys are divided into *buckets* by their fingerprints. Two clusters compare a digest for each bucket, and
//! only the keys of differing buckets are sent.

use bytes::Bytes;
use dkc_base::ids::NodeId;
use dkc_kv::change::{Change, Slots};
use serde::{Deserialize, Serialize};

use super::position::TabletPosition;

/// The most buckets in one comparison. Their digests take half a megabyte.
pub const BUCKETS_MAX: u32 = 65_536;

/// Identifies a snapshot of one tablet. The server drops it after two minutes without a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyId {
    /// The server that keeps the snapshot.
    pub node: NodeId,
    /// The snapshot's number on that server.
    pub number: u64,
}

/// The description of a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopySource {
    /// The id for further requests.
    pub id: CopyId,
    /// The snapshot's tablet, slots and last log entry.
    pub position: TabletPosition,
    /// The approximate number of keys.
    pub records: u64,
}

/// The keys to read from a snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyScope {
    /// Only keys in these slots are read.
    pub slots: Slots,
    /// For each bucket, whether its keys are read. An empty list selects all keys.
    pub buckets: Vec<bool>,
    /// Whether each key is returned as its deletion, without its value.
    pub is_for_deletion: bool,
}

impl CopyScope {
    /// Returns whether the key with this fingerprint is in a selected bucket.
    pub fn has(&self, fingerprint: u64) -> bool {
        self.buckets.is_empty() || self.buckets[bucket_of(fingerprint, self.buckets.len())]
    }
}

/// Returns the bucket of the key with this fingerprint.
pub fn bucket_of(fingerprint: u64, buckets: usize) -> usize {
    (fingerprint % buckets as u64) as usize
}

/// The place at which a copy continues. Only the tablet interprets it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyCursor {
    /// The next data row.
    pub row: Bytes,
    /// The next element, if the row holds a collection that is partly read.
    pub within: Option<Bytes>,
}

/// One page of a copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyPage {
    /// The changes that create the keys. The list may be empty even if more pages follow.
    pub changes: Vec<Change>,
    /// The cursor for the next page, or `None` after the last one.
    pub next: Option<CopyCursor>,
}

/// A request about an open snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyRequest {
    /// Describes the snapshot, and keeps it from being dropped as idle.
    Describe,
    /// Returns the digests of the next keys in these slots, for this number of buckets. The digests of all
    /// pages add up, with wrapping.
    Digest(Slots, u32, Option<CopyCursor>),
    /// Returns the next keys.
    Read(CopyScope, Option<CopyCursor>),
    /// Drops the snapshot.
    Close,
}
