//! Collects the replies to commands that were started together. Only the last reply wakes the caller, so a
//! whole pipeline costs one wake-up.
//!
//! *Invariant:* a value that `AdmitValue` rejects is dropped immediately, unless it may be the only copy of
//! data that a write removed. This limits the memory of replies that the caller has not consumed yet.

use std::future::{Future, poll_fn};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;

use dkc_kv::Reply;
use futures::task::AtomicWaker;
use parking_lot::Mutex;

use crate::RouteError;

/// Decides whether there is memory to keep the value in a reply until the caller consumes it. Called on the
/// task that reads the connection, so it must not wait.
pub trait AdmitValue: Send + Sync {
    fn admit(&self, bytes: usize) -> bool;
}

/// The result of one command.
pub type Outcome = Result<Reply, RouteError>;

pub(super) struct ReplyBatch {
    outcomes: Mutex<Vec<Option<Outcome>>>,
    remaining: AtomicUsize,
    waker: AtomicWaker,
    admit: Option<Arc<dyn AdmitValue>>,
}

impl ReplyBatch {
    pub(crate) fn new(size: usize, admit: Option<Arc<dyn AdmitValue>>) -> Arc<ReplyBatch> {
        let outcomes = Mutex::new((0..size).map(|_| None).collect());
        Arc::new(ReplyBatch { outcomes, remaining: AtomicUsize::new(size), waker: AtomicWaker::new(), admit })
    }

    /// Stores the outcome of the command at `index`, and wakes the caller if it was the last one. A reply
    /// whose value `admit` rejects becomes `RouteError::NoRoom`, unless `is_kept` is true.
    pub(crate) fn complete(&self, index: usize, mut outcome: Outcome, is_kept: bool) {
        let bytes = outcome.as_ref().map_or(0, Reply::value_bytes);
        if let Some(admit) = &self.admit
            && !admit.admit(bytes)
            && !is_kept
        {
            outcome = Err(RouteError::NoRoom { bytes });
        }
        self.outcomes.lock()[index] = Some(outcome);
        if self.remaining.fetch_sub(1, Ordering::AcqRel) == 1 {
            self.waker.wake();
        }
    }
}

/// Waits until all commands of the batch are complete, and returns their outcomes in order.
pub(super) fn all_done(batch: Arc<ReplyBatch>) -> impl Future<Output = Vec<Outcome>> {
    poll_fn(move |context| {
        batch.waker.register(context.waker());
        if batch.remaining.load(Ordering::Acquire) > 0 {
            return Poll::Pending;
        }
        let outcomes = std::mem::take(&mut *batch.outcomes.lock());
        Poll::Ready(
            outcomes.into_iter().map(|outcome| outcome.expect("every operation completes once")).collect(),
        )
    })
}
