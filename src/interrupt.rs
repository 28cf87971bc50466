//! Counts Ctrl-C presses and records SIGTERM, so that a command can decide when to stop.
//!
//! The first press asks the command to stop at its next safe point. The second press stops waiting for it.
//! SIGTERM counts as two presses, for the running command and all later ones, so it ends every prompt and
//! batch.
//!
//! *Invariant:* Ctrl-C interrupts only the running command. The count is reset when the next command begins.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use crate::errors::{CommandError, Exit};

/// The interrupt state, shared by the signal handler, the running command and the questions that it asks.
#[derive(Clone)]
pub struct Interrupt {
    count: watch::Sender<u32>,
    is_terminated: Arc<AtomicBool>,
}

impl Default for Interrupt {
    fn default() -> Self {
        Interrupt { count: watch::Sender::new(0), is_terminated: Arc::default() }
    }
}

impl Interrupt {
    /// Counts one Ctrl-C.
    pub fn press(&self) {
        self.count.send_modify(|count| *count += 1);
    }

    /// Records SIGTERM, which ends the whole session.
    pub fn terminate(&self) {
        self.is_terminated.store(true, Ordering::Relaxed);
        self.count.send_modify(|count| *count += 2);
    }

    pub(crate) fn is_terminated(&self) -> bool {
        self.is_terminated.load(Ordering::Relaxed)
    }

    /// Resets the count for a new command, unless SIGTERM was received.
    pub fn reset(&self) {
        if !self.is_terminated() {
            self.count.send_replace(0);
        }
    }

    pub fn count(&self) -> u32 {
        *self.count.borrow()
    }

    /// Returns whether the command should stop at its next safe point.
    pub fn is_requested(&self) -> bool {
        self.count() > 0
    }

    /// Waits until Ctrl-C has been pressed at least `times` times.
    pub(crate) async fn pressed(&self, times: u32) {
        let mut receiver = self.count.subscribe();
        // The sender lives in `self`, so waiting cannot fail.
        let _ = receiver.wait_for(|count| *count >= times).await;
    }

    /// Runs `work` until Ctrl-C. That is the normal end of a command that keeps watching, so the error is
    /// silent.
    pub(crate) async fn until_ctrl_c<T>(&self, work: impl Future<Output = T>) -> Result<T, CommandError> {
        tokio::select! {
            biased;
            () = self.pressed(1) => Err(CommandError::silent(Exit::Interrupted)),
            done = work => Ok(done),
        }
    }
}
