//! Commits to and reads from the state of one group, which consists of its rows, its applied position and its
//! membership.
//!
//! *Invariant (D5):* rows, applied position and membership change in memory under one lock. They are frozen
//! under that lock, and reach the disk in one ingestion (`ingest.rs`).
//!
//! *Invariant:* only one task commits. Other tasks read from snapshots, or the caller keeps them out during a
//! commit, so they see only whole batches.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use dkc_base::ids::{GroupId, Namespace};
use dkc_base::mutant::Mutant;
use dkc_cluster::ring::SlotId;
use dkc_kv::Capability;
use dkc_platform::blocking::{LongRwLock, LongWriteGuard};
use dkc_tablet::rows::{KIND_DATA, set_data_row};
use dkc_tablet::{Changes, Origin, Rows};
use parking_lot::RwLockReadGuard;

use crate::engine::View;
use crate::incarnation::{PREFIX_BYTES, Part};
use crate::memory::cache::RowCache;
use crate::memory::hashed_row::HashedRow;
use crate::memory::layer::ROWS_PER_TOUCH;
use crate::memory::memtable::{FrozenMemtable, Growth, Memtables, PendingSplits};
use crate::position::Position;
use crate::row::{APPLIED_ROW, MEMBERSHIP_ROW, SYSTEM_KIND, check_row, decode_applied};
use crate::row_prefix::{RowLocation, SharedRows};
use crate::snapshot::{TabletSnapshot, scan_merged};
use crate::split::{NewTablet, PendingTablet};
use crate::{Shared, StorageError};

/// A handle to the state of one group.
#[derive(Clone)]
pub struct TabletStore {
    inner: Arc<Inner>,
}

struct Inner {
    group: GroupId,
    shared: Arc<Shared>,
    state: LongRwLock<State>,
    rows_visited: AtomicU64,
    /// The bytes that were committed since the last call of [`TabletStore::room`].
    unpaid_bytes: AtomicU64,
}

struct State {
    /// The location of the group's rows, or `None` once the group is dropped.
    location: Option<RowLocation>,
    memtable: Memtables,
    cache: RowCache,
    /// Counts the times that rows left the memtable. A lookup in the engine from before may be stale.
    memtable_drops: u64,
    position: Position,
    durable: Position,
    /// The effects of the splits that were applied in the growing generation.
    split: PendingSplits,
}

impl State {
    /// Returns `Some(None)` if the row does not exist, and `None` if only the engine knows it.
    #[inline]
    fn find(&self, row: HashedRow<'_>) -> Option<Option<(Bytes, Origin)>> {
        let (value, origin) = match self.memtable.get(row) {
            Some(value) => (value, Origin::ThisProcess),
            None => (self.cache.get(row)?, Origin::Unknown),
        };
        Some(value.map(|value| (value, origin)))
    }
}

/// A row that was neither in the memtable nor in the cache.
#[derive(Clone)]
pub struct CacheMiss {
    /// The engine's key for the row.
    pub(super) key: Vec<u8>,
    memtable_drops: u64,
}

impl TabletStore {
    /// Opens the group's state as it was last ingested.
    pub(super) fn open(
        shared: Arc<Shared>,
        group: GroupId,
        location: RowLocation,
    ) -> Result<TabletStore, StorageError> {
        let read = |row| shared.engine.get(&location.key(row));
        let (commits, applied) = match read(APPLIED_ROW)? {
            Some(value) => {
                decode_applied(&value).map(|(commits, applied)| (commits, Some(applied))).ok_or_else(
                    || shared.damaged_error(format!("the applied position of group {group} is not readable")),
                )?
            }
            None => (0, None),
        };
        let position = Position { commits, applied, membership: read(MEMBERSHIP_ROW)? };
        let durable = position.clone();
        let memtable = Memtables::default();
        let split = PendingSplits::default();
        let cache = RowCache::new(shared.row_cache.clone());
        let state = LongRwLock::new(State {
            location: Some(location),
            memtable,
            cache,
            memtable_drops: 0,
            position,
            durable,
            split,
        });
        let (rows_visited, unpaid_bytes) = Default::default();
        Ok(TabletStore { inner: Arc::new(Inner { group, shared, state, rows_visited, unpaid_bytes }) })
    }

    pub fn group(&self) -> GroupId {
        self.inner.group
    }

    /// Returns the total work of all reads of the newest rows. Each point lookup and each scan counts as one.
    /// So does each row, tombstone or replaced version that a scan stepped over, in the memtable or in the
    /// engine. Reads of snapshots are not counted.
    pub fn rows_visited(&self) -> u64 {
        self.inner.rows_visited.load(Ordering::Relaxed)
    }

    /// Stores row changes, the applied position and optionally a new membership, in one step and only in
    /// memory. The caller must keep readers of the newest rows out meanwhile.
    pub fn commit(
        &self,
        changes: Changes,
        applied: Bytes,
        membership: Option<Bytes>,
    ) -> Result<(), StorageError> {
        self.commit_entry(changes, applied, membership, None)
    }

    /// Like `commit`, with the size of the log entry if it is known. The estimated cost of a replay after a
    /// crash then includes the entry, but only a fraction of the values that it writes.
    pub fn commit_entry(
        &self,
        changes: Changes,
        applied: Bytes,
        membership: Option<Bytes>,
        entry_bytes: Option<usize>,
    ) -> Result<(), StorageError> {
        changes.iter().try_for_each(|(row, value)| check_row(row, value.as_ref()))?;
        let mut state = self.write();
        self.live(&state)?;
        self.take(&mut state, changes, applied, membership, entry_bytes);
        Ok(())
    }

    /// Like [`TabletStore::commit_entry`], for an entry that loads a table. Only the cost differs.
    pub fn commit_table(
        &self,
        mut changes: Changes,
        applied: Bytes,
        entry_bytes: Option<usize>,
    ) -> Result<(), StorageError> {
        changes.iter().try_for_each(|(row, value)| check_row(row, value.as_ref()))?;
        let mut data = changes.split_off(&[KIND_DATA][..]);
        changes.append(&mut data.split_off(&[KIND_DATA + 1][..]));
        let state = &mut *self.write();
        self.live(state)?;
        self.charge(state.memtable.load(data, &state.cache));
        self.take(state, changes, applied, None, entry_bytes);
        Ok(())
    }

    /// Like [`TabletStore::commit`], for a split after which this tablet keeps only `slots`. Requests an
    /// immediate ingestion.
    ///
    /// `new` is the new tablet, if this server gets a replica of it. It becomes available when that ingestion
    /// is durable.
    pub fn commit_split(
        &self,
        changes: Changes,
        applied: Bytes,
        slots: RangeInclusive<SlotId>,
        new: Option<NewTablet>,
    ) -> Result<(), StorageError> {
        let mut state = self.write();
        let location = self.live(&state)?.clone();
        if let Some(new) = new {
            let new_tablet = PendingTablet::begin(&self.inner.shared, &location, new)?;
            state.split.new_tablets.extend(new_tablet);
        }
        state.split.narrowed_to = Some(slots);
        self.take(&mut state, changes, applied, None, None);
        drop(state);
        self.inner.shared.budget.hurry();
        Ok(())
    }

    fn take(
        &self,
        state: &mut State,
        changes: Changes,
        applied: Bytes,
        membership: Option<Bytes>,
        entry_bytes: Option<usize>,
    ) {
        let growth = state.memtable.commit(changes, entry_bytes, &state.cache);
        state.position.commits += 1;
        state.position.applied = Some(applied);
        state.position.membership = membership.or(state.position.membership.take());
        self.charge(growth);
    }

    fn charge(&self, growth: Growth) {
        self.inner
            .unpaid_bytes
            .fetch_add(growth.replay_bytes.max(growth.memory_bytes.max(0) as u64), Ordering::Relaxed);
        self.inner.shared.budget.grow(growth);
        self.inner.shared.resize_row_cache();
    }

    /// Records in the catalog that the log or the state uses `capability`. From then on, a release that lacks
    /// it refuses to open the directory.
    pub fn note_capability(&self, capability: Capability) -> Result<(), StorageError> {
        let shared = &self.inner.shared;
        let is_recorded = shared.catalog.lock().capability >= capability;
        if is_recorded {
            Ok(())
        } else {
            shared.change_catalog(|catalog| catalog.capability = catalog.capability.max(capability))
        }
    }

    /// Restricts this group to `slots` within an incarnation that it shares, so that it no longer keeps other
    /// rows from being removed. A crash in the middle of a split can leave the parent with a claim on the
    /// child's slots.
    pub fn keep_slots(&self, slots: RangeInclusive<SlotId>) -> Result<(), StorageError> {
        let is_wider = self.live(&self.read())?.shared_rows().is_none_or(|rows| rows.slots != slots);
        // Do nothing if the incarnation is not shared, because it then has no rows of other tablets. Also do
        // nothing while a split is not durable yet, because the split must not take effect early.
        let is_waiting = self.read().split.narrowed_to.is_some();
        if !is_wider || is_waiting || !self.is_shared()? {
            return Ok(());
        }
        let (number, incarnation) = {
            let state = self.read();
            let location = self.live(&state)?;
            (location.number(), location.slots_number())
        };
        self.narrow(number, slots.clone());
        self.inner.shared.change_catalog(|catalog| {
            if let Some(entry) = catalog.groups.get_mut(&self.inner.group) {
                entry.rows = Some(SharedRows { incarnation, slots });
            }
        })
    }

    /// Returns whether another tablet has its slots in the same incarnation as this one, as a result of a
    /// split.
    fn is_shared(&self) -> Result<bool, StorageError> {
        let number = self.live(&self.read())?.slots_number();
        let catalog = self.inner.shared.catalog.lock();
        let others = catalog.groups.iter().filter(|(group, _)| **group != self.inner.group);
        Ok(others
            .into_iter()
            .any(|(_, entry)| entry.rows.as_ref().is_some_and(|rows| rows.incarnation == number)))
    }

    /// Restricts the group's claim on its rows to `slots`. Does nothing if the group no longer has
    /// incarnation `number`.
    pub(super) fn narrow(&self, number: u64, slots: RangeInclusive<SlotId>) {
        let mut state = self.write();
        let Some(old) = state.location.take() else { return };
        if old.number() != number {
            state.location = Some(old);
            return;
        }
        let incarnations = &self.inner.shared.incarnations;
        let own = incarnations.keep_part(old.number(), Part::Own);
        let data = incarnations.keep_part(old.slots_number(), Part::Slots(slots));
        old.forget();
        state.location = Some(RowLocation::shared(own, data));
    }

    /// Waits until the memory budget allows more commits, which it does not while two generations are full.
    /// A tablet is also delayed a little while the disk falls behind.
    ///
    /// Do not hold a lock while waiting, because the ingestion that makes room may need it.
    pub async fn room(&self) {
        let (shared, bytes) = (&self.inner.shared, self.inner.unpaid_bytes.swap(0, Ordering::Relaxed));
        if self.inner.group != GroupId::META && shared.budget.is_enforced() {
            shared.throttle.pay(bytes, shared.pressure()).await;
        }
        shared.budget.wait_for_room().await;
    }

    /// Returns [`StorageError::Unreadable`] if the group has lost rows. This is cheap in a healthy store.
    pub fn unreadable(&self) -> Option<StorageError> {
        self.inner
            .shared
            .incarnations
            .has_unreadable()
            .then(|| self.location().ok()?.check_readable().err())?
    }

    /// Records in the catalog that the group has lost rows, so that a restart does not make it count as a
    /// copy again. Does nothing if it has lost none, or if the disk has only failed to read them.
    pub fn record_loss(&self) -> Result<(), StorageError> {
        let location = self.location()?;
        if !location.loss().is_some_and(|loss| loss.is_permanent) {
            return Ok(());
        }
        self.inner.shared.change_catalog(|catalog| {
            let entry = catalog.groups.get_mut(&self.inner.group);
            if let Some(entry) = entry.filter(|entry| entry.incarnation == location.number()) {
                entry.commits = crate::catalog::ROWS_LOST;
            }
        })
    }

    /// Makes an unreadable group readable in this process, as if its lost rows had never been written. Keys
    /// may then be missing or out of date, so only a recovery may call this.
    pub fn accept_loss(&self) -> Result<(), StorageError> {
        self.location().map(|location| location.accept_loss())
    }

    /// Returns the group's rows of these kinds from the disk, up to the first read error. An unreadable
    /// replica needs them to open. They may be incomplete, so clients must not get them.
    pub fn remains(&self, kinds: RangeInclusive<u8>) -> BTreeMap<Vec<u8>, Bytes> {
        let mut rows = BTreeMap::new();
        let Ok(location) = self.location() else { return rows };
        let (from, to) = (location.key(&[*kinds.start()]), location.key(&[*kinds.end(), u8::MAX]));
        // An error only ends the scan early.
        let _ = self.inner.shared.engine.scan(&from, &to, &mut |key, value| {
            rows.insert(key[PREFIX_BYTES..].to_vec(), Bytes::copy_from_slice(value));
            true
        });
        rows
    }

    pub fn applied(&self) -> Option<Bytes> {
        self.read().position.applied.clone()
    }

    pub fn membership(&self) -> Option<Bytes> {
        self.read().position.membership.clone()
    }

    /// Returns the applied position that survives a power cut. The Raft log may be purged up to this
    /// position.
    pub fn durable_applied(&self) -> Option<Bytes> {
        self.read().durable.applied.clone()
    }

    /// Returns a snapshot of the current state, without copying the rows. It keeps the files that hold the
    /// group's rows now, so these rows may take their space twice until it is dropped.
    pub fn snapshot(&self) -> Result<TabletSnapshot, StorageError> {
        let mut state = self.write();
        let location = self.live(&state)?.clone();
        let layers = state.memtable.snapshot();
        if state.memtable.has_many_layers() {
            self.inner.shared.budget.hurry();
        }
        let view = self.inner.shared.engine.view_of(location.owned_keys());
        Ok(TabletSnapshot::new(location, layers, view, state.position.clone()))
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        &self.inner.shared
    }

    pub(super) fn commits(&self) -> u64 {
        self.read().position.commits
    }

    pub(super) fn position(&self) -> Position {
        self.read().position.clone()
    }

    pub(super) fn location(&self) -> Result<RowLocation, StorageError> {
        self.live(&self.read()).cloned()
    }

    /// Freezes the group's growing memtable. Returns the frozen rows and their memory in bytes, or `None` if
    /// the group is dropped or has no commits that are not durable.
    pub(super) fn freeze(&self) -> Option<(Arc<FrozenMemtable>, u64)> {
        let mut state = self.write();
        let location = state.location.clone().filter(|_| state.position != state.durable)?;
        let (bytes, position) = (state.memtable.growing_bytes(), state.position.clone());
        let split = std::mem::take(&mut state.split);
        Some((state.memtable.freeze(self.inner.group, location, position, split), bytes))
    }

    /// Drops a frozen generation after it was ingested. Rows that were written repeatedly move into the
    /// cache.
    pub(super) fn thaw(&self, frozen: &Arc<FrozenMemtable>) {
        for row in frozen.rewritten_rows().map(HashedRow::new) {
            // Take the lock for each row, so that commits can continue meanwhile.
            let state = self.read();
            if let Some(value) = state.memtable.get_if_frozen(row) {
                state.cache.keep(row, value.as_deref());
            }
        }
        let mut state = self.write();
        state.memtable.thaw(frozen);
        state.memtable_drops += 1;
    }

    /// Records that `frozen` is durable, so that the Raft log may be purged up to its position. Does nothing
    /// if the group was dropped, or replaced by a Raft snapshot, meanwhile.
    pub(super) fn durable(&self, frozen: &FrozenMemtable) {
        let mut state = self.write();
        if state.location.as_ref().is_some_and(|location| location.number() == frozen.location.number()) {
            state.durable = frozen.position.clone();
        }
    }

    /// Makes the rows of an installed Raft snapshot the group's state. The switch survives a crash once the
    /// catalog is written.
    pub(super) fn switch_to(&self, location: RowLocation, position: Position) -> Result<(), StorageError> {
        let mut state = self.write();
        self.live(&state)?;
        self.inner.shared.record_in_catalog(self.inner.group, location.number(), position.commits)?;
        self.release_memory(&mut state);
        state.location = Some(location);
        (state.position, state.durable) = (position.clone(), position);
        Ok(())
    }

    /// Discards the state, after which every handle returns [`StorageError::Dropped`]. The group must already
    /// be removed from the catalog.
    pub(super) fn end(&self) {
        self.release_memory(&mut self.write());
    }

    fn release_memory(&self, state: &mut State) {
        self.inner.shared.budget.shrink(state.memtable.growing_bytes());
        state.memtable = Memtables::default();
        state.memtable_drops += 1;
        state.cache.clear();
        std::mem::take(&mut state.split).new_tablets.into_iter().for_each(|new_tablet| new_tablet.abandon());
        state.location.take().into_iter().for_each(|old| old.forget());
    }

    /// Reads a row. If neither the memtable nor the cache has it, calls `before_engine` and then reads from
    /// the engine.
    pub(super) fn get_with(
        &self,
        row: &[u8],
        before_engine: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<Option<(Bytes, Origin)>, StorageError> {
        self.inner.rows_visited.fetch_add(1, Ordering::Relaxed);
        let found = self.find_in_memory(row, State::find)?;
        found.or_else(|miss| {
            before_engine()?;
            Ok(self.get_from_engine(&miss)?.map(|value| (value, Origin::Unknown)))
        })
    }

    /// Like `get_with`, but lends the value. See [`Rows::visit_row`].
    pub(super) fn visit_with(
        &self,
        row: &[u8],
        visit: &mut dyn FnMut(&[u8]),
        before_engine: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.inner.rows_visited.fetch_add(1, Ordering::Relaxed);
        let mut lend = |value: Option<&[u8]>| value.into_iter().for_each(&mut *visit);
        let found = self.find_in_memory(row, |state, row| match state.memtable.find(row) {
            Some(value) => {
                lend(value.as_deref());
                Some(())
            }
            None => state.cache.visit(row, |found| found.map(&mut lend)),
        })?;
        if let Err(miss) = found {
            before_engine()?;
            lend(self.get_from_engine(&miss)?.as_deref());
        }
        Ok(())
    }

    fn get_from_engine(&self, miss: &CacheMiss) -> Result<Option<Bytes>, StorageError> {
        // The lock is not needed here, because no task commits during this read. An ingestion cannot change
        // the row either, since it only writes rows that were in the memtable.
        let look_up = || self.inner.shared.timed_lookup(miss);
        let value = match look_up() {
            Ok(value) => value,
            Err(error) => return self.location()?.lookup_failed(error, look_up),
        };
        self.cache_lookup(miss, value.as_deref());
        Ok(value)
    }

    /// Passes the value of each row to `visit`, without a copy. The value is `Some(None)` if the row does not
    /// exist, and `None` if only the engine knows it. `visit` must not use the store.
    pub fn visit_in_memory<'r>(
        &self,
        rows: impl Iterator<Item = &'r [u8]>,
        mut visit: impl FnMut(Option<Option<&[u8]>>),
    ) -> Result<(), StorageError> {
        let (rows, state): (Vec<_>, _) = (rows.map(HashedRow::new).collect(), self.read());
        self.live(&state)?.check_readable()?;
        self.inner.rows_visited.fetch_add(rows.len() as u64, Ordering::Relaxed);
        for rows in rows.chunks(ROWS_PER_TOUCH) {
            state.memtable.touch(rows.iter().map(|row| row.hash));
            for row in rows {
                match state.memtable.find(*row) {
                    Some(value) => visit(Some(value.as_deref())),
                    None => state.cache.visit(*row, &mut visit),
                }
            }
        }
        Ok(())
    }

    /// Reads a row from the memtable or the cache. The inner error means that only the engine knows it.
    pub(super) fn get_from_memory(
        &self,
        row: &[u8],
    ) -> Result<Result<Option<Bytes>, CacheMiss>, StorageError> {
        Ok(self.find_in_memory(row, State::find)?.map(|found| found.map(|(value, _)| value)))
    }

    /// Calls `find` if the group is readable, and turns its `None` into a miss.
    fn find_in_memory<T>(
        &self,
        row: &[u8],
        find: impl FnOnce(&State, HashedRow<'_>) -> Option<T>,
    ) -> Result<Result<T, CacheMiss>, StorageError> {
        let (state, hashed) = (self.read(), HashedRow::new(row));
        let location = self.live(&state)?;
        location.check_readable()?;
        let found = find(&state, hashed);
        Ok(found.ok_or_else(|| CacheMiss { key: location.key(row), memtable_drops: state.memtable_drops }))
    }

    /// Caches the engine's value of a row, unless the row may have been written since the miss.
    pub(super) fn cache_lookup(&self, miss: &CacheMiss, value: Option<&[u8]>) {
        let (state, row) = (self.read(), HashedRow::new(&miss.key[PREFIX_BYTES..]));
        let is_current = state.memtable_drops == miss.memtable_drops && state.memtable.get(row).is_none();
        if is_current || Mutant::StalePrefetchCached.is_active() {
            state.cache.keep(row, value);
        }
    }

    fn live<'s>(&self, state: &'s State) -> Result<&'s RowLocation, StorageError> {
        state.location.as_ref().ok_or_else(|| {
            StorageError::Dropped(match self.inner.group.tablet() {
                Some(tablet) => format!("tablet {tablet}"),
                None => "the meta group's state".into(),
            })
        })
    }

    #[inline]
    fn read(&self) -> RwLockReadGuard<'_, State> {
        self.inner.state.read()
    }

    fn write(&self) -> LongWriteGuard<'_, State> {
        self.inner.state.write()
    }
}

/// Reads the newest rows. This is for the committing task, and for readers that are kept out during commits.
/// All other readers must use a snapshot.
impl Rows for TabletStore {
    type Error = StorageError;

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.get_with(row, || Ok(()))?.map(|(value, _)| value))
    }

    /// Only the rows of recently written keys are loaded.
    fn touch_keys(&self, keys: &[(&Namespace, &[u8])]) {
        let (mut row, mut hashes, state) = (Vec::new(), [0; ROWS_PER_TOUCH], self.read());
        for keys in keys.chunks(ROWS_PER_TOUCH) {
            for (hash, (namespace, key)) in hashes.iter_mut().zip(keys) {
                set_data_row(namespace, key, &mut row);
                *hash = HashedRow::new(&row).hash;
            }
            state.memtable.touch(hashes[..keys.len()].iter().copied());
        }
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StorageError> {
        self.scan_range(from, &[SYSTEM_KIND], visit)
    }

    fn scan_range(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        let state = self.read();
        let location = self.live(&state)?;
        let engine: &dyn View = &*self.inner.shared.engine;
        let steps = scan_merged(engine, location, state.memtable.rows_from(from), (from, to), visit)?;
        // The seek to the start of the range counts as one visited row.
        let visited = 1 + steps.live + steps.dead_in_memory + steps.dead_in_engine;
        self.inner.rows_visited.fetch_add(visited, Ordering::Relaxed);
        let shared = &self.inner.shared;
        let cleanup = shared.dead_entries.note_scan(steps);
        if cleanup.should_flush {
            shared.budget.hurry();
        }
        if cleanup.should_check_merge {
            shared.ingested.notify_one();
        }
        Ok(())
    }
}
