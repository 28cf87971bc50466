//! Answers the queries that slaves send to a leader about channels, blocked clients and quotas.

use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_kv::channels::{Delivery, LeaderQuery, LeaderQueryKind, Listen, Topic, TopicKind, Wait, WaitReply};
use dkc_kv::codec::pack;
use dkc_kv::glob::matches;
use dkc_kv::operation::{Act, StreamAct};
use dkc_kv::{Operation, Operations, Read, Reply, Value, fingerprint};
use tokio::time::Instant;

use crate::host::ServiceHost;
use crate::pubsub::Channels;
use crate::wait_queues::{KEPT, WaitQueueId};

/// The longest time for which the leader holds a query while it waits for a message, a changed key, or an
/// element that a blocked client can pop. It then sends an empty reply. The time is half the time after which
/// the slave would ask another server.
pub const WAIT_MAX: Duration = Duration::from_millis(500);

/// Answers a query. The caller must have confirmed its leadership and read `now`, the number of the tablet's
/// latest published message. A query that waits for a message or an element returns at `until` at the latest.
pub async fn answer(host: &dyn ServiceHost, inquiry: &LeaderQuery, now: u64, until: Instant) -> Value {
    let namespace = &inquiry.key.namespace;
    match &inquiry.question {
        LeaderQueryKind::Listen(listen) => {
            Value::Text(pack(&next_delivery(host, namespace, listen, now, until).await))
        }
        LeaderQueryKind::Wait(wait) => {
            Value::Text(pack(&wait_for_element(host, namespace, wait, until).await))
        }
        LeaderQueryKind::Changes(since) => {
            Value::Text(pack(&host.change_records().poll(namespace.as_str(), *since, until).await))
        }
        LeaderQueryKind::QuietTime => {
            Value::Integer(host.channels().quiet_time(namespace).as_millis() as i64)
        }
        LeaderQueryKind::Quota | LeaderQueryKind::HasTwin => Value::Text(pack(&host.quotas().of(namespace))),
        query @ (LeaderQueryKind::Names(..)
        | LeaderQueryKind::Subscribers(..)
        | LeaderQueryKind::Patterns) => {
            describe_channels(host.channels(), namespace, query).unwrap_or(Value::Nil)
        }
    }
}

/// Answers a subcommand of `PUBSUB`. Returns `None` for any other query.
pub fn describe_channels(
    channels: &Channels,
    namespace: &Namespace,
    query: &LeaderQueryKind,
) -> Option<Value> {
    Some(match query {
        LeaderQueryKind::Names(kind, pattern) => Value::texts(
            channels
                .names(namespace, *kind)
                .into_iter()
                .filter(|name| pattern.as_ref().is_none_or(|pattern| matches(pattern, name))),
        ),
        LeaderQueryKind::Subscribers(kind, names) => {
            let counted = names.iter().flat_map(|name| {
                [
                    Value::Text(name.clone()),
                    Value::count(channels.subscribers(namespace, &Topic { kind: *kind, name: name.clone() })),
                ]
            });
            Value::Array(counted.collect())
        }
        LeaderQueryKind::Patterns => Value::count(channels.names(namespace, TopicKind::Pattern).len()),
        _ => return None,
    })
}

/// Waits until it is the client's turn to pop, or until `until`. The reply says which happened, and has the
/// ticket that keeps the client's position. A client with no time left leaves its queues.
async fn wait_for_element(
    host: &dyn ServiceHost,
    namespace: &Namespace,
    wait: &Wait,
    until: Instant,
) -> WaitReply {
    let lines = host.wait_queues();
    let ticket = wait.ticket.unwrap_or_else(|| lines.ticket(host.now_ms()));
    let line = |query: &Operation| {
        let queue_id = match &query.act {
            Act::Stream(StreamAct::HasUndelivered { group, .. }) => fingerprint("", group),
            // Reading a stream consumes nothing, so each such client gets a queue of its own.
            Act::Stream(_) => ticket,
            _ => 0,
        };
        (fingerprint(namespace.as_str(), &query.key), queue_id)
    };
    let ids: Vec<WaitQueueId> = wait.looks.iter().map(line).collect();
    if wait.left_ms == Some(0) {
        lines.leave(&ids, ticket);
        return WaitReply { ticket, has_come: false };
    }
    let end = Instant::now() + wait.left_ms.map_or(Duration::MAX, Duration::from_millis).min(WAIT_MAX + KEPT);
    let has_element = |place: usize| should_try_pop(host, namespace, &wait.looks[place]);
    WaitReply { ticket, has_come: lines.wait_for_turn(&ids, ticket, until.min(end), end, has_element).await }
}

/// Returns whether the client should try its pop. This is only a hint, so it needs no lease. `query` is the
/// read that tests the key for an element. If the key or that read is invalid, the result is true, and the
/// pop then reports the error.
fn should_try_pop(host: &dyn ServiceHost, namespace: &Namespace, query: &Operation) -> bool {
    let query = Operations::one(namespace.clone(), query.clone());
    if query.is_write() || query.check_limits().is_err() {
        return true;
    }
    let reply = host.read_unchecked(&Read::Operations(Box::new(query)));
    !matches!(reply, Some(Reply::Value(Value::Integer(0) | Value::NilArray)))
}

async fn next_delivery(
    host: &dyn ServiceHost,
    namespace: &Namespace,
    listen: &Listen,
    now: u64,
    until: Instant,
) -> Delivery {
    let channels = host.channels();
    if !channels.hear(namespace, listen) {
        return Delivery::UnknownBase;
    }
    let mut after = listen.after.unwrap_or(now);
    let mut superseded = std::pin::pin!(channels.until_superseded(namespace, listen));
    let mut is_superseded = false;
    loop {
        let arrived = channels.arrived.notified();
        let may_wait = !is_superseded && listen.base == listen.generation && Instant::now() < until;
        match channels.delivery(namespace, listen, after, now) {
            Delivery::Messages { reached, messages, .. } if messages.is_empty() && may_wait => {
                after = reached
            }
            delivery => return delivery,
        }
        // After the wait, the loop checks for messages once more. An abandoned poll must end at once, because
        // it counts towards the limit on the unfinished jobs of its connection.
        tokio::select! {
            biased;
            _ = tokio::time::timeout_at(until, arrived) => {}
            () = &mut superseded => is_superseded = true,
        }
    }
}
