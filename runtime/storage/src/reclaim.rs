//! Gives the disk back what was overwritten, deleted or has expired. The engine drops an old row when a
//! compaction brings it together with a newer one, and a file of separated values when the last of them is
//! dead. For a small state both come late, and with random writes such a file keeps some living values for
//! ten rounds over all keys. So when the files have grown to a multiple of what lives, the tables are merged;
//! and if that does not do, the living values move into new files, a stretch of keys at a time, until it does
//! (`moving`). Tables are also merged when they hold many tombstones (`dead_entries`).
//!
//! *Invariant:* one short task at a time, with pauses between them; none while an older moment is read, whose
//! files would stay anyway, and none on a disk that has no room for it.

use std::sync::atomic::Ordering;

use crate::engine::Sizes;
use crate::ingest::{MANIFEST_ROOM_BYTES, Turn};
use crate::moving::{SMALLER, STEP_BYTES};
use crate::{Storage, StorageError};

/// A run begins when the files have so many percent of what lives, and some more that does not matter; and it
/// ends at so many.
const BEGIN_PERCENT: u64 = 175;
const END_PERCENT: u64 = 160;
const SPARED_BYTES: u64 = if cfg!(feature = "simulation") { 1 << 10 } else { (16 << 20) / SMALLER };
/// From here on it does not pause, nor step back behind everything else.
const URGENT_PERCENT: u64 = 200;
/// Tables are merged whenever such a part of what lives has moved: until then it lies there twice.
const PARTS: u64 = 4;
/// So many times over all keys, and what is still there is needed: rows have a size beside that of their
/// records.
const ROUNDS_MAX: u8 = 2;
/// Moving does not help if values have less than this part of the files.
const VALUES_PART: u64 = 4;
/// Free space that is left for everything else.
const ROOM_KEPT_BYTES: u64 = 64 << 20;
/// With less room than a task needs and this, the disk is as good as full: a sixth of waste is worth a run.
const PRESSED_BYTES: u64 = 256 << 20;

/// Tables of up to so many bytes in all are merged into one level at once, which takes a second or so.
pub const MERGED_AT_ONCE_BYTES: u64 = 128 << 20;
/// A merge writes no more at once: the engine takes fifty tables at most.
const MERGE_BYTES_MAX: u64 = 50 * (64 << 20);

/// What a call of `reclaim` has come to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reclaimed {
    /// There is nothing to do for now.
    Enough,
    /// There is more; the disk may rest meanwhile unless that is urgent.
    Some { is_urgent: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Task {
    /// Brings rows together with what replaced them.
    Merge,
    /// Moves some living values out of the files that they are in.
    Move,
}

/// How far a run is.
#[derive(Debug, Default)]
pub struct Run {
    is_on: bool,
    /// Moved since the last merge; `None` if nothing was.
    moved_bytes: Option<u64>,
    /// So much moves before the next one.
    part_bytes: u64,
    /// Where values move next: behind this key.
    after: Option<Vec<u8>>,
    /// How often the end of all keys was reached.
    rounds: u8,
    /// What the files still had, in percent of what lives, when a run had done all it could.
    needed_percent: Option<u64>,
}

fn part_of(live_bytes: u64, percent: u64) -> u64 {
    live_bytes.saturating_mul(percent) / 100
}

impl Run {
    fn is_due(&self, live_bytes: u64, sizes: Sizes) -> bool {
        let percent = BEGIN_PERCENT.max(self.needed_percent.unwrap_or(0) * 5 / 4);
        self.is_on || sizes.files_bytes > part_of(live_bytes, percent) + SPARED_BYTES
    }

    /// Whether more has to be done, and what.
    fn next(&mut self, live_bytes: u64, sizes: Sizes, room_bytes: u64) -> Option<Task> {
        let percent = sizes.files_bytes.saturating_mul(100) / live_bytes.max(1);
        self.needed_percent = self.needed_percent.map(|needed_percent| needed_percent.min(percent));
        if !self.is_on {
            (self.is_on, self.moved_bytes, self.rounds) = (true, None, 0);
            return Some(Task::Merge);
        }
        self.part_bytes = (live_bytes / PARTS).min(room_bytes / 2).max(STEP_BYTES);
        if self.moved_bytes.is_some() {
            return Some(if self.is_merge_due() { Task::Merge } else { Task::Move });
        }
        let is_enough = sizes.files_bytes <= part_of(live_bytes, END_PERCENT) + SPARED_BYTES / 2;
        let is_all = self.rounds >= ROUNDS_MAX || sizes.values_bytes < sizes.files_bytes / VALUES_PART;
        if is_all && !is_enough {
            self.needed_percent = Some(percent);
        }
        self.is_on = !is_enough && !is_all;
        self.is_on.then_some(Task::Move)
    }

    fn is_merge_due(&self) -> bool {
        let is_part = |moved_bytes| moved_bytes + STEP_BYTES / 2 >= self.part_bytes;
        self.moved_bytes.is_some_and(|moved_bytes| is_part(moved_bytes) || self.rounds >= ROUNDS_MAX)
    }

    /// There are new rows, and so perhaps more to reclaim.
    pub fn ingested(&mut self) {
        self.rounds = 0;
    }

    /// Where the next step begins.
    pub fn after(&self) -> Option<&[u8]> {
        self.after.as_deref()
    }

    /// Values of so many bytes have moved, up to this key or to the end.
    pub fn moved(&mut self, bytes: u64, last: Option<Vec<u8>>) {
        self.rounds += u8::from(last.is_none());
        self.after = last;
        self.moved_bytes = Some(self.moved_bytes.unwrap_or(0) + bytes);
    }
}

/// What is to be done, and why.
#[derive(Debug, Clone, Copy)]
struct Chosen {
    task: Task,
    sizes: Sizes,
    is_urgent: bool,
}

impl Storage {
    /// Does one task, if the files have grown too far beyond what lives or hold too many tombstones. For one
    /// caller.
    pub async fn reclaim(&self, live_bytes: u64) -> Result<Reclaimed, StorageError> {
        let mut turn = None;
        loop {
            let (storage, has_turn) = (self.clone(), turn.is_some());
            let choosing = dkc_platform::task::spawn_blocking(move || {
                if !has_turn {
                    storage.compact_early()?;
                }
                storage
                    .choose(live_bytes)?
                    .map_or_else(|| storage.choose_for_scans(), |chosen| Ok(Some(chosen)))
            });
            // An error means that the runtime is shutting down.
            let Ok(chosen) = choosing.await else { return Ok(Reclaimed::Enough) };
            let Some(Chosen { task, sizes, is_urgent }) = chosen? else { return Ok(Reclaimed::Enough) };
            let since = tokio::time::Instant::now();
            // The next ingestion waits for a short merge: writers of a small state would always be ahead.
            let is_short = sizes.tables_bytes <= MERGED_AT_ONCE_BYTES;
            if turn.is_none() && (is_short || task == Task::Move) {
                turn = Some(self.shared.turn.clone().lock_owned().await);
            }
            match task {
                Task::Merge => self.merge(turn.take(), is_short || is_urgent).await?,
                Task::Move => turn = self.move_values(turn.take()).await?,
            }
            tracing::debug!(
                live_bytes,
                ?sizes,
                ?task,
                took_ms = since.elapsed().as_millis(),
                "reclaiming space"
            );
            if !is_short || !self.shared.reclaiming.lock().is_merge_due() {
                return Ok(Reclaimed::Some { is_urgent });
            }
        }
    }

    async fn merge(&self, turn: Option<Turn>, is_awaited: bool) -> Result<(), StorageError> {
        let shared = self.shared.clone();
        let merging = dkc_platform::task::spawn_blocking(move || {
            let _turn = turn;
            let before = shared.engine.entry_counts();
            shared.engine.merge(is_awaited)?;
            shared.dead_entries.note_merge(before, shared.engine.entry_counts());
            Ok::<(), StorageError>(())
        });
        merging.await.unwrap_or(Ok(()))?;
        self.shared.reclaiming.lock().moved_bytes = None;
        Ok(())
    }

    /// The free space that a task may need, as of the last look at the files.
    pub fn reclaim_room_bytes(&self) -> u64 {
        self.shared.tables_bytes.load(Ordering::Relaxed).clamp(2 * STEP_BYTES, MERGE_BYTES_MAX)
    }

    fn sizes(&self) -> Result<Sizes, StorageError> {
        let sizes = self.shared.engine.sizes()?;
        self.shared.tables_bytes.store(sizes.tables_bytes, Ordering::Relaxed);
        self.shared.files_bytes.store(sizes.files_bytes, Ordering::Relaxed);
        Ok(sizes)
    }

    fn compact_early(&self) -> Result<(), StorageError> {
        let has_room = self.free_bytes()? >= self.reclaim_room_bytes() + ROOM_KEPT_BYTES;
        if has_room { self.shared.engine.compact_early() } else { Ok(()) }
    }

    /// A merge that frees little space, but removes dead entries from the way of scans.
    fn choose_for_scans(&self) -> Result<Option<Chosen>, StorageError> {
        let engine = &self.shared.engine;
        let is_due = self.shared.dead_entries.is_merge_due(engine.entry_counts())
            && !engine.is_pinned()
            && engine.free_bytes()? >= self.reclaim_room_bytes() + ROOM_KEPT_BYTES;
        Ok(if is_due {
            Some(Chosen { task: Task::Merge, sizes: self.sizes()?, is_urgent: false })
        } else {
            None
        })
    }

    fn choose(&self, live_bytes: u64) -> Result<Option<Chosen>, StorageError> {
        let (engine, mut run) = (&self.shared.engine, self.shared.reclaiming.lock());
        let mut sizes = self.sizes()?;
        let is_pressed = engine.free_bytes()? < self.reclaim_room_bytes() + PRESSED_BYTES;
        let live_bytes = if is_pressed { live_bytes / 3 * 2 } else { live_bytes };
        if !run.is_due(live_bytes, sizes) || engine.is_pinned() {
            return Ok(None);
        }
        let is_waste = sizes.files_bytes > sizes.tables_bytes + sizes.values_bytes + SPARED_BYTES / 2;
        if is_waste && engine.free_bytes()? > MANIFEST_ROOM_BYTES {
            engine.release()?;
            sizes = self.sizes()?;
            if !run.is_due(live_bytes, sizes) {
                return Ok(None);
            }
        }
        let room_bytes = engine.free_bytes()?.saturating_sub(ROOM_KEPT_BYTES);
        let needed_bytes = self.reclaim_room_bytes();
        if room_bytes < needed_bytes {
            tracing::debug!(room_bytes, needed_bytes, "no room to reclaim space");
            return Ok(None);
        }
        let is_urgent = sizes.files_bytes > part_of(live_bytes, URGENT_PERCENT) + SPARED_BYTES;
        Ok(run.next(live_bytes, sizes, room_bytes).map(|task| Chosen { task, sizes, is_urgent }))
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

    fn is_due(run: &Run, percent: u64) -> bool {
        run.is_due(LIVE_BYTES, sizes(percent, 0))
    }

    #[test]
    fn values_move_a_part_at_a_time_until_it_is_enough() {
        let mut run = Run::default();
        assert!(!is_due(&run, BEGIN_PERCENT) && is_due(&run, BEGIN_PERCENT + 1));
        let next = |run: &mut Run, percent| run.next(LIVE_BYTES, sizes(percent, LIVE_BYTES), ROOM_BYTES);
        assert_eq!(next(&mut run, 180), Some(Task::Merge));
        assert_eq!(next(&mut run, 180), Some(Task::Move));
        run.moved(LIVE_BYTES / 8, Some(vec![1]));
        assert_eq!(next(&mut run, 190), Some(Task::Move));
        run.moved(LIVE_BYTES / 8, Some(vec![2]));
        assert_eq!(next(&mut run, 200), Some(Task::Merge));
        run.moved_bytes = None;
        assert_eq!(next(&mut run, END_PERCENT), None);
        assert_eq!(run.after(), Some(&[2][..]), "the next run goes on there");
        assert!(!is_due(&run, BEGIN_PERCENT));
    }

    #[test]
    fn what_does_not_go_is_not_tried_for_again_until_there_is_more() {
        // Small rows, which are in tables: merged once.
        let mut small = Run::default();
        assert_eq!(small.next(LIVE_BYTES, sizes(300, 0), ROOM_BYTES), Some(Task::Merge));
        assert_eq!(small.next(LIVE_BYTES, sizes(300, 0), ROOM_BYTES), None);
        // Values: moved twice, unless new ones come meanwhile.
        let mut large = Run::default();
        let next = |run: &mut Run| run.next(LIVE_BYTES, sizes(300, 2 * LIVE_BYTES), ROOM_BYTES);
        assert_eq!(next(&mut large), Some(Task::Merge));
        large.moved(1, None);
        large.ingested();
        large.moved(1, None);
        assert_eq!(next(&mut large), Some(Task::Move));
        large.moved(1, None);
        assert_eq!(next(&mut large), Some(Task::Merge));
        large.moved_bytes = None;
        assert_eq!(next(&mut large), None);
        for run in [&mut small, &mut large] {
            assert!(!is_due(run, 370) && is_due(run, 380));
            // As soon as it was less, less is expected.
            run.is_on = true;
            run.next(LIVE_BYTES, sizes(150, 0), ROOM_BYTES);
            assert!(is_due(run, 190));
        }
    }
}
