//! Tracks when records were last accessed through one pair of a slave, for `me` and the flags `h` and `l` of
//! `mg`.
//!
//! Accesses are not written to the servers. They are kept in a hash table of fixed size, in which a key
//! replaces any other key in its bucket. The replaced key then counts as never accessed.

use std::sync::atomic::{AtomicU64, Ordering};

use dkc_kv::{Record, Reply, fingerprint};

use crate::{Meta, Verb};

/// The number of buckets, which take 128 KiB in total.
const BUCKETS: usize = 16 * 1024;
/// The number of low bits of a bucket that hold the access time, in milliseconds since the Unix epoch. The
/// high bits identify the key.
const TIME_BITS: u32 = 44;
const TIME: u64 = (1 << TIME_BITS) - 1;
/// The tolerated difference between the clocks of the slave and the servers. If a record was modified more
/// than this after its last access, it is assumed to have been replaced through another slave.
const CLOCK_TOLERANCE_MS: u64 = 1_000;

/// The access state of a record before a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// Whether the record was accessed since it was stored.
    pub is_fetched: bool,
    /// The seconds since the record was last accessed or stored.
    pub idle_s: u64,
}

/// The table of recent accesses through one pair.
pub struct AccessTable(Box<[AtomicU64]>);

impl Default for AccessTable {
    fn default() -> AccessTable {
        AccessTable((0..BUCKETS).map(|_| AtomicU64::new(0)).collect())
    }
}

impl AccessTable {
    /// Updates the access state of a key from the reply to a command.
    pub fn note(&self, key: &[u8], reply: &Reply, now_ms: u64) {
        let place = self.bucket_of(key);
        match reply {
            Reply::Record(_) | Reply::Touched => place.set(now_ms),
            Reply::Stored { .. } | Reply::Deleted => place.clear(),
            Reply::Number { .. } => place.refresh(now_ms),
            _ => {}
        }
    }

    /// Records that gets have found these keys.
    pub fn note_hits<'k>(&self, keys: impl Iterator<Item = &'k [u8]>, now_ms: u64) {
        let buckets: Vec<_> = keys.map(|key| self.bucket_of(key)).collect();
        dkc_base::prefetch::atomics(buckets.iter().map(|bucket| bucket.value));
        buckets.iter().for_each(|bucket| bucket.set(now_ms));
    }

    /// Like [`AccessTable::note`], but for a meta command. Returns the previous access state, which
    /// [`crate::write_meta`] needs.
    pub fn note_meta(&self, meta: &Meta, key: &[u8], reply: &Reply, now_ms: u64) -> Usage {
        let usage = match reply {
            Reply::Record(record) => self.usage_of(key, record, now_ms),
            _ => Usage::default(),
        };
        match (meta.verb, reply) {
            (Verb::Debug, _) => {}
            (Verb::Get, _) if meta.skips_access_time => {}
            // An increment or an invalidation changes the record, but does not count as an access.
            (Verb::Arithmetic, Reply::Record(_)) | (Verb::Delete, Reply::Stored { .. }) => {
                self.bucket_of(key).refresh(now_ms);
            }
            _ => self.note(key, reply, now_ms),
        }
        usage
    }

    fn usage_of(&self, key: &[u8], record: &Record, now_ms: u64) -> Usage {
        let used_ms = self.bucket_of(key).last();
        let is_fetched = used_ms.is_some_and(|ms| ms + CLOCK_TOLERANCE_MS >= record.modified_at_ms);
        let since_ms = record.modified_at_ms.max(used_ms.unwrap_or(0));
        Usage { is_fetched, idle_s: now_ms.saturating_sub(since_ms) / 1000 }
    }

    fn bucket_of(&self, key: &[u8]) -> AccessBucket<'_> {
        let fingerprint = fingerprint("", key);
        AccessBucket { value: &self.0[fingerprint as usize % BUCKETS], key: fingerprint & !TIME }
    }
}

/// The bucket of a key, which other keys may share.
struct AccessBucket<'u> {
    value: &'u AtomicU64,
    /// The high bits of the key's fingerprint.
    key: u64,
}

impl AccessBucket<'_> {
    /// Returns the time of the last access, if the bucket currently holds this key.
    fn last(&self) -> Option<u64> {
        let found = self.value.load(Ordering::Relaxed);
        (found != 0 && found & !TIME == self.key).then_some(found & TIME)
    }

    fn set(&self, now_ms: u64) {
        self.value.store(self.key | now_ms & TIME, Ordering::Relaxed);
    }

    /// Refreshes the time after a change of the record, so that an accessed record still counts as accessed.
    fn refresh(&self, now_ms: u64) {
        if self.last().is_some() {
            self.set(now_ms);
        }
    }

    /// Forgets the access, because the record was replaced or deleted.
    fn clear(&self) {
        if self.last().is_some() {
            self.value.store(0, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dkc_kv::Recache;

    use super::*;

    const START_MS: u64 = 1_800_000_000_000;

    fn modified_at(modified_at_ms: u64) -> Record {
        let value = Bytes::from_static(b"5");
        Record {
            value,
            flags: 0,
            version: 1,
            expires_at_ms: None,
            modified_at_ms,
            recache: Recache::default(),
        }
    }

    #[test]
    fn a_value_replaced_elsewhere_counts_as_unused() {
        let (uses, old) = (AccessTable::default(), modified_at(START_MS));
        assert_eq!(uses.usage_of(b"a", &old, START_MS + 7_000), Usage { is_fetched: false, idle_s: 7 });
        uses.note(b"a", &Reply::Record(old.clone()), START_MS + 7_000);
        assert_eq!(uses.usage_of(b"a", &old, START_MS + 9_900), Usage { is_fetched: true, idle_s: 2 });
        assert_eq!(uses.usage_of(b"b", &old, START_MS + 9_900), Usage { is_fetched: false, idle_s: 9 });
        let new = modified_at(START_MS + 8_500);
        assert_eq!(uses.usage_of(b"a", &new, START_MS + 9_900), Usage { is_fetched: false, idle_s: 1 });
    }

    #[test]
    fn a_key_evicted_by_a_collision_counts_as_unused() {
        let (uses, record) = (AccessTable::default(), modified_at(START_MS));
        let keys: Vec<String> = (0..4 * BUCKETS).map(|number| format!("k{number}")).collect();
        keys.iter().for_each(|key| uses.note(key.as_bytes(), &Reply::Touched, START_MS));
        let is_known = |key: &&String| uses.usage_of(key.as_bytes(), &record, START_MS).is_fetched;
        let known = keys.iter().filter(is_known).count();
        assert!((BUCKETS / 2..=BUCKETS).contains(&known), "{known}");
    }

    #[test]
    fn the_hits_of_a_multi_get_count_as_accesses() {
        let (uses, record) = (AccessTable::default(), modified_at(START_MS));
        uses.note_hits(["a", "b"].into_iter().map(str::as_bytes), START_MS);
        let fetched = [b"a", b"b", b"c"].map(|key| uses.usage_of(key, &record, START_MS).is_fetched);
        assert_eq!(fetched, [true, true, false]);
    }
}
