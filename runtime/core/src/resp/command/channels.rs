//! Publish and subscribe.

use bytes::Bytes;

use super::words::Words;
use super::{Refused, Request, on, subcommands};
use crate::kv::channels::{self, Message, Question, TopicKind};
use crate::kv::operation::Act;

/// A change of what a connection is subscribed to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// The command, which its confirmations repeat.
    pub verb: &'static str,
    /// What the names are.
    pub kind: TopicKind,
    /// None: all of that kind end.
    pub names: Vec<Bytes>,
    /// Otherwise they begin.
    pub is_ending: bool,
}

pub fn request(words: &mut Words<'_>) -> Result<Request, Refused> {
    let verb = words.name;
    let kind = match verb {
        "pubsub" => return question(words),
        "publish" | "spublish" => {
            let message =
                Message { channel: words.next()?, payload: words.next()?, is_sharded: verb == "spublish" };
            return Ok(Request::Operation(on(channels::KEY, Act::Publish(message))));
        }
        "psubscribe" | "punsubscribe" => TopicKind::Pattern,
        "ssubscribe" | "sunsubscribe" => TopicKind::Shard,
        _ => TopicKind::Channel,
    };
    Ok(Request::Subscription(Subscription {
        verb,
        kind,
        names: words.rest(),
        is_ending: verb.ends_with("unsubscribe"),
    }))
}

fn question(words: &mut Words<'_>) -> Result<Request, Refused> {
    let name = subcommands::subcommand(words.name, words.all)?;
    words.next()?;
    let kind = if name.contains("shard") { TopicKind::Shard } else { TopicKind::Channel };
    Ok(Request::Channels(match name {
        "pubsub|help" => return Ok(Request::Known(subcommands::help(words.name))),
        "pubsub|numpat" => Question::Patterns,
        "pubsub|numsub" | "pubsub|shardnumsub" => Question::Subscribers(kind, words.rest()),
        _ if words.left() > 1 => return Err(subcommands::bad_syntax(words.name, words.all)),
        _ => Question::Names(kind, words.next().ok()),
    }))
}
