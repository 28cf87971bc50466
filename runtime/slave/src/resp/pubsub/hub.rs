//! Multiplexes the subscribers of one namespace on one pair. The servers see this *hub* as a single listener
//! (`dkc_kv::channels`). While there are subscribers, one task long-polls for messages at the leader of the
//! tablet that holds the channels.
//!
//! In Redis, all databases share their channels. Here a message stays in the namespace of its database, so
//! that it is atomic with its script or transaction, and reaches slaves of every release. A subscriber
//! therefore also joins the hubs of the pair's other databases, as a *guest*.
//!
//! *Invariant (P1):* a subscriber receives every message that is published between the confirmations of its
//! subscribe and its unsubscribe, exactly once and in order. If the hub cannot guarantee that, it closes the
//! subscriber's connection. A guest that has had no message from a hub stays connected while the hub's tablet
//! is unreachable, so that an unused database cannot disturb it. The hub then resumes at its position, and
//! closes the guest if the leader no longer has all messages since. A guest that subscribes meanwhile gets
//! its confirmation before the leader knows of it. The hub closes such a *late* guest, unless the leader then
//! says that the database has had no message since the guest asked. It does the same for guests whose topics
//! it has omitted to save memory (`overflow.rs`).

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_kv::channels::{Delivery, LeaderQuery, LeaderQueryKind, Listen, Message, Topic, TopicKind};
use dkc_kv::glob::topics_of;
use dkc_kv::layout::SINCE_SWITCH;
use dkc_kv::{Command, Read, Value};
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::backoff;
use dkc_platform::{random, worker};
use dkc_router::{RouteError, Router};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::overflow::Overflow;
use crate::databases::DATABASES;
use crate::protocol::{Protocol, Service};
use crate::resp::answer::{unpack_reply, value_of};
use crate::resp::inbox::{Inbox, PushItem};

/// The size limit for a hub's *topics* (subscribed channels and patterns), each counted once per subscriber.
/// All topics must fit into one query to the leader, which keeps them in memory. A subscribe that would
/// exceed the limit gets an error, and its connection is closed.
const TOPICS_MAX_BYTES: usize = 32 * 1024 * 1024;
/// The part of [`TOPICS_MAX_BYTES`] that guests may use in a database without messages, so that the copies in
/// 15 such hubs together stay below that limit. `overflow.rs` covers the other subscriptions.
const GUEST_TOPICS_MAX_BYTES: usize = TOPICS_MAX_BYTES / DATABASES as usize;
/// How long a pair remembers which databases the slave's certificate allows.
const ALLOWED_TTL: Duration = Duration::from_secs(1);
/// How long a subscriber waits for the tablet of a database that has sent it no message.
pub(crate) const GUEST_WAIT: Duration = Duration::from_millis(500);
/// The first and the longest pause before a hub that has kept its guests polls again after a failure.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(20);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(2);
/// The estimated overhead of a topic, in addition to its name.
const TOPIC_BYTES: usize = 128;
/// The new primary has other positions, and lacks the settings of key events.
const PROMOTED: &str = "the standby was promoted";

/// The queue on which connections send subscription changes to a hub's task. The number of connections bounds
/// its length, because a connection waits for each of its changes, except for the final unsubscribe when it
/// closes.
pub(crate) type Changes = mpsc::UnboundedSender<Change>;

/// A request to subscribe to topics, or to unsubscribe from them if `is_ending` is set.
pub(crate) struct Change {
    pub inbox: Arc<Inbox>,
    pub topics: Vec<Topic>,
    pub is_ending: bool,
    /// Whether the subscriber has selected another database than the hub's.
    pub is_guest: bool,
    /// Whether P1 holds between the subscriber and this hub. The hub sets it at a guest's first message.
    pub relies_on_hub: Arc<AtomicBool>,
    pub asked_at: Instant,
    pub done: oneshot::Sender<Result<(), RouteError>>,
}

#[derive(Default)]
pub(crate) struct Hubs {
    running: Mutex<HashMap<Namespace, mpsc::WeakUnboundedSender<Change>>>,
    /// Whether each database may have had a message.
    used: Mutex<HashMap<Namespace, Arc<AtomicBool>>>,
    /// The last result of [`Hubs::allowed_databases`], and its time.
    allowed: Mutex<Option<(Instant, Vec<Namespace>)>>,
    /// Lets subscribers that arrive together share one round of queries.
    query_lock: tokio::sync::Mutex<()>,
}

impl Hubs {
    /// Returns the namespaces of those databases of `first` that the slave's certificate allows. A database
    /// whose tablet does not answer counts as allowed.
    pub(crate) async fn allowed_databases(&self, router: &Router, first: &Namespace) -> Vec<Namespace> {
        // The timeout keeps callers from waiting for each other's deadlines while the cluster is down.
        let _turn = tokio::time::timeout(ALLOWED_TTL, self.query_lock.lock()).await;
        let known = self.allowed.lock().clone();
        if let Some((_, allowed)) = known.filter(|(at, _)| at.elapsed() < ALLOWED_TTL) {
            return allowed;
        }
        let others: Vec<Namespace> = first.databases().skip(1).collect();
        let (mut probes, mut allowed) = (Vec::new(), vec![first.clone()]);
        for namespace in &others {
            let question = LeaderQueryKind::Subscribers(TopicKind::Channel, Vec::new());
            probes.push(tokio::time::timeout(GUEST_WAIT, inquire(router, namespace, question)));
        }
        let outcomes = join_all(probes).await;
        for (namespace, outcome) in others.iter().zip(outcomes) {
            if !matches!(outcome, Ok(Err(RouteError::Refused(_)))) {
                allowed.push(namespace.clone());
            }
        }
        *self.allowed.lock() = Some((Instant::now(), allowed.clone()));
        allowed
    }

    pub(crate) fn for_namespace(&self, namespace: &Namespace, service: &Service<impl Protocol>) -> Changes {
        let mut hubs = self.running.lock();
        hubs.get(namespace).and_then(|hub| hub.upgrade()).unwrap_or_else(|| {
            let (sender, changes) = mpsc::unbounded_channel();
            hubs.insert(namespace.clone(), sender.downgrade());
            let name = format!("pubsub {} {namespace}", service.listen);
            let overflow = Overflow::new(self.used.lock().entry(namespace.clone()).or_default().clone());
            let hub = Hub { listener: random::unique_u64(), overflow, ..Hub::default() };
            let work = run(hub, service.router.clone(), namespace.clone(), changes);
            dkc_platform::task::spawn(service.workers.register(&name, work));
            sender
        })
    }
}

pub(crate) async fn inquire(
    router: &Router,
    namespace: &Namespace,
    question: LeaderQueryKind,
) -> Result<Value, RouteError> {
    value_of(
        router
            .execute(Command::Read(Read::Channels(Box::new(LeaderQuery::new(namespace.clone(), question)))))
            .await,
    )
}

async fn listen(router: &Router, namespace: &Namespace, listen: Listen) -> Result<Delivery, RouteError> {
    match inquire(router, namespace, LeaderQueryKind::Listen(listen)).await? {
        Value::Text(packed) => unpack_reply(&packed, "delivery"),
        other => Err(RouteError::Refused(format!("unexpected reply: {other:?}"))),
    }
}

/// Returns for how long the namespace has certainly had no message, or `None` if no leader answers.
async fn quiet_time(router: &Router, namespace: &Namespace) -> Option<Duration> {
    match inquire(router, namespace, LeaderQueryKind::QuietTime).await {
        Ok(Value::Integer(ms)) => Some(Duration::from_millis(ms.try_into().unwrap_or(0))),
        Err(RouteError::Unreachable { .. }) => None,
        _ => Some(Duration::ZERO),
    }
}

async fn run(
    mut hub: Hub,
    router: Router,
    mut namespace: Namespace,
    mut changes: mpsc::UnboundedReceiver<Change>,
) {
    let (mut incarnation, mut switches) = (router.incarnation(), router.switches());
    loop {
        while let Ok(change) = changes.try_recv() {
            hub.take(change);
        }
        // A hub with a position must first fetch the last messages of the old twin.
        if hub.reached.is_none() && router.resolve(&namespace) != namespace {
            namespace = router.resolve(&namespace);
            hub.continue_in_twin();
        }
        let delivery = if hub.has_changes() {
            listen(&router, &namespace, hub.next_request()).await
        } else {
            let (has_subscribers, failures) =
                (!hub.topics.is_empty() || !hub.overflow.is_empty(), hub.failures);
            let request = hub.next_request();
            let poll = async {
                if failures > 0 {
                    tokio::time::sleep(backoff(RETRY_PAUSE_MIN, failures - 1, RETRY_PAUSE_MAX)).await;
                }
                listen(&router, &namespace, request).await
            };
            // A poll that carries no subscription changes can be cancelled without losing messages, because
            // the next poll starts from the same position.
            tokio::select! {
                biased;
                Ok(()) = switches.changed(), if has_subscribers => {
                    hub.close_all(&namespace, PROMOTED);
                    continue;
                }
                delivery = poll, if has_subscribers => delivery,
                Some(change) = worker::idle(changes.recv()) => {
                    hub.take(change);
                    continue;
                }
                else => return,
            }
        };
        let has_switched = switches.has_changed().is_ok_and(|it| it);
        switches.mark_unchanged();
        let is_new_cluster = matches!(delivery, Ok(Delivery::Messages { .. }))
            && std::mem::replace(&mut incarnation, router.incarnation()) != incarnation;
        match delivery {
            _ if has_switched && hub.reached.is_some() => hub.close_all(&namespace, PROMOTED),
            // A cluster that was created again does not know the hub, and numbers messages from the start.
            Ok(Delivery::Messages { now, .. })
                if hub.reached.is_some_and(|reached| {
                    is_new_cluster || (hub.known == 0 && now < reached && reached != SINCE_SWITCH)
                }) =>
            {
                hub.close_all(&namespace, "the cluster was replaced")
            }
            Ok(Delivery::Messages { now, reached, messages }) => {
                hub.deliver(now, reached, messages);
                if hub.has_late_guests || !hub.overflow.is_empty() {
                    let (asked_at, quiet_time) = (Instant::now(), quiet_time(&router, &namespace).await);
                    hub.close_late_guests(quiet_time.unwrap_or_default());
                    quiet_time.into_iter().for_each(|time| hub.overflow.check(asked_at, time));
                }
            }
            Ok(Delivery::UnknownBase) => hub.known = 0,
            Ok(Delivery::Gap) => hub.close_all(&namespace, "messages are no longer kept"),
            Err(error) => match error.moved().and_then(|moved| moved.rename(&namespace)) {
                Some(twin) => {
                    namespace = twin;
                    hub.continue_in_twin();
                }
                None => hub.fail(&namespace, error),
            },
        }
    }
}

/// One subscriber of one topic.
struct Member {
    inbox: Arc<Inbox>,
    /// The subscriber receives the messages after this position in the leader's message sequence. It is
    /// `u64::MAX` until the leader has confirmed the subscription.
    since: u64,
    relies_on_hub: Arc<AtomicBool>,
    /// Whether the subscriber has asked to unsubscribe. A guest may subscribe again before that is applied.
    is_leaving: bool,
    /// When a late guest asked to subscribe, until the hub knows that it has missed nothing.
    late_since: Option<Instant>,
}

#[derive(Default)]
struct Hub {
    listener: u64,
    /// The subscribers of each topic, keyed by the address of their inbox.
    topics: BTreeMap<Topic, HashMap<usize, Member>>,
    topics_bytes: usize,
    /// The part of `topics_bytes` that belongs to guests.
    guest_bytes: usize,
    overflow: Overflow,
    /// Whether a member may have `late_since` set.
    has_late_guests: bool,
    /// The number of polls that have failed in a row.
    failures: u32,
    generation: u64,
    /// The version (`generation`) of the hub's topic list that the leader has confirmed. If it is 0, the
    /// leader has no list, and the next poll sends all topics instead of only the changes.
    known: u64,
    reached: Option<u64>,
    /// The topics whose subscriber count has changed since the leader's last reply.
    changed: BTreeSet<Topic>,
    /// The requests that wait for the reply to the next poll. That poll tells the leader of the subscribes,
    /// and the reply confirms them. The unsubscribes are not sent yet. They only wait to learn the leader's
    /// current message position from the reply, and then move to `draining`.
    pending: Vec<Change>,
    /// The unsubscribes that are not applied yet, each with the leader's message position just after the
    /// client asked. The subscriber stays subscribed until the hub has delivered all messages up to that
    /// position.
    draining: VecDeque<(u64, Change)>,
    /// The unsubscribes whose subscribers have been removed from `topics`. The next poll reports that to the
    /// leader, and the clients get their confirmations after its reply.
    ended: Vec<Change>,
}

fn inbox_id(inbox: &Arc<Inbox>) -> usize {
    Arc::as_ptr(inbox).addr()
}

fn size_bytes(topic: &Topic) -> usize {
    TOPIC_BYTES + topic.name.len()
}

impl Change {
    fn answer(self, outcome: Result<(), RouteError>) {
        // The connection may have ended.
        let _ = self.done.send(outcome);
    }
}

impl Hub {
    fn has_changes(&self) -> bool {
        !self.pending.is_empty() || !self.ended.is_empty()
    }

    fn take(&mut self, change: Change) {
        if change.is_ending {
            self.for_members_of(&change, |member| member.is_leaving = true);
        } else {
            let bytes: usize = change.topics.iter().map(size_bytes).sum();
            let is_full = self.topics_bytes + bytes > TOPICS_MAX_BYTES;
            if change.is_guest
                && (is_full || self.guest_bytes + bytes > GUEST_TOPICS_MAX_BYTES)
                && self.overflow.try_add(&change.inbox, change.asked_at)
            {
                return self.pending.push(change);
            }
            if is_full {
                // A guest may have stopped waiting for the error.
                if change.done.is_closed() {
                    change.inbox.close();
                }
                return change.answer(Err(RouteError::Refused(format!(
                    "the subscriptions of a pair have at most {TOPICS_MAX_BYTES} bytes"
                ))));
            }
            for topic in &change.topics {
                let member = Member {
                    inbox: change.inbox.clone(),
                    since: u64::MAX,
                    relies_on_hub: change.relies_on_hub.clone(),
                    is_leaving: false,
                    late_since: None,
                };
                if self
                    .topics
                    .entry(topic.clone())
                    .or_default()
                    .insert(inbox_id(&change.inbox), member)
                    .is_none()
                {
                    self.topics_bytes += size_bytes(topic);
                    self.guest_bytes += if change.is_guest { size_bytes(topic) } else { 0 };
                }
                self.changed.insert(topic.clone());
            }
        }
        self.pending.push(change);
    }

    /// Drops all positions, because the tablet of the twin numbers its messages differently.
    fn continue_in_twin(&mut self) {
        self.overflow.close();
        (self.known, self.reached) = (0, self.reached.map(|_| SINCE_SWITCH));
        let members = self.topics.values_mut().flat_map(HashMap::values_mut);
        members.filter(|member| member.since != u64::MAX).for_each(|member| member.since = 0);
        self.pending.extend(self.draining.drain(..).map(|(_, change)| change));
    }

    fn next_request(&mut self) -> Listen {
        self.generation += u64::from(self.has_changes() || self.known == 0);
        let counted =
            |topic: &Topic| (topic.clone(), self.topics.get(topic).map_or(0, |members| members.len() as u32));
        let changes = if self.known == 0 {
            self.topics.keys().map(counted).collect()
        } else {
            self.changed.iter().map(counted).collect()
        };
        Listen {
            listener: self.listener,
            base: self.known,
            generation: self.generation,
            changes,
            after: self.reached,
        }
    }

    fn deliver(&mut self, now: u64, reached: u64, messages: Vec<(u64, Message)>) {
        self.known = self.generation;
        self.failures = 0;
        self.changed.clear();
        self.ended.drain(..).for_each(|change| change.answer(Ok(())));
        for change in std::mem::take(&mut self.pending) {
            if change.is_ending {
                self.draining.push_back((now, change));
                continue;
            }
            self.for_members_of(&change, |member| member.since = member.since.min(now));
            // The subscriber has stopped waiting. If it does so after this check, it has missed nothing.
            if change.is_guest && change.done.is_closed() {
                self.note_late(&change);
            }
            change.answer(Ok(()));
        }
        if !messages.is_empty() {
            self.overflow.note_message();
        }
        messages.into_iter().for_each(|(position, message)| self.broadcast(position, Arc::new(message)));
        while let Some((_, change)) =
            self.draining.pop_front_if(|(until, _)| *until <= reached || self.topics.is_empty())
        {
            self.end(change);
        }
        self.reached = (!self.topics.is_empty()).then_some(reached);
    }

    fn for_members_of(&mut self, change: &Change, mut update: impl FnMut(&mut Member)) {
        for topic in &change.topics {
            let members = self.topics.get_mut(topic);
            members.and_then(|members| members.get_mut(&inbox_id(&change.inbox))).map(&mut update);
        }
    }

    fn note_late(&mut self, change: &Change) {
        self.has_late_guests = true;
        self.for_members_of(change, |member| member.late_since = member.late_since.or(Some(change.asked_at)));
    }

    /// Disconnects the late guests that may have missed a message. The database has had none for
    /// `quiet_time`.
    fn close_late_guests(&mut self, quiet_time: Duration) {
        if !std::mem::take(&mut self.has_late_guests) {
            return;
        }
        for member in self.topics.values_mut().flat_map(HashMap::values_mut) {
            if member.late_since.take().is_some_and(|since| since.elapsed() >= quiet_time) {
                member.inbox.close();
            }
        }
    }

    fn broadcast(&self, position: u64, message: Arc<Message>) {
        for (topic, members) in topics_of(&self.topics, &message) {
            let counted_bytes = size_of::<PushItem>() + message.size_bytes() / members.len();
            for member in members.values().filter(|member| member.since < position) {
                let pattern = (topic.kind == TopicKind::Pattern).then(|| topic.name.clone());
                member.relies_on_hub.store(true, Ordering::Relaxed);
                member.inbox.put(PushItem::Message { pattern, message: message.clone(), counted_bytes });
            }
        }
    }

    fn end(&mut self, change: Change) {
        for topic in &change.topics {
            let Some(members) = self.topics.get_mut(topic) else { continue };
            let id = inbox_id(&change.inbox);
            if members.get(&id).is_some_and(|member| member.is_leaving) {
                members.remove(&id);
                self.topics_bytes -= size_bytes(topic);
                self.guest_bytes -= if change.is_guest { size_bytes(topic) } else { 0 };
            }
            if members.is_empty() {
                self.topics.remove(topic);
            }
            self.changed.insert(topic.clone());
        }
        self.ended.push(change);
    }

    /// Disconnects all subscribers, because the hub's position has lost its meaning.
    fn close_all(&mut self, namespace: &Namespace, reason: &str) {
        let members = self.topics.values().flat_map(HashMap::values);
        members.for_each(|member| member.relies_on_hub.store(true, Ordering::Relaxed));
        self.fail(namespace, RouteError::Refused(reason.into()));
    }

    /// Disconnects the subscribers that rely on the hub, so that the clients learn that messages may have
    /// been lost. Their pending requests fail with `error`. The other guests stay for the next poll.
    fn fail(&mut self, namespace: &Namespace, error: RouteError) {
        let Hub { listener, generation, has_late_guests, .. } = *self;
        let (failures, mut has_closed) = (self.failures.saturating_add(1), false);
        self.overflow.forget_closed();
        let overflow = std::mem::take(&mut self.overflow);
        let lost = std::mem::replace(
            self,
            Hub { listener, generation, failures, has_late_guests, overflow, ..Hub::default() },
        );
        for (topic, members) in lost.topics {
            for (id, member) in members {
                if member.relies_on_hub.load(Ordering::Relaxed) {
                    member.inbox.close();
                    has_closed = true;
                } else if !member.is_leaving {
                    self.topics_bytes += size_bytes(&topic);
                    self.guest_bytes += size_bytes(&topic);
                    // A subscription that the leader has not confirmed gets all messages of the next poll.
                    let since = if member.since == u64::MAX { 0 } else { member.since };
                    self.topics.entry(topic.clone()).or_default().insert(id, Member { since, ..member });
                    self.reached = lost.reached;
                }
            }
        }
        if has_closed {
            worker::failed!(warn, %error, "subscribers closed", %namespace);
        } else if failures == 1 {
            tracing::info!(%error, %namespace, "messages from another database are delayed");
        }
        let waiting =
            lost.draining.into_iter().map(|(_, change)| change).chain(lost.pending).chain(lost.ended);
        for change in waiting {
            let is_failed = change.relies_on_hub.load(Ordering::Relaxed);
            if !is_failed && !change.is_ending {
                self.note_late(&change);
            }
            change.answer(if is_failed { Err(error.clone()) } else { Ok(()) });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Memory;

    /// Returns a hub with one guest of the channel `c`, and the guest's inbox.
    fn hub_with_guest() -> (Hub, Arc<Inbox>) {
        let inbox = Arc::new(Inbox::new(Memory::new(16 << 20).share()));
        let mut hub = Hub::default();
        hub.take(change(&inbox, false));
        (hub, inbox)
    }

    fn change(inbox: &Arc<Inbox>, is_ending: bool) -> Change {
        Change {
            inbox: inbox.clone(),
            topics: vec![Topic { kind: TopicKind::Channel, name: "c".into() }],
            is_ending,
            is_guest: true,
            relies_on_hub: Arc::default(),
            asked_at: Instant::now(),
            done: oneshot::channel().0,
        }
    }

    fn publish(hub: &mut Hub, position: u64) {
        let message = Message { channel: "c".into(), payload: "m".into(), is_sharded: false };
        hub.deliver(position, position, vec![(position, message)]);
    }

    fn waiting(inbox: &Inbox) -> Option<usize> {
        inbox.take().map(|letters| letters.len())
    }

    #[test]
    fn a_failure_closes_a_guest_only_after_its_first_message() {
        let (mut hub, inbox) = hub_with_guest();
        let fail = |hub: &mut Hub| hub.fail(&Namespace::default(), RouteError::Refused("down".into()));
        fail(&mut hub);
        assert_eq!(waiting(&inbox), Some(0));
        assert_eq!(hub.next_request().changes.len(), 1);
        publish(&mut hub, 1);
        assert_eq!(waiting(&inbox), Some(1));
        fail(&mut hub);
        assert_eq!((waiting(&inbox), hub.topics_bytes), (None, 0));
    }

    #[test]
    fn a_guest_resumes_after_an_outage_and_is_closed_by_a_gap() {
        let (mut hub, inbox) = hub_with_guest();
        hub.deliver(7, 7, Vec::new());
        let down = RouteError::Unreachable { after_ms: 5_000, why: dkc_router::Why::Other("down".into()) };
        for error in [down, RouteError::Refused("LOADING".into())] {
            hub.fail(&Namespace::default(), error);
            assert_eq!((waiting(&inbox), hub.next_request().after), (Some(0), Some(7)));
        }
        hub.close_all(&Namespace::default(), "messages are no longer kept");
        assert_eq!((waiting(&inbox), hub.reached), (None, None));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_guest_stays_only_if_the_database_was_quiet_since_it_asked() {
        for (has_failed, quiet_s, want) in
            [(true, 4, Some(0)), (true, 2, None), (false, 4, Some(0)), (false, 2, None)]
        {
            let (mut hub, inbox) = hub_with_guest();
            if has_failed {
                hub.fail(&Namespace::default(), RouteError::Refused("down".into()));
            }
            tokio::time::advance(Duration::from_secs(3)).await;
            hub.deliver(7, 7, Vec::new());
            assert!(hub.has_late_guests);
            hub.close_late_guests(Duration::from_secs(quiet_s));
            assert_eq!(waiting(&inbox), want, "{has_failed} {quiet_s}");
        }
    }

    #[test]
    fn a_guest_that_waits_for_its_confirmation_is_not_late() {
        let (mut hub, inbox) = (Hub::default(), hub_with_guest().1);
        let (done, mut confirmation) = oneshot::channel();
        hub.take(Change { done, ..change(&inbox, false) });
        hub.deliver(7, 7, Vec::new());
        assert_eq!((confirmation.try_recv(), hub.has_late_guests), (Ok(Ok(())), false));
    }

    #[test]
    fn a_subscriber_gets_the_messages_of_a_twin_with_lower_positions() {
        let (mut hub, inbox) = hub_with_guest();
        hub.deliver(90, 90, Vec::new());
        hub.continue_in_twin();
        let poll = hub.next_request();
        assert_eq!((poll.base, poll.changes.len(), poll.after), (0, 1, Some(SINCE_SWITCH)));
        publish(&mut hub, 5);
        assert_eq!(waiting(&inbox), Some(1));
    }

    #[test]
    fn a_late_unsubscribe_does_not_end_the_next_subscription() {
        let (mut hub, inbox) = hub_with_guest();
        hub.take(change(&inbox, true));
        hub.take(change(&inbox, false));
        hub.deliver(0, 0, Vec::new());
        publish(&mut hub, 1);
        assert_eq!(waiting(&inbox), Some(1));
    }
}
