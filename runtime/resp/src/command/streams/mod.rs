//! Defines and parses the stream commands.

mod groups;
mod ids;

use dkc_kv::operation::stream::{GroupAct, IdRange, NewEntry, NewId, StreamId, Trim, TrimStrategy};
use dkc_kv::operation::{Act, CompoundAct, EntryDeletion, References, StreamAct, StreamStart};

use super::args::Args;
use super::row::*;
use super::subcommands::{bad_syntax, help};
use super::{ErrorMessage, Parse, SYNTAX, arity_error, blocking_request, on_key, operation};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("stream", [
    row("xack", -4, Writes, PerItem, Scripts, one(UPDATE), STREAM | FAST,
        |args| on_group(args, |args| all_ids(args).map(GroupAct::Acknowledge))),
    row("xackdel", -6, Writes, PerItem, ConditionalDeletes, one("RW update delete"), STREAM | FAST, |args| {
        let (key, group, (references, ids)) = (args.next()?, args.next()?, deletion(args)?);
        on_key(key, EntryDeletion { group: Some(group), references, ids })
    }),
    row("xadd", -5, Grows, PerItem, Scripts, one(UPDATE), STREAM | FAST,
        |args| on_key(args.next()?, add(args)?)),
    row("xautoclaim", -6, Writes, Constant, Scripts, one(DELETE), STREAM | FAST,
        |args| on_group(args, groups::claim_from)),
    row("xclaim", -6, Writes, Logarithmic, Scripts, one(UPDATE), STREAM | FAST,
        |args| on_group(args, groups::claim)),
    row("xdel", -3, Writes, PerItem, Scripts, one(DELETE), STREAM | FAST,
        |args| on_key(args.next()?, StreamAct::Delete(all_ids(args)?))),
    row("xdelex", -5, Writes, PerItem, ConditionalDeletes, one(DELETE), STREAM | FAST,
        |args| {
        let (key, (references, ids)) = (args.next()?, deletion(args)?);
        on_key(key, EntryDeletion { group: None, references, ids })
    }),
    container("xgroup", second(UPDATE), XGROUP),
    container("xinfo", second(READ), XINFO),
    row("xlen", 2, Reads, Constant, Scripts, one(INSPECT), STREAM | FAST,
        |args| on_key(args.next()?, StreamAct::Length)),
    row("xpending", -3, ReadsViaLog, PerItem, Scripts, one(READ), STREAM | SLOW, pending),
    row("xrange", -4, Reads, PerItem, Scripts, one(READ), STREAM | SLOW,
        |args| on_key(args.next()?, range(args, false)?)),
    row("xread", -4, Reads, PerItem, Scripts, movable(READ), STREAM | SLOW | BLOCKING,
        |args| read(args, false)),
    row("xreadgroup", -7, Writes, PerItem, Scripts, movable(READ), STREAM | SLOW | BLOCKING,
        |args| read(args, true)),
    row("xrevrange", -4, Reads, PerItem, Scripts, one(READ), STREAM | SLOW,
        |args| on_key(args.next()?, range(args, true)?)),
    row("xsetid", -3, Writes, Constant, Scripts, one(UPDATE), STREAM | FAST,
        |args| on_key(args.next()?, set_id(args)?)),
    row("xtrim", -4, Writes, PerItem, Scripts, one(DELETE), STREAM | SLOW,
        |args| on_key(args.next()?, trim(args)?)),
]);

#[rustfmt::skip]
const XGROUP: &[Subcommand] = &[
    subcommand(
        row("xgroup|create", -5, Grows, Constant, Scripts, second(INSERT), STREAM | SLOW,
            |args| on_group(args, |args| groups::set_id(args, true))),
        &["CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <n>]", "    Make a consumer group."],
    ),
    subcommand(
        row("xgroup|createconsumer", 5, Grows, Constant, Scripts, second(INSERT), STREAM | SLOW,
            |args| on_group(args, |args| args.next().map(GroupAct::CreateConsumer))),
        &["CREATECONSUMER <key> <group> <consumer>", "    Add a consumer."],
    ),
    subcommand(
        row("xgroup|delconsumer", 5, Writes, Constant, Scripts, second(DELETE), STREAM | SLOW,
            |args| on_group(args, |args| args.next().map(GroupAct::DeleteConsumer))),
        &["DELCONSUMER <key> <group> <consumer>", "    Remove a consumer."],
    ),
    subcommand(
        row("xgroup|destroy", 4, Writes, Linear, Scripts, second(DELETE), STREAM | SLOW,
            |args| on_group(args, |_| Ok(GroupAct::Destroy))),
        &["DESTROY <key> <group>", "    Remove a group."],
    ),
    subcommand(
        row("xgroup|setid", -5, Writes, Constant, Scripts, second(UPDATE), STREAM | SLOW,
            |args| on_group(args, |args| groups::set_id(args, false))),
        &["SETID <key> <group> <id|$> [ENTRIESREAD <n>]", "    Set how far a group has read."],
    ),
    help("xgroup|help", STREAM | SLOW),
];

#[rustfmt::skip]
const XINFO: &[Subcommand] = &[
    subcommand(
        row("xinfo|consumers", 4, ReadsViaLog, Constant, Scripts, second(READ), STREAM | SLOW,
            |args| on_group(args, |_| Ok(GroupAct::Consumers))),
        &["CONSUMERS <key> <group>", "    List the consumers of a group."],
    ),
    subcommand(
        row("xinfo|groups", 3, Reads, Constant, Scripts, second(READ), STREAM | SLOW,
            |args| on_key(args.next()?, StreamAct::Groups)),
        &["GROUPS <key>", "    List the groups of a stream."],
    ),
    subcommand(
        row("xinfo|stream", -3, Reads, Constant, Scripts, second(READ), STREAM | SLOW,
            |args| on_key(args.next()?, info(args)?)),
        &["STREAM <key> [FULL [COUNT <count>]]", "    Describe a stream."],
    ),
    help("xinfo|help", STREAM | SLOW),
];

/// The default `LIMIT` of approximate trimming (`~`), as in Redis.
const TRIM_LIMIT_DEFAULT: u64 = 10_000;
const REFERENCES: [(&str, References); 3] =
    [("keepref", References::Keep), ("delref", References::Delete), ("acked", References::Wait)];
/// The default `COUNT` of `XINFO STREAM FULL`.
const FULL_COUNT_DEFAULT: u64 = 10;

/// Parses a command whose first arguments are a key and a consumer group. `act` parses the other arguments.
fn on_group(args: &mut Args<'_>, act: fn(&mut Args<'_>) -> Result<GroupAct, ErrorMessage>) -> Parse {
    on_key(args.next()?, StreamAct::Group { group: args.next()?, act: act(args)? })
}

fn pending(args: &mut Args<'_>) -> Parse {
    match args.left() {
        2 => on_key(args.next()?, StreamAct::PendingSummary { group: args.next()? }),
        _ => on_group(args, groups::pending),
    }
}

/// Consumes the next word if it is `name` and a value follows it.
fn take_option(args: &mut Args<'_>, name: &str) -> bool {
    args.left() > 1 && args.takes(name)
}

fn parse_unsigned(args: &mut Args<'_>, if_negative: &'static str) -> Result<u64, ErrorMessage> {
    u64::try_from(args.integer()?).map_err(|_| if_negative.into())
}

fn zero_is_all(count: u64) -> u64 {
    if count == 0 { u64::MAX } else { count }
}

fn all_ids(args: &mut Args<'_>) -> Result<Vec<StreamId>, ErrorMessage> {
    args.rest().iter().map(|word| ids::exact(word)).collect()
}

/// Parses `[KEEPREF | DELREF | ACKED] IDS count id…`, whose two parts may come in any order.
fn deletion(args: &mut Args<'_>) -> Result<(References, Vec<StreamId>), ErrorMessage> {
    let (mut references, mut words) = (None, None);
    while args.left() > 0 {
        if references.is_none()
            && let Some(choice) = args.takes_choice(REFERENCES)
        {
            references = Some(choice);
        } else if take_option(args, "ids") {
            let count = args.integer().ok().filter(|count| *count > 0);
            let count = count.ok_or("ERR Number of IDs must be a positive integer")?;
            if count as u64 > args.left() as u64 {
                return Err("ERR The `numids` parameter must match the number of arguments".into());
            }
            words = Some((0..count).map(|_| args.next()).collect::<Result<Vec<_>, _>>()?);
        } else {
            return Err(SYNTAX);
        }
    }
    let ids = words.ok_or(SYNTAX)?.iter().map(|word| ids::exact(word)).collect::<Result<_, _>>()?;
    Ok((references.unwrap_or(References::Keep), ids))
}

/// The options of `XADD` and `XTRIM`.
struct TrimOptions {
    trim: Option<Trim>,
    references: References,
    /// `NOMKSTREAM`
    only_if_present: bool,
}

fn parse_trim_options(args: &mut Args<'_>, is_add: bool) -> Result<TrimOptions, ErrorMessage> {
    let mut references = None;
    let (mut keep, mut is_rough, mut limit, mut only_if_present) = (None, false, None, false);
    loop {
        let is_length = take_option(args, "maxlen");
        if is_length || take_option(args, "minid") {
            if keep.is_some() {
                return Err(
                    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible".into()
                );
            }
            is_rough = !take_option(args, "=") && take_option(args, "~");
            keep = Some(if is_length {
                TrimStrategy::Newest(parse_unsigned(args, "ERR The MAXLEN argument must be >= 0.")?)
            } else {
                TrimStrategy::From(ids::exact(&args.next()?)?)
            });
        } else if take_option(args, "limit") {
            limit = Some(zero_is_all(parse_unsigned(args, "ERR The LIMIT argument must be >= 0.")?));
        } else if is_add && args.takes("nomkstream") {
            only_if_present = true;
        } else if references.is_none()
            && let Some(choice) = args.takes_choice(REFERENCES)
        {
            references = Some(choice);
        } else {
            break;
        }
    }
    if !is_add {
        args.end()?;
    }
    if limit.is_some() && !is_rough {
        let missing = if keep.is_none() { "specifying a trimming strategy" } else { "the special ~ option" };
        return Err(format!("ERR syntax error, LIMIT cannot be used without {missing}").into());
    }
    let limit = is_rough.then(|| limit.unwrap_or(TRIM_LIMIT_DEFAULT));
    let (trim, references) = (keep.map(|keep| Trim { keep, limit }), references.unwrap_or(References::Keep));
    Ok(TrimOptions { trim, references, only_if_present })
}

fn trim(args: &mut Args<'_>) -> Result<Act, ErrorMessage> {
    let TrimOptions { trim, references, .. } = parse_trim_options(args, false)?;
    Ok(match (trim.ok_or(SYNTAX)?, references) {
        (trim, References::Keep) => StreamAct::Trim(trim).into(),
        (trim, references) => CompoundAct::TrimReferenced { entry: None, trim, references }.into(),
    })
}

fn add(args: &mut Args<'_>) -> Result<Act, ErrorMessage> {
    let TrimOptions { trim, references, only_if_present } = parse_trim_options(args, true)?;
    let id = ids::new(&args.next().map_err(|_| arity_error("xadd"))?)?;
    let fields = args.rest();
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(arity_error("xadd"));
    }
    if id == NewId::Exact(StreamId::MIN) {
        return Err("ERR The ID specified in XADD must be greater than 0-0".into());
    }
    Ok(match trim.filter(|_| references != References::Keep) {
        None => StreamAct::Add { id, fields, trim, only_if_present }.into(),
        Some(trim) => {
            let entry = Some(NewEntry { id, fields, only_if_present });
            CompoundAct::TrimReferenced { entry, trim, references }.into()
        }
    })
}

fn range(args: &mut Args<'_>, is_reversed: bool) -> Result<StreamAct, ErrorMessage> {
    let (one, other) = (args.next()?, args.next()?);
    let (start, end) = if is_reversed { (other, one) } else { (one, other) };
    let mut range = IdRange { start: ids::start(&start)?, end: ids::end(&end)?, count: u64::MAX };
    while take_option(args, "count") {
        range.count = args.integer()?.max(0) as u64;
    }
    args.end()?;
    Ok(StreamAct::Range { range, is_reversed })
}

fn set_id(args: &mut Args<'_>) -> Result<StreamAct, ErrorMessage> {
    let (last, mut added, mut deleted_max) = (ids::exact(&args.next()?)?, None, StreamId::MIN);
    while args.left() > 0 {
        if take_option(args, "entriesadded") {
            added = Some(parse_unsigned(args, "ERR entries_added must be positive")?);
        } else if take_option(args, "maxdeletedid") {
            deleted_max = ids::exact(&args.next()?)?;
        } else {
            return Err(SYNTAX);
        }
    }
    if last < deleted_max {
        return Err("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id".into());
    }
    Ok(StreamAct::SetId { last, added, deleted_max })
}

fn info(args: &mut Args<'_>) -> Result<StreamAct, ErrorMessage> {
    let mut full = args.takes("full").then_some(FULL_COUNT_DEFAULT);
    if full.is_some() && take_option(args, "count") {
        full = u64::try_from(args.integer()?).ok().map(zero_is_all).or(full);
    }
    args.end().map_err(|_| bad_syntax(args))?;
    Ok(StreamAct::Info { full })
}

fn read(args: &mut Args<'_>, in_group: bool) -> Parse {
    let (mut count, mut block_ms, mut reader, mut needs_ack) = (u64::MAX, None, None, true);
    while !take_option(args, "streams") {
        if take_option(args, "count") {
            count = zero_is_all(args.integer()?.max(0) as u64);
        } else if take_option(args, "block") {
            let ms = args.integer().map_err(|_| "ERR timeout is not an integer or out of range")?;
            block_ms = Some(u64::try_from(ms).map_err(|_| "ERR timeout is negative")?);
        } else if in_group && take_option(args, "group") {
            reader = Some(Box::new((args.next()?, args.next()?)));
        } else if in_group && args.takes("noack") {
            needs_ack = false;
        } else {
            return Err(SYNTAX);
        }
    }
    let mut others = args.rest();
    if others.len() % 2 == 1 {
        return Err(
            "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."
                .into(),
        );
    }
    if in_group && reader.is_none() {
        return Err("ERR Missing GROUP option for XREADGROUP".into());
    }
    let starts = others.split_off(others.len() / 2).into_iter().map(|word| match (&word[..], in_group) {
        (b"$", false) | (b">", true) => Ok(StreamStart::After(None)),
        (b"+", false) => Ok(StreamStart::LastEntry),
        (b"$", true) => {
            Err("ERR The $ ID is meaningless in the context of XREADGROUP: use > or an ID".into())
        }
        (b">", false) => Err("ERR The > ID can be specified only when calling XREADGROUP".into()),
        (word, _) => ids::exact(word).map(|id| StreamStart::After(Some(id))),
    });
    let starts = starts.collect::<Result<Vec<_>, ErrorMessage>>()?;
    let (key, after) = (others.remove(0), starts.iter().map(|start| start.waits_after()).collect());
    let act: Act = match reader {
        Some(reader) => StreamAct::ReadGroup { others, after, count, reader, needs_ack }.into(),
        None if starts.contains(&StreamStart::LastEntry) => {
            CompoundAct::ReadStreams { others, starts, count }.into()
        }
        None => StreamAct::Read { others, after, count }.into(),
    };
    match block_ms {
        Some(ms) => blocking_request(operation(key, act), (ms > 0).then_some(ms)),
        None => on_key(key, act),
    }
}
