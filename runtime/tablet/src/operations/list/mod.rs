//! Implements the list commands. `rows` finds the elements in the rows.

pub(super) mod rows;

use bytes::Bytes;
use dkc_kv::operation::{End, ListAct, Span};
use dkc_kv::{Fault, Key, Value};

use super::collection::check_count;
use super::collection::rows::OpenCollection;
use super::{ActResult, ELEMENTS_MAX, fault, key_of, misrouted_error};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::CollectionKind;
use crate::view::View;
use rows::Change;

/// A search from the tail reads this many elements first, and doubles the number for each further read.
const FIRST_WINDOW: u64 = 8;
const WINDOW_MAX: u64 = 64 * 1024;

/// A search for the indexes of an element.
struct Search<'e> {
    element: &'e [u8],
    from: End,
    /// The number of elements to compare at most.
    compare_max: u64,
    /// The number of matches to skip.
    skipped: u64,
    /// The number of matches to return at most.
    wanted: u64,
}

impl<'e> Search<'e> {
    fn new(element: &'e [u8], is_from_tail: bool, wanted: u64) -> Search<'e> {
        let from = if is_from_tail { End::Right } else { End::Left };
        Search { element, from, compare_max: u64::MAX, skipped: 0, wanted: no_limit_if_zero(wanted) }
    }
}

fn no_limit_if_zero(limit: u64) -> u64 {
    if limit == 0 { u64::MAX } else { limit }
}

impl OpenCollection {
    /// Resolves an index, which counts from the end if it is negative. Returns `None` if it is out of range.
    fn index(&self, index: i64) -> Option<u64> {
        let length = i64::try_from(self.head.elements).ok()?;
        let index = if index < 0 { index.checked_add(length)? } else { index };
        (0..length).contains(&index).then_some(index as u64)
    }
}

impl<R: Rows> View<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn list(&self, key: &Key, act: &ListAct) -> ActResult<Value, R> {
        let open = self.open(key, CollectionKind::List)?;
        Ok(match act {
            ListAct::Length => Value::Integer(open.map_or(0, |open| open.head.elements as i64)),
            ListAct::Index { index } => {
                let Some(open) = open else { return Ok(Value::Nil) };
                let Some(index) = open.index(*index) else { return Ok(Value::Nil) };
                Value::of(self.element_at(&open, index)?)
            }
            ListAct::Range { span } => match open {
                Some(open) => {
                    let count_answer = |element: &[u8]| self.meter.count_answer(element.len());
                    Value::texts(self.list_elements(&open, *span, count_answer)?)
                }
                None => Value::Array(Vec::new()),
            },
            ListAct::Position { element, rank, count, look_at_max } => {
                let search = Search {
                    compare_max: no_limit_if_zero(*look_at_max),
                    skipped: rank.unsigned_abs().saturating_sub(1),
                    ..Search::new(element, *rank < 0, count.unwrap_or(1))
                };
                let found = open.map_or(Ok(Vec::new()), |open| self.indexes_of(&open, &search))?;
                let mut found = found.into_iter().map(|index| Value::Integer(index as i64));
                if count.is_some() {
                    Value::Array(found.collect())
                } else {
                    found.next().unwrap_or(Value::Nil)
                }
            }
            ListAct::Push { .. }
            | ListAct::Pop { .. }
            | ListAct::Set { .. }
            | ListAct::Trim { .. }
            | ListAct::Remove { .. }
            | ListAct::Insert { .. }
            | ListAct::Move { .. }
            | ListAct::PopFirst { .. }
            | ListAct::PopOne { .. } => return misrouted_error(),
        })
    }

    fn list_elements(
        &self,
        open: &OpenCollection,
        span: Span,
        on_load: impl Fn(&[u8]),
    ) -> ActResult<Vec<Bytes>, R> {
        let Some(range) = span.of_elements(open.head.elements) else { return Ok(Vec::new()) };
        let wanted = range.end - range.start;
        check_count(wanted)?;
        self.load_from(open, (range.start, wanted), on_load)
    }

    /// Loads the elements from this index to the end of the list.
    fn list_tail(&self, open: &OpenCollection, start: u64) -> ActResult<Vec<Bytes>, R> {
        self.list_elements(open, Span { start: start as i64, end: -1 }, |_| {})
    }

    /// Returns the indexes of the matches in search order. No element is kept in memory.
    fn indexes_of(&self, open: &OpenCollection, search: &Search<'_>) -> ActResult<Vec<u64>, R> {
        let length = open.head.elements;
        self.check_count_before_trees(length)?;
        let (compare_max, wanted) =
            (search.compare_max.min(length), search.wanted.min(ELEMENTS_MAX as u64 + 1));
        let (mut found, mut skipped) = (Vec::new(), search.skipped);
        let mut takes_more = |index: u64| {
            if skipped > 0 {
                skipped -= 1
            } else {
                found.push(index)
            }
            (found.len() as u64) < wanted
        };
        if search.from == End::Left {
            self.each_match(open, 0..compare_max, search.element, &mut takes_more)?;
        } else {
            let (mut end, mut size, mut continues) = (length, FIRST_WINDOW, true);
            while continues && end > length - compare_max {
                let (start, mut matches) = (end.saturating_sub(size).max(length - compare_max), Vec::new());
                self.each_match(open, start..end, search.element, &mut |index| {
                    matches.push(index);
                    true
                })?;
                continues = matches.into_iter().rev().all(&mut takes_more);
                (end, size) = (start, WINDOW_MAX.min(size * 2));
            }
        }
        check_count(found.len() as u64)?;
        Ok(found)
    }

    /// Visits the indexes in a range at which the list has this element, until `visit` returns false.
    fn each_match(
        &self,
        open: &OpenCollection,
        range: std::ops::Range<u64>,
        element: &[u8],
        visit: &mut dyn FnMut(u64) -> bool,
    ) -> ActResult<(), R> {
        let mut index = range.start;
        self.each_from(open, range.start, &mut |present| {
            index += 1;
            (present != element || visit(index - 1)) && index < range.end
        })
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn list(&mut self, key: &Key, act: &ListAct) -> ActResult<Value, R> {
        match act {
            ListAct::Push { end, elements, only_if_present } => {
                self.push(key, *end, elements, *only_if_present)
            }
            ListAct::Pop { end, count } => self.pop(key, *end, *count),
            ListAct::Set { index, element } => self.set_element(key, *index, element),
            ListAct::Trim { span } => self.trim(key, *span),
            ListAct::Remove { count, element } => self.remove_from_list(key, *count, element),
            ListAct::Insert { is_before, pivot, element } => self.insert(key, *is_before, pivot, element),
            ListAct::Move { to, from_end, to_end } => {
                self.move_element(key, &key_of(&key.namespace, to), *from_end, *to_end)
            }
            ListAct::PopFirst { others, end, count } => {
                let Some((key, mut open)) = self.first_with_elements(key, others, CollectionKind::List)?
                else {
                    return Ok(Value::NilArray);
                };
                let elements = self.take_elements(&mut open, *end, *count)?;
                self.close(open);
                Ok(Value::Array(vec![Value::Text(key), Value::texts(elements)]))
            }
            ListAct::PopOne { others, end } => {
                let Some((key, mut open)) = self.first_with_elements(key, others, CollectionKind::List)?
                else {
                    return Ok(Value::NilArray);
                };
                let mut elements = self.take_elements(&mut open, *end, 1)?;
                self.close(open);
                Ok(Value::Array(vec![Value::Text(key), Value::of(elements.pop())]))
            }
            ListAct::Length | ListAct::Range { .. } | ListAct::Index { .. } | ListAct::Position { .. } => {
                misrouted_error()
            }
        }
    }

    /// Opens the first of several keys that exists. It must hold a collection of this type.
    pub(super) fn first_with_elements(
        &mut self,
        key: &Key,
        others: &[Bytes],
        kind: CollectionKind,
    ) -> ActResult<Option<(Bytes, OpenCollection)>, R> {
        for bytes in std::iter::once(&key.bytes).chain(others) {
            if let Some(open) = self.view().open(&key_of(&key.namespace, bytes), kind)? {
                return Ok(Some((bytes.clone(), open)));
            }
        }
        Ok(None)
    }

    fn push(
        &mut self,
        key: &Key,
        end: End,
        elements: &[Bytes],
        only_if_present: bool,
    ) -> ActResult<Value, R> {
        if only_if_present && self.view().open(key, CollectionKind::List)?.is_none() {
            return Ok(Value::Integer(0));
        }
        for element in elements {
            self.check_element(&[], element)?;
        }
        let mut open = self.open_or_new(key, CollectionKind::List)?;
        for element in elements {
            self.push_end(&mut open, end, element)?;
        }
        let length = open.head.elements as i64;
        self.close(open);
        Ok(Value::Integer(length))
    }

    fn take_elements(&mut self, open: &mut OpenCollection, end: End, count: u64) -> ActResult<Vec<Bytes>, R> {
        let wanted = count.min(open.head.elements);
        check_count(wanted)?;
        let mut taken = Vec::with_capacity(wanted as usize);
        for _ in 0..wanted {
            let element = self.remove_end(open, end)?;
            self.meter.reserve_answer(element.as_ref().map_or(0, Bytes::len))?;
            taken.extend(element);
        }
        Ok(taken)
    }

    fn pop(&mut self, key: &Key, end: End, count: Option<u64>) -> ActResult<Value, R> {
        let Some(mut open) = self.view().open(key, CollectionKind::List)? else {
            return Ok(if count.is_some() { Value::NilArray } else { Value::Nil });
        };
        let mut elements = self.take_elements(&mut open, end, count.unwrap_or(1))?;
        if count != Some(0) {
            self.close(open);
        }
        Ok(match count {
            Some(_) => Value::texts(elements),
            None => Value::of(elements.pop()),
        })
    }

    fn set_element(&mut self, key: &Key, index: i64, element: &Bytes) -> ActResult<Value, R> {
        let Some(mut open) = self.view().open(key, CollectionKind::List)? else {
            return fault(Fault::NoSuchKey);
        };
        let Some(index) = open.index(index) else { return fault(Fault::IndexOutOfRange) };
        self.check_element(&[], element)?;
        self.change_at(&mut open, index, Change::Replace(element))?;
        self.close(open);
        Ok(Value::OKAY)
    }

    fn trim(&mut self, key: &Key, span: Span) -> ActResult<Value, R> {
        let Some(mut open) = self.view().open(key, CollectionKind::List)? else { return Ok(Value::OKAY) };
        let Some(range) = span.of_elements(open.head.elements) else {
            self.remove(open.key_row);
            return Ok(Value::OKAY);
        };
        let after = open.head.elements - range.end;
        check_count::<R::Error>(range.start + after)?;
        for (end, count) in [(End::Left, range.start), (End::Right, after)] {
            (0..count).try_for_each(|_| self.remove_end(&mut open, end).map(drop))?;
        }
        self.close(open);
        Ok(Value::OKAY)
    }

    fn remove_from_list(&mut self, key: &Key, count: i64, element: &Bytes) -> ActResult<Value, R> {
        let Some(mut open) = self.view().open(key, CollectionKind::List)? else {
            return Ok(Value::Integer(0));
        };
        let mut removed =
            self.view().indexes_of(&open, &Search::new(element, count < 0, count.unsigned_abs()))?;
        removed.sort_unstable();
        let Some(&start) = removed.first() else { return Ok(Value::Integer(0)) };
        if open.complete_tree().is_some() {
            for index in removed.iter().rev() {
                self.change_at(&mut open, *index, Change::Remove)?;
            }
        } else {
            let tail = self.view().list_tail(&open, start)?;
            let kept = (start..).zip(&tail).filter(|(index, _)| removed.binary_search(index).is_err());
            let kept = kept.map(|(_, element)| element.clone()).collect::<Vec<_>>();
            self.rewrite(&mut open, start, &tail, &kept)?;
        }
        self.close(open);
        Ok(Value::count(removed.len()))
    }

    fn insert(&mut self, key: &Key, is_before: bool, pivot: &Bytes, element: &Bytes) -> ActResult<Value, R> {
        let Some(mut open) = self.view().open(key, CollectionKind::List)? else {
            return Ok(Value::Integer(0));
        };
        self.check_element(&[], element)?;
        let Some(at) = self.view().indexes_of(&open, &Search::new(pivot, false, 1))?.pop() else {
            return Ok(Value::Integer(-1));
        };
        let (start, length) = (at + u64::from(!is_before), open.head.elements + 1);
        if open.complete_tree().is_some() {
            self.change_at(&mut open, start, Change::Insert(element))?;
        } else {
            let tail = self.view().list_tail(&open, start)?;
            let new: Vec<Bytes> = std::iter::once(element).chain(&tail).cloned().collect();
            self.rewrite(&mut open, start, &tail, &new)?;
        }
        self.close(open);
        Ok(Value::Integer(length as i64))
    }

    /// Replaces the elements from index `start` to the end, which are `old`, with `new`. This is for a list
    /// that is not wholly in a tree, where elements cannot be inserted or removed in the middle. Unchanged
    /// elements are not written.
    fn rewrite(
        &mut self,
        open: &mut OpenCollection,
        start: u64,
        old: &[Bytes],
        new: &[Bytes],
    ) -> ActResult<(), R> {
        for (index, element) in new.iter().enumerate() {
            match old.get(index) {
                Some(present) if present == element => {}
                Some(_) => _ = self.change_at(open, start + index as u64, Change::Replace(element))?,
                None => self.push_end(open, End::Right, element)?,
            }
        }
        (new.len()..old.len()).try_for_each(|_| self.remove_end(open, End::Right).map(drop))
    }

    fn move_element(&mut self, from: &Key, to: &Key, from_end: End, to_end: End) -> ActResult<Value, R> {
        let Some(mut source) = self.view().open(from, CollectionKind::List)? else { return Ok(Value::Nil) };
        // Check the target's type before anything is changed.
        self.view().open(to, CollectionKind::List)?;
        let Some(element) = self.take_elements(&mut source, from_end, 1)?.pop() else {
            return Ok(Value::Nil);
        };
        if from == to {
            self.push_end(&mut source, to_end, &element)?;
            self.close(source);
            return Ok(Value::Text(element));
        }
        self.close(source);
        let mut target = self.open_or_new(to, CollectionKind::List)?;
        self.push_end(&mut target, to_end, &element)?;
        self.close(target);
        Ok(Value::Text(element))
    }
}
