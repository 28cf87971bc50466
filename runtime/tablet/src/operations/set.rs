//! Implements the set commands. Each member is an element without a value.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkc_kv::operation::{Combination, SetAct};
use dkc_kv::{Key, Value};

use super::collection::check_count;
use super::collection::rows::OpenCollection;
use super::collection::scan::ScanRange;
use super::{ActResult, key_of, misrouted_error};
use crate::Rows;
use crate::apply::ApplyContext;
use crate::head::CollectionKind;
use crate::migrate::OldRule;
use crate::view::View;

impl<R: Rows> View<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn set(&self, key: &Key, act: &SetAct) -> ActResult<Value, R> {
        // These commands open all their keys first. A key of another type is an error even if another key is
        // absent.
        #[expect(clippy::wildcard_enum_match_arm, reason = "the next match names every action")]
        match act {
            SetAct::Combine { combination, others } => {
                let keys = std::iter::once(&key.bytes).chain(others);
                let members = self.combine(*combination, key, keys)?;
                return Ok(Value::Set(members.into_iter().map(Value::Text).collect()));
            }
            SetAct::IntersectionLength { others, limit } => {
                let sets = self.sets(key, std::iter::once(&key.bytes).chain(others))?;
                return Ok(Value::Integer(self.intersection_length(&sets, *limit)? as i64));
            }
            _ => {}
        }
        let open = self.open(key, CollectionKind::Set)?;
        let contains = |member: &Bytes| -> ActResult<Value, R> {
            let Some(open) = &open else { return Ok(Value::flag(false)) };
            Ok(Value::flag(self.element(open, member)?.is_some()))
        };
        Ok(match act {
            SetAct::Contains { member } => contains(member)?,
            SetAct::ContainsMany { members } => {
                Value::Array(members.iter().map(contains).collect::<Result<_, _>>()?)
            }
            SetAct::Members => {
                self.meter.reserve_answer(open.as_ref().map_or(0, |open| open.head.bytes as usize))?;
                Value::Set(self.names(open.as_ref())?.into_iter().map(Value::Text).collect())
            }
            SetAct::Length => Value::Integer(open.map_or(0, |open| open.head.elements as i64)),
            SetAct::Random { count, seed } => {
                let mut some = self.random_members(open.as_ref(), *seed, count.unwrap_or(1))?;
                if count.is_some() { Value::texts(some) } else { Value::of(some.pop()) }
            }
            SetAct::Scan { after, count } => self.scan_set(open, ScanRange::of_all(*after, *count))?,
            SetAct::Add { .. }
            | SetAct::Remove { .. }
            | SetAct::Pop { .. }
            | SetAct::Move { .. }
            | SetAct::Combine { .. }
            | SetAct::CombineInto { .. }
            | SetAct::IntersectionLength { .. } => return misrouted_error(),
        })
    }

    pub(super) fn scan_set(&self, open: Option<OpenCollection>, range: ScanRange<'_>) -> ActResult<Value, R> {
        let (found, next) = self.scan_elements(open.as_ref(), range)?;
        let members = Vec::from_iter(found.into_iter().map(|(member, _)| Value::Text(member)));
        // A scan in a log entry must get the same answer in every release (R1).
        let ordered = self.cursors.and_then(|_| dkc_kv::in_integer_order(&members));
        Ok(Value::Array(vec![Value::Text(next), Value::Array(ordered.unwrap_or(members))]))
    }

    fn random_members(
        &self,
        open: Option<&OpenCollection>,
        seed: u64,
        count: i64,
    ) -> ActResult<Vec<Bytes>, R> {
        Ok(self.drawn(open, seed, count)?.into_iter().map(|(member, _)| member).collect())
    }

    fn sets<'k>(
        &self,
        base_key: &Key,
        keys: impl Iterator<Item = &'k Bytes>,
    ) -> ActResult<Vec<Option<OpenCollection>>, R> {
        let sets = keys.map(|key| self.open(&key_of(&base_key.namespace, key), CollectionKind::Set));
        let sets: Vec<Option<OpenCollection>> = sets.collect::<Result<_, _>>()?;
        self.check_count_before_trees(total_elements(&sets))?;
        Ok(sets)
    }

    /// Returns the union, intersection or difference of the sets, in ascending order.
    fn combine<'k>(
        &self,
        combination: Combination,
        base_key: &Key,
        keys: impl Iterator<Item = &'k Bytes>,
    ) -> ActResult<Vec<Bytes>, R> {
        let sets = self.sets(base_key, keys)?;
        let members = match combination {
            Combination::Intersection => self.intersection(&sets)?,
            Combination::Difference => self.difference(&sets)?,
            Combination::Union => {
                check_count(total_elements(&sets))?;
                let mut union = BTreeSet::new();
                for open in &sets {
                    union.extend(self.names(open.as_ref())?);
                }
                return Ok(union.into_iter().collect());
            }
        };
        Ok(members.into_iter().map(|(member, _)| member).collect())
    }
}

fn total_elements(sets: &[Option<OpenCollection>]) -> u64 {
    sets.iter().flatten().map(|open| open.head.elements).sum()
}

impl<R: Rows> ApplyContext<'_, R> {
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(super) fn set(&mut self, key: &Key, act: &SetAct) -> ActResult<Value, R> {
        match act {
            SetAct::Add { members } => {
                for member in members {
                    self.check_element(member, &[])?;
                }
                let mut open = self.open_or_new(key, CollectionKind::Set)?;
                let before = open.head.elements;
                for member in members {
                    self.put_element(&mut open, member, &[])?;
                }
                let added = open.head.elements - before;
                if added > 0 {
                    self.close(open);
                }
                Ok(Value::Integer(added as i64))
            }
            SetAct::Remove { members } => {
                let Some(mut open) = self.view().open(key, CollectionKind::Set)? else {
                    return Ok(Value::Integer(0));
                };
                let removed = self.remove_all(&mut open, members)?;
                if removed > 0 {
                    self.close(open);
                }
                Ok(Value::count(removed))
            }
            SetAct::Pop { count, seed } => {
                let Some(mut open) = self.view().open(key, CollectionKind::Set)? else {
                    return Ok(if count.is_some() { Value::Set(Vec::new()) } else { Value::Nil });
                };
                let wanted = i64::try_from(count.unwrap_or(1)).unwrap_or(i64::MAX);
                let mut taken = self.view().random_members(Some(&open), *seed, wanted)?;
                if self.remove_all(&mut open, &taken)? > 0 {
                    self.close(open);
                }
                Ok(match count {
                    Some(_) => Value::Set(taken.into_iter().map(Value::Text).collect()),
                    None => Value::of(taken.pop()),
                })
            }
            SetAct::Move { to, member } => self.move_member(key, &key_of(&key.namespace, to), member),
            SetAct::CombineInto { combination, sources } => {
                let members = self.view().combine(*combination, key, sources.iter())?;
                let mut open = self.open_replacing(key, CollectionKind::Set)?;
                for member in &members {
                    self.put_element(&mut open, member, &[])?;
                }
                self.close(open);
                Ok(Value::count(members.len()))
            }
            SetAct::Contains { .. }
            | SetAct::ContainsMany { .. }
            | SetAct::Members
            | SetAct::Length
            | SetAct::Random { .. }
            | SetAct::Combine { .. }
            | SetAct::IntersectionLength { .. }
            | SetAct::Scan { .. } => misrouted_error(),
        }
    }

    fn move_member(&mut self, from: &Key, to: &Key, member: &Bytes) -> ActResult<Value, R> {
        let Some(mut source) = self.view().open(from, CollectionKind::Set)? else {
            return Ok(Value::Integer(0));
        };
        self.view().open(to, CollectionKind::Set)?;
        if from == to {
            return Ok(Value::flag(self.view().element(&source, member)?.is_some()));
        }
        if !self.remove_element(&mut source, member)? {
            return Ok(Value::Integer(0));
        }
        self.close(source);
        let mut target = self.open_or_new(to, CollectionKind::Set)?;
        if self.tablet.replays(OldRule::MoveRewritesTarget) || self.view().element(&target, member)?.is_none()
        {
            self.put_element(&mut target, member, &[])?;
            self.close(target);
        }
        Ok(Value::Integer(1))
    }
}
