//! Plans the steps for the joining members of `grow`, `attach` and `replace`.
//!
//! They are installed like any other node and registered in the ring before they start. They hold no data
//! until the merge.

use dkc_base::text::join;
use dkc_cluster::meta::MemberChange;
use dkc_cluster::ring;
use dkc_cluster::ring::ServiceState;

use super::authority::Authorities;
use super::change_members::Membership;
use super::deploy::{host_steps, install_refusals, node_steps, parameter_refusals};
use super::start::{is_running, port_refusals, start_action};
use super::steps::{ObservedNode, Phase, Steps, nodes_with_facts};
use super::{DeployRequest, HostAction, Refusal};
use crate::wanted::model::{NodeName, Server};

impl<'a> Membership<'a> {
    pub(super) fn grow_undo(&self) -> String {
        let joining = join(self.joining.iter().map(|server| format!("--no {}", server.number)), " ");
        // If the servers were detached members before, the undo detaches them again instead of removing them.
        let is_member = |server: &&Server| self.facts.view.ring.node(server.node_id).is_some();
        let verb = if !self.is_continued && self.joining.iter().all(is_member) { "detach" } else { "shrink" };
        format!("{verb} -n {} {joining}", self.request.cluster)
    }

    /// Returns the joining members that are not fully in service yet.
    pub(super) fn pending_joins(&self) -> Vec<&'a Server> {
        let is_in = |server: &&&Server| {
            !self.facts.view.ring.node(server.node_id).is_some_and(|node| {
                node.in_ring == ServiceState::ServiceIn && node.action == ring::MemberAction::None
            })
        };
        self.joining.iter().filter(is_in).copied().collect()
    }

    /// Returns the joining members with their hosts' facts. Adds the refusals that `deploy` and `start` would
    /// raise for them.
    pub(super) fn joining_nodes(&self, refusals: &mut Vec<Refusal>) -> Vec<ObservedNode<'a>> {
        let pending_joins = self.pending_joins();
        let nodes: Vec<NodeName> = pending_joins.iter().map(|server| self.node_name(server.number)).collect();
        let observed_nodes = nodes_with_facts(self.inventory, self.observed, &nodes, refusals);
        let deploy = self.deploy_request();
        refusals.extend(parameter_refusals(self.inventory, &nodes));
        refusals.extend(install_refusals(self.inventory, &deploy, &observed_nodes));
        let authorities = Authorities::new(self.inventory, &deploy.authorities, &observed_nodes);
        refusals.extend(authorities.refusals(&observed_nodes));
        refusals.extend(observed_nodes.iter().flat_map(|place| port_refusals(self.inventory, place)));
        observed_nodes
    }

    fn deploy_request(&self) -> DeployRequest {
        DeployRequest::new(&self.request.operation, &self.request.program, &self.request.authorities)
    }

    /// Installs new members, registers them in the ring, starts them and waits until they have joined.
    pub(super) fn join_steps(&self, steps: &mut Steps, new: &[ObservedNode<'_>]) {
        let deploy = self.deploy_request();
        let authorities = Authorities::new(self.inventory, &deploy.authorities, new);
        authorities.steps(steps, new);
        host_steps(steps, self.inventory, &deploy.program, new);
        for place in new {
            node_steps(steps, self.inventory, &deploy, &authorities, place);
        }
        for server in self.pending_joins() {
            if self.facts.view.ring.node(server.node_id).is_none() {
                let change = MemberChange::register(&self.inventory.server_entry(server));
                let text = format!("register No.{} ({}) in the ring", server.number, server.address);
                self.change(steps, Phase::Register, change, text);
            }
        }
        for place in new {
            if !is_running(place) {
                steps.node(Phase::Start, place, start_action(place));
            }
            if let NodeName::Server(name, number) = &place.node
                && let Some(server) = self.inventory.server(name, *number)
            {
                let node_id = server.node_id;
                steps.node(Phase::Join, place, HostAction::WaitJoined { dir: place.dir(), node_id });
            }
        }
    }
}
