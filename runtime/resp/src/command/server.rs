//! Defines and parses the server commands. The slave answers most of them from its own state.

use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::operation::KeyAct;

use super::args::Args;
use super::databases::swap;
use super::key_uses::key_uses;
use super::row::*;
use super::slave::SlaveCommand::*;
use super::slave::{AclVerb, LatencyVerb, SlowLogVerb};
use super::subcommands::help;
use super::{ErrorMessage, Parse, Request, has_arity, named, on_key, whole_name};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("server", [
    container("acl", NO_KEYS, ACL),
    slave_row("command", -1, NoData, ServerState, Basic, CONNECTION | SLOW,
        DescribeCommands).with_subcommands(COMMAND),
    container("config", NO_KEYS, CONFIG),
    row("dbsize", 1, Reads, Constant, Settings, NO_KEYS, KEYSPACE | FAST, |_| Ok(Request::Count)),
    row("flushall", -1, Writes, Linear, Settings, NO_KEYS, KEYSPACE | SLOW | DANGEROUS, flush),
    row("flushdb", -1, Writes, Linear, Settings, NO_KEYS, KEYSPACE | SLOW | DANGEROUS, flush),
    slave_row("info", -1, NoData, Constant, Basic, SLOW | DANGEROUS, Info),
    slave_row("lastsave", 1, NoData, Constant, Basic, FAST | ADMIN, LastSave),
    container("latency", NO_KEYS, LATENCY),
    container("memory", NO_KEYS, MEMORY),
    container("module", NO_KEYS, MODULE),
    slave_row("monitor", 1, NoData, Constant, Basic, SLOW | ADMIN, Monitor),
    slave_row("role", 1, NoData, Constant, Basic, FAST | ADMIN, Role).with_parser(role),
    container("slowlog", NO_KEYS, SLOWLOG),
    row("swapdb", 3, Writes, ServerState, Basic, NO_KEYS, KEYSPACE | FAST | DANGEROUS, swap),
    slave_row("time", 1, NoData, Constant, Basic, FAST, Time),
    slave_row("wait", 3, NoData, Constant, Basic, CONNECTION | SLOW, Wait),
    slave_row("waitaof", 4, NoData, Constant, Basic, CONNECTION | SLOW, WaitAof),
]);

#[rustfmt::skip]
const ACL: &[Subcommand] = &[
    subcommand(
        slave_row("acl|cat", -2, NoData, Constant, Basic, SLOW, Acl(AclVerb::Cat)),
        &["CAT [<category>]", "    List the categories, or the commands of one."],
    ),
    subcommand(
        slave_row("acl|deluser", -3, NoData, Constant, Settings, SLOW | ADMIN, Acl(AclVerb::DelUser)),
        &["DELUSER <username> [<username> ...]", "    Remove users."],
    ),
    subcommand(
        slave_row("acl|dryrun", -4, NoData, Constant, Settings, SLOW | ADMIN, Acl(AclVerb::DryRun)),
        &["DRYRUN <username> <command> [<arg> ...]", "    Check whether a user may do this."],
    ),
    subcommand(
        slave_row("acl|genpass", -2, NoData, Constant, Basic, SLOW, Acl(AclVerb::GenPass)),
        &["GENPASS [<bits>]", "    Make a password."],
    ),
    subcommand(
        slave_row("acl|getuser", 3, NoData, ServerState, Settings, SLOW | ADMIN, Acl(AclVerb::GetUser)),
        &["GETUSER <username>", "    Describe a user."],
    ),
    subcommand(
        slave_row("acl|list", 2, NoData, ServerState, Settings, SLOW | ADMIN, Acl(AclVerb::List)),
        &["LIST", "    List the users with their rules."],
    ),
    subcommand(
        slave_row("acl|log", -2, NoData, PerItem, Basic, SLOW | ADMIN, Acl(AclVerb::Log)),
        &["LOG [<count> | RESET]", "    List what this pair has denied lately."],
    ),
    subcommand(
        row("acl|save", 2, NoData, ServerState, Basic, NO_KEYS, SLOW | ADMIN, okay),
        &["SAVE", "    Not needed: users are kept by the cluster."],
    ),
    subcommand(
        slave_row("acl|setuser", -3, NoData, PerItem, Settings, SLOW | ADMIN, Acl(AclVerb::SetUser)),
        &["SETUSER <username> [<rule> ...]", "    Make or change a user."],
    ),
    subcommand(
        slave_row("acl|users", 2, NoData, ServerState, Settings, SLOW | ADMIN, Acl(AclVerb::Users)),
        &["USERS", "    List the names of the users."],
    ),
    subcommand(
        slave_row("acl|whoami", 2, NoData, Constant, Basic, SLOW, Acl(AclVerb::WhoAmI)),
        &["WHOAMI", "    Return this connection's user."],
    ),
    help("acl|help", SLOW),
];

#[rustfmt::skip]
const COMMAND: &[Subcommand] = &[
    subcommand(
        slave_row("command|count", 2, NoData, Constant, Basic, CONNECTION | SLOW, CommandCount),
        &["COUNT", "    Return the total number of commands in this Redis server."],
    ),
    subcommand(
        slave_row("command|list", -2, NoData, ServerState, Basic, CONNECTION | SLOW, CommandList),
        &["LIST", "    Return a list of all commands in this Redis server."],
    ),
    subcommand(
        slave_row("command|info", -2, NoData, PerItem, Basic, CONNECTION | SLOW, DescribeCommands),
        &["INFO [<command-name> ...]", "    Return details about multiple Redis commands.", ALL[0], ALL[1]],
    ),
    subcommand(
        slave_row("command|docs", -2, NoData, PerItem, Basic, CONNECTION | SLOW, CommandDocs),
        &[
            "DOCS [<command-name> ...]",
            "    Return documentation details about multiple Redis commands.",
            ALL[0],
            ALL[1],
        ],
    ),
    subcommand(
        row("command|getkeys", -4, NoData, PerItem, Basic, NO_KEYS, CONNECTION | SLOW,
            |args| command_getkeys(args, false)),
        &["GETKEYS <full-command>", "    Return the keys from a full Redis command."],
    ),
    subcommand(
        row("command|getkeysandflags", -4, NoData, PerItem, Basic, NO_KEYS, CONNECTION | SLOW,
            |args| command_getkeys(args, true)),
        &["GETKEYSANDFLAGS <full-command>", "    Return the keys and the access flags"],
    ),
    help("command|help", CONNECTION | SLOW),
];

const ALL: [&str; 2] =
    ["    If no command names are given, documentation details for all", "    commands are returned."];

#[rustfmt::skip]
const CONFIG: &[Subcommand] = &[
    subcommand(
        slave_row("config|get", -3, NoData, PerItem, Basic, SLOW | ADMIN, ConfigGet),
        &["GET <pattern>", "    Return parameters matching the glob-like <pattern> and their values."],
    ),
    subcommand(
        slave_row("config|set", -4, NoData, PerItem, Settings, SLOW | ADMIN, ConfigSet),
        &["SET <directive> <value>", "    Set the configuration <directive> to <value>."],
    ),
    subcommand(
        slave_row("config|resetstat", 2, NoData, Constant, Basic, SLOW | ADMIN, ConfigResetStat),
        &["RESETSTAT", "    Reset statistics reported by the INFO command."],
    ),
    help("config|help", SLOW),
];

#[rustfmt::skip]
const LATENCY: &[Subcommand] = &[
    subcommand(
        slave_row("latency|doctor", 2, NoData, Constant, Basic, SLOW | ADMIN, Latency(LatencyVerb::Doctor)),
        &["DOCTOR", "    Return a summary of the latency spikes."],
    ),
    subcommand(
        slave_row("latency|histogram", -2, NoData, PerItem, Basic, SLOW | ADMIN,
            Latency(LatencyVerb::Histogram)),
        &["HISTOGRAM [<command> ...]", "    Return the distribution of the latencies of commands."],
    ),
    subcommand(
        slave_row("latency|history", 3, NoData, Constant, Basic, SLOW | ADMIN, Latency(LatencyVerb::History)),
        &["HISTORY <event>", "    Return the times and latencies of the spikes of an event."],
    ),
    subcommand(
        slave_row("latency|latest", 2, NoData, Constant, Basic, SLOW | ADMIN, Latency(LatencyVerb::Latest)),
        &["LATEST", "    Return the latest spike of each event."],
    ),
    subcommand(
        slave_row("latency|reset", -2, NoData, Constant, Basic, SLOW | ADMIN, Latency(LatencyVerb::Reset)),
        &["RESET [<event> ...]", "    Forget the spikes of these events, or of all events."],
    ),
    help("latency|help", SLOW),
];

#[rustfmt::skip]
const MEMORY: &[Subcommand] = &[
    subcommand(
        row("memory|usage", -3, Reads, PerItem, Settings, second(INSPECT), SLOW, memory_usage),
        &["USAGE <key> [SAMPLES <count>]", "    Return a key's size, as a quota counts it."],
    ),
    help("memory|help", SLOW),
];

#[rustfmt::skip]
const MODULE: &[Subcommand] = &[
    subcommand(
        row("module|list", 2, NoData, Constant, Basic, NO_KEYS, SLOW | ADMIN,
            |_| Ok(Request::Known(Value::Array(Vec::new())))),
        &["LIST", "    Return an empty list, because dkc loads no modules."],
    ),
    help("module|help", SLOW),
];

#[rustfmt::skip]
const SLOWLOG: &[Subcommand] = &[
    subcommand(
        slave_row("slowlog|get", -2, NoData, PerItem, Basic, SLOW | ADMIN, SlowLog(SlowLogVerb::Get)),
        &["GET [<count>]", "    Return top <count> entries from the slowlog (default: 10, -1 mean all)."],
    ),
    subcommand(
        slave_row("slowlog|len", 2, NoData, Constant, Basic, SLOW | ADMIN, SlowLog(SlowLogVerb::Len)),
        &["LEN", "    Return the length of the slowlog."],
    ),
    subcommand(
        slave_row("slowlog|reset", 2, NoData, ServerState, Basic, SLOW | ADMIN, SlowLog(SlowLogVerb::Reset)),
        &["RESET", "    Reset the slowlog."],
    ),
    help("slowlog|help", SLOW),
];

/// The Redis version that dkc reports. Clients derive the supported commands from it.
pub const REDIS_VERSION: &str = "7.4.7";

/// Returns the reply to `INFO` in a script. A script runs on a server, which does not know the slave's
/// figures, so this has only the role and the constant fields by which scripts recognise their Redis.
pub fn info_for_script(sections: &[Bytes], is_primary: bool) -> Value {
    let is_named = |name: &str| sections.iter().any(|word| word.eq_ignore_ascii_case(name.as_bytes()));
    let is_wanted =
        |name| sections.is_empty() || [name, "default", "all", "everything"].into_iter().any(is_named);
    let all = [
        ("Server", format!("redis_version:{REDIS_VERSION}\r\nredis_mode:standalone\r\n")),
        ("Replication", format!("role:{}\r\n", if is_primary { "master" } else { "slave" })),
        ("Cluster", "cluster_enabled:0\r\n".into()),
    ];
    let absent =
        ["clients", "memory", "persistence", "stats", "cpu", "commandstats", "errorstats", "keyspace"];
    if let Some(name) = absent.into_iter().find(|name| is_named(name)) {
        return Value::error(format!("ERR a script cannot read INFO {name}, because it runs on a server"));
    }
    let wanted = all.into_iter().filter(|(name, _)| is_wanted(name));
    let wanted: Vec<String> = wanted.map(|(name, fields)| format!("# {name}\r\n{fields}")).collect();
    Value::Text(wanted.join("\r\n").into())
}

/// Returns the reply to `TIME`.
pub fn time(now_ms: u64) -> Value {
    Value::texts([(now_ms / 1000).to_string().into(), (now_ms % 1000 * 1000).to_string().into()])
}

fn okay(_: &mut Args<'_>) -> Parse {
    Ok(Request::Known(Value::OKAY))
}

fn flush(args: &mut Args<'_>) -> Parse {
    args.takes_any(&["async", "sync"]);
    args.end().map(|()| Request::Flush)
}

fn role(_: &mut Args<'_>) -> Parse {
    let master = Value::Text(Bytes::from_static(b"master"));
    Ok(Request::Known(Value::Array(vec![master, Value::Integer(0), Value::Array(Vec::new())])))
}

fn memory_usage(args: &mut Args<'_>) -> Parse {
    let key = args.next()?;
    if args.takes("samples") {
        args.integer()?;
    }
    args.end()?;
    on_key(key, KeyAct::Size)
}

/// Answers `COMMAND GETKEYS` and `GETKEYSANDFLAGS`. It finds the keys by fully parsing the given command.
fn command_getkeys(args: &mut Args<'_>, with_flags: bool) -> Parse {
    const NONE: ErrorMessage = ErrorMessage::Borrowed("ERR The command has no key arguments");
    let args = &args.rest();
    let command = named(&args[0]).ok_or("ERR Invalid command specified")?;
    // Check this before parsing, because `COMMAND GETKEYS` could otherwise recurse thousands of levels deep.
    if matches!(command.group, "connection" | "server" | "pubsub") && command.name != "memory" {
        return Err(NONE);
    }
    if !has_arity(command.arity, args) {
        return Err("ERR Invalid number of arguments specified for command".into());
    }
    let request = super::request(args, 0).map_err(|_| "ERR Invalid arguments specified for command")?;
    let uses = key_uses(whole_name(args), &request);
    if uses.is_empty() && !matches!(request, Request::Script { .. }) {
        return Err(NONE);
    }
    let entries = uses.into_iter().map(|(key, flags)| {
        let (key, flags) = (Value::Text(key.clone()), flags.split(' ').map(|flag| Value::Word(flag.into())));
        if with_flags { Value::Array(vec![key, Value::Set(flags.collect())]) } else { key }
    });
    Ok(Request::Known(Value::Array(entries.collect())))
}
