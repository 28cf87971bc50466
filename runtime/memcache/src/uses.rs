//! When records were last used, as far as one pair of a slave knows: what `h` and `l` of `mg` ask for, and
//! what `me` tells. No use is written to the servers. It is a table in memory in which a key may take the
//! place of another one, which then counts as unused.

use std::sync::atomic::{AtomicU64, Ordering};

use dkc_kv::{Record, Reply, fingerprint};

use crate::{Meta, Verb};

/// Keys that share a place displace each other; 128 KiB.
const PLACES: usize = 16 * 1024;
/// The low bits of a place are the time in milliseconds since the Unix epoch; the high ones tell its keys
/// apart.
const TIME_BITS: u32 = 44;
const TIME: u64 = (1 << TIME_BITS) - 1;
/// A record that was modified later than this after its last use was replaced by another slave. The clocks of
/// slave and servers differ.
const CLOCKS_DIFFER_MAX_MS: u64 = 1_000;

/// How a record was used before a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    /// Since it was stored.
    pub is_fetched: bool,
    /// Since it was last used or stored.
    pub idle_s: u64,
}

/// Of one pair.
pub struct Uses(Box<[AtomicU64]>);

impl Default for Uses {
    fn default() -> Uses {
        Uses((0..PLACES).map(|_| AtomicU64::new(0)).collect())
    }
}

impl Uses {
    /// What a command did with a key, by its reply.
    pub fn note(&self, key: &[u8], reply: &Reply, now_ms: u64) {
        let place = self.place(key);
        match reply {
            Reply::Record(_) | Reply::Touched => place.set(now_ms),
            Reply::Stored { .. } | Reply::Deleted => place.clear(),
            Reply::Number { .. } => place.keep(now_ms),
            _ => {}
        }
    }

    /// The same of a meta command. Returns how the record was used before, which `write_meta` may have to
    /// tell.
    pub fn note_meta(&self, meta: &Meta, key: &[u8], reply: &Reply, now_ms: u64) -> Usage {
        let usage = match reply {
            Reply::Record(record) => self.of(key, record, now_ms),
            _ => Usage::default(),
        };
        match (meta.verb, reply) {
            (Verb::Debug, _) => {}
            (Verb::Get, _) if meta.is_unnoted => {}
            // Counted, or marked as stale.
            (Verb::Arithmetic, Reply::Record(_)) | (Verb::Delete, Reply::Stored { .. }) => {
                self.place(key).keep(now_ms);
            }
            _ => self.note(key, reply, now_ms),
        }
        usage
    }

    fn of(&self, key: &[u8], record: &Record, now_ms: u64) -> Usage {
        let used_ms = self.place(key).last();
        let is_fetched = used_ms.is_some_and(|ms| ms + CLOCKS_DIFFER_MAX_MS >= record.modified_at_ms);
        let since_ms = record.modified_at_ms.max(used_ms.unwrap_or(0));
        Usage { is_fetched, idle_s: now_ms.saturating_sub(since_ms) / 1000 }
    }

    fn place(&self, key: &[u8]) -> Place<'_> {
        let fingerprint = fingerprint("", key);
        Place { value: &self.0[fingerprint as usize % PLACES], key: fingerprint & !TIME }
    }
}

/// Of a key, and perhaps of others.
struct Place<'u> {
    value: &'u AtomicU64,
    /// The high bits.
    key: u64,
}

impl Place<'_> {
    /// When the key was used, if it is the one that is here.
    fn last(&self) -> Option<u64> {
        let found = self.value.load(Ordering::Relaxed);
        (found != 0 && found & !TIME == self.key).then_some(found & TIME)
    }

    fn set(&self, now_ms: u64) {
        self.value.store(self.key | now_ms & TIME, Ordering::Relaxed);
    }

    /// The record has changed, and counts as used if it did before.
    fn keep(&self, now_ms: u64) {
        if self.last().is_some() {
            self.set(now_ms);
        }
    }

    /// Another record has taken its place.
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

    const BEGAN_MS: u64 = 1_800_000_000_000;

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
    fn what_was_replaced_elsewhere_counts_as_unused() {
        let (uses, old) = (Uses::default(), modified_at(BEGAN_MS));
        assert_eq!(uses.of(b"a", &old, BEGAN_MS + 7_000), Usage { is_fetched: false, idle_s: 7 });
        uses.note(b"a", &Reply::Record(old.clone()), BEGAN_MS + 7_000);
        assert_eq!(uses.of(b"a", &old, BEGAN_MS + 9_900), Usage { is_fetched: true, idle_s: 2 });
        assert_eq!(uses.of(b"b", &old, BEGAN_MS + 9_900), Usage { is_fetched: false, idle_s: 9 });
        let new = modified_at(BEGAN_MS + 8_500);
        assert_eq!(uses.of(b"a", &new, BEGAN_MS + 9_900), Usage { is_fetched: false, idle_s: 1 });
    }

    #[test]
    fn a_key_whose_place_another_one_takes_counts_as_unused() {
        let (uses, record) = (Uses::default(), modified_at(BEGAN_MS));
        let keys: Vec<String> = (0..4 * PLACES).map(|number| format!("k{number}")).collect();
        keys.iter().for_each(|key| uses.note(key.as_bytes(), &Reply::Touched, BEGAN_MS));
        let is_known = |key: &&String| uses.of(key.as_bytes(), &record, BEGAN_MS).is_fetched;
        let known = keys.iter().filter(is_known).count();
        assert!((PLACES / 2..=PLACES).contains(&known), "{known}");
    }
}
