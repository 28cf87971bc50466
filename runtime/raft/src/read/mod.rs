//! Answers linearizable reads. The leader reads the rows *first* and checks its leadership *afterwards*, once
//! for all reads that arrived together.
//!
//! Two checks make a read safe:
//!
//! - After reading, this node confirms that it still leads (`leadership.rs`). So no later leader can have
//!   acknowledged a write that the read missed. A check before reading would not notice a process that is
//!   paused between the check and the read. A slave can make this check itself, with witnesses that it asks
//!   after the read has begun.
//! - The last entry applied at the time of reading is from the leader's current term. So the state includes
//!   all writes that earlier leaders acknowledged. It also includes this leader's, because a leader
//!   acknowledges a write only after applying it.
//!
//! Expiry follows the clock in the log. If a read finds data that has expired according to the servers'
//! clock, it triggers an entry that advances the log's clock, and waits for it. A record is therefore never
//! read after it expires, and never reappears under a leader with a slower clock. When the read is repeated,
//! it judges expiry by the time of its first attempt. Otherwise a read of a hash whose fields expire
//! continuously would never finish.
//!
//! A split is the only entry whose effects clients can see elsewhere before this leader has applied it.
//! `Group::is_splitting` handles that case.

mod cold;
pub mod consistent_snapshot;
mod follower;
pub mod gets;
mod large;
mod leader_query;
mod leadership;
mod locked;

use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_base::mutant::Mutant;
use dkc_cluster::config::ReadPolicy;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_cluster::wire::{Answer, Progress};
use dkc_kv::standby::{FENCED, LOADING, Mode};
use dkc_kv::{Read, Reply};
use dkc_platform::retry::Retry;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::type_config::TypeConfigExt;
use tokio::time::Instant;

use crate::group::Group;
use crate::machine::transactions::{LOCKED, Locks};
use crate::machine::{ReadState, is_driver_read};
use crate::respond::{ReplySender, answer_with, limit_answer_size};
use crate::types::{LogId, Types, is_established};

/// The pause before a check is repeated, for example one that a new leader cannot pass yet.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(5);

/// A read that found expired data pauses before it is repeated, so that the entry that removes the data can
/// be applied. The pause is as long as the read took, but at most this long.
const SLOW_READ_PAUSE_MAX: Duration = Duration::from_millis(100);
/// The sender of a slow request asks the leader whether to keep waiting. A leader that has not heard from a
/// quorum for this many lease periods answers that it no longer leads. That time is shorter than the timeout
/// of the sender's first attempt, so an isolated leader does not delay a failover.
const QUORUM_SILENCE_MAX_LEASES: u32 = 3;

/// Reads that arrived together are executed until the values in their replies reach this size. The remaining
/// reads wait until the connection has room again. A peer that requests more than its connection can carry
/// therefore uses no extra memory.
const REPLIES_AT_ONCE_MAX_BYTES: usize = 2 * 1024 * 1024;

/// A read, with its deadline and the destination of its answer.
pub struct QueuedRead {
    pub read: Read,
    /// The tablet's epoch in the ring map with which the read was routed.
    pub epoch: u32,
    /// If true, a reply larger than `REPLY_BOUNDED_MAX_BYTES` is replaced by its size.
    pub reply_is_bounded: bool,
    /// The term in which the sender's own witnesses confirm this leader. See [`Group::witnessed_term`].
    pub witnessed_term: Option<u64>,
    pub until: Instant,
    pub respond: ReplySender,
}

impl QueuedRead {
    pub(super) fn read_and_epoch(&self) -> (&Read, u32) {
        (&self.read, self.epoch)
    }

    /// Returns the standby mode by which this read is allowed or refused. The reads of a standby's driver are
    /// treated as on a primary.
    fn effective_mode(&self, mode: Mode) -> Mode {
        if mode != Mode::Primary && is_driver_read(&self.read) { Mode::Primary } else { mode }
    }

    /// Returns whether the read may count as a use of its keys for LRU eviction. A slave's first `Get` of a
    /// record always sets `reply_is_bounded`. A `Get` without it thus repeats a read whose reply was too
    /// large, or comes from an export or the shell, and does not count.
    fn counts_for_lru(&self) -> bool {
        self.reply_is_bounded || !matches!(self.read, Read::Get { .. })
    }
}

/// Why a read cannot be answered.
enum ReadRefusal {
    /// Another node leads, or the leader is unknown.
    NotLeader(Option<NodeId>),
    /// This node is the leader or about to become it, but cannot answer yet. The read is retried.
    NotReady,
    /// An entry must first remove expired data. The read is retried.
    ExpiryPending,
}

impl Group {
    /// Answers reads that arrived together on one connection.
    pub async fn read(&self, reads: Vec<QueuedRead>) {
        if self.machine.is_disk_slow() && self.is_leader() {
            return Box::pin(self.read_from_slow_disk(reads)).await;
        }
        self.answer_read_batch(reads).await;
    }

    /// Answers reads in order, except that large reads and reads of locked keys come last. Neither gets a
    /// reply if it shares its frame, so the replies in one frame keep their order.
    async fn answer_read_batch(&self, mut reads: Vec<QueuedRead>) {
        let (mut permit, mut deferred, mut locked) = (None, Vec::new(), Vec::new());
        while !reads.is_empty() {
            let answers = self.answers(&reads).await;
            let rest = reads.split_off(answers.len());
            for (read, answer) in reads.into_iter().zip(answers) {
                match answer {
                    Answer::Reply(LOCKED) if read.respond.shares_frame() => read.respond.send(Answer::Busy),
                    Answer::Reply(LOCKED) => locked.push(read),
                    answer => deferred.extend(large::answer_or_defer(read, answer)),
                }
            }
            drop(permit.take());
            let Some(next) = rest.first() else { break };
            permit = next.respond.turn_of_bulk().await;
            reads = refuse_overdue(rest);
        }
        drop(permit);
        if !deferred.is_empty() || !locked.is_empty() {
            Box::pin(self.read_deferred(deferred, locked)).await;
        }
    }

    async fn read_deferred(&self, large: Vec<QueuedRead>, locked: Vec<QueuedRead>) {
        let large = async {
            for read in large {
                self.read_large(read).await;
            }
        };
        let locked = futures::future::join_all(locked.into_iter().map(|read| self.read_locked(read)));
        futures::future::join(large, locked).await;
    }

    /// Answers the reads in order, and stops when the values in the replies reach
    /// `REPLIES_AT_ONCE_MAX_BYTES`. The first read is always answered. The caller passes the rest again.
    pub(super) async fn answers(&self, reads: &[QueuedRead]) -> Vec<Answer> {
        self.answers_with_size_limit(reads, REPLIES_AT_ONCE_MAX_BYTES, Locks::Check).await
    }

    /// A single read that needs more than `bytes_max` gets `Reply::TooLarge` (see `large.rs`).
    async fn answers_with_size_limit(
        &self,
        reads: &[QueuedRead],
        bytes_max: usize,
        locks: Locks,
    ) -> Vec<Answer> {
        let Some(mut until) = reads.iter().map(|read| read.until).max() else { return Vec::new() };
        let mut has_read = false;
        let mut now_ms = u64::MAX;
        loop {
            let started = Instant::now();
            now_ms = now_ms.min(self.clock.now_ms());
            // A retry checks the lease before it reads. Repeating a large read would take the processor time
            // that is needed to renew the lease. With the `Index` policy, this check would only cost an extra
            // round trip.
            let awaits_lease = has_read && self.tuning.read_policy() != ReadPolicy::Index;
            let leads = if awaits_lease { self.check_leadership().await.map(drop) } else { Ok(()) };
            let answers = match leads {
                Ok(()) => self.try_read(reads, bytes_max, now_ms, locks).await,
                Err(reason) => Err(reason),
            };
            let elapsed = if answers.is_ok() { Duration::ZERO } else { started.elapsed() };
            // If the first attempt found expired data, the deadline is extended to leave time for retries.
            // The sender keeps waiting for a slow read, because the leader reports its progress.
            if !std::mem::replace(&mut has_read, true) && matches!(answers, Err(ReadRefusal::ExpiryPending)) {
                until += 2 * elapsed;
            }
            let (pause, is_busy) = match answers {
                Ok(answers) => return answers,
                Err(ReadRefusal::ExpiryPending) => (elapsed.clamp(RETRY_PAUSE, SLOW_READ_PAUSE_MAX), true),
                Err(ReadRefusal::NotReady) => (RETRY_PAUSE, false),
                Err(ReadRefusal::NotLeader(leader)) => return vec![self.not_leader(leader); reads.len()],
            };
            if !Retry::before(until, pause).pause().await {
                return vec![if is_busy { Answer::Busy } else { self.not_leader(None) }; reads.len()];
            }
        }
    }

    async fn try_read(
        &self,
        reads: &[QueuedRead],
        bytes_max: usize,
        now_ms: u64,
        locks: Locks,
    ) -> Result<Vec<Answer>, ReadRefusal> {
        self.check_is_leader()?;
        self.hibernation.touch();
        for read in reads.iter().filter(|read| read.counts_for_lru()) {
            self.tuning.quotas.note_read(&read.read, now_ms);
        }
        let routed = reads.iter().map(QueuedRead::read_and_epoch);
        let ReadState { replies, applied, last_slot, is_overdue, mode } =
            self.machine.read_with_locks(routed, bytes_max, now_ms, locks).await;
        let witnessed =
            reads.iter().map(|read| read.witnessed_term).reduce(|all, one| all.filter(|_| all == one));
        let leading_term = self.leading_term(applied, witnessed.flatten()).await?;
        match applied {
            _ if self.is_splitting(last_slot, reads) => Err(ReadRefusal::NotReady),
            _ if is_overdue && !self.is_scan_on_full_disks(reads) => {
                self.proposer.overdue.notify_one();
                Err(ReadRefusal::ExpiryPending)
            }
            Some(LogId { leader_id, .. }) if leader_id.term == leading_term => {
                let answer =
                    |(reply, read): (Option<Reply>, &QueuedRead)| match (reply, read.effective_mode(mode)) {
                        (None, _) => Answer::NotHere { ring_version: self.ring_version.get() },
                        (_, Mode::Loading) => Answer::Refused(LOADING.into()),
                        (_, Mode::Fenced) => Answer::Refused(FENCED.into()),
                        // A standby is between two consistent states. `Busy` makes the sender retry, so that
                        // other reads of this connection need not wait here.
                        (_, Mode::Applying) if !Mutant::StandbyReadsWhileApplying.is_active() => Answer::Busy,
                        (Some(reply), _) => limit_answer_size(answer_with(reply), read.reply_is_bounded),
                    };
                Ok(replies.into_iter().zip(reads).map(answer).collect())
            }
            // This leader was just elected and has not applied the first entry of its term.
            _ => Err(ReadRefusal::NotReady),
        }
    }

    /// Full disks may keep the clock from moving. A scan then lists an expired key instead of waiting,
    /// because the operator needs it to find the keys to delete.
    fn is_scan_on_full_disks(&self, reads: &[QueuedRead]) -> bool {
        self.is_full.load(Ordering::Relaxed)
            && reads.iter().all(|read| matches!(read.read, Read::Scan { .. }))
    }

    /// Confirms the leadership after a read of the state at `applied`, and returns the term.
    async fn leading_term(&self, applied: Option<LogId>, witnessed: Option<u64>) -> Result<u64, ReadRefusal> {
        if let Some(term) = witnessed.filter(|term| applied.is_some_and(|it| it.leader_id.term == *term)) {
            return Ok(term);
        }
        if Mutant::ReadWithoutLease.is_active() {
            return Ok(applied.map_or(0, |applied| applied.leader_id.term));
        }
        self.check_leadership().await
    }

    /// Returns whether these reads may have missed a committed split, after which the child may already have
    /// acknowledged writes. This only affects the leader that proposed the split. A later leader applies the
    /// split before it answers reads.
    fn is_splitting(&self, last_slot: SlotId, reads: &[QueuedRead]) -> bool {
        let Some(first_slot) = *self.proposer.splitting.first_slot.lock() else { return false };
        last_slot >= first_slot
            && reads.iter().any(|queued| may_read_child(&queued.read, first_slot))
            && !Mutant::ReadWhileSplitting.is_active()
    }

    /// Returns whether a proposed split has yet to be applied to a state whose slots end at `last_slot`.
    pub(super) fn awaits_split(&self, last_slot: SlotId) -> bool {
        self.proposer.splitting.first_slot.lock().is_some_and(|first_slot| last_slot >= first_slot)
    }

    /// Fails early on a node that is not the leader, so that it reads no rows. This cheap check proves
    /// nothing about the lease.
    fn check_is_leader(&self) -> Result<(), ReadRefusal> {
        match self.leader() {
            Some(leader) if leader == self.node => Ok(()),
            other => Err(ReadRefusal::NotLeader(other)),
        }
    }

    /// Returns the progress to report to the sender of a slow request. This is only a hint, so it needs no
    /// lease. It does not lock the tablet's state, which the slow request may hold.
    pub fn request_progress(&self) -> Progress {
        // A stopped replica finishes no request, so the sender must not keep waiting for it.
        if !self.is_leader() || self.machine.is_stopped() {
            return Progress::NotLeading;
        }
        // A group that hibernated during a long command would stop hearing from its majority.
        self.hibernation.touch();
        let metrics = self.metrics.borrow_watched();
        let silence_max = self.read_lease * QUORUM_SILENCE_MAX_LEASES;
        // openraft records an acknowledgement only when a follower answers, so a sole voter has none.
        let has_followers = metrics.membership_config.membership().voter_ids().nth(1).is_some();
        if has_followers && metrics.last_quorum_acked.is_none_or(|at| *at + silence_max < Types::now()) {
            Progress::NotLeading
        } else if metrics.local_committed.map(|id| id.index) < metrics.last_log_index
            && !self.repair.applier.awaits_large_entry()
        {
            Progress::Replicating
        } else {
            Progress::Executing
        }
    }

    /// Returns whether this server leads, and has applied the entries of all earlier leaders. It checks no
    /// lease.
    pub fn is_established_leader(&self) -> bool {
        self.is_leader() && is_established(&self.metrics.borrow_watched())
    }

    /// Returns a refusal that follows from the applied state. Only an established leader gives it, because
    /// another replica may lack an acknowledged write that has removed its cause.
    pub(crate) fn refusal_from_state(&self, refusal: Answer) -> Answer {
        if self.is_established_leader() {
            refusal
        } else if self.is_leader() {
            Answer::Busy
        } else {
            self.not_leader(self.leader())
        }
    }

    /// Returns an answer that redirects the client to `leader`.
    pub fn not_leader(&self, leader: Option<NodeId>) -> Answer {
        Answer::NotLeader { leader, ring_version: self.ring_version.get() }
    }
}

/// Returns the reads whose deadline has not passed. The others are answered with `Busy`, and their callers
/// retry.
fn refuse_overdue(reads: Vec<QueuedRead>) -> Vec<QueuedRead> {
    let now = Instant::now();
    let (waited_for, late): (Vec<_>, Vec<_>) = reads.into_iter().partition(|read| now < read.until);
    late.into_iter().for_each(|read| read.respond.send(Answer::Busy));
    waited_for
}

/// Returns whether the read may need a key that a split at `first_slot` gives to the child.
fn may_read_child(read: &Read, first_slot: SlotId) -> bool {
    // The part of a transaction has keys in several slots.
    matches!(read, Read::Operations(part) if part.step().is_some())
        || read.key().is_none_or(|key| slot_of(&key.namespace, &key.bytes) >= first_slot)
}

#[cfg(test)]
mod tests {
    use dkc_kv::operation::transaction::TransactionStep;
    use dkc_kv::{Key, Operations};

    use super::*;

    #[test]
    fn a_transaction_read_waits_for_a_split_if_any_of_its_keys_moves_to_the_child() {
        let slot = |key: &Key| slot_of(&key.namespace, &key.bytes);
        let mut keys = ["a", "b"].map(|name| Key { namespace: Default::default(), bytes: name.into() });
        keys.sort_by_key(slot);
        let [staying, moving] = keys;
        let (first_slot, watched) = (slot(&moving), Some(vec![(moving.bytes.clone(), 0)]));
        let part = Operations { key: staying.clone(), watched, all: Vec::new() };
        let part = Read::Operations(Box::new(part.with_step(TransactionStep::Read)));
        let reads = [Read::Get { key: staying }, Read::Get { key: moving }, part];
        assert_eq!(reads.map(|read| may_read_child(&read, first_slot)), [false, true, true]);
    }
}
