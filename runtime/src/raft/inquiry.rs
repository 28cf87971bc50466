//! Answers what slaves ask about channels, blocked clients and quotas.
//! It begins as a linearizable read of the tablet's position, so only
//! the leader answers.

use std::time::Duration;

use dkc_core::ids::Namespace;
use dkc_core::kv::channels::{Delivery, Inquiry, Listen, Question, Topic, TopicKind, Turn, Wait};
use dkc_core::kv::codec::pack;
use dkc_core::kv::operation::{Act, StreamAct};
use dkc_core::kv::{Operation, Operations, Read, Reply, Value, fingerprint};
use dkc_core::resp::matches;
use dkc_core::ring::slot_of;
use dkc_core::wire::Answer;
use tokio::time::Instant;

use super::group::Group;
use super::lines::{KEPT, LineId};
use super::read::QueuedRead;

/// How long a slave's question waits for messages: half of the time after which it would ask another server.
const WAIT_MAX: Duration = Duration::from_millis(500);

impl Group {
    pub async fn answer_inquiry(&self, read: QueuedRead) {
        let until = read.until.min(Instant::now() + WAIT_MAX);
        let answer = match (self.answers(std::slice::from_ref(&read)).await.pop(), &read.read) {
            (Some(Answer::Reply(Reply::Number { version: now, .. })), Read::Channels(inquiry)) => {
                let value = self.inquire(inquiry, now, until).await;
                // After a split during the wait this tablet's position says nothing of the channels (P1).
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

    async fn inquire(&self, inquiry: &Inquiry, now: u64, until: Instant) -> Value {
        let (channels, namespace) = (&self.machine.channels, &inquiry.key.namespace);
        match &inquiry.question {
            Question::Listen(listen) => Value::Text(pack(&self.listen(namespace, listen, now, until).await)),
            Question::Names(kind, pattern) => Value::texts(
                channels
                    .names(namespace, *kind)
                    .into_iter()
                    .filter(|name| pattern.as_ref().is_none_or(|pattern| matches(pattern, name))),
            ),
            Question::Subscribers(kind, names) => {
                let counted = names.iter().flat_map(|name| {
                    [
                        Value::Text(name.clone()),
                        Value::count(
                            channels.subscribers(namespace, &Topic { kind: *kind, name: name.clone() }),
                        ),
                    ]
                });
                Value::Array(counted.collect())
            }
            Question::Wait(wait) => Value::Text(pack(&self.wait(namespace, wait, until).await)),
            Question::Quota => Value::Text(pack(&self.tuning.quotas.of(namespace))),
            Question::Patterns => Value::count(channels.names(namespace, TopicKind::Pattern).len()),
        }
    }

    async fn wait(&self, namespace: &Namespace, wait: &Wait, until: Instant) -> Turn {
        let lines = &self.machine.lines;
        let ticket = wait.ticket.unwrap_or_else(|| lines.ticket(self.clock.now_ms()));
        let line = |look: &Operation| {
            let rivals = match &look.act {
                Act::Stream(StreamAct::HasUndelivered { group, .. }) => fingerprint("", group),
                // A read takes nothing from others.
                Act::Stream(_) => ticket,
                _ => 0,
            };
            (fingerprint(namespace.as_str(), &look.key), rivals)
        };
        let ids: Vec<LineId> = wait.looks.iter().map(line).collect();
        let end =
            Instant::now() + wait.left_ms.map_or(Duration::MAX, Duration::from_millis).min(WAIT_MAX + KEPT);
        let (wake, until) = (lines.enter(&ids, ticket, end), until.min(end));
        while Instant::now() < until {
            let mut next = until;
            for (id, look) in ids.iter().zip(&wait.looks) {
                match lines.ahead(*id, ticket) {
                    Some(taken_until) => next = next.min(taken_until),
                    None if self.has_something(namespace, look) => {
                        lines.tell(&ids, ticket, *id);
                        return Turn { ticket, has_come: true };
                    }
                    None => {}
                }
            }
            let _ = tokio::time::timeout_at(next, wake.notified()).await;
        }
        Turn { ticket, has_come: false }
    }

    /// A hint, which needs no lease. What is wrong with the key or the look, the pop tells.
    fn has_something(&self, namespace: &Namespace, look: &Operation) -> bool {
        let look = Operations::one(namespace.clone(), look.clone());
        if look.is_write() || look.check_limits().is_err() {
            return true;
        }
        let found = self.machine.read(std::iter::once((&Read::Operations(Box::new(look)), 0)), usize::MAX, 0);
        !matches!(found.replies[..], [Some(Reply::Value(Value::Integer(0) | Value::NilArray))])
    }

    async fn listen(&self, namespace: &Namespace, listen: &Listen, now: u64, until: Instant) -> Delivery {
        let channels = &self.machine.channels;
        if !channels.hear(namespace, listen) {
            return Delivery::UnknownBase;
        }
        let mut after = listen.after.unwrap_or(now);
        loop {
            let arrived = channels.arrived.notified();
            let may_wait = listen.base == listen.generation && Instant::now() < until;
            match channels.delivery(namespace, listen, after, now) {
                Delivery::Messages { reached, messages, .. } if messages.is_empty() && may_wait => {
                    after = reached
                }
                delivery => return delivery,
            }
            // Either way there is one more look.
            let _ = tokio::time::timeout_at(until, arrived).await;
        }
    }
}
