//! Answers follower reads, which any replica may serve with bounded staleness.
//!
//! A follower notes the time and asks its leader for the read index. Once it has applied that index, it has
//! every write that was acknowledged before the noted time. It answers from its own rows until that time is
//! older than the reader allows. Then it asks again, with one request for all waiting reads.
//!
//! *Invariant:* an answer includes every write that was acknowledged more than the staleness bound earlier.
//! Message delays and clock offsets do not matter, because the follower uses only its own clock, read before
//! it asked.
//!
//! *Invariant:* a replica that cannot reach its leader never exceeds the bound. It redirects the reader to
//! the leader.

use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::wire::Answer;
use dkc_kv::Reply;
use dkc_kv::standby::Mode;
use dkc_platform::retry::Retry;
use openraft::raft::ReadPolicy as Policy;
use tokio::time::Instant;

use super::{QueuedRead, REPLIES_AT_ONCE_MAX_BYTES, RETRY_PAUSE};
use crate::group::Group;
use crate::machine::ReadState;
use crate::machine::transactions::{LOCKED, Locks};
use crate::respond::limit_answer_size;

/// How long a follower may take to get the read index and apply up to it, and separately how long a read
/// waits for another read's request. After that the reader is redirected to the leader, so the time can be
/// short.
const ASK_TIMEOUT: Duration = Duration::from_millis(250);

impl Group {
    /// Answers a read on the leader or on a follower. A follower answers `NotLeader` if it cannot meet
    /// `staleness_max`, finds expired data, does not have the key's slot, or is in a standby mode that allows
    /// no follower reads. It also leaves large reads, locked keys and hidden twins to the leader.
    pub async fn read_any(&self, read: QueuedRead, staleness_max: Duration) {
        if self.is_leader() {
            return self.read(vec![read]).await;
        }
        let answer = self.read_as_follower(&read, staleness_max).await;
        read.respond.send(answer.unwrap_or_else(|| self.not_leader(self.leader())));
    }

    async fn read_as_follower(&self, read: &QueuedRead, staleness_max: Duration) -> Option<Answer> {
        self.hibernation.touch();
        if self.machine.is_disk_slow() {
            self.machine.prefetch_read(read.read_and_epoch(), read.until).await;
        }
        if !self.is_fresh(staleness_max) {
            let _asking = tokio::time::timeout(ASK_TIMEOUT, self.freshness.refresh_lock.lock()).await.ok()?;
            // The previous holder of the lock may have just refreshed the state.
            if !self.is_fresh(staleness_max) {
                let before = Instant::now();
                tokio::time::timeout(ASK_TIMEOUT, self.catch_up()).await.ok()??;
                self.freshness.set(before);
            }
        }
        let ReadState { mut replies, is_overdue, mode, .. } = self
            .machine
            .read_with_locks(
                std::iter::once(read.read_and_epoch()),
                REPLIES_AT_ONCE_MAX_BYTES,
                self.clock.now_ms(),
                Locks::Check,
            )
            .await;
        // Freshness is checked again after the read, because the process may have been paused in between.
        if is_overdue || !matches!(mode, Mode::Primary | Mode::Following) || !self.is_fresh(staleness_max) {
            return None;
        }
        let reply = replies.pop().flatten().filter(|reply| !matches!(*reply, Reply::TooLarge | LOCKED))?;
        // A stale follower could send the reader back to the twin that it has just left.
        (!matches!(reply, Reply::Moved(_) | Reply::Switching))
            .then(|| limit_answer_size(Answer::Reply(reply), read.reply_is_bounded))
    }

    fn is_fresh(&self, staleness_max: Duration) -> bool {
        self.freshness.is_within(staleness_max, &self.standstill)
    }

    /// Asks the leader for its read index and waits until this replica has applied it.
    async fn catch_up(&self) -> Option<()> {
        let leader: NodeId = self.leader()?;
        let index = self.transport.ask_read_index(leader, self.id, ASK_TIMEOUT).await?;
        let is_applied = || self.machine.applied().is_some_and(|applied| applied.index >= index);
        Retry::unlimited(RETRY_PAUSE).until(is_applied).await.then_some(())
    }

    /// Returns the index that a follower must apply to have every acknowledged write. A quorum first confirms
    /// that this node leads. Returns `None` otherwise.
    pub async fn read_index(&self) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }
        self.hibernation.touch();
        let linearizer = self.raft.get_read_linearizer(Policy::ReadIndex).await.ok()?;
        Some(linearizer.read_log_id().index())
    }
}
