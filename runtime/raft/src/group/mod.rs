//! Opens, closes and describes one Raft group on this node. A group consists of a state machine, openraft's
//! task and a write queue.
//!
//! The server keeps a group open while the ring map, or the membership of the meta group, assigns a replica
//! to this node.

mod freshness;
mod held_lease;
mod idle;
pub(crate) mod load;
pub(crate) mod repair_state;
mod space;
mod splitting;
mod succession;
mod unlogged_check;
mod write_queue;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{GroupId, Namespace, NodeId};
use dkc_base::mutant;
use dkc_base::mutant::Mutant;
use dkc_cluster::config::Parameters;
use dkc_cluster::meta::{MetaCommand, MetaReply};
use dkc_log::GroupLog;
use dkc_platform::clock::agreed::AgreedClock;
use dkc_platform::clock::standstill::Standstill;
use dkc_platform::histogram::Histogram;
use dkc_services::quotas::Excess;
use dkc_services::scripts::Rehearser;
use dkc_services::space::Space;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{InitializeError, RaftError};
use openraft::impls::EmptyNode;
use openraft::raft::Precondition;
use openraft::storage::RaftLogStorage;
use openraft::type_config::TypeConfigExt;
use openraft::{ChangeMembers, RaftMetrics, ServerState, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use crate::codec;
use crate::election::promise::Promise;
use crate::election::tie_break::Rivals;
use crate::election::vote_floor::{VoteFloor, later};
use crate::group::freshness::Freshness;
use crate::group::held_lease::HeldLease;
use crate::group::load::Operations;
use crate::group::repair_state::RepairState;
use crate::hibernate::Hibernation;
use crate::machine::skipped::SkippedEntries;
use crate::machine::{Applier, Machine, Raft, StateMachine};
use crate::replication::log_ends::LogEnds;
use crate::replication::log_store::LogStore;
use crate::replication::transport::{NetworkOfGroup, Transport};
use crate::ring_version::RingVersionSource;
use crate::service_host::ReplicaHost;
use crate::tuning::{QUEUE_ROOM_MAX, Tuning};
use crate::types::{Applied, LogId, Proposal, Types, Vote};
use crate::write::entry_clock::EntryClock;
use crate::write::pause::Hold;
use crate::write::propose::{NotProposed, Proposer, Queued, propose};
use crate::write::split_fence::SplitFence;
use crate::write::unlogged::ReadCheck;

type MetricsReceiver = openraft::type_config::alias::WatchReceiverOf<Types, RaftMetrics<Types>>;

/// The maximum number of entries in one append request. The log reader limits their total size.
const APPEND_ENTRIES_MAX: u64 = 1024;
/// The number of entries by which a group's log must grow before it is purged.
const PURGE_ENTRIES: u64 = if cfg!(feature = "simulation") { 30 } else { 20_000 };
/// The number of entries that a purge keeps, so that a follower needs no snapshot after a short absence.
const KEEP_ENTRIES: u64 = if cfg!(feature = "simulation") { 10 } else { 2_000 };

/// The maximum number of entries that are kept for a lagging follower. Each takes about 50 bytes of memory.
const WAITED_ENTRIES_MAX: u64 = 250_000;

/// A new replica replays a log that is shorter than this. Otherwise it receives a snapshot.
const SHORT_LOG_ENTRIES: u64 = if cfg!(feature = "simulation") { 10 } else { 100 };
/// The timeout of each step of [`Group::shorten_log`]. A step takes a few rounds of the group's own tasks.
const SHORTEN_MAX: Duration = Duration::from_secs(2);

/// A leader counts as cut off after this many lease periods without a quorum. The other voters elect a new
/// leader much sooner.
const DESERTED_LEASES: u32 = 20;

/// The interval at which a membership change checks whether the leader has its lease.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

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
    /// Becomes true when this node may participate in Raft, that is vote, campaign and acknowledge. See
    /// `rollback_check.rs` in `dkc-server`.
    pub takes_part: watch::Receiver<bool>,
    /// A time by which every earlier process of this node had ended.
    pub began: Instant,
    pub clock: Arc<AgreedClock>,
    pub standstill: Arc<Standstill>,
    pub skipped: Arc<SkippedEntries>,
}

/// This node's replica in one Raft group, which is either a tablet or the meta group.
pub struct Group {
    pub id: GroupId,
    pub node: NodeId,
    pub machine: Arc<Machine>,
    pub(super) applier: Arc<Applier>,
    pub(super) repair: RepairState,
    pub raft: Raft,
    pub tuning: Arc<Tuning>,
    /// How long a quorum's acknowledgement allows the leader to answer reads.
    pub read_lease: Duration,
    pub(super) held_lease: HeldLease,
    pub(super) read_check: ReadCheck,
    pub ring_version: RingVersionSource,
    pub hibernation: Arc<Hibernation>,
    /// Pauses writes while a consistent snapshot is taken.
    pub hold: Arc<Hold>,
    /// Wakes the proposer when a read has found expired data.
    pub(super) overdue: Arc<Notify>,
    pub operations: Operations,
    /// Whether too many of the group's voters have a full disk.
    pub is_full: Arc<AtomicBool>,
    /// The namespaces from which keys are being evicted.
    pub excess: Arc<Mutex<BTreeMap<Namespace, Excess>>>,
    /// Shares `is_full` and `excess` with the script evaluator.
    pub(super) space: Space,
    pub(crate) services: Arc<ReplicaHost>,
    /// The time of day on which the servers agree.
    pub clock: Arc<AgreedClock>,
    pub(super) standstill: Arc<Standstill>,
    pub(super) transport: Arc<Transport>,
    pub(super) rivals: Arc<Rivals>,
    pub(super) freshness: Freshness,
    /// Whether this replica may campaign. [`elect_later`] sets it if it is false at first.
    pub(super) may_elect: Arc<AtomicBool>,
    /// The promise that this node may have made to a leader before the group was opened.
    promise: Option<Promise>,
    /// The last log id of an earlier replica on this node, if the applied state was behind it when the group
    /// was opened.
    floor: Option<LogId>,
    takes_part: watch::Receiver<bool>,
    /// The last term in which this node began to transfer its leadership. It sends no further heartbeats in
    /// that term.
    pub(super) transferred_in: AtomicU64,
    pub(super) splitting: Arc<SplitFence>,
    pub(super) metrics: MetricsReceiver,
    pub(super) writes: mpsc::Sender<Queued>,
    tasks: Vec<JoinHandle<()>>,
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

/// A subscription to changes of a group's leader and members. See [`Group::role_changes`].
pub struct RoleChanges(
    openraft::type_config::alias::WatchReceiverOf<Types, openraft::metrics::RaftServerMetrics<Types>>,
);

impl RoleChanges {
    /// Waits for the next change. Never returns once the group has stopped.
    pub async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

/// The membership of a group, as one node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// The log id of the membership entry, which identifies this membership.
    since: Option<LogId>,
    pub voters: BTreeSet<NodeId>,
    /// All members, both voters and learners.
    pub nodes: BTreeSet<NodeId>,
    /// Whether a change of voters is in progress (joint consensus).
    pub is_joint: bool,
}

fn settings(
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
        // By default, openraft resumes leadership after a restart without an election. That served stale
        // reads in a test.
        enable_leader_restore: Some(mutant::is_active(Mutant::LeaderRestore)),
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
        let failed = |why: String| GroupError::Start { group: id, why };
        let machine = Arc::new(machine);
        context.clock.note_logged(machine.clock_ms());
        let vote_floor = vote_floor.filter(|_| !mutant::is_active(Mutant::DropWithoutVoteFloor));
        // A dropped replica may have confirmed a leader until just now.
        let since = if vote_floor.is_some() { Instant::now() } else { context.began };
        let floor = vote_floor
            .as_ref()
            .and_then(|vote_floor| vote_floor.last)
            .filter(|last| machine.applied() < Some(*last));
        if let Some(vote) = vote_floor.and_then(|vote_floor| vote_floor.vote) {
            restore_vote(&log, vote).await.map_err(|error| failed(error.to_string()))?;
        }
        let parameters = &context.parameters;
        let election_ms = parameters.election_ms();
        let promise_max = Duration::from_millis(election_ms.end);
        let promise = Promise::of(&log, context.node, since + promise_max)
            .map_err(|error| failed(error.to_string()))?
            .filter(|promise| promise.until > Instant::now());
        let may_elect = floor.is_none() && promise.is_none() && *context.takes_part.borrow();
        let settings = Arc::new(settings(id, &context.parameters, may_elect)?);
        let rivals = Arc::<Rivals>::default();
        let ends = Arc::<LogEnds>::default();
        let network = NetworkOfGroup {
            ends: ends.clone(),
            rivals: rivals.clone(),
            transport: context.transport.clone(),
            group: id,
        };
        let log = LogStore(log, ends);
        let (outbox, skipped) = (context.tuning.outbox.clone(), context.skipped.clone());
        let applier = Arc::new(Applier::new(machine.clone(), outbox, log.clone(), skipped));
        let raft =
            Raft::new(context.node.0, settings, network, log, StateMachine(machine.clone(), applier.clone()))
                .await
                .map_err(|fatal| failed(fatal.to_string()))?;
        let metrics = raft.metrics();
        let (writes, queue) = mpsc::channel(QUEUE_ROOM_MAX);
        let mut tasks = vec![dkc_platform::task::spawn(follow_role(id, raft.clone(), machine.clone()))];
        let may_elect = Arc::new(AtomicBool::new(may_elect));
        if !may_elect.load(Ordering::Relaxed) {
            let takes_part = context.takes_part.clone();
            let spread = promise_max - Duration::from_millis(election_ms.start);
            let at = promise.map(|promise| promise.campaign_at(spread));
            let waits_for = (takes_part, at, floor);
            tasks.push(dkc_platform::task::spawn(elect_later(
                waits_for,
                raft.clone(),
                metrics.clone(),
                may_elect.clone(),
            )));
        }
        let hibernation = Arc::new(Hibernation::new(raft.clone(), context.node));
        let hold = Arc::new(Hold::default());
        let overdue = Arc::new(Notify::new());
        let space = Space::default();
        let services = Arc::new(ReplicaHost {
            machine: machine.clone(),
            transport: context.transport.clone(),
            tuning: context.tuning.clone(),
            clock: context.clock.clone(),
        });
        let splitting = Arc::<SplitFence>::default();
        let read_check = ReadCheck::default();
        if id != GroupId::META {
            let ring_version = context.ring_version.clone();
            let (raft, machine) = (raft.clone(), machine.clone());
            let (hibernation, hold) = (hibernation.clone(), hold.clone());
            let latency = context.write_latency.clone();
            let overdue = overdue.clone();
            let clock = EntryClock::new(context.node, raft.clone(), context.clock.clone());
            let rehearser = Rehearser::new(services.clone(), space.clone());
            let proposer = Proposer {
                raft,
                machine,
                clock,
                ring_version,
                hibernation,
                hold,
                overdue,
                latency,
                rehearser,
                transport: context.transport.clone(),
                splitting: splitting.clone(),
                read_check: read_check.clone(),
            };
            tasks.push(dkc_platform::task::spawn(proposer.run(queue)));
        }
        let ring_version = context.ring_version.clone();
        let (node, tuning) = (context.node, context.tuning.clone());
        let read_lease = Duration::from_millis(context.parameters.read_lease_ms());
        Ok(Group {
            id,
            node,
            machine,
            applier,
            repair: RepairState::default(),
            raft,
            tuning,
            read_lease,
            held_lease: HeldLease::default(),
            read_check,
            ring_version,
            hibernation,
            hold,
            overdue,
            operations: Operations::default(),
            rivals,
            is_full: space.is_full.clone(),
            excess: space.excess.clone(),
            space,
            services,
            clock: context.clock.clone(),
            standstill: context.standstill.clone(),
            transport: context.transport.clone(),
            freshness: Freshness::default(),
            may_elect,
            promise,
            floor,
            takes_part: context.takes_part.clone(),
            transferred_in: AtomicU64::new(0),
            splitting,
            metrics,
            writes,
            tasks,
        })
    }

    /// Stops the group. Queued writes are answered with `Unknown`.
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
        RoleChanges(self.raft.server_metrics())
    }

    /// Returns the leader, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        let metrics = self.metrics.borrow_watched();
        // A node that lost its vote, and so its leadership, still reports itself as the last leader.
        let is_former = metrics.current_leader == Some(self.node.0) && metrics.state != ServerState::Leader;
        metrics.current_leader.map(NodeId).filter(|_| !is_former)
    }

    pub fn is_leader(&self) -> bool {
        self.leader() == Some(self.node)
    }

    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.metrics.borrow_watched().membership_config.voter_ids().map(NodeId).collect()
    }

    /// Like [`Group::voters`], but falls back to the applied membership until the Raft task has reported one.
    pub fn voters_from_start(&self) -> BTreeSet<NodeId> {
        let voters = self.voters();
        if voters.is_empty() { self.machine.membership().voter_ids().map(NodeId).collect() } else { voters }
    }

    /// Initialises the group with these voters, unless it is already initialised. Only one node may call
    /// this, and only with the voters of the first epoch.
    pub async fn initialise(&self, voters: &[NodeId]) -> Result<(), GroupError> {
        if self.takes_part.clone().wait_for(|takes_part| *takes_part).await.is_err() {
            return Err(GroupError::Initialise { group: self.id, why: "this node is stopping".into() });
        }
        let members: BTreeMap<u64, EmptyNode> = voters.iter().map(|node| (node.0, EmptyNode {})).collect();
        match self.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(GroupError::Initialise { group: self.id, why: error.to_string() }),
        }
    }

    pub async fn is_initialised(&self) -> bool {
        self.raft.is_initialized().await.unwrap_or(false)
    }

    /// Returns the latest membership that this node knows, which may be uncommitted.
    pub fn membership(&self) -> Members {
        let metrics = self.metrics.borrow_watched();
        let known = &metrics.membership_config;
        Members {
            since: *known.log_id(),
            voters: known.voter_ids().map(NodeId).collect(),
            nodes: known.nodes().map(|(id, _)| NodeId(*id)).collect(),
            is_joint: known.membership().get_joint_config().len() > 1,
        }
    }

    /// Adds learners, unless the membership has changed since `seen`. They need not be reachable yet.
    pub async fn add_learners(&self, nodes: &[NodeId], seen: &Members) -> Result<(), GroupError> {
        let nodes = nodes.iter().map(|node| (node.0, EmptyNode {})).collect();
        self.change_members(ChangeMembers::AddNodes(nodes), seen).await
    }

    /// Removes learners, unless the membership has changed since `seen`.
    pub async fn remove_learners(&self, nodes: &[NodeId], seen: &Members) -> Result<(), GroupError> {
        let nodes = nodes.iter().map(|node| node.0).collect();
        self.change_members(ChangeMembers::RemoveNodes(nodes), seen).await
    }

    /// Replaces the voters through joint consensus, unless the membership has changed since `seen`. A node
    /// that loses its vote leaves a tablet's group. In the meta group, which every server follows, it becomes
    /// a learner.
    pub async fn change_voters(&self, voters: &[NodeId], seen: &Members) -> Result<(), GroupError> {
        let voters = voters.iter().map(|node| node.0).collect();
        self.change_members(ChangeMembers::ReplaceAllVoters(voters), seen).await
    }

    async fn change_members(
        &self,
        change: ChangeMembers<u64, EmptyNode>,
        seen: &Members,
    ) -> Result<(), GroupError> {
        let keeps_learners = self.id == GroupId::META;
        self.hibernation.touch();
        // A leader has no lease just after hibernation. Without a lease, openraft refuses the change and logs
        // an error.
        let until = Instant::now() + self.read_lease;
        while self.is_leader() && self.term_if_leader().await.is_none() && Instant::now() < until {
            tokio::time::sleep(LEASE_POLL_INTERVAL).await;
        }
        let guard = [Precondition::LastMembershipLogId { last_membership_log_id: seen.since }];
        let changed = self.raft.change_membership_if(change, keeps_learners, guard).await;
        changed.map(|_| ()).map_err(|error| GroupError::Members { group: self.id, why: error.to_string() })
    }

    /// Returns whether the vote floor allows a vote for a candidate with this last log id. Either the
    /// candidate or this replica must have reached the floor.
    pub fn may_vote_for(&self, candidate_last: Option<LogId>) -> bool {
        let Some(floor) = self.floor else { return true };
        candidate_last >= Some(floor) || self.metrics.borrow_watched().last_applied >= Some(floor)
    }

    /// Waits until a vote for this candidate breaks no promise to a leader.
    pub async fn is_free_to_vote_for(&self, candidate: NodeId) {
        if let Some(promise) = self.promise {
            promise.allows(candidate).await;
        }
    }

    /// Proposes a command to the meta group and returns its reply. Fails unless this node is the leader.
    pub async fn propose_meta(
        &self,
        command: &MetaCommand,
        timeout: Duration,
    ) -> Result<MetaReply, NotProposed> {
        self.hibernation.touch();
        let proposal = Proposal(Bytes::from(command.encode()));
        match propose(&self.raft, proposal, Instant::now() + timeout).await? {
            Applied::Meta(reply) => Ok(reply),
            other => panic!("unexpected outcome of a meta command: {other:?}"),
        }
    }

    /// Purges the log, at most up to `persisted`, the last entry that the state store has made durable.
    ///
    /// Normally the log must have grown enough first. If `is_pressed`, the log is short of space and is
    /// purged as far as possible. If `may_wait`, the disk has room to keep entries that followers still need.
    pub async fn purge(&self, persisted: LogId, is_pressed: bool, may_wait: bool) {
        let (purged, snapshot) = {
            let metrics = self.metrics.borrow_watched();
            (metrics.purged.map_or(0, |id| id.index), metrics.snapshot.map_or(0, |id| id.index))
        };
        let (grown, keep) = if is_pressed { (1, 0) } else { (PURGE_ENTRIES, KEEP_ENTRIES) };
        if persisted.index < purged + grown + keep {
            return;
        }
        let lacking = self.lacking_after(purged).filter(|_| may_wait).unwrap_or(u64::MAX);
        let upto =
            (persisted.index - keep).min(lacking.max(persisted.index.saturating_sub(WAITED_ENTRIES_MAX)));
        if upto <= purged {
            return;
        }
        if snapshot < upto {
            // This copies no data. It only records the index up to which openraft may purge.
            let _ = self.raft.trigger().snapshot().await;
        }
        // openraft never purges beyond the recorded index, and under load that index is always behind `upto`.
        // Each call therefore purges up to the index that the previous call recorded.
        if snapshot > purged {
            let _ = self.raft.trigger().purge_log(upto).await;
        }
    }

    /// Returns the highest index that every connected follower has, counting snapshots that are being sent.
    /// Only the leader knows it.
    ///
    /// The entries after this index must be kept. Otherwise a follower that has just installed a snapshot
    /// would need another, and would never catch up under load.
    fn lacking_after(&self, purged: u64) -> Option<u64> {
        let metrics = self.metrics.borrow_watched();
        let has = |(node, matched): (&u64, &Option<LogId>)| {
            let covered = self.transport.sending.covered(self.id, NodeId(*node)).unwrap_or(0);
            matched.map_or(0, |matched| matched.index).max(covered)
        };
        let is_connected = |node: &u64| {
            *node != self.node.0
                && self.transport.link(NodeId(*node)).is_some_and(|link| link.state().is_connected)
        };
        let members = metrics.replication.iter().flatten().filter(|(node, _)| is_connected(node));
        // A follower that needs purged entries gets a snapshot anyway, so keeping more would not help it.
        let lacking = members.map(has).filter(|has| *has >= purged).min();
        lacking.filter(|_| !mutant::is_active(Mutant::PurgeBehindSnapshot))
    }

    /// Purges a log that was never purged, so that a new replica receives a snapshot and does not replay the
    /// whole history. openraft sends a snapshot only if the log lacks entries that a follower needs.
    pub async fn shorten_log(&self) {
        let is_whole = self.metrics.borrow_watched().purged.is_none();
        // The server's persister makes the same call and reports the error.
        let Ok(Some(persisted)) = self.machine.persisted() else { return };
        if !is_whole || persisted.index < SHORT_LOG_ENTRIES {
            return;
        }
        let upto = Some(persisted.index);
        let shortening = async {
            self.raft.trigger().snapshot().await.ok()?;
            let is_named = |metrics: &RaftMetrics<Types>| metrics.snapshot.map(|id| id.index) >= upto;
            self.raft.wait(Some(SHORTEN_MAX)).metrics(is_named, "an index to purge to").await.ok()?;
            self.raft.trigger().purge_log(persisted.index).await.ok()?;
            let is_purged = |metrics: &RaftMetrics<Types>| metrics.purged.is_some();
            self.raft.wait(Some(SHORTEN_MAX)).metrics(is_purged, "a purged log").await.ok()
        };
        if shortening.await.is_none() {
            tracing::debug!(group = %self.id, "log not purged; a new replica applies all of it");
        }
    }

    /// Returns the members that are at most `lag_max` entries behind this node's log, according to their last
    /// replies. The set is empty unless this node is the leader.
    pub fn caught_up(&self, lag_max: u64) -> BTreeSet<NodeId> {
        let metrics = self.metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or(0);
        let is_near = |matched: &Option<LogId>| matched.is_some_and(|id| id.index + lag_max >= last);
        let replication = metrics.replication.iter().flatten();
        replication.filter(|(_, matched)| is_near(matched)).map(|(id, _)| NodeId(*id)).collect()
    }

    /// Returns whether this leader is awake but has not heard from a quorum for a long time. The result has
    /// no meaning on a follower.
    pub fn is_deserted(&self) -> bool {
        let answered = self.metrics.borrow_watched().last_quorum_acked;
        self.hibernation.keeper().is_none()
            && answered.is_none_or(|at| *at + self.read_lease * DESERTED_LEASES < Types::now())
            && !mutant::is_active(Mutant::DesertedLeaderStays)
    }

    /// Ends the replication backoff for a follower that is reachable again.
    pub async fn replicate_at_once(&self, to: NodeId) {
        // It fails only when the group has stopped.
        let _ = self.raft.trigger().reset_backoff([to.0]).await;
    }

    /// Starts a leadership transfer and returns without waiting for its result.
    pub async fn transfer_leader(&self, to: NodeId) {
        self.hibernation.touch();
        self.transferred_in.store(self.progress().term, Ordering::Relaxed);
        let _ending = (!mutant::is_active(Mutant::LeaseHeldThroughTransfer)).then(|| self.held_lease.end());
        if let Err(error) = self.raft.trigger().transfer_leader(to.0).await {
            tracing::warn!(group = %self.id, %to, %error, "leadership transfer failed");
        }
    }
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
async fn elect_later(
    (mut takes_part, at, floor): (watch::Receiver<bool>, Option<Instant>, Option<LogId>),
    raft: Raft,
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
    raft.runtime_config().elect(true);
    may_elect.store(true, Ordering::Relaxed);
}

/// Reacts to changes of this node's role, and ends the process if the Raft task fails.
///
/// Every change invalidates the keys that slaves have cached from this replica. The slaves must read them
/// from the next leader, because a follower applies writes slightly later.
///
/// A group whose Raft task has failed cannot be trusted or repaired in place, so the process exits and the
/// next start recovers from disk.
///
/// The loop watches the server metrics and not the full metrics, which change with every entry. Their channel
/// closes when the Raft task ends, and the full metrics then hold the error.
async fn follow_role(group: GroupId, raft: Raft, machine: Arc<Machine>) {
    let mut role = raft.server_metrics();
    let mut led = false;
    while role.changed().await.is_ok() {
        let leads = role.borrow_watched().state == ServerState::Leader;
        if !std::mem::replace(&mut led, leads)
            && leads
            && let Some(tablet) = group.tablet()
        {
            dkc_platform::activity::elected(tablet);
        }
        machine.tracking.changed_all();
    }
    let metrics = raft.metrics();
    if let Err(fatal) = &metrics.borrow_watched().running_state
        && !matches!(fatal, openraft::errors::Fatal::Stopped)
    {
        dkc_platform::fatal::group(group, fatal);
    }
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
        GroupProgress {
            term: metrics.current_term,
            leader: metrics.current_leader.map(NodeId),
            is_leader: metrics.current_leader == Some(self.node.0),
            last_index: metrics.last_log_index.unwrap_or(0),
            applied_index: index(&metrics.last_applied),
            purged_index: index(&metrics.purged),
        }
    }
}
