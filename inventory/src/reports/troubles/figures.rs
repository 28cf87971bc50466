//! Detects the problems in the figures of servers: slowed writers, slow links, jumps of clocks, small hosts,
//! and writes that a tablet's share of a quota has refused.

use std::collections::BTreeMap;

use dkc_base::ids::{MemberNo, Namespace};
use dkc_base::text::count;
use dkc_base::units::Unit;
use dkc_cluster::control::Figures;

use super::{DiagnosisContext, Kind, Problem, Severity};
use crate::facts::ring_facts::amount;
use crate::wanted::model::{NodeName, Server};

/// A write that a quota has refused is reported for this long.
const QUOTA_REFUSAL_REPORTED_S: u64 = 600;

pub(super) fn of_servers(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    let (mut found, mut refusing) = (Vec::new(), BTreeMap::<&str, u64>::new());
    for (node, figures) in
        context.details.figures.iter().filter(|(node, _)| node.cluster() == context.cluster)
    {
        found.extend(hidden_host(node, figures));
        let NodeName::Server(_, number) = node else { continue };
        found.extend(problems(*number, figures));
        found.extend(small_host(context, node, *number, figures));
        found.extend(slow_links(context.inventory.members_of(context.cluster), *number, figures));
        for (namespace, latest_s) in &figures.quota_refusals_s {
            let newest_s = refusing.entry(namespace).or_default();
            *newest_s = (*newest_s).max(*latest_s);
        }
    }
    refusing.retain(|_, latest_s| {
        (context.details.now_ms / 1000).saturating_sub(*latest_s) < QUOTA_REFUSAL_REPORTED_S
    });
    found.extend(refusing.into_keys().filter_map(|namespace| full_share(context, &namespace.parse().ok()?)));
    found
}

fn problems(number: MemberNo, figures: &Figures) -> Vec<Problem> {
    let problem = |kind, severity, what: String, advice: &str| {
        Problem::new(kind, severity, format!("No.{number}"), what).advise(advice)
    };
    let compaction = figures.is_slowed_by_compaction.then(|| {
        let debt = amount(figures.compaction_debt_bytes.unwrap_or(0));
        let what = format!("slows writes, because compaction is {debt} behind");
        let advice = "if it lasts, give the server a faster disk or more cores, or add servers";
        problem(Kind::WritesSlowed, Severity::Slow, what, advice).about("compaction")
    });
    let catch_up = Some(figures.slowed_tablets).filter(|tablets| *tablets > 0).map(|tablets| {
        let what = format!("slows writes to {}, so that a replica catches up", count(tablets, "tablet"));
        let advice = "if it recurs, check the disk and the network of the server that is behind";
        problem(Kind::WritesSlowed, Severity::Slow, what, advice).about("replica")
    });
    let held_jump = figures.held_clock_jump_ms.map(|jump_ms| {
        let direction = if jump_ms < 0 { "back" } else { "ahead" };
        let (jump_s, left_s) = ((jump_ms.abs() + 500) / 1000, figures.clock_hold_left_ms / 1000);
        let what =
            format!("its clock has jumped {jump_s} s {direction}, which dkc ignores for another {left_s} s");
        let advice = "if the new time is wrong, correct it before then; otherwise wait";
        problem(Kind::ClockWrong, Severity::Notice, what, advice).about("jump")
    });
    let tablet_ahead = figures.tablet_clock_ahead_ms.map(|ahead_ms| {
        let what = format!("expiry is wrong, because a tablet's clock is {} s ahead", ahead_ms / 1000);
        let advice = "correct the servers' clocks, and finish any upgrade or hold of the formats; \
                      after a reboot, dkc needs ten minutes";
        problem(Kind::TabletClock, Severity::Weak, what, advice)
    });
    [compaction, catch_up, held_jump, tablet_ahead].into_iter().flatten().collect()
}

fn hidden_host(node: &NodeName, figures: &Figures) -> Option<Problem> {
    let what = Some(figures.unreadable_host_facts.join("; ")).filter(|what| !what.is_empty())?;
    let subject = match node {
        NodeName::Server(_, number) => format!("No.{number}"),
        _ => node.spoken().to_string(),
    };
    let advice = "remove what hides it from the node's unit or container, such as ProcSubset=pid, and restart the node";
    Some(Problem::new(Kind::HostHidden, Severity::Notice, subject, what).advise(advice))
}

fn slow_links(servers: &[Server], number: MemberNo, figures: &Figures) -> Vec<Problem> {
    let problem = |to: &Server| {
        let speed = amount(*figures.slow_links_bytes_per_s.get(&to.node_id)?);
        let from = servers.iter().find(|server| server.number == number)?;
        let what =
            format!("the link from No.{number} to No.{} carries only {speed}/s, and data waits", to.number);
        let advice =
            format!("give the link from {} to {} more bandwidth", from.address.host, to.address.host);
        let subject = format!("No.{number} and No.{}", to.number);
        Some(Problem::new(Kind::LinkSlow, Severity::Slow, subject, what).advise(advice))
    };
    servers.iter().filter_map(problem).collect()
}

/// Reports a server that the kernel would kill before it has used its budget.
fn small_host(
    context: &DiagnosisContext<'_>,
    node: &NodeName,
    number: MemberNo,
    figures: &Figures,
) -> Option<Problem> {
    let budget = context.observed.node(node)?.status.as_ref()?.memory_max_bytes;
    let available = figures.host_memory_bytes.filter(|bytes| *bytes < budget)?;
    let (cluster, half) = (context.cluster, Unit::Bytes.spell(available >> 21 << 20));
    let what = format!(
        "may run out of memory: its host has {}, and memory_bytes is {}",
        amount(available),
        amount(budget)
    );
    let advice = format!("modify config -c {cluster} memory_bytes={half}, then apply config -c {cluster}");
    Some(Problem::new(Kind::SmallHost, Severity::Notice, format!("No.{number}"), what).advise(advice))
}

/// Reports a namespace that has filled one tablet's share of its quota, whatever its total size.
fn full_share(context: &DiagnosisContext<'_>, namespace: &Namespace) -> Option<Problem> {
    let (inventory, cluster) = (context.inventory, context.cluster);
    let mut quotas = inventory.parameters_of(inventory.clusters.get(cluster)?).ok()?.quotas().ok()?;
    let what =
        format!("has refused writes to namespace {namespace}, because a tablet's share of its quota is full");
    let problem = Problem::new(Kind::OverQuota, Severity::Notice, "", what).about(namespace);
    // A backup node does not know the parameters.
    let Some(quota) = quotas.get_mut(namespace) else {
        return Some(problem.advise(format!("status -n {cluster}")));
    };
    quota.bytes_max = quota.bytes_max.saturating_mul(2);
    let raise = format!("modify config -c {cluster} quotas='{}'", dkc_kv::quota::spell(&quotas));
    Some(problem.advise(format!("delete keys, or: {raise}, then apply config -c {cluster}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_held_jump_and_a_tablet_that_is_ahead_are_problems() {
        let fields = r#""held_clock_jump_ms": -28799990, "clock_hold_left_ms": 590400, "tablet_clock_ahead_ms": 7200000"#;
        let found = problems(MemberNo::default(), &figures(fields));
        assert_eq!(
            Vec::from_iter(found.iter().map(|problem| problem.what.as_str())),
            [
                "its clock has jumped 28800 s back, which dkc ignores for another 590 s",
                "expiry is wrong, because a tablet's clock is 7200 s ahead"
            ]
        );
    }

    fn figures(fields: &str) -> Figures {
        serde_json::from_str(&format!(r#"{{"compaction_debt_bytes": 314572800, {fields}}}"#)).unwrap()
    }

    #[test]
    fn a_debt_is_a_problem_only_while_writes_are_slowed() {
        let found = |more: &str| -> Vec<String> {
            problems(MemberNo(1), &figures(more)).into_iter().map(|problem| problem.what).collect()
        };
        assert!(found(r#""slowed_tablets": 0"#).is_empty());
        assert_eq!(
            found(r#""is_slowed_by_compaction": true"#),
            ["slows writes, because compaction is 300 MiB behind"]
        );
        assert_eq!(
            found(r#""slowed_tablets": 2"#),
            ["slows writes to 2 tablets, so that a replica catches up"]
        );
    }
}
