//! Implements `SORT`. The keys that its `BY` and `GET` patterns name must be in the slot of the sorted key.

use bytes::Bytes;
use dkc_cluster::ring::slot_of;
use dkc_kv::decimal::parse_float;
use dkc_kv::operation::{End, ListAct, Sort};
use dkc_kv::{Fault, KEY_MAX_BYTES, Key, Score, Value};

use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::CollectionKind;
use crate::operations::collection::check_count;
use crate::operations::{ActResult, fault, key_of, refuse};
use crate::view::View;

/// The meaning of a `BY` or `GET` pattern for one element.
pub(crate) enum PatternTarget<'p> {
    /// The pattern names no key, and has this value.
    Known(Option<Bytes>),
    /// A string, or a field of a hash.
    Key(Bytes, Option<&'p [u8]>),
    TooLong,
}

pub(crate) fn pattern_target<'p>(pattern: &'p [u8], element: &Bytes) -> PatternTarget<'p> {
    let Some(star) = memchr::memchr(b'*', pattern) else {
        return PatternTarget::Known((pattern == b"#").then(|| element.clone()));
    };
    let rest = &pattern[star + 1..];
    let (rest, field) = match memchr::memmem::find(rest, b"->") {
        Some(arrow) if arrow + 2 < rest.len() => (&rest[..arrow], Some(&rest[arrow + 2..])),
        _ => (rest, None),
    };
    if pattern.len() + element.len() > KEY_MAX_BYTES {
        return PatternTarget::TooLong;
    }
    PatternTarget::Key([&pattern[..star], element, rest].concat().into(), field)
}

impl<R: Rows> View<'_, R> {
    pub(crate) fn sorted_elements(&self, key: &Key, sort: &Sort) -> ActResult<Vec<Option<Bytes>>, R> {
        let mut elements = self.unsorted_elements(key)?;
        let mut bytes = 0;
        let mut look_up = |pattern: &[u8], element: &Bytes, is_weight: bool| {
            let found = self.look_up(key, pattern, element)?;
            let length = found.as_ref().map_or(0, Bytes::len);
            // Until the tablet uses trees, the sort weights count against the size limit of the answer. The
            // replay of an old log must keep that rule, so that all replicas decide alike (R1).
            if !is_weight || !self.tablet.uses_trees() {
                bytes += length;
            } else if sort.by.is_some() {
                self.meter.count_loaded(length);
                self.meter.check()?;
            }
            if bytes > self.collected_max_bytes() { fault(Fault::AnswerTooLarge) } else { Ok(found) }
        };
        if sort.by.as_ref().is_none_or(|by_pattern| by_pattern.contains(&b'*')) {
            let mut weighed = Vec::with_capacity(elements.len());
            for element in elements {
                let weight = look_up(sort.by.as_deref().unwrap_or(b"#"), &element, true)?;
                let (text, number) = if sort.by_bytes { (weight, None) } else { (None, weight) };
                let Some(number) = number
                    .filter(|number| !number.is_empty())
                    .map_or(Some(0.0), |number| parse_float(&number))
                else {
                    return refuse("ERR One or more scores can't be converted into double");
                };
                weighed.push((Score(number + 0.0), text, element));
            }
            weighed.sort();
            elements = weighed.into_iter().map(|(.., element)| element).collect();
        }
        if sort.is_descending {
            elements.reverse();
        }
        let wanted = elements
            .into_iter()
            .skip(sort.offset as usize)
            .take(sort.count.map_or(usize::MAX, |count| count as usize));
        if sort.gets.is_empty() {
            return Ok(wanted.map(Some).collect());
        }
        check_count((wanted.len() * sort.gets.len()) as u64)?;
        let mut all = Vec::new();
        for element in wanted {
            for pattern in &sort.gets {
                all.push(look_up(pattern, &element, false)?);
            }
        }
        Ok(all)
    }

    fn unsorted_elements(&self, key: &Key) -> ActResult<Vec<Bytes>, R> {
        let kind = self.find_row(key)?.head().map_or(CollectionKind::List, |head| head.kind);
        let Some(open) = self.open(key, kind)? else { return Ok(Vec::new()) };
        match kind {
            CollectionKind::List => {
                Ok(self.elements(&open)?.into_iter().map(|(_, element)| element).collect())
            }
            CollectionKind::Set => self.names(Some(&open)),
            CollectionKind::SortedSet => {
                Ok(self.ends(&open, false, u64::MAX)?.into_iter().map(|(member, _)| member).collect())
            }
            CollectionKind::Hash | CollectionKind::Stream | CollectionKind::PagedString => {
                fault(Fault::WrongType)
            }
        }
    }

    fn look_up(&self, base_key: &Key, pattern: &[u8], element: &Bytes) -> ActResult<Option<Bytes>, R> {
        let (key, field) = match pattern_target(pattern, element) {
            PatternTarget::Known(value) => return Ok(value),
            PatternTarget::Key(name, field) => (key_of(&base_key.namespace, &name), field),
            PatternTarget::TooLong => return fault(Fault::ElementTooLong),
        };
        if slot_of(&key.namespace, &key.bytes) != slot_of(&key.namespace, &base_key.bytes) {
            return fault(Fault::CrossSlot);
        }
        let found = if field.is_some() { self.find_row(&key)? } else { self.find_with_value(&key)? };
        match (field, found.head().map(|head| head.kind)) {
            (None, None) => Ok(found.live().map(|record| record.value.clone())),
            (Some(field), Some(CollectionKind::Hash)) => self.unexpired_field(&key, field),
            _ => Ok(None),
        }
    }
}

impl<R: Rows> ApplyContext<'_, R> {
    pub(crate) fn sort_into(&mut self, key: &Key, sort: &Sort) -> ActResult<Value, R> {
        let elements: Vec<Bytes> =
            self.view().sorted_elements(key, sort)?.into_iter().map(Option::unwrap_or_default).collect();
        elements.iter().try_for_each(|element| self.check_element(&[], element))?;
        let into = key_of(&key.namespace, sort.into.as_ref().unwrap_or(&key.bytes));
        self.remove(self.find_row(&into)?);
        self.list(&into, &ListAct::Push { end: End::Right, elements, only_if_present: false })
    }
}
