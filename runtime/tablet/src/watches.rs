//! Implements `WATCH` for keys that do not exist. Such a key has no version, so its rows cannot show that
//! another client created it and deleted it again. Instead, the replica remembers the position (the value of
//! the tablet's version counter) since which each watched key has not been written. `WATCH` returns a token
//! with the tablet's position, and the leader checks the token before it proposes the transaction.
//!
//! A new leader has not seen the `WATCH`, so every replica also remembers the keys that were created last. If
//! those do not reach back to the token, the transaction aborts, and the replica remembers the key from then
//! on. The client gets nil only for a [proven conflict](Tablet::proves_conflict), and otherwise an error.
//!
//! *Invariant (R1):* applying an entry never reads this state, because it differs between replicas.

use std::collections::{BTreeMap, VecDeque};

use dkc_kv::{Key, Operations, Write};
use parking_lot::Mutex;

use crate::budget::Meter;
use crate::erased_rows::{AnyRows, RowError, with_any_rows};
use crate::overlay::Overlay;
use crate::view::View;
use crate::{Item, Rows, Tablet};

/// The bit that distinguishes the token for an absent key from the version of an existing key. Versions never
/// get this large.
const TOKEN: u64 = 1 << 62;
/// A version that no key has, which aborts the transaction on every replica.
const NO_VERSION: u64 = TOKEN - 1;
/// The watched keys are in two generations. When the young one has this many keys and this age, it replaces
/// the old one, whose keys are forgotten.
const GENERATION_KEYS: usize = 4096;
const GENERATION_MS: u64 = 60_000;
/// A generation of this size is replaced at any age.
const GENERATION_KEYS_MAX: usize = 1 << 18;
/// The number of recently created keys that a replica remembers, in 16 bytes each.
pub(crate) const CREATIONS_MAX: usize = 2048;

/// Whether a watched version is a token for an absent key.
pub(crate) fn is_token(version: u64) -> bool {
    version & TOKEN != 0
}

#[derive(Debug, Default)]
pub(crate) struct AbsentWatches(Mutex<Generations>);

/// For each fingerprint of a key, the value of the version counter since which the key has not been written.
#[derive(Debug, Default)]
struct Generations {
    young: BTreeMap<u64, u64>,
    old: BTreeMap<u64, u64>,
    /// The tablet's time when `young` was started.
    young_since_ms: u64,
    recent: Creations,
    /// The last creations of keys that were being watched. They outlast many creations of other keys.
    of_watched: Creations,
    /// In the copy for an evaluation, all writes.
    written: Option<Vec<NotedWrite>>,
}

#[derive(Debug, Clone, Copy)]
struct NotedWrite {
    fingerprint: u64,
    /// The version that the key got, if the write created it.
    created_at: Option<u64>,
}

/// The keys that were created last.
#[derive(Debug, Default)]
struct Creations {
    /// Each key's fingerprint and first version.
    keys: VecDeque<(u64, u64)>,
    /// The position from which on `keys` has every creation, if there is one.
    complete_since: Option<u64>,
}

impl Creations {
    fn add(&mut self, fingerprint: u64, version: u64) {
        if self.keys.len() == CREATIONS_MAX
            && let Some((_, oldest)) = self.keys.pop_front()
        {
            self.complete_since = self.complete_since.map(|since| since.max(oldest));
        }
        self.keys.push_back((fingerprint, version));
    }

    /// Returns a position since which the key has not been created. `position` is the current one.
    fn uncreated_since(&self, fingerprint: u64, position: u64) -> u64 {
        let own = self.keys.iter().filter(|(key, _)| *key == fingerprint).map(|(_, version)| *version);
        own.fold(self.complete_since.unwrap_or(position), u64::max).min(position)
    }
}

impl Generations {
    fn age(&mut self, now_ms: u64) {
        let is_due =
            self.young.len() >= GENERATION_KEYS && now_ms.abs_diff(self.young_since_ms) >= GENERATION_MS;
        if is_due || self.young.len() >= GENERATION_KEYS_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        if self.young.is_empty() {
            self.young_since_ms = now_ms;
        }
    }

    fn note_write(&mut self, write: NotedWrite) {
        let was_watched = self.young.remove(&write.fingerprint).or(self.old.remove(&write.fingerprint));
        if let Some(version) = was_watched.and(write.created_at) {
            self.of_watched.add(write.fingerprint, version);
        }
        match (&mut self.written, write.created_at) {
            (Some(written), _) => written.push(write),
            (None, Some(version)) => self.recent.add(write.fingerprint, version),
            (None, None) => {}
        }
    }
}

impl AbsentWatches {
    /// Declares that this replica sees every creation after this position, and may have missed earlier ones.
    pub(crate) fn start_at(&mut self, position: u64) {
        self.0.get_mut().recent.complete_since = Some(position);
    }

    /// Remembers the key, and returns the token for a `WATCH` at this position.
    pub(crate) fn watch(&self, key: &Key, position: u64, now_ms: u64) -> u64 {
        self.0.lock().age(now_ms);
        self.unwritten_since(key.fingerprint(), position);
        TOKEN | position
    }

    fn unwritten_since(&self, fingerprint: u64, position: u64) -> u64 {
        let known = &mut *self.0.lock();
        let since = known.old.remove(&fingerprint).or_else(|| known.young.remove(&fingerprint));
        let since = since.unwrap_or_else(|| known.recent.uncreated_since(fingerprint, position));
        *known.young.entry(fingerprint).or_insert(since)
    }

    /// Notes a write. `created_at` is its version, if the key did not exist before.
    pub(crate) fn note_write(&mut self, key: &Key, created_at: Option<u64>) {
        let known = self.0.get_mut();
        if created_at.is_some() || !known.young.is_empty() || !known.old.is_empty() || known.written.is_some()
        {
            known.note_write(NotedWrite { fingerprint: key.fingerprint(), created_at });
        }
    }

    /// Returns a copy without keys, which only collects writes.
    pub(crate) fn recording() -> AbsentWatches {
        AbsentWatches(Mutex::new(Generations { written: Some(Vec::new()), ..Generations::default() }))
    }

    /// Repeats the writes that a copy has seen.
    pub(crate) fn note_writes_of(&mut self, copy: AbsentWatches) {
        let copy = copy.0.into_inner();
        if let Some(position) = copy.recent.complete_since {
            self.start_at(position);
        }
        copy.written.into_iter().flatten().for_each(|write| self.0.get_mut().note_write(write));
    }

    /// Returns a copy with only these keys, for the leader's evaluation of a batch. A key that was not
    /// remembered is remembered from `position` on, so that the retry of its transaction can succeed.
    pub(crate) fn copy_for(&self, keys: impl Iterator<Item = Key>, position: u64) -> AbsentWatches {
        let fingerprints = keys.map(|key| key.fingerprint());
        let young = fingerprints.map(|item| (item, self.unwritten_since(item, position))).collect();
        AbsentWatches(Mutex::new(Generations { young, written: Some(Vec::new()), ..Generations::default() }))
    }

    fn was_created(&self, key: &Key, token: u64) -> bool {
        let (known, own) = (self.0.lock(), key.fingerprint());
        let mut creations = known.of_watched.keys.iter().chain(&known.recent.keys);
        creations.any(|&(fingerprint, version)| fingerprint == own && version > token & !TOKEN)
    }

    /// Returns the version that replaces a token in the log: 0 if the key has not been written since the
    /// `WATCH`, and otherwise `NO_VERSION`.
    pub(crate) fn resolve(&self, key: &Key, token: u64) -> u64 {
        let since = self.0.lock().young.get(&key.fingerprint()).copied();
        if since.is_some_and(|since| since <= token & !TOKEN) { 0 } else { NO_VERSION }
    }
}

impl Item {
    /// Returns the watched keys as a transaction without commands, if one of them was absent. Only such a
    /// transaction can abort without a conflict.
    pub fn watches_in_doubt(&self) -> Option<Operations> {
        let Write::Operations(all) = &self.write else { return None };
        let watched = all.watched.as_ref().filter(|it| it.iter().any(|(_, version)| is_token(*version)))?;
        Some(Operations { key: all.key.clone(), watched: Some(watched.clone()), all: Vec::new() })
    }
}

impl Tablet {
    /// Returns whether this replica knows that one of the watched keys has changed since its `WATCH`.
    pub fn proves_conflict<R: Rows>(&self, rows: &R, check: &Operations) -> Result<bool, R::Error> {
        with_any_rows(rows, |rows| self.finds_conflict(rows, check))
    }

    fn finds_conflict(&self, rows: &AnyRows<'_>, check: &Operations) -> Result<bool, RowError> {
        let (rows, changes, meter) = (&self.own(rows), &Overlay::default(), &Meter::unenforced());
        let view = View { tablet: self, rows, changes, meter, cursors: None };
        for (bytes, watched) in check.watched.iter().flatten() {
            let key = Key { bytes: bytes.clone(), ..check.key.clone() };
            let has_changed = match view.version(&key)? {
                0 if is_token(*watched) => self.absent_watches.was_created(&key, *watched),
                version => version != *watched,
            };
            if has_changed {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
