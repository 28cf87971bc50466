//! Wraps a tablet's rows for work that starts on a runtime thread (see [`dkc_platform::blocking`]). The work
//! counts as long once it has taken [`SHORT`], or when it needs the engine while the engine may be syncing
//! or the disk is slow.

use std::cell::Cell;
use std::time::Instant;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_platform::blocking::{SHORT, has_threads, leave_runtime};
use dkc_tablet::{Origin, Rows};

use crate::{SYSTEM_KIND, StorageError, TabletStore};

/// The number of rows that are read from memory between two checks of the clock.
const ROWS_PER_CLOCK_CHECK: u32 = 64;

/// The action to take when work turns out to be long.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LongWorkPolicy {
    /// Fail with [`StorageError::TooLong`], so that a task that has other work too can repeat the read on a
    /// blocking thread.
    GiveUp,
    /// Hand the runtime's other tasks to another thread, and continue on this one.
    LeaveRuntime,
    /// Continue, because the work already has a thread to itself.
    GoOn,
}

/// A view of a tablet's newest rows that applies a [`LongWorkPolicy`] action when reading takes too long.
pub struct TimedRows<'s> {
    store: &'s TabletStore,
    when_long: Cell<LongWorkPolicy>,
    started: Instant,
    rows: Cell<u32>,
}

impl<'s> TimedRows<'s> {
    pub fn new(store: &'s TabletStore, when_long: LongWorkPolicy) -> Self {
        TimedRows { store, when_long: Cell::new(when_long), started: Instant::now(), rows: Cell::new(0) }
    }

    fn before_row(&self) -> Result<(), StorageError> {
        self.rows.set(self.rows.get().wrapping_add(1));
        self.check(self.rows.get().is_multiple_of(ROWS_PER_CLOCK_CHECK) && self.started.elapsed() > SHORT)
    }

    fn before_engine(&self) -> Result<(), StorageError> {
        self.check(
            self.store.shared().engine.may_block()
                || self.store.is_disk_slow()
                || self.started.elapsed() > SHORT,
        )
    }

    fn check(&self, is_long: bool) -> Result<(), StorageError> {
        if is_long && has_threads() {
            match self.when_long.get() {
                LongWorkPolicy::GiveUp => return Err(StorageError::TooLong),
                LongWorkPolicy::LeaveRuntime => leave_runtime(),
                LongWorkPolicy::GoOn => {}
            }
            self.when_long.set(LongWorkPolicy::GoOn);
        }
        Ok(())
    }
}

impl Rows for TimedRows<'_> {
    type Error = StorageError;

    fn note_progress(&self) {
        // Only `GiveUp` fails, and no write uses it.
        let _ = self.before_row();
    }

    fn touch_keys(&self, keys: &[(&Namespace, &[u8])]) {
        self.store.touch_keys(keys);
    }

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.get_with_origin(row)?.map(|(value, _)| value))
    }

    fn get_with_origin(&self, row: &[u8]) -> Result<Option<(Bytes, Origin)>, StorageError> {
        self.before_row()?;
        self.store.get_with(row, || self.before_engine())
    }

    fn visit_row(&self, row: &[u8], visit: &mut dyn FnMut(&[u8])) -> Result<(), StorageError> {
        self.before_row()?;
        self.store.visit_with(row, visit, || self.before_engine())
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
        self.before_engine()?;
        let mut in_time = Ok(());
        self.store.scan_range(from, to, &mut |row, value| {
            in_time = self.before_row();
            in_time.is_ok() && visit(row, value)
        })?;
        in_time
    }
}
