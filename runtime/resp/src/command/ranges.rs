//! Parses the ranges of sorted sets, which select by rank, by score or by member.

use bytes::Bytes;
use dkc_kv::decimal::parse_float;
use dkc_kv::operation::{LexBound, Part, ScoreBound, SortedSetRange};

use super::args::Args;
use super::{ErrorMessage, SYNTAX, score};

/// The meaning of the two bounds of a range.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum BoundKind {
    Rank,
    Score,
    Lex,
}

/// The variants of `ZRANGE`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// `ZRANGE`, whose options choose the bounds and the direction.
    General,
    /// `ZRANGESTORE`, which has the same options except for `WITHSCORES`.
    Stored,
    /// An older command that begins with the lowest element.
    Ascending(BoundKind),
    /// An older command that begins with the highest element.
    Descending(BoundKind),
}

pub(crate) struct Range {
    pub selection: SortedSetRange,
    pub is_reverse: bool,
    pub part: Part,
    pub with_scores: bool,
}

/// Parses two bounds and the options that follow them.
pub(crate) fn range(args: &mut Args<'_>, form: Form) -> Result<Range, ErrorMessage> {
    let (first, second) = (args.next()?, args.next()?);
    let (bound_kind, mut is_reverse, is_general) = match form {
        Form::General | Form::Stored => (BoundKind::Rank, false, true),
        Form::Ascending(bound_kind) => (bound_kind, false, false),
        Form::Descending(bound_kind) => (bound_kind, true, false),
    };
    let (mut by_score, mut by_lex) = (bound_kind == BoundKind::Score, bound_kind == BoundKind::Lex);
    let (mut with_scores, mut limit) = (false, None);
    while args.left() > 0 {
        if form != Form::Stored && args.takes("withscores") {
            with_scores = true;
        } else if args.takes("limit") && args.left() >= 2 {
            limit = Some((args.integer()?, args.integer()?));
        } else if is_general && args.takes("byscore") {
            by_score = true;
        } else if is_general && args.takes("bylex") {
            by_lex = true;
        } else if is_general && args.takes("rev") {
            is_reverse = true;
        } else {
            return Err(SYNTAX);
        }
    }
    if limit.is_some() && !by_score && !by_lex {
        return Err(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX".into()
        );
    }
    if with_scores && by_lex {
        return Err("ERR syntax error, WITHSCORES not supported in combination with BYLEX".into());
    }
    let all = [first, second];
    let mut bounds = Args { name: args.name, all: &all, at: 0, seed: 0 };
    let selection = match (by_score, by_lex) {
        (true, _) => scores(&mut bounds, is_reverse)?,
        (_, true) => lex(&mut bounds, is_reverse)?,
        _ => SortedSetRange::Ranks(bounds.span()?),
    };
    // A negative offset selects nothing, and a negative count means no limit.
    let (offset, count) = limit.unwrap_or((0, -1));
    let part = Part { offset: u64::try_from(offset).unwrap_or(u64::MAX), count: u64::try_from(count).ok() };
    Ok(Range { selection, is_reverse, part, with_scores })
}

pub(crate) fn scores(args: &mut Args<'_>, is_reverse: bool) -> Result<SortedSetRange, ErrorMessage> {
    let (first, second) = (score_bound(&args.next()?)?, score_bound(&args.next()?)?);
    let (min, max) = if is_reverse { (second, first) } else { (first, second) };
    Ok(SortedSetRange::Scores { min, max })
}

fn score_bound(word: &Bytes) -> Result<ScoreBound, ErrorMessage> {
    let (is_exclusive, number) = match word.strip_prefix(b"(") {
        Some(number) => (true, number),
        None => (false, &word[..]),
    };
    let number = parse_float(number).ok_or("ERR min or max is not a float")?;
    Ok(ScoreBound { score: score(number), is_exclusive })
}

pub(crate) fn lex(args: &mut Args<'_>, is_reverse: bool) -> Result<SortedSetRange, ErrorMessage> {
    let (first, second) = (lex_bound(&args.next()?)?, lex_bound(&args.next()?)?);
    let (min, max) = if is_reverse { (second, first) } else { (first, second) };
    Ok(SortedSetRange::Lex { min, max })
}

fn lex_bound(word: &Bytes) -> Result<LexBound, ErrorMessage> {
    match word.first() {
        Some(b'-') if word.len() == 1 => Ok(LexBound::Lowest),
        Some(b'+') if word.len() == 1 => Ok(LexBound::Highest),
        Some(b'[') => Ok(LexBound::Including(word.slice(1..))),
        Some(b'(') => Ok(LexBound::Excluding(word.slice(1..))),
        _ => Err("ERR min or max not valid string range item".into()),
    }
}
