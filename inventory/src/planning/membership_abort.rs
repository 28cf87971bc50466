//! Removes the joining members of an aborted operation from the ring and the inventory, and stops them on
//! their hosts.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, NodeId};
use dkc_base::ordering::Gather;
use dkc_cluster::meta::{MemberChange, MembershipOperation};
use dkc_cluster::ring::{MemberAction, ServiceState};

use super::HostAction;
use super::cluster_state::is_up;
use super::membership_lock::MembershipChange;
use super::ring_changes::RingChangeBuilder;
use super::steps::{ObservedNode, Phase};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::{Inventory, NodeName, Server};

/// The joining members of an aborted operation.
///
/// Two kinds are not removed. A server that the inventory records as deployed stays a member without data. A
/// server that already holds its data stays in service.
pub(super) struct AbortedJoins<'a> {
    cluster: &'a ClusterName,
    observed: &'a ObservedState,
    undone: Vec<&'a Server>,
    /// The ids of all servers that are registered in the ring.
    members: BTreeSet<NodeId>,
    staying: Vec<&'a Server>,
}

impl<'a> AbortedJoins<'a> {
    pub(crate) fn new(
        inventory: &'a Inventory,
        observed: &'a ObservedState,
        ring: &RingFacts<'_>,
        cluster: &'a ClusterName,
        running: &MembershipOperation,
    ) -> AbortedJoins<'a> {
        let joining = MembershipChange::parse(&running.what).come;
        let servers = inventory.members_of(cluster);
        let new = servers.iter().filter(|server| {
            joining.contains(&server.address)
                && server.deployed.is_none()
                && !server.is_founder
                && !ring.view.removed.contains_key(&server.node_uuid)
        });
        let has_data = |server: &&Server| {
            ring.view.ring.node(server.node_id).is_some_and(|node| {
                node.in_ring == ServiceState::ServiceIn && node.action == MemberAction::None
            })
        };
        let (staying, undone): (Vec<&Server>, Vec<&Server>) = new.partition(has_data);
        let members = ring.view.ring.nodes.iter().map(|node| node.node_id).gather();
        AbortedJoins { cluster, observed, undone, members, staying }
    }

    fn node(&self, server: &Server) -> NodeName {
        NodeName::Server(self.cluster.clone(), server.number)
    }

    /// Returns the nodes to remove from the inventory.
    pub(crate) fn nodes(&self) -> Vec<NodeName> {
        self.undone.iter().map(|server| self.node(server)).collect()
    }

    /// Adds the steps that remove and stop these members. Call it after adding the steps that abort the
    /// merge.
    pub(crate) fn steps(&self, changes: &mut RingChangeBuilder<'_>) {
        for server in &self.undone {
            if self.members.contains(&server.node_id) {
                let text = format!("remove No.{} from the ring permanently", server.number);
                changes.change(MemberChange::RemoveNode { node: server.node_id }, text);
            }
            let (node, host) = (self.node(server), server.address.host.clone());
            let Some(facts) = self.observed.facts(&host) else { continue };
            let place = ObservedNode { node, host, facts, observed: self.observed };
            let view = place.view();
            if view.marker != Some(server.node_uuid) {
                continue;
            }
            let (dir, manager, uuid) = (place.dir(), facts.service, server.node_uuid);
            if is_up(&view) {
                changes.steps.node(Phase::Depart, &place, HostAction::StopNode { dir: dir.clone(), manager });
            }
            changes.steps.node(Phase::Depart, &place, HostAction::MarkRemoved { dir, uuid });
        }
    }

    pub(crate) fn impact_lines(&self) -> Vec<String> {
        let silent = self.undone.iter().filter(|server| self.observed.facts(&server.address.host).is_none());
        let silent = silent.map(|server| {
            let (node, host) = (self.node(server), &server.address.host);
            format!(
                "{host} does not answer: {node} is not stopped there; if it comes back, the ring refuses it"
            )
        });
        let staying = self.staying.iter().map(|server| {
            format!(
                "No.{0} already has its data and stays; to remove it: shrink -n {1} --no {0}",
                server.number, self.cluster
            )
        });
        silent.chain(staying).collect()
    }
}
