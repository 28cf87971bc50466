//! Defines and parses the sorted set commands.

use dkc_kv::decimal::parse_float;
use dkc_kv::operation::Combination::{Difference, Intersection, Union};
use dkc_kv::operation::SortedSetAct::*;
use dkc_kv::operation::{
    AddHow, Aggregate, Combination, CompoundAct, Condition, Merge, Operation, SortedSetAct, SortedSetRange,
};

use super::args::Args;
use super::ranges::{self, BoundKind, Form};
use super::row::*;
use super::{
    ErrorMessage, Parse, Request, SYNTAX, blocking_request, hashes, lists, on_key, operation, scans, score,
    sets,
};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("sorted-set", [
    row("bzmpop", -5, Writes, Logarithmic, Basic, movable(TAKE), ZSET | SLOW | BLOCKING, blocking_pop_first),
    row("bzpopmax", -3, Writes, Logarithmic, Basic, but_last(TAKE), ZSET | FAST | BLOCKING,
        |args| blocking_pop(args, true)),
    row("bzpopmin", -3, Writes, Logarithmic, Basic, but_last(TAKE), ZSET | FAST | BLOCKING,
        |args| blocking_pop(args, false)),
    row("zadd", -4, Grows, Logarithmic, Basic, one(UPDATE), ZSET | FAST,
        |args| on_key(args.next()?, add(args)?)),
    row("zcard", 2, Reads, Constant, Basic, one(INSPECT), ZSET | FAST, |args| on_key(args.next()?, Length)),
    row("zcount", 4, Reads, Logarithmic, Basic, one(READ), ZSET | FAST,
        |args| on_key(args.next()?, Count { which: ranges::scores(args, false)? })),
    row("zdiff", -3, Reads, Linear, Basic, movable(READ), ZSET | SLOW, |args| merge_request(args, Difference)),
    row("zdiffstore", -4, Grows, Linear, Basic, one_and(REPLACE, READ), ZSET | SLOW,
        |args| merge_into(args, Difference)),
    row("zincrby", 4, Grows, Logarithmic, Basic, one(READ_UPDATE), ZSET | FAST,
        |args| on_key(args.next()?, IncrementBy { by: score(args.float()?), member: args.next()? })),
    row("zinter", -3, Reads, SmallestInput, Basic, movable(READ), ZSET | SLOW,
        |args| merge_request(args, Intersection)),
    row("zintercard", -3, Reads, SmallestInput, Basic, movable(READ), ZSET | SLOW, intersection_length),
    row("zinterstore", -4, Grows, SmallestInput, Basic, one_and(REPLACE, READ), ZSET | SLOW,
        |args| merge_into(args, Intersection)),
    row("zlexcount", 4, Reads, Logarithmic, Basic, one(READ), ZSET | FAST,
        |args| on_key(args.next()?, Count { which: ranges::lex(args, false)? })),
    row("zmpop", -4, Writes, Logarithmic, Basic, movable(TAKE), ZSET | SLOW,
        |args| pop_first(args).map(Request::Operation)),
    row("zmscore", -3, Reads, PerItem, Basic, one(READ), ZSET | FAST,
        |args| on_key(args.next()?, Scores { members: args.rest() })),
    row("zpopmax", -2, Writes, Logarithmic, Basic, one(TAKE), ZSET | FAST, |args| pop(args, true)),
    row("zpopmin", -2, Writes, Logarithmic, Basic, one(TAKE), ZSET | FAST, |args| pop(args, false)),
    row("zrandmember", -2, Reads, PerItem, Basic, one(READ), ZSET | SLOW, random),
    row("zrange", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW, |args| range(args, Form::General)),
    row("zrangebylex", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW,
        |args| range(args, Form::Ascending(BoundKind::Lex))),
    row("zrangebyscore", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW,
        |args| range(args, Form::Ascending(BoundKind::Score))),
    row("zrangestore", -5, Grows, Logarithmic, Basic, two(REPLACE, READ), ZSET | SLOW, range_into),
    row("zrank", -3, Reads, Logarithmic, Scripts, one(READ), ZSET | FAST, |args| rank(args, false)),
    row("zrem", -3, Writes, Logarithmic, Basic, one(DELETE), ZSET | FAST,
        |args| on_key(args.next()?, Remove { members: args.rest() })),
    row("zremrangebylex", 4, Writes, Logarithmic, Basic, one(DELETE), ZSET | SLOW,
        |args| on_key(args.next()?, RemoveRange { which: ranges::lex(args, false)? })),
    row("zremrangebyrank", 4, Writes, Logarithmic, Basic, one(DELETE), ZSET | SLOW,
        |args| on_key(args.next()?, RemoveRange { which: SortedSetRange::Ranks(args.span()?) })),
    row("zremrangebyscore", 4, Writes, Logarithmic, Basic, one(DELETE), ZSET | SLOW,
        |args| on_key(args.next()?, RemoveRange { which: ranges::scores(args, false)? })),
    row("zrevrange", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW,
        |args| range(args, Form::Descending(BoundKind::Rank))),
    row("zrevrangebylex", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW,
        |args| range(args, Form::Descending(BoundKind::Lex))),
    row("zrevrangebyscore", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW,
        |args| range(args, Form::Descending(BoundKind::Score))),
    row("zrevrank", -3, Reads, Logarithmic, Scripts, one(READ), ZSET | FAST, |args| rank(args, true)),
    row("zscan", -3, Reads, Constant, Basic, one(READ), ZSET | SLOW,
        |args| scans::of_collection(args, true, |after, count| Scan { after, count })),
    row("zscore", 3, Reads, Constant, Basic, one(READ), ZSET | FAST,
        |args| on_key(args.next()?, Score { member: args.next()? })),
    row("zunion", -3, Reads, Linear, Basic, movable(READ), ZSET | SLOW, |args| merge_request(args, Union)),
    row("zunionstore", -4, Grows, Linear, Basic, one_and(REPLACE, READ), ZSET | SLOW,
        |args| merge_into(args, Union)),
]);

fn add(args: &mut Args<'_>) -> Result<SortedSetAct, ErrorMessage> {
    let mut how = AddHow::default();
    let (mut nx, mut xx) = (false, false);
    loop {
        let all = [
            ("nx", &mut nx),
            ("xx", &mut xx),
            ("gt", &mut how.only_greater),
            ("lt", &mut how.only_less),
            ("ch", &mut how.counts_changed),
            ("incr", &mut how.increments),
        ];
        let Some(flag) = args.takes_choice(all) else { break };
        *flag = true;
    }
    if args.left() == 0 || !args.left().is_multiple_of(2) {
        return Err(SYNTAX);
    }
    if nx && xx {
        return Err("ERR XX and NX options at the same time are not compatible".into());
    }
    if nx && (how.only_greater || how.only_less) || how.only_greater && how.only_less {
        return Err("ERR GT, LT, and/or NX options at the same time are not compatible".into());
    }
    if how.increments && args.left() > 2 {
        return Err("ERR INCR option supports a single increment-element pair".into());
    }
    how.condition = if nx { Some(Condition::Absent) } else { xx.then_some(Condition::Present) };
    let mut elements = Vec::new();
    while args.left() > 0 {
        elements.push((score(args.float()?), args.next()?));
    }
    Ok(Add { how, elements })
}

fn random(args: &mut Args<'_>) -> Parse {
    let (key, (count, with_scores)) = (args.next()?, hashes::drawn(args, "withscores")?);
    on_key(key, Random { count, with_scores, seed: args.seed })
}

fn range(args: &mut Args<'_>, form: Form) -> Parse {
    let key = args.next()?;
    let ranges::Range { selection: which, is_reverse, part, with_scores } = ranges::range(args, form)?;
    on_key(key, Range { which: Box::new(which), is_reverse, part, with_scores })
}

fn range_into(args: &mut Args<'_>) -> Parse {
    let (key, source) = (args.next()?, args.next()?);
    let ranges::Range { selection: which, is_reverse, part, .. } = ranges::range(args, Form::Stored)?;
    on_key(key, RangeInto { source, which: Box::new(which), is_reverse, part })
}

fn merge_request(args: &mut Args<'_>, combination: Combination) -> Parse {
    let (merge, with_scores) = merge(args, combination, true)?;
    on_key(merge.sources[0].clone(), Merged { merge, with_scores })
}

fn merge_into(args: &mut Args<'_>, combination: Combination) -> Parse {
    on_key(args.next()?, MergeInto { merge: merge(args, combination, false)?.0 })
}

fn merge(
    args: &mut Args<'_>,
    combination: Combination,
    may_have_scores: bool,
) -> Result<(Merge, bool), ErrorMessage> {
    let count = args.integer()?;
    if count < 1 {
        return Err(format!("ERR at least 1 input key is needed for '{}' command", args.name).into());
    }
    args.at -= 1;
    let sources = args.counted_keys()?;
    let (mut weights, mut aggregate, mut with_scores) = (Vec::new(), Aggregate::Sum, false);
    let is_difference = combination == Difference;
    while args.left() > 0 {
        if !is_difference && args.left() > sources.len() && args.takes("weights") {
            for _ in &sources {
                let weight = parse_float(&args.next()?).ok_or("ERR weight value is not a float")?;
                weights.push(score(weight));
            }
        } else if !is_difference && args.left() >= 2 && args.takes("aggregate") {
            let all = [("sum", Aggregate::Sum), ("min", Aggregate::Min), ("max", Aggregate::Max)];
            aggregate = args.takes_choice(all).ok_or(SYNTAX)?;
        } else if may_have_scores && args.takes("withscores") {
            with_scores = true;
        } else {
            return Err(SYNTAX);
        }
    }
    Ok((Merge { combination, sources, weights, aggregate }, with_scores))
}

fn intersection_length(args: &mut Args<'_>) -> Parse {
    let mut keys = args.counted_keys()?;
    on_key(keys.remove(0), IntersectionLength { others: keys, limit: sets::limit(args)? })
}

fn pop(args: &mut Args<'_>, is_highest: bool) -> Parse {
    let key = args.next()?;
    if args.left() > 1 {
        return Err(SYNTAX);
    }
    let count = if args.left() > 0 { Some(args.positive()?) } else { None };
    on_key(key, Pop { is_highest, count })
}

fn blocking_pop(args: &mut Args<'_>, is_highest: bool) -> Parse {
    let (key, others, timeout_ms) = lists::keys_and_timeout(args)?;
    blocking_request(operation(key, PopOne { others, is_highest }), timeout_ms)
}

fn blocking_pop_first(args: &mut Args<'_>) -> Parse {
    let timeout_ms = lists::timeout_ms(args)?;
    blocking_request(pop_first(args)?, timeout_ms)
}

fn pop_first(args: &mut Args<'_>) -> Result<Operation, ErrorMessage> {
    let mut keys = args.counted_keys()?;
    let is_highest = args.takes("max");
    if !is_highest && !args.takes("min") {
        return Err(SYNTAX);
    }
    let count = lists::count(args)?;
    let key = keys.remove(0);
    Ok(operation(key, PopFirst { others: keys, is_highest, count }))
}

fn rank(args: &mut Args<'_>, is_reverse: bool) -> Parse {
    let (key, member) = (args.next()?, args.next()?);
    match args.left() {
        0 => on_key(key, Rank { member, is_reverse }),
        1 if args.takes("withscore") => on_key(key, CompoundAct::RankWithScore { member, is_reverse }),
        1 => Err(SYNTAX),
        _ => Err(super::arity_error(args.name)),
    }
}
