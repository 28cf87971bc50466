//! Accepts connections for every listener of the daemon and the shell.

use std::io;
use std::time::Duration;

use tokio::time::Instant;

use crate::worker;

/// The usual pause after a failed `accept`, so that the loop does not spin when file descriptors run out.
pub const PAUSE: Duration = Duration::from_millis(100);

/// Retries the failed `accept` calls of one listener.
pub struct Acceptor {
    listener: &'static str,
    pause: Duration,
    paused_until: Option<Instant>,
}

impl Acceptor {
    /// After each failure, the acceptor logs the name `listener` and waits for `pause`.
    pub fn new(listener: &'static str, pause: Duration) -> Acceptor {
        Acceptor { listener, pause, paused_until: None }
    }

    /// Calls `accept` until it returns a connection. Dropping the future loses no connection, and the next
    /// call continues an unfinished pause.
    pub async fn next<T, F: Future<Output = io::Result<T>>>(&mut self, mut accept: impl FnMut() -> F) -> T {
        let listener = self.listener;
        loop {
            if let Some(until) = self.paused_until {
                tokio::time::sleep_until(until).await;
                self.paused_until = None;
            }
            match worker::idle(accept()).await {
                Ok(connection) => return connection,
                Err(error) => worker::failed!(warn, %error, "{listener} accept failed"),
            }
            self.paused_until = Some(Instant::now() + self.pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worker::Workers;

    #[tokio::test(start_paused = true)]
    async fn failed_accept_is_recorded_and_retried() {
        let workers = Workers::default();
        let mut outcomes = [Err(io::Error::other("no descriptors")), Ok(7)].into_iter();
        let mut acceptor = Acceptor::new("test port", PAUSE);
        let accepting = acceptor.next(|| std::future::ready(outcomes.next().unwrap()));
        assert_eq!(workers.register("port", accepting).await, 7);
        let error = workers.statuses().remove(0).last_error;
        assert_eq!(error.as_deref(), Some("test port accept failed: no descriptors"));
    }

    #[tokio::test(start_paused = true)]
    async fn the_pause_after_a_failed_accept_continues_after_a_cancelled_call() {
        let (mut acceptor, started) = (Acceptor::new("test port", PAUSE), Instant::now());
        let failing = acceptor.next(|| std::future::ready(Err::<(), _>(io::Error::other("no descriptors"))));
        assert!(tokio::time::timeout(PAUSE / 2, failing).await.is_err());
        acceptor.next(|| std::future::ready(Ok(()))).await;
        assert!(started.elapsed() >= PAUSE);
    }
}
