//! Answers reads that have found a locked key.
//!
//! A client gets the reply to its transaction before the parts are resolved, so a read must wait for the
//! parts that existed when it arrived. Later parts commit after the read began. A read of one key may
//! therefore ignore them, and does not starve if its key is locked all the time.
//!
//! A read of several keys may not ignore them, because it could see a write that came after such a commit.
//! If it finds another lock, it joins the queue of writes.

use dkc_cluster::wire::Answer;
use dkc_kv::Read;
use dkc_tablet::Item;
use dkc_tablet::transactions::claims_of_read;

use super::{QueuedRead, REPLIES_AT_ONCE_MAX_BYTES};
use crate::group::Group;
use crate::machine::transactions::{LOCKED, Locks};
use crate::write::queued::QueuedWrite;

/// Returns how a read treats the locks that were taken after it arrived.
fn later_lock_policy(read: &Read) -> Locks {
    // A scan shows no single moment, and the part of a read-only transaction is confirmed by a second read.
    if !matches!(read, Read::Operations(operations) if operations.step().is_none()) {
        return Locks::Overtake;
    }
    let claims = claims_of_read(read);
    let is_one_key = claims.iter().all(|claim| claim.start() == claim.end() && *claim == claims[0]);
    if is_one_key { Locks::Overtake } else { Locks::Check }
}

impl Group {
    /// Answers a read once its keys are unlocked, or with `Busy` at its deadline.
    pub(super) async fn read_locked(&self, read: QueuedRead) {
        if !self.await_unlocked(&claims_of_read(&read.read), read.until).await {
            return read.respond.send(Answer::Busy);
        }
        drop(read.respond.turn_of_bulk().await);
        if let Some((read, answer)) = self.read_again(read, REPLIES_AT_ONCE_MAX_BYTES).await
            && let Some(large) = super::large::answer_or_defer(read, answer)
        {
            self.read_large(large).await;
        }
    }

    /// Repeats a read for which no earlier lock is left. Returns `None` if it has passed it on to the log.
    pub(super) async fn read_again(
        &self,
        read: QueuedRead,
        bytes_max: usize,
    ) -> Option<(QueuedRead, Answer)> {
        let locks = later_lock_policy(&read.read);
        let answer = self.answers_with_size_limit(std::slice::from_ref(&read), bytes_max, locks).await.pop();
        if answer != Some(Answer::Reply(LOCKED)) {
            return Some((read, answer.unwrap_or(Answer::Busy)));
        }
        if locks == Locks::Overtake {
            return Some((read, Answer::Busy));
        }
        let QueuedRead { read, epoch, reply_is_bounded, until, respond, .. } = read;
        let item =
            Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write: read.logged()? };
        self.write(QueuedWrite { item, encoded: None, epoch, until, reply_is_bounded, respond });
        None
    }
}
