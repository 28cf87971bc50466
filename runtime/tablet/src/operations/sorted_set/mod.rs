//! Implements the sorted set commands. Each member is an element whose value is its score. An index by score
//! and member serves ranges and ranks.

mod geo;
mod geo_order;
mod merge;
mod range;

use bytes::Bytes;
use dkc_kv::operation::{AddHow, Condition, SortedSetAct, SortedSetRange};
use dkc_kv::{Fault, Key, Score, Value};

use super::collection::rows::{EntryCursor, OpenCollection, entry_key};
use super::collection::scan::ScanRange;
use super::{ActResult, fault, misrouted_error};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::marks::{BY_SCORE, ELEMENT};
use crate::head::{CollectionKind, encode_score};
use crate::migrate::OldRule;
use crate::view::View;

/// `ZSCAN` returns a sorted set of at most this many members in its order, as Redis does. Redisson's
/// iterators rely on that.
const ORDERED_SCAN_MAX: u64 = 128;

/// Builds the name of a member's entry in the index by score.
pub(crate) fn by_score(score: f64, member: &[u8]) -> Vec<u8> {
    [&encode_score(score), member].concat()
}

pub(crate) fn score_of(value: &[u8]) -> f64 {
    f64::from_be_bytes(value.first_chunk().copied().unwrap_or_default())
}

/// Builds an answer that lists the members, each followed by its score if `with_scores` is set.
pub(crate) fn answer(elements: Vec<(Bytes, f64)>, with_scores: bool) -> Value {
    if !with_scores {
        return Value::texts(elements.into_iter().map(|(member, _)| member));
    }
    let pair = |(member, score)| [Value::Text(member), Value::Double(Score(score))];
    Value::Pairs(elements.into_iter().flat_map(pair).collect())
}

impl<R: Rows> View<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn sorted_set(&self, key: &Key, act: &SortedSetAct) -> ActResult<Value, R> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the next match names every action")]
        match act {
            SortedSetAct::Merged { merge, with_scores } => {
                return Ok(answer(self.merged_elements(key, merge)?, *with_scores));
            }
            SortedSetAct::IntersectionLength { others, limit } => {
                return self.common_members(key, others, *limit);
            }
            _ => {}
        }
        let open = self.open(key, CollectionKind::SortedSet)?;
        let score = |member: &Bytes| -> ActResult<Value, R> {
            let Some(open) = &open else { return Ok(Value::Nil) };
            let score = self.element(open, member)?;
            Ok(score.map_or(Value::Nil, |score| Value::Double(Score(score_of(&score)))))
        };
        Ok(match act {
            SortedSetAct::Score { member } => score(member)?,
            SortedSetAct::Scores { members } => {
                Value::Array(members.iter().map(score).collect::<Result<_, _>>()?)
            }
            SortedSetAct::Length => Value::Integer(open.map_or(0, |open| open.head.elements as i64)),
            SortedSetAct::Rank { member, is_reverse } => {
                let Some(open) = open else { return Ok(Value::Nil) };
                self.rank(&open, member, *is_reverse)?
            }
            SortedSetAct::Count { which } => match open {
                Some(open) => Value::Integer(self.count_in_range(&open, which)? as i64),
                None => Value::Integer(0),
            },
            SortedSetAct::Range { which, is_reverse, part, with_scores } => match open {
                Some(open) => answer(self.range(&open, which, *is_reverse, *part)?, *with_scores),
                None => Value::Array(Vec::new()),
            },
            SortedSetAct::Random { count, with_scores, seed } => {
                let some = self.drawn(open.as_ref(), *seed, count.unwrap_or(1))?;
                let mut some: Vec<_> =
                    some.into_iter().map(|(member, score)| (member, score_of(&score))).collect();
                match count {
                    None => Value::of(some.pop().map(|(member, _)| member)),
                    Some(_) => answer(some, *with_scores),
                }
            }
            SortedSetAct::Scan { after, count } => {
                self.scan_sorted_set(open, ScanRange::of_all(*after, *count))?
            }
            SortedSetAct::Add { .. }
            | SortedSetAct::IncrementBy { .. }
            | SortedSetAct::Remove { .. }
            | SortedSetAct::RangeInto { .. }
            | SortedSetAct::RemoveRange { .. }
            | SortedSetAct::Pop { .. }
            | SortedSetAct::PopOne { .. }
            | SortedSetAct::PopFirst { .. }
            | SortedSetAct::Merged { .. }
            | SortedSetAct::MergeInto { .. }
            | SortedSetAct::IntersectionLength { .. } => return misrouted_error(),
        })
    }

    pub(super) fn scan_sorted_set(
        &self,
        open: Option<OpenCollection>,
        range: ScanRange<'_>,
    ) -> ActResult<Value, R> {
        let (mut found, next) = self.scan_elements(open.as_ref(), range)?;
        let may_sort = self.is_leaders_answer() || !self.tablet.replays(OldRule::OrderOfRows);
        if may_sort && open.is_some_and(|open| open.head.elements <= ORDERED_SCAN_MAX) {
            found.sort_by_key(|(_, score)| encode_score(score_of(score)));
        }
        let text = |score: &[u8]| Value::Text(dkc_kv::decimal::score_text(score_of(score)).into());
        let pairs = found.iter().flat_map(|(member, score)| [Value::Text(member.clone()), text(score)]);
        Ok(Value::Array(vec![Value::Text(next), Value::Array(pairs.collect())]))
    }

    fn rank(&self, open: &OpenCollection, member: &Bytes, is_reverse: bool) -> ActResult<Value, R> {
        let Some(score) = self.element(open, member)? else { return Ok(Value::Nil) };
        let rank = self.count_between(open, &[BY_SCORE], &[], &by_score(score_of(&score), member))? as i64;
        Ok(Value::Integer(if is_reverse { open.head.elements as i64 - 1 - rank } else { rank }))
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn sorted_set(&mut self, key: &Key, act: &SortedSetAct) -> ActResult<Value, R> {
        match act {
            SortedSetAct::Add { how, elements } => self.add(key, *how, elements),
            SortedSetAct::IncrementBy { by, member } => {
                self.add(key, AddHow { increments: true, ..AddHow::default() }, &[(*by, member.clone())])
            }
            SortedSetAct::Remove { members } => self.remove_members(key, members),
            SortedSetAct::RemoveRange { which } => self.remove_range(key, which),
            SortedSetAct::Pop { is_highest, count } => self.pop_members(key, *is_highest, *count),
            SortedSetAct::PopOne { others, is_highest } => {
                let Some((key, open)) = self.first_with_elements(key, others, CollectionKind::SortedSet)?
                else {
                    return Ok(Value::NilArray);
                };
                let taken = self.take_members(open, *is_highest, 1)?;
                let pair = taken
                    .into_iter()
                    .flat_map(|(member, score)| [Value::Text(member), Value::Double(Score(score))]);
                Ok(Value::Array(std::iter::once(Value::Text(key)).chain(pair).collect()))
            }
            SortedSetAct::PopFirst { others, is_highest, count } => {
                let Some((key, open)) = self.first_with_elements(key, others, CollectionKind::SortedSet)?
                else {
                    return Ok(Value::NilArray);
                };
                let taken = self.take_members(open, *is_highest, *count)?;
                let pair =
                    |(member, score)| Value::Array(vec![Value::Text(member), Value::Double(Score(score))]);
                Ok(Value::Array(vec![Value::Text(key), Value::Array(taken.into_iter().map(pair).collect())]))
            }
            SortedSetAct::RangeInto { source, which, is_reverse, part } => {
                let source = super::key_of(&key.namespace, source);
                let elements = match self.view().open(&source, CollectionKind::SortedSet)? {
                    Some(open) => {
                        self.view().check_count_before_trees(self.view().count_in_range(&open, which)?)?;
                        self.view().range(&open, which, *is_reverse, *part)?
                    }
                    None => Vec::new(),
                };
                self.replace_sorted_set(key, elements)
            }
            SortedSetAct::MergeInto { merge } => {
                let elements = self.view().merged_elements(key, merge)?;
                self.replace_sorted_set(key, elements)
            }
            SortedSetAct::Score { .. }
            | SortedSetAct::Scores { .. }
            | SortedSetAct::Length
            | SortedSetAct::Count { .. }
            | SortedSetAct::Rank { .. }
            | SortedSetAct::Range { .. }
            | SortedSetAct::Merged { .. }
            | SortedSetAct::IntersectionLength { .. }
            | SortedSetAct::Random { .. }
            | SortedSetAct::Scan { .. } => misrouted_error(),
        }
    }

    /// Replaces the key's value with a sorted set of these elements, and returns their number.
    pub(super) fn replace_sorted_set(
        &mut self,
        key: &Key,
        elements: Vec<(Bytes, f64)>,
    ) -> ActResult<Value, R> {
        let mut open = self.open_replacing(key, CollectionKind::SortedSet)?;
        for (member, score) in &elements {
            self.put_member(&mut open, member, *score)?;
        }
        self.close(open);
        Ok(Value::count(elements.len()))
    }

    fn add(&mut self, key: &Key, options: AddHow, elements: &[(Score, Bytes)]) -> ActResult<Value, R> {
        let present = self.view().open(key, CollectionKind::SortedSet)?;
        if options.condition == Some(Condition::Present) && present.is_none() {
            return Ok(if options.increments { Value::Nil } else { Value::Integer(0) });
        }
        for (_, member) in elements {
            self.check_element(member, &[])?;
        }
        // Only an increment can produce NaN, and an increment has only one element.
        if options.increments
            && let (Some(open), Some((delta, member))) = (&present, elements.first())
        {
            let old = self.view().element(open, member)?.map(|score| score_of(&score));
            if old.is_some_and(|old| (old + delta.0).is_nan()) {
                return fault(Fault::ScoreNotANumber);
            }
        }
        let mut open = match present {
            Some(open) => open,
            None => self.open_or_new(key, CollectionKind::SortedSet)?,
        };
        let (mut added, mut changed, mut last) = (0, 0, None);
        for (score, member) in elements {
            let entry = entry_key(ELEMENT, member);
            let cursor = self.seek(&open, &entry)?;
            let old = self.value_at(&open, &cursor).map(score_of);
            let wanted = if options.increments { old.unwrap_or(0.0) + score.0 } else { score.0 };
            if !options.allows(old, wanted) {
                last = None;
                continue;
            }
            last = Some(wanted);
            added += usize::from(old.is_none());
            if old.is_none_or(|old| old != wanted) {
                changed += usize::from(old.is_some());
                self.write_member(&mut open, cursor, member, Some(wanted))?;
            }
        }
        if added + changed > 0 {
            self.close(open);
        }
        Ok(match options {
            AddHow { increments: true, .. } => last.map_or(Value::Nil, |score| Value::Double(Score(score))),
            AddHow { counts_changed: true, .. } => Value::count(added + changed),
            _ => Value::count(added),
        })
    }

    /// Implements `ZREM`.
    fn remove_members(&mut self, key: &Key, members: &[Bytes]) -> ActResult<Value, R> {
        let Some(mut open) = self.view().open(key, CollectionKind::SortedSet)? else {
            return Ok(Value::Integer(0));
        };
        let mut removed = 0;
        for member in members {
            removed += usize::from(self.remove_member(&mut open, member)?);
        }
        if removed > 0 {
            self.close(open);
        }
        Ok(Value::count(removed))
    }

    /// Implements `ZREMRANGEBYRANK`, `ZREMRANGEBYSCORE` and `ZREMRANGEBYLEX`.
    fn remove_range(&mut self, key: &Key, selection: &SortedSetRange) -> ActResult<Value, R> {
        let Some(mut open) = self.view().open(key, CollectionKind::SortedSet)? else {
            return Ok(Value::Integer(0));
        };
        let gone = self.view().load_range(&open, selection)?;
        for (member, _) in &gone {
            self.remove_member(&mut open, member)?;
        }
        if !gone.is_empty() {
            self.close(open);
        }
        Ok(Value::count(gone.len()))
    }

    /// Implements `ZPOPMIN` and `ZPOPMAX`.
    fn pop_members(&mut self, key: &Key, is_highest: bool, count: Option<u64>) -> ActResult<Value, R> {
        let Some(open) = self.view().open(key, CollectionKind::SortedSet)? else {
            return Ok(Value::Array(Vec::new()));
        };
        let taken = self.take_members(open, is_highest, count.unwrap_or(1))?;
        let Some(_) = count else {
            let pair = taken.into_iter().next();
            let pair = pair.map(|(member, score)| vec![Value::Text(member), Value::Double(Score(score))]);
            return Ok(Value::Array(pair.unwrap_or_default()));
        };
        Ok(answer(taken, true))
    }

    pub(super) fn put_member(
        &mut self,
        open: &mut OpenCollection,
        member: &[u8],
        score: f64,
    ) -> ActResult<(), R> {
        let entry = entry_key(ELEMENT, member);
        let cursor = self.seek(open, &entry)?;
        self.write_member(open, cursor, member, Some(score))
    }

    pub(super) fn remove_member(&mut self, open: &mut OpenCollection, member: &[u8]) -> ActResult<bool, R> {
        let entry = entry_key(ELEMENT, member);
        let cursor = self.seek(open, &entry)?;
        let existed = cursor.value_bytes().is_some();
        self.write_member(open, cursor, member, None).map(|()| existed)
    }

    /// Writes the member at a cursor, or removes it with `None`, and updates the index by score.
    fn write_member(
        &mut self,
        open: &mut OpenCollection,
        cursor: EntryCursor<'_>,
        member: &[u8],
        score: Option<f64>,
    ) -> ActResult<(), R> {
        let (old, value) = (self.value_at(open, &cursor).map(score_of), score.map(f64::to_be_bytes));
        self.write_element_at(open, cursor, value.as_ref().map(|value| &value[..]))?;
        let mut index_key = Vec::with_capacity(1 + 8 + member.len());
        index_key.extend_from_slice(&[BY_SCORE; 1 + 8]);
        index_key.extend_from_slice(member);
        for (score, value) in [(old, None), (score, Some(&[][..]))] {
            let Some(score) = score else { continue };
            index_key[1..][..8].copy_from_slice(&encode_score(score));
            self.set_entry(open, &index_key, value)?;
        }
        Ok(())
    }

    fn take_members(
        &mut self,
        mut open: OpenCollection,
        is_highest: bool,
        count: u64,
    ) -> ActResult<Vec<(Bytes, f64)>, R> {
        let taken = self.view().ends(&open, is_highest, count)?;
        for (member, _) in &taken {
            self.remove_member(&mut open, member)?;
        }
        if !taken.is_empty() {
            self.close(open);
        }
        Ok(taken)
    }
}
