//! Handles the subscriptions of one connection: the commands, their confirmations, and the pushed messages.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::Value;
use dkc_kv::channels::{Message, Topic, TopicKind};
use dkc_resp::{Request, Subscription, Version, write_push};
use dkc_router::RouteError;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::hub::{Change, Changes, GUEST_WAIT};
use crate::output::Output;
use crate::protocol::Flow;
use crate::resp::Resp;
use crate::resp::inbox::{Inbox, PushItem};

/// The channel on which a Sentinel names a new master. The pair's messages bypass the servers and match no
/// pattern, so that they reach only this pair's Sentinel clients.
const SWITCH_MASTER: &str = "+switch-master";

pub(crate) struct Subscriber {
    /// The hub of the selected database, followed by those in which the subscriber is a guest. Each has
    /// its [`Change::relies_on_hub`].
    hubs: Vec<(Changes, Arc<AtomicBool>)>,
    /// Whether a hub has been late with a change, and so may deliver messages of a topic that has ended.
    has_late_hub: bool,
    /// Changes when a reload has made `hubs` outdated. The connection then ends.
    sharing: watch::Receiver<()>,
    inbox: Arc<Inbox>,
    pub topics: BTreeSet<Topic>,
    /// The number of sharded channels among `topics`. Redis counts them separately.
    shards: usize,
    /// Present while the client is subscribed to [`SWITCH_MASTER`].
    switches: Option<watch::Receiver<Bytes>>,
}

impl Subscriber {
    /// Sends a change to every hub, and returns the receivers of their outcomes.
    fn request_change(
        &self,
        topics: &[Topic],
        is_ending: bool,
    ) -> Vec<oneshot::Receiver<Result<(), RouteError>>> {
        let mut outcomes = Vec::new();
        for (place, (hub, relies_on_hub)) in self.hubs.iter().enumerate() {
            let (done, outcome) = oneshot::channel();
            let (inbox, topics) = (self.inbox.clone(), topics.to_vec());
            // The send can fail only while the slave stops, because the hub's task runs as long as a sender
            // exists.
            let _ = hub.send(Change {
                inbox,
                topics,
                is_ending,
                is_guest: place > 0,
                relies_on_hub: relies_on_hub.clone(),
                asked_at: Instant::now(),
                done,
            });
            outcomes.push(outcome);
        }
        outcomes
    }

    /// Sends a change to every hub and waits for the outcomes. The hubs on which the subscriber does not rely
    /// get [`GUEST_WAIT`] together, and apply the change later if they need longer.
    async fn change(&mut self, topics: &[Topic], is_ending: bool) -> Result<(), RouteError> {
        let (outcomes, mut deadline) = (self.request_change(topics, is_ending), None);
        for (place, outcome) in outcomes.into_iter().enumerate() {
            let outcome = if self.hubs[place].1.load(Ordering::Relaxed) {
                Ok(outcome.await)
            } else {
                let until = *deadline.get_or_insert_with(|| Instant::now() + GUEST_WAIT);
                tokio::time::timeout_at(until, outcome).await
            };
            self.has_late_hub |= outcome.is_err();
            if let Ok(Ok(Err(error))) = outcome {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Ends all subscriptions, and waits until the leaders no longer count them.
    pub(crate) async fn end(mut self) {
        let topics = Vec::from_iter(std::mem::take(&mut self.topics));
        // A hub that fails drops its subscribers, so they end in either case.
        let _ = self.change(&topics, true).await;
    }

    /// Returns false for a message of a topic that has ended.
    fn wants(&self, letter: &PushItem) -> bool {
        let PushItem::Message { pattern, message, .. } = letter else { return true };
        let (kind, name) = match pattern {
            Some(pattern) => (TopicKind::Pattern, pattern),
            None if message.is_sharded => (TopicKind::Shard, &message.channel),
            None => (TopicKind::Channel, &message.channel),
        };
        self.topics.contains(&Topic { kind, name: name.clone() })
    }

    /// Adds or removes a topic. Returns whether the set has changed.
    fn note(&mut self, topic: &Topic, is_ending: bool) -> bool {
        let is_change = if is_ending { self.topics.remove(topic) } else { self.topics.insert(topic.clone()) };
        if is_change && topic.kind == TopicKind::Shard {
            self.shards = if is_ending { self.shards - 1 } else { self.shards + 1 };
        }
        is_change
    }

    fn count(&self, kind: TopicKind) -> Value {
        Value::count(if kind == TopicKind::Shard { self.shards } else { self.topics.len() - self.shards })
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.inbox.close();
        let topics = std::mem::take(&mut self.topics);
        if !topics.is_empty() {
            drop(self.request_change(&Vec::from_iter(topics), true));
        }
    }
}

fn text(text: &'static str) -> Value {
    Value::Text(text.into())
}

async fn until_ready(inbox: &Option<Arc<Inbox>>) {
    match inbox {
        Some(inbox) => inbox.until_ready().await,
        None => std::future::pending().await,
    }
}

async fn until_changed(sharing: Option<watch::Receiver<()>>) -> Option<()> {
    let mut sharing = sharing?;
    sharing.changed().await.ok()
}

/// Waits for a `+switch-master` message, and queues it. Returns `None` at once if the client wants none.
async fn queue_switch(subscriber: Option<&mut Subscriber>) -> Option<()> {
    let subscriber = subscriber?;
    let switches = subscriber.switches.as_mut()?;
    switches.changed().await.ok()?;
    let payload = switches.borrow_and_update().clone();
    let message = Arc::new(Message { channel: SWITCH_MASTER.into(), payload, is_sharded: false });
    subscriber.inbox.put(PushItem::Message { pattern: None, counted_bytes: message.size_bytes(), message });
    Some(())
}

impl Resp {
    /// Returns the special reply that a subscribed RESP2 client gets, or `None` if the command runs normally.
    /// A RESP2 client cannot distinguish replies from messages, so while it is subscribed, most commands get
    /// an error and `PING` gets a reply in the form of a message.
    pub(crate) fn answer_to_subscriber(&self, args: &[Bytes], request: &Request) -> Option<Value> {
        if self.subscriber.is_none()
            || self.version == Version::Three
            || matches!(request, Request::Subscription(_) | Request::Quit | Request::Reset)
        {
            return None;
        }
        Some(match String::from_utf8_lossy(&args[0]).to_ascii_lowercase().as_str() {
            "ping" => Value::texts(["pong".into(), args.get(1).cloned().unwrap_or_default()]),
            name => Value::error(format!(
                "ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context"
            )),
        })
    }

    /// Returns the other databases that share their channels with the selected one.
    async fn sharing_databases(&self) -> Vec<Namespace> {
        let (service, own) = (&self.service, self.service.name_in_pair(&self.namespace));
        if !service.credentials.shares_channels(&own) {
            return Vec::new();
        }
        let mut all = service.common.hubs.allowed_databases(&service.router, &service.namespace).await;
        all.retain(|other| *other != own && service.credentials.shares_channels(other));
        all
    }

    fn new_subscriber(&self, others: &[Namespace], sharing: watch::Receiver<()>) -> Subscriber {
        let inbox = Arc::new(Inbox::new(self.service.memory.share()));
        let own = self.service.name_in_pair(&self.namespace);
        let all = std::iter::once(&own).chain(others);
        Subscriber {
            hubs: all
                .map(|namespace| {
                    let hub = self.service.common.hubs.for_namespace(namespace, &self.service);
                    (hub, Arc::new(AtomicBool::new(*namespace == own)))
                })
                .collect(),
            has_late_hub: false,
            sharing,
            inbox,
            topics: BTreeSet::new(),
            shards: 0,
            switches: None,
        }
    }

    pub(crate) async fn change_subscription(
        &mut self,
        Subscription { verb, kind, names, is_ending }: Subscription,
        output: &mut Output,
    ) {
        let is_first = self.subscriber.is_none() && !is_ending;
        if is_first && let Err(error) = Box::pin(self.service.twin_pairs.ask_about_all()).await {
            self.is_closing = true;
            return self.fail(&error, output);
        }
        if !is_ending && let Err(reason) = Box::pin(self.restore_key_events(&names)).await {
            self.is_closing = true;
            return self.write_counted_error(&reason, output);
        }
        let sharing = self.service.credentials.watch_channel_sharing();
        let others = if is_first { Box::pin(self.sharing_databases()).await } else { Vec::new() };
        let mut subscriber = self.subscriber.take().unwrap_or_else(|| self.new_subscriber(&others, sharing));
        // Copy the names, because a slice would keep the whole input buffer alive.
        let mut topics: Vec<Topic> =
            names.iter().map(|name| Topic { kind, name: Bytes::copy_from_slice(name) }).collect();
        if topics.is_empty() {
            topics.extend(subscriber.topics.iter().filter(|topic| topic.kind == kind).cloned());
        }
        let mut confirmations = Vec::new();
        topics.retain(|topic| {
            let is_change = subscriber.note(topic, is_ending);
            if is_change {
                let count = &mut self.client.shown.lock().topics[kind as usize];
                *count = if is_ending { *count - 1 } else { *count + 1 };
                if kind == TopicKind::Channel && topic.name == SWITCH_MASTER {
                    subscriber.switches = (!is_ending).then(|| self.service.emulation.switches());
                }
            }
            confirmations.push([text(verb), Value::Text(topic.name.clone()), subscriber.count(kind)]);
            is_change
        });
        if confirmations.is_empty() {
            confirmations.push([text(verb), Value::Nil, subscriber.count(kind)]);
        }
        if !topics.is_empty()
            && let Err(error) = Box::pin(subscriber.change(&topics, is_ending)).await
        {
            self.is_closing = true;
            return self.fail(&error, output);
        }
        if is_ending {
            loop {
                match subscriber.inbox.take() {
                    Some(none) if none.is_empty() => break,
                    Some(letters) => self.write_pushes(letters, output),
                    None => return self.is_closing = true,
                }
            }
        }
        confirmations.iter().for_each(|confirmation| write_push(output.buffer(), confirmation, self.version));
        self.subscriber = Some(subscriber).filter(|subscriber| !subscriber.topics.is_empty());
    }

    pub(crate) async fn next_messages(&mut self, output: &mut Output) -> Flow {
        let inboxes = [
            self.subscriber.as_ref().map(|subscriber| subscriber.inbox.clone()),
            self.client.inbox.get().cloned(),
        ];
        let sharing = self.subscriber.as_ref().map(|subscriber| subscriber.sharing.clone());
        tokio::select! {
            biased;
            Some(()) = until_changed(sharing) => return Flow::Stop,
            Some(()) = queue_switch(self.subscriber.as_mut()) => {}
            () = self.client.has_inbox.notified() => return Flow::Continue,
            () = until_ready(&inboxes[0]) => {}
            () = until_ready(&inboxes[1]) => {}
        }
        if !self.renew_user().await {
            return Flow::Stop;
        }
        for inbox in inboxes.into_iter().flatten() {
            let Some(mut letters) = inbox.take() else { return Flow::Stop };
            if let Some(subscriber) = self.subscriber.as_ref().filter(|subscriber| subscriber.has_late_hub) {
                letters.retain(|letter| subscriber.wants(letter));
            }
            self.write_pushes(letters, output);
        }
        Flow::Continue
    }

    fn write_invalidation(&self, key: Option<Bytes>, output: &mut Output) {
        let keys = key.map_or(Value::Nil, |key| Value::texts([key]));
        match self.version {
            Version::Three => write_push(output.buffer(), &[text("invalidate"), keys], self.version),
            Version::Two if self.subscriber.is_some() => write_push(
                output.buffer(),
                &[text("message"), text("__redis__:invalidate"), keys],
                self.version,
            ),
            Version::Two => {}
        }
    }

    pub(crate) fn write_pushes(&self, letters: Vec<PushItem>, output: &mut Output) {
        for letter in letters {
            match letter {
                PushItem::Message { pattern, message, .. } => self.write_message(pattern, &message, output),
                PushItem::Command(line) => self.write(&Value::Word(line), output),
                PushItem::Invalid(key) => self.write_invalidation(key, output),
            }
        }
    }

    fn write_message(&self, pattern: Option<Bytes>, message: &Message, output: &mut Output) {
        let (channel, payload) = (Value::Text(message.channel.clone()), Value::Text(message.payload.clone()));
        let all: &[Value] = match pattern {
            Some(pattern) => &[text("pmessage"), Value::Text(pattern), channel, payload],
            None => &[text(if message.is_sharded { "smessage" } else { "message" }), channel, payload],
        };
        write_push(output.buffer(), all, self.version);
    }
}
