//! One Raft group on this node: its state machine, its Raft task, its queue of writes. Open while the ring
//! map (or the membership of the meta group) assigns a replica to this node and the node runs.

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

/// Entries in one append request; its bytes are bounded where the log is read.
const APPEND_ENTRIES_MAX: u64 = 1024;
/// Entries that a group's log may grow before it is purged.
const PURGE_ENTRIES: u64 = if cfg!(feature = "simulation") { 30 } else { 20_000 };
/// A follower that is behind by less catches up from the log, so that a short absence needs no snapshot.
const KEEP_ENTRIES: u64 = if cfg!(feature = "simulation") { 10 } else { 2_000 };

/// Entries that are kept at most for a follower that catches up; each takes some fifty bytes of memory.
const WAITED_ENTRIES_MAX: u64 = 250_000;

/// A new replica applies a log of so few entries from its beginning; for a longer one it gets a snapshot.
const SHORT_LOG_ENTRIES: u64 = if cfg!(feature = "simulation") { 10 } else { 100 };
/// Naming an index and purging up to it takes a few rounds of the group's own tasks.
const SHORTEN_MAX: Duration = Duration::from_secs(2);

/// The others have another leader long before so many leases have passed.
const DESERTED_LEASES: u32 = 20;

/// While a change of members waits for the leader's lease.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Shared by all groups of a node.
#[derive(Clone)]
pub struct GroupContext {
    pub node: NodeId,
    pub transport: Arc<Transport>,
    /// As they were when the node started, but for those in `tuning`.
    pub parameters: Parameters,
    pub tuning: Arc<Tuning>,
    /// Of all groups of the node together.
    pub write_latency: Arc<Histogram>,
    pub ring_version: RingVersionSource,
    /// False until this node may vote, campaign and acknowledge (`daemon::rollback_check`).
    pub takes_part: watch::Receiver<bool>,
    /// No earlier process of this node ran after it.
    pub began: Instant,
    pub clock: Arc<AgreedClock>,
    pub standstill: Arc<Standstill>,
    pub skipped: Arc<SkippedEntries>,
}

pub struct Group {
    pub id: GroupId,
    pub node: NodeId,
    pub machine: Arc<Machine>,
    pub(super) applier: Arc<Applier>,
    pub(super) repair: RepairState,
    pub raft: Raft,
    pub tuning: Arc<Tuning>,
    pub read_lease: Duration,
    pub(super) held_lease: HeldLease,
    pub(super) read_check: ReadCheck,
    pub ring_version: RingVersionSource,
    pub hibernation: Arc<Hibernation>,
    pub hold: Arc<Hold>,
    /// A read has found what has expired.
    pub(super) overdue: Arc<Notify>,
    pub operations: Operations,
    /// Too many of its voters have a full disk.
    pub is_full: Arc<AtomicBool>,
    /// The namespaces that are being evicted from.
    pub excess: Arc<Mutex<BTreeMap<Namespace, Excess>>>,
    /// Shares `is_full` and `excess` with the rehearser.
    pub(super) space: Space,
    pub(crate) services: Arc<ReplicaHost>,
    /// What time it is, for whatever depends on the time of day.
    pub clock: Arc<AgreedClock>,
    pub(super) standstill: Arc<Standstill>,
    pub(super) transport: Arc<Transport>,
    pub(super) rivals: Arc<Rivals>,
    pub(super) freshness: Freshness,
    /// See `elect_later`.
    pub(super) may_elect: Arc<AtomicBool>,
    /// To the leader that an earlier process of this node has followed.
    promise: Option<Promise>,
    /// The log end that this node had in an earlier replica, if it was longer.
    floor: Option<LogId>,
    takes_part: watch::Receiver<bool>,
    /// The term in which this node has last begun to transfer its leadership: in that term it sends no
    /// heartbeats any more.
    pub(super) transferred_in: AtomicU64,
    pub(super) splitting: Arc<SplitFence>,
    pub(super) metrics: MetricsReceiver,
    pub(super) writes: mpsc::Sender<Queued>,
    tasks: Vec<JoinHandle<()>>,
}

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

/// See `Group::role_changes`.
pub struct RoleChanges(
    openraft::type_config::alias::WatchReceiverOf<Types, openraft::metrics::RaftServerMetrics<Types>>,
);

impl RoleChanges {
    /// Never returns once the group has stopped.
    pub async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending().await
        }
    }
}

/// The membership of a group, as one node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// The log id of the membership entry: identifies this membership.
    since: Option<LogId>,
    pub voters: BTreeSet<NodeId>,
    /// With and without a vote.
    pub nodes: BTreeSet<NodeId>,
    /// A change of voters is in progress.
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
        // The default resumes leadership after a restart without an election, which served stale reads in a
        // test.
        enable_leader_restore: Some(mutant::is_active(Mutant::LeaderRestore)),
        max_payload_entries: APPEND_ENTRIES_MAX,
        // Purging depends on what the state store has made durable, so the library must not decide on it.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // Without `quorum_loss_probe_interval`: a leader that steps down by itself stopped writes for as long
        // as a partition lasted.
        ..openraft::Config::default()
    };
    settings.validate().map_err(|error| GroupError::Start { group, why: error.to_string() })
}

impl Group {
    /// `vote_floor` is this node's vote and log end when it left the group, if it was a member before.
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
        // A replica that was dropped here may have promised until then.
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

    /// Tells of changes of this node's role and of the group's members.
    pub fn role_changes(&self) -> RoleChanges {
        RoleChanges(self.raft.server_metrics())
    }

    /// The leader as this node knows it.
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

    /// The same from its first moment on: until the group runs, as they were last applied.
    pub fn voters_from_start(&self) -> BTreeSet<NodeId> {
        let voters = self.voters();
        if voters.is_empty() { self.machine.membership().voter_ids().map(NodeId).collect() } else { voters }
    }

    /// Initialises the group with these voters, unless it is initialised. Called only with the voters of
    /// the first epoch, on one node.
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

    /// The members as this node knows them, whether or not that is committed.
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

    /// Adds learners, if the membership has not changed since `seen`. They need not
    /// be reachable yet.
    pub async fn add_learners(&self, nodes: &[NodeId], seen: &Members) -> Result<(), GroupError> {
        let nodes = nodes.iter().map(|node| (node.0, EmptyNode {})).collect();
        self.change_members(ChangeMembers::AddNodes(nodes), seen).await
    }

    /// Removes learners from the group.
    pub async fn remove_learners(&self, nodes: &[NodeId], seen: &Members) -> Result<(), GroupError> {
        let nodes = nodes.iter().map(|node| node.0).collect();
        self.change_members(ChangeMembers::RemoveNodes(nodes), seen).await
    }

    /// Makes exactly these the voters, through joint consensus. A node that loses its vote leaves the group,
    /// or stays as a learner in the meta group, which every server follows.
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
        // A leader that has hibernated has no lease, and without one the library refuses and logs an error.
        let until = Instant::now() + self.read_lease;
        while self.is_leader() && self.term_if_leader().await.is_none() && Instant::now() < until {
            tokio::time::sleep(LEASE_POLL_INTERVAL).await;
        }
        let guard = [Precondition::LastMembershipLogId { last_membership_log_id: seen.since }];
        let changed = self.raft.change_membership_if(change, keeps_learners, guard).await;
        changed.map(|_| ()).map_err(|error| GroupError::Members { group: self.id, why: error.to_string() })
    }

    /// Whether this node may vote for a candidate with this log end: not if the candidate lacks entries that
    /// this node once acknowledged, as long as its own log lacks them too.
    pub fn may_vote_for(&self, candidate_last: Option<LogId>) -> bool {
        let Some(floor) = self.floor else { return true };
        candidate_last >= Some(floor) || self.metrics.borrow_watched().last_applied >= Some(floor)
    }

    /// Returns once a vote for this candidate breaks no promise to a leader.
    pub async fn is_free_to_vote_for(&self, candidate: NodeId) {
        if let Some(promise) = self.promise {
            promise.allows(candidate).await;
        }
    }

    /// Proposes a command to the meta group; only its leader can.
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

    /// Purges the log up to the index that the state store has made durable (`persisted`, applied before its
    /// last persist), if the log has grown enough or is short of space. `may_wait`: there is room to keep
    /// what followers lack.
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
            // Only names the index up to which the library may purge.
            let _ = self.raft.trigger().snapshot().await;
        }
        // Under load there is always a later index to name. So this round purges what the last one has named:
        // the library never goes beyond.
        if snapshot > purged {
            let _ = self.raft.trigger().purge_log(upto).await;
        }
    }

    /// The last entry that every connected member has, by the log or by a snapshot on its way, if some lack
    /// what follows. Without that entry's successor a follower whose snapshot has just arrived would need
    /// another one, and so on for as long as writes come in. Known to the leader only.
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
        // One that lacks what is purged already gets a snapshot, whatever is kept.
        let lacking = members.map(has).filter(|has| *has >= purged).min();
        lacking.filter(|_| !mutant::is_active(Mutant::PurgeBehindSnapshot))
    }

    /// Purges a log that still has its beginning, so that a new replica gets the state and not all that has
    /// led to it: the library sends a snapshot only where the log no longer suffices.
    pub async fn shorten_log(&self) {
        let is_whole = self.metrics.borrow_watched().purged.is_none();
        // An error is the persister's to report.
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

    /// Voters whose logs match ours, by their last replies. Known to the leader only.
    pub fn caught_up(&self, lag_max: u64) -> BTreeSet<NodeId> {
        let metrics = self.metrics.borrow_watched();
        let last = metrics.last_log_index.unwrap_or(0);
        let is_near = |matched: &Option<LogId>| matched.is_some_and(|id| id.index + lag_max >= last);
        let replication = metrics.replication.iter().flatten();
        replication.filter(|(_, matched)| is_near(matched)).map(|(id, _)| NodeId(*id)).collect()
    }

    /// Of a leader: it is awake, and no majority has answered it for long.
    pub fn is_deserted(&self) -> bool {
        let answered = self.metrics.borrow_watched().last_quorum_acked;
        self.hibernation.keeper().is_none()
            && answered.is_none_or(|at| *at + self.read_lease * DESERTED_LEASES < Types::now())
            && !mutant::is_active(Mutant::DesertedLeaderStays)
    }

    /// A follower has returned: ends the backoff after failed attempts.
    pub async fn replicate_at_once(&self, to: NodeId) {
        // It fails only when the group has stopped.
        let _ = self.raft.trigger().reset_backoff([to.0]).await;
    }

    pub async fn transfer_leader(&self, to: NodeId) {
        self.hibernation.touch();
        self.transferred_in.store(self.progress().term, Ordering::Relaxed);
        let _ending = (!mutant::is_active(Mutant::LeaseHeldThroughTransfer)).then(|| self.held_lease.end());
        if let Err(error) = self.raft.trigger().transfer_leader(to.0).await {
            tracing::warn!(group = %self.id, %to, %error, "leadership transfer failed");
        }
    }
}

/// A vote given before the group was left stays valid.
async fn restore_vote(log: &GroupLog, promised: Vote) -> Result<(), std::io::Error> {
    let known = log.state().vote.map(codec::decode_vote).transpose().map_err(std::io::Error::other)?;
    if later(known, Some(promised)) == known {
        return Ok(());
    }
    LogStore(log.clone(), Arc::default()).save_vote(&promised).await
}

/// Lets the group campaign once this node takes part, no promise binds it and its log reaches the vote floor,
/// if it has one.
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

/// A group whose Raft task has ended by itself can neither be trusted nor repaired in place: the process
/// exits, and the next start recovers from disk. The task's error is in its metrics. This watches the metrics
/// of the server role, which rarely change and end with the task, so that it does not wake up with every
/// entry. A slave that keeps what it has read here has to ask the next leader: this node applies its writes a
/// moment later.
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
