//! Linearizable reads of one group. The rows are read FIRST and the leadership is checked AFTERWARDS, once
//! for all reads that came together.
//!
//! Why that is enough: if, after reading, this node still holds the lease (or a fresh round of heartbeats
//! confirms it), no other leader can have acknowledged a write that the read should have seen. And if the
//! newest entry applied at the time of reading was of this very term, then everything earlier leaders
//! acknowledged had been applied, and everything this leader had acknowledged too, because it acknowledges
//! after applying. A process that was paused between reading and answering fails the check; checking only
//! before reading would not notice it.
//!
//! The lease is measured with a clock that stands still while the host does. So after any sign of that
//! (`clock::standstill`) a majority is asked.
//!
//! Expiry is decided by the clock that the log carries. A read that finds what has expired by the servers'
//! clocks has an entry made that moves that one, and waits for it: so nobody reads a record after its time,
//! and none comes back with a slower clock. The read keeps the time of its first try, because in a hash whose
//! fields expire all the time, another field would be due at every later time.
//!
//! A split is the one entry whose effect others may show before this leader has applied it: see
//! `is_splitting`.

pub mod consistent_snapshot;
mod follower;
mod leader_query;

use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_base::mutant;
use dkc_base::mutant::Mutant;
use dkc_cluster::config::ReadPolicy;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_cluster::wire::{Answer, Progress};
use dkc_kv::{Read, Reply};
use openraft::async_runtime::watch::WatchReceiver;
use openraft::errors::{ForwardReason, LinearizableReadError, RaftError};
use openraft::raft::ReadPolicy as Policy;
use openraft::raft::linearizable_read::LinearizerOption;
use openraft::type_config::TypeConfigExt;
use tokio::time::Instant;

use crate::group::Group;
use crate::machine::ReadState;
use crate::respond::{Respond, bounded};
use crate::types::{LogId, Types};

/// Pause before a check is repeated that a new leader could not pass yet.
pub(super) const AGAIN_PAUSE: Duration = Duration::from_millis(5);

/// Longest pause before a slow read is repeated. The entry that it waits for is applied during the pause.
const SLOW_READ_PAUSE_MAX: Duration = Duration::from_millis(100);
/// A leader confirms its progress until a majority has been silent for this many leases. That is shorter than
/// the router's first attempt, so the confirmations of a leader that is cut off do not delay a failover.
const CONFIRMING_LEASES: u32 = 3;

/// A lease is remembered for such a part of its length, if that much of it is left.
const HELD_PARTS: u32 = 16;

/// Bytes of values in memory for reads that arrived together; further reads wait until these replies have
/// been sent, so that a peer that requests more than its connection carries costs no more memory.
const REPLIES_AT_ONCE_MAX_BYTES: usize = 2 * 1024 * 1024;

/// A read and where its reply goes.
pub struct QueuedRead {
    pub read: Read,
    /// The tablet's epoch in the ring map by which it was sent here.
    pub epoch: u32,
    /// Of a value larger than `REPLY_BOUNDED_MAX_BYTES` only the size is returned.
    pub reply_is_bounded: bool,
    pub until: Instant,
    pub respond: Respond,
}

impl QueuedRead {
    pub(super) fn routed(&self) -> (&Read, u32) {
        (&self.read, self.epoch)
    }

    /// Whether it may count as a use of its keys. Slaves bound the reply to the first read of a record, so an
    /// unbounded one comes from an export or from the shell.
    fn may_be_use(&self) -> bool {
        self.reply_is_bounded || !matches!(self.read, Read::Get { .. })
    }
}

/// Why a read cannot be answered.
enum NotReadable {
    /// Another node leads, or the leader is unknown.
    NotLeader(Option<NodeId>),
    /// This node leads, or is about to: retry.
    NotYet,
    /// This node leads, and an entry must first remove expired data: retry.
    Overdue,
}

impl Group {
    /// Answers reads that arrived together on one connection.
    pub async fn read(&self, mut reads: Vec<QueuedRead>) {
        let mut turn = None;
        while !reads.is_empty() {
            let answers = self.answers(&reads).await;
            let rest = reads.split_off(answers.len());
            for (read, answer) in reads.into_iter().zip(answers) {
                read.respond.send(answer);
            }
            drop(turn.take());
            let Some(next) = rest.first() else { return };
            turn = next.respond.turn_of_bulk().await;
            reads = still_waited_for(rest);
        }
    }

    /// The answers to the first of these reads, at least to one.
    pub(super) async fn answers(&self, reads: &[QueuedRead]) -> Vec<Answer> {
        let Some(mut until) = reads.iter().map(|read| read.until).max() else { return Vec::new() };
        let mut has_read = false;
        let mut now_ms = u64::MAX;
        loop {
            let began = Instant::now();
            now_ms = now_ms.min(self.clock.now_ms());
            // Large reads are not repeated before this node leads for certain: the lease that they wait for
            // needs the same processor. Without leases that would only cost another round to the majority.
            let awaits_lease = has_read && self.tuning.read_policy() != ReadPolicy::Index;
            let leads = if awaits_lease { self.check_leadership().await.map(drop) } else { Ok(()) };
            let answers = match leads {
                Ok(()) => self.try_read(reads, now_ms).await,
                Err(why) => Err(why),
            };
            let took = if answers.is_ok() { Duration::ZERO } else { began.elapsed() };
            // The sender still waits for a slow read, so the read keeps its time for further tries.
            if !std::mem::replace(&mut has_read, true) && matches!(answers, Err(NotReadable::Overdue)) {
                until += 2 * took;
            }
            match answers {
                Ok(answers) => return answers,
                Err(NotReadable::Overdue) if Instant::now() < until => {
                    tokio::time::sleep(took.clamp(AGAIN_PAUSE, SLOW_READ_PAUSE_MAX)).await;
                }
                Err(NotReadable::Overdue) => return vec![Answer::Busy; reads.len()],
                Err(NotReadable::NotYet) if Instant::now() < until => tokio::time::sleep(AGAIN_PAUSE).await,
                Err(NotReadable::NotYet) => return vec![self.not_leader(None); reads.len()],
                Err(NotReadable::NotLeader(leader)) => return vec![self.not_leader(leader); reads.len()],
            }
        }
    }

    async fn try_read(&self, reads: &[QueuedRead], now_ms: u64) -> Result<Vec<Answer>, NotReadable> {
        self.check_is_leader()?;
        self.hibernation.touch();
        for read in reads.iter().filter(|read| read.may_be_use()) {
            self.tuning.quotas.note_read(&read.read, now_ms);
        }
        let routed = reads.iter().map(QueuedRead::routed);
        let ReadState { replies, applied, last_slot, is_overdue } =
            self.machine.read_aside(routed, REPLIES_AT_ONCE_MAX_BYTES, now_ms).await;
        let leading_term = if mutant::is_active(Mutant::ReadWithoutLease) {
            applied.map_or(0, |applied| applied.leader_id.term)
        } else {
            self.check_leadership().await?
        };
        match applied {
            _ if self.is_splitting(last_slot, reads) => Err(NotReadable::NotYet),
            _ if is_overdue => {
                self.overdue.notify_one();
                Err(NotReadable::Overdue)
            }
            Some(LogId { leader_id, .. }) if leader_id.term == leading_term => {
                let answer = |(reply, read): (Option<Reply>, &QueuedRead)| match reply {
                    Some(reply) => bounded(Answer::Reply(reply), read.reply_is_bounded),
                    None => Answer::NotHere { ring_version: self.ring_version.get() },
                };
                Ok(replies.into_iter().zip(reads).map(answer).collect())
            }
            // Just elected: the first entry of the term has not been applied.
            _ => Err(NotReadable::NotYet),
        }
    }

    /// Whether a split may be committed that had not been applied here when these were read: the new tablet
    /// may have acknowledged writes already. Only the leader that proposed the split can be in this place; a
    /// later one applies it before it reads.
    fn is_splitting(&self, last_slot: SlotId, reads: &[QueuedRead]) -> bool {
        let Some(first_slot) = *self.splitting.first_slot.lock() else { return false };
        let concerns = |read: &QueuedRead| match read.read.key() {
            Some(key) => slot_of(&key.namespace, &key.bytes) >= first_slot,
            None => true,
        };
        last_slot >= first_slot
            && reads.iter().any(concerns)
            && !mutant::is_active(Mutant::ReadWhileSplitting)
    }

    /// The same for a whole tablet that ends with `last_slot`.
    pub(super) fn awaits_split(&self, last_slot: SlotId) -> bool {
        self.splitting.first_slot.lock().is_some_and(|first_slot| last_slot >= first_slot)
    }

    /// A cheap check, so that a node that does not lead reads nothing.
    fn check_is_leader(&self) -> Result<(), NotReadable> {
        match self.leader() {
            Some(leader) if leader == self.node => Ok(()),
            other => Err(NotReadable::NotLeader(other)),
        }
    }

    /// The term in which this node certainly leads at this moment.
    async fn check_leadership(&self) -> Result<u64, NotReadable> {
        if self.tuning.read_policy() == ReadPolicy::Index {
            return self.confirm(Policy::ReadIndex.into()).await;
        }
        let term = self.check_lease().await?;
        // After the lease was looked at: a standstill before that shows by now. A majority knows.
        let is_doubtful = self.standstill.is_possible_within(self.read_lease);
        if (is_doubtful && !mutant::is_active(Mutant::LeaseThroughStandstill)) || self.is_leaving() {
            return self.confirm(Policy::ReadIndex.into()).await;
        }
        Ok(term)
    }

    async fn check_lease(&self) -> Result<u64, NotReadable> {
        let now = Types::now();
        let question = match self.held_lease.term_at(now) {
            Ok(term) => return Ok(term),
            Err(question) => question,
        };
        let younger_than = |age| LinearizerOption::new(Some(age), false).with_wait_timeout(Duration::ZERO);
        let held = self.read_lease / HELD_PARTS;
        match self.confirm(younger_than(self.read_lease - held)).await {
            Ok(term) => {
                self.held_lease.hold(question, term, now + held);
                Ok(term)
            }
            Err(NotReadable::NotYet) => self.confirm(younger_than(self.read_lease)).await,
            Err(why) => Err(why),
        }
    }

    /// Then a lease is worth nothing: a voter that is left alone elects itself at once, whatever it has
    /// promised. True from the joint configuration on, which is a round before that.
    fn is_leaving(&self) -> bool {
        let metrics = self.metrics.borrow_watched();
        let next = metrics.membership_config.membership().get_joint_config().last();
        next.is_some_and(|voters| !voters.contains(&self.node.0))
            && !mutant::is_active(Mutant::LeaseWithoutVote)
    }

    async fn confirm(&self, option: LinearizerOption) -> Result<u64, NotReadable> {
        match self.raft.get_read_linearizer(option).await {
            Ok(linearizer) => Ok(linearizer.read_log_id().committed_leader_id().term),
            Err(error) => Err(not_readable(error)),
        }
    }

    /// The term in which this node certainly leads at this moment; `None` if that is not certain.
    pub(super) async fn term_if_leader(&self) -> Option<u64> {
        self.check_leadership().await.ok()
    }

    /// What this node reports to the sender of a slow request. This is only a hint, so it needs no lease. It
    /// does not lock the tablet's state, which the slow request may hold.
    pub fn request_progress(&self) -> Progress {
        // A stopped replica finishes no request, so the sender must not keep waiting for it.
        if !self.is_leader() || self.machine.is_stopped() {
            return Progress::NotLeading;
        }
        // A group that hibernated during a long command would stop hearing from its majority.
        self.hibernation.touch();
        let metrics = self.metrics.borrow_watched();
        let silence_max = self.read_lease * CONFIRMING_LEASES;
        // openraft records an acknowledgement only when a follower answers, so a sole voter has none.
        let has_followers = metrics.membership_config.membership().voter_ids().nth(1).is_some();
        if has_followers && metrics.last_quorum_acked.is_none_or(|at| *at + silence_max < Types::now()) {
            Progress::NotLeading
        } else if metrics.local_committed.map(|id| id.index) < metrics.last_log_index {
            Progress::Replicating
        } else {
            Progress::Executing
        }
    }

    pub fn not_leader(&self, leader: Option<NodeId>) -> Answer {
        Answer::NotLeader { leader, ring_version: self.ring_version.get() }
    }
}

/// The callers of the others have timed out and retry.
fn still_waited_for(reads: Vec<QueuedRead>) -> Vec<QueuedRead> {
    let now = Instant::now();
    let (waited_for, late): (Vec<_>, Vec<_>) = reads.into_iter().partition(|read| now < read.until);
    late.into_iter().for_each(|read| read.respond.send(Answer::Busy));
    waited_for
}

fn not_readable(error: RaftError<Types, LinearizableReadError<Types>>) -> NotReadable {
    match error {
        RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)) => match forward.reason {
            ForwardReason::LeaseExpired => NotReadable::NotYet,
            _ => NotReadable::NotLeader(forward.leader_id.map(NodeId)),
        },
        RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)) => NotReadable::NotYet,
        RaftError::Fatal(_) => NotReadable::NotLeader(None),
    }
}
