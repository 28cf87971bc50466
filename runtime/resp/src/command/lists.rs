//! Defines and parses the list commands.

use bytes::Bytes;
use dkc_kv::decimal::parse_float;
use dkc_kv::number::parse_exact;
use dkc_kv::operation::End::{Left, Right};
use dkc_kv::operation::{End, ListAct, Operation};

use super::args::Args;
use super::row::*;
use super::{
    ErrorMessage, NOT_AN_INTEGER, Parse, Request, SYNTAX, arity_error, blocking_request, on_key, operation,
};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("list", [
    row("blmove", 6, Writes, Constant, Basic, two(TAKE, INSERT), LIST | SLOW | BLOCKING,
        |args| blocking_request(move_element(args)?, timeout_ms(args)?)),
    row("blmpop", -5, Writes, PerItem, Basic, movable(TAKE), LIST | SLOW | BLOCKING, blocking_pop_first),
    row("blpop", -3, Writes, PerItem, Basic, but_last(TAKE), LIST | SLOW | BLOCKING,
        |args| blocking_pop(args, Left)),
    row("brpop", -3, Writes, PerItem, Basic, but_last(TAKE), LIST | SLOW | BLOCKING,
        |args| blocking_pop(args, Right)),
    row("brpoplpush", 4, Writes, Constant, Basic, two(TAKE, INSERT), LIST | SLOW | BLOCKING,
        |args| blocking_request(move_right_to_left(args)?, timeout_ms(args)?)),
    row("lindex", 3, Reads, Distance, Basic, one(READ), LIST | SLOW,
        |args| on_key(args.next()?, ListAct::Index { index: args.integer()? })),
    row("linsert", 5, Grows, Distance, Basic, one(INSERT), LIST | SLOW, insert),
    row("llen", 2, Reads, Constant, Basic, one(INSPECT), LIST | FAST,
        |args| on_key(args.next()?, ListAct::Length)),
    row("lmove", 5, Writes, Constant, Basic, two(TAKE, INSERT), LIST | SLOW,
        |args| move_element(args).map(Request::Operation)),
    row("lmpop", -4, Writes, PerItem, Basic, movable(TAKE), LIST | SLOW,
        |args| pop_first(args).map(Request::Operation)),
    row("lpop", -2, Writes, PerItem, Basic, one(TAKE), LIST | FAST, |args| pop(args, Left)),
    row("lpos", -3, Reads, Distance, Basic, one(READ), LIST | SLOW,
        |args| on_key(args.next()?, position(args)?)),
    row("lpush", -3, Grows, PerItem, Basic, one(INSERT), LIST | FAST, |args| push(args, Left, false)),
    row("lpushx", -3, Grows, PerItem, Basic, one(INSERT), LIST | FAST, |args| push(args, Left, true)),
    row("lrange", 4, Reads, Distance, Basic, one(READ), LIST | SLOW,
        |args| on_key(args.next()?, ListAct::Range { span: args.span()? })),
    row("lrem", 4, Writes, Distance, Basic, one(DELETE), LIST | SLOW,
        |args| on_key(args.next()?, ListAct::Remove { count: args.integer()?, element: args.next()? })),
    row("lset", 4, Grows, Distance, Basic, one(UPDATE), LIST | SLOW,
        |args| on_key(args.next()?, ListAct::Set { index: args.integer()?, element: args.next()? })),
    row("ltrim", 4, Writes, PerItem, Basic, one(DELETE), LIST | SLOW,
        |args| on_key(args.next()?, ListAct::Trim { span: args.span()? })),
    row("rpop", -2, Writes, PerItem, Basic, one(TAKE), LIST | FAST, |args| pop(args, Right)),
    row("rpoplpush", 3, Writes, Constant, Basic, two(TAKE, INSERT), LIST | SLOW,
        |args| move_right_to_left(args).map(Request::Operation)),
    row("rpush", -3, Grows, PerItem, Basic, one(INSERT), LIST | FAST, |args| push(args, Right, false)),
    row("rpushx", -3, Grows, PerItem, Basic, one(INSERT), LIST | FAST, |args| push(args, Right, true)),
]);

fn push(args: &mut Args<'_>, end: End, only_if_present: bool) -> Parse {
    on_key(args.next()?, ListAct::Push { end, elements: args.rest(), only_if_present })
}

fn pop(args: &mut Args<'_>, end: End) -> Parse {
    let key = args.next()?;
    if args.left() > 1 {
        return Err(arity_error(args.name));
    }
    let count = if args.left() > 0 { Some(args.positive()?) } else { None };
    on_key(key, ListAct::Pop { end, count })
}

fn insert(args: &mut Args<'_>) -> Parse {
    let (key, is_before) = (args.next()?, args.takes("before"));
    if !is_before && !args.takes("after") {
        return Err(SYNTAX);
    }
    on_key(key, ListAct::Insert { is_before, pivot: args.next()?, element: args.next()? })
}

fn move_element(args: &mut Args<'_>) -> Result<Operation, ErrorMessage> {
    let (from, to) = (args.next()?, args.next()?);
    Ok(operation(from, ListAct::Move { to, from_end: end(args)?, to_end: end(args)? }))
}

fn move_right_to_left(args: &mut Args<'_>) -> Result<Operation, ErrorMessage> {
    Ok(operation(args.next()?, ListAct::Move { to: args.next()?, from_end: Right, to_end: Left }))
}

fn end(args: &mut Args<'_>) -> Result<End, ErrorMessage> {
    if args.takes("left") {
        return Ok(Left);
    }
    if args.takes("right") { Ok(Right) } else { Err(SYNTAX) }
}

fn position(args: &mut Args<'_>) -> Result<ListAct, ErrorMessage> {
    let element = args.next()?;
    let (mut rank, mut count, mut look_at_max) = (1, None, 0);
    while args.left() > 0 {
        let option = args.takes_any(&["rank", "count", "maxlen"]).ok_or(SYNTAX)?;
        if args.left() == 0 {
            return Err(SYNTAX);
        }
        let number = parse_exact(&args.next()?).ok_or(NOT_AN_INTEGER)?;
        match (option, u64::try_from(number)) {
            ("rank", _) if number == 0 => {
                return Err(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... \
                    or use negative to start from the end of the list"
                        .into(),
                );
            }
            ("rank", _) => rank = number,
            ("count", Ok(number)) => count = Some(number),
            ("count", Err(_)) => return Err("ERR COUNT can't be negative".into()),
            (_, Ok(number)) => look_at_max = number,
            (_, Err(_)) => return Err("ERR MAXLEN can't be negative".into()),
        }
    }
    Ok(ListAct::Position { element, rank, count, look_at_max })
}

/// Parses a timeout in seconds into milliseconds. 0 means no timeout and gives `None`.
pub(crate) fn timeout_ms(args: &mut Args<'_>) -> Result<Option<u64>, ErrorMessage> {
    let seconds = parse_float(&args.next()?).ok_or("ERR timeout is not a float or out of range")?;
    if seconds < 0.0 {
        return Err("ERR timeout is negative".into());
    }
    if seconds > (i64::MAX / 1000) as f64 {
        return Err("ERR timeout is out of range".into());
    }
    Ok((seconds > 0.0).then_some((seconds * 1000.0).ceil() as u64))
}

/// Parses the first key, the other keys and the timeout that follows them.
pub(crate) fn keys_and_timeout(
    args: &mut Args<'_>,
) -> Result<(Bytes, Vec<Bytes>, Option<u64>), ErrorMessage> {
    let key = args.next()?;
    let others = (1..args.left()).map(|_| args.next()).collect::<Result<_, _>>()?;
    Ok((key, others, timeout_ms(args)?))
}

fn blocking_pop(args: &mut Args<'_>, end: End) -> Parse {
    let (key, others, timeout_ms) = keys_and_timeout(args)?;
    blocking_request(operation(key, ListAct::PopOne { others, end }), timeout_ms)
}

fn blocking_pop_first(args: &mut Args<'_>) -> Parse {
    let timeout_ms = timeout_ms(args)?;
    blocking_request(pop_first(args)?, timeout_ms)
}

fn pop_first(args: &mut Args<'_>) -> Result<Operation, ErrorMessage> {
    let mut keys = args.counted_keys()?;
    let end = end(args)?;
    let count = count(args)?;
    let key = keys.remove(0);
    Ok(operation(key, ListAct::PopFirst { others: keys, end, count }))
}

/// Parses an optional `COUNT n` at the end of the command. The default is 1.
pub(crate) fn count(args: &mut Args<'_>) -> Result<u64, ErrorMessage> {
    let mut count = 1;
    if args.left() > 0 {
        if !args.takes("count") || args.left() != 1 {
            return Err(SYNTAX);
        }
        let number = parse_exact(&args.next()?).filter(|count| *count > 0);
        count = number.ok_or("ERR count should be greater than 0")? as u64;
    }
    Ok(count)
}
