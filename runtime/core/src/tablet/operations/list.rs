//! Lists: each element in a row with its position, so that both ends are reached at once. What changes the
//! middle (`LINSERT`, `LREM`) rewrites the elements behind it.

use bytes::Bytes;

use super::collection::{ELEMENT, Open, check_count};
use super::{Ran, fault, key_of, misrouted};
use crate::kv::operation::{End, ListAct, Span};
use crate::kv::{Fault, Key, Value};
use crate::tablet::Rows;
use crate::tablet::apply::ApplyContext;
use crate::tablet::head::CollectionKind;
use crate::tablet::view::View;

impl Open {
    /// The name of the row of an element by its index.
    fn position(&self, index: u64) -> [u8; 8] {
        self.head.first.wrapping_add(index).to_be_bytes()
    }

    /// Counted from the end if negative.
    fn index(&self, index: i64) -> Option<u64> {
        let length = i64::try_from(self.head.elements).ok()?;
        let index = if index < 0 { index.checked_add(length)? } else { index };
        (0..length).contains(&index).then_some(index as u64)
    }
}

impl<R: Rows> View<'_, R> {
    pub(super) fn list(&self, key: &Key, act: &ListAct) -> Ran<Value, R> {
        let open = self.open(key, CollectionKind::List)?;
        Ok(match act {
            ListAct::Length => Value::Integer(open.map_or(0, |open| open.head.elements as i64)),
            ListAct::Index { index } => {
                let Some(open) = open else { return Ok(Value::Nil) };
                let Some(index) = open.index(*index) else { return Ok(Value::Nil) };
                Value::of(self.element(&open, &open.position(index))?)
            }
            ListAct::Range { span } => match open {
                Some(open) => {
                    let count_answer = |element: &[u8]| self.meter.count_answer(element.len());
                    Value::texts(self.list_elements(&open, *span, count_answer)?)
                }
                None => Value::Array(Vec::new()),
            },
            ListAct::Position { element, rank, count, look_at_max } => {
                let Some(open) = open else { return Ok(positions(&[], 0, *rank, *count, 0)) };
                positions(&self.indexes_of(&open, element)?, open.head.elements, *rank, *count, *look_at_max)
            }
            _ => return misrouted(),
        })
    }

    fn list_elements(&self, open: &Open, span: Span, on_load: impl Fn(&[u8])) -> Ran<Vec<Bytes>, R> {
        let Some(range) = span.of_elements(open.head.elements) else { return Ok(Vec::new()) };
        let wanted = range.end - range.start;
        check_count(wanted)?;
        let mut all = Vec::new();
        self.each(open, ELEMENT, &open.position(range.start), &mut |_, element| {
            on_load(element);
            all.push(self.meter.load(element));
            (all.len() as u64) < wanted
        })?;
        Ok(all)
    }

    /// The elements from this index to the end of the list.
    fn list_tail(&self, open: &Open, start: u64) -> Ran<Vec<Bytes>, R> {
        self.list_elements(open, Span { start: start as i64, end: -1 }, |_| {})
    }

    /// The indexes at which the list has this element, in ascending order. No element is loaded.
    fn indexes_of(&self, open: &Open, element: &[u8]) -> Ran<Vec<u64>, R> {
        check_count(open.head.elements)?;
        let (mut found, mut index) = (Vec::new(), 0);
        self.each(open, ELEMENT, &open.position(0), &mut |_, present| {
            found.extend((present == element).then_some(index));
            index += 1;
            index < open.head.elements
        })?;
        Ok(found)
    }
}

/// The answer of `LPOS`, from the indexes of all matches in a list of this length.
fn positions(matches: &[u64], length: u64, rank: i64, count: Option<u64>, look_at_max: u64) -> Value {
    let limit = if look_at_max == 0 { u64::MAX } else { look_at_max };
    let skipped = (rank.unsigned_abs() as usize).saturating_sub(1);
    let wanted = match count {
        None => 1,
        Some(0) => usize::MAX,
        Some(count) => usize::try_from(count).unwrap_or(usize::MAX),
    };
    let (matches, value) = (matches.iter(), |index: &u64| Value::Integer(*index as i64));
    let found: Vec<Value> = if rank >= 0 {
        matches.filter(|index| **index < limit).skip(skipped).take(wanted).map(value).collect()
    } else {
        matches
            .rev()
            .filter(|index| length - **index <= limit)
            .skip(skipped)
            .take(wanted)
            .map(value)
            .collect()
    };
    match count {
        Some(_) => Value::Array(found),
        None => found.into_iter().next().unwrap_or(Value::Nil),
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(super) fn list(&mut self, key: &Key, act: &ListAct) -> Ran<Value, R> {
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
            _ => misrouted(),
        }
    }

    /// The first of several keys that has a collection of this type.
    pub(super) fn first_with_elements(
        &mut self,
        key: &Key,
        others: &[Bytes],
        kind: CollectionKind,
    ) -> Ran<Option<(Bytes, Open)>, R> {
        for bytes in std::iter::once(&key.bytes).chain(others) {
            if let Some(open) = self.view().open(&key_of(&key.namespace, bytes), kind)? {
                return Ok(Some((bytes.clone(), open)));
            }
        }
        Ok(None)
    }

    fn push(&mut self, key: &Key, end: End, elements: &[Bytes], only_if_present: bool) -> Ran<Value, R> {
        if only_if_present && self.view().open(key, CollectionKind::List)?.is_none() {
            return Ok(Value::Integer(0));
        }
        for element in elements {
            self.check_element(&[], element)?;
        }
        let mut open = self.open_or_new(key, CollectionKind::List)?;
        for element in elements {
            self.push_one(&mut open, end, element.clone())?;
        }
        let length = open.head.elements as i64;
        self.close(open);
        Ok(Value::Integer(length))
    }

    fn push_one(&mut self, open: &mut Open, end: End, element: Bytes) -> Ran<(), R> {
        let index = match end {
            End::Left => {
                open.head.first = open.head.first.wrapping_sub(1);
                0
            }
            End::Right => open.head.elements,
        };
        let name = open.position(index);
        self.put_element(open, &name, element)?;
        Ok(())
    }

    fn take_elements(&mut self, open: &mut Open, end: End, count: u64) -> Ran<Vec<Bytes>, R> {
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

    /// Removes the first or last element of a list that is not empty.
    fn remove_end(&mut self, open: &mut Open, end: End) -> Ran<Option<Bytes>, R> {
        let index = if end == End::Left { 0 } else { open.head.elements - 1 };
        let name = open.position(index);
        let element = self.remove_element(open, &name)?;
        if end == End::Left {
            open.head.first = open.head.first.wrapping_add(1);
        }
        Ok(element)
    }

    fn pop(&mut self, key: &Key, end: End, count: Option<u64>) -> Ran<Value, R> {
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

    fn set_element(&mut self, key: &Key, index: i64, element: &Bytes) -> Ran<Value, R> {
        let Some(mut open) = self.view().open(key, CollectionKind::List)? else {
            return fault(Fault::NoSuchKey);
        };
        let Some(index) = open.index(index) else { return fault(Fault::IndexOutOfRange) };
        self.check_element(&[], element)?;
        let name = open.position(index);
        self.put_element(&mut open, &name, element.clone())?;
        self.close(open);
        Ok(Value::OKAY)
    }

    fn trim(&mut self, key: &Key, span: Span) -> Ran<Value, R> {
        let Some(mut open) = self.view().open(key, CollectionKind::List)? else { return Ok(Value::OKAY) };
        let Some(range) = span.of_elements(open.head.elements) else {
            self.remove(open.key_row);
            return Ok(Value::OKAY);
        };
        let behind = open.head.elements - range.end;
        check_count::<R::Error>(range.start + behind)?;
        for (end, count) in [(End::Left, range.start), (End::Right, behind)] {
            (0..count).try_for_each(|_| self.remove_end(&mut open, end).map(drop))?;
        }
        self.close(open);
        Ok(Value::OKAY)
    }

    fn remove_from_list(&mut self, key: &Key, count: i64, element: &Bytes) -> Ran<Value, R> {
        let Some(open) = self.view().open(key, CollectionKind::List)? else { return Ok(Value::Integer(0)) };
        let matches = self.view().indexes_of(&open, element)?;
        let wanted = if count == 0 { usize::MAX } else { count.unsigned_abs() as usize }.min(matches.len());
        let removed = if count >= 0 { &matches[..wanted] } else { &matches[matches.len() - wanted..] };
        let Some(&start) = removed.first() else { return Ok(Value::Integer(0)) };
        let tail = self.view().list_tail(&open, start)?;
        let kept = (start..).zip(&tail).filter(|(index, _)| removed.binary_search(index).is_err());
        let kept = kept.map(|(_, element)| element.clone()).collect::<Vec<_>>();
        self.rewrite(open, start, &tail, &kept)?;
        Ok(Value::count(removed.len()))
    }

    fn insert(&mut self, key: &Key, is_before: bool, pivot: &Bytes, element: &Bytes) -> Ran<Value, R> {
        let Some(open) = self.view().open(key, CollectionKind::List)? else { return Ok(Value::Integer(0)) };
        self.check_element(&[], element)?;
        let Some(&at) = self.view().indexes_of(&open, pivot)?.first() else { return Ok(Value::Integer(-1)) };
        let (start, length) = (at + u64::from(!is_before), open.head.elements + 1);
        let tail = self.view().list_tail(&open, start)?;
        let new: Vec<Bytes> = std::iter::once(element).chain(&tail).cloned().collect();
        self.rewrite(open, start, &tail, &new)?;
        Ok(Value::Integer(length as i64))
    }

    /// Replaces the elements from index `start` on. Elements that stay in their place are not written.
    fn rewrite(&mut self, mut open: Open, start: u64, old: &[Bytes], new: &[Bytes]) -> Ran<(), R> {
        for (index, element) in
            new.iter().enumerate().filter(|(index, element)| old.get(*index) != Some(*element))
        {
            let name = open.position(start + index as u64);
            self.put_element(&mut open, &name, element.clone())?;
        }
        for index in new.len()..old.len() {
            let name = open.position(start + index as u64);
            self.remove_element(&mut open, &name)?;
        }
        self.close(open);
        Ok(())
    }

    fn move_element(&mut self, from: &Key, to: &Key, from_end: End, to_end: End) -> Ran<Value, R> {
        let Some(mut source) = self.view().open(from, CollectionKind::List)? else { return Ok(Value::Nil) };
        // Looked at before anything is changed.
        self.view().open(to, CollectionKind::List)?;
        let Some(element) = self.take_elements(&mut source, from_end, 1)?.pop() else {
            return Ok(Value::Nil);
        };
        if from == to {
            self.push_one(&mut source, to_end, element.clone())?;
            self.close(source);
            return Ok(Value::Text(element));
        }
        self.close(source);
        let mut target = self.open_or_new(to, CollectionKind::List)?;
        self.push_one(&mut target, to_end, element.clone())?;
        self.close(target);
        Ok(Value::Text(element))
    }
}
