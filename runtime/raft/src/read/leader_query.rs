//! Answers the leader queries that slaves send about channels, blocked clients and quotas.
//!
//! Each query starts with a linearizable read of the tablet's message position, the counter that numbers
//! published messages. Only the leader can make that read, so only the leader answers.

use dkc_cluster::ring::slot_of;
use dkc_cluster::wire::Answer;
use dkc_kv::{Read, Reply};
use dkc_services::leader_query::{self, WAIT_MAX};
use tokio::time::Instant;

use super::QueuedRead;
use crate::group::Group;

impl Group {
    /// Answers a leader query. The query may wait up to [`WAIT_MAX`] for a published message, or for an
    /// element that a blocked client can pop.
    pub async fn answer_inquiry(&self, read: QueuedRead) {
        let until = read.until.min(Instant::now() + WAIT_MAX);
        let answer = match (self.answers(std::slice::from_ref(&read)).await.pop(), &read.read) {
            (Some(Answer::Reply(Reply::Number { version: now, .. })), Read::Channels(inquiry)) => {
                let value = leader_query::answer(&*self.services, inquiry, now, until).await;
                // A split during the wait may have moved the channels to the child. This tablet's message
                // position then no longer applies to them (P1).
                let slot = slot_of(&inquiry.key.namespace, &inquiry.key.bytes);
                if self.machine.slots().is_some_and(|slots| slots.contains(&slot)) {
                    Answer::Reply(Reply::Value(value))
                } else {
                    Answer::NotHere { ring_version: self.ring_version.get() }
                }
            }
            (answer, _) => answer.unwrap_or(Answer::Busy),
        };
        read.respond.send(answer);
    }
}
