//! Says how current a cluster's backups are, and what fails on its backup node.

use std::collections::BTreeMap;

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Gather;
use dkc_cluster::backup_node::Report;
use dkc_cluster::feed::{ClusterRole, ConsumerStatus, LAG_WARNING_MS};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::ObservedState;
use dkc_inventory::ring_facts::RingFacts;
use dkc_inventory::status::{ClusterReport, SlaveReport, State};
use dkc_inventory::troubles::troubles_of_backup_node;

use crate::execution::operation::figures_of;
use crate::hosts::observe::home_of;
use crate::hosts::world::World;
use crate::ui::numbers;

/// A backup is reported to the first few servers that run, so the others need not be asked.
const ASKED_SERVERS_MAX: usize = 5;

/// Returns the age in seconds of each cluster's last backup, or `None` if its servers know of no backup. A
/// cluster is left out if no server reports that time.
pub(super) async fn ages_s(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    clusters: &[ClusterName],
) -> BTreeMap<String, Option<u64>> {
    let asked = clusters.iter().flat_map(|name| {
        let servers = inventory.servers_of(name).into_iter();
        servers
            .filter(|node| observed.node(node).is_some_and(|view| view.status.is_some()))
            .take(ASKED_SERVERS_MAX)
    });
    let asked = asked.collect();
    let mut times_s: BTreeMap<String, u64> = BTreeMap::new();
    for (node, figures) in figures_of(world, inventory, observed, asked).await {
        if let Some(taken_s) = figures.last_backup_s {
            let newest_s = times_s.entry(node.cluster().to_string()).or_default();
            *newest_s = taken_s.max(*newest_s);
        }
    }
    let now_s = dkc_platform::clock::now_ms() / 1000;
    let age_s = |taken_s: u64| (taken_s > 0).then_some(now_s.saturating_sub(taken_s));
    times_s.into_iter().map(|(cluster, taken_s)| (cluster, age_s(taken_s))).gather()
}

/// Returns the report of a backup node that was observed running.
pub(crate) async fn node_report(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    node: &NodeName,
) -> Option<Report> {
    observed.node(node)?.status.as_ref()?;
    let (host, dir) = home_of(world, inventory, node).await.ok()?;
    crate::services::backup_node::report(&mut host.control(&dir).await.ok()?).await.ok()?
}

/// Adds the problems of each backup node's jobs to the report of its slave, which is then degraded.
pub(super) async fn add_node_problems(
    world: &World,
    inventory: &Inventory,
    observed: &ObservedState,
    slaves: &mut [SlaveReport],
) {
    for slave in slaves.iter_mut().filter(|slave| inventory.is_backup_node(slave.id)) {
        if let Some(node) = inventory.slave_node(slave.id)
            && let Some(report) = node_report(world, inventory, observed, &node).await
        {
            let now_ms = dkc_platform::clock::now_ms();
            let problems = troubles_of_backup_node(node.cluster(), slave.id, &report, now_ms);
            let consumers = RingFacts::of(inventory, observed, node.cluster()).map(|ring| ring.consumers());
            let place = report.settings.as_ref().filter(|it| it.is_continuous).map(|it| &it.to);
            // The cluster's problems give the details.
            let is_failing = consumers.into_iter().flatten().any(|consumer| {
                place.is_some_and(|place| consumer.is_backup_to(place)) && leaves_writes_unprotected(consumer)
            });
            let why = problems.first().map(|first| first.what.as_str());
            let why = why.or(is_failing.then_some("its continuous backup lacks the newest writes"));
            if let Some(why) = why.filter(|_| slave.status == State::Running) {
                (slave.status, slave.why) = (State::Degraded, Some(why.to_owned()));
            }
            slave.troubles.extend(problems);
        }
    }
}

fn leaves_writes_unprotected(consumer: &ConsumerStatus) -> bool {
    consumer.silent_ms > LAG_WARNING_MS
        || (consumer.lag_ms > LAG_WARNING_MS && !consumer.is_copying)
        || consumer.check.as_ref().is_some_and(|check| check.problem.is_some())
}

/// Returns the line for a cluster whose servers know of no backup. A standby needs no backup, and a server
/// that is down may know of one.
pub(super) fn missing_line(cluster: &ClusterReport) -> Option<String> {
    let pair = cluster.ring.as_ref().and_then(|ring| ring.standby.as_ref());
    let is_due =
        cluster.status == State::Running && pair.is_none_or(|pair| pair.role == ClusterRole::Primary);
    is_due.then(|| "Backups: none recorded; see help backup enable".to_owned())
}

/// Returns a line such as `Backups: 2 h ago; continuous, 5 s behind`, or `None` if no backup is known.
pub(super) fn line(age_s: Option<u64>, continuous: Vec<String>) -> Option<String> {
    let last = age_s.map(|age_s| format!("{} ago", numbers::duration(age_s)));
    let parts: Vec<String> = last.into_iter().chain(continuous).collect();
    (!parts.is_empty()).then(|| format!("Backups: {}", parts.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_that_is_silent_or_far_behind_leaves_writes_unprotected() {
        let is_failing = |lag_ms, silent_ms, is_copying| {
            let (name, kind) = ("backup to /b".into(), dkc_cluster::feed::ConsumerKind::Backup);
            leaves_writes_unprotected(&ConsumerStatus {
                name,
                kind,
                lag_ms,
                is_copying,
                silent_ms,
                check: None,
            })
        };
        let late_ms = LAG_WARNING_MS + 1;
        assert!(is_failing(late_ms, 0, false) && is_failing(0, late_ms, true));
        assert!(!is_failing(LAG_WARNING_MS, LAG_WARNING_MS, false) && !is_failing(late_ms, 0, true));
    }

    #[test]
    fn the_line_names_only_backups_that_exist() {
        assert_eq!(line(None, Vec::new()), None);
        let both = line(Some(7_300), vec!["continuous, 5 s behind".into()]);
        assert_eq!(both.unwrap(), "Backups: 2 h ago; continuous, 5 s behind");
    }
}
