//! Hears the servers of a large ring through one of them, instead of logging in to each host.
//!
//! *Invariant:* only of a server about which its host would tell nothing more that `status` shows. All
//! others, and the voters of the meta group, which tell the ring, are asked on their hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_core::config::layout;
use dkc_core::control::{ControlReply, ControlRequest, Present, ROLL_CALL_MAX, RoleStatus, ServerStatus};
use dkc_core::ids::{ClusterName, NodeId};
use dkc_inventory::model::{Inventory, NodeName, Server};
use dkc_inventory::observed::{NodeView, RunState};
use dkcd::net::is_large;

use super::home::home_of;
use crate::authority;
use crate::world::{ControlClient, World};

/// The servers that need no look at their hosts.
pub type Heard = BTreeMap<NodeName, NodeView>;

pub struct Roll<'a> {
    pub world: &'a World,
    pub inventory: &'a Inventory,
    /// Timeout of a daemon's reply.
    pub limit: Duration,
}

impl Roll<'_> {
    /// Of all large clusters, the servers that are wanted.
    pub async fn call(&self, is_wanted: impl Fn(&Server) -> bool) -> Heard {
        let calls = self.inventory.clusters.iter().map(|(name, cluster)| {
            self.call_cluster(name, cluster.servers.iter().filter(|server| is_wanted(server)).collect())
        });
        futures::future::join_all(calls).await.into_iter().flatten().collect()
    }

    async fn call_cluster(&self, cluster: &ClusterName, servers: Vec<&Server>) -> Heard {
        let mut heard = Heard::new();
        if !is_large(servers.len()) {
            return heard;
        }
        let Some(mut caller) = self.caller(cluster, &servers).await else { return heard };
        for some in servers.chunks(ROLL_CALL_MAX) {
            let request = ControlRequest::RollCall { nodes: some.iter().map(|it| it.node_id).collect() };
            // An earlier release refuses it.
            let Ok(ControlReply::Roll(answers)) = caller.ask(&request, self.limit).await else { break };
            heard.extend(answers.into_iter().filter_map(|present| {
                let server = some.iter().find(|server| server.node_uuid == present.status.node_uuid)?;
                Some((NodeName::Server(cluster.clone(), server.number), view_of(server, present)?))
            }));
        }
        heard
    }

    /// A voter of the meta group, which is connected to all servers. Any server names the voters.
    async fn caller(&self, cluster: &ClusterName, servers: &[&Server]) -> Option<ControlClient> {
        let far_apart = [0, servers.len() / 2, servers.len() - 1].map(|at| servers[at].node_id);
        let (control, said) = self.first_to_answer(cluster, servers, &far_apart).await?;
        if said.meta_voters.contains(&said.node_id) {
            return Some(control);
        }
        Some(self.first_to_answer(cluster, servers, &said.meta_voters).await?.0)
    }

    async fn first_to_answer(
        &self,
        cluster: &ClusterName,
        servers: &[&Server],
        among: &[NodeId],
    ) -> Option<(ControlClient, ServerStatus)> {
        for server in servers.iter().filter(|server| among.contains(&server.node_id)) {
            if let Some(answer) = self.ask(&NodeName::Server(cluster.clone(), server.number)).await {
                return Some(answer);
            }
        }
        None
    }

    async fn ask(&self, node: &NodeName) -> Option<(ControlClient, ServerStatus)> {
        let (host, dir) = home_of(self.world, self.inventory, node).await.ok()?;
        let mut control = host.control(&dir).await.ok()?;
        match control.ask(&ControlRequest::Status { is_brief: true }, self.limit).await.ok()? {
            ControlReply::Status(status) => match status.role {
                RoleStatus::Server(said) => Some((control, said)),
                RoleStatus::Slave(_) => None,
            },
            _ => None,
        }
    }
}

/// `None` where advice would need what only the host knows.
fn view_of(server: &Server, Present { status, tokens, config_digest }: Present) -> Option<NodeView> {
    let RoleStatus::Server(said) = &status.role else { return None };
    let is_as_deployed = server.deployed.as_ref().is_none_or(|deployed| *deployed == config_digest);
    let is_usual = said.is_brief && said.trouble.is_none() && said.address == server.address;
    let certificate_days = authority::days_until(status.certificate.as_ref()?.until_s)?;
    (is_as_deployed && is_usual).then(|| NodeView {
        exists: true,
        identity: Some(status.node_uuid),
        has_run: true,
        is_wanted: true,
        files: [(layout::CONFIG.to_owned(), config_digest)].into(),
        certificate_days: Some(certificate_days),
        run: RunState::Running { pid: status.pid },
        status: Some(Box::new(status)),
        tokens: Some(Box::new(tokens)),
        ..NodeView::default()
    })
}
