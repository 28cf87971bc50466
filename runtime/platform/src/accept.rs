//! Accepts connections for every listener of the daemon and the shell.

use std::io;
use std::time::Duration;

use crate::worker;

/// The usual pause after a failed `accept`, so that the loop does not spin when file descriptors run out.
pub const PAUSE: Duration = Duration::from_millis(100);

/// Calls `accept` until it returns a connection. After a failure, it logs `listener` and waits for `pause`.
/// Dropping the future loses no connection.
pub async fn next<T, F>(listener: &str, pause: Duration, mut accept: impl FnMut() -> F) -> T
where
    F: Future<Output = io::Result<T>>,
{
    loop {
        match worker::idle(accept()).await {
            Ok(connection) => return connection,
            Err(error) => worker::failed!(warn, %error, "{listener} accept failed"),
        }
        tokio::time::sleep(pause).await;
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
        let accepting = next("test port", PAUSE, || std::future::ready(outcomes.next().unwrap()));
        assert_eq!(workers.register("port", accepting).await, 7);
        let error = workers.statuses().remove(0).last_error;
        assert_eq!(error.as_deref(), Some("test port accept failed: no descriptors"));
    }
}
