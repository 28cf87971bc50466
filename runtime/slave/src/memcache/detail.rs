//! Implements `stats detail`, which counts the accesses to each key prefix while it is switched on. The
//! prefix is the part of a key before the first colon.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::BytesMut;
use dkc_memcache::write_prefix;
use parking_lot::Mutex;

const DELIMITER: u8 = b':';
/// The most prefixes that are counted. Further prefixes are ignored.
const PREFIXES_MAX: usize = 1000;

/// The per-prefix counters of one pair.
#[derive(Default)]
pub(crate) struct Prefixes {
    is_on: AtomicBool,
    /// The numbers of gets, hits, sets and deletes for each prefix.
    counts: Mutex<BTreeMap<Vec<u8>, [u64; 4]>>,
}

/// The kind of access that is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PrefixAccess {
    Hit,
    Miss,
    Set,
    Delete,
}

impl Prefixes {
    pub(crate) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Switches counting on or off. The existing counts are kept.
    pub(crate) fn switch(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Relaxed);
    }

    pub(crate) fn clear(&self) {
        self.counts.lock().clear();
    }

    pub(crate) fn note(&self, key: &[u8], access: PrefixAccess) {
        if !self.is_on() {
            return;
        }
        let Some(end) = key.iter().position(|byte| *byte == DELIMITER) else { return };
        let mut counts = self.counts.lock();
        if counts.len() >= PREFIXES_MAX && !counts.contains_key(&key[..end]) {
            return;
        }
        let [gets, hits, sets, deletes] = counts.entry(key[..end].to_vec()).or_default();
        match access {
            PrefixAccess::Hit => (*gets, *hits) = (*gets + 1, *hits + 1),
            PrefixAccess::Miss => *gets += 1,
            PrefixAccess::Set => *sets += 1,
            PrefixAccess::Delete => *deletes += 1,
        }
    }

    pub(crate) fn write(&self, out: &mut BytesMut) {
        self.counts.lock().iter().for_each(|(prefix, counts)| write_prefix(out, prefix, *counts));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_number_of_counted_prefixes_is_bounded() {
        let prefixes = Prefixes::default();
        prefixes.note(b"early:1", PrefixAccess::Set);
        prefixes.switch(true);
        (0..PREFIXES_MAX + 5).for_each(|n| prefixes.note(format!("{n}:x").as_bytes(), PrefixAccess::Set));
        prefixes.note(b"0:y", PrefixAccess::Hit);
        assert_eq!(prefixes.counts.lock().len(), PREFIXES_MAX);
        assert_eq!(prefixes.counts.lock().get(&b"0"[..]), Some(&[1, 1, 1, 0]));
    }
}
