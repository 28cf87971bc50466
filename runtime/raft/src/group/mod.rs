//! Opens, closes and describes one Raft group on this node. A group consists of a state machine, openraft's
//! task and a write queue.
//!
//! The server keeps a group open while the ring map, or the membership of the meta group, assigns a replica
//! to this node.

mod apply_lag;
mod backlog;
mod election_state;
mod evaluations;
mod feed_report;
mod freshness;
mod held_lease;
mod idle;
pub(crate) mod load;
mod members;
mod purge;
pub(crate) mod repair_state;
mod role;
mod space;
mod splitting;
mod succession;
#[cfg(test)]
mod tests;
mod transactions;
mod unlogged_check;
mod write_queue;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{GroupId, Namespace, NodeId};
use dkc_base::mutant::Mutant;
use dkc_cluster::config::Parameters;
use dkc_cluster::meta::{MetaCommand, MetaReply};
use dkc_log::GroupLog;
use dkc_platform::clock::agreed::AgreedClock;
use dkc_platform::clock::standstill::Standstill;
use dkc_platform::histogram::Histogram;
use dkc_services::quotas::Excess;
use dkc_services::scripts::ScriptEvaluator;
use dkc_services::space::Space;
use futures::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use openraft::{RaftMetrics, ServerState, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

pub use self::apply_lag::ApplyLags;
pub use self::feed_report::FeedReport;
pub use self::members::Members;
pub use self::role::RoleChanges;
use self::role::follow_role;
use crate::election::vote_floor::VoteFloor;
use crate::group::election_state::ElectionState;
use crate::group::freshness::Freshness;
use crate::group::held_lease::HeldLease;
use crate::group::load::OperationCounts;
use crate::group::repair_state::RepairState;
use crate::group::write_queue::ProposerHandle;
use crate::hibernate::Hibernation;
use crate::machine::skipped::SkippedEntries;
use crate::machine::{Applier, Machine, Raft, StateMachine};
use crate::replication::catch_up::CatchUp;
use crate::replication::log_ends::LogEnds;
use crate::replication::log_store::LogStore;
use crate::replication::transport::{NetworkOfGroup, Transport};
use crate::ring_version::RingVersionSource;
use crate::service_host::ReplicaHost;
use crate::tuning::Tuning;
use crate::types::{ApplyOutcome, LogId, Proposal, Types};
use crate::write::clock_lead;
use crate::write::entry_clock::EntryClock;
use crate::write::lock_queue::LockQueue;
use crate::write::pause::WritePause;
use crate::write::propose::{ProposeError, Proposer, propose};
use crate::write::queued::AdmittedWrite;

type MetricsReceiver = openraft::type_config::alias::WatchReceiverOf<Types, RaftMetrics<Types>>;

/// The maximum number of entries in one append request. The log reader limits their total size.
const APPEND_ENTRIES_MAX: u64 = 1024;

/// [`Group::is_deserted`] reports a leader as cut off if no quorum has answered it for this many lease
/// periods. Voters that still form a quorum elect a new leader much sooner.
const ISOLATED_LEASES: u32 = 20;

/// How long [`Group::propose_meta`] and [`Group::split`] wait for a commit beyond their timeout. The margin
/// lets a late proposal finish, and lets a leader without a lease report that it has certainly appended
/// nothing.
const COMMIT_MARGIN: Duration = Duration::from_secs(1);

/// The resources and settings that all groups of a node share.
#[derive(Clone)]
pub struct GroupContext {
    pub node: NodeId,
    pub transport: Arc<Transport>,
    /// The parameters as they were when the node started. Reloadable parameters are in `tuning`.
    pub parameters: Parameters,
    pub tuning: Arc<Tuning>,
    /// The write latency of all groups of the node.
    pub write_latency: Arc<Histogram>,
    pub ring_version: RingVersionSource,
    /// Becomes true once this node may vote, campaign and acknowledge entries. After a start, the server
    /// first checks that its disk was not restored to an older state (`rollback_check.rs` in `dkc-server`).
    pub takes_part: watch::Receiver<bool>,
    /// A time by which every earlier process of this node had ended. Their promises to leaders expire at most
    /// one election timeout later.
    pub began: Instant,
    pub clock: Arc<AgreedClock>,
    pub standstill: Arc<Standstill>,
    pub skipped: Arc<SkippedEntries>,
}

/// This node's replica in one Raft group, which is either a tablet or the meta group.
///
/// Its methods are in several files, by concern:
///
/// | concern | files |
/// |---|---|
/// | opening, closing, progress, leadership transfer, meta proposals | `group/mod.rs` |
/// | votes, campaigns and roles | `group/election_state.rs`, `group/succession.rs`, `group/role.rs` |
/// | voters and learners | `group/members.rs`, `group/apply_lag.rs` |
/// | admitting writes | `group/write_queue.rs`, `group/space.rs` |
/// | reads | `read/mod.rs`, `read/leadership.rs`, `read/follower.rs`, `read/leader_query.rs` |
/// | scripts that need no log entry | `group/unlogged_check.rs` |
/// | consistent snapshots | `read/consistent_snapshot.rs` |
/// | positions for the change feed | `group/feed_report.rs` |
/// | splits | `group/splitting.rs` |
/// | transactions across slots | `group/transactions.rs`, `group/evaluations.rs`, `read/locked.rs` |
/// | hibernation | `group/idle.rs` |
/// | log purging, followers that are far behind | `group/purge.rs`, `group/backlog.rs` |
/// | stopped replicas and rebuilds | `repair/stopped.rs`, `repair/rebuild.rs` |
/// | comparing replicas, and messages for repairs | `repair/compare.rs`, `repair/replica_peers.rs` |
pub struct Group {
    pub id: GroupId,
    pub node: NodeId,
    pub machine: Arc<Machine>,
    pub raft: Raft,
    pub(super) metrics: MetricsReceiver,
    pub(super) repair: RepairState,
    pub(crate) services: Arc<ReplicaHost>,
    tasks: Vec<JoinHandle<()>>,

    // Shared by all groups of the node.
    pub tuning: Arc<Tuning>,
    pub ring_version: RingVersionSource,
    /// The time of day on which the servers agree.
    pub clock: Arc<AgreedClock>,
    pub(super) standstill: Arc<Standstill>,
    pub(super) transport: Arc<Transport>,

    // Elections and hibernation.
    pub(super) election: ElectionState,
    pub hibernation: Arc<Hibernation>,
    /// The last term in which this node began to transfer its leadership. It sends no further heartbeats in
    /// that term, so the group must not hibernate in it.
    pub(super) transferred_in: AtomicU64,

    // Reads.
    /// How long a quorum's acknowledgement allows the leader to answer reads.
    pub read_lease: Duration,
    pub(super) held_lease: HeldLease,
    pub(super) freshness: Freshness,

    // Writes.
    pub(super) proposer: ProposerHandle,
    /// Pauses writes while a consistent snapshot is taken.
    pub hold: Arc<WritePause>,

    // Replication.
    pub(super) log_ends: Arc<LogEnds>,
    catch_up: Mutex<CatchUp>,

    // Load and space.
    pub operations: OperationCounts,
    /// Set by the server while some voter's disk is full, and the reachable voters with free space do not
    /// form a quorum. Writes that add data are then refused.
    pub is_full: Arc<AtomicBool>,
    /// The namespaces that exceed their quota and whose keys are being evicted, each with the excess that is
    /// tolerated meanwhile.
    pub excess: Arc<Mutex<BTreeMap<Namespace, Excess>>>,
    /// Decides whether a write may add data. It shares `is_full` and `excess` with this group and the script
    /// evaluator.
    pub(super) space: Space,
}

/// The reason why a group could not be started, initialised, split or reconfigured.
#[derive(Debug, thiserror::Error)]
pub enum GroupError {
    #[error("group {group}: cannot start the consensus library: {why}")]
    Start { group: GroupId, why: String },
    #[error("group {group}: cannot be initialised: {why}")]
    Initialise { group: GroupId, why: String },
    #[error("group {group} was not split: {why}")]
    Split { group: GroupId, why: String },
    #[error("group {group}: its members were not changed: {why}")]
    Members { group: GroupId, why: String },
}

fn openraft_config(
    group: GroupId,
    parameters: &Parameters,
    may_elect: bool,
) -> Result<openraft::Config, GroupError> {
    let settings = openraft::Config {
        cluster_name: format!("group {group}"),
        heartbeat_interval: parameters.heartbeat_ms,
        election_timeout_min: parameters.election_ms().start,
        election_timeout_max: parameters.election_ms().end,
        enable_pre_vote: Some(true),
        enable_elect: may_elect,
        // By default, a restarted leader campaigns at once, even while `enable_elect` is off. It must first
        // find out whether its disk was restored to an older state.
        enable_leader_restore: Some(false),
        max_payload_entries: APPEND_ENTRIES_MAX,
        // Only entries that the state store has made durable may be purged, so openraft must not decide when
        // to purge.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // `quorum_loss_probe_interval` stays unset. With it, a leader that stepped down blocked writes for as
        // long as a partition lasted.
        ..openraft::Config::default()
    };
    settings.validate().map_err(|error| GroupError::Start { group, why: error.to_string() })
}

impl Group {
    /// Starts the group's Raft task and its helper tasks. If this node has dropped an earlier replica of the
    /// group, `vote_floor` holds that replica's vote and last log id.
    pub async fn open(
        context: &GroupContext,
        machine: Machine,
        log: GroupLog,
        vote_floor: Option<VoteFloor>,
    ) -> Result<Group, GroupError> {
        let id = log.group();
        let machine = Arc::new(machine);
        machine.join_feed(&context.tuning.feed);
        context.clock.note_logged(machine.clock_ms());
        let election = ElectionState::restore(context, &machine, &log, vote_floor)
            .await
            .map_err(|error| GroupError::Start { group: id, why: error.to_string() })?;
        let log_ends = Arc::<LogEnds>::default();
        let (raft, applier) = start_raft_boxed(context, &machine, log, log_ends.clone(), &election).await?;
        let metrics = raft.metrics();
        let (proposer, queue) = ProposerHandle::new();
        let hibernation = Arc::new(Hibernation::new(raft.clone(), context.node));
        let space = Space::default();
        let services = Arc::new(ReplicaHost {
            machine: machine.clone(),
            transport: context.transport.clone(),
            tuning: context.tuning.clone(),
            clock: context.clock.clone(),
        });
        let mut group = Group {
            id,
            node: context.node,
            machine,
            repair: RepairState::new(applier),
            raft,
            tuning: context.tuning.clone(),
            read_lease: Duration::from_millis(context.parameters.read_lease_ms()),
            held_lease: HeldLease::default(),
            ring_version: context.ring_version.clone(),
            hibernation,
            hold: Arc::new(WritePause::default()),
            operations: OperationCounts::default(),
            election,
            is_full: space.is_full.clone(),
            excess: space.excess.clone(),
            space,
            services,
            clock: context.clock.clone(),
            standstill: context.standstill.clone(),
            transport: context.transport.clone(),
            freshness: Freshness::default(),
            transferred_in: AtomicU64::new(0),
            metrics,
            proposer,
            log_ends,
            catch_up: Mutex::default(),
            tasks: Vec::new(),
        };
        group.tasks = group.spawn_tasks(context, queue);
        Ok(group)
    }

    /// Spawns the tasks that run beside openraft's own. The meta group has no proposer.
    fn spawn_tasks(
        &self,
        context: &GroupContext,
        queue: mpsc::Receiver<AdmittedWrite>,
    ) -> Vec<JoinHandle<()>> {
        let following =
            follow_role(self.id, self.raft.clone(), self.machine.clone(), self.election.timer.clone());
        let mut tasks = vec![dkc_platform::task::spawn(following)];
        tasks.extend(self.spawn_elect_later(context));
        if self.id != GroupId::META {
            let locks = LockQueue::new(self.proposer.lock_signals.clone(), self.tuning.clone());
            tasks.push(dkc_platform::task::spawn(self.new_proposer(context).run(queue, locks)));
        }
        tasks
    }

    fn new_proposer(&self, context: &GroupContext) -> Proposer {
        Proposer {
            raft: self.raft.clone(),
            machine: self.machine.clone(),
            clock: EntryClock::new(self.node, self.raft.clone(), self.clock.clone()),
            ring_version: self.ring_version.clone(),
            hibernation: self.hibernation.clone(),
            pause: self.hold.clone(),
            overdue: self.proposer.overdue.clone(),
            latency: context.write_latency.clone(),
            evaluator: ScriptEvaluator::new(self.services.clone(), self.space.clone()),
            splitting: self.proposer.splitting.clone(),
            read_check: self.proposer.read_check.clone(),
            lock_signals: self.proposer.lock_signals.clone(),
            log_ends: self.log_ends.clone(),
            tuning: self.tuning.clone(),
            overlap: Default::default(),
        }
    }

    /// Stops the group's tasks and invalidates the keys that slaves have cached from it. Queued writes are
    /// answered with `Unknown`.
    pub async fn close(&self) {
        for task in &self.tasks {
            task.abort();
        }
        self.machine.tracking.changed_all();
        self.machine.checksum.release();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(group = %self.id, %error, "group did not stop cleanly");
        }
    }

    pub(super) fn metrics(&self) -> &MetricsReceiver {
        &self.metrics
    }

    /// Subscribes to changes of this node's role and of the group's members.
    pub fn role_changes(&self) -> RoleChanges {
        RoleChanges::new(&self.raft)
    }

    /// Returns the leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.leader_in(&self.metrics.borrow_watched())
    }

    fn leader_in(&self, metrics: &RaftMetrics<Types>) -> Option<NodeId> {
        // After this node was removed from the group as its leader, openraft still names it as
        // `current_leader`. Report no leader then.
        let is_former = metrics.current_leader == Some(self.node.0) && metrics.state != ServerState::Leader;
        metrics.current_leader.map(NodeId).filter(|_| !is_former)
    }

    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.node)
    }

    /// Returns how far the tablet's clock is ahead of the agreed time, if this leader cannot set it back
    /// before the next write.
    pub fn uncorrectable_clock_lead_ms(&self) -> Option<u64> {
        clock_lead::clock_ahead_ms(&self.machine, &self.clock).filter(|_| {
            let has_expired_rows =
                self.machine.next_expiry_ms().is_some_and(|at_ms| at_ms <= self.machine.published_clock_ms());
            self.is_leader() && (has_expired_rows || !clock_lead::may_set_clock_back(&self.clock))
        })
    }

    /// Proposes a command to the meta group and returns its reply. Fails unless this node is the leader.
    /// `timeout` limits the wait for the leader's lease. If the command is not applied `COMMIT_MARGIN` after
    /// that limit, the result is `Unknown`.
    pub async fn propose_meta(
        &self,
        command: &MetaCommand,
        timeout: Duration,
    ) -> Result<MetaReply, ProposeError> {
        self.hibernation.touch();
        let proposal = Proposal(Bytes::from(command.encode()));
        let until = Instant::now() + timeout;
        let proposing = tokio::time::timeout_at(until + COMMIT_MARGIN, propose(&self.raft, proposal, until));
        match proposing.await.unwrap_or(Err(ProposeError::Unknown))? {
            ApplyOutcome::Meta(reply) => Ok(reply),
            other => panic!("unexpected outcome of a meta command: {other:?}"),
        }
    }

    /// Returns whether this leader seems cut off: it is not hibernating, and no quorum has answered it for
    /// `ISOLATED_LEASES` lease periods, or at all in its term. The server then need not wait for it to step
    /// down before dropping the replica. The result has no meaning on a follower.
    pub fn is_deserted(&self) -> bool {
        let answered = self.metrics.borrow_watched().last_quorum_acked;
        self.hibernation.hibernating_under().is_none()
            && answered.is_none_or(|at| *at + self.read_lease * ISOLATED_LEASES < Types::now())
            && !Mutant::DesertedLeaderStays.is_active()
    }

    /// Makes the leader replicate to a follower that is reachable again, without waiting out the pause that
    /// follows a failed attempt.
    pub async fn replicate_at_once(&self, to: NodeId) {
        // The error is ignored, because the call fails only after the group has been closed.
        let _ = self.raft.trigger().reset_backoff([to.0]).await;
    }

    /// Starts a leadership transfer and returns without waiting for its result.
    pub async fn transfer_leader(&self, to: NodeId) {
        self.hibernation.touch();
        self.transferred_in.store(self.progress().term, Ordering::Relaxed);
        let _ending = (!Mutant::LeaseHeldThroughTransfer.is_active()).then(|| self.held_lease.end());
        if let Err(error) = self.raft.trigger().transfer_leader(to.0).await {
            tracing::warn!(group = %self.id, %to, %error, "leadership transfer failed");
        }
    }
}

/// The box makes this crate compile openraft. Otherwise every crate that opens a group would.
#[inline(never)]
fn start_raft_boxed<'a>(
    context: &'a GroupContext,
    machine: &'a Arc<Machine>,
    log: GroupLog,
    ends: Arc<LogEnds>,
    election: &'a ElectionState,
) -> BoxFuture<'a, Result<(Raft, Arc<Applier>), GroupError>> {
    Box::pin(start_raft(context, machine, log, ends, election))
}

/// Connects openraft to the log, the state machine and the network, and starts its task.
async fn start_raft(
    context: &GroupContext,
    machine: &Arc<Machine>,
    log: GroupLog,
    ends: Arc<LogEnds>,
    election: &ElectionState,
) -> Result<(Raft, Arc<Applier>), GroupError> {
    let group = log.group();
    let settings = Arc::new(openraft_config(group, &context.parameters, election.may_elect())?);
    let network = NetworkOfGroup {
        ends: ends.clone(),
        rivals: election.tie_break.clone(),
        transport: context.transport.clone(),
        group,
    };
    let log = LogStore(log, ends);
    let (outbox, skipped) = (context.tuning.outbox.clone(), context.skipped.clone());
    let applier = Arc::new(Applier::new(machine.clone(), outbox, log.clone(), skipped));
    let state_machine = StateMachine(machine.clone(), applier.clone());
    let raft = Raft::new(context.node.0, settings, network, log, state_machine)
        .await
        .map_err(|fatal| GroupError::Start { group, why: fatal.to_string() })?;
    Ok((raft, applier))
}

/// A group's progress, for status and metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupProgress {
    pub term: u64,
    pub leader: Option<NodeId>,
    pub is_leader: bool,
    pub last_index: u64,
    pub applied_index: u64,
    pub purged_index: u64,
}

impl Group {
    pub fn progress(&self) -> GroupProgress {
        let metrics = self.metrics.borrow_watched();
        let index = |id: &Option<LogId>| id.map_or(0, |id| id.index);
        let leader = self.leader_in(&metrics);
        GroupProgress {
            term: metrics.current_term,
            leader,
            is_leader: leader == Some(self.node),
            last_index: metrics.last_log_index.unwrap_or(0),
            applied_index: index(&metrics.last_applied),
            purged_index: index(&metrics.purged),
        }
    }
}
