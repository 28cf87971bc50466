//! Defines and parses the commands that work on keys of any type.

use dkc_kv::model::ValuePart;
use dkc_kv::number::parse_exact;
use dkc_kv::operation::{Act, CompoundAct, ExpireCondition, KeyAct, Sort};
use dkc_kv::{Expiry, RESTORE_MAX_BYTES, Value, rdb};

use super::args::{Args, MILLISECONDS, SECONDS};
use super::databases::move_or_copy;
use super::row::*;
use super::subcommands::help;
use super::{ErrorMessage, NOT_AN_INTEGER, Parse, Request, SYNTAX, on_key, scans};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("generic", [
    row("copy", -3, Grows, Linear, Basic, two(READ, REPLACE), KEYSPACE | SLOW,
        |args| move_or_copy(args, false)),
    row("del", -2, Writes, Linear, Basic, all(REMOVE, REMOVE), KEYSPACE | SLOW, delete),
    row("dump", 2, Reads, Linear, Basic, one(READ), KEYSPACE | SLOW, |args| on_key(args.next()?, KeyAct::Dump)),
    row("exists", -2, Reads, PerItem, Basic, all(INSPECT, INSPECT), KEYSPACE | FAST, exists),
    row("expire", -3, Writes, Constant, Basic, one(UPDATE), KEYSPACE | FAST,
        |args| expire(args, SECONDS, false)),
    row("expireat", -3, Writes, Constant, Basic, one(UPDATE), KEYSPACE | FAST,
        |args| expire(args, SECONDS, true)),
    row("expiretime", 2, Reads, Constant, Basic, one(READ), KEYSPACE | FAST,
        |args| on_key(args.next()?, KeyAct::ExpiresAt { in_seconds: true })),
    row("keys", 2, Reads, Linear, Settings, NO_KEYS, KEYSPACE | SLOW | DANGEROUS,
        |args| Ok(Request::Keys { pattern: args.next()? })),
    row("move", 3, Writes, Linear, Basic, one(UPDATE), KEYSPACE | FAST, |args| move_or_copy(args, true)),
    container("object", second(INSPECT), OBJECT),
    row("persist", 2, Writes, Constant, Basic, one(UPDATE), KEYSPACE | FAST,
        |args| on_key(args.next()?, KeyAct::Persist)),
    row("pexpire", -3, Writes, Constant, Basic, one(UPDATE), KEYSPACE | FAST,
        |args| expire(args, MILLISECONDS, false)),
    row("pexpireat", -3, Writes, Constant, Basic, one(UPDATE), KEYSPACE | FAST,
        |args| expire(args, MILLISECONDS, true)),
    row("pexpiretime", 2, Reads, Constant, Basic, one(READ), KEYSPACE | FAST,
        |args| on_key(args.next()?, KeyAct::ExpiresAt { in_seconds: false })),
    row("pttl", 2, Reads, Constant, Basic, one(READ), KEYSPACE | FAST,
        |args| on_key(args.next()?, KeyAct::Remaining { in_seconds: false })),
    row("randomkey", 1, Reads, Constant, Settings, NO_KEYS, KEYSPACE | SLOW, |_| Ok(Request::RandomKey)),
    row("rename", 3, Writes, Constant, Basic, two(TAKE, REPLACE), KEYSPACE | SLOW,
        |args| rename(args, false)),
    row("renamenx", 3, Writes, Constant, Basic, two(TAKE, CREATE), KEYSPACE | FAST,
        |args| rename(args, true)),
    row("restore", -4, Grows, PerItem, Settings, one(REPLACE), KEYSPACE | SLOW | DANGEROUS,
        |args| on_key(args.next()?, restore(args)?)),
    row("scan", -2, Reads, Constant, Settings, NO_KEYS, KEYSPACE | SLOW, scans::of_keys),
    row("sort", -2, Grows, Linear, Settings, one_and(READ, REPLACE), SET | ZSET | LIST | SLOW | DANGEROUS,
        |args| sort(args, true)),
    row("sort_ro", -2, Reads, Linear, Settings, one(READ), SET | ZSET | LIST | SLOW | DANGEROUS,
        |args| sort(args, false)),
    row("touch", -2, Reads, PerItem, Basic, all(INSPECT, INSPECT), KEYSPACE | FAST, exists),
    row("ttl", 2, Reads, Constant, Basic, one(READ), KEYSPACE | FAST,
        |args| on_key(args.next()?, KeyAct::Remaining { in_seconds: true })),
    row("type", 2, Reads, Constant, Basic, one(INSPECT), KEYSPACE | FAST,
        |args| on_key(args.next()?, KeyAct::Type)),
    row("unlink", -2, Writes, PerItem, Basic, all(REMOVE, REMOVE), KEYSPACE | FAST, delete),
]);

const NO_IDLE_TIME: &str = "ERR idle time not tracked: dkc does not record when a key was last read";
const NO_FREQUENCY: &str =
    "ERR access frequency not tracked: to find the hot keys of all slaves, run dkc top";

#[rustfmt::skip]
const OBJECT: &[Subcommand] = &[
    subcommand(
        row("object|encoding", 3, Reads, Constant, Basic, second(INSPECT), KEYSPACE | SLOW,
            |args| on_key(args.next()?, KeyAct::Encoding)),
        &[
            "ENCODING <key>",
            "    Return the kind of internal representation used in order to store the value",
            "    associated with a <key>.",
        ],
    ),
    subcommand(
        row("object|freq", 3, Reads, Constant, Basic, second(INSPECT), KEYSPACE | SLOW,
            |_| Ok(Request::Known(Value::error(NO_FREQUENCY)))),
        &[
            "FREQ <key>",
            "    Return an error, because dkc does not count the accesses of each key.",
        ],
    ),
    subcommand(
        row("object|idletime", 3, Reads, Constant, Basic, second(INSPECT), KEYSPACE | SLOW,
            |_| Ok(Request::Known(Value::error(NO_IDLE_TIME)))),
        &[
            "IDLETIME <key>",
            "    Return an error, because dkc does not record when a key was last read.",
        ],
    ),
    subcommand(
        row("object|refcount", 3, Reads, Constant, Basic, second(INSPECT), KEYSPACE | SLOW,
            |args| on_key(args.next()?, KeyAct::References)),
        &[
            "REFCOUNT <key>",
            "    Return the number of references of the value associated with the specified",
            "    <key>.",
        ],
    ),
    help("object|help", KEYSPACE | SLOW),
];

fn delete(args: &mut Args<'_>) -> Parse {
    on_key(args.next()?, KeyAct::Delete { others: args.rest() })
}

fn exists(args: &mut Args<'_>) -> Parse {
    on_key(args.next()?, KeyAct::Exists { others: args.rest() })
}

fn rename(args: &mut Args<'_>, only_if_absent: bool) -> Parse {
    on_key(args.next()?, KeyAct::Rename { to: args.next()?, only_if_absent })
}

fn expire(args: &mut Args<'_>, unit_ms: i64, is_absolute: bool) -> Parse {
    let (key, number) = (args.next()?, args.next()?);
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    while args.left() > 0 {
        let all = [("nx", &mut nx), ("xx", &mut xx), ("gt", &mut gt), ("lt", &mut lt)];
        let Some(flag) = args.takes_choice(all) else {
            return Err(format!("ERR Unsupported option {}", String::from_utf8_lossy(&args.next()?)).into());
        };
        *flag = true;
    }
    if nx && (xx || gt || lt) {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if gt && lt {
        return Err("ERR GT and LT options at the same time are not compatible".into());
    }
    let all = [number];
    let mut number = Args { name: args.name, all: &all, at: 0, seed: 0 };
    let expiry: Expiry = number.any_expiry(unit_ms, is_absolute)?;
    let all = [
        (nx, ExpireCondition::Never),
        (gt, ExpireCondition::Later),
        (lt && xx, ExpireCondition::SoonerIfExpires),
        (lt, ExpireCondition::Sooner),
        (xx, ExpireCondition::Expires),
    ];
    let condition = all.into_iter().find(|(is, _)| *is).map(|(_, condition)| condition);
    on_key(key, KeyAct::Expire { expiry, condition })
}

/// Parses `RESTORE`. `IDLETIME` and `FREQ` are validated and then ignored, because dkc does not store them.
fn restore(args: &mut Args<'_>) -> Result<Act, ErrorMessage> {
    let (time, payload) = (args.next()?, args.next()?);
    let (mut replaces, mut is_absolute) = (false, false);
    while args.left() > 0 {
        if args.takes("replace") {
            replaces = true;
        } else if args.takes("absttl") {
            is_absolute = true;
        } else if args.left() > 1 && args.takes("idletime") {
            if args.integer()? < 0 {
                return Err("ERR Invalid IDLETIME value, must be >= 0".into());
            }
        } else if args.left() > 1 && args.takes("freq") {
            if !(0..=255).contains(&args.integer()?) {
                return Err("ERR Invalid FREQ value, must be >= 0 and <= 255".into());
            }
        } else {
            return Err(SYNTAX);
        }
    }
    let ms = parse_exact(&time).ok_or(NOT_AN_INTEGER)?;
    let ms = u64::try_from(ms).map_err(|_| "ERR Invalid TTL value, must be >= 0")?;
    let expiry = match (ms, is_absolute) {
        (0, _) => Expiry::Never,
        (ms, true) => Expiry::At(ms),
        (ms, false) => Expiry::After(ms),
    };
    match rdb::file::decode_dump_bounded(&payload) {
        Ok(Some(ValuePart { content, field_expiries })) if !field_expiries.is_empty() => {
            Ok(CompoundAct::RestoreExpiringHash { content, field_expiries, expiry, replaces }.into())
        }
        Ok(Some(ValuePart { content, .. })) => Ok(KeyAct::Restore { content, expiry, replaces }.into()),
        Ok(None) => Err(format!(
            "TOOLARGE the payload of RESTORE expands to more than {RESTORE_MAX_BYTES} bytes or {} \
             strings and numbers",
            rdb::RESTORE_ITEMS_MAX
        )
        .into()),
        Err(reason) if replaces => Err(reason.to_string().into()),
        Err(reason) => Ok(KeyAct::BadRestore(reason.to_string()).into()),
    }
}

fn sort(args: &mut Args<'_>, may_store: bool) -> Parse {
    let (key, mut sort) = (args.next()?, Sort::default());
    while let Ok(option) = args.next() {
        match &option.to_ascii_lowercase()[..] {
            order @ (b"asc" | b"desc") => sort.is_descending = order == b"desc",
            b"alpha" => sort.by_bytes = true,
            b"by" => sort.by = Some(args.next()?),
            b"get" => sort.gets.push(args.next()?),
            b"store" if may_store => sort.into = Some(args.next()?),
            b"limit" if args.left() > 1 => {
                (sort.offset, sort.count) = (args.integer()?.max(0) as u64, args.integer()?.try_into().ok())
            }
            _ => return Err(SYNTAX),
        }
    }
    on_key(key, Act::Sort(Box::new(sort)))
}
