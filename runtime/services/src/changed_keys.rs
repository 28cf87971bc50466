//! Records the names of recently changed keys, which slaves poll for `CLIENT TRACKING BCAST`.
//!
//! A replica keeps one list of changed key names, called a record, for each namespace that slaves poll.
//! Records are not replicated.
//!
//! *Invariant:* a poll returns every key that changed after its position, or says that any key may have
//! changed. A write never waits for a slave.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkc_kv::channels::{ChangePosition, ChangedKeys};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The size limit of one namespace's record. Beyond it the oldest names are dropped, and a slave that has not
/// polled them yet learns that any key may have changed.
const RECORD_MAX_BYTES: usize = 2 * 1024 * 1024;
/// A record is dropped when no slave has polled it for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// The records of one replica, by namespace.
#[derive(Default)]
pub struct ChangeRecords {
    is_used: AtomicBool,
    records: Mutex<BTreeMap<String, Record>>,
    changed: Notify,
}

struct Record {
    /// The position of the first key in `keys`.
    first: ChangePosition,
    keys: VecDeque<Bytes>,
    bytes: usize,
    polled: Instant,
}

fn size_bytes(key: &[u8]) -> usize {
    size_of::<Bytes>() + key.len()
}

impl ChangeRecords {
    /// Returns whether any namespace is being recorded.
    pub fn is_used(&self) -> bool {
        self.is_used.load(Ordering::Relaxed)
    }

    /// Records changed keys, each with its namespace.
    pub fn add<'k>(&self, keys: impl Iterator<Item = (&'k str, &'k [u8])>) {
        if !self.is_used() {
            return;
        }
        let mut records = self.records.lock();
        records.retain(|_, record| record.polled.elapsed() < IDLE_MAX);
        self.is_used.store(!records.is_empty(), Ordering::Relaxed);
        for (namespace, key) in keys {
            let Some(record) = records.get_mut(namespace) else { continue };
            record.bytes += size_bytes(key);
            record.keys.push_back(Bytes::copy_from_slice(key));
            while record.bytes > RECORD_MAX_BYTES
                && let Some(oldest) = record.keys.pop_front()
            {
                record.bytes -= size_bytes(&oldest);
                record.first.count += 1;
            }
        }
        self.changed.notify_waiters();
    }

    /// Drops all records, so that every next poll learns that any key may have changed.
    pub fn clear(&self) {
        self.records.lock().clear();
        self.changed.notify_waiters();
    }

    /// Returns the keys that have changed since a position. If there are none, it waits for some, at most
    /// until `until`. If the position is missing or no longer in the record, the reply says at once that any
    /// key may have changed.
    pub async fn poll(&self, namespace: &str, since: Option<ChangePosition>, until: Instant) -> ChangedKeys {
        loop {
            let changed = self.changed.notified();
            let found = self.since(namespace, since);
            if found.keys.as_ref().is_none_or(|keys| !keys.is_empty()) || Instant::now() >= until {
                return found;
            }
            let _ = tokio::time::timeout_at(until, changed).await;
        }
    }

    fn since(&self, namespace: &str, since: Option<ChangePosition>) -> ChangedKeys {
        let mut records = self.records.lock();
        let record = records.entry(namespace.to_owned()).or_insert_with(|| Record {
            first: ChangePosition { record: dkc_platform::random::unique_u64(), count: 0 },
            keys: VecDeque::new(),
            bytes: 0,
            polled: Instant::now(),
        });
        record.polled = Instant::now();
        self.is_used.store(true, Ordering::Relaxed);
        let next = ChangePosition { count: record.first.count + record.keys.len() as u64, ..record.first };
        let known = since
            .filter(|at| at.record == next.record && (record.first.count..=next.count).contains(&at.count));
        let keys =
            known.map(|at| record.keys.range((at.count - record.first.count) as usize..).cloned().collect());
        ChangedKeys { next, keys }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_poll_returns_the_keys_changed_in_its_namespace_since_its_cursor_or_reports_a_gap() {
        let records = ChangeRecords::default();
        let add = |namespace, key: &[u8]| records.add([(namespace, key)].into_iter());
        add("a", b"before");
        let start = records.since("a", None);
        assert_eq!(start.keys, None);
        add("a", b"one");
        add("b", b"other");
        let first = records.since("a", Some(start.next));
        assert_eq!(first.keys, Some(vec!["one".into()]));
        assert_eq!(records.since("a", Some(start.next)), first, "a lost reply can be fetched again");
        assert_eq!(records.since("a", Some(first.next)).keys, Some(Vec::new()));

        (0..3).for_each(|_| add("a", &vec![0; RECORD_MAX_BYTES / 2]));
        let overrun = records.since("a", Some(first.next));
        assert_eq!(overrun.keys, None);
        records.clear();
        assert_eq!(records.since("a", Some(overrun.next)).keys, None);
    }
}
