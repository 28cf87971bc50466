//! Sends a run before the previous run of the same caller is answered, so that the leader can already work on
//! it (see [`dkc_cluster::wire::Chained`]).
//!
//! Only the first attempt is chained and names the previous run. All other attempts are *ordinary*: the
//! leader does not order them after the previous run. They therefore wait until the caller *releases* the
//! run.
//!
//! *Invariant (O1):* a run takes effect only after the previous run of its chain, or after its release.

use std::sync::Arc;

use dkc_kv::Command;

use crate::batch::{ReplyBatch, all_done};
use crate::in_flight::{Gate, InFlightCommand, SentFrame};
use crate::{AdmitValue, Outcome, Router};

/// A run that another can follow at once. Dropping it before its release ends its retries.
pub struct ChainedRun {
    batch: Arc<ReplyBatch>,
    gate: Arc<Gate>,
    /// The first attempt, unless the run could not be sent in one frame.
    frame: Option<SentFrame>,
}

impl Router {
    /// Starts writes like [`Router::execute_in_order`]. With `previous`, they are sent at once only if they
    /// can follow that run's frame, and otherwise after [`ChainedRun::release`].
    pub fn begin_chained(
        &self,
        writes: Vec<Command>,
        previous: Option<&ChainedRun>,
        admit: Option<Arc<dyn AdmitValue>>,
    ) -> ChainedRun {
        let (batch, gate) = (ReplyBatch::new(writes.len(), admit), Arc::new(Gate::new(previous.is_none())));
        self.count_commands(writes.iter());
        let head = InFlightCommand::new_run(&self.current(), writes, &batch).map(|head| head.behind(&gate));
        let frame = head.and_then(|head| match previous {
            None => head.send_chained(None),
            Some(ChainedRun { frame: Some(frame), gate, .. }) if !gate.was_retried() => {
                head.send_chained(Some(frame))
            }
            Some(_) => {
                head.send();
                None
            }
        });
        ChainedRun { batch, gate, frame }
    }
}

impl ChainedRun {
    /// Allows ordinary attempts. Call it once the previous run and any repetitions of its commands have
    /// ended.
    pub fn release(&self) {
        self.gate.open();
    }

    /// Returns whether the run has needed an ordinary attempt. No frame can follow it then.
    pub fn was_retried(&self) -> bool {
        self.gate.was_retried()
    }

    /// Waits for the outcomes of a released run. The future is cancel safe, and may complete only once.
    pub fn outcomes(&self) -> impl Future<Output = Vec<Outcome>> + use<> {
        all_done(self.batch.clone())
    }
}

impl Drop for ChainedRun {
    fn drop(&mut self) {
        self.gate.abandon();
    }
}
