//! Wraps openraft's async runtime so that it waits longer for the reply to a heartbeat.
//!
//! openraft logs a warning for a heartbeat or a vote request that takes longer than its own short timeouts,
//! although it still uses the reply. With a long round trip, it would do so for every heartbeat. The only
//! other use of this timeout in openraft is its shutdown.

use std::marker::PhantomData;
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend};

/// How long the leader waits for the reply to a heartbeat or a small append. Large appends get extra time. It
/// is long because the reply waits for the follower's disk. A silent peer is detected sooner, by the
/// connection itself.
pub(crate) const APPEND_MAX: Duration = Duration::from_secs(5);

/// The runtime `R`, with every relative timeout raised to at least [`APPEND_MAX`], and with a cheaper watch
/// channel.
#[derive(Debug)]
pub struct LongTimeoutRuntime<R>(PhantomData<R>);

impl<R: AsyncRuntime> AsyncRuntime for LongTimeoutRuntime<R> {
    type JoinError = R::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = R::JoinHandle<T>;
    type Sleep = R::Sleep;
    type Instant = R::Instant;
    type TimeoutError = R::TimeoutError;
    type Timeout<T, F: Future<Output = T> + OptionalSend> = R::Timeout<T, F>;
    type ThreadLocalRng = R::ThreadLocalRng;
    type Mpsc = R::Mpsc;
    type Watch = crate::watch::LightWatch;
    type Oneshot = R::Oneshot;
    type Mutex<T: OptionalSend + 'static> = R::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // The wrapper also hides the future's type, so that the runtime's task code is compiled less often.
        R::spawn(dkc_platform::watchdog::Watched::new(future))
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
        LongTimeoutRuntime(PhantomData)
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, _: F) -> T {
        panic!("a node never blocks on a future")
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use openraft::impls::TokioRuntime;

    use super::*;

    #[tokio::test]
    async fn the_watch_channel_passes_the_tests_of_openraft() {
        type Suite = openraft_rt::testing::Suite<LongTimeoutRuntime<TokioRuntime>>;
        Suite::test_watch_init_value().await;
        Suite::test_watch_overwrite_init_value().await;
        Suite::test_watch_send_error_no_receiver().await;
        Suite::test_watch_send_if_modified().await;
        Suite::test_watch_wait_until_ge().await;
        Suite::test_watch_wait_until().await;
        Suite::test_watch_changed_marks_as_seen().await;
        Suite::test_watch_borrow_and_update_marks_seen().await;
        Suite::test_watch_changed_returns_immediately_when_unseen().await;
        Suite::test_watch_changed_reports_final_value_before_close().await;
        Suite::test_watch_multiple_borrow_then_changed().await;
        Suite::test_watch_wait_loop_pattern().await;
        Suite::test_watch_multiple_receivers().await;
        Suite::test_watch_subscribe().await;
        Suite::test_watch_send_if_different().await;
        Suite::test_watch_send_if_greater().await;
    }
}
