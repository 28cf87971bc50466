//! Defines and parses the publish/subscribe commands.

use bytes::Bytes;
use dkc_kv::channels;
use dkc_kv::channels::TopicKind::{Channel, Pattern, Shard};
use dkc_kv::channels::{LeaderQueryKind, Message, TopicKind};
use dkc_kv::operation::Act;

use super::args::Args;
use super::row::*;
use super::subcommands::{bad_syntax, help};
use super::{Parse, Request, on_key};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("pubsub", [
    row("psubscribe", -2, NoData, PerItem, Scripts, NO_KEYS, PUBSUB | SLOW,
        |args| subscription(args, Pattern, false)),
    row("publish", 3, Publishes, ServerState, Scripts, NO_KEYS, PUBSUB | FAST, |args| publish(args, false)),
    container("pubsub", NO_KEYS, SUBCOMMANDS),
    row("punsubscribe", -1, NoData, PerItem, Scripts, NO_KEYS, PUBSUB | SLOW,
        |args| subscription(args, Pattern, true)),
    row("spublish", 3, Publishes, ServerState, Scripts, NO_KEYS, PUBSUB | FAST, |args| publish(args, true)),
    row("ssubscribe", -2, NoData, PerItem, Scripts, NO_KEYS, PUBSUB | SLOW,
        |args| subscription(args, Shard, false)),
    row("subscribe", -2, NoData, PerItem, Scripts, NO_KEYS, PUBSUB | SLOW,
        |args| subscription(args, Channel, false)),
    row("sunsubscribe", -1, NoData, PerItem, Scripts, NO_KEYS, PUBSUB | SLOW,
        |args| subscription(args, Shard, true)),
    row("unsubscribe", -1, NoData, PerItem, Scripts, NO_KEYS, PUBSUB | SLOW,
        |args| subscription(args, Channel, true)),
]);

#[rustfmt::skip]
const SUBCOMMANDS: &[Subcommand] = &[
    subcommand(
        row("pubsub|channels", -2, NoData, ServerState, Scripts, NO_KEYS, PUBSUB | SLOW,
            |args| list_channels(args, Channel)),
        &["CHANNELS [<pattern>]", "    List the channels that have subscribers."],
    ),
    subcommand(
        row("pubsub|numpat", 2, NoData, Constant, Scripts, NO_KEYS, PUBSUB | SLOW,
            |_| Ok(Request::Channels(LeaderQueryKind::Patterns))),
        &["NUMPAT", "    Count the patterns that have subscribers."],
    ),
    subcommand(
        row("pubsub|numsub", -2, NoData, PerItem, Scripts, NO_KEYS, PUBSUB | SLOW,
            |args| count_subscribers(args, Channel)),
        &["NUMSUB [<channel> ...]", "    Count the subscribers of channels."],
    ),
    subcommand(
        row("pubsub|shardchannels", -2, NoData, ServerState, Scripts, NO_KEYS, PUBSUB | SLOW,
            |args| list_channels(args, Shard)),
        &["SHARDCHANNELS [<pattern>]", "    List the shard channels that have subscribers."],
    ),
    subcommand(
        row("pubsub|shardnumsub", -2, NoData, PerItem, Scripts, NO_KEYS, PUBSUB | SLOW,
            |args| count_subscribers(args, Shard)),
        &["SHARDNUMSUB [<channel> ...]", "    Count the subscribers of shard channels."],
    ),
    help("pubsub|help", SLOW),
];

/// A change of a connection's subscriptions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subscription {
    /// The name of the command, which each confirmation repeats.
    pub verb: &'static str,
    /// Whether the names are channels, shard channels or patterns.
    pub kind: TopicKind,
    /// The channels or patterns. An empty list unsubscribes from all topics of this kind.
    pub names: Vec<Bytes>,
    /// Whether to unsubscribe instead of subscribe.
    pub is_ending: bool,
}

fn subscription(args: &mut Args<'_>, kind: TopicKind, is_ending: bool) -> Parse {
    Ok(Request::Subscription(Subscription { verb: args.name, kind, names: args.rest(), is_ending }))
}

fn publish(args: &mut Args<'_>, is_sharded: bool) -> Parse {
    on_key(channels::KEY, Act::Publish(Message { channel: args.next()?, payload: args.next()?, is_sharded }))
}

fn list_channels(args: &mut Args<'_>, kind: TopicKind) -> Parse {
    if args.left() > 1 {
        return Err(bad_syntax(args));
    }
    Ok(Request::Channels(LeaderQueryKind::Names(kind, args.next().ok())))
}

fn count_subscribers(args: &mut Args<'_>, kind: TopicKind) -> Parse {
    Ok(Request::Channels(LeaderQueryKind::Subscribers(kind, args.rest())))
}
