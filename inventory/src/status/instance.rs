//! One line for each node of all clusters: where it runs, what it belongs to, which release it is, and how it
//! is.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::condition::{NodeCondition, State};
use crate::model::{Inventory, NodeName};
use crate::observed::Observed;
use crate::ring_facts::RingFacts;

/// The reason of a server that `detach` took out of the ring.
const DETACHED: &str = "detached: a member without data";

/// A node among those of all clusters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct InstanceReport {
    /// Its directory's name.
    pub instance: String,
    /// `server` or `slave`.
    pub role: &'static str,
    /// Whose data it holds or gives access to.
    pub cluster: String,
    /// The configuration group of that cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<String>,
    /// Its host, and a server's port.
    pub address: String,
    /// The release that runs; what its link names is in `program`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// The digest of the program that its next start runs.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub program: Option<String>,
    /// Since its daemon was started.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uptime_s: Option<u64>,
    /// Its state.
    pub status: State,
    /// Why the state is what it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

impl InstanceReport {
    /// Of those that are registered, in this order.
    pub fn all(inventory: &Inventory, observed: &Observed, nodes: &[NodeName]) -> Vec<InstanceReport> {
        let facts = |name| Some((name, RingFacts::of(inventory, observed, name)?));
        let rings: BTreeMap<_, _> = inventory.clusters.keys().filter_map(facts).collect();
        let is_detached = |node: &NodeName| match node {
            NodeName::Server(name, number) => rings.get(name).is_some_and(|ring| ring.holds_nothing(*number)),
            NodeName::Slave(..) => false,
        };
        nodes
            .iter()
            .filter_map(|node| InstanceReport::of(inventory, observed, node, is_detached(node)))
            .collect()
    }

    fn of(
        inventory: &Inventory,
        observed: &Observed,
        node: &NodeName,
        is_detached: bool,
    ) -> Option<InstanceReport> {
        let cluster = inventory.clusters.get(node.cluster())?;
        let host = inventory.host_of(node)?;
        let condition = NodeCondition::of(inventory, observed, node);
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
            version: condition.said.as_ref().map(|said| said.release.clone()),
            program: observed.node(node).and_then(|view| view.program.clone()),
            uptime_s: condition.said.as_ref().map(|said| said.uptime_s),
            status: condition.state,
            why: condition.why.or(is_detached.then(|| DETACHED.to_owned())).or(condition.notice),
        })
    }
}
