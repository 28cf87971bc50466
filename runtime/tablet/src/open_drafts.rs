//! Keeps the drafts of running evaluations across slots between their calls (see `operations/draft.rs`).
//!
//! *Invariant (R1):* applying an entry never reads a draft, because only the leader has it.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_cluster::ring::SlotId;
use dkc_kv::operation::transaction::AttemptId;
use parking_lot::Mutex;

use crate::budget::WORK_MAX_BYTES;
use crate::overlay::Overlay;

/// The limits on the number and total size of a tablet's drafts. Above a limit, the tablet drops idle drafts
/// first, and then the drafts of the newest requests. An attempt that loses its draft restarts.
const DRAFTS_MAX: usize = 1024;
const DRAFTS_MAX_BYTES: usize = WORK_MAX_BYTES;
/// A draft without a call for this long counts as idle. A request that ends early, for example at a quota,
/// does not close its drafts.
const IDLE_MS: u64 = 1000;

/// The changes that one attempt has made on top of the tablet's current rows.
#[derive(Debug, Default)]
pub(crate) struct Draft {
    /// The changes of the last call are pending, so that the call can be repeated.
    pub changes: Overlay,
    /// The number of the last call.
    pub number: u32,
    pub version: u64,
    /// For each key, the first call that has used it, and the digest of its row in the tablet at that time.
    pub bases: BTreeMap<Bytes, (u32, u64)>,
    /// The old names of renamed keys, whose pages now belong to another key.
    pub renamed: Vec<Bytes>,
    /// The key under which the draft has found each collection in the tablet, by its slot and id.
    pub owners: BTreeMap<(SlotId, u64), Bytes>,
    /// The time of the last call.
    pub used_ms: u64,
    pub until_ms: u64,
}

impl Draft {
    pub(crate) fn bytes(&self) -> usize {
        self.changes.committed_bytes() + self.changes.pending_bytes()
    }
}

#[derive(Debug, Default)]
pub(crate) struct OpenDrafts(Mutex<BTreeMap<AttemptId, Draft>>);

impl OpenDrafts {
    /// Takes the draft as it was before the call with this number. Returns `None` if that state is lost.
    pub(crate) fn take(&self, id: AttemptId, number: u32) -> Option<Draft> {
        let mut all = self.0.lock();
        let Some(last) = all.get(&id).map(|draft| draft.number) else {
            return (number == 0).then(Draft::default);
        };
        let mut draft = matches!(number.checked_sub(last), Some(0 | 1)).then(|| all.remove(&id))??;
        if number == last {
            draft.changes.roll_back();
            draft.bases.retain(|_, (first, _)| *first < number);
        }
        draft.changes.commit();
        Some(Draft { number, ..draft })
    }

    pub(crate) fn keep(&self, id: AttemptId, draft: Draft) {
        let (mut all, now_ms) = (self.0.lock(), draft.used_ms);
        all.insert(id, draft);
        while all.len() > DRAFTS_MAX || all.values().map(Draft::bytes).sum::<usize>() > DRAFTS_MAX_BYTES {
            let idle = all.iter().filter(|(_, draft)| now_ms.saturating_sub(draft.used_ms) >= IDLE_MS);
            match idle.min_by_key(|(_, draft)| draft.used_ms).map(|(id, _)| *id) {
                Some(id) => drop(all.remove(&id)),
                None => drop(all.pop_last()),
            }
        }
    }

    /// Drops the drafts of this attempt, and of the request's earlier attempts.
    pub(crate) fn close(&mut self, id: AttemptId) {
        self.0.get_mut().retain(|other, _| other.nonce != id.nonce || other.whole() > id.whole());
    }

    /// Drops the drafts that their coordinators have abandoned.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        let all = self.0.get_mut();
        if !all.is_empty() {
            all.retain(|_, draft| now_ms < draft.until_ms);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_draft_displaces_an_idle_one_but_not_a_busy_one() {
        let id = |began_ms: u64| AttemptId { began_ms, ..AttemptId::default() };
        let (drafts, count) = (OpenDrafts::default(), DRAFTS_MAX as u64);
        (0..count).for_each(|number| drafts.keep(id(number), Draft::default()));
        for (used_ms, is_kept) in [(IDLE_MS - 1, false), (IDLE_MS, true)] {
            drafts.keep(id(count), Draft { used_ms, ..Draft::default() });
            assert_eq!(drafts.0.lock().len(), DRAFTS_MAX);
            assert_eq!(drafts.take(id(count), 1).is_some(), is_kept);
        }
    }
}
