//! Recognises a node whose data may only be out of sight. A disk may have been mounted over the data
//! directory, or the inventory may name another directory or login.
//!
//! *Invariant:* such a node is never called lost, and no advice for it deletes anything.

use dkc_base::ids::HostAddress;

use crate::facts::observed::{HostFacts, NodeView, ObservedState};
use crate::wanted::model::{Inventory, NodeName, Server, node_dir};
use crate::wording::error_ids;

/// A node that still answers, although dkc does not find its data.
pub(crate) struct HiddenNode<'a> {
    pub host: HostAddress,
    facts: &'a HostFacts,
    /// The evidence that the node runs, such as `answers on port 8020`.
    evidence: String,
    is_closed: bool,
}

impl<'a> HiddenNode<'a> {
    /// Returns `None` if the node's data was found, or if nothing shows that the node runs.
    pub(crate) fn find(inventory: &Inventory, observed: &'a ObservedState, node: &NodeName) -> Option<Self> {
        let host = inventory.host_of(node)?;
        // A host that answered only a roll call has no root.
        let facts = observed.facts(&host).filter(|facts| !facts.root.is_empty())?;
        let view = facts.nodes.get(node).filter(|view| view.identity.is_none())?;
        inventory.deployed_of(node)?;
        let servers = inventory.servers_of(node.cluster());
        let mut peers = servers.iter().filter_map(|peer| observed.node(peer));
        let evidence = match node {
            _ if view.status.is_some() => "answers".to_owned(),
            NodeName::Server(cluster, number) => {
                server_evidence(inventory.server(cluster, *number)?, facts, peers)?
            }
            NodeName::Slave(..) => {
                let uuid = inventory.uuid_of(node)?;
                peers.find(|peer| {
                    peer.tokens.as_ref().is_some_and(|view| view.connected.contains_key(&uuid))
                })?;
                "is connected to its servers".to_owned()
            }
        };
        Some(HiddenNode { host, facts, evidence, is_closed: view.is_closed })
    }

    /// Describes the problem, without a subject.
    pub(crate) fn message(&self) -> String {
        let HostFacts { user, root, .. } = self.facts;
        let verb = if self.is_closed { "cannot read" } else { "does not find" };
        format!("{}, but the user {user} {verb} its data in {root}", self.evidence)
    }

    pub(crate) fn advice(&self) -> Vec<String> {
        let (host, root) = (&self.host, &self.facts.root);
        if self.is_closed {
            return vec![format!("modify host --user USER {host}, with the user who deployed it")];
        }
        vec![
            format!("if a disk was mounted over {root} on {host}, unmount it"),
            format!("if the data is elsewhere: modify host {host} --data-dir DIRECTORY"),
            "if it was deleted, end the node's process".into(),
        ]
    }
}

/// The directory of a deployed server that lacks even dkc's markers. A wrong mount looks like a new disk, and
/// only the operator can tell them apart.
pub(crate) struct BlankDirectory {
    pub host: HostAddress,
    path: String,
    /// Another host that has a directory with the server's name, as after two disks were swapped.
    elsewhere: Option<HostAddress>,
}

impl BlankDirectory {
    pub(crate) fn find(inventory: &Inventory, observed: &ObservedState, node: &NodeName) -> Option<Self> {
        inventory.deployed_of(node).filter(|_| node.is_server())?;
        let host = inventory.host_of(node)?;
        let facts = observed.facts(&host).filter(|facts| !facts.root.is_empty())?;
        let view = facts.node(node);
        if view.identity.is_some() || view.marker.is_some() || view.is_closed {
            return None;
        }
        let root = (!facts.root_has_marker).then(|| facts.root.clone());
        let has_it = |other: &&HostAddress| {
            observed.facts(other).is_some_and(|it| it.other_nodes.contains(&node.to_string()))
        };
        let elsewhere = observed.hosts.keys().filter(|other| **other != host).find(has_it).cloned();
        let path =
            root.or_else(|| (view.exists || elsewhere.is_some()).then(|| node_dir(&facts.root, node)))?;
        Some(BlankDirectory { host, path, elsewhere })
    }

    /// Describes the problem, without a subject.
    pub(crate) fn message(&self) -> String {
        match &self.elsewhere {
            Some(other) => format!("does not run, and its directory is on {other}"),
            None => format!("does not run, and {} has none of dkc's files", self.path),
        }
    }

    pub(crate) fn advice(&self) -> [String; 2] {
        let BlankDirectory { host, path, elsewhere } = self;
        if let Some(other) = elsewhere {
            return [
                format!("check whether the disks or addresses of {host} and {other} were swapped"),
                format!("to keep it so: modify host {host} {other} --address {other},{host}"),
            ];
        }
        [
            format!("check the mounts on {host}: mount the disk of {path}, or unmount a disk that covers it"),
            format!("if the disk was replaced: explain {}", error_ids::LOST_DATA),
        ]
    }
}

fn server_evidence<'a>(
    server: &Server,
    facts: &HostFacts,
    peers: impl Iterator<Item = &'a NodeView>,
) -> Option<String> {
    let port = server.address.port;
    if facts.listener_on(server.address.host.as_str(), port).is_some() {
        return Some(format!("answers on port {port}"));
    }
    // Peers notice a death late, so the closed port overrules them on a host that dkc has set up. Without
    // the marker, SSH may have reached another machine than they do.
    let mut members = peers.filter_map(NodeView::server_status).flat_map(|status| &status.members);
    (!facts.root_has_marker && members.any(|member| member.node.node_id == server.node_id && member.is_up))
        .then(|| "answers its peers".to_owned())
}
