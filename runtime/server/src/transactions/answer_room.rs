//! Bounds the memory of the answers that a coordinator collects from other tablets.
//!
//! A transaction first asks only for small answers. If a tablet reports a large one, the transaction reserves
//! memory while it holds no locks, and starts again.

use std::sync::{Arc, OnceLock};

use dkc_kv::Operations;
use dkc_router::Call;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

/// The memory for the large answers of all transactions of a server.
pub(crate) const LARGE_ANSWERS_MAX_BYTES: usize = 64 * 1024 * 1024;

/// One transaction's share of that memory.
pub(crate) struct AnswerMemory {
    shared: Arc<Semaphore>,
    reserved: OnceLock<OwnedSemaphorePermit>,
}

impl AnswerMemory {
    pub(crate) fn new(shared: Arc<Semaphore>) -> AnswerMemory {
        AnswerMemory { shared, reserved: OnceLock::new() }
    }

    pub(crate) fn is_reserved(&self) -> bool {
        self.reserved.get().is_some()
    }

    /// Returns the call that sends a step.
    pub(crate) fn call(&self, step: Operations) -> Call {
        Call { reply_is_bounded: self.reserved.get().is_none(), ..step.into_command().into() }
    }

    /// Reserves memory for an estimated size of all answers, unless `until` comes first.
    pub(crate) async fn reserve(&self, bytes: usize, until: Instant) {
        let reserving = self.shared.clone().acquire_many_owned(bytes.min(LARGE_ANSWERS_MAX_BYTES) as u32);
        if let Ok(Ok(permit)) = timeout_at(until, reserving).await {
            self.reserved.get_or_init(|| permit);
        }
    }
}
