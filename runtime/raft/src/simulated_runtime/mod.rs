//! Provides openraft's async runtime in a simulation. It is tokio with simulated tasks, and with random
//! numbers that are derived from the seed.

mod instant;

use std::time::Duration;

use dkc_platform::simulation::scope::SeededRuntime;
use dkc_platform::simulation::task;
use instant::HostInstant;
use openraft::{AsyncRuntime, Instant, OptionalSend};

fn time_until(deadline: HostInstant) -> Duration {
    deadline.saturating_duration_since(HostInstant::now())
}

#[derive(Debug)]
pub struct SimulatedRuntime;

impl AsyncRuntime for SimulatedRuntime {
    type JoinError = <SeededRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <SeededRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <SeededRuntime as AsyncRuntime>::Sleep;
    type Instant = HostInstant;
    type TimeoutError = <SeededRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <SeededRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <SeededRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <SeededRuntime as AsyncRuntime>::Mpsc;
    type Watch = <SeededRuntime as AsyncRuntime>::Watch;
    type Oneshot = <SeededRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <SeededRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        task::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        SeededRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        SeededRuntime::sleep(time_until(deadline))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        SeededRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        SeededRuntime::timeout(time_until(deadline), future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        SeededRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        SeededRuntime::thread_rng()
    }

    fn new(_: usize) -> Self {
        SimulatedRuntime
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, _: F) -> T {
        panic!("a simulated node never blocks on a future")
    }
}
