//! Detects problems of a whole cluster: it is stopped, has no quorum, or has too few servers.

use dkc_cluster::control::RoleStatus;

use super::{DiagnosisContext, HealthProblem, Severity};
use crate::edit::counted;
use crate::model::NodeName;
use crate::observed::{HostFacts, RunState};
use crate::plan::operation_words;

/// Reports a cluster whose servers are all stopped and undamaged. One command then fixes all servers, so this
/// problem replaces the per-server problems.
pub(super) fn at_rest(look: &DiagnosisContext<'_>) -> Option<HealthProblem> {
    let (name, cluster) = (look.cluster, look.inventory.clusters.get(look.cluster)?);
    let servers = look.inventory.servers_of(name);
    let facts = |node: &NodeName| look.observed.facts(&look.host_of(node));
    let places: Option<Vec<(&NodeName, &HostFacts)>> =
        servers.iter().map(|node| Some((node, facts(node)?))).collect();
    let views: Vec<_> = places?.into_iter().map(|(node, facts)| facts.node(node)).collect();
    let is_idle = views.iter().all(|view| {
        view.run == RunState::Stopped && view.put_back.is_none() && view.damaged.is_none() && !view.is_closed
    });
    let is_installed = views.iter().all(|view| view.exists && view.identity.is_some());
    let told = |what: &str, advice: String| HealthProblem::new(Severity::Outage, "", what).advise(advice);
    match (is_idle, is_installed, cluster.founded) {
        (false, ..) | (_, false, true) => None,
        (_, false, false) => {
            Some(told("is not serving: it is not installed yet", format!("deploy -n {name}")))
        }
        (_, true, false) => {
            Some(told("is not serving: it was never started", format!("start cluster -n {name}")))
        }
        (_, true, true) => {
            let what = if views.iter().any(|view| view.is_wanted) {
                "is not serving: all its servers are down unexpectedly"
            } else {
                "is not serving: it was stopped"
            };
            Some(told(what, format!("start cluster -n {name}")))
        }
    }
}

/// Reports a lost quorum, too few members for the replicas, and an abandoned operation.
pub(super) fn cluster(look: &DiagnosisContext<'_>) -> Vec<HealthProblem> {
    quorum(look).into_iter().chain(replicas(look)).chain(abandoned(look)).collect()
}

/// Reports a membership operation whose shell has gone. It blocks all other changes of the members.
fn abandoned(look: &DiagnosisContext<'_>) -> Option<HealthProblem> {
    let words = operation_words(look.ring.as_ref()?, look.cluster)?;
    let (what, advice) = words.split_once(" → ")?;
    Some(
        HealthProblem::new(Severity::Notice, "", format!("has an unfinished operation: {what}"))
            .advise(advice),
    )
}

/// Reports a missing ring or a lost quorum. The latter has no advice, because the servers' own problems
/// explain the cause and the fix.
fn quorum(look: &DiagnosisContext<'_>) -> Option<HealthProblem> {
    let cluster = look.inventory.clusters.get(look.cluster)?;
    let Some(ring) = &look.ring else {
        let is_asked = |node: &NodeName| look.observed.hosts.contains_key(&look.host_of(node));
        let servers = look.inventory.servers_of(look.cluster);
        if !cluster.founded && servers.iter().any(|node| awaits_bootstrap(look, node)) {
            let problem =
                HealthProblem::new(Severity::Outage, "", "is not serving: its ring has not been created");
            return Some(problem.advise(format!("start cluster -n {}", look.cluster)));
        }
        let what = "is NOT serving: no server answers";
        return (cluster.founded && !look.is_answered() && servers.iter().all(is_asked))
            .then(|| HealthProblem::new(Severity::Outage, "", what));
    };
    let (able, all) = ring.able();
    let count = format!("only {able} of {} can accept writes", counted(all, "server"));
    let what = match (ring.trouble(), ring.tablets_without_writers()) {
        (None, 0) => return None,
        (Some(words), _) => format!("is NOT fully serving: {words}, because {count}"),
        (None, tablets) if tablets == ring.view.ring.tablets.len() => {
            format!("refuses writes, because {count}; reads still work")
        }
        (None, tablets) => {
            let all = ring.view.ring.tablets.len();
            format!("refuses writes to {tablets} of {all} tablets, because {count}; reads still work")
        }
    };
    Some(HealthProblem::new(Severity::Outage, "", what))
}

fn awaits_bootstrap(look: &DiagnosisContext<'_>, node: &NodeName) -> bool {
    let status = look.observed.node(node).and_then(|view| view.status.as_ref());
    status.is_some_and(|status| matches!(&status.role, RoleStatus::Server(said) if !said.is_founded))
}

/// Reports a cluster with fewer than three servers that is configured for more replicas than it has servers,
/// for example after `recover`.
fn replicas(look: &DiagnosisContext<'_>) -> Option<HealthProblem> {
    let cluster = look.inventory.clusters.get(look.cluster).filter(|cluster| cluster.founded)?;
    let (servers, replicas) = match &look.ring {
        Some(ring) => (ring.view.ring.nodes.len(), ring.view.ring.replicas as usize),
        None => (cluster.servers.len(), cluster.replicas as usize),
    };
    let risk = match servers {
        1 => "losing it loses the data",
        _ => "losing one stops the cluster",
    };
    let what = format!("has {} for {replicas} replicas: {risk}", counted(servers, "server"));
    let advice = format!("grow -n {} HOST:PORT", look.cluster);
    (servers < replicas.min(3)).then(|| HealthProblem::new(Severity::Notice, "", what).advise(advice))
}
