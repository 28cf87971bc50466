//! Detects slaves that cannot serve their applications or are one failure away from that, and connected
//! slaves that are not registered.

use dkc_base::ids::{ClusterName, SlaveId};
use dkc_base::text::join;
use dkc_cluster::control::{ServerLink, SlaveStatus};

use super::{DiagnosisContext, Kind, Problem, Severity, node, unreachable};
use crate::deployment::config_drift::in_use;
use crate::deployment::divergence::{fetch_command, removed_by};
use crate::facts::enrolled::{unknown_slaves, views};
use crate::facts::observed::{HostView, NodeView, ObservedState, RunState};
use crate::reports::condition::{NodeCondition, State};
use crate::wanted::model::{Inventory, NodeName};

/// Returns the problems of one slave.
pub(super) fn slave(context: &DiagnosisContext<'_>, id: SlaveId) -> Vec<Problem> {
    let node = NodeName::Slave(context.cluster.clone(), id);
    let subject = || format!("slave {id}");
    if let Some(notice) = super::maintenance::notice(context, &node, subject()) {
        return vec![notice];
    }
    let facts = match context.observed.hosts.get(&context.host_of(&node)) {
        None => return Vec::new(),
        Some(HostView::Silent { kind, message }) => {
            let is_seen_up = is_connected(context, &node);
            return vec![unreachable::silent(context, &node, subject(), (*kind, message), is_seen_up)];
        }
        Some(HostView::Facts(facts)) => facts,
    };
    let view = facts.node(&node);
    if let Some(problem) =
        super::old_cluster::returned_slave(context, id, &view).or_else(|| revoked_problem(context, id, &view))
    {
        return vec![problem];
    }
    if let Some(node_problem) = node::not_serving(context, &node, facts) {
        // A slave that was stopped on purpose, or never installed, is only a notice.
        let is_missed = view.is_wanted || view.run != RunState::Stopped;
        return vec![
            node_problem.into_problem(subject(), if is_missed { Severity::Outage } else { Severity::Notice }),
        ];
    }
    let Some(reported) = view.status.as_ref().and_then(|status| status.slave()) else { return Vec::new() };
    let mut found: Vec<Problem> = node::running_problems(context, &node, &view)
        .into_iter()
        .map(|(severity, node_problem)| node_problem.into_problem(subject(), severity))
        .collect();
    if let Some(link) = reported.partner.filter(|link| link.is_used) {
        found.extend(closed_pair(context, &node, reported));
        found.push(super::feed::switched_slave(context, subject(), link));
        return super::worst_problem_per_advice(found);
    }
    found.extend(connectivity_problem(context, &node, reported));
    found.extend(closed_pair(context, &node, reported));
    // An invalid certificate prevents all connections, so merge the two problems into one.
    let has_none = !reported.servers.is_empty() && reported.servers.iter().all(|link| !link.is_connected);
    if has_none && let Some(first) = found.first_mut().filter(|first| first.severity == Severity::Weak) {
        first.severity = Severity::Outage;
        first.what = format!("{NO_SERVER}: {}", first.what);
        found.retain(|found_problem| found_problem.kind != Kind::SlaveDisconnected);
    }
    super::worst_problem_per_advice(found)
}

/// Reports a slave whose identity is revoked. It can never serve again, so its other problems do not matter.
fn revoked_problem(context: &DiagnosisContext<'_>, id: SlaveId, view: &NodeView) -> Option<Problem> {
    let ring = context.ring.as_ref()?;
    let revoked_by = &ring.view.revoked.get(&context.inventory.slaves.get(&id)?.node_uuid)?.by;
    let (severity, advice) = if removed_by(context.inventory, context.observed, ring, id).is_some() {
        (Severity::Notice, fetch_command(context.cluster))
    } else if view.exists {
        (Severity::Outage, format!("destroy slave --id {id}"))
    } else {
        (Severity::Notice, format!("unregister slave --id {id}"))
    };
    let message = format!("was revoked by {revoked_by}, and can never connect again");
    Some(Problem::new(Kind::SlaveRevoked, severity, format!("slave {id}"), message).advise(advice))
}

const NO_SERVER: &str = "not connected to any server";

/// Reports a Unix socket pair on which the slave does not listen, because its directory was missing at start.
fn closed_pair(context: &DiagnosisContext<'_>, node: &NodeName, status: &SlaveStatus) -> Option<Problem> {
    let config = in_use(context.observed.node(node)?)?;
    let is_open = |listen: &str| status.listeners.iter().any(|open| open.starts_with(&format!("{listen} (")));
    let listen =
        &config.pairs().iter().find(|pair| pair.listen.starts_with('/') && !is_open(&pair.listen))?.listen;
    let advice = format!(
        "create {} on {}, then: {}",
        listen.rsplit_once('/')?.0,
        context.host_of(node),
        node::node_command("restart", node)
    );
    let message = format!("does not listen on {listen}: its directory was missing");
    Some(
        Problem::new(Kind::NoListener, Severity::Outage, format!("slave {}", status.id), message)
            .advise(advice),
    )
}

/// Reports a running slave that has no listener or lacks connections to servers.
fn connectivity_problem(
    context: &DiagnosisContext<'_>,
    node: &NodeName,
    status: &SlaveStatus,
) -> Option<Problem> {
    let subject = format!("slave {}", status.id);
    if status.listeners.is_empty() && !context.inventory.is_backup_node(status.id) {
        let advice = format!(
            "register pair --id {} --listen 127.0.0.1:11211, then deploy -n {}",
            status.id, context.cluster
        );
        return Some(
            Problem::new(Kind::NoListener, Severity::Outage, subject, "has no listener").advise(advice),
        );
    }
    let lost: Vec<&ServerLink> = status.servers.iter().filter(|link| !link.is_connected).collect();
    if lost.is_empty() {
        return None;
    }
    let cut_off: Vec<&ServerLink> = lost
        .iter()
        .copied()
        .filter(|link| node::has_settled(context.observed, node) && linked_server_runs(context, link))
        .collect();
    let host = context.host_of(node);
    let firewall_advice = |links: &[&ServerLink]| {
        let to: Vec<String> = links.iter().map(|link| link.address.to_string()).collect();
        format!("allow connections from {host} to {} (firewall, routing)", to.join(", "))
    };
    if lost.len() == status.servers.len() {
        let problem = Problem::new(Kind::SlaveDisconnected, Severity::Outage, subject, NO_SERVER);
        return Some(if cut_off.is_empty() { problem } else { problem.advise(firewall_advice(&cut_off)) });
    }
    let message = link_problem(context.inventory, context.observed, context.cluster, status)?;
    Some(if cut_off.is_empty() {
        // The server's own problem carries the advice.
        Problem::new(Kind::SlaveDisconnected, Severity::Notice, subject, message)
    } else {
        Problem::new(Kind::SlaveDisconnected, Severity::Weak, subject, message)
            .advise(firewall_advice(&cut_off))
    })
}

fn linked_server_runs(context: &DiagnosisContext<'_>, link: &ServerLink) -> bool {
    let server = NodeName::Server(context.cluster.clone(), link.number);
    let state = NodeCondition::for_node(context.inventory, context.observed, &server).state;
    // If no other server hears this server either, the cause is not the slave's network path.
    let ring = context.ring.as_ref();
    let node_id = context.inventory.server(context.cluster, link.number).map(|server| server.node_id);
    let is_seen_up = ring.zip(node_id).is_none_or(|(ring, node_id)| ring.unheard_ms(node_id).is_none());
    state == State::Running && is_seen_up && node::has_settled(context.observed, &server)
}

/// Returns whether any server reports a connection from this slave.
fn is_connected(context: &DiagnosisContext<'_>, node: &NodeName) -> bool {
    let Some(uuid) = context.inventory.uuid_of(node) else { return false };
    views(context.inventory, context.observed, context.cluster).any(|view| view.connected.contains_key(&uuid))
}

/// Reports slaves that are connected with a valid certificate but are not in this inventory.
pub(super) fn unknown_slave_problems(context: &DiagnosisContext<'_>) -> Vec<Problem> {
    let unknown = unknown_slaves(context.inventory, context.observed, context.cluster);
    let problems = unknown.into_iter().map(|slave| {
        let message = format!("a slave at {} is connected, but not in this inventory", slave.address);
        let problem = Problem::new(Kind::UnknownSlave, Severity::Notice, "", message).about(slave.node_uuid);
        if slave.has_joined_with_token() { problem } else { problem.advise(fetch_command(context.cluster)) }
    });
    problems.collect()
}

/// Describes a slave's missing listeners or server connections. A slave keeps serving while it is connected
/// to at least one server. Without any connection, applications wait.
pub(crate) fn link_problem(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    slave: &SlaveStatus,
) -> Option<String> {
    if slave.listeners.is_empty() && !inventory.is_backup_node(slave.id) {
        return Some("no listeners".into());
    }
    let lost: Vec<&ServerLink> = slave.servers.iter().filter(|link| !link.is_connected).collect();
    if lost.is_empty() {
        return None;
    }
    if lost.len() == slave.servers.len() {
        return Some(NO_SERVER.into());
    }
    let is_relayed = lost.iter().any(|link| link.is_relayed);
    let runs = |link: &&ServerLink| {
        let server = NodeName::Server(cluster.clone(), link.number);
        NodeCondition::for_node(inventory, observed, &server).state == State::Running
            && node::has_settled(observed, &server)
    };
    let (cut_off, down): (Vec<&ServerLink>, Vec<&ServerLink>) = lost.into_iter().partition(runs);
    let parts = [
        (!cut_off.is_empty())
            .then(|| format!("cut off from server {}, which runs", server_numbers(&cut_off))),
        (!down.is_empty()).then(|| format!("not connected to server {}", server_numbers(&down))),
        is_relayed.then(|| "another server forwards its requests".to_owned()),
    ];
    Some(parts.into_iter().flatten().collect::<Vec<String>>().join("; "))
}

fn server_numbers(links: &[&ServerLink]) -> String {
    join(links.iter().map(|link| link.number), ", ")
}
