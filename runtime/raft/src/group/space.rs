//! Refuses writes when disks are full or a quota is used up. [`dkc_services::space`] makes the decision.
//!
//! *Invariant:* a write that only frees space is never refused here. Scripts are not refused here either,
//! because the leader checks each command that a script calls.

use std::sync::atomic::Ordering;

use dkc_cluster::wire::Answer;
use dkc_kv::Write;
use dkc_kv::operation::Act;
use dkc_kv::quota::may_grow;
use dkc_services::space::{Verdict, disks_are_full_text};
use dkc_tablet::evaluation::Shortage;

use super::Group;

impl Group {
    /// Returns a refusal if full disks leave too few voters to commit a write.
    pub fn disks_are_full(&self) -> Option<Answer> {
        self.is_full.load(Ordering::Relaxed).then(|| Answer::Refused(disks_are_full_text()))
    }

    /// Returns the answer for a write that lacks space, or `None` if the write may proceed. Also records the
    /// use of its keys for LRU eviction.
    pub fn lacks_space(&self, write: &Write) -> Option<Answer> {
        let quotas = &self.tuning.quotas;
        quotas.note_write(write, || self.clock.now_ms());
        if write.only_frees() {
            return None;
        }
        match self.space.judge(&*self.services, write.namespace()) {
            Verdict::Room => None,
            Verdict::Wait => Some(Answer::Busy),
            Verdict::Short(_) if only_scripts_may_grow(write) => None,
            Verdict::Short(Shortage::Quota(why) | Shortage::Disk(why)) => Some(Answer::Refused(why)),
        }
    }
}

fn only_scripts_may_grow(write: &Write) -> bool {
    matches!(write, Write::Operations(all) if !all.has(|act| may_grow(act) && !matches!(act, Act::Script(_))))
}
