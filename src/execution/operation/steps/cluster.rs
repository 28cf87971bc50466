//! Executes cluster actions by sending requests to any server that answers. It never decides which members
//! join or leave.
//!
//! *Invariant:* requests are idempotent, so a request whose endpoint fails is retried at the next endpoint.
//!
//! *Invariant:* the meta group's refusals are reported verbatim.

use std::time::Duration;

use dkc_base::ids::{NodeId, NodeUuid, TabletId};
use dkc_cluster::control::{ControlRequest, MetaView, NodeStatus};
use dkc_cluster::feed::Order;
use dkc_cluster::meta::{MemberChange, OperationId};
use dkc_cluster::ring::{MemberAction, ServiceState};
use dkc_inventory::planning::ClusterAction;
use dkc_inventory::ring_facts::RingFacts;
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;

use super::catch_up_wait::CatchUpWait;
use super::host::{StepError, pause};
use super::leave::ENDPOINTS_MAX;
use super::servers::{CHANGE_ANSWER_TIMEOUT, Proposal, Servers};
use crate::interrupt::Interrupt;

/// The timeout for one change, including all retries. It allows for several elections and a host that times
/// out.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// A merge or split that makes no progress for this long counts as stuck, usually on a member that is down.
const MERGE_STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a health check waits for leaders to settle and followers to catch up.
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(400);
const ENDPOINT_PAUSE: Duration = Duration::from_millis(500);

/// The answers of all reachable endpoints at one moment.
pub(super) struct EndpointViews(Vec<(Box<MetaView>, Box<NodeStatus>)>);

impl EndpointViews {
    pub(super) fn facts(&self) -> Option<RingFacts<'_>> {
        RingFacts::from_answers(self.0.iter().map(|(view, status)| (Some(&**view), &**status)))
    }
}

impl Servers<'_> {
    /// Dispatches the action to the request or method that implements it.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) async fn run(&self, action: &ClusterAction) -> Result<(), StepError> {
        match action {
            ClusterAction::BeginOperation { id, holder, what, .. } => {
                self.acquire_lock(*id, holder, what).await
            }
            ClusterAction::TakeOver { id, holder } => self.take_over(*id, holder).await,
            ClusterAction::EndOperation { id } => {
                self.change(&ControlRequest::EndOperation { id: *id }).await
            }
            ClusterAction::ChangeMembers { operation, change, .. } => {
                let (operation, change) = (*operation, change.clone());
                self.change(&ControlRequest::Change { operation, change }).await
            }
            // Servers keep revoked access ids and revoked identities in one list, so the request is the same.
            ClusterAction::RevokeSlave { uuid, id, by }
            | ClusterAction::TakeBack { access: uuid, slave: id, by, .. } => {
                let (uuid, id, by) = (*uuid, *id, by.clone());
                self.revoke(&ControlRequest::RevokeSlave { uuid, id, by }, uuid).await
            }
            ClusterAction::IssueToken { token } => {
                self.change(&ControlRequest::IssueToken { token: token.clone() }).await
            }
            // The id of a reusable token is the access id of its slaves.
            ClusterAction::RevokeToken { id, by } => {
                self.revoke(&ControlRequest::RevokeToken { id: *id, by: by.clone() }, NodeUuid(id.0)).await
            }
            ClusterAction::WaitSplit { tablets } => self.wait_split(tablets).await,
            ClusterAction::BackUp { .. } => self.back_up(action).await,
            ClusterAction::Restore(records) => self.restore(records).await,
            ClusterAction::Salvage { .. } => self.salvage(action, &[], false).await,
            ClusterAction::SalvageEncrypted { salvage, encrypt_to, is_restored } => {
                self.salvage(salvage, encrypt_to, *is_restored).await
            }
            ClusterAction::RestoreSalvaged { directory, operation } => {
                self.restore_salvaged(directory, operation).await
            }
            ClusterAction::RequireTolerance { failures } => self.require_tolerance(*failures).await,
            ClusterAction::Merge { operation, come, leave } => {
                self.merge(*operation, &|view| is_change_done(view, come, leave)).await
            }
            ClusterAction::MergeReplicas { operation, replicas } => {
                let is_done = |MetaView { merge, ring, .. }: &MetaView| {
                    merge.is_none() && ring.replicas == *replicas && !ring.needs_other_replicas()
                };
                self.merge(*operation, &is_done).await
            }
            ClusterAction::MergeZones { operation, zones } => {
                self.merge(*operation, &|view| view.merge.is_none() && view.ring.has_zones(zones)).await
            }
            ClusterAction::SaveReplaced { records, cluster, name, directory, encrypt_to } => {
                self.save_replaced(records, cluster, (name, directory), encrypt_to).await
            }
            ClusterAction::RestoreLive(records) => self.restore_live(records).await,
            ClusterAction::BecomeStandby { cluster, primary, primary_endpoints, by } => {
                self.become_standby(cluster, (primary, primary_endpoints), by).await
            }
            ClusterAction::WaitStandby => self.wait_standby().await,
            ClusterAction::Promote { is_forced: true } => self.order(Order::ForcePromote).await,
            ClusterAction::Promote { .. } => self.promote().await,
            ClusterAction::Unpair { .. } => self.order(Order::Unpair).await,
            ClusterAction::Canary => self.canary().await,
            ClusterAction::WaitHealthy { failures } => self.wait_healthy(*failures).await,
            ClusterAction::StartMove(moved) => self.start_move(moved).await,
            ClusterAction::WaitMove(moved) => self.wait_until_moved(moved).await,
            ClusterAction::AbortMove(moved) => self.abort_move(moved).await,
        }
    }

    /// Acquires the ring's lock. A refusal is reported as [`StepError::Held`].
    async fn acquire_lock(&self, id: OperationId, holder: &str, what: &str) -> Result<(), StepError> {
        let (holder, what) = (holder.to_owned(), what.to_owned());
        // Send the first heartbeat before locking, so that other operators never see a lock without one.
        self.send_lock_heartbeat(id).await;
        match self.change(&ControlRequest::BeginOperation { id, holder, what }).await {
            Err(StepError::Illegal(reason)) => Err(StepError::Held(reason)),
            result => result,
        }
    }

    /// Tries one endpoint after another until the change is applied or the ring refuses it.
    pub(super) async fn change(&self, request: &ControlRequest) -> Result<(), StepError> {
        let mut retry = Retry::within(CHANGE_TIMEOUT, ENDPOINT_PAUSE);
        let mut last = "none of its servers is reachable".to_owned();
        let mut tries_left = self.endpoints.len().min(ENDPOINTS_MAX);
        loop {
            for endpoint in self.endpoints {
                match Proposal::of(self.request(endpoint, request, CHANGE_ANSWER_TIMEOUT).await) {
                    Proposal::Applied => return Ok(()),
                    Proposal::NoLeader { .. } if tries_left > 1 => {
                        tries_left -= 1;
                        last = format!("{} reaches no leader of the meta group", endpoint.host);
                    }
                    Proposal::LeaveHeld(message) => {
                        self.end_abandoned_leave().await;
                        last = message;
                        break;
                    }
                    Proposal::Refused(message) | Proposal::NoLeader { message, may_apply: false } => {
                        return Err(StepError::Illegal(message));
                    }
                    Proposal::Unknown(message) | Proposal::NoLeader { message, .. } => last = message,
                }
                if self.interrupt.count() > 1 {
                    return Err(StepError::Interrupted);
                }
            }
            if retry.is_late() {
                return Err(StepError::Refused(format!("cannot change the ring: {last}")));
            }
            (self.on_progress)(&format!("retrying: {last}"));
            retry.pause().await;
        }
    }

    /// Queries all endpoints concurrently, and omits the ones that do not answer.
    pub(super) async fn poll(&self) -> EndpointViews {
        let each = self.endpoints.iter().map(|endpoint| async move {
            let status = self.status_of(endpoint, true).await?;
            Some((self.view_of(endpoint).await?, status))
        });
        EndpointViews(join_all(each).await.into_iter().flatten().collect())
    }

    /// Waits until the new tablets are in the ring map. The cluster completes splits automatically.
    async fn wait_split(&self, tablets: &[TabletId]) -> Result<(), StepError> {
        let mut stall = StallDetector::new();
        loop {
            let answers = self.poll().await;
            let waits_for = match answers.facts() {
                None => "none of its servers answers".to_owned(),
                Some(facts) => {
                    let ring = &facts.view.ring;
                    let left = tablets.iter().filter(|tablet| ring.place_of(**tablet).is_none()).count();
                    if left == 0 {
                        return Ok(());
                    }
                    format!("splitting: {} of {} done", tablets.len() - left, tablets.len())
                }
            };
            stall.observe(&waits_for);
            (self.on_progress)(&waits_for);
            stall.pause(self.interrupt, &waits_for).await?;
        }
    }

    async fn require_tolerance(&self, failures: u32) -> Result<(), StepError> {
        let answers = self.poll().await;
        let tolerates = answers.facts().and_then(|facts| facts.tolerates());
        match tolerates {
            Some(now) if now >= failures => Ok(()),
            Some(now) => Err(StepError::Illegal(format!(
                "the cluster tolerates {now} failures now; it tolerated {failures} when the plan was made"
            ))),
            None => Err(StepError::Illegal("a tablet has too few running replicas".into())),
        }
    }

    /// Watches the merge until it completes, and sends MERGE and COMPMERGE where automerge does not.
    async fn merge(
        &self,
        operation: OperationId,
        is_done: &(dyn Fn(&MetaView) -> bool + Sync),
    ) -> Result<(), StepError> {
        let mut has_merged = false;
        let mut stall = StallDetector::new();
        loop {
            let answers = self.poll().await;
            let Some(facts) = answers.facts() else {
                stall.pause(self.interrupt, "none of its servers answers").await?;
                continue;
            };
            let view = facts.view;
            if view.operation.as_ref().is_none_or(|running| running.id != operation) && !is_done(view) {
                return Err(StepError::Illegal(
                    "another operator ended the operation (ring abortmerge?)".into(),
                ));
            }
            if is_done(view) {
                return Ok(());
            }
            if has_merged && view.merge.is_none() && view.is_automerge_held {
                return Err(StepError::Illegal("the merge was aborted (ABORTMERGE)".into()));
            }
            has_merged |= view.merge.is_some();
            if let Some(change) = due_merge_command(view) {
                match self.change(&ControlRequest::Change { operation: Some(operation), change }).await {
                    // The view was stale: look again.
                    Ok(()) | Err(StepError::Illegal(_)) => {}
                    Err(error) => return Err(error),
                }
            }
            let text = facts.progress().map_or("waiting for MERGE".into(), |progress| progress.words());
            stall.observe(&format!("{text} {}", view.ring.version));
            let down: Vec<String> = facts.down().iter().map(|node| format!("No.{}", node.number)).collect();
            let waits_for = if down.is_empty() { text } else { format!("{text}; {} down", down.join(", ")) };
            (self.on_progress)(&waits_for);
            stall.pause(self.interrupt, &waits_for).await?;
        }
    }

    async fn wait_healthy(&self, failures: u32) -> Result<(), StepError> {
        let mut retry = Retry::within(HEALTHY_TIMEOUT, POLL_INTERVAL);
        let mut copies = CatchUpWait::new();
        loop {
            let answers = self.poll().await;
            let Some(mut unhealthy) = unhealthy_reason(answers.facts(), failures) else { return Ok(()) };
            if let Some(progress) = copies.progress(answers.facts().as_slice()) {
                (retry, unhealthy) = (Retry::within(HEALTHY_TIMEOUT, POLL_INTERVAL), progress);
            }
            if retry.is_late() {
                return Err(StepError::Refused(format!(
                    "the ring is still incomplete after {} s: {unhealthy}",
                    HEALTHY_TIMEOUT.as_secs()
                )));
            }
            (self.on_progress)(&format!("waiting: {unhealthy}"));
            pause(&mut retry, self.interrupt, 1).await?;
        }
    }
}

/// Returns whether all members have joined and left as planned.
fn is_change_done(view: &MetaView, joining: &[NodeId], leave: &[NodeId]) -> bool {
    let has_joined = |id: &NodeId| {
        let node = view.ring.node(*id);
        node.is_some_and(|node| node.in_ring == ServiceState::ServiceIn && node.action == MemberAction::None)
    };
    let has_left =
        |id: &NodeId| view.ring.node(*id).is_none_or(|node| node.in_ring == ServiceState::ServiceOut);
    view.merge.is_none() && joining.iter().all(has_joined) && leave.iter().all(has_left)
}

/// Returns the MERGE or COMPMERGE command that is due, unless automerge will issue it.
fn due_merge_command(view: &MetaView) -> Option<MemberChange> {
    let is_automatic = view.is_automerge && !view.is_merge_suspended && !view.is_automerge_held;
    match &view.merge {
        _ if is_automatic => None,
        None => Some(MemberChange::Merge),
        Some(merge) if merge.is_caught_up() && !merge.is_completing() => Some(MemberChange::CompleteMerge),
        Some(_) => None,
    }
}

/// Returns the reason why the cluster is not healthy yet, or `None` if it is.
fn unhealthy_reason(facts: Option<RingFacts<'_>>, failures: u32) -> Option<String> {
    let Some(facts) = facts else { return Some("none of its servers answers".into()) };
    if facts.view.merge.is_some() {
        return Some("a merge is running".into());
    }
    if let Some(problem) = facts.trouble() {
        return Some(problem);
    }
    let wanted = facts.copies_wanted();
    let short = facts.view.ring.tablets.iter().filter(|place| place.voters.len() < wanted).count();
    if short > 0 {
        return Some(format!("{short} tablets have fewer than {wanted} replicas"));
    }
    match facts.tolerates() {
        Some(now) if now >= failures => None,
        Some(now) => Some(format!("it tolerates {now} of {failures} failures so far")),
        None => Some("a tablet has too few running replicas".into()),
    }
}

/// Detects a merge or a move without progress.
pub(super) struct StallDetector {
    last: String,
    retry: Retry,
}

impl StallDetector {
    pub(super) fn new() -> StallDetector {
        StallDetector { last: String::new(), retry: Retry::within(MERGE_STALL_TIMEOUT, POLL_INTERVAL) }
    }

    pub(super) fn observe(&mut self, state: &str) {
        if self.last != state {
            *self = StallDetector { last: state.to_owned(), ..StallDetector::new() };
        }
    }

    /// Sleeps until the next poll, or fails after a stall. The first Ctrl-C ends the wait, because the
    /// cluster continues its work without the shell.
    pub(super) async fn pause(&mut self, interrupt: &Interrupt, waits_for: &str) -> Result<(), StepError> {
        if !self.retry.is_late() {
            return pause(&mut self.retry, interrupt, 1).await;
        }
        let text = format!("no progress for {} s ({waits_for})", MERGE_STALL_TIMEOUT.as_secs());
        Err(StepError::Refused(format!("{text}; fix the cause, then resume")))
    }
}
