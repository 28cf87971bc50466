//! Long work and long waits inside a task. A server on two cores has one thread for all its tasks, heartbeats
//! and votes among them; handing every piece of work to another thread would cost more than most of them
//! take. So work begins where it is, and the other tasks move to a new thread once it turns out to be long.

use std::time::Duration;

use parking_lot::{MutexGuard, RwLockReadGuard, RwLockWriteGuard};
use tokio::runtime::{Handle, RuntimeFlavor};

/// For so long a task may keep the others waiting: a hundred times what it costs to move them.
pub const SHORT: Duration = Duration::from_millis(5);
/// For a new thread to run the other tasks; only a machine that is overloaded needs more than microseconds.
const TAKE_OVER_MAX: Duration = Duration::from_millis(100);

/// Not in a simulation, whose time stands still while a task runs.
pub fn has_threads() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Runs what is known to block.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    if has_threads() { tokio::task::block_in_place(work) } else { work() }
}

/// From now until its next `await` this task has its thread to itself: tokio leaves the other tasks with the
/// thread that has begun to run them.
pub fn leave_runtime() {
    if !has_threads() {
        return;
    }
    tokio::task::block_in_place(|| {
        let (runs, has_run) = std::sync::mpsc::channel();
        crate::task::spawn(async move { runs.send(()) });
        let _ = has_run.recv_timeout(TAKE_OVER_MAX);
    });
}

/// A lock that may be held during long work: a task that waits for it holds up no other.
#[derive(Default)]
pub struct LongMutex<T>(parking_lot::Mutex<T>);

impl<T> LongMutex<T> {
    pub fn new(value: T) -> Self {
        LongMutex(parking_lot::Mutex::new(value))
    }

    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.try_lock_for(SHORT).unwrap_or_else(|| in_place(|| self.0.lock()))
    }
}

/// As `LongMutex`.
pub struct LongRwLock<T>(parking_lot::RwLock<T>);

impl<T> LongRwLock<T> {
    pub fn new(value: T) -> Self {
        LongRwLock(parking_lot::RwLock::new(value))
    }

    /// `None` if that takes long.
    pub fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        self.0.try_read_for(SHORT)
    }

    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.try_read().unwrap_or_else(|| in_place(|| self.0.read()))
    }

    pub fn read_recursive(&self) -> RwLockReadGuard<'_, T> {
        self.0.try_read_recursive_for(SHORT).unwrap_or_else(|| in_place(|| self.0.read_recursive()))
    }

    pub fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.0.try_write_for(SHORT).unwrap_or_else(|| in_place(|| self.0.write()))
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use std::sync::{Arc, mpsc};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_go_on_beside_one_that_has_left_and_one_that_waits_for_it() {
        let lock = Arc::new(LongRwLock::new(0));
        let long = tokio::spawn(async move {
            let (mut held, other) = (lock.write(), lock.clone());
            // Again, for a machine so busy that no thread took over in time.
            (0..50).for_each(|_| leave_runtime());
            let (tell, told) = mpsc::channel();
            let waiting = tokio::spawn(async move {
                tokio::spawn(async move { tell.send(7) });
                *other.read()
            });
            *held = told.recv_timeout(Duration::from_secs(60)).expect("a third task runs");
            Some(waiting)
        });
        assert_eq!(long.await.unwrap().unwrap().await.unwrap(), 7);
    }
}
