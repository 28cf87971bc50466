//! Decides whether a tablet has space for more data, both on the disks of a quorum and in the quota of a
//! namespace.
//!
//! *Invariant:* [`Space::judge_write`] never refuses a write that only frees space. It does not refuse
//! scripts either, because the leader checks each command that a script calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dkc_base::ids::Namespace;
use dkc_kv::Write;
use dkc_kv::operation::Act;
use dkc_kv::quota::{DISKS_FULL, Policy, QUOTA_USED, may_grow};
use dkc_tablet::evaluation::Shortage;
use parking_lot::Mutex;

use crate::host::ServiceHost;
use crate::quotas::Excess;

/// Whether one tablet has room for more data. The server's tasks for disk space and eviction keep it up to
/// date.
#[derive(Clone, Default)]
pub struct Space {
    /// Whether full disks leave the tablet with too few voters to commit a write.
    pub is_full: Arc<AtomicBool>,
    /// The namespaces that exceed their quota and whose keys are being evicted, each with the excess that is
    /// tolerated meanwhile.
    pub excess: Arc<Mutex<BTreeMap<Namespace, Excess>>>,
}

/// The result of a space check for one write.
pub enum Verdict {
    /// The write may proceed.
    Room,
    /// Eviction has fallen behind. The write is answered with `Busy`, and its sender retries.
    Wait,
    /// The write must be refused for this reason.
    Short(Shortage),
}

fn disks_are_full_text() -> String {
    format!("{DISKS_FULL}; delete keys, free space or add servers")
}

impl Space {
    /// Decides whether a client's write may enter the log.
    pub fn judge_write(&self, host: &dyn ServiceHost, write: &Write) -> Verdict {
        if write.only_frees() {
            return Verdict::Room;
        }
        match self.judge(host, write.namespace()) {
            Verdict::Short(_) if only_scripts_may_grow(write) => Verdict::Room,
            verdict @ Verdict::Short(Shortage::Quota(_)) => {
                host.quotas().note_refusal(write.namespace());
                verdict
            }
            verdict => verdict,
        }
    }

    /// Decides whether data may be added to the namespace. Wakes the eviction task if the namespace exceeds a
    /// quota that allows eviction, and none is under way.
    pub fn judge(&self, host: &dyn ServiceHost, namespace: &Namespace) -> Verdict {
        if self.is_full.load(Ordering::Relaxed) {
            return Verdict::Short(Shortage::Disk(disks_are_full_text()));
        }
        let Some(limit) = host.quotas().limit_of(namespace) else { return Verdict::Room };
        let (namespace, quota) = (limit.name(), limit.quota);
        let Some(usage) = host.usage(&limit).filter(|usage| usage.bytes > usage.share_bytes) else {
            return Verdict::Room;
        };
        match (quota.policy, self.excess.lock().get(namespace)) {
            (Policy::Refuse, _) | (_, Some(Excess::Stuck)) => Verdict::Short(Shortage::Quota(format!(
                "{QUOTA_USED}{namespace} has used its quota of {} bytes (parameter quotas)",
                quota.bytes_max
            ))),
            (_, Some(Excess::UpTo(bytes))) if usage.bytes > *bytes => Verdict::Wait,
            (_, Some(Excess::UpTo(_))) => Verdict::Room,
            (_, None) => {
                host.quotas().passed.notify_one();
                Verdict::Room
            }
        }
    }
}

fn only_scripts_may_grow(write: &Write) -> bool {
    matches!(write, Write::Operations(all) if !all.has(|act| may_grow(act) && !matches!(act, Act::Script(_))))
}
