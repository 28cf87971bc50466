//! Answers a command across slots whose namespace seems to be a hidden twin ([`dkc_kv::layout`]).
//!
//! *Invariant (X1):* the answer comes from the deciding tablet, which first looks for the reply to an earlier
//! attempt in the client's session.

use std::sync::Arc;

use dkc_cluster::wire::{Answer, Request};
use dkc_kv::operation::transaction::{RESTART, TransactionStep};
use dkc_kv::{Command, Read, Write};
use dkc_raft::{Group, QueuedRead, QueuedWrite, ReplySender};
use dkc_tablet::Item;
use tokio::time::Instant;

/// Sends the tablet a request without effect in place of the command. If the tablet accepts that request, the
/// namespace serves again, and the client must retry.
pub(crate) async fn refusal(group: Arc<Group>, request: Request, until: Instant) -> Answer {
    let Request { session, sequence, answered_below, is_retry, epoch, reply_is_bounded, command, .. } =
        request;
    let Some(key) = command.key().cloned() else { return Answer::Busy };
    let (respond, answer) = ReplySender::task();
    let is_read = matches!(command, Command::Read(_));
    if is_read {
        group
            .read(vec![QueuedRead {
                read: Read::Get { key },
                epoch,
                reply_is_bounded,
                witnessed_term: None,
                until,
                respond,
            }])
            .await;
    } else {
        let write = Write::Operations(Box::new(TransactionStep::Conclude(None).at(key)));
        let item = Item { session, sequence, answered_below, is_retry, write };
        group.write(QueuedWrite { item, encoded: None, epoch, until, reply_is_bounded, respond });
    }
    match answer.await.unwrap_or(Answer::Unknown) {
        Answer::Reply(_) | Answer::TooLarge { .. } if is_read => Answer::Busy,
        Answer::Reply(RESTART) => Answer::Busy,
        answer => answer,
    }
}
