//! Answers a multi-get without a command and a reply for each key, if no other request is being pipelined.
//! The keys stay in the request, and the values are copied from the servers' frames into the output.
//!
//! If any key has an unusual reply, the request joins an ordinary batch, which reads its keys again. Only
//! that path handles errors, retries and large values. If every server has answered the first attempt, the
//! batch gets a new deadline. Otherwise it has only the remaining time.

use tokio::time::Instant;

use super::Connection;
use crate::activity::AnsweredBatch;
use crate::output::SHARED_MIN_BYTES;
use crate::protocol::{MultiGet, Protocol, Request};
use crate::timeouts::WaitReason;

impl<P: Protocol> Connection<'_, P> {
    pub(super) fn may_get_directly(&self, request: &Request<P>) -> bool {
        P::is_multi_get(request)
            && self.failed_multi_get.is_none()
            && self.input.is_empty()
            && self.service.upstream.is_none()
            && self.service.read_cache().is_none()
            && self.window.has_seen_only_small_values()
    }

    /// Answers as many keys of the held request as a batch would take. The others stay held.
    pub(super) async fn get_directly(&mut self) {
        let Some(mut request) = self.held.take() else { return };
        self.note(WaitReason::NotWaiting);
        match self.try_multi_get(&request).await {
            Ok((_, true)) => return,
            Ok((count, false)) => drop(request.commands.nth(count - 1)),
            Err(since) => self.failed_multi_get = Some(since),
        }
        self.held = Some(request);
    }

    /// Returns the number of answered keys, and whether the request has no others. After a failure, it
    /// returns the time from which the deadline counts.
    async fn try_multi_get(&mut self, request: &Request<P>) -> Result<(usize, bool), Instant> {
        let started = Instant::now();
        let gets = P::multi_get(request, self.window.calls_max()).ok_or(started)?;
        let MultiGet { namespace, keys, is_last } = &gets;
        let answers =
            self.service.router.get_many(namespace, keys, self.share.clone(), started).ok_or(started)?.await;
        let records = answers
            .records(SHARED_MIN_BYTES)
            .ok_or_else(|| if answers.are_complete() { Instant::now() } else { started })?;
        self.service.traffic.latency.record(started.elapsed(), 1);
        self.protocol.answer_multi_get(&request.answer, &gets, &records, &mut self.output);
        let sizes: Vec<usize> =
            records.iter().map(|found| found.map_or(0, |record| record.value.len())).collect();
        self.window.learn_size(sizes.iter().copied().max().unwrap_or(0));
        let key_at = |at: usize| Some((*namespace, keys[at]));
        let answered = AnsweredBatch { key_at: &key_at, sizes: &sizes, started: started.into_std() };
        let mut requests = std::iter::once((self.protocol.name_of(&request.answer), 0..keys.len()));
        self.service.activity.record_batch(self.protocol.meter(), answered, &mut requests);
        Ok((keys.len(), *is_last))
    }
}
