//! Enforces the time limit of the running script, and records why the script was aborted.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use dkc_tablet::evaluation::ScriptAbort;

use crate::error::{Error, Result};

#[derive(Default)]
pub(crate) struct Watch {
    /// The deadline and the timeout of the running script.
    limit: Cell<Option<(Instant, Duration)>>,
    aborted: RefCell<Option<ScriptAbort>>,
}

impl Watch {
    pub(crate) fn start(&self, timeout: Duration) {
        self.limit.set(Instant::now().checked_add(timeout).map(|deadline| (deadline, timeout)));
    }

    /// Returns the reason if the script was aborted.
    pub(crate) fn stop(&self) -> Option<ScriptAbort> {
        self.limit.set(None);
        self.aborted.take()
    }

    /// Fails if the script has timed out or was aborted. Every later call fails too, so `pcall` cannot hide
    /// the abort.
    pub(crate) fn check(&self) -> Result<()> {
        match self.limit.get() {
            _ if self.aborted.borrow().is_some() => Err(Error::Aborted),
            Some((deadline, timeout)) if Instant::now() > deadline => Err(self.abort(too_slow(timeout))),
            _ => Ok(()),
        }
    }

    /// Marks the script as aborted, and returns an error that unwinds it. The first reason is kept.
    pub(crate) fn abort(&self, reason: ScriptAbort) -> Error {
        self.aborted.borrow_mut().get_or_insert(reason);
        Error::Aborted
    }

    pub(crate) fn abort_for_panic(&self) -> Error {
        self.abort(ScriptAbort::because("met an internal error"))
    }
}

/// Returns the error for a script that has exceeded its timeout.
pub fn too_slow(timeout: Duration) -> ScriptAbort {
    ScriptAbort::because(format_args!("ran for more than {} ms (script_timeout_ms)", timeout.as_millis()))
}
