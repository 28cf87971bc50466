//! Measures how far an import or a migration enlarges a cluster, for the check of quotas and disks.

use std::collections::HashMap;
use std::hash::BuildHasher as _;

use dkc_base::ids::Namespace;
use dkc_cluster::control::ExportedRecord;
use dkc_inventory::planning::forecast::Growth;

use crate::live::quota_bytes;

/// The most keys that are remembered. If a later key occurs twice, it counts twice.
const SEEN_KEYS_MAX: usize = 3_000_000;
/// Records are compressed in blocks of about this size.
const BLOCK_BYTES: usize = 1024 * 1024;
const COMPRESSION_LEVEL: i32 = 1;

/// Returns whether a loss has grown by more than a tenth since it was shown. The tolerance lets an operator
/// confirm while applications write.
pub fn exceeds_shown(shown: u64, now: u64) -> bool {
    now.saturating_sub(shown) > shown / 10
}

/// Counts a record as if its key were new. That needs no lookup, and gives an upper bound.
pub(crate) fn add_as_new(growth: &mut Growth, namespace: &Namespace, record: &ExportedRecord, now_ms: u64) {
    growth.add(namespace, &record.key.to_bytes().unwrap_or_default(), quota_bytes(record, now_ms), 0);
}

/// Sums the effect of records, in the order in which they are stored.
#[derive(Default)]
pub struct GrowthMeter {
    growth: Growth,
    keeps_existing: bool,
    now_ms: u64,
    /// The size of each key so far, by the hash of its namespace and name.
    seen: HashMap<u64, u64>,
    /// Whether the last key is kept, so that its continuations are skipped too.
    is_skipping: bool,
    block: Vec<u8>,
    compressed_bytes: u64,
}

impl GrowthMeter {
    /// With `keeps_existing`, a record does not replace a key that exists.
    pub fn new(keeps_existing: bool, now_ms: u64) -> GrowthMeter {
        GrowthMeter { keeps_existing, now_ms, ..GrowthMeter::default() }
    }

    /// Counts a record. `present_bytes` is the size of its key in the cluster, or 0 if there is no such key.
    pub fn add(&mut self, namespace: &Namespace, record: &ExportedRecord, present_bytes: u64) {
        let key = record.key.to_bytes().unwrap_or_default();
        let hash = self.seen.hasher().hash_one((namespace.as_str(), &key));
        let before = self.seen.get(&hash).copied().unwrap_or(present_bytes);
        if !record.continues {
            self.is_skipping = self.keeps_existing && before > 0;
        }
        if self.is_skipping {
            return;
        }
        let (bytes, replaced) = (quota_bytes(record, self.now_ms), if record.continues { 0 } else { before });
        self.growth.add(namespace, &key, bytes, replaced);
        if self.seen.len() < SEEN_KEYS_MAX || self.seen.contains_key(&hash) {
            self.seen.insert(hash, before - replaced + bytes);
        }
        serde_json::to_writer(&mut self.block, record).expect("a record is plain data");
        if self.block.len() >= BLOCK_BYTES {
            self.compress_block();
        }
    }

    /// Returns the growth so far. As for a backup, the compressed size limits the disk space.
    pub fn growth(&mut self) -> Growth {
        self.compress_block();
        self.growth.compressed_bytes = Some(self.compressed_bytes);
        self.growth.clone()
    }

    fn compress_block(&mut self) {
        let compressed = zstd::bulk::compress(&self.block, COMPRESSION_LEVEL);
        self.compressed_bytes += compressed.map_or(self.block.len(), |bytes| bytes.len()) as u64;
        self.block.clear();
    }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::control::{Blob, ExportedContent};

    use super::*;

    #[test]
    fn replaced_kept_and_repeated_keys_count_once() {
        let part = |continues| {
            let content = ExportedContent::List(vec![Blob::Text("x".repeat(5000))]);
            ExportedRecord::new(Blob::Text("k".into()), content, Default::default(), continues)
        };
        let (namespace, parts) = (Namespace::default(), [part(false), part(true)]);
        let bytes: u64 = parts.iter().map(|part| quota_bytes(part, 0)).sum();
        for (keeps_existing, present_bytes, is_stored) in
            [(false, 70, true), (true, 0, true), (true, 70, false)]
        {
            let (mut meter, mut want) = (GrowthMeter::new(keeps_existing, 0), Growth::default());
            parts.iter().chain(&parts).for_each(|part| meter.add(&namespace, part, present_bytes));
            if is_stored {
                want.add(&namespace, b"k", bytes, present_bytes);
            }
            let mut growth = meter.growth();
            assert!(growth.compressed_bytes.take().unwrap() < 1000);
            assert_eq!(growth, want);
        }
    }
}
