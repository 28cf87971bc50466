//! Implements `WATCH` for keys that do not exist. Such a key has no version, so its rows cannot show that
//! another client created it and deleted it again. Instead, the replica remembers the position (the value of
//! the tablet's version counter) since which each watched key has not been written. `WATCH` returns a token
//! with the tablet's position, and the leader checks the token before it proposes the transaction.
//!
//! A replica that does not remember a key aborts the transaction, for example after an election. Clients
//! retry aborted transactions, and the replica remembers the key from then on.
//!
//! *Invariant (R1):* applying an entry never reads this state, because it differs between replicas.

use std::collections::BTreeMap;

use dkc_kv::Key;
use parking_lot::Mutex;

/// The bit that distinguishes the token for an absent key from the version of an existing key. Versions never
/// get this large.
const TOKEN: u64 = 1 << 62;
/// A version that no key has, which aborts the transaction on every replica.
const NO_VERSION: u64 = TOKEN - 1;
/// The maximum number of watched keys in each of the two generations. When the young one is full, it replaces
/// the old one, whose keys are forgotten.
const GENERATION_KEYS: usize = 4096;

/// Whether a watched version is a token for an absent key.
pub fn is_token(version: u64) -> bool {
    version & TOKEN != 0
}

#[derive(Debug, Default)]
pub struct AbsentWatches(Mutex<Generations>);

/// For each fingerprint of a key, the value of the version counter since which the key has not been written.
#[derive(Debug, Default)]
struct Generations {
    young: BTreeMap<u64, u64>,
    old: BTreeMap<u64, u64>,
    /// In the copy for an evaluation, the fingerprints of all written keys.
    written: Option<Vec<u64>>,
}

impl Generations {
    fn note_write(&mut self, fingerprint: u64) {
        self.young.remove(&fingerprint);
        self.old.remove(&fingerprint);
        self.written.iter_mut().for_each(|written| written.push(fingerprint));
    }
}

impl AbsentWatches {
    /// Remembers the key, and returns the token for a `WATCH` at this position.
    pub fn watch(&self, key: &Key, position: u64) -> u64 {
        self.unwritten_since(key.fingerprint(), position);
        TOKEN | position
    }

    fn unwritten_since(&self, fingerprint: u64, position: u64) -> u64 {
        let known = &mut *self.0.lock();
        let since = known.old.remove(&fingerprint).or_else(|| known.young.remove(&fingerprint));
        if known.young.len() >= GENERATION_KEYS {
            known.old = std::mem::take(&mut known.young);
        }
        *known.young.entry(fingerprint).or_insert(since.unwrap_or(position))
    }

    pub fn note_write(&mut self, key: &Key) {
        let known = self.0.get_mut();
        if !known.young.is_empty() || !known.old.is_empty() || known.written.is_some() {
            known.note_write(key.fingerprint());
        }
    }

    /// Returns a copy without keys, which only collects writes.
    pub fn recording() -> AbsentWatches {
        AbsentWatches(Mutex::new(Generations { written: Some(Vec::new()), ..Generations::default() }))
    }

    /// Repeats the writes that a copy has seen.
    pub fn note_writes_of(&mut self, copy: AbsentWatches) {
        copy.0.into_inner().written.into_iter().flatten().for_each(|key| self.0.get_mut().note_write(key));
    }

    /// Returns a copy with only these keys, for the leader's evaluation of a batch. A key that was not
    /// remembered is remembered from `position` on, so that the retry of its transaction can succeed.
    pub fn copy_for(&self, keys: impl Iterator<Item = Key>, position: u64) -> AbsentWatches {
        let fingerprints = keys.map(|key| key.fingerprint());
        let young = fingerprints.map(|item| (item, self.unwritten_since(item, position))).collect();
        AbsentWatches(Mutex::new(Generations { young, old: BTreeMap::new(), written: Some(Vec::new()) }))
    }

    /// Returns the version that replaces a token in the log: 0 if the key has not been written since the
    /// `WATCH`, and otherwise `NO_VERSION`.
    pub fn resolve(&self, key: &Key, token: u64) -> u64 {
        let since = self.0.lock().young.get(&key.fingerprint()).copied();
        if since.is_some_and(|since| since <= token & !TOKEN) { 0 } else { NO_VERSION }
    }
}
