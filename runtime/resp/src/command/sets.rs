//! Defines and parses the set commands.

use dkc_kv::number::parse_exact;
use dkc_kv::operation::Combination;
use dkc_kv::operation::Combination::{Difference, Intersection, Union};
use dkc_kv::operation::SetAct::*;

use super::args::Args;
use super::row::*;
use super::{ErrorMessage, Parse, SYNTAX, hashes, on_key, scans};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("set", [
    row("sadd", -3, Grows, PerItem, Basic, one(INSERT), SET | FAST,
        |args| on_key(args.next()?, Add { members: args.rest() })),
    row("scard", 2, Reads, Constant, Basic, one(INSPECT), SET | FAST, |args| on_key(args.next()?, Length)),
    row("sdiff", -2, Reads, Linear, Basic, all(READ, READ), SET | SLOW, |args| combine(args, Difference)),
    row("sdiffstore", -3, Grows, Linear, Basic, all(REPLACE, READ), SET | SLOW,
        |args| store(args, Difference)),
    row("sinter", -2, Reads, SmallestInput, Basic, all(READ, READ), SET | SLOW,
        |args| combine(args, Intersection)),
    row("sintercard", -3, Reads, SmallestInput, Basic, movable(READ), SET | SLOW, intersection_length),
    row("sinterstore", -3, Grows, SmallestInput, Basic, all(REPLACE, READ), SET | SLOW,
        |args| store(args, Intersection)),
    row("sismember", 3, Reads, Constant, Basic, one(INSPECT), SET | FAST,
        |args| on_key(args.next()?, Contains { member: args.next()? })),
    row("smembers", 2, Reads, Linear, Basic, one(READ), SET | SLOW, |args| on_key(args.next()?, Members)),
    row("smismember", -3, Reads, PerItem, Basic, one(READ), SET | FAST,
        |args| on_key(args.next()?, ContainsMany { members: args.rest() })),
    row("smove", 4, Writes, Constant, Basic, two(TAKE, INSERT), SET | FAST,
        |args| on_key(args.next()?, Move { to: args.next()?, member: args.next()? })),
    row("spop", -2, Writes, PerItem, Basic, one(TAKE), SET | FAST, pop),
    row("srandmember", -2, Reads, PerItem, Basic, one(READ), SET | SLOW, random),
    row("srem", -3, Writes, PerItem, Basic, one(DELETE), SET | FAST,
        |args| on_key(args.next()?, Remove { members: args.rest() })),
    row("sscan", -3, Reads, Constant, Basic, one(READ), SET | SLOW,
        |args| scans::of_collection(args, false, |after, count| Scan { after, count })),
    row("sunion", -2, Reads, Linear, Basic, all(READ, READ), SET | SLOW, |args| combine(args, Union)),
    row("sunionstore", -3, Grows, Linear, Basic, all(REPLACE, READ), SET | SLOW, |args| store(args, Union)),
]);

fn combine(args: &mut Args<'_>, combination: Combination) -> Parse {
    on_key(args.next()?, Combine { combination, others: args.rest() })
}

fn store(args: &mut Args<'_>, combination: Combination) -> Parse {
    on_key(args.next()?, CombineInto { combination, sources: args.rest() })
}

fn intersection_length(args: &mut Args<'_>) -> Parse {
    let mut keys = args.counted_keys()?;
    on_key(keys.remove(0), IntersectionLength { others: keys, limit: limit(args)? })
}

fn pop(args: &mut Args<'_>) -> Parse {
    let key = args.next()?;
    if args.left() > 1 {
        return Err(SYNTAX);
    }
    let count = if args.left() > 0 { Some(args.positive()?) } else { None };
    on_key(key, Pop { count, seed: args.seed })
}

fn random(args: &mut Args<'_>) -> Parse {
    let key = args.next()?;
    if args.left() > 1 {
        return Err(SYNTAX);
    }
    let (count, _) = hashes::drawn(args, "")?;
    on_key(key, Random { count, seed: args.seed })
}

/// Parses an optional `LIMIT n` at the end of the command. 0 means no limit.
pub(crate) fn limit(args: &mut Args<'_>) -> Result<u64, ErrorMessage> {
    if args.left() == 0 {
        return Ok(0);
    }
    if !args.takes("limit") || args.left() != 1 {
        return Err(SYNTAX);
    }
    let limit = parse_exact(&args.next()?).and_then(|limit| u64::try_from(limit).ok());
    limit.ok_or("ERR LIMIT can't be negative".into())
}
