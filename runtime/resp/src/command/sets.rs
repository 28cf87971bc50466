//! Defines and parses the set commands.

use dkc_kv::number::parse_exact;
use dkc_kv::operation::Combination;
use dkc_kv::operation::Combination::{Difference, Intersection, Union};
use dkc_kv::operation::SetAct::*;

use super::args::Words;
use super::row::*;
use super::{Parse, Refused, SYNTAX, hashes, on, scans};

#[rustfmt::skip]
pub const ROWS: &[CommandInfo] = &group("set", [
    row("sadd", -3, Grows, PerItem, Basic, one(INSERT), SET | FAST,
        |words| on(words.next()?, Add { members: words.rest() })),
    row("scard", 2, Reads, Constant, Basic, one(INSPECT), SET | FAST, |words| on(words.next()?, Length)),
    row("sdiff", -2, Reads, Linear, Basic, all(READ, READ), SET | SLOW, |words| combine(words, Difference)),
    row("sdiffstore", -3, Grows, Linear, Basic, all(REPLACE, READ), SET | SLOW,
        |words| store(words, Difference)),
    row("sinter", -2, Reads, SmallestInput, Basic, all(READ, READ), SET | SLOW,
        |words| combine(words, Intersection)),
    row("sintercard", -3, Reads, SmallestInput, Basic, movable(READ), SET | SLOW, intersection_length),
    row("sinterstore", -3, Grows, SmallestInput, Basic, all(REPLACE, READ), SET | SLOW,
        |words| store(words, Intersection)),
    row("sismember", 3, Reads, Constant, Basic, one(INSPECT), SET | FAST,
        |words| on(words.next()?, Contains { member: words.next()? })),
    row("smembers", 2, Reads, Linear, Basic, one(READ), SET | SLOW, |words| on(words.next()?, Members)),
    row("smismember", -3, Reads, PerItem, Basic, one(READ), SET | FAST,
        |words| on(words.next()?, ContainsMany { members: words.rest() })),
    row("smove", 4, Writes, Constant, Basic, two(TAKE, INSERT), SET | FAST,
        |words| on(words.next()?, Move { to: words.next()?, member: words.next()? })),
    row("spop", -2, Writes, PerItem, Basic, one(TAKE), SET | FAST, pop),
    row("srandmember", -2, Reads, PerItem, Basic, one(READ), SET | SLOW, random),
    row("srem", -3, Writes, PerItem, Basic, one(DELETE), SET | FAST,
        |words| on(words.next()?, Remove { members: words.rest() })),
    row("sscan", -3, Reads, Constant, Basic, one(READ), SET | SLOW,
        |words| scans::of_collection(words, false, |after, count| Scan { after, count })),
    row("sunion", -2, Reads, Linear, Basic, all(READ, READ), SET | SLOW, |words| combine(words, Union)),
    row("sunionstore", -3, Grows, Linear, Basic, all(REPLACE, READ), SET | SLOW, |words| store(words, Union)),
]);

fn combine(words: &mut Words<'_>, combination: Combination) -> Parse {
    on(words.next()?, Combine { combination, others: words.rest() })
}

fn store(words: &mut Words<'_>, combination: Combination) -> Parse {
    on(words.next()?, CombineInto { combination, sources: words.rest() })
}

fn intersection_length(words: &mut Words<'_>) -> Parse {
    let mut keys = words.counted_keys()?;
    on(keys.remove(0), IntersectionLength { others: keys, limit: limit(words)? })
}

fn pop(words: &mut Words<'_>) -> Parse {
    let key = words.next()?;
    if words.left() > 1 {
        return Err(SYNTAX);
    }
    let count = if words.left() > 0 { Some(words.positive()?) } else { None };
    on(key, Pop { count, seed: words.seed })
}

fn random(words: &mut Words<'_>) -> Parse {
    let key = words.next()?;
    if words.left() > 1 {
        return Err(SYNTAX);
    }
    let (count, _) = hashes::drawn(words, "")?;
    on(key, Random { count, seed: words.seed })
}

/// Parses an optional `LIMIT n` at the end of the command. 0 means no limit.
pub fn limit(words: &mut Words<'_>) -> Result<u64, Refused> {
    if words.left() == 0 {
        return Ok(0);
    }
    if !words.takes("limit") || words.left() != 1 {
        return Err(SYNTAX);
    }
    let limit = parse_exact(&words.next()?).and_then(|limit| u64::try_from(limit).ok());
    limit.ok_or("ERR LIMIT can't be negative".into())
}
