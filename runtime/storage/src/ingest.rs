//! Freezes the recently applied rows of all groups and writes them to the engine in one ingestion. The work
//! runs in short steps, and a crash between any two steps is safe.
//!
//! *Invariant (D1, D5):* a group's rows, position and membership are ingested together, as of the same
//! commit. [`TabletStore::durable_applied`] advances only when the ingestion is durable, and the Raft log is
//! purged no further than that.
//!
//! *Invariant:* a frozen generation is read from memory until the engine has it.
//!
//! *Invariant (D3):* the catalog records a lower bound on each group's durable commits.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::mutant::Mutant;
use dkc_base::ordering::Order;

use crate::engine::{IngestedRow, Ingestion};
use crate::memory::memtable::FrozenMemtable;
use crate::row::SYSTEM_KIND;
use crate::row_prefix::{KindRange, SharedRows};
use crate::split::PendingTablet;
use crate::{Storage, StorageError, TabletStore, incarnation};

/// The bytes of rows that one step writes.
const STEP_BYTES: usize = if cfg!(feature = "simulation") { 512 } else { 1 << 20 };
/// The free space that every change to the engine's files needs for the manifest (the engine's list of
/// files), in addition to the rows.
pub(super) const MANIFEST_ROOM_BYTES: u64 = 4 << 20;

/// The largest generation, whatever the memory. It bounds the replay after a crash, the pauses while a
/// memtable's index grows, and the size of a compaction. The row cache gets the remaining memory.
pub(super) const GENERATION_MAX_BYTES: u64 = 384 << 20;

/// The frozen rows of all groups, each as of one commit.
pub(crate) struct Generation {
    pub tablets: Vec<(TabletStore, Arc<FrozenMemtable>)>,
    /// The parts to write, in key order.
    parts: Vec<GenerationPart>,
}

/// A set of rows that are adjacent in the engine's key order.
enum GenerationPart {
    /// The rows of one key range. `tablets` has indexes into `Generation::tablets`, and has several if the
    /// tablets share the range after a split.
    Rows { range: KindRange, tablets: Vec<usize> },
    /// The applied position and membership of a tablet, which sort after its other rows.
    Position { tablet: usize },
    /// The private rows and the position of a tablet that a split creates.
    NewTablet(Arc<PendingTablet>),
}

/// The ingestion of a frozen generation, which [`IngestionJob::step`] advances.
pub(crate) struct IngestionJob {
    /// The ingestion lock, held until the last step has ended. Otherwise an abandoned ingestion could
    /// register late and put older rows over newer ones.
    _guard: IngestionGuard,
    storage: Storage,
    generation: Arc<Generation>,
    stage: Stage,
}

/// The next step of an ingestion. In order: write the rows, add new tablets to the catalog, register the
/// files with the engine, count the commits in the catalog, and free the memory.
enum Stage {
    Rows { ingestion: Box<dyn Ingestion>, part: usize, after: Option<Vec<u8>> },
    Name(Box<dyn Ingestion>),
    Register(Box<dyn Ingestion>),
    Catalog,
    Thaw,
    Done,
}

/// The guard of the ingestion lock.
pub(crate) type IngestionGuard = tokio::sync::OwnedMutexGuard<()>;

pub(super) type BeforeIngestion = Box<dyn Fn(u64) + Send + Sync>;

impl Storage {
    /// Sets the work that precedes every ingestion, even an empty one. It runs when the rows are frozen, so
    /// it is the last chance to save anything that a replay of their log entries would yield. It may block,
    /// and gets the free bytes that the ingestion does not need. Only the first call has an effect.
    pub fn before_ingestion(&self, work: impl Fn(u64) + Send + Sync + 'static) {
        let _ = self.shared.before_ingestion.set(Box::new(work));
    }

    /// Makes applied rows durable, while commits continue, and frees the space of released incarnations. If
    /// an earlier call left a frozen generation unfinished, this call ingests only that generation.
    ///
    /// If the disk has too little room, it fails before it writes anything (see
    /// [`StorageError::is_disk_full`]).
    pub async fn ingest(&self) -> Result<(), StorageError> {
        let guard = self.shared.ingestion_lock.clone().lock_owned().await;
        let is_new = self.generation.lock().is_none();
        let storage = self.clone();
        let beginning = dkc_platform::task::spawn_blocking(move || {
            storage.check_room()?;
            storage.forget_ended()?;
            storage.begin_ingesting(guard)
        });
        // An error means that the runtime is shutting down, so the step did not run. Returning `Ok` is safe,
        // because the durable position stays as it was.
        let Ok(started) = beginning.await else { return Ok(()) };
        let Some(mut ingesting) = started? else { return Ok(()) };
        if is_new && Mutant::PurgeBeyondPersisted.is_active() {
            return Ok(());
        }
        let (since, tablets) = (tokio::time::Instant::now(), ingesting.generation.tablets.len());
        loop {
            // The last step also frees the generation, which must not happen on a thread of the runtime.
            let step = dkc_platform::task::spawn_blocking(move || {
                ingesting.step().map(|continues| continues.then_some(ingesting))
            });
            let Ok(stepped) = step.await else { return Ok(()) };
            let Some(next) = stepped? else {
                tracing::debug!(tablets, took_ms = since.elapsed().as_millis(), "rows ingested");
                return Ok(());
            };
            ingesting = next;
        }
    }

    /// Fails if the disk has no room for the rows in memory. If the engine itself ran out of space, it would
    /// accept no more writes and the process would have to end.
    fn check_room(&self) -> Result<(), StorageError> {
        if self.free_bytes()? < self.room_for_ingestion() {
            Err(StorageError::disk_full("ingest rows into", &self.shared.directory))
        } else {
            Ok(())
        }
    }

    fn room_for_ingestion(&self) -> u64 {
        let usage = self.usage();
        usage.growing_bytes + usage.frozen_bytes + MANIFEST_ROOM_BYTES
    }

    /// Frees the space of released incarnations.
    pub(super) fn forget_ended(&self) -> Result<(), StorageError> {
        for (first, last) in self.shared.incarnations.take_ended() {
            self.shared.engine.forget(&incarnation::prefix(first), &incarnation::prefix(last + 1))?;
        }
        Ok(())
    }

    /// Starts an ingestion. Freezes the growing generation, unless an earlier generation is still frozen.
    /// Returns `None` if there is nothing to ingest.
    pub(crate) fn begin_ingesting(
        &self,
        guard: IngestionGuard,
    ) -> Result<Option<IngestionJob>, StorageError> {
        let generation = {
            let mut current = self.generation.lock();
            if current.is_none() {
                *current = self.freeze().map(Arc::new);
            }
            current.clone()
        };
        if let Some(work) = self.shared.before_ingestion.get() {
            work(self.free_bytes()?.saturating_sub(self.room_for_ingestion()));
        }
        let Some(generation) = generation else { return Ok(None) };
        if Mutant::AppliedOutsideBatch.is_active() {
            let mut ingestion = self.shared.engine.begin()?;
            let mut frozen: Vec<_> = generation.tablets.iter().map(|(_, frozen)| frozen).collect();
            frozen.order_by_key(|frozen| frozen.location.number());
            frozen
                .into_iter()
                .try_for_each(|frozen| ingestion.write(frozen.location.position_rows(&frozen.position)))?;
            ingestion.finish()?;
        }
        let ingestion = self.shared.engine.begin()?;
        let stage = Stage::Rows { ingestion, part: 0, after: None };
        Ok(Some(IngestionJob { _guard: guard, storage: self.clone(), generation, stage }))
    }

    fn freeze(&self) -> Option<Generation> {
        // Hold this lock so that no tablet is created or dropped meanwhile.
        let stores = self.stores.lock();
        let mut bytes = 0;
        let mut tablets = Vec::new();
        for store in stores.values().cloned() {
            let Some((frozen, frozen_bytes)) = store.freeze() else { continue };
            bytes += frozen_bytes;
            if Mutant::PurgeBeyondPersisted.is_active() {
                store.durable(&frozen);
            }
            tablets.push((store, frozen));
        }
        let parts = parts_of(&tablets);
        if tablets.is_empty() {
            self.shared.budget.reset_counts()
        } else {
            self.shared.budget.frozen(bytes)
        }
        (!tablets.is_empty()).then_some(Generation { tablets, parts })
    }
}

impl IngestionJob {
    /// Runs one step and returns whether more remain. After an error the generation stays frozen and
    /// readable, and the next ingestion starts over.
    pub(crate) fn step(&mut self) -> Result<bool, StorageError> {
        self.stage = match std::mem::replace(&mut self.stage, Stage::Done) {
            Stage::Rows { ingestion, part, after } => self.write_next_rows(ingestion, part, after)?,
            Stage::Name(ingestion) => {
                self.catalog_new_tablets()?;
                Stage::Register(ingestion)
            }
            Stage::Register(ingestion) => {
                ingestion.finish()?;
                Stage::Catalog
            }
            Stage::Catalog => {
                self.count_in_catalog()?;
                Stage::Thaw
            }
            Stage::Thaw => {
                self.thaw()?;
                Stage::Done
            }
            Stage::Done => Stage::Done,
        };
        Ok(!matches!(self.stage, Stage::Done))
    }

    fn write_next_rows(
        &self,
        mut ingestion: Box<dyn Ingestion>,
        number: usize,
        after: Option<Vec<u8>>,
    ) -> Result<Stage, StorageError> {
        let (rows, last) = match self.generation.parts.get(number) {
            None => return Ok(Stage::Name(ingestion)),
            Some(GenerationPart::Rows { range, tablets }) => {
                next_rows(&self.generation, range, tablets, after.as_deref())
            }
            Some(GenerationPart::Position { tablet }) => (self.position_of(*tablet), None),
            Some(GenerationPart::NewTablet(new_tablet)) => (rows_of_new_tablet(new_tablet), None),
        };
        ingestion.write(rows)?;
        Ok(match last {
            None => Stage::Rows { ingestion, part: number + 1, after: None },
            Some(_) => Stage::Rows { ingestion, part: number, after: last },
        })
    }

    fn position_of(&self, tablet: usize) -> Vec<IngestedRow> {
        let (store, frozen) = &self.generation.tablets[tablet];
        if Mutant::AppliedOutsideBatch.is_active() {
            return Vec::new();
        }
        if Mutant::PositionNewerThanRows.is_active() {
            frozen.location.position_rows(&store.position())
        } else {
            frozen.location.position_rows(&frozen.position)
        }
    }

    /// Adds the tablets that splits create to the catalog. This must happen before the ingestion is durable.
    /// From then on the parent does not replay the split, so a restart finds the new tablets only through the
    /// catalog.
    fn catalog_new_tablets(&self) -> Result<(), StorageError> {
        if Mutant::BirthNotNamed.is_active() {
            return Ok(());
        }
        self.storage.shared.change_catalog(|catalog| {
            for new_tablet in self.new_tablets() {
                catalog.groups.entry(new_tablet.group).or_insert_with(|| new_tablet.catalog_entry(0));
            }
        })
    }

    fn new_tablets(&self) -> impl Iterator<Item = &Arc<PendingTablet>> {
        self.generation.tablets.iter().flat_map(|(_, frozen)| &frozen.new_tablets)
    }

    /// Records the durable commits and the results of splits in the catalog. A failure, such as a full disk,
    /// fails the ingestion but loses nothing, because the old counts remain valid lower bounds.
    fn count_in_catalog(&self) -> Result<(), StorageError> {
        self.storage.shared.change_catalog(|catalog| {
            for (_, frozen) in &self.generation.tablets {
                // Skips groups that were replaced or dropped meanwhile.
                if let Some(entry) = catalog.groups.get_mut(&frozen.group)
                    && entry.incarnation == frozen.location.number()
                {
                    entry.commits = entry.commits.max(frozen.position.commits);
                    if let Some(slots) = frozen.narrowed_to.clone() {
                        entry.rows = Some(SharedRows { incarnation: frozen.location.slots_number(), slots });
                    }
                }
            }
            for new_tablet in self.new_tablets().filter(|_| !Mutant::BirthNotNamed.is_active()) {
                catalog
                    .groups
                    .insert(new_tablet.group, new_tablet.catalog_entry(new_tablet.position.commits));
            }
        })
    }

    fn thaw(&self) -> Result<(), StorageError> {
        for (store, frozen) in &self.generation.tablets {
            store.thaw(frozen);
            store.durable(frozen);
            if let Some(slots) = frozen.narrowed_to.clone() {
                store.narrow(frozen.location.number(), slots);
            }
        }
        for new_tablet in self.new_tablets() {
            let store = new_tablet.store()?;
            self.storage.stores.lock().insert(new_tablet.group, store);
            self.storage.shared.pending_tablets.lock().remove(&new_tablet.group);
            self.storage.shared.durable_splits.send_modify(|count| *count += 1);
        }
        *self.storage.generation.lock() = None;
        self.storage.shared.budget.release_frozen();
        self.storage.shared.resize_row_cache();
        self.storage.shared.dead_entries.note_flush();
        self.storage.shared.reclaiming.lock().record_ingestion();
        self.storage.shared.ingested.notify_one();
        Ok(())
    }
}

/// Returns the parts of a generation in key order, which is by incarnation and then by row kind. Tablets that
/// result from a split share one part for the rows of their slots.
fn parts_of(tablets: &[(TabletStore, Arc<FrozenMemtable>)]) -> Vec<GenerationPart> {
    let mut ordered: BTreeMap<(u64, u8, u8), GenerationPart> = BTreeMap::new();
    for (tablet, (_, frozen)) in tablets.iter().enumerate() {
        for range in frozen.location.key_ranges() {
            let place = (range.incarnation, range.from, 0);
            let part = ordered.entry(place).or_insert(GenerationPart::Rows { range, tablets: Vec::new() });
            if let GenerationPart::Rows { tablets, .. } = part {
                tablets.push(tablet);
            }
        }
        ordered.insert((frozen.location.number(), SYSTEM_KIND, 0), GenerationPart::Position { tablet });
        for new_tablet in &frozen.new_tablets {
            ordered
                .insert((new_tablet.location.number(), 0, 1), GenerationPart::NewTablet(new_tablet.clone()));
        }
    }
    ordered.into_values().collect()
}

/// Returns the next rows of `range` after `after`, as many as fill one step. If the step is full, also
/// returns the last row, after which the next step continues.
fn next_rows(
    generation: &Generation,
    range: &KindRange,
    tablets: &[usize],
    after: Option<&[u8]>,
) -> (Vec<IngestedRow>, Option<Vec<u8>>) {
    let begin = [range.from];
    let layers = tablets.iter().map(|tablet| match after {
        Some(after) => generation.tablets[*tablet].1.rows_after(Bound::Excluded(after)),
        None => generation.tablets[*tablet].1.rows_after(Bound::Included(&begin)),
    });
    let mut layers: Vec<_> = layers.map(Iterator::peekable).collect();
    let (mut rows, mut bytes, mut last) = (Vec::new(), 0, None);
    while bytes < STEP_BYTES {
        let smallest = layers.iter_mut().filter_map(|layer| layer.peek().map(|(row, _)| *row)).min();
        let Some(smallest) = smallest.filter(|row| range.holds(row)) else { return (rows, None) };
        // Two tablets have the same row only if the parent's generation still has a row that it gave to the
        // child. The parent's version is never the newer one.
        let found =
            layers.iter_mut().fold(None, |found, layer| layer.next_if(|(row, _)| *row == smallest).or(found));
        let Some((row, value)) = found else { return (rows, None) };
        bytes += row.len() + value.as_ref().map_or(0, Bytes::len);
        rows.push((range.key(row), value.clone()));
        last = Some(row);
    }
    (rows, last.map(|row| row.to_vec()))
}

fn rows_of_new_tablet(new_tablet: &PendingTablet) -> Vec<IngestedRow> {
    let mut rows: Vec<IngestedRow> =
        new_tablet.rows.iter().map(|(row, value)| (new_tablet.location.key(row), value.clone())).collect();
    rows.extend(new_tablet.location.position_rows(&new_tablet.position));
    rows
}
