//! Whether there is space for a write: on the disks of a majority, and in the quota of its namespace.
//!
//! *Invariant:* what only frees space is never refused here.

use std::sync::atomic::Ordering;

use dkc_core::kv::Write;
use dkc_core::kv::quota::{NO_SPACE, Policy};
use dkc_core::wire::Answer;

use super::group::Group;
use super::quotas::Excess;

impl Group {
    /// To a write that has no majority for want of space.
    pub fn disks_are_full(&self) -> Option<Answer> {
        self.is_full.load(Ordering::Relaxed).then(|| {
            Answer::Refused(format!(
                "{NO_SPACE}the servers' disks are full; delete keys, free space or add servers"
            ))
        })
    }

    /// The answer, if there is none.
    pub fn lacks_space(&self, write: &Write) -> Option<Answer> {
        let (quotas, namespace) = (&self.tuning.quotas, write.namespace());
        if let Write::Touch { key, .. } | Write::GetAndTouch { key, .. } = write {
            quotas.note_use(namespace, &key.bytes, self.clock.now_ms());
        }
        if write.only_frees() {
            return None;
        }
        self.disks_are_full().or_else(|| {
            let quota = quotas.of(namespace)?;
            let usage =
                self.machine.usage(namespace, quota).filter(|usage| usage.bytes > usage.share_bytes)?;
            match (quota.policy, self.excess.lock().get(namespace)) {
                (Policy::Refuse, _) | (_, Some(Excess::Stuck)) => Some(Answer::Refused(format!(
                    "{NO_SPACE}the namespace {namespace} has used its quota of {} bytes (parameter quotas)",
                    quota.bytes_max
                ))),
                (_, Some(Excess::UpTo(bytes))) => (usage.bytes > *bytes).then_some(Answer::Busy),
                (_, None) => {
                    quotas.passed.notify_one();
                    None
                }
            }
        })
    }
}
