//! Detects slaves that cannot serve their applications or are one failure away from that, and connected
//! slaves that are not registered.

use dkc_base::ids::{ClusterName, SlaveId};
use dkc_cluster::control::{ServerLink, SlaveStatus};

use super::{DiagnosisContext, HealthProblem, Severity, node, unreachable};
use crate::condition::{NodeCondition, State};
use crate::config_drift::in_use;
use crate::divergence::{fetch_command, removed_by};
use crate::enrolled::{unknown_slaves, views};
use crate::model::{Inventory, NodeName};
use crate::observed::{HostView, NodeView, ObservedState, RunState};

/// Returns the problems of one slave.
pub(super) fn slave(look: &DiagnosisContext<'_>, id: SlaveId) -> Vec<HealthProblem> {
    let node = NodeName::Slave(look.cluster.clone(), id);
    let subject = || format!("slave {id}");
    if let Some(notice) = super::maintenance::notice(look, &node, subject()) {
        return vec![notice];
    }
    let facts = match look.observed.hosts.get(&look.host_of(&node)) {
        None => return Vec::new(),
        Some(HostView::Silent { kind, message }) => {
            let is_heard = is_connected(look, &node);
            return vec![unreachable::silent(look, &node, subject(), (*kind, message), is_heard)];
        }
        Some(HostView::Facts(facts)) => facts,
    };
    let view = facts.node(&node);
    if let Some(problem) = revoked(look, id, &view) {
        return vec![problem];
    }
    if let Some(ill) = node::idle(look, &node, facts) {
        // A slave that was stopped on purpose, or never installed, is only a notice.
        let is_missed = view.is_wanted || view.run != RunState::Stopped;
        return vec![ill.of(subject(), if is_missed { Severity::Outage } else { Severity::Notice })];
    }
    let Some(said) = view.status.as_ref().and_then(|status| status.slave()) else { return Vec::new() };
    let mut found: Vec<HealthProblem> = node::working(look, &node, &view)
        .into_iter()
        .map(|(severity, ill)| ill.of(subject(), severity))
        .collect();
    if let Some(link) = said.partner.filter(|link| link.is_used) {
        found.extend(closed_pair(look, &node, said));
        found.push(super::feed::switched(look, subject(), link));
        return super::each_remedy_once(found);
    }
    found.extend(links(look, &node, said));
    found.extend(closed_pair(look, &node, said));
    // An invalid certificate prevents all connections, so merge the two problems into one.
    let has_none = !said.servers.is_empty() && said.servers.iter().all(|link| !link.is_connected);
    if has_none && let Some(first) = found.first_mut().filter(|first| first.severity == Severity::Weak) {
        first.severity = Severity::Outage;
        first.what = format!("{NO_SERVER}: {}", first.what);
        found.retain(|trouble| trouble.what != NO_SERVER);
    }
    super::each_remedy_once(found)
}

/// Reports a slave whose identity is revoked. It can never serve again, so its other problems do not matter.
fn revoked(look: &DiagnosisContext<'_>, id: SlaveId, view: &NodeView) -> Option<HealthProblem> {
    let ring = look.ring.as_ref()?;
    let by = &ring.view.revoked.get(&look.inventory.slaves.get(&id)?.node_uuid)?.by;
    let (severity, advice) = if removed_by(look.inventory, look.observed, ring, id).is_some() {
        (Severity::Notice, fetch_command(look.cluster))
    } else if view.exists {
        (Severity::Outage, format!("destroy slave --id {id}"))
    } else {
        (Severity::Notice, format!("unregister slave --id {id}"))
    };
    let what = format!("was revoked by {by}, and can never connect again");
    Some(HealthProblem::new(severity, format!("slave {id}"), what).advise(advice))
}

const NO_SERVER: &str = "not connected to any server";

/// Reports a Unix socket pair on which the slave does not listen, because its directory was missing at start.
fn closed_pair(look: &DiagnosisContext<'_>, node: &NodeName, said: &SlaveStatus) -> Option<HealthProblem> {
    let config = in_use(look.observed.node(node)?)?;
    let is_open = |listen: &str| said.listeners.iter().any(|open| open.starts_with(&format!("{listen} (")));
    let listen =
        &config.pairs().iter().find(|pair| pair.listen.starts_with('/') && !is_open(&pair.listen))?.listen;
    let advice = format!(
        "create {} on {}, then: {}",
        listen.rsplit_once('/')?.0,
        look.host_of(node),
        node::restart(node)
    );
    let what = format!("does not listen on {listen}: its directory was missing");
    Some(HealthProblem::new(Severity::Outage, format!("slave {}", said.id), what).advise(advice))
}

/// Reports a running slave that has no listener or lacks connections to servers.
fn links(look: &DiagnosisContext<'_>, node: &NodeName, said: &SlaveStatus) -> Option<HealthProblem> {
    let subject = format!("slave {}", said.id);
    if said.listeners.is_empty() {
        let advice = format!("register pair --id {} --listen 127.0.0.1:11211", said.id);
        return Some(HealthProblem::new(Severity::Outage, subject, "has no listener").advise(advice));
    }
    let lost: Vec<&ServerLink> = said.servers.iter().filter(|link| !link.is_connected).collect();
    if lost.is_empty() {
        return None;
    }
    let cut: Vec<&ServerLink> = lost
        .iter()
        .copied()
        .filter(|link| node::has_settled(look.observed, node) && runs(look, link))
        .collect();
    let host = look.host_of(node);
    let way = |links: &[&ServerLink]| {
        let to: Vec<String> = links.iter().map(|link| link.address.to_string()).collect();
        format!("allow connections from {host} to {} (firewall, routing)", to.join(", "))
    };
    if lost.len() == said.servers.len() {
        let trouble = HealthProblem::new(Severity::Outage, subject, NO_SERVER);
        return Some(if cut.is_empty() { trouble } else { trouble.advise(way(&cut)) });
    }
    let what = link_trouble(look.inventory, look.observed, look.cluster, said)?;
    Some(if cut.is_empty() {
        // The server's own problem carries the advice.
        HealthProblem::new(Severity::Notice, subject, what)
    } else {
        HealthProblem::new(Severity::Weak, subject, what).advise(way(&cut))
    })
}

fn runs(look: &DiagnosisContext<'_>, link: &ServerLink) -> bool {
    let server = NodeName::Server(look.cluster.clone(), link.number);
    let state = NodeCondition::of(look.inventory, look.observed, &server).state;
    // If no other server hears this server either, the cause is not the slave's network path.
    let ring = look.ring.as_ref();
    let node_id = look.inventory.server(look.cluster, link.number).map(|server| server.node_id);
    let is_heard = ring.zip(node_id).is_none_or(|(ring, node_id)| ring.unheard_ms(node_id).is_none());
    state == State::Running && is_heard && node::has_settled(look.observed, &server)
}

/// Returns whether any server reports a connection from this slave.
fn is_connected(look: &DiagnosisContext<'_>, node: &NodeName) -> bool {
    let Some(uuid) = look.inventory.uuid_of(node) else { return false };
    views(look.inventory, look.observed, look.cluster).any(|view| view.connected.contains_key(&uuid))
}

/// Reports slaves that are connected with a valid certificate but are not in this inventory.
pub(super) fn strangers(look: &DiagnosisContext<'_>) -> Vec<HealthProblem> {
    let unknown = unknown_slaves(look.inventory, look.observed, look.cluster);
    let told = unknown.into_iter().map(|slave| {
        let what = format!("a slave at {} is connected, but not in this inventory", slave.address);
        HealthProblem::new(Severity::Notice, "", what).advise(fetch_command(look.cluster))
    });
    told.collect()
}

/// Describes a slave's missing listeners or server connections. A slave keeps serving while it is connected
/// to at least one server. Without any connection, applications wait.
pub(crate) fn link_trouble(
    inventory: &Inventory,
    observed: &ObservedState,
    cluster: &ClusterName,
    slave: &SlaveStatus,
) -> Option<String> {
    if slave.listeners.is_empty() {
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
        NodeCondition::of(inventory, observed, &server).state == State::Running
            && node::has_settled(observed, &server)
    };
    let (cut, down): (Vec<&ServerLink>, Vec<&ServerLink>) = lost.into_iter().partition(runs);
    let words = [
        (!cut.is_empty()).then(|| format!("cut off from server {}, which runs", numbers(&cut))),
        (!down.is_empty()).then(|| format!("not connected to server {}", numbers(&down))),
        is_relayed.then(|| "another server forwards its requests".to_owned()),
    ];
    Some(words.into_iter().flatten().collect::<Vec<String>>().join("; "))
}

fn numbers(links: &[&ServerLink]) -> String {
    let numbers: Vec<String> = links.iter().map(|link| link.number.to_string()).collect();
    numbers.join(", ")
}
