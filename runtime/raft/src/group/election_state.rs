//! Decides when a replica may vote and campaign. The rules are in [`crate::election`].
//!
//! *Invariant (D4, L1):* a replica does not campaign before this node may take part in Raft, its promise to a
//! leader has expired, and it has reached its vote floor.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_base::mutant::Mutant;
use dkc_log::GroupLog;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::storage::RaftLogStorage;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::{Group, GroupContext, MetricsReceiver};
use crate::codec;
use crate::election::promise::Promise;
use crate::election::tie_break::PreVoteTieBreak;
use crate::election::timer::ElectionTimer;
use crate::election::vote_floor::{VoteFloor, later};
use crate::hibernate::Hibernation;
use crate::machine::Machine;
use crate::replication::log_store::LogStore;
use crate::types::{LogId, Vote};

/// The limits on one replica's votes and campaigns.
pub(crate) struct ElectionState {
    /// Whether this replica may campaign. It starts as false if `takes_part`, `promise` or `floor` forbids
    /// that, and [`enable_elections_later`] sets it once none of them does.
    pub(super) may_elect: Arc<AtomicBool>,
    /// See [`GroupContext::takes_part`].
    pub(super) takes_part: watch::Receiver<bool>,
    /// The promise not to vote for another node, which this node may have made to a leader before the group
    /// was opened.
    promise: Option<Promise>,
    /// The last log id of a replica of this group that this node dropped earlier. Until this replica has
    /// applied that far, it does not campaign and votes only for candidates whose log reaches this id. `None`
    /// if there was no such replica, or this one had already caught up when the group was opened.
    floor: Option<LogId>,
    pub(crate) tie_break: Arc<PreVoteTieBreak>,
    pub(crate) timer: Arc<ElectionTimer>,
}

impl ElectionState {
    /// Derives the limits from the log and the vote floor. Call it before the Raft task starts, because it
    /// may save the vote of a dropped replica in the log.
    pub(super) async fn restore(
        context: &GroupContext,
        machine: &Machine,
        log: &GroupLog,
        vote_floor: Option<VoteFloor>,
    ) -> Result<ElectionState, std::io::Error> {
        let (promise, floor) = restore_vote_limits(context, machine, log, vote_floor).await?;
        let may_elect = floor.is_none() && promise.is_none() && *context.takes_part.borrow();
        let (own, transport) = (context.node, context.transport.clone());
        let connected_for =
            move |node| if node == own { Some(Duration::MAX) } else { transport.link(node)?.connected_for() };
        let least = Duration::from_millis(context.parameters.election_ms().start);
        let timer =
            Arc::new(ElectionTimer::new(context.tuning.awake.clone(), least, Box::new(connected_for)));
        Ok(ElectionState {
            may_elect: Arc::new(AtomicBool::new(may_elect)),
            takes_part: context.takes_part.clone(),
            promise,
            floor,
            tie_break: Arc::new(PreVoteTieBreak::with_timer(timer.clone())),
            timer,
        })
    }

    pub(super) fn may_elect(&self) -> bool {
        self.may_elect.load(Ordering::Relaxed)
    }
}

impl Group {
    /// Returns how often this replica has recently voted to replace a leader that was still connected.
    pub fn recent_elections(&self) -> u32 {
        self.election.timer.recent_elections() as u32
    }

    /// Returns whether the vote floor allows a vote for a candidate with this last log id. Either the
    /// candidate or this replica must have reached the floor.
    pub(crate) fn may_vote_for(&self, candidate_last: Option<LogId>) -> bool {
        let Some(floor) = self.election.floor else { return true };
        candidate_last >= Some(floor) || self.metrics.borrow_watched().last_applied >= Some(floor)
    }

    /// Waits until a vote for this candidate breaks no promise that this node made to a leader before the
    /// group was opened. openraft itself keeps the later promises.
    pub(crate) async fn is_free_to_vote_for(&self, candidate: NodeId) {
        if let Some(promise) = self.election.promise {
            promise.allows(candidate).await;
        }
    }

    /// Spawns the task that enables campaigning, unless this replica may already campaign.
    pub(super) fn spawn_elect_later(&self, context: &GroupContext) -> Option<JoinHandle<()>> {
        let election = &self.election;
        if election.may_elect() {
            return None;
        }
        let election_ms = context.parameters.election_ms();
        let spread = Duration::from_millis(election_ms.end) - Duration::from_millis(election_ms.start);
        let at = election.promise.map(|promise| promise.campaign_at(spread));
        let waits_for = (election.takes_part.clone(), at, election.floor);
        let electing = enable_elections_later(
            waits_for,
            self.hibernation.clone(),
            self.metrics.clone(),
            election.may_elect.clone(),
        );
        Some(dkc_platform::task::spawn(electing))
    }
}

/// Restores the vote of a dropped replica, and returns the limits on this replica's votes. These are an
/// unexpired promise to a leader, and the last log id of the vote floor if the replica is behind it.
async fn restore_vote_limits(
    context: &GroupContext,
    machine: &Machine,
    log: &GroupLog,
    vote_floor: Option<VoteFloor>,
) -> Result<(Option<Promise>, Option<LogId>), std::io::Error> {
    let vote_floor = vote_floor.filter(|_| !Mutant::DropWithoutVoteFloor.is_active());
    // A dropped replica may have acknowledged a leader until just now, so its promise counts from now and not
    // from the start of the process.
    let since = if vote_floor.is_some() { Instant::now() } else { context.began };
    let floor = vote_floor
        .as_ref()
        .and_then(|vote_floor| vote_floor.last)
        .filter(|last| machine.applied() < Some(*last));
    if let Some(vote) = vote_floor.and_then(|vote_floor| vote_floor.vote) {
        restore_vote(log, vote).await?;
    }
    let promise_max = Duration::from_millis(context.parameters.election_ms().end);
    let promise = Promise::from_stored_vote(log, context.node, since + promise_max)?
        .filter(|promise| promise.until > Instant::now());
    Ok((promise, floor))
}

/// Saves the vote of a dropped replica in the new log, unless the log has a later vote. A vote stays binding
/// after its replica is dropped.
async fn restore_vote(log: &GroupLog, promised: Vote) -> Result<(), std::io::Error> {
    let known = log.state().vote.map(codec::decode_vote).transpose().map_err(std::io::Error::other)?;
    if later(known, Some(promised)) == known {
        return Ok(());
    }
    LogStore(log.clone(), Arc::default()).save_vote(&promised).await
}

/// Enables campaigning once this node may participate in Raft, its promise has expired, and the replica has
/// reached its vote floor.
async fn enable_elections_later(
    (mut takes_part, at, floor): (watch::Receiver<bool>, Option<Instant>, Option<LogId>),
    hibernation: Arc<Hibernation>,
    mut metrics: MetricsReceiver,
    may_elect: Arc<AtomicBool>,
) {
    if takes_part.wait_for(|takes_part| *takes_part).await.is_err() {
        return;
    }
    if let Some(at) = at {
        tokio::time::sleep_until(at).await;
    }
    while metrics.borrow_and_update().last_applied < floor {
        if metrics.changed().await.is_err() {
            return;
        }
    }
    hibernation.allow_elections();
    may_elect.store(true, Ordering::Relaxed);
}
