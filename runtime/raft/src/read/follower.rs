//! Reads that any replica may answer, with a bound of staleness. A follower asks its leader for the end of
//! what is committed; once it has applied that much it knows everything that was acknowledged before it
//! asked, and may answer from its own rows until that moment is as long ago as the reader allows. Then it
//! asks again, once for all who wait.
//!
//! *Invariant:* what was acknowledged longer before the answer than the bound is in the answer. That holds
//! however late messages arrive and whatever clocks say: the only time that counts is the follower's own,
//! from before it asked.
//! *Invariant:* a replica that does not hear from its leader answers nothing older than the bound; the reader
//! turns to the leader.

use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::wire::Answer;
use openraft::raft::ReadPolicy as Policy;
use tokio::time::Instant;

use super::{AGAIN_PAUSE, QueuedRead};
use crate::group::Group;
use crate::machine::ReadState;
use crate::respond::bounded;

/// Timeout of the question to the leader, and of applying what it says: the reader has another way.
const ASK_MAX: Duration = Duration::from_millis(250);

impl Group {
    /// Answers a read on whatever replica this is, or with `NotLeader`.
    pub async fn read_any(&self, read: QueuedRead, staleness_max: Duration) {
        if self.is_leader() {
            return self.read(vec![read]).await;
        }
        let answer = self.read_as_follower(&read, staleness_max).await;
        read.respond.send(answer.unwrap_or_else(|| self.not_leader(self.leader())));
    }

    async fn read_as_follower(&self, read: &QueuedRead, staleness_max: Duration) -> Option<Answer> {
        self.hibernation.touch();
        if !self.is_fresh(staleness_max) {
            let _asking = tokio::time::timeout(ASK_MAX, self.freshness.asking.lock()).await.ok()?;
            // Who had to wait for another one's question needs none of its own.
            if !self.is_fresh(staleness_max) {
                let before = Instant::now();
                tokio::time::timeout(ASK_MAX, self.catch_up()).await.ok()??;
                self.freshness.set(before);
            }
        }
        let ReadState { mut replies, is_overdue, .. } =
            self.machine.read_aside(std::iter::once(read.routed()), usize::MAX, self.clock.now_ms()).await;
        // After the rows: a process that was paused between must not answer with what they were then.
        if is_overdue || !self.is_fresh(staleness_max) {
            return None;
        }
        replies.pop().flatten().map(|reply| bounded(Answer::Reply(reply), read.reply_is_bounded))
    }

    fn is_fresh(&self, staleness_max: Duration) -> bool {
        self.freshness.is_within(staleness_max, &self.standstill)
    }

    /// Returns once all is applied that was committed when the leader was asked.
    async fn catch_up(&self) -> Option<()> {
        let leader: NodeId = self.leader()?;
        let index = self.transport.ask_read_index(leader, self.id, ASK_MAX).await?;
        while self.machine.applied().is_none_or(|applied| applied.index < index) {
            tokio::time::sleep(AGAIN_PAUSE).await;
        }
        Some(())
    }

    /// The end of what this leader has committed, after a majority has confirmed that it leads; `None` if it
    /// does not.
    pub async fn read_index(&self) -> Option<u64> {
        if !self.is_leader() {
            return None;
        }
        self.hibernation.touch();
        let linearizer = self.raft.get_read_linearizer(Policy::ReadIndex).await.ok()?;
        Some(linearizer.read_log_id().index())
    }
}
