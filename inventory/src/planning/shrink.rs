//! Plans the steps for the leaving members of `shrink`, `detach` and `replace`.
//!
//! No node stops before its data has moved. A removed member can never rejoin.

use dkc_base::text::join;
use dkc_cluster::ring::ServiceState;

use super::HostAction;
use super::change_members::Membership;
use super::cluster_state::is_up;
use super::restart::stop_action;
use super::steps::{ObservedNode, Phase, Steps};
use crate::facts::observed::HostView;
use crate::wanted::model::Server;

impl<'a> Membership<'a> {
    pub(super) fn leaving_numbers(&self) -> String {
        join(self.leaving.iter().map(|server| format!("No.{}", server.number)), " ")
    }

    pub(super) fn shrink_undo(&self) -> String {
        format!("grow -n {} HOST:PORT (a removed server cannot rejoin)", self.request.cluster)
    }

    /// Returns the leaving members that are still in service.
    pub(super) fn pending_departures(&self) -> Vec<&'a Server> {
        let is_in = |server: &&&Server| {
            let node = self.facts.view.ring.node(server.node_id);
            node.is_some_and(|node| node.in_ring == ServiceState::ServiceIn)
        };
        self.leaving.iter().filter(is_in).copied().collect()
    }

    /// Adds the steps that stop the leaving members and mark them as removed. Members on unreachable hosts
    /// are skipped, and the plan's impact lists them.
    pub(super) fn stop_steps(&self, steps: &mut Steps) {
        for server in &self.leaving {
            let node = self.node_name(server.number);
            let host = server.address.host.clone();
            let Some(facts) = self.observed.facts(&host) else { continue };
            let view = facts.node(&node);
            let place = ObservedNode { node, host, facts, observed: self.observed };
            if is_up(&view) {
                steps.node(Phase::Depart, &place, stop_action(&place));
            }
            if view.marker == Some(server.node_uuid) {
                let action = HostAction::MarkRemoved { dir: place.dir(), uuid: server.node_uuid };
                steps.node(Phase::Depart, &place, action);
            }
        }
    }

    /// Returns an impact line for each leaving member that says what happens to it.
    pub(super) fn describe_departures(&self) -> Vec<String> {
        let describe = |server: &&Server| {
            let (node, host) = (self.node_name(server.number), &server.address.host);
            match self.observed.hosts.get(host) {
                Some(HostView::Facts(_)) => {
                    format!("{node} cannot rejoin; its directory on {host} stays, marked as removed")
                }
                _ => format!(
                    "{host} does not answer: {node} is not stopped there; if it comes back, the ring refuses it"
                ),
            }
        };
        self.leaving.iter().map(describe).collect()
    }
}
