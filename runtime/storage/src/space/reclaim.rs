//! Frees the disk space of rows that were overwritten, deleted or expired.
//!
//! The engine drops an old row only when a compaction meets it together with a newer version. It deletes a
//! blob file only when all its values are dead. In a small store both happen late, and under random writes a
//! blob file keeps some live values until all keys have been rewritten about ten times.
//!
//! So a reclaim run starts when the files have grown to a multiple of the live data. It consists of two kinds
//! of *tasks*. It first *merges* (compacts) the tables. If that is not enough, it *moves* live values into
//! new blob files, one key range at a time (`blob_files.rs`). Tables are also merged when they hold many
//! tombstones (`dead_entries.rs`).
//!
//! *Invariant:* only one short task runs at a time, and the caller can pause between tasks. No task starts on
//! a disk that has no room for it.

use std::sync::atomic::Ordering;

use super::blob_files::step_bytes;
use crate::engine::{EntryCounts, Sizes};
use crate::ingest::{IngestionGuard, MANIFEST_ROOM_BYTES};
use crate::scale::scaled;
use crate::{Storage, StorageError};

/// A reclaim run starts when the files exceed this percentage of the live data, plus `negligible_bytes()`.
const BEGIN_PERCENT: u64 = 175;
/// A reclaim run ends when the files have shrunk to this percentage of the live data.
const END_PERCENT: u64 = 160;
/// While the files exceed this percentage of the live data, reclaiming continues without pauses and at normal
/// CPU priority.
const URGENT_PERCENT: u64 = 200;
/// Tables are compacted each time this fraction (1/n) of the live data has moved to new blob files. Until
/// then, the moved values take up space twice.
const PARTS: u64 = 4;
/// A reclaim run gives up after moving the values of all keys this many times. The remaining excess is
/// overhead, because a row takes more space than the live data counts for it.
const ROUNDS_MAX: u8 = 2;
/// Moving values is pointless if blob files make up less than this fraction (1/n) of all files.
const BLOB_SHARE_DIVISOR: u64 = 4;
/// The free space that reclaiming leaves for other writers.
const KEEP_FREE_BYTES: u64 = 64 << 20;
/// The disk counts as nearly full if it has less than this much free space beyond what reclaiming needs. A
/// reclaim run then starts as soon as the files exceed the live data by about a sixth.
const NEARLY_FULL_BYTES: u64 = 256 << 20;

/// The most bytes that one compaction writes, because the engine compacts at most fifty tables together.
const MERGE_BYTES_MAX: u64 = dkc_cluster::control::StateSize::COMPACTION_RESERVE_BYTES.1;

/// Returns an amount of wasted space that is too small to be worth reclaiming.
fn negligible_bytes() -> u64 {
    if cfg!(feature = "simulation") { 1 << 10 } else { scaled(16 << 20) }
}

/// Returns whether tables of this total size are merged into one level in a single compaction, which takes
/// about a second.
pub(crate) fn is_merged_at_once(tables_bytes: u64) -> bool {
    tables_bytes <= scaled(128 << 20)
}

/// The outcome of one call of [`Storage::reclaim`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReclaimOutcome {
    /// There is nothing to do for now.
    Enough,
    /// Tables were compacted or values were moved, and more work may remain. The caller should pause before
    /// the next call, unless `is_urgent` is true.
    Some { is_urgent: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Task {
    /// Compacts tables, so that replaced and deleted rows are dropped.
    Merge,
    /// Continues the merge of a large store.
    MergeFurther,
    /// Moves some live values into new blob files.
    Move,
}

/// The progress of a reclaim run.
#[derive(Debug, Default)]
pub(crate) struct ReclaimRun {
    is_on: bool,
    /// The bytes of values moved since the tables were last compacted, or `None` if no move has run since.
    moved_bytes: Option<u64>,
    /// The bytes of values to move before the tables are compacted again.
    part_bytes: u64,
    /// The key after which the next move starts.
    after: Option<Vec<u8>>,
    /// The number of times that moving has reached the last key.
    rounds: u8,
    /// The size of the files, in percent of the live data, that a reclaim run could not reduce further. The
    /// next one starts only at a quarter more than this.
    needed_percent: Option<u64>,
}

fn part_of(live_bytes: u64, percent: u64) -> u64 {
    live_bytes.saturating_mul(percent) / 100
}

impl ReclaimRun {
    fn is_due(&self, live_bytes: u64, sizes: Sizes) -> bool {
        let percent = BEGIN_PERCENT.max(self.needed_percent.unwrap_or(0) * 5 / 4);
        self.is_on || sizes.files_bytes > part_of(live_bytes, percent) + negligible_bytes()
    }

    /// Returns the next task, or `None` if the run is over.
    fn next(&mut self, live_bytes: u64, sizes: Sizes, room_bytes: u64) -> Option<Task> {
        let percent = sizes.files_bytes.saturating_mul(100) / live_bytes.max(1);
        self.needed_percent = self.needed_percent.map(|needed_percent| needed_percent.min(percent));
        if !self.is_on {
            (self.is_on, self.moved_bytes, self.rounds) = (true, None, 0);
            return Some(Task::Merge);
        }
        self.part_bytes = (live_bytes / PARTS).min(room_bytes / 2).max(step_bytes());
        if self.moved_bytes.is_some() {
            return Some(if self.is_merge_due() { Task::Merge } else { Task::Move });
        }
        let is_enough = sizes.files_bytes <= part_of(live_bytes, END_PERCENT) + negligible_bytes() / 2;
        let is_all = self.rounds >= ROUNDS_MAX || sizes.values_bytes < sizes.files_bytes / BLOB_SHARE_DIVISOR;
        if is_all && !is_enough {
            self.needed_percent = Some(percent);
        }
        self.is_on = !is_enough && !is_all;
        self.is_on.then_some(Task::Move)
    }

    fn is_merge_due(&self) -> bool {
        let is_part = |moved_bytes| moved_bytes + step_bytes() / 2 >= self.part_bytes;
        self.moved_bytes.is_some_and(|moved_bytes| is_part(moved_bytes) || self.rounds >= ROUNDS_MAX)
    }

    /// Resets the count of passes, because newly ingested rows may have left more to reclaim.
    pub(crate) fn record_ingestion(&mut self) {
        self.rounds = 0;
    }

    /// Returns the key after which the next move starts.
    pub(crate) fn after(&self) -> Option<&[u8]> {
        self.after.as_deref()
    }

    /// Records that a step has moved `bytes` of values up to the key `last`, or up to the end if that is
    /// `None`.
    pub(crate) fn record_move(&mut self, bytes: u64, last: Option<Vec<u8>>) {
        self.rounds += u8::from(last.is_none());
        self.after = last;
        self.moved_bytes = Some(self.moved_bytes.unwrap_or(0) + bytes);
    }
}

/// The next task, with the measurements that led to it.
#[derive(Debug, Clone, Copy)]
struct ReclaimDecision {
    task: Task,
    sizes: Sizes,
    is_urgent: bool,
}

impl Storage {
    /// Compacts tables or moves some values if the files are much larger than `live_bytes`, or hold too many
    /// tombstones. A small store may do both in one call. Calls must not overlap.
    pub async fn reclaim(&self, live_bytes: u64) -> Result<ReclaimOutcome, StorageError> {
        let mut guard = None;
        loop {
            let (storage, has_turn) = (self.clone(), guard.is_some());
            let choosing = dkc_platform::task::spawn_blocking(move || {
                if !has_turn {
                    storage.compact_early()?;
                }
                storage
                    .choose(live_bytes)?
                    .map_or_else(|| storage.choose_for_scans(), |chosen| Ok(Some(chosen)))
            });
            // An error means that the runtime is shutting down.
            let Ok(chosen) = choosing.await else { return Ok(ReclaimOutcome::Enough) };
            let Some(ReclaimDecision { task, sizes, is_urgent }) = chosen? else {
                return Ok(ReclaimOutcome::Enough);
            };
            let since = tokio::time::Instant::now();
            // Moving values always needs the ingestion lock. A short compaction takes it too, because
            // otherwise the writers of a small store would create garbage faster than it is reclaimed.
            let is_short = is_merged_at_once(sizes.tables_bytes);
            if guard.is_none() && (is_short || task == Task::Move) {
                guard = Some(self.shared.ingestion_lock.clone().lock_owned().await);
            }
            match task {
                Task::Merge | Task::MergeFurther => {
                    self.merge(task, guard.take(), is_short || is_urgent).await?
                }
                Task::Move => guard = self.move_values(guard.take()).await?,
            }
            tracing::debug!(
                live_bytes,
                ?sizes,
                ?task,
                took_ms = since.elapsed().as_millis(),
                "reclaiming space"
            );
            if !is_short || !self.shared.reclaiming.lock().is_merge_due() {
                return Ok(ReclaimOutcome::Some { is_urgent });
            }
        }
    }

    async fn merge(
        &self,
        task: Task,
        guard: Option<IngestionGuard>,
        is_awaited: bool,
    ) -> Result<(), StorageError> {
        let shared = self.shared.clone();
        let merging = dkc_platform::task::spawn_blocking(move || {
            let _turn = guard;
            let before = shared.engine.entry_counts();
            if task == Task::Merge {
                shared.engine.merge(is_awaited)?
            } else {
                shared.engine.merge_further(is_awaited)?
            }
            // Tombstones vanish only in the last level, so an unfinished merge says nothing about them.
            let after = if shared.engine.is_merging() {
                EntryCounts::default()
            } else {
                shared.engine.entry_counts()
            };
            shared.dead_entries.note_merge(before, after);
            Ok::<(), StorageError>(())
        });
        merging.await.unwrap_or(Ok(()))?;
        self.shared.reclaiming.lock().moved_bytes = None;
        Ok(())
    }

    /// Returns the free space that one step of reclaiming may need, based on the last measurement of the
    /// files.
    pub fn reclaim_room_bytes(&self) -> u64 {
        self.shared.tables_bytes.load(Ordering::Relaxed).clamp(2 * step_bytes(), MERGE_BYTES_MAX)
    }

    /// Measures the files. The result leaves out the pinned ones, which no compaction can free.
    fn sizes(&self) -> Result<Sizes, StorageError> {
        let pinned_bytes = self.shared.engine.trim_pinned();
        let sizes = self.shared.engine.sizes()?;
        self.shared.tables_bytes.store(sizes.tables_bytes, Ordering::Relaxed);
        self.shared.files_bytes.store(sizes.files_bytes, Ordering::Relaxed);
        Ok(Sizes { files_bytes: sizes.files_bytes.saturating_sub(pinned_bytes), ..sizes })
    }

    fn compact_early(&self) -> Result<(), StorageError> {
        let has_room = self.free_bytes()? >= self.reclaim_room_bytes() + KEEP_FREE_BYTES;
        if has_room { self.shared.engine.compact_early() } else { Ok(()) }
    }

    /// Chooses to compact the tables if tombstones and replaced versions slow down scans, even though that
    /// frees little space.
    fn choose_for_scans(&self) -> Result<Option<ReclaimDecision>, StorageError> {
        let engine = &self.shared.engine;
        let is_due = self.shared.dead_entries.is_merge_due(engine.entry_counts())
            && !engine.is_pinned()
            && engine.free_bytes()? >= self.reclaim_room_bytes() + KEEP_FREE_BYTES;
        let task = if engine.is_merging() { Task::MergeFurther } else { Task::Merge };
        Ok(if is_due { Some(ReclaimDecision { task, sizes: self.sizes()?, is_urgent: false }) } else { None })
    }

    fn choose(&self, live_bytes: u64) -> Result<Option<ReclaimDecision>, StorageError> {
        let (engine, mut sizes) = (&self.shared.engine, self.sizes()?);
        if engine.debt_bytes() > 0 && !is_merged_at_once(sizes.tables_bytes) {
            // The files that a compaction is writing are no waste.
            let current_bytes = sizes.tables_bytes + sizes.values_bytes;
            sizes.files_bytes = current_bytes.max(sizes.files_bytes.saturating_sub(scaled(MERGE_BYTES_MAX)));
        }
        let mut run = self.shared.reclaiming.lock();
        let is_pressed = engine.free_bytes()? < self.reclaim_room_bytes() + NEARLY_FULL_BYTES;
        let live_bytes = if is_pressed { live_bytes / 3 * 2 } else { live_bytes };
        if !run.is_due(live_bytes, sizes) || engine.is_pinned() {
            return Ok(None);
        }
        let is_waste = sizes.files_bytes > sizes.tables_bytes + sizes.values_bytes + negligible_bytes() / 2;
        if is_waste && engine.free_bytes()? > MANIFEST_ROOM_BYTES {
            engine.release()?;
            sizes = self.sizes()?;
            if !run.is_due(live_bytes, sizes) {
                return Ok(None);
            }
        }
        let room_bytes = engine.free_bytes()?.saturating_sub(KEEP_FREE_BYTES);
        let needed_bytes = self.reclaim_room_bytes();
        if room_bytes < needed_bytes {
            tracing::debug!(room_bytes, needed_bytes, "no room to reclaim space");
            return Ok(None);
        }
        let is_urgent = sizes.files_bytes > part_of(live_bytes, URGENT_PERCENT) + negligible_bytes();
        let further = (run.is_on && engine.is_merging()).then_some(Task::MergeFurther);
        let task = further.or_else(|| run.next(live_bytes, sizes, room_bytes));
        Ok(task.map(|task| ReclaimDecision { task, sizes, is_urgent }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIVE_BYTES: u64 = 1 << 30;
    const ROOM_BYTES: u64 = 1 << 40;

    fn sizes(percent: u64, values_bytes: u64) -> Sizes {
        let files_bytes = part_of(LIVE_BYTES, percent);
        Sizes { files_bytes, tables_bytes: files_bytes - values_bytes.min(files_bytes), values_bytes }
    }

    fn is_due(run: &ReclaimRun, percent: u64) -> bool {
        run.is_due(LIVE_BYTES, sizes(percent, 0))
    }

    #[test]
    fn values_are_moved_in_portions_until_enough_space_is_reclaimed() {
        let mut run = ReclaimRun::default();
        assert!(!is_due(&run, BEGIN_PERCENT) && is_due(&run, BEGIN_PERCENT + 1));
        let next =
            |run: &mut ReclaimRun, percent| run.next(LIVE_BYTES, sizes(percent, LIVE_BYTES), ROOM_BYTES);
        assert_eq!(next(&mut run, 180), Some(Task::Merge));
        assert_eq!(next(&mut run, 180), Some(Task::Move));
        run.record_move(LIVE_BYTES / 8, Some(vec![1]));
        assert_eq!(next(&mut run, 190), Some(Task::Move));
        run.record_move(LIVE_BYTES / 8, Some(vec![2]));
        assert_eq!(next(&mut run, 200), Some(Task::Merge));
        run.moved_bytes = None;
        assert_eq!(next(&mut run, END_PERCENT), None);
        assert_eq!(run.after(), Some(&[2][..]), "the next run goes on there");
        assert!(!is_due(&run, BEGIN_PERCENT));
    }

    #[test]
    fn unreclaimable_space_is_not_retried_until_it_grows() {
        // Small rows are stored in tables, so one merge is all that can be done.
        let mut small = ReclaimRun::default();
        assert_eq!(small.next(LIVE_BYTES, sizes(300, 0), ROOM_BYTES), Some(Task::Merge));
        assert_eq!(small.next(LIVE_BYTES, sizes(300, 0), ROOM_BYTES), None);
        // Large values are moved in two passes, unless new rows arrive meanwhile.
        let mut large = ReclaimRun::default();
        let next = |run: &mut ReclaimRun| run.next(LIVE_BYTES, sizes(300, 2 * LIVE_BYTES), ROOM_BYTES);
        assert_eq!(next(&mut large), Some(Task::Merge));
        large.record_move(1, None);
        large.record_ingestion();
        large.record_move(1, None);
        assert_eq!(next(&mut large), Some(Task::Move));
        large.record_move(1, None);
        assert_eq!(next(&mut large), Some(Task::Merge));
        large.moved_bytes = None;
        assert_eq!(next(&mut large), None);
        for run in [&mut small, &mut large] {
            assert!(!is_due(run, 370) && is_due(run, 380));
            // Once the files were smaller, the threshold drops too.
            run.is_on = true;
            run.next(LIVE_BYTES, sizes(150, 0), ROOM_BYTES);
            assert!(is_due(run, 190));
        }
    }
}
