//! Implements the hash commands. Each field is an element. See also `field_order` and `field_expiry`.

mod field_expiry;
pub(super) mod field_order;

use bytes::Bytes;
use dkc_kv::decimal::SumError;
use dkc_kv::number::{CounterError, Delta};
use dkc_kv::operation::HashAct;
use dkc_kv::{Fault, Key, Value, decimal, number};

use super::collection::rows::OpenCollection;
use super::collection::scan::ScanRange;
use super::{ActResult, fault, misrouted_error};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::CollectionKind;
use crate::view::View;

/// Whether overwriting a field keeps or clears its expiry time.
pub(super) enum OldExpiry {
    Keep,
    Clear,
}

impl<R: Rows> View<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn hash(&self, key: &Key, act: &HashAct) -> ActResult<Value, R> {
        let open = self.open(key, CollectionKind::Hash)?;
        Ok(match act {
            HashAct::Get { field } => Value::of(self.field(open.as_ref(), field)?),
            HashAct::GetMany { fields } => {
                let each =
                    fields.iter().map(|field| self.charge_answer_value(self.field(open.as_ref(), field)?));
                Value::Array(each.collect::<Result<_, _>>()?)
            }
            HashAct::All => {
                self.meter.reserve_answer(open.as_ref().map_or(0, |open| open.head.bytes as usize))?;
                Value::Map(flatten_pairs(self.all_fields(open)?))
            }
            HashAct::Fields => {
                let Some(open) = open else { return Ok(Value::Array(Vec::new())) };
                let fields = self.names(Some(&open))?.into_iter().map(|field| (field, Bytes::new()));
                Value::texts(self.in_order(&open, fields.collect())?.into_iter().map(|(field, _)| field))
            }
            HashAct::Values => Value::texts(self.all_fields(open)?.into_iter().map(|(_, value)| value)),
            HashAct::Length => Value::Integer(open.map_or(0, |open| open.head.elements as i64)),
            HashAct::Exists { field } => Value::flag(self.field(open.as_ref(), field)?.is_some()),
            HashAct::ValueLength { field } => {
                Value::count(self.field(open.as_ref(), field)?.map_or(0, |value| value.len()))
            }
            HashAct::Scan { after, count } => {
                self.scan_hash(open, ScanRange::of_all(*after, *count), true)?
            }
            HashAct::Random { count, with_values, seed } => {
                let mut some = self.drawn(open.as_ref(), *seed, count.unwrap_or(1))?;
                if count.is_none() {
                    return Ok(Value::of(some.pop().map(|(field, _)| field)));
                }
                match with_values {
                    true => Value::Pairs(flatten_pairs(some)),
                    false => Value::texts(some.into_iter().map(|(field, _)| field)),
                }
            }
            HashAct::Set { .. }
            | HashAct::SetIfAbsent { .. }
            | HashAct::Delete { .. }
            | HashAct::Increment { .. }
            | HashAct::IncrementFloat { .. } => return misrouted_error(),
        })
    }

    pub(super) fn scan_hash(
        &self,
        open: Option<OpenCollection>,
        range: ScanRange<'_>,
        with_values: bool,
    ) -> ActResult<Value, R> {
        let (mut found, next) = self.scan_elements(open.as_ref(), range)?;
        if let Some(open) = &open {
            found = self.in_order(open, found)?;
        }
        let elements = if with_values {
            Value::Array(flatten_pairs(found))
        } else {
            Value::texts(found.into_iter().map(|(field, _)| field))
        };
        Ok(Value::Array(vec![Value::Text(next), elements]))
    }

    fn field(&self, open: Option<&OpenCollection>, field: &[u8]) -> Result<Option<Bytes>, R::Error> {
        open.map_or(Ok(None), |open| self.element(open, field))
    }

    fn all_fields(&self, open: Option<OpenCollection>) -> ActResult<Vec<(Bytes, Bytes)>, R> {
        open.map_or(Ok(Vec::new()), |open| self.in_order(&open, self.elements(&open)?))
    }
}

/// Flattens pairs into alternating names and values.
fn flatten_pairs(all: Vec<(Bytes, Bytes)>) -> Vec<Value> {
    all.into_iter().flat_map(|(name, value)| [Value::Text(name), Value::Text(value)]).collect()
}

impl<R: Rows> ApplyContext<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn hash(&mut self, key: &Key, act: &HashAct) -> ActResult<Value, R> {
        match act {
            HashAct::Set { pairs, says_okay } => {
                for (field, value) in pairs {
                    self.check_element(field, value)?;
                }
                let mut open = self.open_or_new(key, CollectionKind::Hash)?;
                let pairs = pairs.iter().map(|(field, value)| (field, value));
                let added = self.put_fields(&mut open, pairs, OldExpiry::Clear)?;
                self.close(open);
                Ok(if *says_okay { Value::OKAY } else { Value::count(added) })
            }
            HashAct::SetIfAbsent { field, value } => {
                let open = self.view().open(key, CollectionKind::Hash)?;
                if self.view().field(open.as_ref(), field)?.is_some() {
                    return Ok(Value::Integer(0));
                }
                self.set_field(key, field, value.clone())?;
                Ok(Value::Integer(1))
            }
            HashAct::Delete { fields } => {
                let Some(mut open) = self.view().open(key, CollectionKind::Hash)? else {
                    return Ok(Value::Integer(0));
                };
                let removed = self.remove_fields(&mut open, fields)?;
                if removed > 0 {
                    self.close(open);
                }
                Ok(Value::count(removed))
            }
            HashAct::Increment { field, by } => {
                let open = self.view().open(key, CollectionKind::Hash)?;
                let old = self.view().field(open.as_ref(), field)?;
                let counted = match number::count(old.as_deref().unwrap_or(b"0"), Delta::Signed { by: *by }) {
                    Ok(counted) => counted,
                    Err(CounterError::NotANumber) => return fault(Fault::HashNotAnInteger),
                    Err(CounterError::OutOfRange) => return fault(Fault::Overflow),
                };
                let number = number::parse_exact(&counted.number).unwrap_or_default();
                self.set_field(key, field, counted.value.into())?;
                Ok(Value::Integer(number))
            }
            HashAct::IncrementFloat { field, by } => {
                let open = self.view().open(key, CollectionKind::Hash)?;
                let old = self.view().field(open.as_ref(), field)?;
                let sum = match decimal::sum(old.as_deref().unwrap_or(b"0"), by) {
                    Ok(sum) => Bytes::from(sum),
                    Err(SumError::NotANumber) => return fault(Fault::HashNotAFloat),
                    Err(SumError::Infinite) => return fault(Fault::Infinite),
                };
                self.set_field(key, field, sum.clone())?;
                Ok(Value::Text(sum))
            }
            HashAct::Get { .. }
            | HashAct::GetMany { .. }
            | HashAct::All
            | HashAct::Fields
            | HashAct::Values
            | HashAct::Length
            | HashAct::Exists { .. }
            | HashAct::ValueLength { .. }
            | HashAct::Scan { .. }
            | HashAct::Random { .. } => misrouted_error(),
        }
    }

    fn set_field(&mut self, key: &Key, field: &Bytes, value: Bytes) -> ActResult<(), R> {
        self.check_element(field, &value)?;
        let mut open = self.open_or_new(key, CollectionKind::Hash)?;
        self.put_fields(&mut open, [(field, &value)], OldExpiry::Keep)?;
        self.close(open);
        Ok(())
    }

    /// Adds or replaces fields, and returns how many are new. The pages of the hash depend on how the fields
    /// are divided among calls, so a caller must not change that (R1).
    pub(super) fn put_fields<'f>(
        &mut self,
        open: &mut OpenCollection,
        pairs: impl IntoIterator<Item = (&'f Bytes, &'f Bytes)>,
        old_expiry: OldExpiry,
    ) -> ActResult<usize, R> {
        let (before, mut added) = (open.head.elements, Vec::new());
        for (field, value) in pairs {
            if self.put_element(open, field, value)? {
                added.push(field);
            } else if matches!(old_expiry, OldExpiry::Clear) {
                self.set_field_expiry(open, field, None)?;
            }
        }
        self.update_field_order(open, before, &added)?;
        Ok(added.len())
    }

    pub(super) fn remove_fields(
        &mut self,
        open: &mut OpenCollection,
        fields: &[Bytes],
    ) -> ActResult<usize, R> {
        let (before, mut removed) = (open.head.elements, Vec::new());
        for field in fields {
            if self.remove_element(open, field)? {
                self.set_field_expiry(open, field, None)?;
                removed.push(field);
            }
        }
        self.update_field_order(open, before, &removed)?;
        Ok(removed.len())
    }

    /// Removes the named elements, and returns how many of them existed.
    pub(super) fn remove_all(&mut self, open: &mut OpenCollection, names: &[Bytes]) -> ActResult<usize, R> {
        let mut removed = 0;
        for name in names {
            removed += usize::from(self.remove_element(open, name)?);
        }
        Ok(removed)
    }
}
