//! Publish and subscribe between slaves and servers. All channels of a namespace lie in the slot of its empty
//! key, so that its messages have one order and a slave listens at one server.
//!
//! A message is a write and takes the tablet's next version as its position. Every replica keeps the recent
//! ones in memory; a slave asks the leader for those behind the position that it has reached, so that a
//! change of leaders loses none and repeats none.
//!
//! Written with postcard: variants and fields are only ever added at the end of their lists.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use serde::{Deserialize, Serialize};

use crate::{Key, Operation, Value};

/// The key whose slot the channels have.
pub const KEY: Bytes = Bytes::new();

/// One `PUBLISH`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// Any bytes.
    pub channel: Bytes,
    /// Any bytes.
    pub payload: Bytes,
    /// `SPUBLISH`: for `TopicKind::Shard` alone.
    pub is_sharded: bool,
}

impl Message {
    /// What it takes in memory, about.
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
pub struct Published {
    /// Greater than that of every message before it.
    pub position: u64,
    /// Whose subscribers get it.
    pub namespace: Namespace,
    /// As it was published.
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

/// What a client subscribes to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Topic {
    /// How `name` is meant.
    pub kind: TopicKind,
    /// A channel or a pattern.
    pub name: Bytes,
}

/// A question to the leader of the channels' slot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inquiry {
    /// `KEY` in the namespace, or the first key of a `Wait`.
    pub key: Key,
    /// What is asked.
    pub question: Question,
}

/// See `Inquiry`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    /// Answered with a `Delivery`.
    Listen(Listen),
    /// `PUBSUB CHANNELS` and `SHARDCHANNELS`, with a pattern.
    Names(TopicKind, Option<Bytes>),
    /// `PUBSUB NUMSUB` and `SHARDNUMSUB`
    Subscribers(TopicKind, Vec<Bytes>),
    /// `PUBSUB NUMPAT`
    Patterns,
    /// A blocked client waits for its turn. Answered with a packed `Turn`.
    Wait(Wait),
    /// Answered with the namespace's packed `Option<Quota>`.
    Quota,
}

/// A slave says what has changed about its subscribers, and asks for their messages. Without changes the
/// answer waits a moment for some.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listen {
    /// Drawn by the slave.
    pub listener: u64,
    /// The generation that `changes` build on; 0: they are all that there is.
    pub base: u64,
    /// Grows with every change.
    pub generation: u64,
    /// Topics, and how many subscribers they have now.
    pub changes: Vec<(Topic, u32)>,
    /// `Delivery::reached` of the answer before; `None` at the beginning.
    pub after: Option<u64>,
}

/// The answer to `Listen`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Delivery {
    /// The next messages, perhaps none.
    Messages {
        /// The tablet's position when the changes were taken: new subscribers get what lies behind it.
        now: u64,
        /// Where the next question goes on.
        reached: u64,
        /// With their positions.
        messages: Vec<(u64, Message)>,
    },
    /// This server does not know the base: all topics have to be named.
    UnknownBase,
    /// Messages behind that position are no longer kept.
    Gap,
}

/// A client that waits for any of some keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    /// Its place in line, from the answer before.
    pub ticket: Option<u64>,
    /// A read for each key, which answers 0 or nil while there is nothing for the client.
    pub looks: Vec<Operation>,
    /// When it gives up.
    pub left_ms: Option<u64>,
}

/// The answer to `Wait`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Turn {
    /// Smaller for those who came earlier.
    pub ticket: u64,
    /// There is something, and no earlier client waits for it.
    pub has_come: bool,
}

impl Inquiry {
    /// About the channels of a namespace.
    pub fn new(namespace: Namespace, question: Question) -> Inquiry {
        Inquiry { key: Key { namespace, bytes: KEY }, question }
    }
}
