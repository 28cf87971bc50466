//! Decides which groups hibernate (see `hibernate.rs` in `dkc-raft`). A leader hibernates a group that has
//! been idle for a while, if the other members agree. The leader's server then periodically sends one *beat*
//! to each of their servers, which replaces the Raft heartbeats of all hibernating groups that it leads.
//!
//! In the meta group, all servers but the few voters are learners. They have no election timer, so that group
//! sends them no beats. The meta group can hibernate while a learner is down, and wakes when that learner
//! returns.
//!
//! *Invariant:* a group hibernates only when every member has agreed, except for learners of the meta group
//! that are down. No election timer therefore runs while the leader is silent. A follower wakes if it misses
//! beats, or if the beats come from a new process, as they do after a restart of the leader.
//!
//! *Invariant:* a follower's agreement ends when its process restarts. Whenever a server reconnects, the
//! leader therefore wakes the groups of which that server is a member (`node_port/mod.rs`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes};
use dkc_base::ids::{GroupId, NodeId};
use dkc_base::ordering::Gather;
use dkc_cluster::wire::{Kind, PeerMessage};
use dkc_platform::clock::grid;
use dkc_platform::concurrent::join_all;
use dkc_platform::worker;
use dkc_raft::hibernate::LeaderProcess;
use dkc_raft::types::{LogId, log_id};
use dkc_raft::{Group, Transport};
use tokio::time::Instant;

use super::heartbeats::Beats;
use crate::state::leadership::Leadership;
use crate::state::liveness::Liveness;
use crate::state::local_node::LocalNode;
use crate::state::meta_group::MetaGroup;
use crate::state::replicas::Replicas;

/// Interval of the search for idle groups.
const POLL_INTERVAL: Duration = Duration::from_millis(if cfg!(feature = "simulation") { 40 } else { 1_000 });
/// A group hibernates after it was idle in this many consecutive intervals of `POLL_INTERVAL`.
/// `Idleness::sample` describes the exception.
const IDLE_POLLS: u32 = if cfg!(feature = "simulation") { 2 } else { 5 };
/// The limit on groups that this server hibernates concurrently. Further groups wait for the next batch. The
/// limit is needed because the followers of all groups in a batch must answer within one heartbeat interval.
const HIBERNATIONS_AT_ONCE: usize = 32;
/// The timeout for the meta group's learners to agree to hibernation. If one has not agreed by then, the
/// group stays awake. The timeout can be long, because the leader still sends heartbeats while it first asks
/// them.
const LEARNERS_MAX: Duration = Duration::from_secs(1);
/// The timeout for the reply to a beat, in Raft heartbeat intervals.
const BEAT_TIMEOUT_HEARTBEATS: u32 = 4;
/// Only one beat in this many asks for a reply. Hibernation does not need the replies, which serve only to
/// measure the round-trip time.
const BEATS_PER_ANSWER: u32 = 4;

/// The reply with which a replica agrees to hibernate.
const AGREED: &[u8] = b"\x01rests";

/// A leader's request that a follower hibernate. The follower agrees only if it is in `term`, and its log
/// ends at `last` and is fully applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct HibernateRequest {
    process: LeaderProcess,
    group: GroupId,
    term: u64,
    last: LogId,
}

impl HibernateRequest {
    fn encode(&self) -> Bytes {
        let mut out = encode_beat(PeerMessage::Hibernate.tag(), self.process);
        out.put_u16(self.group.0);
        out.put_u64(self.term);
        out.put_u64(self.last.leader_id.term);
        out.put_u64(self.last.index);
        out.into()
    }

    fn decode(mut rest: &[u8]) -> Option<HibernateRequest> {
        let process = decode_leader_process(&mut rest)?;
        if rest.len() != 2 + 3 * 8 {
            return None;
        }
        let (group, term) = (GroupId(rest.get_u16()), rest.get_u64());
        Some(HibernateRequest { process, group, term, last: log_id(rest.get_u64(), rest.get_u64()) })
    }
}

/// Counts the consecutive intervals in which a group had nothing to do.
#[derive(Default)]
struct Idleness {
    idle: u32,
    /// The number of consecutive intervals without a client operation.
    unused: u32,
    operations: (u64, u64),
}

impl Idleness {
    /// Records one interval and returns whether the group may hibernate. `operations` holds the group's
    /// cumulative counts of client operations, which are only checked for a change.
    ///
    /// A group must normally be idle for `IDLE_POLLS` intervals. For a tablet that has had no client
    /// operation for that long, one idle interval is enough. A merge wakes hundreds of such tablets, and
    /// their heartbeats would otherwise use more processor time than the merge itself.
    fn sample(&mut self, id: GroupId, is_idle: bool, operations: (u64, u64)) -> bool {
        let is_unused = std::mem::replace(&mut self.operations, operations) == operations;
        self.idle = if is_idle { self.idle.saturating_add(1) } else { 0 };
        self.unused = if is_unused { self.unused.saturating_add(1) } else { 0 };
        self.idle >= IDLE_POLLS || (is_idle && id != GroupId::META && self.unused >= IDLE_POLLS)
    }
}

/// Returns the members that receive beats. In the meta group, these are only the voters.
fn beat_receivers(group: &Group) -> BTreeSet<NodeId> {
    if group.id == GroupId::META { group.voters() } else { group.membership().nodes }
}

fn encode_beat(word: &[u8], process: LeaderProcess) -> Vec<u8> {
    let mut out = word.to_vec();
    out.put_u64(process.leader.0);
    out.put_u64(process.run);
    out
}

fn decode_leader_process(rest: &mut &[u8]) -> Option<LeaderProcess> {
    (rest.len() >= 16).then(|| LeaderProcess { leader: NodeId(rest.get_u64()), run: rest.get_u64() })
}

pub(crate) struct Hibernator {
    pub local: Arc<LocalNode>,
    pub meta: Arc<MetaGroup>,
    pub replicas: Arc<Replicas>,
    pub liveness: Arc<Liveness>,
    pub leadership: Arc<Leadership>,
    pub transport: Arc<Transport>,
    pub beats: Beats,
}

impl Hibernator {
    /// Sends beats, wakes the groups whose leader's beats are missing, and makes the awake clock tick. Never
    /// returns.
    pub(crate) async fn keep_beating(self: Arc<Self>) {
        let heartbeat = Duration::from_millis(self.local.parameters().heartbeat_ms);
        let timeout = self.random_beat_timeout();
        // This interval fits two beats into the shortest election timeout. With the default parameters it
        // also equals the interval of the disk space check, so one timer wake-up serves both.
        let mut beats = grid::interval(heartbeat * 4 / 3);
        for count in (0..BEATS_PER_ANSWER).cycle() {
            worker::idle(beats.tick()).await;
            self.local.tuning().awake.tick(heartbeat * 2);
            self.beat((count == 0).then_some(heartbeat * BEAT_TIMEOUT_HEARTBEATS));
            self.wake_groups_of_silent_leaders(timeout);
        }
    }

    /// Returns the time without this process's pauses, after which the beats of other servers may be waiting
    /// unread. A false alarm would wake hundreds of groups, which would stall this server again.
    fn now(&self) -> Instant {
        self.local.tuning().awake.now()
    }

    /// Picks the timeout for missed beats. It is random, like an election timeout, so that the followers of a
    /// dead leader do not all campaign at once.
    fn random_beat_timeout(&self) -> Duration {
        let silence_ms = self.local.parameters().election_ms();
        let spread_ms = (silence_ms.end - silence_ms.start).max(1);
        Duration::from_millis(silence_ms.start + dkc_platform::random::unique_u64() % spread_ms)
    }

    fn own_process(&self) -> LeaderProcess {
        LeaderProcess { leader: self.local.id(), run: self.beats.run }
    }

    fn beat(&self, answer_within: Option<Duration>) {
        let is_kept_here = |group: &Arc<Group>| {
            group.hibernation.hibernating_under().is_some_and(|k| k.leader == self.local.id())
        };
        let kept = self.replicas.all().into_iter().filter(is_kept_here);
        let followers: BTreeSet<NodeId> = kept.flat_map(|group| beat_receivers(&group)).gather();
        let body: Bytes = encode_beat(PeerMessage::Beat.tag(), self.own_process()).into();
        for node in followers.into_iter().filter(|node| *node != self.local.id()) {
            let Some(timeout) = answer_within else {
                if let Some(Ok(client)) = self.transport.link(node).map(|link| link.current()) {
                    let _ = client.notify(Kind::PeerControl, GroupId::META, &body);
                }
                continue;
            };
            let (transport, body) = (self.transport.clone(), body.clone());
            dkc_platform::task::spawn(async move {
                // Errors need no handling, because a peer that misses beats wakes its groups.
                let pending = transport.ask_control(node, body, timeout);
                let _ = tokio::time::timeout(timeout, pending).await;
            });
        }
    }

    fn wake_groups_of_silent_leaders(&self, timeout: Duration) {
        for group in self.replicas.all() {
            let process =
                group.hibernation.hibernating_under().filter(|process| process.leader != self.local.id());
            let is_abandoned =
                process.is_some_and(|process| self.beats.is_missed(process, self.now(), timeout));
            if is_abandoned && beat_receivers(&group).contains(&self.local.id()) {
                tracing::info!(group = %group.id, "group woken: heartbeat missed");
                group.hibernation.wake();
            }
        }
    }

    /// Hibernates the idle groups that this server leads. Never returns.
    pub(crate) async fn keep_hibernating(self: Arc<Self>) {
        let mut idleness: BTreeMap<GroupId, Idleness> = BTreeMap::new();
        // The learners that were down when the meta group began to hibernate.
        let mut absent: BTreeSet<NodeId> = BTreeSet::new();
        loop {
            worker::tick(POLL_INTERVAL).await;
            if absent.iter().any(|node| self.liveness.is_up(*node)) {
                absent.clear();
                self.meta.group().hibernation.touch();
            }
            let mut idle = Vec::new();
            for group in self.replicas.all() {
                let is_idle = group.hibernation.take_idle() && group.is_leader();
                let is_due = idleness.entry(group.id).or_default().sample(
                    group.id,
                    is_idle,
                    group.operations.by_half(),
                );
                if is_due && group.hibernation.hibernating_under().is_none() {
                    idle.push(group);
                }
            }
            if let Some(at) = idle.iter().position(|group| group.id == GroupId::META) {
                absent = self.try_hibernate_meta(&idle.remove(at)).await;
            }
            let empty = BTreeSet::new();
            idle.retain(|group| self.may_hibernate(group, &empty));
            for some in idle.chunks(HIBERNATIONS_AT_ONCE) {
                let hibernate =
                    async |group: &Arc<Group>| self.try_hibernate(group, group.settled(&empty), &empty).await;
                join_all(some.iter().map(hibernate)).await;
            }
        }
    }

    /// Tries to hibernate the meta group. Returns the learners that are down.
    async fn try_hibernate_meta(&self, group: &Group) -> BTreeSet<NodeId> {
        let members = group.membership();
        let (present, absent): (BTreeSet<NodeId>, BTreeSet<NodeId>) =
            members.nodes.difference(&members.voters).partition(|node| self.liveness.is_up(**node));
        if let Some(end) = group.settled(&absent).filter(|_| self.may_hibernate(group, &absent))
            && self.all_agree(group, end, present.clone(), LEARNERS_MAX).await
        {
            self.try_hibernate(group, Some(end), &absent).await;
            // Ask the learners to hibernate again, because a heartbeat that was sent after they agreed may
            // have woken them.
            if group.hibernation.hibernating_under().is_some() {
                self.all_agree(group, end, present, LEARNERS_MAX).await;
            }
        }
        absent
    }

    fn may_hibernate(&self, group: &Group, absent: &BTreeSet<NodeId>) -> bool {
        let meta = self.meta.state();
        let is_quiet = match group.id.tablet() {
            None => meta.is_founded() && meta.merge().is_none() && meta.leaving().is_empty(),
            Some(tablet) => {
                meta.is_tablet_founded(tablet)
                    && !meta.merge().is_some_and(|merge| merge.is_at_work_on(tablet))
                    && meta.leaving().iter().all(|leaving| leaving.tablet != tablet)
            }
        };
        let is_available = |node: &NodeId| self.liveness.is_up(*node) && !self.liveness.is_draining(*node);
        is_quiet
            && self.leadership.is_willing()
            && self.leadership.better_leader(group).is_none()
            && beat_receivers(group).iter().all(is_available)
            && group.settled(absent).is_some()
    }

    /// Hibernates a group, or wakes it again if a follower does not agree. The leader first stops its
    /// heartbeats and waits one heartbeat interval, so that none is in flight to wake a follower that has
    /// agreed. It then asks the followers. Both steps together take less than an election timeout.
    ///
    /// `end` is the term and last log entry that the followers must have. If it is `None`, the group stays
    /// awake. `absent` lists the learners that are down and need not have that entry.
    async fn try_hibernate(&self, group: &Group, end: Option<(u64, LogId)>, absent: &BTreeSet<NodeId>) {
        let heartbeat = Duration::from_millis(self.local.parameters().heartbeat_ms);
        let Some(end) = end.filter(|_| group.hibernation.hibernate(self.own_process())) else { return };
        tokio::time::sleep(heartbeat).await;
        if group.settled(absent) == Some(end)
            && self.all_agree(group, end, beat_receivers(group), heartbeat).await
        {
            tracing::debug!(group = %group.id, "group hibernates")
        } else {
            group.hibernation.wake()
        }
    }

    /// Asks `members` to hibernate at this term and last log entry. Returns whether all agreed within
    /// `timeout`.
    async fn all_agree(
        &self,
        group: &Group,
        (term, last): (u64, LogId),
        members: BTreeSet<NodeId>,
        timeout: Duration,
    ) -> bool {
        let body = HibernateRequest { process: self.own_process(), group: group.id, term, last }.encode();
        let request = |node: NodeId| {
            let pending = self.transport.ask_control(node, body.clone(), timeout);
            async move {
                let answer = tokio::time::timeout(timeout, pending).await;
                matches!(answer, Ok(Ok(body)) if body == AGREED)
            }
        };
        let others = members.into_iter().filter(|node| *node != self.local.id());
        join_all(others.map(request)).await.into_iter().all(|is_agreed| is_agreed)
    }

    /// Answers a beat or a request to hibernate. Returns `None` for other messages.
    pub(crate) fn answer(&self, body: &[u8]) -> Option<Bytes> {
        if let Some(mut rest) = body.strip_prefix(PeerMessage::Beat.tag()) {
            self.beats.record(decode_leader_process(&mut rest)?, self.now());
            return Some(Bytes::new());
        }
        let request = HibernateRequest::decode(body.strip_prefix(PeerMessage::Hibernate.tag())?)?;
        self.beats.record(request.process, self.now());
        let group = self.replicas.get(request.group)?;
        let is_agreed = !self.leadership.is_stopping()
            && group.agree_to_hibernate(request.process, request.term, request.last);
        Some(if is_agreed { Bytes::from_static(AGREED) } else { Bytes::new() })
    }

    /// Returns the number of hibernating groups on this server.
    pub(crate) fn hibernating_groups(&self) -> usize {
        self.replicas.all().iter().filter(|group| group.hibernation.hibernating_under().is_some()).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tablet_that_no_application_uses_hibernates_after_one_interval() {
        let check = |id: GroupId, operations: (u64, u64), want: u32| {
            let mut idleness = Idleness::default();
            (0..IDLE_POLLS).for_each(|_| _ = idleness.sample(id, true, (0, 0)));
            assert!(!idleness.sample(id, false, operations));
            assert_eq!((1..).find(|_| idleness.sample(id, true, operations)), Some(want));
        };
        check(GroupId(7), (0, 0), 1);
        check(GroupId(7), (0, 1), IDLE_POLLS);
        check(GroupId::META, (0, 0), IDLE_POLLS);
    }

    #[test]
    fn a_hibernation_request_round_trips_and_a_truncated_one_is_refused() {
        let process = LeaderProcess { leader: NodeId(3), run: 0x0102_0304 };
        let request = HibernateRequest { process, group: GroupId(7), term: 9, last: log_id(8, 77) };
        let bytes = request.encode();
        let body = bytes.strip_prefix(PeerMessage::Hibernate.tag()).unwrap();
        assert_eq!(HibernateRequest::decode(body), Some(request));
        for length in 0..body.len() {
            assert_eq!(HibernateRequest::decode(&body[..length]), None, "cut at {length}");
        }
        assert_eq!(HibernateRequest::decode(&[body, b"x"].concat()), None);
    }
}
