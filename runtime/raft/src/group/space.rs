//! Refuses writes when disks are full or a quota is used up. [`dkc_services::space`] makes the decision.

use std::sync::atomic::Ordering;

use dkc_cluster::wire::{Answer, WriteId};
use dkc_kv::Write;
use dkc_kv::quota::DISKS_FULL;
use dkc_services::space::Verdict;
use dkc_tablet::evaluation::Shortage;

use super::Group;

/// Full disks refuse a larger part even if it only moves data, because the copy needs space first.
const MOVED_ON_FULL_DISK_MAX_BYTES: usize = 1024 * 1024;

/// Returns whether the write is a part of a request that needs no free space in one slot, such as `LMOVE`.
fn is_exempt(write: &Write) -> bool {
    matches!(write, Write::Operations(part) if part.check().is_some_and(|check| !check.needs_space))
}

impl Group {
    /// Returns a refusal if full disks leave too few voters to commit a write.
    pub fn disks_are_full(&self) -> Option<Answer> {
        let text = || format!("{DISKS_FULL}; even deletes need room, so free space on the servers' hosts");
        self.is_full.load(Ordering::Relaxed).then(|| Answer::Refused(text()))
    }

    /// Returns the answer for a write that lacks space, or `None` if the write may proceed. Also records the
    /// use of its keys for LRU eviction.
    ///
    /// A `retry` needs no space if its first attempt was applied.
    pub fn lacks_space(&self, write: &Write, retry: Option<WriteId>) -> Option<Answer> {
        let refusal = self.judge_space(write)?;
        let Some(WriteId { session, sequence }) = retry else { return Some(refusal) };
        // This check comes first, because the session is complete only once earlier terms are applied.
        let refusal = self.refusal_from_state(refusal);
        match self.machine.has_applied(session, sequence) {
            Some(true) => None,
            Some(false) => Some(refusal),
            None => Some(Answer::Busy),
        }
    }

    fn judge_space(&self, write: &Write) -> Option<Answer> {
        let quotas = &self.tuning.quotas;
        quotas.note_write(write, || self.clock.now_ms());
        // The client of a transaction that deletes keys gets its reply before the space is free. Read the
        // parts before the usage, because a part can be resolved between the two reads.
        let may_free = quotas
            .limit_of(write.namespace())
            .is_some_and(|limit| self.may_soon_free_space(limit.namespaces()));
        let flushes = || matches!(write, Write::Operations(all) if all.flushes_across_tablets());
        match self.space.judge_write(&*self.services, write) {
            Verdict::Room => None,
            Verdict::Short(Shortage::Quota(_)) if flushes() || is_exempt(write) => None,
            Verdict::Short(_)
                if is_exempt(write) && write.payload_bytes() <= MOVED_ON_FULL_DISK_MAX_BYTES =>
            {
                None
            }
            Verdict::Wait => Some(Answer::Busy),
            Verdict::Short(Shortage::Quota(_)) if may_free => Some(Answer::Busy),
            Verdict::Short(Shortage::Quota(reason)) => Some(self.refusal_from_state(Answer::Refused(reason))),
            Verdict::Short(Shortage::Disk(reason)) => Some(Answer::Refused(reason)),
        }
    }
}
