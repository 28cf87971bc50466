//! Detects servers that cannot accept writes, or that are running out of disk space or memory.

use dkc_cluster::control::{NodeStatus, ServerStatus, StateSize};

use super::node::{self, NodeProblem};
use super::{DiagnosisContext, HealthProblem, Severity, unreachable};
use crate::edit::DEPLOYED_UNSEEN;
use crate::model::NodeName;
use crate::observed::{HostFacts, HostView};
use crate::situation::Room;

/// The memory that a server may use beyond `memory_bytes`. It may also use `REPLICA_OVERHEAD_MIB` per
/// replica.
const OVERHEAD_MIB: u64 = 64;
const REPLICA_OVERHEAD_MIB: u64 = 1;

/// Returns the problems of one server.
pub(super) fn server(look: &DiagnosisContext<'_>, node: &NodeName) -> Vec<HealthProblem> {
    let NodeName::Server(cluster, number) = node else { return Vec::new() };
    let Some(server) = look.inventory.server(cluster, *number) else { return Vec::new() };
    if look.has_left(server) {
        return Vec::new();
    }
    let subject = || format!("No.{number}");
    if let Some(notice) = super::maintenance::notice(look, node, subject()) {
        return vec![notice];
    }
    let facts = match look.observed.hosts.get(&server.address.host) {
        None => return Vec::new(),
        Some(HostView::Silent { kind, message }) => {
            let ring = look.ring.as_ref();
            let is_heard = ring.is_some_and(|ring| ring.is_up(server.node_id));
            let silent_s = ring.and_then(|ring| ring.silent_ms(server.node_id)).map(|ms| ms / 1_000);
            let trouble = unreachable::silent(look, node, subject(), (*kind, message), is_heard);
            return vec![trouble.since(silent_s)];
        }
        Some(HostView::Facts(facts)) => facts,
    };
    // `fetch` guesses the data directory of a host that it registers. A wrong guess must not look like lost
    // data.
    let is_up = look.ring.as_ref().is_some_and(|ring| ring.is_up(server.node_id));
    if is_up && server.deployed.as_deref() == Some(DEPLOYED_UNSEEN) && !facts.node(node).exists {
        let host = &server.address.host;
        let what = format!("runs, but not below {} on {host}", facts.root);
        let advice = format!("modify host {host} --data-dir DIRECTORY");
        return vec![NodeProblem::new(what, advice).of(subject(), Severity::Notice)];
    }
    if let Some(ill) = node::idle(look, node, facts) {
        return vec![ill.of(subject(), Severity::Weak)];
    }
    let view = facts.node(node);
    let Some(said) = view.server_status() else { return Vec::new() };
    let mut found: Vec<HealthProblem> = node::working(look, node, &view)
        .into_iter()
        .map(|(severity, ill)| ill.of(subject(), severity))
        .collect();
    found.extend(hindered(look, node, facts, said).map(|ill| ill.of(subject(), Severity::Weak)));
    found.extend(filling(said).map(|ill| ill.of(subject(), Severity::Notice)));
    let memory = view.status.as_deref().and_then(|status| over_memory(look, status, said));
    found.extend(memory.map(|ill| ill.of(subject(), Severity::Notice)));
    super::each_remedy_once(found)
}

/// Reports a server that uses more memory than `memory_bytes` plus the documented overhead.
fn over_memory(look: &DiagnosisContext<'_>, status: &NodeStatus, said: &ServerStatus) -> Option<NodeProblem> {
    let (used_mib, budget_mib) = (status.memory_bytes >> 20, status.memory_max_bytes >> 20);
    let allowed_mib = budget_mib
        + OVERHEAD_MIB
        + REPLICA_OVERHEAD_MIB * said.tablets.len() as u64
        + (said.feed.buffered_bytes >> 20);
    (budget_mib > 0 && used_mib > allowed_mib).then(|| {
        NodeProblem::new(
            format!("uses {used_mib} MiB of memory, and memory_bytes is {budget_mib} MiB"),
            format!("if this lasts, raise the limit: modify config -c {} memory_bytes=BYTES", look.cluster),
        )
    })
}

/// Reports a server whose disk leaves room for its state to grow by less than a quarter.
fn filling(said: &ServerStatus) -> Option<NodeProblem> {
    let (StateSize { reserve_bytes, disk_bytes, .. }, free_bytes) = (said.state, said.disk_free_bytes);
    let room = Room { free_bytes, used_bytes: 0, reserve_bytes, stored_bytes: disk_bytes }.filling()?;
    Some(NodeProblem::new(
        format!("its disk has room for {} MiB more", room >> 20),
        "add space or servers, or limit a cache: help quotas",
    ))
}

/// Explains why a running server cannot accept writes.
fn hindered(
    look: &DiagnosisContext<'_>,
    node: &NodeName,
    facts: &HostFacts,
    said: &ServerStatus,
) -> Option<NodeProblem> {
    let host = look.host_of(node);
    let wanted = &look.inventory.server(look.cluster, said.number)?.address;
    if said.address != *wanted {
        let what = format!("listens on {} instead of its registered address {wanted}", said.address);
        let is_written = node::is_written(look, node, &facts.node(node));
        return Some(NodeProblem::new(
            what,
            if is_written { node::restart(node) } else { node::write_files(node) },
        ));
    }
    if let Some(words) = &said.trouble {
        return Some(if words.contains("space") {
            let free = said.disk_free_bytes >> 20;
            let what = format!("refuses writes: its disk is full ({free} MiB free)");
            NodeProblem::new(what, format!("free space below {} on {host}", facts.root))
        } else {
            NodeProblem { what: format!("refuses writes: {words}"), since_s: None, advice: None }
        });
    }
    let ring = look.ring.as_ref()?;
    if ring.holds_nothing(said.number) {
        return None;
    }
    let has_begun = node::has_settled(look.observed, node);
    (has_begun && said.is_founded && !ring.takes_writes(said.node_id)).then(|| {
        let advice = format!("allow connections between {host} and the other servers, port {}", wanted.port);
        let ill = NodeProblem::new("runs, but no other server hears from it", advice);
        NodeProblem { since_s: ring.unheard_ms(said.node_id).map(|ms| ms / 1_000), ..ill }
    })
}
