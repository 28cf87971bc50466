//! Judges namespaces that a plan takes past their quota, by adding data or by lowering the quota.
//!
//! A lower quota is what the operator asked for, so it gets only an impact line. Growth that may evict keys
//! or stop writes needs the confirmation word. A restore that is certain to stop at the quota is refused.
//! A quota that begins to evict the keys of further databases needs the word too.

use dkc_base::ids::{ClusterName, Namespace};
use dkc_base::text::join;
use dkc_cluster::config::Protocol;
use dkc_kv::quota::{Limit, Policy};

use super::{RuleInputs, Verdict};
use crate::facts::enrolled::granted_without;
use crate::facts::ring_facts::amount;
use crate::facts::situation::{Cause, Excess, raised_quotas};
use crate::planning::Refusal;
use crate::wording::error_ids;

const SORTED_SETS_CAVEAT: &str =
    "if it holds sorted sets, which count about twice after their conversion to trees";

pub(super) fn check(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let name = &case.timeline.cluster;
    let is_worse = |(namespace, after): &(&Namespace, &Excess)| {
        let before = case.timeline.before.over_quota.get(*namespace);
        !case.timeline.undone.contains(*namespace)
            && !before.is_some_and(|before| {
                before.quota.policy == after.quota.policy
                    && before.quota.bytes_max <= after.quota.bytes_max
                    && before.needed_bytes >= after.needed_bytes
                    && before.differing_servers <= after.differing_servers
            })
    };
    let worse: Vec<_> = case.timeline.after.assessment.over_quota.iter().filter(is_worse).collect();
    let grown: Vec<_> = worse.iter().copied().filter(|(_, excess)| excess.cause != Cause::Present).collect();
    for (namespace, excess) in worse {
        let (line, is_refusing) =
            (describe_excess(name, namespace, excess), excess.quota.policy == Policy::Refuse);
        match excess.cause {
            Cause::Restore | Cause::LiveRestore if is_refusing && excess.is_certain() => {
                verdict
                    .refusals
                    .push(Refusal::new(error_ids::QUOTA, line).advise([raise_quotas_command(case, &grown)]));
            }
            // The backup keeps the only keys that can be evicted.
            Cause::Restore if !is_refusing => verdict.impact.push(line),
            Cause::Conversion if serves_only_memcached(case) => verdict.impact.push(line),
            Cause::Restore | Cause::LiveRestore | Cause::Conversion => verdict.confirm(line),
            Cause::Present | Cause::Standby => verdict.impact.push(line),
        }
    }
    check_databases(case, verdict);
    case.timeline.undone.iter().for_each(|namespace| check_undo(case, namespace, verdict));
    if grown.iter().any(|(_, excess)| excess.cause == Cause::Conversion) {
        let line = "expiring hash fields and pending stream entries grow too, and tiny ones by more; strings, \
                    lists and sets do not grow";
        verdict.impact.push(line.into());
    }
    if !grown.is_empty() {
        verdict.impact.push(raise_quotas_command(case, &grown));
    }
}

/// Requires the confirmation word if a plan lets a quota evict keys in further databases. For an existing
/// quota, every added database counts. For a new one, only a database counts that a pair or a token names,
/// or that had its own quota.
fn check_databases(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let (cluster, before) = (&case.timeline.cluster, &case.timeline.before.quotas);
    let after = &case.timeline.after.assessment.quotas;
    for (name, quota) in
        after.iter().filter(|(_, quota)| quota.all_databases && quota.policy != Policy::Refuse)
    {
        let is_unchanged = |database: &&Namespace| {
            Limit::of(database, before)
                .is_some_and(|old| old.name() == name || old.quota.policy != Policy::Refuse)
        };
        let limit = Limit::new(name, *quota, after);
        let mut added =
            Vec::from_iter(limit.namespaces()[1..].iter().filter(|database| !is_unchanged(database)));
        if !added.is_empty() && !before.contains_key(name) {
            let mut named = granted_without(case.inventory, case.observed, cluster, name);
            named.extend(case.inventory.pairs_of(cluster).map(|pair| pair.namespace.clone()));
            added.retain(|database| named.contains(database) || before.contains_key(database));
        }
        let databases = match &added[..] {
            [] => continue,
            [_, _, _, _, ..] => "its other Redis databases".to_owned(),
            few => join(few, ", "),
        };
        verdict.confirm(format!("the quota of {name} in {cluster} can then evict the keys of {databases}"));
    }
}

/// An undo that does not fit would delete keys and then fail to store their earlier values. So any excess
/// counts, even one that the undo reduces.
fn check_undo(case: &RuleInputs<'_>, namespace: &Namespace, verdict: &mut Verdict) {
    verdict.impact.push(format!(
        "if {namespace} is full, the undo first deletes the keys that have grown; they are missing until \
         their earlier values are stored"
    ));
    let Some(excess) = case.timeline.after.assessment.over_quota.get(namespace) else { return };
    let (line, next) = (
        describe_excess(&case.timeline.cluster, namespace, excess),
        raise_quotas_command(case, &[(namespace, excess)]),
    );
    if excess.is_certain() {
        verdict.refusals.push(Refusal::new(error_ids::QUOTA, line).advise([next]));
    } else {
        verdict.confirm(line);
        verdict.impact.push(next);
    }
}

fn describe_excess(cluster: &ClusterName, namespace: &Namespace, excess: &Excess) -> String {
    let outcome = match (excess.quota.policy, excess.is_certain()) {
        (Policy::Lru, true) => format!("keys of {} are evicted", amount(excess.over_bytes())),
        (Policy::Lru, false) => "keys may be evicted".into(),
        (Policy::Ttl, true) => "expiring keys are evicted, or writes are refused".into(),
        (Policy::Ttl, false) => "expiring keys may be evicted, or writes may be refused".into(),
        (Policy::Refuse, true) => "writes that add data are refused".into(),
        (Policy::Refuse, false) => "writes that add data may be refused".into(),
    };
    let (bytes, quota) = (amount(excess.bytes), amount(excess.quota.bytes_max));
    let size = match excess.cause {
        Cause::Conversion => format!("up to {bytes} {SORTED_SETS_CAVEAT}"),
        _ if excess.is_bound => format!("up to {bytes} (no server reports its size)"),
        _ if excess.is_certain() => bytes,
        _ => format!("{bytes}, which may exceed the share of some tablets"),
    };
    let timing = if excess.cause == Cause::Standby { ", at the latest after a promotion" } else { "" };
    format!("{cluster} has a quota of {quota} for {namespace}, which then has {size}: {outcome}{timing}")
}

/// Returns the command that raises the quotas of these namespaces far enough.
fn raise_quotas_command(case: &RuleInputs<'_>, grown: &[(&Namespace, &Excess)]) -> String {
    let name = &case.timeline.cluster;
    let parameters = case
        .inventory
        .clusters
        .get(name)
        .and_then(|cluster_entry| case.inventory.parameters_of(cluster_entry).ok());
    let configured = parameters.and_then(|cluster_entry| cluster_entry.quotas().ok()).unwrap_or_default();
    let quotas = raised_quotas(configured, grown.iter().copied());
    if case.timeline.is_bootstrapped {
        format!("to raise the quota, create {name} with --config {quotas}")
    } else {
        format!("to raise the quota first: modify config -c {name} {quotas}, then apply config -c {name}")
    }
}

/// Returns whether the cluster has pairs, and none through which an application could store a collection.
fn serves_only_memcached(case: &RuleInputs<'_>) -> bool {
    let mut protocols = case.inventory.pairs_of(&case.timeline.cluster).map(|pair| pair.protocol).peekable();
    protocols.peek().is_some() && protocols.all(|protocol| protocol == Protocol::Memcache)
}
