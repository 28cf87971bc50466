//! Queries the running daemons during one observation. In a large cluster only a few servers are asked for
//! the ring map, so that the cost grows linearly with the number of servers instead of quadratically.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::{ClusterId, RingVersion};
use dkc_cluster::control::{ControlReply, ControlRequest, NodeStatus, RoleStatus};
use dkc_inventory::model::node_dir;
use dkc_inventory::observed::{HostFacts, NodeView};
use dkc_platform::concurrent::join_all;
use tokio::sync::Mutex;

use crate::hosts::fleet::{ControlClient, Host};

pub(crate) struct Daemons {
    limit: Duration,
    may_be_brief: bool,
    /// The newest ring version of each cluster that this observation has fetched.
    fetched: Mutex<BTreeMap<ClusterId, RingVersion>>,
}

impl Daemons {
    pub(crate) fn new(limit: Duration, may_be_brief: bool) -> Daemons {
        Daemons { limit, may_be_brief, fetched: Mutex::default() }
    }

    /// Queries the running daemons of a host concurrently, so that a hung daemon does not delay the others.
    pub(crate) async fn query(&self, host: &Host, facts: &mut HostFacts) {
        let root = facts.root.clone();
        let running = facts.nodes.iter_mut().filter(|(_, view)| view.is_running());
        join_all(running.map(|(name, view)| {
            let dir = node_dir(&root, name);
            async move { self.query_one(host, &dir, view).await }
        }))
        .await;
    }

    async fn query_one(&self, host: &Host, dir: &str, view: &mut NodeView) {
        if let Ok(control) = host.control(dir).await {
            self.query_with(control, view).await;
        }
    }

    pub(crate) async fn query_with(&self, mut control: ControlClient, view: &mut NodeView) {
        let Some(status) = control.status(self.may_be_brief, self.limit).await else { return };
        let status = view.status.insert(status);
        if !matches!(status.role, RoleStatus::Server(_)) {
            return;
        }
        if self.wants_ring_of(status).await {
            let Ok(ControlReply::Meta(meta)) = control.ask(&ControlRequest::Meta, self.limit).await else {
                return;
            };
            if let Some(ring) = meta.as_ref().map(|meta| &meta.ring) {
                let mut fetched = self.fetched.lock().await;
                let newest = fetched.entry(ring.cluster).or_insert(ring.version);
                *newest = ring.version.max(*newest);
            }
            view.meta = meta;
            // A leave to stop servers changes no members, so planners ignore it. Their steps wait for it.
            if let Some(meta) = &mut view.meta {
                meta.operation.take_if(|lock| lock.is_leave());
            }
        }
        // The voters of the meta group always give the full reply. Servers refuse this request to a backup
        // node.
        let request = ControlRequest::Tokens { is_brief: status.is_brief() };
        if let Ok(ControlReply::Tokens(tokens)) = control.ask(&request, self.limit).await {
            view.tokens = Some(tokens);
        }
    }

    async fn wants_ring_of(&self, status: &NodeStatus) -> bool {
        !status.is_brief() || self.fetched.lock().await.get(&status.cluster_id) < Some(&status.ring_version)
    }
}
