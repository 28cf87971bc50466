//! Builds a one-line report for each node of any cluster, with its address, cluster, release and state.

use std::collections::BTreeMap;

use dkc_base::ordering::Gather;
use serde::Serialize;

use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::reports::condition::{NodeCondition, State};
use crate::wanted::model::{Inventory, NodeName};

/// The reason shown for a server that `detach` took out of the ring.
const DETACHED: &str = "detached: a member without data";

/// The summary of one server or slave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct InstanceReport {
    /// The node's name, such as `c0-0`.
    pub instance: String,
    /// The node's role: `server` or `slave`.
    pub role: &'static str,
    /// The name of the node's cluster.
    pub cluster: String,
    /// The cluster's configuration group. It is `None` for a detached server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<String>,
    /// The node's host, followed by the port for a server.
    pub address: String,
    /// The release of the running daemon, which may differ from the installed `program`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The digest of the program that the node will run at its next start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    /// Seconds since the daemon started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uptime_s: Option<u64>,
    /// The node's state.
    pub status: State,
    /// The reason for the state, or a notice.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

impl InstanceReport {
    /// Returns the reports of `nodes`, in the order given. Nodes that are not registered are skipped.
    pub fn all(inventory: &Inventory, observed: &ObservedState, nodes: &[NodeName]) -> Vec<InstanceReport> {
        let facts = |name| Some((name, RingFacts::of(inventory, observed, name)?));
        let rings: BTreeMap<_, _> = inventory.clusters.keys().filter_map(facts).gather();
        let is_detached = |node: &NodeName| match node {
            NodeName::Server(name, number) => rings.get(name).is_some_and(|ring| ring.holds_nothing(*number)),
            NodeName::Slave(..) => false,
        };
        nodes
            .iter()
            .filter_map(|node| InstanceReport::new(inventory, observed, node, is_detached(node)))
            .collect()
    }

    fn new(
        inventory: &Inventory,
        observed: &ObservedState,
        node: &NodeName,
        is_detached: bool,
    ) -> Option<InstanceReport> {
        let cluster = inventory.clusters.get(node.cluster())?;
        let host = inventory.host_of(node)?;
        let condition = NodeCondition::for_node(inventory, observed, node);
        let (role, address) = match node {
            NodeName::Server(name, number) => {
                ("server", inventory.server(name, *number)?.address.to_string())
            }
            NodeName::Slave(..) => ("slave", host.to_string()),
        };
        Some(InstanceReport {
            instance: node.to_string(),
            role,
            cluster: node.cluster().to_string(),
            config: cluster.config.as_ref().filter(|_| !is_detached).map(ToString::to_string),
            address,
            version: condition.status.as_ref().map(|status| status.release.clone()),
            program: observed.node(node).and_then(|view| view.program.clone()),
            uptime_s: condition.status.as_ref().map(|status| status.uptime_s),
            status: condition.state,
            why: condition.reason.or(is_detached.then(|| DETACHED.to_owned())).or(condition.notice),
        })
    }
}
