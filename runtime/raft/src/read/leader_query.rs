//! Answers the leader queries that slaves send about channels, blocked clients, quotas and twins.
//!
//! Each query starts with a linearizable read of the tablet's message position, the counter that numbers
//! published messages. Only the leader can make that read, so only the leader answers.

use dkc_cluster::ring::slot_of;
use dkc_cluster::wire::Answer;
use dkc_kv::channels::{Delivery, LeaderQuery, LeaderQueryKind};
use dkc_kv::codec::pack;
use dkc_kv::layout::SINCE_SWITCH;
use dkc_kv::{Read, Refusal, Reply, Value};
use dkc_services::leader_query::{self, WAIT_MAX};
use dkc_services::pubsub::Channels;
use tokio::time::Instant;

use super::QueuedRead;
use crate::group::Group;

impl Group {
    /// Answers a leader query. The query may wait up to [`WAIT_MAX`] for a published message, or for an
    /// element that a blocked client can pop.
    pub async fn answer_inquiry(&self, mut read: QueuedRead) {
        let until = read.until.min(Instant::now() + WAIT_MAX);
        let confirmed = self.answers(std::slice::from_ref(&read)).await.pop();
        if let Read::Channels(inquiry) = &mut read.read
            && let LeaderQuery { key, question: LeaderQueryKind::Listen(listen) } = &mut **inquiry
            && listen.after == Some(SINCE_SWITCH)
        {
            listen.after = self.machine.opened_at(&key.namespace);
        }
        let answer = match (confirmed, &read.read) {
            (Some(Answer::Reply(Reply::Number { .. })), Read::Channels(query))
                if query.question == LeaderQueryKind::HasTwin
                    && self.machine.twin_of(&query.key.namespace).is_some() =>
            {
                Answer::Reply(Reply::Value(Value::OKAY))
            }
            (Some(Answer::Reply(Reply::Number { version: now, .. })), Read::Channels(inquiry)) => {
                let value = tokio::select! {
                    biased;
                    value = leader_query::answer(&*self.services, inquiry, now, until) => Some(value),
                    () = self.machine.until_hidden(&inquiry.key.namespace) => None,
                };
                // A split during the wait may have moved the channels to the child. This tablet's message
                // position then no longer applies to them (P1).
                let slot = slot_of(&inquiry.key.namespace, &inquiry.key.bytes);
                if self.machine.slots().is_some_and(|slots| slots.contains(&slot)) {
                    value.map(Reply::Value).map_or(Answer::Busy, Answer::Reply)
                } else {
                    Answer::NotHere { ring_version: self.ring_version.get() }
                }
            }
            (Some(Answer::Refused(reason)), Read::Channels(inquiry))
                if let Refusal::Moved(_) = Refusal::of(&reason) =>
            {
                let last = last_delivery(&self.machine.channels, inquiry, self.machine.position());
                last.map(|delivery| Reply::Value(Value::Text(pack(&delivery))))
                    .map_or(Answer::Refused(reason), Answer::Reply)
            }
            (answer, _) => answer.unwrap_or(Answer::Busy),
        };
        read.respond.send(answer);
    }
}

/// Returns the messages that a slave has yet to receive from a namespace that has moved to its twin (P1).
/// Returns `None` if the slave may follow the namespace now.
fn last_delivery(channels: &Channels, inquiry: &LeaderQuery, now: u64) -> Option<Delivery> {
    let LeaderQueryKind::Listen(listen) = &inquiry.question else { return None };
    let (namespace, after) = (&inquiry.key.namespace, listen.after?);
    channels.hear(namespace, listen);
    match channels.delivery(namespace, listen, after, now) {
        Delivery::Messages { messages, .. } if messages.is_empty() => None,
        delivery => Some(delivery),
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::Namespace;
    use dkc_kv::channels::{Listen, Message, PublishedMessage, Topic, TopicKind};

    use super::*;

    #[test]
    fn a_hidden_twin_first_delivers_its_remaining_messages() {
        let (channels, namespace) = (Channels::behind(0), Namespace::default());
        let message = Message { channel: "c".into(), payload: "m".into(), is_sharded: false };
        let published =
            PublishedMessage { position: 1, namespace: namespace.clone(), message: message.clone() };
        channels.add(vec![published], 2);
        let last = |after| {
            let changes = vec![(Topic { kind: TopicKind::Channel, name: "c".into() }, 1)];
            let listen = Listen { listener: 1, base: 0, generation: 1, changes, after };
            last_delivery(&channels, &LeaderQuery::new(namespace.clone(), LeaderQueryKind::Listen(listen)), 2)
        };
        let rest = Delivery::Messages { now: 2, reached: 2, messages: vec![(1, message)] };
        assert_eq!([Some(0), Some(1), None].map(last), [Some(rest), None, None]);
    }
}
