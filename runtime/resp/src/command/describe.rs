//! Describes the command table in the replies to `COMMAND`, `COMMAND INFO`, `LIST` and `DOCS`. Cluster
//! clients find the keys of a command through these replies.

use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::glob::matches;

use super::row::{Access, CommandInfo, KeyFlags, READ, REPLACE};
use super::{COMMANDS, ErrorMessage, SYNTAX, find_whole, rows};

/// The commands that need neither a login nor a permission.
pub const ALWAYS_ALLOWED: [&str; 4] = ["auth", "hello", "quit", "reset"];

/// Where the search for a command's keys begins.
#[derive(Clone, Copy)]
enum BeginSearch {
    Index(i32),
    /// After a keyword, which is searched from this index on.
    Keyword(&'static str, i32),
    /// Only the command's parser can find the keys.
    Unknown,
}

/// How the keys are found from there.
#[derive(Clone, Copy)]
enum FindKeys {
    /// The keys reach up to `last`, which is relative to the beginning or, if negative, to the end. With a
    /// `limit` of 2, they are the first half of the remaining arguments.
    Range {
        last: i32,
        step: i32,
        limit: i32,
    },
    /// The number of keys comes first.
    Counted {
        step: i32,
    },
    Unknown,
}

const ONE_KEY: FindKeys = FindKeys::Range { last: 0, step: 1, limit: 0 };
const COUNTED_KEYS: FindKeys = FindKeys::Counted { step: 1 };

/// A key specification, as in Redis 7.0.
type KeySpec = (KeyFlags, BeginSearch, FindKeys);

fn key_specs(command: &CommandInfo) -> Vec<KeySpec> {
    use BeginSearch::{Index, Keyword};
    let (first, others) = command.key_flags;
    let streams = FindKeys::Range { last: -1, step: 1, limit: 2 };
    let stores = |from| {
        vec![
            (READ, Index(1), ONE_KEY),
            (REPLACE, Keyword("STORE", from), ONE_KEY),
            (REPLACE, Keyword("STOREDIST", from), ONE_KEY),
        ]
    };
    let unknown = |flags| (flags, BeginSearch::Unknown, FindKeys::Unknown);
    match command.name {
        "lmpop" | "zmpop" | "sintercard" | "zintercard" | "zdiff" | "zinter" | "zunion" => {
            vec![(first, Index(1), COUNTED_KEYS)]
        }
        "blmpop" | "bzmpop" | "eval" | "eval_ro" | "evalsha" | "evalsha_ro" | "fcall" | "fcall_ro" => {
            vec![(first, Index(2), COUNTED_KEYS)]
        }
        "zdiffstore" | "zinterstore" | "zunionstore" => {
            vec![(first, Index(1), ONE_KEY), (others, Index(2), COUNTED_KEYS)]
        }
        "msetex" => vec![(first, Index(1), FindKeys::Counted { step: 2 })],
        "xread" => vec![(first, Keyword("STREAMS", 1), streams)],
        "xreadgroup" => vec![(first, Keyword("STREAMS", 4), streams)],
        "georadius" => stores(6),
        "georadiusbymember" => stores(5),
        "geosearchstore" => vec![(REPLACE, Index(1), ONE_KEY), (READ, Index(2), ONE_KEY)],
        "sort" => vec![(READ, Index(1), ONE_KEY), unknown(READ), unknown(REPLACE)],
        "sort_ro" => vec![(READ, Index(1), ONE_KEY), unknown(READ)],
        "set" | "bitfield" => vec![("RW access update variable_flags", Index(1), ONE_KEY)],
        _ if !command.subcommands.is_empty() => Vec::new(),
        name => {
            let (at, last, step) = key_positions(command);
            let (first, others) = if is_sharded(name) { ("not_key", "not_key") } else { (first, others) };
            let from =
                |at: i32| FindKeys::Range { last: if last < 0 { last } else { last - at }, step, limit: 0 };
            match at {
                0 => Vec::new(),
                _ if last == at || first == others => vec![(first, Index(at), from(at))],
                _ => vec![(first, Index(at), ONE_KEY), (others, Index(at + 1), from(at + 1))],
            }
        }
    }
}

fn is_sharded(name: &str) -> bool {
    matches!(name, "spublish" | "ssubscribe" | "sunsubscribe")
}

/// Returns the positions of the first and the last key, and the step. Cluster clients route a sharded
/// channel like a key.
fn key_positions(command: &CommandInfo) -> (i32, i32, i32) {
    match command.name {
        "spublish" => (1, 1, 1),
        name if is_sharded(name) => (1, -1, 1),
        _ => command.keys,
    }
}

fn text(text: &'static str) -> Value {
    Value::Text(text.into())
}

fn word_set<W: Into<Bytes>>(all: impl Iterator<Item = W>) -> Value {
    Value::Set(all.map(|word| Value::Word(word.into())).collect())
}

fn describe_key_spec((flags, begin, find): KeySpec) -> Value {
    let number = |number: i32| Value::Integer(number.into());
    let typed = |kind, spec: Vec<_>| Value::fields([("type", text(kind)), ("spec", Value::fields(spec))]);
    let begin = match begin {
        BeginSearch::Index(index) => typed("index", vec![("index", number(index))]),
        BeginSearch::Keyword(word, from) => {
            typed("keyword", vec![("keyword", text(word)), ("startfrom", number(from))])
        }
        BeginSearch::Unknown => typed("unknown", Vec::new()),
    };
    let find = match find {
        FindKeys::Range { last, step, limit } => typed(
            "range",
            vec![("lastkey", number(last)), ("keystep", number(step)), ("limit", number(limit))],
        ),
        FindKeys::Counted { step } => typed(
            "keynum",
            vec![("keynumidx", number(0)), ("firstkey", number(1)), ("keystep", number(step))],
        ),
        FindKeys::Unknown => typed("unknown", Vec::new()),
    };
    Value::fields([("flags", word_set(flags.split(' '))), ("begin_search", begin), ("find_keys", find)])
}

fn flags(command: &CommandInfo, specs: &[KeySpec]) -> Value {
    let is_in = |category| command.categories().any(|own| own == category);
    let is_fixed =
        |(_, begin, find): &KeySpec| matches!((begin, find), (BeginSearch::Index(_), FindKeys::Range { .. }));
    let all = [
        ("write", is_in("write")),
        ("readonly", is_in("read") || command.access == Access::RunsReader),
        ("denyoom", command.access == Access::Grows),
        ("admin", is_in("admin")),
        ("pubsub", is_in("pubsub")),
        ("blocking", is_in("blocking")),
        ("fast", is_in("fast")),
        ("no_auth", ALWAYS_ALLOWED.contains(&command.name)),
        ("movablekeys", !specs.iter().all(is_fixed)),
    ];
    word_set(all.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag)))
}

fn describe(command: &CommandInfo) -> Value {
    let (specs, (first, last, step)) = (key_specs(command), key_positions(command));
    Value::Array(vec![
        text(command.name),
        Value::Integer(command.arity.into()),
        flags(command, &specs),
        Value::Integer(first.into()),
        Value::Integer(last.into()),
        Value::Integer(step.into()),
        word_set(command.categories().map(|category| format!("@{category}"))),
        // There are no tips, because they describe how to spread a command over several shards.
        Value::Set(Vec::new()),
        Value::Array(specs.into_iter().map(describe_key_spec).collect()),
        Value::Array(command.subcommands.iter().map(|subcommand| describe(&subcommand.command)).collect()),
    ])
}

fn find_by_name(name: &Bytes) -> Option<&'static CommandInfo> {
    find_whole(&std::str::from_utf8(name).ok()?.to_ascii_lowercase())
}

/// The most names in one `COMMAND INFO` or `DOCS`. A short name has a long description, so this limits the
/// size of the reply.
const NAMES_MAX: usize = 4096;

fn check_count(names: &[Bytes]) -> Result<(), ErrorMessage> {
    if names.len() <= NAMES_MAX {
        Ok(())
    } else {
        Err(format!("TOOLARGE name at most {NAMES_MAX} commands").into())
    }
}

/// Answers `COMMAND` and `COMMAND INFO`. Without names, it describes all commands.
pub fn command_info(names: &[Bytes]) -> Result<Value, ErrorMessage> {
    check_count(names)?;
    Ok(Value::Array(match names {
        [] => COMMANDS.iter().map(describe).collect(),
        names => names.iter().map(|name| find_by_name(name).map_or(Value::NilArray, describe)).collect(),
    }))
}

/// Answers `COMMAND DOCS`. It names the group of each command, but has no texts.
pub fn command_docs(names: &[Bytes]) -> Result<Value, ErrorMessage> {
    check_count(names)?;
    let all: Vec<&CommandInfo> = match names {
        [] => COMMANDS.iter().collect(),
        names => names.iter().filter_map(find_by_name).collect(),
    };
    let each = |command: &CommandInfo| {
        [text(command.name), Value::fields([("summary", text("")), ("group", text(command.group))])]
    };
    Ok(Value::Map(all.into_iter().flat_map(each).collect()))
}

/// Answers `COMMAND LIST`, given the arguments that follow its name.
pub fn command_list(arguments: &[Bytes]) -> Result<Value, ErrorMessage> {
    let lower: Vec<Vec<u8>> = arguments.iter().map(|word| word.to_ascii_lowercase()).collect();
    let (kind, wanted): (&[u8], &[u8]) = match &lower[..] {
        [] => (b"pattern", b"*"),
        [option, kind, wanted] if option == b"filterby" => (kind, wanted),
        _ => return Err(SYNTAX),
    };
    let is_wanted: &dyn Fn(&CommandInfo) -> bool = match kind {
        b"pattern" => &|command| matches(wanted, command.name.as_bytes()),
        b"aclcat" => &|command| command.categories().any(|category| category.as_bytes() == wanted),
        b"module" => &|_| false,
        _ => return Err(SYNTAX),
    };
    Ok(Value::Array(rows().filter(|command| is_wanted(command)).map(|command| text(command.name)).collect()))
}
