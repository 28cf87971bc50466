//! Collects the status of a large cluster's servers through one of them (a roll call), instead of logging in
//! to every host.
//!
//! *Invariant:* a roll call answer is used only if the server's host could add nothing that `status` shows.
//! All other servers are queried on their hosts. So are the voters of the meta group, which report the ring
//! map.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::{ClusterName, NodeId};
use dkc_base::ordering::Gather;
use dkc_cluster::config::paths;
use dkc_cluster::control::{
    ControlReply, ControlRequest, ROLL_CALL_MAX, RoleStatus, RollCallAnswer, ServerStatus,
};
use dkc_inventory::model::{Inventory, NodeName, Server};
use dkc_inventory::observed::{NodeView, RunState};
use dkc_net::is_large;
use dkc_platform::concurrent::join_all;

use super::certificates;
use super::node_location::home_of;
use crate::hosts::fleet::{ControlClient, Fleet};

/// The servers whose roll call answers suffice, so that their hosts need not be queried.
pub(crate) type RollCallViews = BTreeMap<NodeName, NodeView>;

pub(crate) struct RollCaller<'a> {
    pub fleet: &'a Fleet,
    pub inventory: &'a Inventory,
    /// Timeout of a daemon's reply.
    pub limit: Duration,
}

impl RollCaller<'_> {
    /// Runs a roll call in every large cluster, for the servers that `is_wanted` selects.
    pub(crate) async fn call(&self, is_wanted: impl Fn(&Server) -> bool) -> RollCallViews {
        let calls = self.inventory.clusters.iter().map(|(name, cluster)| {
            self.call_cluster(name, cluster.servers.iter().filter(|server| is_wanted(server)).collect())
        });
        join_all(calls).await.into_iter().flatten().gather()
    }

    async fn call_cluster(&self, cluster: &ClusterName, servers: Vec<&Server>) -> RollCallViews {
        let mut views = RollCallViews::new();
        if !is_large(servers.len()) {
            return views;
        }
        let Some(mut caller) = self.caller(cluster, &servers).await else { return views };
        for some in servers.chunks(ROLL_CALL_MAX) {
            let request = ControlRequest::RollCall { nodes: some.iter().map(|item| item.node_id).collect() };
            // A server of an earlier release refuses this request.
            let Ok(ControlReply::Roll(answers)) = caller.ask(&request, self.limit).await else { break };
            views.extend(answers.into_iter().filter_map(|present| {
                let server = some.iter().find(|server| server.node_uuid == present.status.node_uuid)?;
                Some((NodeName::Server(cluster.clone(), server.number), view_of(server, present)?))
            }));
        }
        views
    }

    /// Connects to a voter of the meta group, because voters are connected to all servers. Any server can
    /// name the voters.
    async fn caller(&self, cluster: &ClusterName, servers: &[&Server]) -> Option<ControlClient> {
        let spread = [0, servers.len() / 2, servers.len() - 1].map(|at| servers[at].node_id);
        let (control, status) = self.first_to_answer(cluster, servers, &spread).await?;
        if status.meta_voters.contains(&status.node_id) {
            return Some(control);
        }
        Some(self.first_to_answer(cluster, servers, &status.meta_voters).await?.0)
    }

    async fn first_to_answer(
        &self,
        cluster: &ClusterName,
        servers: &[&Server],
        among: &[NodeId],
    ) -> Option<(ControlClient, ServerStatus)> {
        for server in servers.iter().filter(|server| among.contains(&server.node_id)) {
            if let Some(answer) = self.query(&NodeName::Server(cluster.clone(), server.number)).await {
                return Some(answer);
            }
        }
        None
    }

    async fn query(&self, node: &NodeName) -> Option<(ControlClient, ServerStatus)> {
        let (host, dir) = home_of(self.fleet, self.inventory, node).await.ok()?;
        let mut control = host.control(&dir).await.ok()?;
        match control.status(true, self.limit).await?.role {
            RoleStatus::Server(reported) => Some((control, reported)),
            RoleStatus::Slave(_) => None,
        }
    }
}

/// Converts a roll call answer to a node view. Returns `None` if the server is in an unusual state, because
/// advice then needs facts from its host.
fn view_of(
    server: &Server,
    RollCallAnswer { status, tokens, config_digest }: RollCallAnswer,
) -> Option<NodeView> {
    let reported = status.server()?;
    let is_as_deployed = server.deployed.as_ref().is_none_or(|deployed| *deployed == config_digest);
    let is_normal = reported.is_brief && reported.trouble.is_none() && reported.address == server.address;
    let certificate_days = certificates::days_until(status.certificate.as_ref()?.until_s)?;
    (is_as_deployed && is_normal).then(|| NodeView {
        exists: true,
        identity: Some(status.node_uuid),
        has_run: true,
        is_wanted: true,
        files: [(paths::CONFIG.to_owned(), config_digest)].into(),
        certificate_days: Some(certificate_days),
        run: RunState::Running { pid: status.pid },
        status: Some(Box::new(status)),
        tokens: Some(Box::new(tokens)),
        ..NodeView::default()
    })
}
