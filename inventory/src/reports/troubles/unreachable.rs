//! Diagnoses hosts that do not answer. Only the host itself could give more information, so the advice never
//! suggests querying it again.

use dkc_base::ids::HostAddress;

use super::{DiagnosisContext, Kind, Problem, Severity};
use crate::facts::observed::Silence;
use crate::planning::Refusal;
use crate::wanted::model::{NodeName, Server};

/// Returns whether ssh has not found the host's name, which says nothing about the host itself.
fn is_unresolved(message: &str) -> bool {
    message.contains("Could not resolve hostname")
}

/// Returns advice for a host that does not answer.
pub(crate) fn silent_advice(host: &HostAddress, kind: Silence, message: &str) -> String {
    match kind {
        Silence::Hangs => format!("restart {host} (power off and on)"),
        Silence::Unreachable if is_unresolved(message) => {
            format!("make the name {host} resolve on this machine, in the DNS or in /etc/hosts")
        }
        Silence::Unreachable if message.contains("refused") => {
            format!("start sshd on {host}, or see whether a firewall refuses port 22")
        }
        Silence::Unreachable | Silence::Timeout => format!("switch {host} on, or fix its network"),
        Silence::Other => format!("log in by hand: ssh {host}"),
        Silence::Login | Silence::HostKeyUnknown | Silence::HostKeyChanged => {
            let refusal = Refusal::silent(host, kind, message);
            refusal.advice().into_iter().next().unwrap_or_default()
        }
    }
}

/// Returns the problem of a node whose host does not answer. `is_seen_up` says whether the cluster's servers
/// are still connected to the node.
pub(super) fn silent(
    context: &DiagnosisContext<'_>,
    node: &NodeName,
    subject: String,
    (kind, message): (Silence, &str),
    is_seen_up: bool,
) -> Problem {
    let host = context.host_of(node);
    let text = match kind {
        Silence::Hangs => format!("{host} hangs: its ssh port opens, but sshd is silent"),
        Silence::Timeout => format!("{host} does not answer: it is off or disconnected"),
        Silence::Unreachable => format!("{host} is unreachable: {message}"),
        _ => format!("{host}: {message}"),
    };
    let advice = silent_advice(&host, kind, message);
    let is_unreachable = matches!(kind, Silence::Unreachable | Silence::Timeout);
    if is_seen_up {
        let text =
            if is_unreachable { format!("works, but {host} does not answer this machine") } else { text };
        let advice = if is_unreachable && !is_unresolved(message) {
            format!("allow ssh connections from this machine to {host}")
        } else {
            advice
        };
        return Problem::new(Kind::Unreachable, Severity::Notice, subject, text).advise(advice);
    }
    let severity = if node.is_server() { Severity::Weak } else { Severity::Outage };
    let lost = advice_if_lost(context, node).filter(|_| !is_unresolved(message));
    let advice = [Some(advice), lost.filter(|_| is_unreachable || kind == Silence::Hangs)];
    let advice: Vec<String> = advice.into_iter().flatten().collect();
    Problem::new(Kind::Unreachable, severity, subject, text).advise(advice.join("; "))
}

/// Returns the problem of a server that does not answer a backup node, which cannot look at its host. The
/// text omits the network's error, so that an alert stays the same while that error varies.
pub(super) fn silent_port(
    context: &DiagnosisContext<'_>,
    node: &NodeName,
    server: &Server,
    subject: String,
) -> Problem {
    let (ring, address) = (context.ring.as_ref(), &server.address);
    if ring.is_some_and(|ring| ring.is_up(server.node_id)) {
        return Problem::new(
            Kind::Unreachable,
            Severity::Notice,
            subject,
            "works, but does not answer the backup node",
        )
        .advise(format!("allow connections from the backup node to {address}"));
    }
    // Without any answer, the fault may be the backup node's own.
    let lost =
        ring.and(advice_if_lost(context, node)).map(|advice| format!("; {advice}")).unwrap_or_default();
    Problem::new(Kind::Unreachable, Severity::Weak, subject, format!("does not answer at {address}"))
        .since(ring.and_then(|ring| ring.silent_ms(server.node_id)).map(|ms| ms / 1_000))
        .advise(format!("find the cause: status -n {}{lost}", context.cluster))
}

fn advice_if_lost(context: &DiagnosisContext<'_>, node: &NodeName) -> Option<String> {
    match node {
        NodeName::Server(cluster, number) if context.has_quorum() => {
            Some(format!("if it is lost: replace -n {cluster} --no {number} --address HOST:PORT"))
        }
        NodeName::Server(cluster, _) if context.has_lost_majority() => {
            Some(format!("if a majority is lost for good: recover -n {cluster} --dry-run"))
        }
        NodeName::Slave(cluster, id)
            if context.has_quorum() && context.inventory.proxies_of(cluster).contains(id) =>
        {
            let host = context.inventory.host_of(node)?;
            let host = context.inventory.name_of(&host);
            Some(format!("if it is lost: replace -n {cluster} --apps-of {host} --address HOST"))
        }
        _ => None,
    }
}
