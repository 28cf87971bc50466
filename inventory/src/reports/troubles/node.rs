//! Detects the problems that servers and slaves have in common, on hosts that answer, and chooses the command
//! that fixes each problem.

use dkc_cluster::config::{NodeConfig, paths};

use super::{DiagnosisContext, Kind, Problem, Severity};
use crate::deployment::render;
use crate::edit::DEPLOYED_UNSEEN;
use crate::facts::certificate_expiry::describe_certificate;
use crate::facts::hidden::{BlankDirectory, HiddenNode};
use crate::facts::observed::{Failure, HostFacts, NodeView, ObservedState, RunState};
use crate::planning::{CERTIFICATE_RENEW_DAYS, startable_majority};
use crate::wanted::model::NodeName;
use crate::wording::duration::duration;

/// For this many seconds after an unexpected restart, a node is considered likely to crash again.
pub const RESTARTED_LATELY_S: u64 = 120;

/// The seconds that a node needs after its start to connect to its peers, even on busy hosts.
const CONNECTED_WITHIN_S: u64 = 15;

/// A node's problem and its advice, before a subject and a severity are attached.
pub(super) struct NodeProblem {
    pub kind: Kind,
    pub message: String,
    pub since_s: Option<u64>,
    pub advice: Option<String>,
}

impl NodeProblem {
    pub(crate) fn new(kind: Kind, text: impl Into<String>, advice: impl Into<String>) -> NodeProblem {
        NodeProblem { kind, message: text.into(), since_s: None, advice: Some(advice.into()) }
    }

    pub(crate) fn into_problem(self, subject: impl Into<String>, severity: Severity) -> Problem {
        let problem = Problem::new(self.kind, severity, subject, self.message);
        Problem { advice: self.advice, ..problem.since(self.since_s) }
    }
}

/// Returns whether the node has been running long enough that its start cannot explain a missing connection.
pub(super) fn has_settled(observed: &ObservedState, node: &NodeName) -> bool {
    observed
        .node(node)
        .and_then(|view| view.status.as_ref())
        .is_some_and(|status| status.uptime_s >= CONNECTED_WITHIN_S)
}

pub(super) fn node_command(verb: &str, node: &NodeName) -> String {
    match node {
        NodeName::Server(cluster, number) => format!("{verb} cluster -n {cluster} --no {number}"),
        NodeName::Slave(_, id) => format!("{verb} slave --id {id}"),
    }
}

pub(super) fn logs_command(node: &NodeName) -> String {
    match node {
        NodeName::Server(cluster, number) => format!("logs -n {cluster} --no {number}"),
        NodeName::Slave(_, id) => format!("logs --id {id}"),
    }
}

/// Returns the command that rewrites a node's configuration and certificates.
pub(super) fn rewrite_command(node: &NodeName) -> String {
    format!("deploy -n {} --config-only", node.cluster())
}

/// Returns the command that installs a new certificate. A node of an old release must be upgraded first.
pub(crate) fn renew_command(node: &NodeName, view: &NodeView) -> String {
    match (view.is_supported(), node.cluster()) {
        (true, _) => rewrite_command(node),
        (false, name) => format!("upgrade -n {name}, then deploy -n {name}"),
    }
}

/// Returns the advice to upgrade if the daemon's `message` is about a disk format that it does not know.
fn newer_program_command(node: &NodeName, message: &str) -> Option<String> {
    let is_too_old = Failure::of(message, node).needs_newer_program;
    is_too_old.then(|| format!("with the newest dkc: upgrade -n {}", node.cluster()))
}

/// Returns the command for a node that has lost its data. `rescue` rebuilds a server from the others if a
/// majority of them runs or can be started. Otherwise `recover` salvages the remaining data.
fn lost_data_command(context: &DiagnosisContext<'_>, node: &NodeName) -> String {
    match node {
        NodeName::Server(cluster, number) if context.ring.is_some() && !context.has_lost_majority() => {
            format!("rescue -n {cluster} --no {number}")
        }
        _ => match startable_majority(context.inventory, context.observed, context.cluster) {
            Some(stopped) => {
                let numbers: String = stopped.iter().map(|number| format!(" --no {number}")).collect();
                format!("restore the majority first: start cluster -n {}{numbers}", context.cluster)
            }
            None => format!("recover -n {} --dry-run", context.cluster),
        },
    }
}

/// Returns whether the node's directory is readable and has an identity, but no `node.yaml`.
fn lacks_configuration(view: &NodeView) -> bool {
    view.identity.is_some() && !view.files.contains_key(paths::CONFIG)
}

/// Returns a message if the node's certificate is missing or has expired.
fn certificate_message(view: &NodeView) -> Option<String> {
    match view.certificate_days {
        _ if view.is_closed => None,
        None => Some("it has no readable certificate".into()),
        Some(days) => (days < 0).then(|| describe_certificate(Some(days))),
    }
}

/// Describes how a `node.yaml` that was changed by hand affects the next start. Returns `None` if dkc wrote
/// the file, or if its deployed digest is unknown.
fn changed_configuration(context: &DiagnosisContext<'_>, node: &NodeName, view: &NodeView) -> Option<String> {
    let (present, deployed) = (view.files.get(paths::CONFIG)?, context.inventory.deployed_of(node)?);
    if present == deployed
        || deployed == DEPLOYED_UNSEEN
        || view.other_author.is_some()
        || view.config_written_at.is_some()
        || is_written(context, node, view)
    {
        return None;
    }
    let text = view.config_text.as_deref()?;
    Some(match NodeConfig::parse(text, paths::CONFIG) {
        Ok(_) => format!("its {} was changed by hand: the next start uses the change", paths::CONFIG),
        Err(error) => format!("would not start again: {error}"),
    })
}

/// Returns whether `node.yaml` equals the file that a deploy would write.
pub(super) fn is_written(context: &DiagnosisContext<'_>, node: &NodeName, view: &NodeView) -> bool {
    render::installed_config(context.inventory, node, view)
        .is_some_and(|wanted| render::is_written(&wanted, view))
}

/// Explains why a node is not serving. Returns `None` if its daemon answers and its data was not rolled back.
pub(super) fn not_serving(
    context: &DiagnosisContext<'_>,
    node: &NodeName,
    facts: &HostFacts,
) -> Option<NodeProblem> {
    let view = facts.node(node);
    if let Some(parts) = &view.put_back {
        return Some(NodeProblem::new(Kind::LostData, parts, lost_data_command(context, node)));
    }
    if view.status.is_some() {
        return None;
    }
    if let Some(hidden) = HiddenNode::find(context.inventory, context.observed, node) {
        return Some(NodeProblem::new(Kind::WrongDirectory, hidden.message(), hidden.advice().join("; ")));
    }
    if let Some(parts) = &view.damaged {
        // A daemon also reports a meta state of a later format as damaged.
        let command = newer_program_command(node, parts).unwrap_or_else(|| lost_data_command(context, node));
        return Some(NodeProblem::new(Kind::LostData, parts, command));
    }
    if !view.exists || (view.identity.is_none() && !view.is_closed) {
        let deploy = format!("deploy -n {}", node.cluster());
        return Some(if node.is_server() && context.inventory.deployed_of(node).is_some() {
            missing_data(context, node)
        } else {
            NodeProblem::new(Kind::NotInstalled, "is not installed", deploy)
        });
    }
    let problem = match &view.reported_run() {
        RunState::Running { pid } | RunState::Orphaned { pid } => match &view.waits_for {
            Some(text) => NodeProblem {
                kind: Kind::NodeWaits,
                message: format!("waits for {text}"),
                since_s: None,
                advice: None,
            },
            None => NodeProblem::new(
                Kind::NodeHangs,
                format!("process {pid} runs and does not answer"),
                node_command("restart", node),
            ),
        },
        RunState::Stopped => {
            let text = if view.is_wanted { "is down unexpectedly" } else { "is stopped" };
            let text = if context.inventory.as_backup_node(node).is_some() {
                format!("{text}, so its backups and alerts have stopped")
            } else {
                text.to_owned()
            };
            unusable_files(node, &view)
                .unwrap_or_else(|| NodeProblem::new(Kind::NodeStopped, text, node_command("start", node)))
        }
        RunState::Failing { message, .. } => crash_problem(context, node, &view, message),
    };
    Some(NodeProblem { since_s: problem.since_s.or(view.ended_s), ..problem })
}

/// Diagnoses a server that neither runs nor has its data.
fn missing_data(context: &DiagnosisContext<'_>, node: &NodeName) -> NodeProblem {
    match BlankDirectory::find(context.inventory, context.observed, node) {
        Some(blank) => NodeProblem::new(Kind::LostData, blank.message(), blank.advice().join("; ")),
        None => NodeProblem::new(Kind::LostData, "has lost its data", lost_data_command(context, node)),
    }
}

/// Diagnoses a node that cannot start because its configuration or its certificate is unusable.
fn unusable_files(node: &NodeName, view: &NodeView) -> Option<NodeProblem> {
    if lacks_configuration(view) {
        let text = format!("does not run: its {} is gone", paths::CONFIG);
        return Some(NodeProblem::new(Kind::ChangedConfiguration, text, rewrite_command(node)));
    }
    Some(NodeProblem::new(
        Kind::Certificate,
        format!("does not run: {}", certificate_message(view)?),
        renew_command(node, view),
    ))
}

/// Diagnoses a daemon that has exited unexpectedly or keeps crashing.
fn crash_problem(
    context: &DiagnosisContext<'_>,
    node: &NodeName,
    view: &NodeView,
    message: &str,
) -> NodeProblem {
    let is_written = is_written(context, node, view) && certificate_message(view).is_none();
    if is_written && view.is_changed_since {
        return NodeProblem::new(
            Kind::NodeStopped,
            "is repaired, but not started yet",
            node_command("start", node),
        );
    }
    if let Some(problem) = unusable_files(node, view) {
        return problem;
    }
    let keeps_crashing = matches!(view.reported_run(), RunState::Failing { keeps_crashing: true, .. });
    let text = format!("does not run: {}", Failure::of(message, node).cause);
    if let Some(command) = newer_program_command(node, message) {
        return NodeProblem::new(Kind::NodeCrashed, text, command);
    }
    match (is_written, keeps_crashing) {
        (false, _) => NodeProblem::new(Kind::NodeCrashed, text, rewrite_command(node)),
        (true, true) => NodeProblem::new(Kind::NodeCrashed, text, logs_command(node)),
        (true, false) => NodeProblem::new(Kind::NodeCrashed, text, node_command("start", node)),
    }
}

/// Returns the problems of a server or slave whose daemon answers.
pub(super) fn running_problems(
    context: &DiagnosisContext<'_>,
    node: &NodeName,
    view: &NodeView,
) -> Vec<(Severity, NodeProblem)> {
    use Severity::{Notice, Weak};
    let mut found = Vec::new();
    if lacks_configuration(view) {
        let text = format!("its {} is gone: it would not start again", paths::CONFIG);
        found.push((Notice, NodeProblem::new(Kind::ChangedConfiguration, text, rewrite_command(node))));
    }
    let changed = changed_configuration(context, node, view);
    found.extend(
        changed
            .map(|text| (Notice, NodeProblem::new(Kind::ChangedConfiguration, text, rewrite_command(node)))),
    );
    match (certificate_message(view), view.certificate_days) {
        (Some(parts), _) => {
            found.push((Weak, NodeProblem::new(Kind::Certificate, parts, renew_command(node, view))))
        }
        (None, Some(days)) if days < CERTIFICATE_RENEW_DAYS => {
            found.push((
                Notice,
                NodeProblem::new(
                    Kind::Certificate,
                    describe_certificate(Some(days)),
                    renew_command(node, view),
                ),
            ));
        }
        _ => {
            let cause = view.status.as_ref().and_then(|status| status.certificate.as_ref()?.trouble.as_ref());
            let text = cause.map(|cause| format!("its certificate was not renewed: {cause}"));
            found.extend(
                text.map(|text| {
                    (Notice, NodeProblem::new(Kind::Certificate, text, renew_command(node, view)))
                }),
            );
        }
    }
    if matches!(view.run, RunState::Orphaned { .. }) {
        let text = "its supervisor has exited, so it would not restart after a crash";
        found.push((Notice, NodeProblem::new(Kind::NoSupervisor, text, node_command("start", node))));
    }
    let up_s = view.status.as_ref().map_or(u64::MAX, |status| status.uptime_s);
    if view.restarts > 0 && up_s < RESTARTED_LATELY_S {
        found.push((
            Notice,
            NodeProblem::new(Kind::NodeRestarted, describe_restarts(view, up_s), logs_command(node)),
        ));
    }
    found
}

/// Describes recent restarts, for example as `was killed 3 times, the last time 12 s ago`.
fn describe_restarts(view: &NodeView, up_s: u64) -> String {
    let reason = view.last_end_reason();
    let times = match view.restarts {
        1 => "once".to_owned(),
        times => format!("{times} times, the last time"),
    };
    let ago = duration(up_s);
    match reason {
        // Only root, the node's own user or the kernel's OOM killer can send this signal.
        Some(reason) if reason.contains("SIGKILL") => {
            format!("was killed {times} {ago} ago, by a user or the out-of-memory killer")
        }
        Some(reason) => format!("exited {times} {ago} ago, and was restarted: {reason}"),
        None => format!("exited {times} {ago} ago, and was restarted"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_failure_cause_is_the_daemons_error_message_and_never_its_last_log_line() {
        let node: NodeName = "c0-slave0".parse().unwrap();
        let check = |message: &str, want: &str| assert_eq!(Failure::of(message, &node).cause, want);
        check(
            "supervisor not restarting the daemon: exit status: 78: dkcd: /var/lib/dkc/c0-slave0/node.yaml:2:10: version: invalid",
            "node.yaml:2:10: version: invalid",
        );
        check("systemd gave up (exit-code: node.yaml:3:1: too small (0))", "node.yaml:3:1: too small (0)");
        check("it keeps crashing (exit status: 74: dkcd: disk full), restarted 5 times", "disk full");
        check("systemd gave up (exit-code)", "systemd gave up (exit-code)");
        check(
            "it keeps crashing (signal: 9 (SIGKILL)), restarted 2 times",
            "it keeps crashing (signal: 9 (SIGKILL)), restarted 2 times",
        );
        let logged =
            "signal: 9 (SIGKILL): 2026-12-24T03:59:41.271090Z  INFO connected server=10.77.0.11:8020";
        check(logged, "signal: 9 (SIGKILL)");
    }
}
