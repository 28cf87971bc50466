//! Wraps this server's replica of the meta group. It gives access to the meta state, and proposes commands
//! locally or through the leader.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::{GroupId, NodeId, RingVersion};
use dkc_base::mutant::Mutant;
use dkc_cluster::meta::{
    META_STATE_NEWEST, MemberChange, MergePlan, MetaCommand, MetaRefusal, MetaReply, MetaState,
};
use dkc_cluster::ring::{ALL_SLOTS, RingMap, TabletPlace};
use dkc_cluster::wire::Kind;
use dkc_log::SharedLog;
use dkc_platform::retry::Retry;
use dkc_raft::{Group, GroupContext, Machine, ProposeError, TabletBounds, Transport};
use dkc_storage::Storage;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use super::known_ring::is_large_map;
use super::proposal_codec::{decode_proposed, encode_proposed};
use super::replica_error::ReplicaError;

/// Pause between two attempts to find the meta group's leader.
const META_PAUSE: Duration = Duration::from_millis(50);
/// After the leader has applied a command that this server forwarded, the server waits at most this long
/// until it has applied the command too. It then returns the reply anyway.
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
const APPLIED_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// The timeout for proposing a command that another server has forwarded.
const FORWARDED_TIMEOUT: Duration = Duration::from_secs(5);

pub struct MetaGroup {
    node: NodeId,
    group: Arc<Group>,
    transport: Arc<Transport>,
    /// The cached result of `own_places`, with the version of its ring map.
    own: Mutex<(RingVersion, Arc<[TabletPlace]>)>,
}

impl MetaGroup {
    pub async fn open(
        context: &GroupContext,
        store: &Storage,
        log: &SharedLog,
    ) -> Result<MetaGroup, ReplicaError> {
        let bounds = TabletBounds { value_max_bytes: 0, slots: ALL_SLOTS, node: context.node };
        let machine = Machine::open(GroupId::META, store.meta()?, bounds)?;
        let group = Group::open(context, machine, log.group(GroupId::META), None).await?;
        Ok(MetaGroup {
            node: context.node,
            group: Arc::new(group),
            transport: context.transport.clone(),
            own: Mutex::new((RingVersion(0), Arc::default())),
        })
    }

    /// Returns this server's id.
    pub fn node(&self) -> NodeId {
        self.node
    }

    pub fn group(&self) -> &Arc<Group> {
        &self.group
    }

    /// Returns the agreed time, which decides whether a join token is valid. Returns `None` until this server
    /// has read the clocks of at least half of the meta group's voters (rounded down), not counting its own.
    /// On a voter, these and its own clock are a majority. The aim is that one wrong clock can neither expire
    /// a token nor prolong it. A learner counts its own clock too, because the median then has as many clocks
    /// as on a voter.
    pub(crate) fn agreed_now_ms(&self) -> Option<u64> {
        let is_agreed = self.group.clock.has_heard_majority(self.node, &self.group.voters());
        (is_agreed || Mutant::TokensByOneClock.is_active()).then(|| self.group.clock.now_ms())
    }

    pub fn state(&self) -> Arc<MetaState> {
        self.group.machine.meta().borrow().clone()
    }

    pub fn subscribe(&self) -> watch::Receiver<Arc<MetaState>> {
        self.group.machine.meta()
    }

    /// Returns the tablets that have a replica on this server, in the order of the map. The result is cached
    /// per map version, so that the work of an idle server does not grow with the ring.
    pub(crate) fn own_places(&self, ring: &RingMap) -> Arc<[TabletPlace]> {
        let mut own = self.own.lock();
        if own.0 != ring.version {
            let is_own = |place: &&TabletPlace| place.replicas().any(|node| node == self.node);
            *own = (ring.version, ring.tablets.iter().filter(is_own).cloned().collect());
        }
        own.1.clone()
    }

    /// Returns the error for a command that would raise the meta format above the held one.
    pub(crate) fn hold_refusal(&self, command: &MetaCommand) -> Option<String> {
        let hold = self.transport.format_hold().filter(|hold| !hold.allows_meta(META_STATE_NEWEST.into()))?;
        let before = self.state();
        let mut after = MetaState::clone(&before);
        let _ = after.apply(command);
        let format = after.format_version();
        (format > before.format_version() && !hold.allows_meta(format.into())).then(|| hold.refusal())
    }

    fn applied_index(&self) -> u64 {
        self.group.machine.applied().map_or(0, |id| id.index)
    }

    /// Proposes a meta command, here or through the leader of the meta group, and retries until `timeout`. It
    /// then fails with `Unknown` if an attempt may have been applied, and otherwise with `NotLeader`.
    pub async fn propose(&self, command: &MetaCommand, timeout: Duration) -> Result<MetaReply, ProposeError> {
        let mut retry = Retry::within(timeout, META_PAUSE);
        let (mut leader, mut may_be_applied) = (self.group.leader(), false);
        while !retry.is_late() {
            let left = retry.time_left();
            let result = match leader {
                Some(leader) if leader != self.node => self.propose_at(leader, command, left).await,
                Some(_) => self.propose_here(command, left).await,
                None => Err(ProposeError::NotLeader(None)),
            };
            may_be_applied |= matches!(result, Err(ProposeError::Unknown));
            match result {
                Err(ProposeError::NotLeader(Some(other))) if Some(other) != leader => leader = Some(other),
                Err(ProposeError::NotLeader(_)) | Err(ProposeError::Unknown) => {
                    // Meta commands are idempotent, so retrying after an unknown outcome is safe.
                    retry.sleep().await;
                    leader = self.group.leader();
                }
                Ok(reply) => return Ok(reply),
            }
        }
        Err(if may_be_applied { ProposeError::Unknown } else { ProposeError::NotLeader(leader) })
    }

    /// Waits until this server has applied the given index, so that the caller can read its own write here.
    /// Gives up after `APPLY_TIMEOUT`, because this server may be partitioned or may have just left.
    async fn wait_until_applied(&self, applied: u64) {
        Retry::within(APPLY_TIMEOUT, APPLIED_POLL_INTERVAL).until(|| self.applied_index() >= applied).await;
    }

    /// Proposes a meta command without forwarding it, so it fails with `NotLeader` unless this server leads
    /// the meta group. If the ring map is large, the leader computes the placement for a `Merge` and proposes
    /// both together. It computes the placement again if the meta group refuses it as outdated.
    pub(crate) async fn propose_here(
        &self,
        command: &MetaCommand,
        timeout: Duration,
    ) -> Result<MetaReply, ProposeError> {
        let MetaCommand::Change { operation, change: MemberChange::Merge } = *command else {
            return self.group.propose_meta(command, timeout).await;
        };
        let until = Instant::now() + timeout;
        loop {
            let planned = self.plan().map(|plan| MetaCommand::PlannedMerge { operation, plan });
            let left = until.saturating_duration_since(Instant::now());
            match self.group.propose_meta(planned.as_ref().unwrap_or(command), left).await? {
                MetaReply::Refused(MetaRefusal::PlanOutdated) if left.is_zero() => {
                    return Err(ProposeError::Unknown);
                }
                MetaReply::Refused(MetaRefusal::PlanOutdated) => {}
                reply => return Ok(reply),
            }
        }
    }

    /// Computes the placement of replicas for the next merge, if this server leads the meta group. Returns
    /// `None` if each server should compute it when it applies the command. That is the case if the ring map
    /// is not large, because the computation is then cheap.
    fn plan(&self) -> Option<MergePlan> {
        let state = self.state();
        let ring = state.ring().filter(|ring| is_large_map(ring))?;
        if !self.group.is_leader() {
            return None;
        }
        Some(dkc_platform::blocking::in_place(|| MergePlan::of(ring)))
    }

    /// Forwards a meta command to `node`, which proposes it if it leads the meta group. After a reply, this
    /// waits briefly until the command is also applied on this server.
    pub(crate) async fn propose_at(
        &self,
        node: NodeId,
        command: &MetaCommand,
        timeout: Duration,
    ) -> Result<MetaReply, ProposeError> {
        let body = command.encode().into();
        match self.transport.ask(node, Kind::MetaPropose, GroupId::META, body, timeout).await {
            Ok(answer) => {
                let (reply, applied) = decode_proposed(&answer)?;
                self.wait_until_applied(applied).await;
                Ok(reply)
            }
            Err(error) if error.is_never_sent() => Err(ProposeError::NotLeader(None)),
            Err(_) => Err(ProposeError::Unknown),
        }
    }

    /// Proposes a meta command that another server has forwarded to this one, and returns the encoded result.
    pub(crate) async fn answer_forwarded(&self, body: &[u8]) -> Bytes {
        let result = match MetaCommand::decode(body) {
            Ok(command) => self.propose_here(&command, FORWARDED_TIMEOUT).await,
            Err(error) => {
                tracing::warn!(%error, "invalid meta command");
                Err(ProposeError::Unknown)
            }
        };
        encode_proposed(&result.map(|reply| (reply, self.applied_index())))
    }
}
