//! Reports the problems in the figures of servers: compaction debt, slowed writers and jumps of clocks.

use std::collections::BTreeMap;

use dkc_base::ids::{HostAddress, MemberNo};
use dkc_base::ordering::Order;
use dkc_cluster::call::Figures;
use dkc_inventory::check::{Finding, Grade};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::status::ClusterReport;
use dkc_inventory::troubles::{HealthProblem, Severity};

use crate::execution::operation::figures_of;
use crate::hosts::world::World;
use crate::ui::numbers;

/// The summary of `status` leaves out a smaller debt, which ordinary writes cause.
const DEBT_SHOWN_MIN_BYTES: u64 = 1 << 30;

/// Adds a problem for each such figure, and returns each server's compaction debt in bytes.
/// The states stay unchanged.
pub async fn add_problems(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    clusters: &mut [ClusterReport],
) -> BTreeMap<NodeName, u64> {
    // A host that has only answered a roll call reports no root. Asking it would need a login.
    let is_logged_in = |node: &NodeName| {
        inventory
            .host_of(node)
            .and_then(|host| observed.facts(&host))
            .is_some_and(|facts| !facts.root.is_empty())
    };
    let names = inventory.clusters.keys().filter(|name| clusters.iter().any(|it| it.name == name.as_str()));
    let servers = names.flat_map(|name| inventory.servers_of(name)).filter(is_logged_in).collect();
    let mut debts = BTreeMap::new();
    for (node, figures) in figures_of(world, inventory, observed, servers).await {
        let NodeName::Server(name, number) = &node else { continue };
        if let Some(cluster) = clusters.iter_mut().find(|cluster| cluster.name == name.as_str()) {
            cluster.troubles.extend(problems(*number, &figures));
            cluster.troubles.order_by_key(|problem| problem.severity);
        }
        debts.extend(figures.compaction_debt_bytes.map(|bytes| (node, bytes)));
    }
    debts
}

/// Returns the summary's line about the cluster's largest debt, if that is significant.
pub fn debt_line(debts: &BTreeMap<NodeName, u64>, cluster: &str) -> Option<String> {
    let of_cluster = debts.iter().filter(|(node, _)| node.cluster().as_str() == cluster);
    let (node, &bytes) = of_cluster.max_by_key(|(_, bytes)| **bytes)?;
    (bytes >= DEBT_SHOWN_MIN_BYTES)
        .then(|| format!("largest compaction debt: {} on {node}", numbers::bytes(bytes)))
}

/// Returns a warning of `check` for each problem in the figures of the `servers`.
pub async fn findings(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    servers: Vec<NodeName>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (node, figures) in figures_of(world, inventory, observed, servers).await {
        if let Some(host) = inventory.host_of(&node) {
            findings.extend(warnings(&host, &node, &figures));
        }
    }
    findings
}

fn warnings(host: &HostAddress, node: &NodeName, figures: &Figures) -> Vec<Finding> {
    let NodeName::Server(_, number) = node else { return Vec::new() };
    let warning = |problem: HealthProblem| Finding {
        host: host.clone(),
        grade: Grade::Warn,
        topic: "server",
        what: format!("{node}: {}", problem.what),
        advice: problem.advice,
    };
    problems(*number, figures).into_iter().map(warning).collect()
}

fn problems(number: MemberNo, figures: &Figures) -> Vec<HealthProblem> {
    let problem = |what: String, advice: &str| HealthProblem {
        severity: Severity::Slow,
        subject: format!("No.{number}"),
        what,
        since_s: None,
        advice: Some(advice.to_owned()),
    };
    let compaction = figures.is_slowed_by_compaction.then(|| {
        let debt = numbers::bytes(figures.compaction_debt_bytes.unwrap_or(0));
        let advice = "if it lasts, give the server a faster disk or more cores, or add servers";
        problem(format!("slows writes, because compaction is {debt} behind"), advice)
    });
    let catch_up = Some(figures.slowed_tablets).filter(|tablets| *tablets > 0).map(|tablets| {
        let what =
            format!("slows writes to {}, so that a replica catches up", numbers::count(tablets, "tablet"));
        problem(what, "if it recurs, check the disk and the network of the server that is behind")
    });
    let held_jump = figures.held_clock_jump_ms.map(|jump_ms| {
        let direction = if jump_ms < 0 { "back" } else { "ahead" };
        let (jump_s, left_s) = ((jump_ms.abs() + 500) / 1000, figures.clock_hold_left_ms / 1000);
        let what =
            format!("its clock has jumped {jump_s} s {direction}, which dkc ignores for another {left_s} s");
        let advice = "if the new time is wrong, correct it before then; otherwise wait";
        HealthProblem { severity: Severity::Notice, ..problem(what, advice) }
    });
    let tablet_ahead = figures.tablet_clock_ahead_ms.map(|ahead_ms| {
        let what = format!("expiry is wrong, because a tablet's clock is {} s ahead", ahead_ms / 1000);
        let advice = "correct the servers' clocks, and finish any upgrade or hold of the formats; \
                      after a reboot, dkc needs ten minutes";
        HealthProblem { severity: Severity::Weak, ..problem(what, advice) }
    });
    [compaction, catch_up, held_jump, tablet_ahead].into_iter().flatten().collect()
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
    fn check_warns_of_a_server_that_slows_writes() {
        let node = NodeName::Server("c0".parse().unwrap(), MemberNo(1));
        let found = warnings(&"10.0.0.11".parse().unwrap(), &node, &figures(r#""slowed_tablets": 2"#));
        let found: Vec<_> = found.iter().map(|finding| (finding.grade, finding.what.as_str())).collect();
        assert_eq!(found, [(Grade::Warn, "c0-1: slows writes to 2 tablets, so that a replica catches up")]);
    }

    #[test]
    fn the_summary_names_the_largest_debt_if_it_is_significant() {
        let debts: BTreeMap<NodeName, u64> =
            [("c0-0", 1_u64 << 30), ("c0-1", 300 << 30), ("c1-0", 1023 << 20)]
                .into_iter()
                .map(|(node, bytes)| (node.parse().unwrap(), bytes))
                .collect();
        assert_eq!(debt_line(&debts, "c0").as_deref(), Some("largest compaction debt: 300 GiB on c0-1"));
        assert_eq!(debt_line(&debts, "c1"), None);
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
