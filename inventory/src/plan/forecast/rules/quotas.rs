//! Judges namespaces that a plan takes past their quota, by adding data or by lowering the quota.

use dkc_kv::quota::Policy;

use super::{Case, Verdict};
use crate::ring_facts::amount;

pub(super) fn judge(case: &Case<'_>, verdict: &mut Verdict) {
    for (namespace, excess) in &case.course.after.assessment.over_quota {
        let before = case.course.before.over_quota.get(namespace);
        if before.is_some_and(|it| {
            it.quota.policy == excess.quota.policy && it.over_bytes() >= excess.over_bytes()
        }) {
            continue;
        }
        let (bytes, quota) = (amount(excess.bytes), amount(excess.quota.bytes_max));
        let outcome = match excess.quota.policy {
            Policy::Lru | Policy::Ttl => format!("keys of {} are evicted", amount(excess.over_bytes())),
            Policy::Refuse => "writes that add data are refused".into(),
        };
        verdict
            .impact
            .push(format!("namespace {namespace} then has {bytes}, and a quota of {quota}: {outcome}"));
    }
}
