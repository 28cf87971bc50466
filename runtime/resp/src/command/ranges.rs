//! Parses the ranges of sorted sets, which select by rank, by score or by member.

use bytes::Bytes;
use dkc_kv::decimal::parse_float;
use dkc_kv::operation::{LexBound, Part, ScoreBound, SortedSetRange};

use super::args::Words;
use super::{Refused, SYNTAX, score};

/// The meaning of the two bounds of a range.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BoundKind {
    Rank,
    Score,
    Lex,
}

/// The variants of `ZRANGE`.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// `ZRANGE`, whose options choose the bounds and the direction.
    General,
    /// `ZRANGESTORE`, which has the same options except for `WITHSCORES`.
    Stored,
    /// An older command that begins with the lowest element.
    Up(BoundKind),
    /// An older command that begins with the highest element.
    Down(BoundKind),
}

pub struct Range {
    pub which: SortedSetRange,
    pub is_reverse: bool,
    pub part: Part,
    pub with_scores: bool,
}

/// Parses two bounds and the options that follow them.
pub fn range(words: &mut Words<'_>, form: Form) -> Result<Range, Refused> {
    let (first, second) = (words.next()?, words.next()?);
    let (by, mut is_reverse, is_general) = match form {
        Form::General | Form::Stored => (BoundKind::Rank, false, true),
        Form::Up(by) => (by, false, false),
        Form::Down(by) => (by, true, false),
    };
    let (mut by_score, mut by_lex) = (by == BoundKind::Score, by == BoundKind::Lex);
    let (mut with_scores, mut limit) = (false, None);
    while words.left() > 0 {
        if form != Form::Stored && words.takes("withscores") {
            with_scores = true;
        } else if words.takes("limit") && words.left() >= 2 {
            limit = Some((words.integer()?, words.integer()?));
        } else if is_general && words.takes("byscore") {
            by_score = true;
        } else if is_general && words.takes("bylex") {
            by_lex = true;
        } else if is_general && words.takes("rev") {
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
    let mut bounds = Words { name: words.name, all: &all, at: 0, seed: 0 };
    let which = match (by_score, by_lex) {
        (true, _) => scores(&mut bounds, is_reverse)?,
        (_, true) => lex(&mut bounds, is_reverse)?,
        _ => SortedSetRange::Ranks(bounds.span()?),
    };
    // A negative offset selects nothing, and a negative count means no limit.
    let (offset, count) = limit.unwrap_or((0, -1));
    let part = Part { offset: u64::try_from(offset).unwrap_or(u64::MAX), count: u64::try_from(count).ok() };
    Ok(Range { which, is_reverse, part, with_scores })
}

pub fn scores(words: &mut Words<'_>, is_reverse: bool) -> Result<SortedSetRange, Refused> {
    let (first, second) = (score_bound(&words.next()?)?, score_bound(&words.next()?)?);
    let (min, max) = if is_reverse { (second, first) } else { (first, second) };
    Ok(SortedSetRange::Scores { min, max })
}

fn score_bound(word: &Bytes) -> Result<ScoreBound, Refused> {
    let (is_exclusive, number) = match word.strip_prefix(b"(") {
        Some(number) => (true, number),
        None => (false, &word[..]),
    };
    let number = parse_float(number).ok_or("ERR min or max is not a float")?;
    Ok(ScoreBound { score: score(number), is_exclusive })
}

pub fn lex(words: &mut Words<'_>, is_reverse: bool) -> Result<SortedSetRange, Refused> {
    let (first, second) = (lex_bound(&words.next()?)?, lex_bound(&words.next()?)?);
    let (min, max) = if is_reverse { (second, first) } else { (first, second) };
    Ok(SortedSetRange::Lex { min, max })
}

fn lex_bound(word: &Bytes) -> Result<LexBound, Refused> {
    match word.first() {
        Some(b'-') if word.len() == 1 => Ok(LexBound::Lowest),
        Some(b'+') if word.len() == 1 => Ok(LexBound::Highest),
        Some(b'[') => Ok(LexBound::Including(word.slice(1..))),
        Some(b'(') => Ok(LexBound::Excluding(word.slice(1..))),
        _ => Err("ERR min or max not valid string range item".into()),
    }
}
