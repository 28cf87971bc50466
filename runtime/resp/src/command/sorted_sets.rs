//! Defines and parses the sorted set commands.

use dkc_kv::decimal::parse_float;
use dkc_kv::operation::Combination::{Difference, Intersection, Union};
use dkc_kv::operation::SortedSetAct::*;
use dkc_kv::operation::{
    AddHow, Aggregate, Combination, CompoundAct, Condition, Merge, Operation, SortedSetAct, SortedSetRange,
};

use super::args::Words;
use super::ranges::{self, BoundKind, Form};
use super::row::*;
use super::{Parse, Refused, Request, SYNTAX, blocking, hashes, lists, on, operation, scans, score, sets};

#[rustfmt::skip]
pub const ROWS: &[CommandInfo] = &group("sorted-set", [
    row("bzmpop", -5, Writes, Logarithmic, Basic, movable(TAKE), ZSET | SLOW | BLOCKING, blocking_pop_first),
    row("bzpopmax", -3, Writes, Logarithmic, Basic, but_last(TAKE), ZSET | FAST | BLOCKING,
        |words| blocking_pop(words, true)),
    row("bzpopmin", -3, Writes, Logarithmic, Basic, but_last(TAKE), ZSET | FAST | BLOCKING,
        |words| blocking_pop(words, false)),
    row("zadd", -4, Grows, Logarithmic, Basic, one(UPDATE), ZSET | FAST,
        |words| on(words.next()?, add(words)?)),
    row("zcard", 2, Reads, Constant, Basic, one(INSPECT), ZSET | FAST, |words| on(words.next()?, Length)),
    row("zcount", 4, Reads, Logarithmic, Basic, one(READ), ZSET | FAST,
        |words| on(words.next()?, Count { which: ranges::scores(words, false)? })),
    row("zdiff", -3, Reads, Linear, Basic, movable(READ), ZSET | SLOW, |words| merged(words, Difference)),
    row("zdiffstore", -4, Grows, Linear, Basic, one_and(REPLACE, READ), ZSET | SLOW,
        |words| merge_into(words, Difference)),
    row("zincrby", 4, Grows, Logarithmic, Basic, one(READ_UPDATE), ZSET | FAST,
        |words| on(words.next()?, IncrementBy { by: score(words.float()?), member: words.next()? })),
    row("zinter", -3, Reads, SmallestInput, Basic, movable(READ), ZSET | SLOW,
        |words| merged(words, Intersection)),
    row("zintercard", -3, Reads, SmallestInput, Basic, movable(READ), ZSET | SLOW, intersection_length),
    row("zinterstore", -4, Grows, SmallestInput, Basic, one_and(REPLACE, READ), ZSET | SLOW,
        |words| merge_into(words, Intersection)),
    row("zlexcount", 4, Reads, Logarithmic, Basic, one(READ), ZSET | FAST,
        |words| on(words.next()?, Count { which: ranges::lex(words, false)? })),
    row("zmpop", -4, Writes, Logarithmic, Basic, movable(TAKE), ZSET | SLOW,
        |words| pop_first(words).map(Request::Operation)),
    row("zmscore", -3, Reads, PerItem, Basic, one(READ), ZSET | FAST,
        |words| on(words.next()?, Scores { members: words.rest() })),
    row("zpopmax", -2, Writes, Logarithmic, Basic, one(TAKE), ZSET | FAST, |words| pop(words, true)),
    row("zpopmin", -2, Writes, Logarithmic, Basic, one(TAKE), ZSET | FAST, |words| pop(words, false)),
    row("zrandmember", -2, Reads, PerItem, Basic, one(READ), ZSET | SLOW, random),
    row("zrange", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW, |words| range(words, Form::General)),
    row("zrangebylex", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW,
        |words| range(words, Form::Up(BoundKind::Lex))),
    row("zrangebyscore", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW,
        |words| range(words, Form::Up(BoundKind::Score))),
    row("zrangestore", -5, Grows, Logarithmic, Basic, two(REPLACE, READ), ZSET | SLOW, range_into),
    row("zrank", -3, Reads, Logarithmic, Scripts, one(READ), ZSET | FAST, |words| rank(words, false)),
    row("zrem", -3, Writes, Logarithmic, Basic, one(DELETE), ZSET | FAST,
        |words| on(words.next()?, Remove { members: words.rest() })),
    row("zremrangebylex", 4, Writes, Logarithmic, Basic, one(DELETE), ZSET | SLOW,
        |words| on(words.next()?, RemoveRange { which: ranges::lex(words, false)? })),
    row("zremrangebyrank", 4, Writes, Logarithmic, Basic, one(DELETE), ZSET | SLOW,
        |words| on(words.next()?, RemoveRange { which: SortedSetRange::Ranks(words.span()?) })),
    row("zremrangebyscore", 4, Writes, Logarithmic, Basic, one(DELETE), ZSET | SLOW,
        |words| on(words.next()?, RemoveRange { which: ranges::scores(words, false)? })),
    row("zrevrange", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW,
        |words| range(words, Form::Down(BoundKind::Rank))),
    row("zrevrangebylex", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW,
        |words| range(words, Form::Down(BoundKind::Lex))),
    row("zrevrangebyscore", -4, Reads, Logarithmic, Basic, one(READ), ZSET | SLOW,
        |words| range(words, Form::Down(BoundKind::Score))),
    row("zrevrank", -3, Reads, Logarithmic, Scripts, one(READ), ZSET | FAST, |words| rank(words, true)),
    row("zscan", -3, Reads, Constant, Basic, one(READ), ZSET | SLOW,
        |words| scans::of_collection(words, true, |after, count| Scan { after, count })),
    row("zscore", 3, Reads, Constant, Basic, one(READ), ZSET | FAST,
        |words| on(words.next()?, Score { member: words.next()? })),
    row("zunion", -3, Reads, Linear, Basic, movable(READ), ZSET | SLOW, |words| merged(words, Union)),
    row("zunionstore", -4, Grows, Linear, Basic, one_and(REPLACE, READ), ZSET | SLOW,
        |words| merge_into(words, Union)),
]);

fn add(words: &mut Words<'_>) -> Result<SortedSetAct, Refused> {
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
        let Some((_, flag)) = all.into_iter().find(|(word, _)| words.takes(word)) else { break };
        *flag = true;
    }
    if words.left() == 0 || !words.left().is_multiple_of(2) {
        return Err(SYNTAX);
    }
    if nx && xx {
        return Err("ERR XX and NX options at the same time are not compatible".into());
    }
    if nx && (how.only_greater || how.only_less) || how.only_greater && how.only_less {
        return Err("ERR GT, LT, and/or NX options at the same time are not compatible".into());
    }
    if how.increments && words.left() > 2 {
        return Err("ERR INCR option supports a single increment-element pair".into());
    }
    how.condition = if nx { Some(Condition::Absent) } else { xx.then_some(Condition::Present) };
    let mut elements = Vec::new();
    while words.left() > 0 {
        elements.push((score(words.float()?), words.next()?));
    }
    Ok(Add { how, elements })
}

fn random(words: &mut Words<'_>) -> Parse {
    let (key, (count, with_scores)) = (words.next()?, hashes::drawn(words, "withscores")?);
    on(key, Random { count, with_scores, seed: words.seed })
}

fn range(words: &mut Words<'_>, form: Form) -> Parse {
    let key = words.next()?;
    let ranges::Range { which, is_reverse, part, with_scores } = ranges::range(words, form)?;
    on(key, Range { which, is_reverse, part, with_scores })
}

fn range_into(words: &mut Words<'_>) -> Parse {
    let (key, source) = (words.next()?, words.next()?);
    let ranges::Range { which, is_reverse, part, .. } = ranges::range(words, Form::Stored)?;
    on(key, RangeInto { source, which, is_reverse, part })
}

fn merged(words: &mut Words<'_>, combination: Combination) -> Parse {
    let (merge, with_scores) = merge(words, combination, true)?;
    on(merge.sources[0].clone(), Merged { merge, with_scores })
}

fn merge_into(words: &mut Words<'_>, combination: Combination) -> Parse {
    on(words.next()?, MergeInto { merge: merge(words, combination, false)?.0 })
}

fn merge(
    words: &mut Words<'_>,
    combination: Combination,
    may_have_scores: bool,
) -> Result<(Merge, bool), Refused> {
    let count = words.integer()?;
    if count < 1 {
        return Err(format!("ERR at least 1 input key is needed for '{}' command", words.name).into());
    }
    words.at -= 1;
    let sources = words.counted_keys()?;
    let (mut weights, mut aggregate, mut with_scores) = (Vec::new(), Aggregate::Sum, false);
    let is_difference = combination == Difference;
    while words.left() > 0 {
        if !is_difference && words.left() > sources.len() && words.takes("weights") {
            for _ in &sources {
                let weight = parse_float(&words.next()?).ok_or("ERR weight value is not a float")?;
                weights.push(score(weight));
            }
        } else if !is_difference && words.left() >= 2 && words.takes("aggregate") {
            let all = [("sum", Aggregate::Sum), ("min", Aggregate::Min), ("max", Aggregate::Max)];
            aggregate = all.into_iter().find(|(word, _)| words.takes(word)).ok_or(SYNTAX)?.1;
        } else if may_have_scores && words.takes("withscores") {
            with_scores = true;
        } else {
            return Err(SYNTAX);
        }
    }
    Ok((Merge { combination, sources, weights, aggregate }, with_scores))
}

fn intersection_length(words: &mut Words<'_>) -> Parse {
    let mut keys = words.counted_keys()?;
    on(keys.remove(0), IntersectionLength { others: keys, limit: sets::limit(words)? })
}

fn pop(words: &mut Words<'_>, is_highest: bool) -> Parse {
    let key = words.next()?;
    if words.left() > 1 {
        return Err(SYNTAX);
    }
    let count = if words.left() > 0 { Some(words.positive()?) } else { None };
    on(key, Pop { is_highest, count })
}

fn blocking_pop(words: &mut Words<'_>, is_highest: bool) -> Parse {
    let (key, others, timeout_ms) = lists::keys_and_timeout(words)?;
    blocking(operation(key, PopOne { others, is_highest }), timeout_ms)
}

fn blocking_pop_first(words: &mut Words<'_>) -> Parse {
    let timeout_ms = lists::timeout_ms(words)?;
    blocking(pop_first(words)?, timeout_ms)
}

fn pop_first(words: &mut Words<'_>) -> Result<Operation, Refused> {
    let mut keys = words.counted_keys()?;
    let is_highest = words.takes("max");
    if !is_highest && !words.takes("min") {
        return Err(SYNTAX);
    }
    let count = lists::count(words)?;
    let key = keys.remove(0);
    Ok(operation(key, PopFirst { others: keys, is_highest, count }))
}

fn rank(words: &mut Words<'_>, is_reverse: bool) -> Parse {
    let (key, member) = (words.next()?, words.next()?);
    match words.left() {
        0 => on(key, Rank { member, is_reverse }),
        1 if words.takes("withscore") => on(key, CompoundAct::RankWithScore { member, is_reverse }),
        1 => Err(SYNTAX),
        _ => Err(super::wrong_number(words.name)),
    }
}
