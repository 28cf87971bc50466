//! Makes the large reads of a server share one memory budget.
//!
//! Every read first runs with the limit `REPLIES_AT_ONCE_MAX_BYTES`. A read that exceeds it is *large*, and
//! is set aside so that it delays no other read. If its sender accepts a size in place of the reply, it gets
//! an estimate, and asks again when it has memory for the reply. Otherwise the read waits for a turn, and
//! runs with the whole budget of a command.
//!
//! *Invariant:* a server builds only as many large replies at once as it has turns.

use dkc_cluster::wire::Answer;
use dkc_kv::Reply;
use tokio::time::timeout_at;

use super::QueuedRead;
use crate::group::Group;

/// The size that a server reports for a large read that it has not finished. With this size, a slave has two
/// such reads in flight. It also fits into the smallest `slave_memory_bytes`.
const ESTIMATED_BYTES: usize = 8 * 1024 * 1024;

/// Sends the answer to a read. Returns the read instead if it is large and must wait for a turn.
pub(super) fn answer_or_defer(read: QueuedRead, answer: Answer) -> Option<QueuedRead> {
    match answer {
        Answer::Reply(Reply::TooLarge) if !read.reply_is_bounded => return Some(read),
        Answer::Reply(Reply::TooLarge) => read.respond.send(Answer::TooLarge { bytes: ESTIMATED_BYTES }),
        answer => read.respond.send(answer),
    }
    None
}

impl Group {
    /// Answers a large read in its turn. If the read's deadline comes first, the answer is `Busy`, and the
    /// sender retries with a later deadline.
    pub(super) async fn read_large(&self, read: QueuedRead) {
        let waiting = async {
            // Wait for room in the connection first, so that a peer that reads slowly holds no turn.
            drop(read.respond.turn_of_bulk().await);
            self.tuning.large_reads.acquire().await
        };
        let Ok(Ok(_turn)) = timeout_at(read.until, waiting).await else {
            return read.respond.send(Answer::Busy);
        };
        if let Some((read, answer)) = self.read_again(read, usize::MAX).await {
            read.respond.send(answer);
        }
    }
}
