//! Defines the queries that slaves send to a tablet's leader for publish/subscribe and for blocked clients.
//!
//! All channels of a namespace belong to the slot of its empty key. Its messages therefore have a single
//! order, and a slave has to poll only one server.
//!
//! A message is a write, and takes the tablet's next version as its position. Every replica keeps the recent
//! messages in memory. A slave asks the leader for the messages after the last position that it has seen, so
//! a change of leader neither loses nor repeats a message.
//!
//! *Invariant:* these types are serialised with postcard, so variants and fields are only added at the end.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use serde::{Deserialize, Serialize};

use crate::{Key, Operation, Value};

/// The key that determines the slot of a namespace's channels.
pub const KEY: Bytes = Bytes::new();

/// The message of one `PUBLISH` or `SPUBLISH`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The name of the channel, which may contain any bytes.
    pub channel: Bytes,
    /// The content of the message.
    pub payload: Bytes,
    /// Whether `SPUBLISH` sent the message. Only [`TopicKind::Shard`] subscribers receive such a message.
    pub is_sharded: bool,
}

impl Message {
    /// Returns the approximate size of the message in memory.
    pub fn size_bytes(&self) -> usize {
        2 * size_of::<Message>() + self.channel.len() + self.payload.len()
    }

    pub(super) fn into_value(self) -> Value {
        Value::Array(vec![
            Value::Text(self.channel),
            Value::Text(self.payload),
            Value::Boolean(self.is_sharded),
        ])
    }

    pub(super) fn of_value(value: Value) -> Option<Message> {
        let Value::Array(parts) = value else { return None };
        let [Value::Text(channel), Value::Text(payload), Value::Boolean(is_sharded)] =
            <[Value; 3]>::try_from(parts).ok()?
        else {
            return None;
        };
        Some(Message { channel, payload, is_sharded })
    }
}

/// A message that a tablet has applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedMessage {
    /// The position of the message, which is greater than all earlier positions in the tablet.
    pub position: u64,
    /// The namespace whose subscribers receive the message.
    pub namespace: Namespace,
    /// The channel and the payload.
    pub message: Message,
}

/// The three ways to subscribe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TopicKind {
    /// `SUBSCRIBE`
    Channel,
    /// `SSUBSCRIBE`
    Shard,
    /// `PSUBSCRIBE`
    Pattern,
}

/// A channel or pattern to which a client subscribes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Topic {
    /// The kind of subscription, which determines how `name` is matched.
    pub kind: TopicKind,
    /// The channel name or the glob pattern.
    pub name: Bytes,
}

/// A leader query. The leader of the key's slot answers it, mostly from state that it keeps in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderQuery {
    /// The routing key. It is [`KEY`] in the namespace, or the first key of a [`Wait`].
    pub key: Key,
    /// The content of the query.
    pub question: LeaderQueryKind,
}

/// The kinds of leader queries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeaderQueryKind {
    /// Polls for messages. The reply is a [`Delivery`].
    Listen(Listen),
    /// `PUBSUB CHANNELS` and `SHARDCHANNELS`, with an optional pattern.
    Names(TopicKind, Option<Bytes>),
    /// `PUBSUB NUMSUB` and `SHARDNUMSUB`
    Subscribers(TopicKind, Vec<Bytes>),
    /// `PUBSUB NUMPAT`
    Patterns,
    /// Waits in the wait queues of a blocked client's keys. The reply is a packed [`WaitReply`].
    Wait(Wait),
    /// Asks for the namespace's quota. The reply is a packed `Option<Quota>`.
    Quota,
    /// Polls for the keys of the namespace that have changed in the tablet since a position, for
    /// `CLIENT TRACKING BCAST`. `None` starts to record changes. The reply is a packed [`ChangedKeys`].
    Changes(Option<ChangePosition>),
    /// Asks for how many milliseconds the namespace has certainly had no message. The reply is an integer.
    /// A server of wire version 21 refuses this query.
    QuietTime,
    /// Asks whether the namespace has a twin. The reply is `OK` if so, and otherwise the namespace's quota.
    HasTwin,
}

/// A position in a replica's record of changed keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangePosition {
    /// The random id of the record. Each replica has its own, and starts a new one if it may miss changes.
    pub record: u64,
    /// The number of changes before this position.
    pub count: u64,
}

/// The reply to [`LeaderQueryKind::Changes`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangedKeys {
    /// The position for the next poll.
    pub next: ChangePosition,
    /// The changed keys, or `None` if any key may have changed.
    pub keys: Option<Vec<Bytes>>,
}

/// A slave's poll for messages, which also reports changes of its subscriptions. If there are no changes, the
/// leader waits briefly for messages before it replies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listen {
    /// A random id that the slave chose for itself.
    pub listener: u64,
    /// The generation to which `changes` are relative. 0 means that `changes` lists all topics.
    pub base: u64,
    /// The version of the slave's subscriptions. It increases with every change.
    pub generation: u64,
    /// The changed topics, each with its current number of subscribers.
    pub changes: Vec<(Topic, u32)>,
    /// The `reached` position of the previous [`Delivery`], or `None` in the first poll.
    pub after: Option<u64>,
}

/// The reply to [`Listen`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Delivery {
    /// The next messages. The list may be empty.
    Messages {
        /// The tablet's position when the leader registered the changes. New subscribers receive only later
        /// messages.
        now: u64,
        /// The position after which the next poll continues.
        reached: u64,
        /// The messages, each with its position.
        messages: Vec<(u64, Message)>,
    },
    /// The server does not know the generation `base`. The slave must send all its topics.
    UnknownBase,
    /// Some messages after the requested position have already been discarded.
    Gap,
}

/// The request of a blocked client that waits for data at any of several keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    /// The client's position in the wait queues, from the previous reply.
    pub ticket: Option<u64>,
    /// One read for each key. It returns 0 or nil while the key has no data for the client.
    pub looks: Vec<Operation>,
    /// The time until the client's timeout, or `None` if it has no timeout.
    pub left_ms: Option<u64>,
}

/// The reply to [`Wait`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WaitReply {
    /// The client's position in the wait queues. Earlier clients have smaller tickets.
    pub ticket: u64,
    /// Whether data is available and no earlier client is waiting for it.
    pub has_come: bool,
}

impl LeaderQuery {
    /// Creates a query that is routed to the slot of the namespace's channels.
    pub fn new(namespace: Namespace, question: LeaderQueryKind) -> LeaderQuery {
        LeaderQuery { key: Key { namespace, bytes: KEY }, question }
    }
}
