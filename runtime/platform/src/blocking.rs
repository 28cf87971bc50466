//! Lets a task do long work, or wait for a lock, without stalling other tasks.
//!
//! A server with two cores runs all its tasks on one thread, including heartbeats and votes. Handing every
//! piece of work to another thread would usually cost more than the work itself. So work starts on the
//! current thread, and the other tasks move to a new thread only when it turns out to be long.

use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::pin::pin;
use std::time::{Duration, Instant};

use parking_lot::{FairMutex, FairMutexGuard, RwLockReadGuard, RwLockWriteGuard};
use tokio::runtime::{Handle, RuntimeFlavor};

/// The longest time for which a task may block the others. It is about a hundred times the cost of moving
/// them to another thread.
pub const SHORT: Duration = Duration::from_millis(5);
/// The longest wait for a new thread to take over the other tasks. Only an overloaded machine needs more than
/// microseconds.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_millis(100);
/// A larger message can have so many elements that decoding, copying or freeing them is long work.
const SHORT_MESSAGE_MAX_BYTES: usize = 1 << 20;
/// Freeing more separately allocated elements than this is long work.
const SHORT_DROP_MAX_ELEMENTS: usize = 4096;
/// A [`TimeSlice`] reads the clock once for this many steps.
const STEPS_PER_CLOCK_READ: usize = 8;

/// Returns whether the caller runs on a multi-threaded runtime. This is false in a simulation, where no time
/// passes while a task runs.
pub fn has_threads() -> bool {
    Handle::try_current().is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::MultiThread)
}

/// Returns the number of threads that run the tasks of the caller's runtime.
pub fn worker_count() -> usize {
    Handle::try_current().map_or(1, |runtime| runtime.metrics().num_workers())
}

/// Frees a collection with this many elements. If that is long work, another thread does it.
pub fn free(elements: usize, collection: impl Send + 'static) {
    if elements > SHORT_DROP_MAX_ELEMENTS && has_threads() {
        crate::task::spawn_blocking(move || drop(collection));
    }
}

/// Runs blocking work on this thread, and lets the runtime move the other tasks to another thread.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    crate::watchdog::end_poll();
    if has_threads() { tokio::task::block_in_place(work) } else { work() }
}

/// Gives the calling task this thread to itself until its next `await`. It waits until another thread has
/// started to run the other tasks, because tokio then leaves them there.
pub fn leave_runtime() {
    if !has_threads() {
        return;
    }
    in_place(|| {
        let (runs, has_run) = std::sync::mpsc::channel();
        crate::task::spawn(async move { runs.send(()) });
        let _ = has_run.recv_timeout(TAKE_OVER_TIMEOUT);
    });
}

/// Calls [`leave_runtime`] if a message of this size may take long to handle.
pub fn leave_runtime_if_large(message_bytes: usize) {
    if message_bytes > SHORT_MESSAGE_MAX_BYTES {
        leave_runtime();
    }
}

/// Runs a future that handles a message, and calls [`leave_runtime_if_large`] before each of its steps.
pub async fn run_off_runtime_if_large<F: Future>(
    message_bytes: usize,
    work: impl FnOnce() -> F,
) -> F::Output {
    // A future that was passed by value would take its space twice.
    let mut work = pin!(work());
    poll_fn(|context| {
        leave_runtime_if_large(message_bytes);
        work.as_mut().poll(context)
    })
    .await
}

/// Lets other tasks run between short steps that would together block them for much longer than [`SHORT`].
/// Pauses between the steps count too, which at worst causes a needless yield.
#[derive(Default)]
pub struct TimeSlice {
    started: Option<Instant>,
    steps: usize,
}

impl TimeSlice {
    /// Counts a step, and yields if the slice is used up.
    pub async fn step(&mut self) {
        self.steps = (self.steps + 1) % STEPS_PER_CLOCK_READ;
        if self.steps == 0 && has_threads() && self.started.is_none_or(|at| at.elapsed() > SHORT) {
            tokio::task::yield_now().await;
            self.started = Some(Instant::now());
        }
    }
}

/// A mutex that may be held during long work. A task that waits for longer than [`SHORT`] moves the other
/// tasks off its thread. It is fair, so that a series of long steps cannot keep a waiter out.
#[derive(Default)]
pub struct LongMutex<T>(FairMutex<T>);

impl<T> LongMutex<T> {
    pub fn new(value: T) -> Self {
        LongMutex(FairMutex::new(value))
    }

    pub fn lock(&self) -> FairMutexGuard<'_, T> {
        self.0.try_lock_for(SHORT).unwrap_or_else(|| in_place(|| self.0.lock()))
    }
}

/// A read-write lock that waits in the same way as [`LongMutex`].
pub struct LongRwLock<T>(parking_lot::RwLock<T>);

impl<T> LongRwLock<T> {
    pub fn new(value: T) -> Self {
        LongRwLock(parking_lot::RwLock::new(value))
    }

    /// Takes a read lock, or returns `None` if that takes longer than [`SHORT`].
    pub fn try_read(&self) -> Option<RwLockReadGuard<'_, T>> {
        self.0.try_read_for(SHORT)
    }

    /// Takes a read lock, or returns `None` without waiting.
    pub fn read_if_free(&self) -> Option<RwLockReadGuard<'_, T>> {
        self.0.try_read()
    }

    pub fn read(&self) -> RwLockReadGuard<'_, T> {
        self.try_read().unwrap_or_else(|| in_place(|| self.0.read()))
    }

    pub fn write(&self) -> LongWriteGuard<'_, T> {
        LongWriteGuard(Some(self.0.try_write_for(SHORT).unwrap_or_else(|| in_place(|| self.0.write()))))
    }
}

/// A write lock that passes to a waiting thread when it is dropped. With the usual guard, a thread that
/// writes in a loop would take the lock again before a waiter has woken up.
pub struct LongWriteGuard<'a, T>(Option<RwLockWriteGuard<'a, T>>);

impl<T> Deref for LongWriteGuard<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only the drop takes the guard")
    }
}

impl<T> DerefMut for LongWriteGuard<'_, T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("only the drop takes the guard")
    }
}

impl<T> Drop for LongWriteGuard<'_, T> {
    fn drop(&mut self) {
        if let Some(guard) = self.0.take() {
            RwLockWriteGuard::unlock_fair(guard);
        }
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use std::sync::{Arc, mpsc};
    use std::task::{Context, Waker};

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_a_large_collection_is_freed_by_another_thread() {
        struct Collection(mpsc::Sender<std::thread::ThreadId>);
        impl Drop for Collection {
            fn drop(&mut self) {
                self.0.send(std::thread::current().id()).unwrap();
            }
        }
        let (sender, freed_by) = mpsc::channel();
        for (elements, is_here) in [(SHORT_DROP_MAX_ELEMENTS, true), (SHORT_DROP_MAX_ELEMENTS + 1, false)] {
            free(elements, Collection(sender.clone()));
            assert_eq!(freed_by.recv().unwrap() == std::thread::current().id(), is_here);
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn short_steps_yield_whenever_they_have_used_up_their_time_slice() {
        let (mut slice, mut context) = (TimeSlice::default(), Context::from_waker(Waker::noop()));
        let (past, future) = (Instant::now() - 2 * SHORT, Instant::now() + Duration::from_secs(3600));
        for (started, is_used_up) in [(past, true), (future, false), (past, true)] {
            slice.started = Some(started);
            let first_yield =
                (1..=STEPS_PER_CLOCK_READ).find(|_| pin!(slice.step()).poll(&mut context).is_pending());
            assert_eq!(first_yield, is_used_up.then_some(STEPS_PER_CLOCK_READ));
        }
        for _ in 0..STEPS_PER_CLOCK_READ {
            slice.step().await;
        }
        assert!(slice.started > Some(past), "a new slice starts after the yield");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn work_on_a_large_message_does_not_block_other_tasks_even_after_it_yields() {
        let work = || async {
            // Repeat, in case the machine is so busy that no thread took over in time.
            for _ in 0..50 {
                tokio::task::yield_now().await;
                let (sender, receiver) = mpsc::channel();
                tokio::spawn(async move { sender.send(()) });
                if receiver.recv_timeout(Duration::from_secs(1)).is_ok() {
                    return true;
                }
            }
            false
        };
        assert!(tokio::spawn(run_off_runtime_if_large(SHORT_MESSAGE_MAX_BYTES + 1, work)).await.unwrap());
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_long_lock_holder_and_its_waiter_do_not_block_other_tasks() {
        let lock = Arc::new(LongRwLock::new(0));
        let long = tokio::spawn(async move {
            let (mut held, other) = (lock.write(), lock.clone());
            // Repeat, in case the machine is so busy that no thread took over in time.
            (0..50).for_each(|_| leave_runtime());
            let (sender, receiver) = mpsc::channel();
            let waiting = tokio::spawn(async move {
                tokio::spawn(async move { sender.send(7) });
                *other.read()
            });
            *held = receiver.recv_timeout(Duration::from_secs(60)).expect("a third task runs");
            Some(waiting)
        });
        assert_eq!(long.await.unwrap().unwrap().await.unwrap(), 7);
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod watchdog_tests {
    use crate::watchdog::{STALL_TICKS, TICK, inspect, stalls};

    async fn long_poll() {
        (0..=STALL_TICKS + 1).for_each(|_| inspect());
    }

    async fn short_polls() {
        for _ in 0..3 {
            (0..STALL_TICKS).for_each(|_| inspect());
            tokio::task::yield_now().await;
        }
    }

    async fn long_poll_off_the_runtime() {
        super::leave_runtime();
        long_poll().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn only_a_task_that_holds_a_worker_thread_is_named() {
        crate::task::spawn(long_poll()).await.unwrap();
        crate::task::spawn(short_polls()).await.unwrap();
        crate::task::spawn(long_poll_off_the_runtime()).await.unwrap();
        let mut own = stalls();
        own.retain(|task, _| task.starts_with(module_path!()));
        assert_eq!(own, [(format!("{}::long_poll", module_path!()), TICK * (STALL_TICKS + 1))].into());
    }
}
