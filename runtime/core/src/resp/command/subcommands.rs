//! The subcommands of `CLIENT`, `CONFIG` and their like: one table for the check of argument counts and for
//! `HELP`, in Redis's words.

use bytes::Bytes;

use super::{Refused, wrong_number};
use crate::kv::Value;

struct Subcommand {
    /// As errors name it.
    name: &'static str,
    /// With both words; negative: so many at least.
    arity: i32,
    /// What `HELP` says; empty for what Redis 7.0 does not know, but newer clients send.
    help: &'static [&'static str],
}

const fn of(name: &'static str, arity: i32, help: &'static [&'static str]) -> Subcommand {
    Subcommand { name, arity, help }
}

/// In the order of `HELP`.
const SUBCOMMANDS: &[Subcommand] = &[
    of("client|getname", 2, &["GETNAME", "    Return the name of the current connection."]),
    of("client|id", 2, &["ID", "    Return the ID of the current connection."]),
    of("client|info", 2, &["INFO", "    Return information about the current client connection."]),
    of("client|list", -2, &["LIST [options ...]", "    Return information about client connections."]),
    of(
        "client|reply",
        3,
        &["REPLY (ON|OFF|SKIP)", "    Control the replies sent to the current connection."],
    ),
    of("client|setname", 3, &["SETNAME <name>", "    Assign the name <name> to the current connection."]),
    of("client|no-evict", 3, &["NO-EVICT (ON|OFF)", "    Protect current client connection from eviction."]),
    of("client|no-touch", 3, &[]),
    of("client|setinfo", 4, &[]),
    of("client|help", 2, HELP),
    of("command|count", 2, &["COUNT", "    Return the total number of commands in this Redis server."]),
    of("command|list", -2, &["LIST", "    Return a list of all commands in this Redis server."]),
    of(
        "command|info",
        -2,
        &["INFO [<command-name> ...]", "    Return details about multiple Redis commands.", ALL[0], ALL[1]],
    ),
    of(
        "command|docs",
        -2,
        &[
            "DOCS [<command-name> ...]",
            "    Return documentation details about multiple Redis commands.",
            ALL[0],
            ALL[1],
        ],
    ),
    of("command|getkeys", -4, &["GETKEYS <full-command>", "    Return the keys from a full Redis command."]),
    of("command|help", 2, HELP),
    of(
        "config|get",
        -3,
        &["GET <pattern>", "    Return parameters matching the glob-like <pattern> and their values."],
    ),
    of("config|set", -4, &["SET <directive> <value>", "    Set the configuration <directive> to <value>."]),
    of("config|resetstat", 2, &["RESETSTAT", "    Reset statistics reported by the INFO command."]),
    of("config|help", 2, HELP),
    of(
        "slowlog|get",
        -2,
        &["GET [<count>]", "    Return top <count> entries from the slowlog (default: 10, -1 mean all)."],
    ),
    of("slowlog|len", 2, &["LEN", "    Return the length of the slowlog."]),
    of("slowlog|reset", 2, &["RESET", "    Reset the slowlog."]),
    of("slowlog|help", 2, HELP),
    of(
        "script|exists",
        -3,
        &["EXISTS <sha1> [<sha1> ...]", "    Tell which of these scripts this slave knows."],
    ),
    of("script|flush", -2, &["FLUSH [ASYNC|SYNC]", "    Forget all scripts."]),
    of("script|kill", 2, &["KILL", "    Not needed: a script is ended after script_timeout_ms."]),
    of("script|load", 3, &["LOAD <script>", "    Remember a script for EVALSHA."]),
    of("script|help", 2, HELP),
    of("pubsub|channels", -2, &["CHANNELS [<pattern>]", "    List the channels that have subscribers."]),
    of("pubsub|numpat", 2, &["NUMPAT", "    Count the patterns that have subscribers."]),
    of("pubsub|numsub", -2, &["NUMSUB [<channel> ...]", "    Count the subscribers of channels."]),
    of(
        "pubsub|shardchannels",
        -2,
        &["SHARDCHANNELS [<pattern>]", "    List the shard channels that have subscribers."],
    ),
    of(
        "pubsub|shardnumsub",
        -2,
        &["SHARDNUMSUB [<channel> ...]", "    Count the subscribers of shard channels."],
    ),
    of("pubsub|help", 2, HELP),
    of(
        "xgroup|create",
        -5,
        &["CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <n>]", "    Make a consumer group."],
    ),
    of("xgroup|createconsumer", 5, &["CREATECONSUMER <key> <group> <consumer>", "    Add a consumer."]),
    of("xgroup|delconsumer", 5, &["DELCONSUMER <key> <group> <consumer>", "    Remove a consumer."]),
    of("xgroup|destroy", 4, &["DESTROY <key> <group>", "    Remove a group."]),
    of(
        "xgroup|setid",
        -5,
        &["SETID <key> <group> <id|$> [ENTRIESREAD <n>]", "    Set how far a group has read."],
    ),
    of("xgroup|help", 2, HELP),
    of("xinfo|consumers", 4, &["CONSUMERS <key> <group>", "    List the consumers of a group."]),
    of("xinfo|groups", 3, &["GROUPS <key>", "    List the groups of a stream."]),
    of("xinfo|stream", -3, &["STREAM <key> [FULL [COUNT <count>]]", "    Describe a stream."]),
    of("xinfo|help", 2, HELP),
];

const HELP: &[&str] = &["HELP", "    Prints this help."];
const ALL: [&str; 2] =
    ["    If no command names are given, documentation details for all", "    commands are returned."];

/// The whole name of the subcommand in `words[1]`, as in `client|id`.
pub fn subcommand(name: &str, words: &[Bytes]) -> Result<&'static str, Refused> {
    let sub = String::from_utf8_lossy(&words[1]);
    let whole = format!("{name}|{}", sub.to_ascii_lowercase());
    let Some(found) = SUBCOMMANDS.iter().find(|known| known.name == whole) else {
        let name = name.to_ascii_uppercase();
        return Err(format!("ERR unknown subcommand '{sub}'. Try {name} HELP.").into());
    };
    match super::has_arity(found.arity, words) {
        true => Ok(found.name),
        false => Err(wrong_number(found.name)),
    }
}

/// To words that a subcommand does not take.
pub fn bad_syntax(name: &str, words: &[Bytes]) -> Refused {
    let (name, sub) = (name.to_ascii_uppercase(), String::from_utf8_lossy(&words[1]));
    format!("ERR unknown subcommand or wrong number of arguments for '{sub}'. Try {name} HELP.").into()
}

/// What `HELP` of this command answers.
pub fn help(name: &str) -> Value {
    let title =
        format!("{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", name.to_ascii_uppercase());
    let alone: &[&str] = match name {
        "command" => &["(no subcommand)", "    Return details about all Redis commands."],
        _ => &[],
    };
    let is_of = |known: &&Subcommand| known.name.split('|').next() == Some(name);
    let lines = SUBCOMMANDS.iter().filter(is_of).flat_map(|known| known.help);
    let lines = alone.iter().chain(lines).map(|line| Bytes::from_static(line.as_bytes()));
    Value::Array(std::iter::once(Bytes::from(title)).chain(lines).map(Value::Word).collect())
}
