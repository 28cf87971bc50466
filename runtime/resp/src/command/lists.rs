//! Defines and parses the list commands.

use bytes::Bytes;
use dkc_kv::decimal::parse_float;
use dkc_kv::number::parse_exact;
use dkc_kv::operation::End::{Left, Right};
use dkc_kv::operation::{End, ListAct, Operation};

use super::args::Words;
use super::row::*;
use super::{NOT_AN_INTEGER, Parse, Refused, Request, SYNTAX, blocking, on, operation, wrong_number};

#[rustfmt::skip]
pub const ROWS: &[CommandInfo] = &group("list", [
    row("blmove", 6, Writes, Constant, Basic, two(TAKE, INSERT), LIST | SLOW | BLOCKING,
        |words| blocking(move_element(words)?, timeout_ms(words)?)),
    row("blmpop", -5, Writes, PerItem, Basic, movable(TAKE), LIST | SLOW | BLOCKING, blocking_pop_first),
    row("blpop", -3, Writes, PerItem, Basic, but_last(TAKE), LIST | SLOW | BLOCKING,
        |words| blocking_pop(words, Left)),
    row("brpop", -3, Writes, PerItem, Basic, but_last(TAKE), LIST | SLOW | BLOCKING,
        |words| blocking_pop(words, Right)),
    row("brpoplpush", 4, Writes, Constant, Basic, two(TAKE, INSERT), LIST | SLOW | BLOCKING,
        |words| blocking(move_right_to_left(words)?, timeout_ms(words)?)),
    row("lindex", 3, Reads, Distance, Basic, one(READ), LIST | SLOW,
        |words| on(words.next()?, ListAct::Index { index: words.integer()? })),
    row("linsert", 5, Grows, Distance, Basic, one(INSERT), LIST | SLOW, insert),
    row("llen", 2, Reads, Constant, Basic, one(INSPECT), LIST | FAST,
        |words| on(words.next()?, ListAct::Length)),
    row("lmove", 5, Writes, Constant, Basic, two(TAKE, INSERT), LIST | SLOW,
        |words| move_element(words).map(Request::Operation)),
    row("lmpop", -4, Writes, PerItem, Basic, movable(TAKE), LIST | SLOW,
        |words| pop_first(words).map(Request::Operation)),
    row("lpop", -2, Writes, PerItem, Basic, one(TAKE), LIST | FAST, |words| pop(words, Left)),
    row("lpos", -3, Reads, Distance, Basic, one(READ), LIST | SLOW,
        |words| on(words.next()?, position(words)?)),
    row("lpush", -3, Grows, PerItem, Basic, one(INSERT), LIST | FAST, |words| push(words, Left, false)),
    row("lpushx", -3, Grows, PerItem, Basic, one(INSERT), LIST | FAST, |words| push(words, Left, true)),
    row("lrange", 4, Reads, Distance, Basic, one(READ), LIST | SLOW,
        |words| on(words.next()?, ListAct::Range { span: words.span()? })),
    row("lrem", 4, Writes, Distance, Basic, one(DELETE), LIST | SLOW,
        |words| on(words.next()?, ListAct::Remove { count: words.integer()?, element: words.next()? })),
    row("lset", 4, Grows, Distance, Basic, one(UPDATE), LIST | SLOW,
        |words| on(words.next()?, ListAct::Set { index: words.integer()?, element: words.next()? })),
    row("ltrim", 4, Writes, PerItem, Basic, one(DELETE), LIST | SLOW,
        |words| on(words.next()?, ListAct::Trim { span: words.span()? })),
    row("rpop", -2, Writes, PerItem, Basic, one(TAKE), LIST | FAST, |words| pop(words, Right)),
    row("rpoplpush", 3, Writes, Constant, Basic, two(TAKE, INSERT), LIST | SLOW,
        |words| move_right_to_left(words).map(Request::Operation)),
    row("rpush", -3, Grows, PerItem, Basic, one(INSERT), LIST | FAST, |words| push(words, Right, false)),
    row("rpushx", -3, Grows, PerItem, Basic, one(INSERT), LIST | FAST, |words| push(words, Right, true)),
]);

fn push(words: &mut Words<'_>, end: End, only_if_present: bool) -> Parse {
    on(words.next()?, ListAct::Push { end, elements: words.rest(), only_if_present })
}

fn pop(words: &mut Words<'_>, end: End) -> Parse {
    let key = words.next()?;
    if words.left() > 1 {
        return Err(wrong_number(words.name));
    }
    let count = if words.left() > 0 { Some(words.positive()?) } else { None };
    on(key, ListAct::Pop { end, count })
}

fn insert(words: &mut Words<'_>) -> Parse {
    let (key, is_before) = (words.next()?, words.takes("before"));
    if !is_before && !words.takes("after") {
        return Err(SYNTAX);
    }
    on(key, ListAct::Insert { is_before, pivot: words.next()?, element: words.next()? })
}

fn move_element(words: &mut Words<'_>) -> Result<Operation, Refused> {
    let (from, to) = (words.next()?, words.next()?);
    Ok(operation(from, ListAct::Move { to, from_end: end(words)?, to_end: end(words)? }))
}

fn move_right_to_left(words: &mut Words<'_>) -> Result<Operation, Refused> {
    Ok(operation(words.next()?, ListAct::Move { to: words.next()?, from_end: Right, to_end: Left }))
}

fn end(words: &mut Words<'_>) -> Result<End, Refused> {
    if words.takes("left") {
        return Ok(Left);
    }
    if words.takes("right") { Ok(Right) } else { Err(SYNTAX) }
}

fn position(words: &mut Words<'_>) -> Result<ListAct, Refused> {
    let element = words.next()?;
    let (mut rank, mut count, mut look_at_max) = (1, None, 0);
    while words.left() > 0 {
        let option = ["rank", "count", "maxlen"].into_iter().find(|word| words.takes(word)).ok_or(SYNTAX)?;
        if words.left() == 0 {
            return Err(SYNTAX);
        }
        let number = parse_exact(&words.next()?).ok_or(NOT_AN_INTEGER)?;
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
pub fn timeout_ms(words: &mut Words<'_>) -> Result<Option<u64>, Refused> {
    let seconds = parse_float(&words.next()?).ok_or("ERR timeout is not a float or out of range")?;
    if seconds < 0.0 {
        return Err("ERR timeout is negative".into());
    }
    if seconds > (i64::MAX / 1000) as f64 {
        return Err("ERR timeout is out of range".into());
    }
    Ok((seconds > 0.0).then_some((seconds * 1000.0).ceil() as u64))
}

/// Parses the first key, the other keys and the timeout that follows them.
pub fn keys_and_timeout(words: &mut Words<'_>) -> Result<(Bytes, Vec<Bytes>, Option<u64>), Refused> {
    let key = words.next()?;
    let others = (1..words.left()).map(|_| words.next()).collect::<Result<_, _>>()?;
    Ok((key, others, timeout_ms(words)?))
}

fn blocking_pop(words: &mut Words<'_>, end: End) -> Parse {
    let (key, others, timeout_ms) = keys_and_timeout(words)?;
    blocking(operation(key, ListAct::PopOne { others, end }), timeout_ms)
}

fn blocking_pop_first(words: &mut Words<'_>) -> Parse {
    let timeout_ms = timeout_ms(words)?;
    blocking(pop_first(words)?, timeout_ms)
}

fn pop_first(words: &mut Words<'_>) -> Result<Operation, Refused> {
    let mut keys = words.counted_keys()?;
    let end = end(words)?;
    let count = count(words)?;
    let key = keys.remove(0);
    Ok(operation(key, ListAct::PopFirst { others: keys, end, count }))
}

/// Parses an optional `COUNT n` at the end of the command. The default is 1.
pub fn count(words: &mut Words<'_>) -> Result<u64, Refused> {
    let mut count = 1;
    if words.left() > 0 {
        if !words.takes("count") || words.left() != 1 {
            return Err(SYNTAX);
        }
        let number = parse_exact(&words.next()?).filter(|count| *count > 0);
        count = number.ok_or("ERR count should be greater than 0")? as u64;
    }
    Ok(count)
}
