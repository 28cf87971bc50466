//! Lets a rare event, such as `CLIENT KILL`, end a connection's work.
//!
//! `select!` would poll the event twice for each request, and each poll takes a lock.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// The event's own waker.
struct Signal {
    is_woken: AtomicBool,
    task: Waker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.task.wake_by_ref();
    }
}

/// Returns the output of the future that completes first. `event` has priority, but after its first poll it
/// is polled only when it has woken the task.
pub(super) fn interruptible<T>(
    mut work: Pin<&mut impl Future<Output = T>>,
    mut event: Pin<&mut impl Future<Output = T>>,
) -> impl Future<Output = T> {
    let mut signal: Option<Arc<Signal>> = None;
    poll_fn(move |context| {
        let is_quiet = signal.as_ref().is_some_and(|signal| {
            !signal.is_woken.load(Ordering::Acquire) && signal.task.will_wake(context.waker())
        });
        if !is_quiet {
            let new = Signal { is_woken: AtomicBool::new(false), task: context.waker().clone() };
            let waker = Waker::from(signal.insert(Arc::new(new)).clone());
            if let ready @ Poll::Ready(_) = event.as_mut().poll(&mut Context::from_waker(&waker)) {
                return ready;
            }
        }
        work.as_mut().poll(context)
    })
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn an_event_is_polled_only_at_the_start_and_when_it_occurs() {
        let task = tokio::spawn(async {
            let ((sender, mut receiver), mut polls) = (tokio::sync::oneshot::channel(), 0);
            let work = async {
                for _ in 0..10 {
                    tokio::task::yield_now().await;
                }
                sender.send(()).unwrap();
                std::future::pending().await
            };
            let event = poll_fn(|context| {
                polls += 1;
                receiver.poll_unpin(context).map(|_| polls)
            });
            interruptible(pin!(work), pin!(event)).await
        });
        assert_eq!(task.await.unwrap(), 2);
    }
}
