//! Refuses writes for which there is no space (`shortage`).
//!
//! *Invariant:* a write that only frees space is never refused here. Nor is a script: the leader judges each
//! command that it calls.

use std::sync::atomic::Ordering;

use dkc_cluster::wire::Answer;
use dkc_kv::Write;
use dkc_kv::operation::Act;
use dkc_kv::quota::may_grow;
use dkc_services::space::{Verdict, disks_are_full_text};
use dkc_tablet::evaluation::Shortage;

use super::Group;

impl Group {
    /// The answer to a write that has no majority because disks are full.
    pub fn disks_are_full(&self) -> Option<Answer> {
        self.is_full.load(Ordering::Relaxed).then(|| Answer::Refused(disks_are_full_text()))
    }

    /// The answer to a write for which there is no space.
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
