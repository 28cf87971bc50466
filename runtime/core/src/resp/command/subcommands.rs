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
    of(
        "client|caching",
        3,
        &["CACHING (YES|NO)", "    Enable/disable tracking of the keys for next command"],
    ),
    of("client|getredir", 2, &["GETREDIR", "    Return the client ID we are redirecting to"]),
    of("client|kill", -3, &["KILL <option> <value>", "    Kill connections."]),
    of("client|pause", -3, &["PAUSE <timeout> [WRITE|ALL]", "    Suspend all, or just write, clients"]),
    of("client|unpause", 2, &["UNPAUSE", "    Stop the current client pause"]),
    of(
        "client|unblock",
        -3,
        &["UNBLOCK <clientid> [TIMEOUT|ERROR]", "    Unblock the specified blocked client."],
    ),
    of(
        "client|tracking",
        -3,
        &["TRACKING (ON|OFF) [REDIRECT <id>]", "    Control server assisted client side caching."],
    ),
    of("client|trackinginfo", 2, &["TRACKINGINFO", "    Report tracking status"]),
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
    of(
        "command|getkeysandflags",
        -4,
        &["GETKEYSANDFLAGS <full-command>", "    Return the keys and the access flags"],
    ),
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
    of("acl|cat", -2, &["CAT [<category>]", "    List the categories, or the commands of one."]),
    of("acl|deluser", -3, &["DELUSER <username> [<username> ...]", "    Remove users."]),
    of(
        "acl|dryrun",
        -4,
        &["DRYRUN <username> <command> [<arg> ...]", "    Tell whether a user may do this."],
    ),
    of("acl|genpass", -2, &["GENPASS [<bits>]", "    Make a password."]),
    of("acl|getuser", 3, &["GETUSER <username>", "    Describe a user."]),
    of("acl|list", 2, &["LIST", "    List the users with their rules."]),
    of("acl|log", -2, &["LOG [<count> | RESET]", "    List what this pair has denied lately."]),
    of("acl|save", 2, &["SAVE", "    Not needed: users are kept by the cluster."]),
    of("acl|setuser", -3, &["SETUSER <username> [<rule> ...]", "    Make or change a user."]),
    of("acl|users", 2, &["USERS", "    List the names of the users."]),
    of("acl|whoami", 2, &["WHOAMI", "    Tell the user of this connection."]),
    of("acl|help", 2, HELP),
    of("function|delete", 3, &["DELETE <library>", "    Remove a library."]),
    of("function|dump", 2, &["DUMP", "    Pack all libraries for RESTORE."]),
    of("function|flush", -2, &["FLUSH [ASYNC|SYNC]", "    Remove all libraries."]),
    of("function|kill", 2, &["KILL", "    Not needed: a function is ended after script_timeout_ms."]),
    of("function|list", -2, &["LIST [LIBRARYNAME <pattern>] [WITHCODE]", "    Describe the libraries."]),
    of("function|load", -3, &["LOAD [REPLACE] <code>", "    Keep a library in the cluster."]),
    of(
        "function|restore",
        -3,
        &["RESTORE <payload> [FLUSH|APPEND|REPLACE]", "    Load what DUMP has packed."],
    ),
    of("function|stats", 2, &["STATS", "    Count libraries and functions."]),
    of("function|help", 2, HELP),
    of("latency|doctor", 2, &["DOCTOR", "    Tell where latencies are found."]),
    of("latency|histogram", -2, &["HISTOGRAM [<command> ...]", "    Empty."]),
    of("latency|history", 3, &["HISTORY <event>", "    Empty."]),
    of("latency|latest", 2, &["LATEST", "    Empty."]),
    of("latency|reset", -2, &["RESET [<event> ...]", "    Does nothing."]),
    of("latency|help", 2, HELP),
    of(
        "memory|usage",
        -3,
        &["USAGE <key> [SAMPLES <count>]", "    Tell the bytes of a key, as a quota counts them."],
    ),
    of("memory|help", 2, HELP),
    of("object|encoding", 3, &[]),
    of("object|freq", 3, &[]),
    of("object|idletime", 3, &[]),
    of("object|refcount", 3, &[]),
    of("object|help", 2, HELP),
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
    if super::has_arity(found.arity, words) { Ok(found.name) } else { Err(wrong_number(found.name)) }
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

/// The whole names of all subcommands.
pub fn names() -> impl Iterator<Item = &'static str> {
    SUBCOMMANDS.iter().map(|known| known.name)
}
