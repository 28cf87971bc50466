//! Runs all compactions, one at a time. fjall has no threads of its own here, because it makes only one step
//! for each ingestion, however much is due.
//!
//! A thread makes the steps that `levels.rs` plans, until no debt is left. To reclaim space, the store can
//! also request a *sweep*, which moves the rows of every level into the last one.
//!
//! The code relies on this behaviour, verified in lsm-tree 3.1.14:
//!
//! - A compaction with the highest sequence number drops all replaced rows and earlier manifest versions.
//!   Every read must therefore use that number too, and a snapshot must hold its own files (`pinned.rs`).
//! - When a compaction finds that a blob file has no live value, the following compaction drops the file.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dkc_cluster::control::StateSize;
use fjall::{AbstractTree, Keyspace};
use lsm_tree::SeqNo;
use lsm_tree::compaction::PullDown;
use parking_lot::{Condvar, FairMutex, FairMutexGuard, Mutex};

use super::levels::{DUE_BYTES, DUE_RUNS, LAST, Planner, TABLE_MIN_BYTES};
use super::tree::Tree;
use crate::ingest::{GENERATION_MAX_BYTES, MANIFEST_ROOM_BYTES};
use crate::scale::scaled;
use crate::space::reclaim::is_merged_at_once;
use crate::throttle::pressure_between;

/// The pressure on writers rises from 0 to 1 between these sizes of the rows that wait in level 0 and in
/// memory. A step rewrites level 0 with a top that is no larger, and so stays within the disk's reserve.
const WAITING_BYTES: Range<u64> = DUE_BYTES + GENERATION_MAX_BYTES..StateSize::COMPACTION_RESERVE_BYTES.1 / 2;
/// The same for the sorted runs of level 0, each of which makes every read slower.
const WAITING_RUNS: Range<u64> = 2 * DUE_RUNS..4 * DUE_RUNS;
/// The steps of a sweep that one call makes.
const SWEEP_STEPS: usize = 8;
/// The nice value of a large store's compactions while no writer waits, so that requests get the processor
/// first.
const NICENESS: i32 = 10;
/// While a step lacks disk space, it is retried at this interval.
const ROOM_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct Compactor {
    pub tree: Tree,
    /// Held during a step. It is fair, so that a sweep and the thread take turns.
    turn: FairMutex<()>,
    state: Mutex<State>,
    wake: Condvar,
    /// The size and the runs of level 0 while there is debt, without the tables of the current step.
    waiting_bytes: AtomicU64,
    waiting_runs: AtomicU64,
    has_failed: AtomicBool,
}

struct State {
    planner: Planner,
    /// The size and the runs of level 0 that the current step has taken.
    taken: (u64, u64),
    /// The ranges of abandoned rows whose tables have yet to be dropped.
    abandoned: Vec<Range<Vec<u8>>>,
    /// The level that a sweep has reached, and the bytes that it has yet to move out of it.
    sweep: (usize, u64),
    /// Whether a step was left out, because the disk had no room for it.
    lacks_room: bool,
    has_news: bool,
    is_closing: bool,
}

impl Compactor {
    pub(crate) fn new(rows: Keyspace) -> Compactor {
        let tree = Tree::new(rows);
        let state = State {
            planner: Planner::new(tree.shape()),
            taken: (0, 0),
            abandoned: Vec::new(),
            sweep: (LAST, 0),
            lacks_room: false,
            has_news: true,
            is_closing: false,
        };
        Compactor {
            tree,
            turn: FairMutex::new(()),
            state: Mutex::new(state),
            wake: Condvar::new(),
            waiting_bytes: AtomicU64::new(0),
            waiting_runs: AtomicU64::new(0),
            has_failed: AtomicBool::new(false),
        }
    }

    /// Pays the debt until [`Compactor::close`] is called or a step fails.
    pub(crate) fn run(&self) {
        while self.wait_for_news() {
            if let Err(error) = self.catch_up() {
                tracing::error!(%error, "a compaction has failed");
                self.has_failed.store(true, Ordering::Relaxed);
                return;
            }
        }
    }

    fn wait_for_news(&self) -> bool {
        let mut state = self.state.lock();
        if std::mem::take(&mut state.lacks_room) {
            state.planner.retry_all();
            self.wake.wait_while_for(
                &mut state,
                |state| !state.has_news && !state.is_closing,
                ROOM_POLL_INTERVAL,
            );
        } else {
            self.wake.wait_while(&mut state, |state| !state.has_news && !state.is_closing);
        }
        state.has_news = false;
        !state.is_closing
    }

    /// Tells the thread and the writers that the levels have changed.
    pub(crate) fn notify(&self) {
        self.update(|state| state.has_news = true);
    }

    pub(crate) fn close(&self) {
        self.update(|state| state.is_closing = true);
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.lock();
        change(&mut state);
        let shape = self.tree.shape();
        let (bytes, runs) = state.planner.next_level(&shape).map_or((0, 0), |_| (shape.bytes[0], shape.runs));
        self.waiting_bytes.store(bytes.saturating_sub(state.taken.0), Ordering::Relaxed);
        self.waiting_runs.store(runs.saturating_sub(state.taken.1), Ordering::Relaxed);
        self.wake.notify_one();
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    pub(crate) fn debt_bytes(&self) -> u64 {
        self.state.lock().planner.debt_bytes(&self.tree.shape())
    }

    /// Implements [`crate::engine::Engine::pressure`].
    pub(crate) fn pressure(&self, memory_bytes: u64) -> f64 {
        let runs = self.waiting_runs.load(Ordering::Relaxed);
        if runs == 0 {
            return 0.0;
        }
        let bytes = self.waiting_bytes.load(Ordering::Relaxed) + memory_bytes;
        pressure_between(bytes, scaled(WAITING_BYTES.start), scaled(WAITING_BYTES.end)).max(pressure_between(
            runs,
            WAITING_RUNS.start,
            WAITING_RUNS.end,
        ))
    }

    /// Makes steps until no debt is left, or the disk has no room for the next one.
    pub(crate) fn catch_up(&self) -> fjall::Result<()> {
        loop {
            let _turn = self.turn.lock();
            self.drop_abandoned()?;
            let next_level = || {
                let state = self.state.lock();
                state.planner.next_level(&self.tree.shape()).filter(|_| !state.is_closing)
            };
            let Some(level) = next_level() else { return Ok(()) };
            if !self.step(level, false, self.pressure(scaled(GENERATION_MAX_BYTES)) > 0.0)?
                && next_level() == Some(level)
            {
                return Ok(());
            }
        }
    }

    /// Moves rows of `level` downwards, and returns whether that was possible. The caller has the turn.
    fn step(&self, level: usize, wants_all: bool, is_awaited: bool) -> fjall::Result<bool> {
        let (shape, version, started) = (self.tree.shape(), self.tree.tables().version, Instant::now());
        let (steps, mut has_changed) = (self.state.lock().planner.steps(&shape, level, wants_all), false);
        for step in steps {
            if self
                .tree
                .free_bytes()
                .is_ok_and(|free_bytes| free_bytes < step.room_bytes + MANIFEST_ROOM_BYTES)
            {
                self.state.lock().lacks_room = true;
                continue;
            }
            self.update(|state| state.taken = if level == 0 { (shape.bytes[0], shape.runs) } else { (0, 0) });
            self.on_thread(is_awaited, |rows| rows.tree.compact(step.strategy, SeqNo::MAX))?;
            has_changed = self.tree.tables().version != version;
            if has_changed {
                break;
            }
        }
        self.update(|state| {
            state.taken = (0, 0);
            state.planner.record(level, shape, has_changed);
        });
        tracing::debug!(level, ?shape, has_changed, took_ms = started.elapsed().as_millis(), "compacted");
        Ok(has_changed)
    }

    /// Runs a compaction on a new thread, because a thread that has lowered its priority cannot raise it.
    fn on_thread(
        &self,
        is_awaited: bool,
        compact: impl FnOnce(&Keyspace) -> lsm_tree::Result<()> + Send,
    ) -> fjall::Result<()> {
        let is_hurried = is_awaited || is_merged_at_once(self.tree.shape().total_bytes());
        let run = || {
            if !is_hurried && let Err(error) = rustix::process::nice(NICENESS) {
                tracing::debug!(%error, "cannot lower the priority of compaction");
            }
            Ok(self.tree.change(compact)?)
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().name("state-merge".into()).spawn_scoped(scope, run)?;
            thread.join().unwrap_or(Err(fjall::Error::Poisoned))
        })
    }

    /// Takes the turn, unless a large store is in a step, which may last for many seconds.
    fn turn_if_soon(&self) -> Option<FairMutexGuard<'_, ()>> {
        if is_merged_at_once(self.tree.shape().total_bytes()) {
            Some(self.turn.lock())
        } else {
            self.turn.try_lock()
        }
    }

    /// Drops the tables that lie within `range`: at once, or after the current step.
    pub(crate) fn forget(&self, range: Range<Vec<u8>>) -> fjall::Result<()> {
        self.state.lock().abandoned.push(range);
        let dropped = self.turn_if_soon().map_or(Ok(()), |_turn| self.drop_abandoned());
        self.notify();
        dropped
    }

    fn drop_abandoned(&self) -> fjall::Result<()> {
        let abandoned = std::mem::take(&mut self.state.lock().abandoned);
        abandoned.into_iter().try_for_each(|range| {
            self.on_thread(true, |rows| rows.tree.drop_range(range)).inspect(|()| self.notify())
        })
    }

    /// Compacts a small store completely. In a large store, begins a sweep.
    pub(crate) fn merge(&self, is_awaited: bool) -> fjall::Result<()> {
        if !is_merged_at_once(self.tree.shape().total_bytes()) {
            self.state.lock().sweep = (0, 1);
            return self.sweep(is_awaited);
        }
        let _turn = self.turn.lock();
        self.on_thread(is_awaited, |rows| rows.tree.major_compact(scaled(TABLE_MIN_BYTES), SeqNo::MAX))?;
        self.update(|state| state.sweep = (LAST, 0));
        self.remove_obsolete_files()
    }

    pub(crate) fn is_sweeping(&self) -> bool {
        self.state.lock().sweep.0 < LAST
    }

    /// Makes the next steps of a sweep. It moves as much out of a level as it finds there, so it ends even
    /// while rows are added.
    pub(crate) fn sweep(&self, is_awaited: bool) -> fjall::Result<()> {
        let (mut level, mut left_bytes) = self.state.lock().sweep;
        let mut steps = 0;
        while level < LAST && steps < SWEEP_STEPS {
            let _turn = self.turn.lock();
            let before = self.tree.shape().bytes[level];
            let has_changed = before > 0 && self.step(level, true, is_awaited)?;
            let after = self.tree.shape().bytes;
            steps += usize::from(has_changed);
            left_bytes = left_bytes.saturating_sub(before.saturating_sub(after[level]).max(1));
            if !has_changed || left_bytes == 0 {
                (level, left_bytes) = (level + 1, after[level + 1]);
            }
        }
        self.state.lock().sweep = (level, left_bytes);
        self.notify();
        let _turn = self.turn.lock();
        self.remove_obsolete_files()
    }

    /// Removes obsolete files, unless a step is under way, which will do so.
    pub(crate) fn release(&self) -> fjall::Result<()> {
        self.turn_if_soon().map_or(Ok(()), |_turn| self.remove_obsolete_files())
    }

    /// Runs an empty compaction. If every level has tables, the next ordinary one removes the files.
    fn remove_obsolete_files(&self) -> fjall::Result<()> {
        let shape = self.tree.shape();
        let Some(level) = (1..LAST).find(|level| shape.bytes[*level] == 0) else { return Ok(()) };
        let nothing = Arc::new(PullDown(level as u8, level as u8));
        Ok(self.tree.change(|rows| rows.tree.compact(nothing, SeqNo::MAX))?)
    }
}
