//! Keeps a replica's in-memory state for publish/subscribe, which is the recent messages and the listening
//! slaves. A message's position is its number in the tablet's order. [`dkc_kv::channels`] defines the
//! protocol.
//!
//! *Invariant (P1):* a slave receives every message after its position exactly once and in order, or is
//! notified of a gap.
//!
//! *Invariant:* a write never waits for a slave.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::channels::{Delivery, Listen, Message, PublishedMessage, Topic, TopicKind};
use dkc_kv::glob::topics_of;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

/// The limit on the total size of the messages that one tablet keeps. Beyond it the oldest are discarded, and
/// a slave that still needs them gets a gap. The newest message is kept whatever its size.
const MESSAGES_MAX_BYTES: usize = 16 * 1024 * 1024;
/// Messages that are older than this are discarded when the next batch is applied. The time is longer than a
/// slave keeps trying to reach a leader, so a failover causes no gap.
const MESSAGE_TTL: Duration = Duration::from_secs(30);
/// A reply to a slave's poll ends with the message that brings it to this size. The slave gets the rest with
/// its next poll.
const DELIVERY_BYTES: usize = 4 * 1024 * 1024;
/// The subscribers of a slave are forgotten after it has not polled for this long.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// The recent messages and the subscribers of one tablet.
pub struct Channels {
    recent: Mutex<RecentMessages>,
    listeners: Mutex<BTreeMap<Namespace, BTreeMap<u64, Listener>>>,
    /// Wakes waiting queries when messages are added.
    pub arrived: Notify,
}

struct RecentMessages {
    messages: VecDeque<(Instant, PublishedMessage)>,
    bytes: usize,
    /// All messages after this position are still in `messages`.
    complete_after: u64,
    /// All messages that were added after this time are still in `messages`.
    complete_since: Instant,
    /// The tablet's current message position.
    position: u64,
}

/// The subscriptions of one slave in one namespace.
struct Listener {
    generation: u64,
    last_contact: Instant,
    subscribers: BTreeMap<Topic, u32>,
    /// Wakes the slave's waiting polls when `generation` increases.
    changed: Arc<Notify>,
}

impl RecentMessages {
    fn starting_after(position: u64) -> RecentMessages {
        let (messages, complete_since) = (VecDeque::new(), Instant::now());
        RecentMessages { messages, bytes: 0, complete_after: position, complete_since, position }
    }
}

impl Channels {
    /// Creates the state for a tablet that is opened at this message position.
    pub fn behind(position: u64) -> Channels {
        Channels {
            recent: Mutex::new(RecentMessages::starting_after(position)),
            listeners: Mutex::default(),
            arrived: Notify::new(),
        }
    }

    /// Discards all messages and continues at this position. Call it after installing a Raft snapshot, which
    /// contains no messages.
    pub fn skip_to(&self, position: u64) {
        *self.recent.lock() = RecentMessages::starting_after(position);
    }

    /// Adds the messages of an applied entry, after which the tablet is at `position`. Discards the oldest
    /// messages if they are too old or take too much memory.
    pub fn add(&self, published: Vec<PublishedMessage>, position: u64) {
        let recent = &mut *self.recent.lock();
        recent.position = position;
        if !published.is_empty() {
            self.arrived.notify_waiters();
        }
        for published in published {
            recent.bytes += published.message.size_bytes();
            recent.messages.push_back((Instant::now(), published));
        }
        while let Some((at, oldest)) = recent.messages.front()
            && (at.elapsed() > MESSAGE_TTL || recent.bytes > MESSAGES_MAX_BYTES && recent.messages.len() > 1)
        {
            recent.bytes -= oldest.message.size_bytes();
            (recent.complete_after, recent.complete_since) = (oldest.position, *at);
            recent.messages.pop_front();
        }
    }

    /// Returns for how long the namespace has certainly had no message.
    pub(crate) fn quiet_time(&self, namespace: &Namespace) -> Duration {
        let recent = self.recent.lock();
        let last = recent.messages.iter().rfind(|(_, published)| published.namespace == *namespace);
        last.map_or(recent.complete_since, |(at, _)| *at).elapsed()
    }

    /// Applies a slave's subscription changes, unless they were already applied. Returns false if they are
    /// relative to a generation (version) of its subscriptions that this replica does not have.
    pub fn hear(&self, namespace: &Namespace, listen: &Listen) -> bool {
        let mut listeners = self.listeners.lock();
        let listeners = listeners.entry(namespace.clone()).or_default();
        if listen.base == 0 {
            listeners.retain(|_, listener| listener.last_contact.elapsed() < SILENCE_MAX);
        }
        let last_contact = Instant::now();
        let listener = listeners.entry(listen.listener).or_insert(Listener {
            generation: 0,
            last_contact,
            subscribers: BTreeMap::new(),
            changed: Arc::default(),
        });
        if listener.generation < listen.generation {
            match listen.base {
                0 => listener.subscribers.clear(),
                base if base != listener.generation => return false,
                _ => {}
            }
            listener.generation = listen.generation;
            listener.changed.notify_waiters();
            for (topic, count) in &listen.changes {
                match count {
                    0 => listener.subscribers.remove(topic),
                    _ => listener.subscribers.insert(topic.clone(), *count),
                };
            }
        }
        listener.last_contact = last_contact;
        true
    }

    /// Completes once the slave has sent a newer generation of its subscriptions. It has abandoned this poll
    /// by then.
    pub(crate) async fn until_superseded(&self, namespace: &Namespace, listen: &Listen) {
        let changed = {
            let listeners = self.listeners.lock();
            let listener = listeners.get(namespace).and_then(|all| all.get(&listen.listener));
            let current = listener.filter(|known| known.generation <= listen.generation);
            current.map(|known| known.changed.clone().notified_owned())
        };
        if let Some(changed) = changed {
            changed.await;
        }
    }

    /// Returns the messages after the position `after` to which the slave subscribes, or a gap if messages
    /// after that position were already discarded. `now`, the tablet's position when the query arrived, is
    /// only passed on to the slave.
    pub fn delivery(&self, namespace: &Namespace, listen: &Listen, after: u64, now: u64) -> Delivery {
        let (listeners, recent) = (self.listeners.lock(), self.recent.lock());
        let Some(listener) = listeners
            .get(namespace)
            .and_then(|all| all.get(&listen.listener))
            .filter(|known| known.generation >= listen.generation)
        else {
            return Delivery::UnknownBase;
        };
        if after < recent.complete_after {
            return Delivery::Gap;
        }
        let first = recent.messages.partition_point(|(_, published)| published.position <= after);
        let (mut messages, mut bytes) = (Vec::new(), 0);
        for (_, PublishedMessage { position, namespace: message_namespace, message }) in
            recent.messages.range(first..)
        {
            if message_namespace == namespace && topics_of(&listener.subscribers, message).next().is_some() {
                messages.push((*position, message.clone()));
                bytes += message.size_bytes();
                if bytes >= DELIVERY_BYTES {
                    return Delivery::Messages { now, reached: *position, messages };
                }
            }
        }
        Delivery::Messages { now, reached: recent.position.max(after), messages }
    }

    /// Calls `visit` with each listening slave's subscriber counts by topic. Slaves that have stopped polling
    /// are forgotten first.
    fn for_each_listener(&self, namespace: &Namespace, mut visit: impl FnMut(&BTreeMap<Topic, u32>)) {
        if let Some(listeners) = self.listeners.lock().get_mut(namespace) {
            listeners.retain(|_, listener| listener.last_contact.elapsed() < SILENCE_MAX);
            listeners.values().for_each(|listener| visit(&listener.subscribers));
        }
    }

    /// Returns how many subscriptions match the message, across all slaves.
    pub fn receivers(&self, namespace: &Namespace, message: &Message) -> u64 {
        let mut sum = 0;
        self.for_each_listener(namespace, |topics| {
            sum += topics_of(topics, message).map(|(_, count)| u64::from(*count)).sum::<u64>()
        });
        sum
    }

    pub fn subscribers(&self, namespace: &Namespace, topic: &Topic) -> usize {
        let mut sum = 0;
        self.for_each_listener(namespace, |topics| {
            sum += topics.get(topic).map_or(0, |count| *count as usize)
        });
        sum
    }

    /// Returns the names of the topics of this kind that have subscribers.
    pub fn names(&self, namespace: &Namespace, kind: TopicKind) -> BTreeSet<Bytes> {
        let mut names = BTreeSet::new();
        self.for_each_listener(namespace, |topics| {
            names.extend(topics.keys().filter(|topic| topic.kind == kind).map(|topic| topic.name.clone()))
        });
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listen(base: u64, generation: u64, count: u32) -> Listen {
        Listen {
            listener: 1,
            base,
            generation,
            changes: vec![(Topic { kind: TopicKind::Channel, name: "c".into() }, count)],
            after: None,
        }
    }

    fn message(bytes: usize) -> Message {
        Message { channel: "c".into(), payload: vec![0; bytes].into(), is_sharded: false }
    }

    #[tokio::test(start_paused = true)]
    async fn subscription_changes_apply_once_in_order_and_expire_with_a_silent_slave() {
        let (channels, namespace) = (Channels::behind(0), Namespace::default());
        let after =
            |listen| (channels.hear(&namespace, &listen), channels.receivers(&namespace, &message(0)));
        assert_eq!(after(listen(1, 2, 5)), (false, 0));
        assert_eq!(after(listen(0, 3, 2)), (true, 2));
        assert_eq!(after(listen(3, 4, 7)), (true, 7));
        assert_eq!(after(listen(0, 3, 2)), (true, 7), "a late retry");
        assert_eq!(channels.receivers(&"other".parse().unwrap(), &message(0)), 0);
        tokio::time::advance(SILENCE_MAX).await;
        assert_eq!(channels.receivers(&namespace, &message(0)), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_poll_is_superseded_only_by_a_newer_generation() {
        let (channels, namespace, poll) = (Channels::behind(0), Namespace::default(), listen(1, 1, 1));
        channels.hear(&namespace, &listen(0, 1, 1));
        let mut superseded = std::pin::pin!(channels.until_superseded(&namespace, &poll));
        for (next, want) in [(listen(1, 1, 1), false), (listen(1, 1, 1), false), (listen(1, 2, 2), true)] {
            channels.hear(&namespace, &next);
            assert_eq!(tokio::time::timeout(SILENCE_MAX, &mut superseded).await.is_ok(), want);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_namespace_is_quiet_since_its_last_message_or_since_the_record_is_complete() {
        let (channels, second) = (Channels::behind(0), Duration::from_secs(1));
        let [used, unused]: [Namespace; 2] = ["used", "unused"].map(|name| name.parse().unwrap());
        let quiet_times = || [&used, &unused].map(|namespace| channels.quiet_time(namespace));
        tokio::time::advance(second).await;
        channels.add(vec![PublishedMessage { position: 1, namespace: used.clone(), message: message(0) }], 1);
        tokio::time::advance(second).await;
        assert_eq!(quiet_times(), [second, 2 * second]);
        tokio::time::advance(MESSAGE_TTL).await;
        channels.add(Vec::new(), 2);
        assert_eq!(quiet_times(), [MESSAGE_TTL + second; 2], "the discarded message could be of either");
        channels.skip_to(9);
        assert_eq!(quiet_times(), [Duration::ZERO; 2]);
    }

    #[test]
    fn a_slave_that_is_too_far_behind_is_notified() {
        let (channels, namespace) = (Channels::behind(0), Namespace::default());
        let large = message(MESSAGES_MAX_BYTES / 3);
        for position in 1..=3 {
            channels.add(
                vec![PublishedMessage { position, namespace: namespace.clone(), message: large.clone() }],
                position,
            );
        }
        channels.hear(&namespace, &listen(0, 1, 1));
        assert!(channels.delivery(&namespace, &listen(0, 1, 1), 0, 3) == Delivery::Gap);
        assert!(
            channels.delivery(&namespace, &listen(0, 1, 1), 1, 3)
                == Delivery::Messages { now: 3, reached: 2, messages: vec![(2, large)] }
        );
        channels.skip_to(9);
        assert!(channels.delivery(&namespace, &listen(0, 1, 1), 3, 9) == Delivery::Gap);
    }
}
