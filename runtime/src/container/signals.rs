//! Receives SIGTERM and SIGINT from the start of a command.
//!
//! The kernel discards a signal for process 1 unless it has a handler, and the start can block for long: on
//! the token, on the volume or on the cluster. So a thread of its own listens from the beginning.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

use crate::cli::Failure;
use crate::start::next_signal;

#[derive(Default)]
pub(crate) struct Signals {
    is_deferred: AtomicBool,
    received: Notify,
}

impl Signals {
    /// Starts to listen. Until [`Signals::defer`] is called, a signal ends the process at once, so everything
    /// that is written before then must survive a crash.
    pub(crate) fn listen() -> Result<Arc<Signals>, Failure> {
        let failed =
            |error: std::io::Error| Failure::new(format!("cannot start the thread for signals: {error}"));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let mut signal = {
            let _context = runtime.enter();
            next_signal()
        };
        let signals = Arc::new(Signals::default());
        let shared = signals.clone();
        let listening = async move {
            loop {
                signal.await;
                signal = next_signal();
                shared.handle();
            }
        };
        let thread = std::thread::Builder::new().name("signals".into());
        thread.spawn(move || runtime.block_on(listening)).map_err(failed)?;
        Ok(signals)
    }

    fn handle(&self) {
        if !self.is_deferred.load(Ordering::SeqCst) {
            let _ = writeln!(std::io::stderr(), "stopped by a signal while starting");
            std::process::exit(0);
        }
        self.received.notify_one();
    }

    /// Passes the signals to [`Signals::next`] from now on. Call it before a node starts.
    pub(crate) fn defer(&self) {
        self.is_deferred.store(true, Ordering::SeqCst);
    }

    /// Waits for a signal. Returns at once if a signal has arrived since the previous call.
    pub(crate) async fn next(&self) {
        self.received.notified().await;
    }
}
