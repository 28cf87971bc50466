//! Which elements of a sorted set are meant by ranks, by scores and by members.

use bytes::Bytes;

use super::collection::{Open, check_count};
use super::sorted_set::{BY_SCORE, score_of};
use super::{ELEMENTS_MAX, Ran};
use crate::kv::operation::{LexBound, Part, ScoreBound, Span, Which};
use crate::tablet::Rows;
use crate::tablet::head::ordered;
use crate::tablet::view::View;

type Elements = Vec<(Bytes, f64)>;

impl<R: Rows> View<'_, R> {
    /// In the order in which they are answered.
    pub(super) fn range(&self, open: &Open, which: &Which, is_reverse: bool, part: Part) -> Ran<Elements, R> {
        let which = match which {
            Which::Ranks(span) if is_reverse => Which::Ranks(from_the_end(*span, open.head.elements)),
            which => which.clone(),
        };
        let count = part.count.unwrap_or(u64::MAX);
        if !is_reverse {
            return self.window(open, &which, part.offset, count);
        }
        let end = self.count_in_range(open, &which)?.saturating_sub(part.offset);
        let mut elements = self.window(open, &which, end.saturating_sub(count), count.min(end))?;
        elements.reverse();
        Ok(elements)
    }

    /// The lowest or the highest ones, from there on.
    pub(super) fn ends(&self, open: &Open, is_highest: bool, count: u64) -> Ran<Elements, R> {
        if count == 0 {
            return Ok(Vec::new());
        }
        let end = i64::try_from(count).unwrap_or(i64::MAX) - 1;
        let part = Part { offset: 0, count: None };
        self.range(open, &Which::Ranks(Span { start: 0, end }), is_highest, part)
    }

    /// From the lowest to the highest.
    pub(super) fn which(&self, open: &Open, which: &Which) -> Ran<Elements, R> {
        self.window(open, which, 0, u64::MAX)
    }

    /// Counts the elements of a range without loading them.
    pub(super) fn count_in_range(&self, open: &Open, which: &Which) -> Ran<u64, R> {
        if let Which::Ranks(span) = which {
            return Ok(span.of_elements(open.head.elements).map_or(0, |range| range.end - range.start));
        }
        let mut count = 0;
        self.walk(open, which, |_, _| {
            count += 1;
            true
        })?;
        Ok(count)
    }

    /// Loads up to `count` elements of a range in ascending order, after skipping `offset` of them.
    fn window(&self, open: &Open, which: &Which, mut offset: u64, count: u64) -> Ran<Elements, R> {
        if let Which::Ranks(_) = which {
            check_count(self.count_in_range(open, which)?.saturating_sub(offset).min(count))?;
        }
        let (mut elements, most) = (Vec::new(), count.min(ELEMENTS_MAX as u64 + 1) as usize);
        self.walk(open, which, |score, member| {
            if offset > 0 {
                offset -= 1;
            } else if most > 0 {
                elements.push((self.meter.load(member), score));
            }
            elements.len() < most
        })?;
        check_count(elements.len() as u64)?;
        // The index does not distinguish -0 from 0, but the member's own row does.
        for (member, score) in elements.iter_mut().filter(|(_, score)| *score == 0.0 || score.is_nan()) {
            *score = self.element(open, member)?.map_or(0.0, |score| score_of(&score));
        }
        Ok(elements)
    }

    /// Visits the scores and members of a range in ascending order, until `visit` answers false.
    fn walk(&self, open: &Open, which: &Which, mut visit: impl FnMut(f64, &[u8]) -> bool) -> Ran<(), R> {
        let (from, ranks) = match which {
            Which::Ranks(span) => (Vec::new(), span.of_elements(open.head.elements).unwrap_or_default()),
            Which::Scores { min, .. } => (ordered(min.score.0).to_vec(), 0..0),
            Which::Lex { .. } => (Vec::new(), 0..0),
        };
        let mut rank = 0;
        self.each(open, BY_SCORE, &from, &mut |name, _| {
            let Some((score, member)) = name.split_first_chunk::<8>() else { return true };
            let score = unordered(*score);
            let (has_begun, is_within) = match which {
                Which::Ranks(_) => (rank >= ranks.start, rank < ranks.end),
                Which::Scores { min, max } => (min.allows_above(score), max.allows_below(score)),
                Which::Lex { min, max } => (min.allows_above(member), max.allows_below(member)),
            };
            rank += 1;
            !has_begun || is_within && visit(score, member)
        })
    }
}

pub fn unordered(bytes: [u8; 8]) -> f64 {
    let bits = u64::from_be_bytes(bytes);
    f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
}

/// The same ranks, counted from the lowest.
fn from_the_end(span: Span, length: u64) -> Span {
    let Some(range) = span.of_elements(length) else { return Span { start: 1, end: 0 } };
    Span { start: (length - range.end) as i64, end: (length - 1 - range.start) as i64 }
}

impl ScoreBound {
    fn allows_above(&self, score: f64) -> bool {
        if self.is_exclusive { score > self.score.0 } else { score >= self.score.0 }
    }

    fn allows_below(&self, score: f64) -> bool {
        if self.is_exclusive { score < self.score.0 } else { score <= self.score.0 }
    }
}

impl LexBound {
    fn allows_above(&self, member: &[u8]) -> bool {
        match self {
            LexBound::Lowest => true,
            LexBound::Highest => false,
            LexBound::Including(bound) => member >= bound,
            LexBound::Excluding(bound) => member > bound,
        }
    }

    fn allows_below(&self, member: &[u8]) -> bool {
        match self {
            LexBound::Lowest => false,
            LexBound::Highest => true,
            LexBound::Including(bound) => member <= bound,
            LexBound::Excluding(bound) => member < bound,
        }
    }
}
