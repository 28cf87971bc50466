//! Lets a slave's router hand its commands to a router for the partner cluster, once that is the primary.
//!
//! A command that a fenced cluster refuses waits for the hand-over, within its deadline. The slave decides
//! which cluster is the primary (`partner/` in `dkc-slave`).

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dkc_base::ids::GroupId;
use dkc_cluster::feed::{ClusterRole, FeedReply, FeedRequest, LinkState, RoleView};
use dkc_cluster::wire::{Kind, WIRE_VERSION_LINK_STATE};
use dkc_kv::codec::{pack, unpack};

use dkc_net::Link;

use crate::{Router, Shared};

impl Shared {
    pub(crate) fn successor(&self) -> Option<Arc<Shared>> {
        self.successor.read().upgrade()
    }

    async fn ask_feed(&self, request: &FeedRequest, timeout: Duration) -> Option<FeedReply> {
        let able = Vec::from_iter(self.peers.links().into_iter().filter_map(|link| link.answering()));
        let client = able.get(dkc_platform::random::unique_u64() as usize % able.len().max(1))?;
        let answer = client.request(Kind::Feed, GroupId::META, &pack(request), timeout).await.ok()?;
        unpack(&answer.body, "reply of the change feed").ok()
    }

    async fn ask_role(&self, timeout: Duration) -> Option<RoleView> {
        let FeedReply::Role(view) = self.ask_feed(&FeedRequest::Role, timeout).await? else { return None };
        let was_standby = self.is_standby.swap(view.role == ClusterRole::Standby, Ordering::Relaxed);
        if was_standby && view.role == ClusterRole::Primary {
            self.switches.send_replace(());
        }
        Some(view)
    }
}

impl Router {
    pub(crate) fn current(&self) -> Arc<Shared> {
        self.shared.successor().unwrap_or_else(|| self.shared.clone())
    }

    /// Makes `other` execute the commands that are given to this router, or ends that with `None`. The
    /// caller must keep `other`, and must not let it forward its commands too.
    pub fn forward_to(&self, other: Option<&Router>) {
        let next = other.map_or_else(Weak::new, |other| Arc::downgrade(&other.shared));
        // The lock keeps commands from reaching the next cluster with the names of the previous one.
        let mut successor = self.shared.successor.write();
        if successor.ptr_eq(&next) {
            return;
        }
        if let Some((other, answerer)) = other.zip(self.shared.answerer.get()) {
            other.answer_surveys(answerer.clone());
        }
        self.shared.return_to_configured_names();
        *successor = next;
        drop(successor);
        self.shared.cache.iter().for_each(|cache| cache.forget_all());
        self.shared.switches.send_replace(());
    }

    /// Returns a receiver that signals each promotion after which this router has another primary. Positions
    /// in messages and changes lose their meaning then.
    pub fn switches(&self) -> tokio::sync::watch::Receiver<()> {
        self.shared.switches.subscribe()
    }

    /// Asks a standby for the state of its link to the primary. Only the leader of the first tablet knows it.
    pub async fn standby_link(&self, timeout: Duration) -> Option<LinkState> {
        let view = self.current().view()?;
        let ask = |link: &Arc<Link>| {
            let link = link.clone();
            Box::pin(async move {
                let client = link
                    .client()
                    .await
                    .ok()
                    .filter(|it| it.wire_version() >= WIRE_VERSION_LINK_STATE)
                    .ok_or(())?;
                let answer =
                    client.request(Kind::Feed, GroupId::META, &pack(&FeedRequest::Link), timeout).await;
                match unpack(&answer.map_err(drop)?.body, "state of the link") {
                    Ok(FeedReply::Link(state)) => Ok(state),
                    _ => Err(()),
                }
            })
        };
        let asked = Vec::from_iter(
            view.route(0).place.voters.iter().filter_map(|node| view.use_link(*node)).map(ask),
        );
        if asked.is_empty() { None } else { Some(futures::future::select_ok(asked).await.ok()?.0) }
    }

    /// Completes when a server of this router's own cluster has answered that the cluster is fenced.
    pub async fn is_fenced(&self) {
        self.shared.fenced.notified().await;
    }

    /// Sends a request to a random connected server of this router's own cluster. Returns `None` if there is
    /// none that knows the change feed, or if it does not answer in time.
    pub async fn ask_feed(&self, request: &FeedRequest, timeout: Duration) -> Option<FeedReply> {
        self.shared.ask_feed(request, timeout).await
    }

    /// Asks a server of this router's own cluster for the cluster's role, as [`Router::ask_feed`] does.
    pub async fn ask_role(&self, timeout: Duration) -> Option<RoleView> {
        self.shared.ask_role(timeout).await
    }

    /// Returns whether the cluster that takes the commands was a standby when it last reported its role.
    pub fn is_standby(&self) -> bool {
        self.current().is_standby.load(Ordering::Relaxed)
    }

    /// Updates [`Router::is_standby`], if a server answers in time.
    pub async fn refresh_role(&self, timeout: Duration) {
        self.current().ask_role(timeout).await;
    }
}
