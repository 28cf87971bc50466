//! Tries a batch on the applied state, to find out whether it changes nothing.

use dkc_platform::contain::catch;
use dkc_storage::{LongWorkPolicy, TimedRows};
use dkc_tablet::Batch;
use dkc_tablet::evaluation::UnloggedResult;

use super::Machine;

impl Machine {
    /// Returns whether the session has this write's outcome, or `None` while an entry is being applied.
    pub(crate) fn has_applied(&self, session: u64, sequence: u64) -> Option<bool> {
        Some(self.state.try_read()?.tablet()?.has_applied(session, sequence))
    }

    /// Returns the result of a batch that has no effect. Returns `None` if the batch has an effect, or if the
    /// trial would wait or has failed. The batch's entry then meets the same failure and reports it.
    pub(crate) fn result_without_effect(&self, batch: &Batch) -> Option<UnloggedResult> {
        let state = self.state.try_read()?;
        let (tablet, rows) = (state.tablet()?, TimedRows::new(&self.store, LongWorkPolicy::GiveUp));
        let outcomes = catch(|| tablet.outcomes_without_effect(&rows, batch)).ok()?.ok()??;
        Some(UnloggedResult { index: state.next_index(), outcomes })
    }
}
