//! Carries out a merge, which moves replicas between servers.
//!
//! The meta state determines the steps ([`MetaState::steps`]). Each server performs the steps for the tablets
//! that it leads. With `automerge` on, the leader of the meta group also starts and completes merges. The
//! driver persists nothing. After a crash or a leader change, the new leader repeats the current step.
//!
//! *Invariant (M6):* a tablet's leader changes the voters only if every voter that it adds is caught up at
//! that moment. After `STRAGGLER_GRACE`, a minority of the new voter set may still lag.
//!
//! *Invariant:* for a move, a tablet's leader changes the members of the Raft group only after the meta group
//! has confirmed that the move is still running, and only if the members have not changed since the leader
//! read them. A server with a stale meta state therefore does no harm. At worst it mistakes a new learner for
//! the leftover of an aborted merge and removes it, and the move adds that learner back.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{NodeId, RingVersion, TabletId};
use dkc_base::mutant::Mutant;
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::config::Switch;
use dkc_cluster::meta::{MergeStep, MetaCommand, MetaReply, MetaState};
use dkc_platform::worker;
use dkc_raft::{ApplyLags, Group, GroupError, ProposeError};
use futures::StreamExt;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::apply_waits::ApplyWaits;
use super::merge_schedule::VoterChangeSchedule;
use crate::state::leadership::Leadership;
use crate::state::liveness::Liveness;
use crate::state::local_node::LocalNode;
use crate::state::meta_group::MetaGroup;
use crate::state::replicas::Replicas;

/// Poll interval while a merge runs.
const MERGE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Poll interval while no merge runs.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Timeout of one step, after which it is retried.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit on concurrent merge steps per server. Each step is reported to the meta group, whose entries
/// every server applies, and hundreds of reports at once would delay heartbeats.
const STEPS_AT_ONCE: usize = 2;
/// Timeout of a report to the meta group.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// A learner that lags its leader by at most this many entries has received the log.
const LAG_MAX_ENTRIES: u64 = 64;
/// The time that a tablet waits for a lagging new voter once the merge is being completed (`COMPMERGE`). It
/// counts from the tablet's scheduled voter change, and the old replica keeps serving meanwhile. After it,
/// the leader changes the voters anyway, provided that only a minority of the new voter set lags.
const STRAGGLER_GRACE: Duration = Duration::from_secs(30);

/// The reason why a step did not complete. The step is retried soon.
#[derive(Debug, thiserror::Error)]
enum MergeStepError {
    #[error(transparent)]
    Group(#[from] GroupError),
    #[error("the meta group did not accept it: {0:?}")]
    NotProposed(ProposeError),
    #[error("refused: {0}")]
    Refused(String),
    #[error("waiting for node {0}")]
    Lagging(NodeId),
    #[error("not done within {} s", STEP_TIMEOUT.as_secs())]
    Slow,
}

pub(crate) struct MergeDriver {
    pub local: Arc<LocalNode>,
    pub meta: Arc<MetaGroup>,
    pub replicas: Arc<Replicas>,
    pub liveness: Arc<Liveness>,
    pub leadership: Arc<Leadership>,
    pub apply_waits: Mutex<ApplyWaits>,
}

impl MergeDriver {
    /// Performs the steps that the meta state requires of this server, until the meta group closes.
    pub(crate) async fn run(self) {
        let mut meta = self.meta.subscribe();
        let (mut schedule, mut tidy_at) = (VoterChangeSchedule::default(), Instant::now());
        loop {
            let state = meta.borrow_and_update().clone();
            let poll_interval =
                if state.merge().is_some() { MERGE_POLL_INTERVAL } else { IDLE_POLL_INTERVAL };
            if state.merge().is_none() {
                *self.apply_waits.lock() = ApplyWaits::default();
            }
            if state.is_founded() && !self.leadership.is_stopping() {
                self.sync_automerge(&state).await;
                self.do_steps(&state, &mut schedule).await;
                // During a merge, search for leftover learners at most once per `IDLE_POLL_INTERVAL`. The
                // search visits every local tablet, and a merge changes the meta state many times a second.
                if state.merge().is_none() || tidy_at <= Instant::now() {
                    self.remove_leftover_learners(&state).await;
                    tidy_at = Instant::now() + IDLE_POLL_INTERVAL;
                }
            }
            if let Ok(Err(_)) = worker::idle(tokio::time::timeout(poll_interval, meta.changed())).await {
                return;
            }
        }
    }

    /// If this server leads the meta group, copies its `automerge` parameter into the meta state.
    async fn sync_automerge(&self, state: &MetaState) {
        let is_on = self.local.parameters().automerge == Switch::On;
        if self.meta.group().is_leader()
            && state.is_automerge() != is_on
            && let Err(error) =
                self.meta.propose_here(&MetaCommand::SetAutomerge { is_on }, REPORT_TIMEOUT).await
        {
            worker::failed!(debug, ?error, "automerge not set; will retry");
        }
    }

    async fn do_steps(&self, state: &MetaState, schedule: &mut VoterChangeSchedule) {
        let merge = state.merge().map_or(RingVersion(0), |merge| merge.id);
        let (now, mut doing) = (Instant::now(), Vec::new());
        for step in state.steps(self.local.parameters().merge_incoming_max as usize) {
            let since = match (&step, state.merge()) {
                (MergeStep::ChangeVoters { tablet, .. }, Some(merge)) => {
                    schedule.earliest_for(merge, *tablet, now)
                }
                _ => now,
            };
            if since <= now {
                doing.push(self.do_step(merge, step, since));
            }
        }
        futures::stream::iter(doing).for_each_concurrent(STEPS_AT_ONCE, |step| step).await;
    }

    async fn do_step(&self, merge: RingVersion, step: MergeStep, since: Instant) {
        let doing = async {
            match &step {
                MergeStep::Propose(command) if self.meta.group().is_leader() => self.report(command).await,
                MergeStep::Propose(_) => Ok(()),
                MergeStep::AddLearners { tablet, learners } => {
                    self.add_learners(merge, *tablet, learners).await
                }
                MergeStep::AwaitCaughtUp { tablet, learners } => {
                    self.await_learners(merge, *tablet, learners).await
                }
                MergeStep::ChangeVoters { tablet, voters } => {
                    self.change_voters(merge, *tablet, voters, since).await
                }
            }
        };
        if let Err(reason) =
            tokio::time::timeout(STEP_TIMEOUT, doing).await.unwrap_or(Err(MergeStepError::Slow))
        {
            worker::failed!(debug, %reason, "merge step failed; will retry", ?step);
        }
    }

    /// Returns the tablet's group if this server is its leader and a voter. A leader that is no longer a
    /// voter is about to step down, and openraft does not let it change the members.
    fn led_group(&self, tablet: TabletId) -> Option<Arc<Group>> {
        self.replicas
            .get(tablet.group())
            .filter(|group| group.is_leader() && group.voters().contains(&self.local.id()))
    }

    async fn report(&self, command: &MetaCommand) -> Result<(), MergeStepError> {
        match self.meta.propose(command, REPORT_TIMEOUT).await {
            Ok(MetaReply::Refused(reason)) => Err(MergeStepError::Refused(reason.to_string())),
            Ok(_) => Ok(()),
            Err(error) => Err(MergeStepError::NotProposed(error)),
        }
    }

    /// Adds the new replicas as learners. If one of them is already a learner, this call only removes it, and
    /// the retry of the step adds it again. That resets the leader's record of its progress, which may stem
    /// from an earlier replica that the server has since dropped.
    async fn add_learners(
        &self,
        merge: RingVersion,
        tablet: TabletId,
        learners: &[NodeId],
    ) -> Result<(), MergeStepError> {
        let Some(group) = self.led_group(tablet) else { return Ok(()) };
        let members = group.membership();
        self.report(&MetaCommand::ConfirmMove { merge, tablet }).await?;
        let stale: Vec<NodeId> = learners
            .iter()
            .copied()
            .filter(|node| members.nodes.contains(node) && !members.voters.contains(node))
            .collect();
        if !stale.is_empty() {
            return Ok(group.remove_learners(&stale, &members).await?);
        }
        group.shorten_log().await;
        group.add_learners(learners, &members).await?;
        tracing::info!(%tablet, ?learners, "learners added");
        self.report(&MetaCommand::MoveStarted { merge, tablet }).await
    }

    async fn await_learners(
        &self,
        merge: RingVersion,
        tablet: TabletId,
        learners: &[NodeId],
    ) -> Result<(), MergeStepError> {
        let Some(group) = self.led_group(tablet) else { return Ok(()) };
        self.add_missing_learners(&group, merge, tablet, learners).await?;
        if let Some(laggards) = lagging_servers(&group, learners).first() {
            return Err(MergeStepError::Lagging(*laggards));
        }
        let assigned = self.meta.state().assigned(tablet).map(|assigned| assigned.voters.clone());
        let mut voters = assigned.unwrap_or_default();
        // The learners are asked first, and win a tie.
        voters
            .order_by_key(|node| (learners.iter().position(|new| new == node).unwrap_or(usize::MAX), *node));
        self.require_ready_leader(&group, tablet, &voters).await?;
        tracing::info!(%tablet, ?learners, "learners caught up");
        self.report(&MetaCommand::CaughtUp { merge, tablet }).await
    }

    /// Fails while this leader is not among the future `voters`, and each of them has many entries to apply.
    /// Otherwise a backlog delays no client, because a voter acknowledges entries before it applies them.
    async fn require_ready_leader(
        &self,
        group: &Group,
        tablet: TabletId,
        voters: &[NodeId],
    ) -> Result<ApplyLags, MergeStepError> {
        let is_leaving = !voters.contains(&self.local.id());
        let candidates: Vec<NodeId> =
            voters.iter().copied().filter(|node| is_leaving && self.liveness.is_up(*node)).collect();
        let lags = group.apply_lags(&candidates).await;
        if let Some(best) = lags.best(candidates)
            && self.apply_waits.lock().must_wait((tablet, best), lags.excess(best), Instant::now())
            && !Mutant::RemoveBeforeCatchUp.is_active()
        {
            return Err(MergeStepError::Lagging(best));
        }
        Ok(lags)
    }

    /// Adds any of `learners` that the group lacks. A leader with a stale meta state may have mistaken them
    /// for leftovers of an aborted merge, and removed them.
    async fn add_missing_learners(
        &self,
        group: &Group,
        merge: RingVersion,
        tablet: TabletId,
        learners: &[NodeId],
    ) -> Result<(), MergeStepError> {
        let members = group.membership();
        let missing: Vec<NodeId> =
            learners.iter().copied().filter(|node| !members.nodes.contains(node)).collect();
        if !missing.is_empty() {
            self.report(&MetaCommand::ConfirmMove { merge, tablet }).await?;
            group.add_learners(&missing, &members).await?;
        }
        Ok(())
    }

    async fn change_voters(
        &self,
        merge: RingVersion,
        tablet: TabletId,
        voters: &[NodeId],
        since: Instant,
    ) -> Result<(), MergeStepError> {
        let Some(group) = self.led_group(tablet) else { return Ok(()) };
        let members = group.membership();
        let is_changed = !members.is_joint && members.voters == voters.iter().copied().gather();
        if !is_changed {
            self.add_missing_learners(&group, merge, tablet, voters).await?;
            let lags = self.require_ready_leader(&group, tablet, voters).await?;
            let members = group.membership();
            let new_voters: Vec<NodeId> = voters
                .iter()
                .copied()
                .filter(|node| !members.voters.contains(node) || members.is_joint)
                .collect();
            // Require a majority of the new voter set to be up and caught up, even if no voter is added.
            // Without that majority the change could not commit, and the tablet would accept no more writes.
            // A change that has already begun (a joint configuration) skips this check.
            let is_away = |node: &&NodeId| !self.liveness.is_up(**node);
            let mut silent: Vec<NodeId> = voters.iter().filter(is_away).copied().collect();
            silent.extend(
                lagging_servers(&group, voters).into_iter().filter(|node| self.liveness.is_up(*node)),
            );
            if let Some(node) =
                silent.first().filter(|_| !members.is_joint && silent.len() * 2 >= voters.len())
            {
                return Err(MergeStepError::Lagging(*node));
            }
            let laggards = lagging_servers(&group, &new_voters);
            let is_late = since.elapsed() >= STRAGGLER_GRACE;
            if let Some(node) = laggards.first().filter(|_| !is_late || laggards.len() * 2 >= voters.len()) {
                return Err(MergeStepError::Lagging(*node));
            }
            self.report(&MetaCommand::ConfirmMove { merge, tablet }).await?;
            group.change_voters(voters, &members).await?;
            tracing::info!(%tablet, ?voters, "voters changed");
            if !voters.contains(&self.local.id()) && !Mutant::RemovedLeaderLingers.is_active() {
                self.transfer_leadership(&group, tablet, &lags).await;
            }
        }
        self.report(&MetaCommand::MoveDone { merge, tablet }).await
    }

    /// Transfers the tablet's leadership after this server has ceased to be a voter. Call it before reporting
    /// the move as done. Once the merge is complete, the operator may stop this server before openraft has
    /// transferred the leadership, and the tablet would then have to wait for an election.
    async fn transfer_leadership(&self, group: &Group, tablet: TabletId, lags: &ApplyLags) {
        let preferred = self.meta.state().assigned(tablet).map(|assigned| assigned.preferred_leader);
        let preferred = preferred.filter(|node| self.leadership.can_lead(group, *node));
        if let Some(to) = lags.best(preferred.into_iter().chain(self.leadership.successors(group))) {
            group.transfer_leader(to).await;
        }
    }

    /// Removes the learners that an aborted merge left in the tablets that this server leads. These are the
    /// learners that the ring map does not list for the tablet. Tablets that the running merge moves are
    /// skipped.
    async fn remove_leftover_learners(&self, state: &MetaState) {
        let Some(ring) = state.ring() else { return };
        let own = self.meta.own_places(ring);
        let moves = state.merge().into_iter().flat_map(|merge| &merge.moves);
        let moving: BTreeSet<TabletId> = moves.map(|one| one.tablet).gather();
        for place in own.iter().filter(|place| !moving.contains(&place.tablet)) {
            let Some(group) = self.led_group(place.tablet) else { continue };
            let members = group.membership();
            let leftover: Vec<NodeId> = members
                .nodes
                .iter()
                .copied()
                .filter(|node| !members.voters.contains(node) && !place.replicas().any(|one| one == *node))
                .collect();
            if leftover.is_empty() {
                continue;
            }
            match group.remove_learners(&leftover, &members).await {
                Ok(()) => tracing::info!(tablet = %place.tablet, learners = ?leftover, "learners removed"),
                Err(error) => worker::failed!(debug, %error, "learners not removed; will retry"),
            }
        }
    }
}

/// Returns the servers in `nodes` whose log lags this leader's by more than `LAG_MAX_ENTRIES` entries, or
/// that have acknowledged nothing yet.
fn lagging_servers(group: &Group, nodes: &[NodeId]) -> Vec<NodeId> {
    if Mutant::RemoveBeforeCatchUp.is_active() {
        return Vec::new();
    }
    let caught_up = group.caught_up(LAG_MAX_ENTRIES);
    nodes.iter().copied().filter(|node| *node != group.node && !caught_up.contains(node)).collect()
}
