//! Connects an operator's shell to a Redis pair through the control socket, so that the shell sees what the
//! pair's applications see.
//!
//! The control socket has only requests and replies. Each *console* therefore keeps an in-memory connection
//! to the pair between requests, for as long as the last request asked. That time is short for a blocking
//! command, so that the console of a killed shell does not take an element from a queue.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::control::{Blob, ControlReply};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

use crate::connection::ClientStream;

const CONSOLES_MAX: usize = 32;
const KEEP_OPEN_MAX: Duration = Duration::from_secs(600);
/// How long a request waits for output.
const OUTPUT_WAIT: Duration = Duration::from_secs(1);
/// How long the pair may take to read the input.
const INPUT_WAIT: Duration = Duration::from_secs(10);
/// The most bytes in one reply.
const OUTPUT_MAX_BYTES: usize = 1024 * 1024;

/// A function that serves one connection of a pair, as a client that has logged in.
pub(super) type ConsoleHandler = Arc<dyn Fn(ClientStream) -> BoxFuture<'static, ()> + Send + Sync>;

/// The open consoles of a slave, by id.
#[derive(Default)]
pub(super) struct Consoles(Arc<Mutex<HashMap<u64, Arc<Console>>>>);

struct Console {
    stream: tokio::sync::Mutex<DuplexStream>,
    /// The time at which the console closes.
    until: watch::Sender<Instant>,
}

impl Consoles {
    /// Answers [`dkc_cluster::control::ControlRequest::Console`]. `handler` is `None` if the console must
    /// not be opened.
    pub(crate) async fn exchange(
        &self,
        id: u64,
        handler: Option<ConsoleHandler>,
        input: &Blob,
        keep: Duration,
    ) -> Result<ControlReply, String> {
        let input = input.to_bytes().map_err(|error| error.to_string())?;
        if keep.is_zero() {
            self.0.lock().remove(&id);
            return Ok(ControlReply::Console(None));
        }
        let console = self.find_or_open(id, handler)?;
        let mut stream = console.stream.lock().await;
        let mut output = Vec::with_capacity(OUTPUT_MAX_BYTES);
        // A pair that closes the connection may have sent the reason first, so a failed write is ignored.
        let is_sent = timeout(INPUT_WAIT, stream.write_all(&input)).await.is_ok();
        if !is_sent || matches!(timeout(OUTPUT_WAIT, stream.read_buf(&mut output)).await, Ok(Ok(0) | Err(_)))
        {
            self.0.lock().remove(&id);
            return Ok(ControlReply::Console(None));
        }
        console.until.send_replace(Instant::now() + keep.min(KEEP_OPEN_MAX));
        Ok(ControlReply::Console(Some(Blob::compact(&output))))
    }

    /// Returns the console, which then stays open at least until the request has ended.
    fn find_or_open(&self, id: u64, handler: Option<ConsoleHandler>) -> Result<Arc<Console>, String> {
        let end_of_request = Instant::now() + INPUT_WAIT + 2 * OUTPUT_WAIT;
        let mut all = self.0.lock();
        if let Some(console) = all.get(&id) {
            console.until.send_replace(end_of_request);
            return Ok(console.clone());
        }
        let handler = handler.ok_or("the slave has no such connection or Redis pair")?;
        if all.len() >= CONSOLES_MAX {
            return Err(format!("the slave already has {CONSOLES_MAX} connections from shells"));
        }
        let (operator_end, connection_end) = tokio::io::duplex(OUTPUT_MAX_BYTES);
        let (until, deadline) = watch::channel(end_of_request);
        let console = Arc::new(Console { stream: operator_end.into(), until });
        all.insert(id, console.clone());
        let consoles = self.0.clone();
        tokio::spawn(async move {
            // The console outlives its connection, so that the shell can still read the last reply.
            let serving = async {
                handler(Box::new(connection_end)).await;
                std::future::pending().await
            };
            tokio::select! {
                () = serving => {}
                () = expire(&consoles, id, deadline) => {}
            }
        });
        Ok(console)
    }
}

/// Removes the console when its time has passed. Returns at once if it is removed earlier.
async fn expire(all: &Mutex<HashMap<u64, Arc<Console>>>, id: u64, mut until: watch::Receiver<Instant>) {
    loop {
        let deadline = *until.borrow_and_update();
        if let Ok(Err(_)) = timeout_at(deadline, until.changed()).await {
            return;
        }
        // A request extends the time under this lock, so it either finds the console gone or keeps it.
        let mut all = all.lock();
        if *until.borrow() <= Instant::now() {
            all.remove(&id);
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEEP: Duration = Duration::from_secs(3);

    /// Returns an entrance that echoes its input, and a value whose count shows the open connections.
    fn echo() -> (ConsoleHandler, Arc<()>) {
        let alive = Arc::new(());
        let counted = Arc::downgrade(&alive);
        let handler: ConsoleHandler = Arc::new(move |stream| {
            let held = counted.upgrade();
            Box::pin(async move {
                let (mut from, mut to) = tokio::io::split(stream);
                let _ = tokio::io::copy(&mut from, &mut to).await;
                drop(held);
            })
        });
        (handler, alive)
    }

    #[tokio::test(start_paused = true)]
    async fn a_console_stays_open_for_the_requested_time() {
        let (consoles, (handler, alive)) = (Consoles::default(), echo());
        let text = Blob::compact(b"ping");
        let echoed = Ok(ControlReply::Console(Some(text.clone())));
        assert_eq!(consoles.exchange(1, Some(handler), &text, KEEP).await, echoed);
        tokio::time::sleep(KEEP / 2).await;
        assert_eq!(consoles.exchange(1, None, &text, KEEP).await, echoed);
        assert_eq!(Arc::strong_count(&alive), 2);
        tokio::time::sleep(KEEP * 2).await;
        assert_eq!(Arc::strong_count(&alive), 1, "the connection has ended");
        assert!(consoles.exchange(1, None, &text, KEEP).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn consoles_are_limited_and_a_closed_one_frees_its_slot() {
        let (consoles, (handler, _)) = (Consoles::default(), echo());
        let request =
            async |id, keep| consoles.exchange(id, Some(handler.clone()), &Blob::compact(b"x"), keep).await;
        for id in 0..CONSOLES_MAX as u64 {
            assert!(request(id, KEEP).await.is_ok());
        }
        assert!(request(99, KEEP).await.is_err());
        assert_eq!(request(0, Duration::ZERO).await, Ok(ControlReply::Console(None)));
        assert!(request(99, KEEP).await.is_ok());
    }
}
