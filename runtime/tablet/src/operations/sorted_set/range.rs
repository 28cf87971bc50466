//! Selects the elements of a sorted set by a range of ranks, scores or members.

use bytes::Bytes;
use dkc_kv::operation::{LexBound, Part, ScoreBound, SortedSetRange, Span};

use super::score_of;
use crate::Rows;
use crate::head::encode_score;
use crate::head::marks::BY_SCORE;
use crate::operations::collection::check_count;
use crate::operations::collection::rows::OpenCollection;
use crate::operations::{ActResult, ELEMENTS_MAX};
use crate::view::View;

type Elements = Vec<(Bytes, f64)>;

/// A name in the index by score that sorts after every member.
const END: [u8; 9] = [0xFF; 9];

/// A range translated into positions in the index by score.
enum IndexRange<'w> {
    Ranks(std::ops::Range<u64>),
    /// The names in the index from the first up to, but not including, the second. A name is a score followed
    /// by a member.
    Names(Vec<u8>, Vec<u8>),
    /// Lexicographic bounds against which the members have to be tested one by one, because their scores
    /// differ or they are not all in the tree. Redis leaves the result unspecified if the scores differ.
    Members(&'w LexBound, &'w LexBound),
}

impl<R: Rows> View<'_, R> {
    /// Loads a part of a range, in the order of the answer.
    pub(crate) fn range(
        &self,
        open: &OpenCollection,
        selection: &SortedSetRange,
        is_reverse: bool,
        part: Part,
    ) -> ActResult<Elements, R> {
        let selection = match selection {
            SortedSetRange::Ranks(span) if is_reverse => {
                SortedSetRange::Ranks(reverse_ranks(*span, open.head.elements))
            }
            selection => selection.clone(),
        };
        let (index_range, count) = (self.index_range(open, &selection)?, part.count.unwrap_or(u64::MAX));
        if !is_reverse {
            return self.window(open, &index_range, part.offset, count);
        }
        let end = self.length_of(open, &index_range)?.saturating_sub(part.offset);
        let mut elements = self.window(open, &index_range, end.saturating_sub(count), count.min(end))?;
        elements.reverse();
        Ok(elements)
    }

    /// Loads up to `count` elements from the low or high end, starting with the outermost.
    pub(crate) fn ends(&self, open: &OpenCollection, is_highest: bool, count: u64) -> ActResult<Elements, R> {
        if count == 0 {
            return Ok(Vec::new());
        }
        let end = i64::try_from(count).unwrap_or(i64::MAX) - 1;
        let part = Part { offset: 0, count: None };
        self.range(open, &SortedSetRange::Ranks(Span { start: 0, end }), is_highest, part)
    }

    /// Loads a whole range in ascending order.
    pub(crate) fn load_range(
        &self,
        open: &OpenCollection,
        selection: &SortedSetRange,
    ) -> ActResult<Elements, R> {
        self.window(open, &self.index_range(open, selection)?, 0, u64::MAX)
    }

    /// Counts the elements of a range without loading them.
    pub(crate) fn count_in_range(
        &self,
        open: &OpenCollection,
        selection: &SortedSetRange,
    ) -> ActResult<u64, R> {
        self.length_of(open, &self.index_range(open, selection)?)
    }

    fn index_range<'w>(
        &self,
        open: &OpenCollection,
        selection: &'w SortedSetRange,
    ) -> ActResult<IndexRange<'w>, R> {
        Ok(match selection {
            SortedSetRange::Ranks(span) => {
                IndexRange::Ranks(span.of_elements(open.head.elements).unwrap_or_default())
            }
            SortedSetRange::Scores { min, max } => IndexRange::Names(
                score_position(min, min.is_exclusive),
                score_position(max, !max.is_exclusive),
            ),
            SortedSetRange::Lex { min, max } => match self.shared_score(open)? {
                Some(score) => {
                    IndexRange::Names(member_position(min, score, false), member_position(max, score, true))
                }
                None => IndexRange::Members(min, max),
            },
        })
    }

    /// Returns the score that all members share. Returns `None` if they differ or are not all in the tree.
    fn shared_score(&self, open: &OpenCollection) -> ActResult<Option<[u8; 8]>, R> {
        if open.complete_tree().is_none() {
            return Ok(None);
        }
        let mut scores = [None; 2];
        for (score, rank) in scores.iter_mut().zip([0, open.head.elements.saturating_sub(1)]) {
            self.each_after(open, &[BY_SCORE], &[], rank, &mut |name, _| {
                *score = name.first_chunk().copied();
                false
            })?;
        }
        Ok(scores[0].filter(|_| scores[0] == scores[1]))
    }

    fn length_of(&self, open: &OpenCollection, index_range: &IndexRange<'_>) -> ActResult<u64, R> {
        match index_range {
            IndexRange::Ranks(ranks) => Ok(ranks.end - ranks.start),
            IndexRange::Names(from, to) => self.count_between(open, &[BY_SCORE], from, to),
            IndexRange::Members(..) => {
                let mut count = 0;
                self.walk(open, index_range, 0, &mut |_| {
                    count += 1;
                    true
                })?;
                Ok(count)
            }
        }
    }

    /// Loads up to `count` elements of a range in ascending order, after skipping `offset` of them.
    fn window(
        &self,
        open: &OpenCollection,
        index_range: &IndexRange<'_>,
        offset: u64,
        mut count: u64,
    ) -> ActResult<Elements, R> {
        if let IndexRange::Ranks(ranks) = index_range {
            count = count.min((ranks.end - ranks.start).saturating_sub(offset));
            check_count(count)?;
        }
        let (mut elements, most) = (Vec::new(), count.min(ELEMENTS_MAX as u64 + 1) as usize);
        if most > 0 {
            self.walk(open, index_range, offset, &mut |name| {
                let Some((score, member)) = name.split_first_chunk() else { return true };
                elements.push((self.meter.load(member), decode_score(*score)));
                elements.len() < most
            })?;
        }
        check_count(elements.len() as u64)?;
        // The index does not distinguish -0 from 0, but the member's own entry does.
        let unclear: Vec<_> =
            elements.iter_mut().filter(|(_, score)| *score == 0.0 || score.is_nan()).collect();
        let names: Vec<&[u8]> = unclear.iter().map(|(member, _)| &member[..]).collect();
        let exact = self.elements_named(open, &names)?;
        for ((_, score), exact) in unclear.into_iter().zip(exact) {
            *score = exact.map_or(0.0, |exact| score_of(&exact));
        }
        Ok(elements)
    }

    /// Visits the index names of a range after skipping some, until `visit` returns false. The visitor itself
    /// must stop at the end of a range of ranks.
    fn walk(
        &self,
        open: &OpenCollection,
        index_range: &IndexRange<'_>,
        mut skipped: u64,
        visit: &mut dyn FnMut(&[u8]) -> bool,
    ) -> ActResult<(), R> {
        match index_range {
            IndexRange::Ranks(ranks) => {
                self.each_after(open, &[BY_SCORE], &[], ranks.start + skipped, &mut |name, _| visit(name))
            }
            IndexRange::Names(from, to) => {
                self.each_after(open, &[BY_SCORE], from, skipped, &mut |name, _| {
                    name < &to[..] && visit(name)
                })
            }
            IndexRange::Members(min, max) => self.each(open, &[BY_SCORE], &[], &mut |name, _| {
                let member = name.get(8..).unwrap_or_default();
                if !min.allows_above(member) {
                    return true;
                }
                let is_skipped = skipped > 0;
                skipped -= u64::from(is_skipped);
                max.allows_below(member) && (is_skipped || visit(name))
            }),
        }
    }
}

/// Decodes a score that `ordered` has encoded.
pub(crate) fn decode_score(bytes: [u8; 8]) -> f64 {
    let bits = u64::from_be_bytes(bytes);
    f64::from_bits(if bits >> 63 == 1 { bits & !(1 << 63) } else { !bits })
}

/// Converts ranks that count from the highest element into ranks that count from the lowest.
fn reverse_ranks(span: Span, length: u64) -> Span {
    let Some(range) = span.of_elements(length) else { return Span { start: 1, end: 0 } };
    Span { start: (length - range.end) as i64, end: (length - 1 - range.start) as i64 }
}

/// Returns the position in the index before all members with this score, or after them.
fn score_position(bound: &ScoreBound, is_after: bool) -> Vec<u8> {
    u64::from_be_bytes(encode_score(bound.score.0)).saturating_add(u64::from(is_after)).to_be_bytes().to_vec()
}

/// Returns the position in the index at which a range with this bound begins or ends.
fn member_position(bound: &LexBound, score: [u8; 8], is_end: bool) -> Vec<u8> {
    match (bound, is_end) {
        (LexBound::Lowest, _) => Vec::new(),
        (LexBound::Highest, _) => END.to_vec(),
        (LexBound::Including(member), false) | (LexBound::Excluding(member), true) => {
            [&score, &member[..]].concat()
        }
        (LexBound::Including(member) | LexBound::Excluding(member), _) => {
            [&score, &member[..], &[0]].concat()
        }
    }
}
