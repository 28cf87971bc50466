//! The runtime that openraft is given: one that waits longer for the answer to a heartbeat.
//!
//! openraft gives a heartbeat up after one interval, and then its answer does not count for the leader's
//! lease: with servers that are farther apart than that, or with a follower whose disk is slow, no read would
//! ever be answered. Nothing else in it goes by this timeout but a shutdown.

use std::marker::PhantomData;
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend};

/// Timeout of an append, a heartbeat among them, which waits for the follower's disk; the connection itself
/// detects a silent peer earlier.
pub const APPEND_MAX: Duration = Duration::from_secs(5);

/// `R`, with patience.
#[derive(Debug)]
pub struct Patient<R>(PhantomData<R>);

impl<R: AsyncRuntime> AsyncRuntime for Patient<R> {
    type JoinError = R::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = R::JoinHandle<T>;
    type Sleep = R::Sleep;
    type Instant = R::Instant;
    type TimeoutError = R::TimeoutError;
    type Timeout<T, F: Future<Output = T> + OptionalSend> = R::Timeout<T, F>;
    type ThreadLocalRng = R::ThreadLocalRng;
    type Mpsc = R::Mpsc;
    type Watch = R::Watch;
    type Oneshot = R::Oneshot;
    type Mutex<T: OptionalSend + 'static> = R::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        R::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        R::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        R::sleep_until(deadline)
    }

    fn timeout<T, F: Future<Output = T> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<T, F> {
        R::timeout(duration.max(APPEND_MAX), future)
    }

    fn timeout_at<T, F: Future<Output = T> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<T, F> {
        R::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        R::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        R::thread_rng()
    }

    fn new(_: usize) -> Self {
        Patient(PhantomData)
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, _: F) -> T {
        panic!("a node never blocks on a future")
    }
}
