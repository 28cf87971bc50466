//! Executes the steps that pair two clusters and change their roles. The servers do the work. An interrupted
//! shell cancels a planned promotion, and otherwise stops only the waiting.

use std::time::Duration;

use dkc_base::ids::ClusterName;
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::feed::{ClusterRole, FeedReply, FeedRequest, Order, Pairing, StandbyStatus, link_token_id};
use dkc_cluster::meta::{NewToken, REUSABLE_TOKEN_TTL_MAX_MS, TOKEN_USES_UNLIMITED};
use dkc_cluster::promotion::HEARTBEAT_INTERVAL;
use dkc_cluster::token::JoinToken;
use dkc_inventory::planning::{Endpoint, link_token_label};
use dkc_kv::standby::staging;
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;

use super::StepError;
use super::backup::{new_snapshot_id, unexpected_reply};
use super::servers::{ANSWER_TIMEOUT, Servers};
use crate::local::authority::{Authority, new_token};

/// A server waits up to 30 s for the outcome of an order.
const ORDER_ANSWER_TIMEOUT: Duration = Duration::from_secs(40);
/// A step fails if the servers have made no progress for this long.
const STUCK_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

impl Servers<'_> {
    pub(crate) async fn become_standby(
        &self,
        cluster: &ClusterName,
        (primary, endpoints): (&ClusterName, &[Endpoint]),
        author: &str,
    ) -> Result<(), StepError> {
        let source = Servers { endpoints, ..*self };
        let to_standby = self.issue_link_token(cluster, primary, author).await?;
        let to_primary = source.issue_link_token(primary, cluster, author).await?;
        let accepts = to_standby.id;
        source
            .order(Order::Pair(Pairing { name: cluster.clone(), token: to_standby, accepts: to_primary.id }))
            .await?;
        let generation = source.poll_role(|status| Ok(status.generation)).await?;
        self.order(Order::Follow(Pairing { name: primary.clone(), token: to_primary, accepts }, generation))
            .await
    }

    /// Issues the token with which the servers of `partner` connect to these servers.
    async fn issue_link_token(
        &self,
        cluster: &ClusterName,
        partner: &ClusterName,
        author: &str,
    ) -> Result<JoinToken, StepError> {
        let ring = match self.ask_any(&ControlRequest::Ring, ANSWER_TIMEOUT).await? {
            ControlReply::Ring(Some(ring)) => ring,
            other => return Err(unexpected_reply("a request for the ring", &other)),
        };
        let authority = Authority::open(self.authority_dir, cluster, ring.cluster);
        let authority = authority.map_err(|error| StepError::Refused(error.to_string()))?;
        let id = link_token_id(uuid::Uuid::new_v4());
        let (token, hash) =
            new_token(ring.cluster, id, &ring.nodes, Some(&authority)).map_err(StepError::Refused)?;
        let new = NewToken {
            id,
            hash,
            namespaces: vec![staging().clone()],
            uses: TOKEN_USES_UNLIMITED,
            ttl_ms: REUSABLE_TOKEN_TTL_MAX_MS,
            label: link_token_label(partner),
            by: author.into(),
        };
        self.change(&ControlRequest::IssueToken { token: new }).await?;
        Ok(token)
    }

    /// Gives the cluster an order, and waits for its outcome.
    pub(crate) async fn order(&self, order: Order) -> Result<(), StepError> {
        self.send_numbered_order(new_snapshot_id(), order).await
    }

    /// Runs a planned promotion. Ctrl-C cancels it, and the servers end it if the heartbeats stop.
    pub(crate) async fn promote(&self) -> Result<(), StepError> {
        let number = new_snapshot_id();
        // Each server has a loop of its own, so that a silent server does not delay the other heartbeats.
        let heartbeats = self.endpoints.iter().map(|endpoint| async move {
            loop {
                self.send_heartbeat(endpoint, number).await;
                tokio::time::sleep(HEARTBEAT_INTERVAL).await;
            }
        });
        let result = tokio::select! {
            biased;
            result = self.send_numbered_order(number, Order::Promote) => result,
            () = self.interrupt.pressed(1) => Err(StepError::Interrupted),
            _ = join_all(heartbeats) => Err(StepError::Interrupted),
        };
        if matches!(result, Err(StepError::Interrupted)) {
            (self.on_progress)("cancelling the promotion");
            let request = FeedRequest::Order(number, Order::Cancel).to_control();
            let reason = match self.ask_any(&request, ORDER_ANSWER_TIMEOUT).await.map(FeedReply::of_control) {
                Ok(FeedReply::Done) => return result,
                Ok(other) => other.into_error(),
                Err(error) => error.to_string(),
            };
            return Err(StepError::Refused(format!(
                "interrupted, but the promotion was not cancelled: {reason}"
            )));
        }
        result
    }

    /// Errors are ignored, because a server may be down.
    async fn send_heartbeat(&self, endpoint: &Endpoint, number: u64) {
        let request = FeedRequest::Order(number, Order::Heartbeat).to_control();
        let _ = self.request(endpoint, &request, ANSWER_TIMEOUT).await;
    }

    async fn send_numbered_order(&self, number: u64, order: Order) -> Result<(), StepError> {
        let has_heartbeats = order == Order::Promote;
        let request = FeedRequest::Order(number, order).to_control();
        let mut retry = Retry::within(STUCK_TIMEOUT, POLL_INTERVAL);
        for endpoint in self.endpoints.iter().cycle() {
            // An order depends on heartbeats only if the server that stores it has received one.
            if has_heartbeats {
                self.send_heartbeat(endpoint, number).await;
            }
            let reason =
                match self.request(endpoint, &request, ORDER_ANSWER_TIMEOUT).await.map(FeedReply::of_control)
                {
                    Ok(FeedReply::Done) => break,
                    Ok(FeedReply::Unavailable(reason)) => reason,
                    Ok(other) => return Err(StepError::Refused(other.into_error())),
                    Err(error) => error.to_string(),
                };
            if retry.is_late() {
                return Err(StepError::Refused(format!("{reason}; it may still finish: see standby status")));
            }
            self.wait_a_moment(&mut retry, &format!("retrying: {reason}")).await?;
        }
        Ok(())
    }

    pub(crate) async fn wait_standby(&self) -> Result<(), StepError> {
        self.poll_role(|status| match (status.role, &status.trouble, status.copied_percent) {
            (ClusterRole::Standby, None, None) => Ok(()),
            (ClusterRole::Standby, None, Some(percent)) => {
                Err(WaitReason::Working(format!("{percent} % copied")))
            }
            (ClusterRole::Standby, Some(reason), _) => Err(WaitReason::Stuck(reason.clone())),
            _ => Err(WaitReason::Stuck("the cluster is not a standby".into())),
        })
        .await
    }

    /// Asks for the cluster's role until `check` accepts it.
    async fn poll_role<T>(
        &self,
        check: impl Fn(StandbyStatus) -> Result<T, WaitReason>,
    ) -> Result<T, StepError> {
        let mut retry = Retry::within(STUCK_TIMEOUT, POLL_INTERVAL);
        loop {
            let queries = self.endpoints.iter().map(|endpoint| self.status_of(endpoint, false));
            let answers = join_all(queries).await;
            let status = answers.iter().flatten().find_map(|status| status.server()?.feed.standby.clone());
            match status.map_or(Err(WaitReason::Stuck("no server reports the cluster's role".into())), &check)
            {
                Ok(outcome) => return Ok(outcome),
                Err(WaitReason::Stuck(reason)) if retry.is_late() => {
                    return Err(StepError::Refused(reason));
                }
                Err(WaitReason::Stuck(reason)) => self.wait_a_moment(&mut retry, &reason).await?,
                Err(WaitReason::Working(text)) => {
                    retry = Retry::within(STUCK_TIMEOUT, POLL_INTERVAL);
                    self.wait_a_moment(&mut retry, &text).await?;
                }
            }
        }
    }

    async fn wait_a_moment(&self, retry: &mut Retry, text: &str) -> Result<(), StepError> {
        (self.on_progress)(text);
        retry.sleep().await;
        self.stop_if_requested()
    }
}

/// The reason why a step keeps waiting, as text for the operator.
enum WaitReason {
    Working(String),
    Stuck(String),
}
