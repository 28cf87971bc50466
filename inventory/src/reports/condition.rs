//! Derives the state of one node, and the reason for that state, from the facts that its host reported.

use dkc_cluster::control::NodeStatus;
use serde::Serialize;

use crate::facts::certificate_expiry::describe_certificate;
use crate::facts::hidden::HiddenNode;
use crate::facts::observed::{HostView, NodeView, ObservedState, RunState};
use crate::planning::CERTIFICATE_RENEW_DAYS;
use crate::wanted::model::{Inventory, NodeName};

/// The state of a node or cluster. Variants are ordered by severity, so the maximum of several states is the
/// worst one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, derive_more::Display)]
#[serde(rename_all = "lowercase")]
#[display(rename_all = "lowercase")]
pub enum State {
    /// Serving, with all replicas.
    Running,
    /// Serving while data moves.
    Merging,
    /// A node that was stopped for host maintenance, or a cluster that serves and lacks only such servers.
    Maintenance,
    /// Serving, but replicas or servers are missing.
    Degraded,
    /// The host or the daemon does not answer.
    Unknown,
    /// Not running.
    Stopped,
    /// Not serving although it should.
    Error,
}

impl State {
    /// Every state, from the best to the worst.
    pub const ALL: [State; 7] = [
        State::Running,
        State::Merging,
        State::Maintenance,
        State::Degraded,
        State::Unknown,
        State::Stopped,
        State::Error,
    ];

    /// Returns a description of the state for the reference manual.
    pub fn meaning(self) -> &'static str {
        match self {
            State::Running => "serving, with all replicas",
            State::Merging => "serving while data moves",
            State::Maintenance => "a node that is stopped for host maintenance, or its serving cluster",
            State::Degraded => "serving, but replicas or servers are missing",
            State::Unknown => "no answer",
            State::Stopped => "not running",
            State::Error => "not serving although it should",
        }
    }
}

/// A node's state, the reason for it, and the status that its daemon reported.
pub(crate) struct NodeCondition {
    pub(crate) state: State,
    pub(crate) reason: Option<String>,
    /// A warning about something that will need attention, although everything works now.
    pub(crate) notice: Option<String>,
    pub(crate) status: Option<Box<NodeStatus>>,
    pub(crate) restarts: u64,
}

impl NodeCondition {
    fn new(state: State, reason: Option<String>) -> NodeCondition {
        NodeCondition { state, reason, notice: None, status: None, restarts: 0 }
    }

    pub(crate) fn for_node(
        inventory: &Inventory,
        observed: &ObservedState,
        node: &NodeName,
    ) -> NodeCondition {
        if let Some(hidden) = HiddenNode::find(inventory, observed, node)
            && observed.node(node).is_none_or(|view| view.status.is_none())
        {
            return NodeCondition::new(State::Unknown, Some(hidden.message()));
        }
        let view = inventory.host_of(node).and_then(|host| observed.hosts.get(&host));
        match view {
            Some(HostView::Facts(facts)) => match facts.nodes.get(node) {
                Some(view) => NodeCondition { restarts: view.restarts, ..NodeCondition::of_view(view) },
                None => NodeCondition::new(State::Stopped, Some("not installed".into())),
            },
            Some(HostView::Silent { message, .. }) => {
                NodeCondition::new(State::Unknown, Some(message.clone()))
            }
            None => NodeCondition::new(State::Unknown, Some("not queried".into())),
        }
    }

    fn of_view(view: &NodeView) -> NodeCondition {
        if let Some(text) = &view.put_back {
            return NodeCondition::new(State::Error, Some(text.clone()));
        }
        if let Some(text) = view.damaged.as_ref().filter(|_| view.status.is_none()) {
            return NodeCondition::new(State::Error, Some(text.clone()));
        }
        match (&view.reported_run(), &view.status) {
            (RunState::Stopped, _) if !view.exists => {
                NodeCondition::new(State::Stopped, Some("not installed".into()))
            }
            (RunState::Stopped, _) => NodeCondition::new(State::Stopped, None),
            (RunState::Failing { message, .. }, _) => NodeCondition::new(State::Error, Some(message.clone())),
            (RunState::Orphaned { .. }, Some(status)) => {
                let reason =
                    "its supervisor has exited, so it would not restart after a crash: run start".into();
                NodeCondition {
                    status: Some(status.clone()),
                    ..NodeCondition::new(State::Running, Some(reason))
                }
            }
            (RunState::Running { pid } | RunState::Orphaned { pid }, None) => {
                let reason = match &view.waits_for {
                    Some(awaited) => format!("waiting for {awaited}"),
                    None => format!("process {pid} runs but does not answer"),
                };
                NodeCondition::new(State::Unknown, Some(reason))
            }
            (RunState::Running { .. }, Some(status)) => {
                let (ends, ended) = expiry_messages(view);
                let reason = problem_of(status).or(ended);
                let running = NodeCondition::new(State::Running, reason);
                NodeCondition { notice: ends, status: Some(status.clone()), ..running }
            }
        }
    }
}

/// Returns a notice and an error about the node's certificate. The notice is set while the certificate
/// expires within `CERTIFICATE_RENEW_DAYS`. The error is set once it has expired.
fn expiry_messages(view: &NodeView) -> (Option<String>, Option<String>) {
    match view.certificate_days {
        Some(days) if days < 0 => (None, Some(describe_certificate(Some(days)))),
        Some(days) if days < CERTIFICATE_RENEW_DAYS => (Some(describe_certificate(Some(days))), None),
        _ => (None, None),
    }
}

fn problem_of(status: &NodeStatus) -> Option<String> {
    status.server()?.trouble.clone()
}

/// Returns a node's state, judged from the facts that its host reported.
pub fn state_of(view: &NodeView) -> State {
    NodeCondition::of_view(view).state
}
