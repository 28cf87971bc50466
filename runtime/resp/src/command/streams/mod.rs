//! Defines and parses the stream commands.

mod groups;
mod ids;

use dkc_kv::operation::StreamAct;
use dkc_kv::operation::stream::{GroupAct, IdRange, NewId, StreamId, Trim, TrimStrategy};
use dkc_kv::operation::{Act, CompoundAct, StreamStart};

use super::args::Words;
use super::row::*;
use super::subcommands::{bad_syntax, help};
use super::{Parse, Refused, SYNTAX, blocking, on, operation, wrong_number};

#[rustfmt::skip]
pub const ROWS: &[CommandInfo] = &group("stream", [
    row("xack", -4, Writes, PerItem, Scripts, one(UPDATE), STREAM | FAST,
        |words| on_group(words, |words| all_ids(words).map(GroupAct::Acknowledge))),
    row("xadd", -5, Grows, PerItem, Scripts, one(UPDATE), STREAM | FAST,
        |words| on(words.next()?, add(words)?)),
    row("xautoclaim", -6, Writes, Constant, Scripts, one(DELETE), STREAM | FAST,
        |words| on_group(words, groups::claim_from)),
    row("xclaim", -6, Writes, Logarithmic, Scripts, one(UPDATE), STREAM | FAST,
        |words| on_group(words, groups::claim)),
    row("xdel", -3, Writes, PerItem, Scripts, one(DELETE), STREAM | FAST,
        |words| on(words.next()?, StreamAct::Delete(all_ids(words)?))),
    container("xgroup", second(UPDATE), XGROUP),
    container("xinfo", second(READ), XINFO),
    row("xlen", 2, Reads, Constant, Scripts, one(INSPECT), STREAM | FAST,
        |words| on(words.next()?, StreamAct::Length)),
    row("xpending", -3, ReadsViaLog, PerItem, Scripts, one(READ), STREAM | SLOW, pending),
    row("xrange", -4, Reads, PerItem, Scripts, one(READ), STREAM | SLOW,
        |words| on(words.next()?, range(words, false)?)),
    row("xread", -4, Reads, PerItem, Scripts, movable(READ), STREAM | SLOW | BLOCKING,
        |words| read(words, false)),
    row("xreadgroup", -7, Writes, PerItem, Scripts, movable(READ), STREAM | SLOW | BLOCKING,
        |words| read(words, true)),
    row("xrevrange", -4, Reads, PerItem, Scripts, one(READ), STREAM | SLOW,
        |words| on(words.next()?, range(words, true)?)),
    row("xsetid", -3, Writes, Constant, Scripts, one(UPDATE), STREAM | FAST,
        |words| on(words.next()?, set_id(words)?)),
    row("xtrim", -4, Writes, PerItem, Scripts, one(DELETE), STREAM | SLOW,
        |words| on(words.next()?, StreamAct::Trim(options(words, false)?.0.ok_or(SYNTAX)?))),
]);

#[rustfmt::skip]
const XGROUP: &[Subcommand] = &[
    subcommand(
        row("xgroup|create", -5, Grows, Constant, Scripts, second(INSERT), STREAM | SLOW,
            |words| on_group(words, |words| groups::set_id(words, true))),
        &["CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <n>]", "    Make a consumer group."],
    ),
    subcommand(
        row("xgroup|createconsumer", 5, Grows, Constant, Scripts, second(INSERT), STREAM | SLOW,
            |words| on_group(words, |words| words.next().map(GroupAct::CreateConsumer))),
        &["CREATECONSUMER <key> <group> <consumer>", "    Add a consumer."],
    ),
    subcommand(
        row("xgroup|delconsumer", 5, Writes, Constant, Scripts, second(DELETE), STREAM | SLOW,
            |words| on_group(words, |words| words.next().map(GroupAct::DeleteConsumer))),
        &["DELCONSUMER <key> <group> <consumer>", "    Remove a consumer."],
    ),
    subcommand(
        row("xgroup|destroy", 4, Writes, Linear, Scripts, second(DELETE), STREAM | SLOW,
            |words| on_group(words, |_| Ok(GroupAct::Destroy))),
        &["DESTROY <key> <group>", "    Remove a group."],
    ),
    subcommand(
        row("xgroup|setid", -5, Writes, Constant, Scripts, second(UPDATE), STREAM | SLOW,
            |words| on_group(words, |words| groups::set_id(words, false))),
        &["SETID <key> <group> <id|$> [ENTRIESREAD <n>]", "    Set how far a group has read."],
    ),
    help("xgroup|help", STREAM | SLOW),
];

#[rustfmt::skip]
const XINFO: &[Subcommand] = &[
    subcommand(
        row("xinfo|consumers", 4, ReadsViaLog, Constant, Scripts, second(READ), STREAM | SLOW,
            |words| on_group(words, |_| Ok(GroupAct::Consumers))),
        &["CONSUMERS <key> <group>", "    List the consumers of a group."],
    ),
    subcommand(
        row("xinfo|groups", 3, Reads, Constant, Scripts, second(READ), STREAM | SLOW,
            |words| on(words.next()?, StreamAct::Groups)),
        &["GROUPS <key>", "    List the groups of a stream."],
    ),
    subcommand(
        row("xinfo|stream", -3, Reads, Constant, Scripts, second(READ), STREAM | SLOW,
            |words| on(words.next()?, info(words)?)),
        &["STREAM <key> [FULL [COUNT <count>]]", "    Describe a stream."],
    ),
    help("xinfo|help", STREAM | SLOW),
];

/// The default `LIMIT` of approximate trimming (`~`), as in Redis.
const TRIM_LIMIT_DEFAULT: u64 = 10_000;
/// The default `COUNT` of `XINFO STREAM FULL`.
const FULL_COUNT_DEFAULT: u64 = 10;

/// Parses a command whose first arguments are a key and a consumer group. `act` parses the other arguments.
fn on_group(words: &mut Words<'_>, act: fn(&mut Words<'_>) -> Result<GroupAct, Refused>) -> Parse {
    on(words.next()?, StreamAct::Group { group: words.next()?, act: act(words)? })
}

fn pending(words: &mut Words<'_>) -> Parse {
    match words.left() {
        2 => on(words.next()?, StreamAct::PendingSummary { group: words.next()? }),
        _ => on_group(words, groups::pending),
    }
}

/// Consumes the next word if it is `name` and a value follows it.
fn option(words: &mut Words<'_>, name: &str) -> bool {
    words.left() > 1 && words.takes(name)
}

fn unsigned(words: &mut Words<'_>, if_negative: &'static str) -> Result<u64, Refused> {
    u64::try_from(words.integer()?).map_err(|_| if_negative.into())
}

fn zero_is_all(count: u64) -> u64 {
    if count == 0 { u64::MAX } else { count }
}

fn all_ids(words: &mut Words<'_>) -> Result<Vec<StreamId>, Refused> {
    words.rest().iter().map(|word| ids::exact(word)).collect()
}

/// Parses the options of `XADD` and `XTRIM`. Returns the trimming options and whether `NOMKSTREAM` was given.
fn options(words: &mut Words<'_>, is_add: bool) -> Result<(Option<Trim>, bool), Refused> {
    let (mut keep, mut is_rough, mut limit, mut only_if_present) = (None, false, None, false);
    loop {
        let is_length = option(words, "maxlen");
        if is_length || option(words, "minid") {
            if keep.is_some() {
                return Err(
                    "ERR syntax error, MAXLEN and MINID options at the same time are not compatible".into()
                );
            }
            is_rough = !option(words, "=") && option(words, "~");
            keep = Some(if is_length {
                TrimStrategy::Newest(unsigned(words, "ERR The MAXLEN argument must be >= 0.")?)
            } else {
                TrimStrategy::From(ids::exact(&words.next()?)?)
            });
        } else if option(words, "limit") {
            limit = Some(zero_is_all(unsigned(words, "ERR The LIMIT argument must be >= 0.")?));
        } else if is_add && words.takes("nomkstream") {
            only_if_present = true;
        } else {
            break;
        }
    }
    if !is_add {
        words.end()?;
    }
    if limit.is_some() && !is_rough {
        let missing = if keep.is_none() { "specifying a trimming strategy" } else { "the special ~ option" };
        return Err(format!("ERR syntax error, LIMIT cannot be used without {missing}").into());
    }
    let limit = is_rough.then(|| limit.unwrap_or(TRIM_LIMIT_DEFAULT));
    Ok((keep.map(|keep| Trim { keep, limit }), only_if_present))
}

fn add(words: &mut Words<'_>) -> Result<StreamAct, Refused> {
    let (trim, only_if_present) = options(words, true)?;
    let id = ids::new(&words.next().map_err(|_| wrong_number("xadd"))?)?;
    let fields = words.rest();
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(wrong_number("xadd"));
    }
    if id == NewId::Exact(StreamId::MIN) {
        return Err("ERR The ID specified in XADD must be greater than 0-0".into());
    }
    Ok(StreamAct::Add { id, fields, trim, only_if_present })
}

fn range(words: &mut Words<'_>, is_reversed: bool) -> Result<StreamAct, Refused> {
    let (one, other) = (words.next()?, words.next()?);
    let (start, end) = if is_reversed { (other, one) } else { (one, other) };
    let mut range = IdRange { start: ids::start(&start)?, end: ids::end(&end)?, count: u64::MAX };
    while option(words, "count") {
        range.count = words.integer()?.max(0) as u64;
    }
    words.end()?;
    Ok(StreamAct::Range { range, is_reversed })
}

fn set_id(words: &mut Words<'_>) -> Result<StreamAct, Refused> {
    let (last, mut added, mut deleted_max) = (ids::exact(&words.next()?)?, None, StreamId::MIN);
    while words.left() > 0 {
        if option(words, "entriesadded") {
            added = Some(unsigned(words, "ERR entries_added must be positive")?);
        } else if option(words, "maxdeletedid") {
            deleted_max = ids::exact(&words.next()?)?;
        } else {
            return Err(SYNTAX);
        }
    }
    if last < deleted_max {
        return Err("ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id".into());
    }
    Ok(StreamAct::SetId { last, added, deleted_max })
}

fn info(words: &mut Words<'_>) -> Result<StreamAct, Refused> {
    let mut full = words.takes("full").then_some(FULL_COUNT_DEFAULT);
    if full.is_some() && option(words, "count") {
        full = u64::try_from(words.integer()?).ok().map(zero_is_all).or(full);
    }
    words.end().map_err(|_| bad_syntax(words))?;
    Ok(StreamAct::Info { full })
}

fn read(words: &mut Words<'_>, in_group: bool) -> Parse {
    let (mut count, mut block_ms, mut reader, mut needs_ack) = (u64::MAX, None, None, true);
    while !option(words, "streams") {
        if option(words, "count") {
            count = zero_is_all(words.integer()?.max(0) as u64);
        } else if option(words, "block") {
            let ms = words.integer().map_err(|_| "ERR timeout is not an integer or out of range")?;
            block_ms = Some(u64::try_from(ms).map_err(|_| "ERR timeout is negative")?);
        } else if in_group && option(words, "group") {
            reader = Some(Box::new((words.next()?, words.next()?)));
        } else if in_group && words.takes("noack") {
            needs_ack = false;
        } else {
            return Err(SYNTAX);
        }
    }
    let mut others = words.rest();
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
    let starts = starts.collect::<Result<Vec<_>, Refused>>()?;
    let (key, after) = (others.remove(0), starts.iter().map(|start| start.waits_after()).collect());
    let act: Act = match reader {
        Some(reader) => StreamAct::ReadGroup { others, after, count, reader, needs_ack }.into(),
        None if starts.contains(&StreamStart::LastEntry) => {
            CompoundAct::ReadStreams { others, starts, count }.into()
        }
        None => StreamAct::Read { others, after, count }.into(),
    };
    match block_ms {
        Some(ms) => blocking(operation(key, act), (ms > 0).then_some(ms)),
        None => on(key, act),
    }
}
