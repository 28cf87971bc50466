//! Sets a tablet's clock back, after the servers have followed a wrong time and their clocks were corrected.
//!
//! *Invariant (T1):* the clock goes back only while no row has expired by it, so no expired key returns.

use dkc_kv::standby::Mode;

use crate::rows::{NamespaceState, STATE_ROW};
use crate::{Changes, Tablet};

/// A clock that is less far ahead stands still until the time has caught up. The clocks of successive leaders
/// can differ by a few seconds.
pub const CLOCK_AHEAD_MAX_MS: u64 = 5_000;

impl Tablet {
    /// Sets the clock back to `now_ms`, unless expired rows are left. Call it directly after an empty batch,
    /// with that batch's changes. All replicas then agree on whether such rows are left (R1).
    pub fn set_clock_back(&mut self, now_ms: u64, changes: &mut Changes) {
        let ahead_ms = self.clock_ms().saturating_sub(now_ms);
        let has_expired_rows = self.expiry_not_before_ms.is_some_and(|at_ms| at_ms <= self.clock_ms());
        if ahead_ms <= CLOCK_AHEAD_MAX_MS || has_expired_rows || self.mode() != Mode::Primary {
            return;
        }
        self.state.clock_ms = now_ms;
        changes.insert(STATE_ROW.to_vec(), Some(self.state.encode()));
        // A delayed flush keeps the rest of its delay.
        for (name, namespace) in self.namespaces.iter_mut().filter(|(_, it)| it.flush_at_ms != 0) {
            namespace.flush_at_ms = namespace.flush_at_ms.saturating_sub(ahead_ms).max(1);
            changes.insert(NamespaceState::row(name), Some(namespace.encode()));
        }
        self.drafts.expire(u64::MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use bytes::Bytes;
    use dkc_cluster::ring::SlotId;
    use dkc_kv::{Expiry, Key, Read, Reply, StoreMode, Write};

    use super::*;
    use crate::removal::EXPIRE_PER_BATCH_MAX;
    use crate::{Batch, Item};

    const NOW: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600_000;

    struct Replica(Tablet, BTreeMap<Vec<u8>, Bytes>);

    fn key(name: &str) -> Key {
        Key { namespace: Default::default(), bytes: name.to_owned().into() }
    }

    fn store(name: &str, expiry: Expiry) -> Item {
        let write =
            Write::Store { key: key(name), mode: StoreMode::Set, flags: 0, expiry, value: "v".into() };
        Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write }
    }

    impl Replica {
        fn open(rows: BTreeMap<Vec<u8>, Bytes>) -> Replica {
            Replica(Tablet::open(&rows, 1024, SlotId(0)..=SlotId(16_383)).unwrap(), rows)
        }

        /// An empty batch also tries to set the clock back.
        fn apply(&mut self, now_ms: u64, items: Vec<Item>) {
            let batch = Batch { now_ms, epoch: 0, items };
            let (_, mut changes) = self.0.apply(&self.1, &batch).unwrap();
            if batch.items.is_empty() {
                self.0.set_clock_back(now_ms, &mut changes);
            }
            for (row, value) in changes {
                match value {
                    Some(value) => self.1.insert(row, value),
                    None => self.1.remove(&row),
                };
            }
        }

        fn has(&self, name: &str) -> bool {
            matches!(self.0.read(&self.1, &Read::Get { key: key(name) }, 0), Ok(Some(Reply::Record(_))))
        }
    }

    #[test]
    fn the_clock_goes_back_once_every_expired_key_is_removed() {
        let mut replica = Replica::open(BTreeMap::new());
        let names = Vec::from_iter((0..=EXPIRE_PER_BATCH_MAX).map(|number| format!("old{number}")));
        replica.apply(NOW, names.iter().map(|name| store(name, Expiry::After(HOUR))).collect());
        replica.apply(NOW + 8 * HOUR, vec![store("kept", Expiry::Never)]);
        for clock_ms in [NOW + 8 * HOUR, NOW] {
            replica.apply(NOW, Vec::new());
            assert_eq!(replica.0.clock_ms(), clock_ms);
            assert!(!names.iter().any(|name| replica.has(name)));
        }
        let mut replica = Replica::open(replica.1);
        replica.apply(NOW, vec![store("dated", Expiry::At(NOW + HOUR)), store("lock", Expiry::After(2_000))]);
        replica.apply(NOW + 2_000, Vec::new());
        assert_eq!(["kept", "dated", "lock"].map(|name| replica.has(name)), [true, true, false]);
    }

    #[test]
    fn a_delayed_flush_keeps_its_delay() {
        let mut replica = Replica::open(BTreeMap::new());
        let kept = store("kept", Expiry::Never);
        let flush = Write::Flush { namespace: Default::default(), after_ms: 60_000 };
        replica.apply(NOW + 8 * HOUR, vec![kept.clone(), Item { write: flush, ..kept }]);
        for (now_ms, is_kept) in [(NOW, true), (NOW + 59_999, true), (NOW + 60_000, false)] {
            replica.apply(now_ms, Vec::new());
            assert_eq!(replica.has("kept"), is_kept);
        }
    }
}
