//! Computes weighted unions, intersections and differences of sorted sets. A plain set counts as a sorted set
//! whose scores are all 1.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ordering::Order;
use dkc_kv::operation::{Aggregate, Combination, Merge};
use dkc_kv::{Key, Value};

use super::score_of;
use crate::Rows;
use crate::head::CollectionKind;
use crate::head::marks::ELEMENT;
use crate::migrate::OldRule;
use crate::operations::collection::check_count;
use crate::operations::collection::rows::OpenCollection;
use crate::operations::{ActResult, EarlyExit, key_of};
use crate::view::View;

type Elements = Vec<(Bytes, f64)>;

/// Returns the score in an element's value. The members of a plain set have no value and score 1.
fn score_in(value: &[u8]) -> f64 {
    if value.is_empty() { 1.0 } else { score_of(value) }
}

impl<R: Rows> View<'_, R> {
    /// Returns the combined elements, sorted by score and then by member.
    pub(crate) fn merged_elements(&self, base_key: &Key, merge: &Merge) -> ActResult<Elements, R> {
        let mut numbered =
            Vec::from_iter(self.sources(base_key, merge.sources.iter())?.into_iter().enumerate());
        // Redis aggregates from the smallest source to the largest, and keeps the NaN of a later source in an
        // intersection. A log entry does so only once every replica does (R1).
        let is_like_redis = merge.combination != Combination::Difference
            && (self.cursors.is_some() || !self.tablet.replays(OldRule::MergesInArgumentOrder));
        if is_like_redis {
            numbered
                .order_by_key(|(number, open)| (open.as_ref().map_or(0, |open| open.head.elements), *number));
        }
        let (numbers, sources): (Vec<usize>, Vec<_>) = numbered.into_iter().unzip();
        let keeps_nan = is_like_redis && merge.combination == Combination::Intersection;
        let score = |source: usize, value: &[u8]| {
            let product = score_in(value) * merge.weights.get(numbers[source]).map_or(1.0, |weight| weight.0);
            if product.is_nan() && !(keeps_nan && source > 0) { 0.0 } else { product }
        };
        let mut elements: Elements = match merge.combination {
            Combination::Union => self.union_scores(&sources, merge.aggregate, &score)?,
            Combination::Intersection => self.intersection_scores(&sources, merge.aggregate, &score)?,
            Combination::Difference => self
                .difference(&sources)?
                .into_iter()
                .map(|(member, value)| (member, score(0, &value)))
                .collect(),
        };
        elements.sort_by(|(a, x), (b, y)| (x + 0.0).total_cmp(&(y + 0.0)).then_with(|| a.cmp(b)));
        Ok(elements)
    }

    pub(crate) fn common_members(&self, key: &Key, others: &[Bytes], limit: u64) -> ActResult<Value, R> {
        let sources = self.sources(key, std::iter::once(&key.bytes).chain(others))?;
        Ok(Value::Integer(self.intersection_length(&sources, limit)? as i64))
    }

    fn sources<'k>(
        &self,
        base_key: &Key,
        keys: impl Iterator<Item = &'k Bytes>,
    ) -> ActResult<Vec<Option<OpenCollection>>, R> {
        let source = |key: &Bytes| {
            let key = key_of(&base_key.namespace, key);
            let open = match self.open(&key, CollectionKind::SortedSet) {
                Err(EarlyExit::Fault(_)) => self.open(&key, CollectionKind::Set)?,
                open => open?,
            };
            self.check_count_before_trees(open.as_ref().map_or(0, |open| open.head.elements))?;
            Ok(open)
        };
        keys.map(source).collect()
    }

    fn union_scores(
        &self,
        sources: &[Option<OpenCollection>],
        aggregate: Aggregate,
        score: &dyn Fn(usize, &[u8]) -> f64,
    ) -> ActResult<Elements, R> {
        let mut scores = BTreeMap::new();
        for (source, open) in sources.iter().enumerate() {
            let Some(open) = open else { continue };
            check_count(open.head.elements)?;
            self.each(open, &[ELEMENT], &[], &mut |member, value| {
                let score = score(source, value);
                let merge = |known: &mut f64| *known = aggregate_scores(aggregate, *known, score);
                scores.entry(self.meter.load(member)).and_modify(merge).or_insert(score);
                true
            })?;
        }
        Ok(scores.into_iter().collect())
    }

    /// The scores are aggregated in the order of the sources, because a sum of floats depends on its order.
    fn intersection_scores(
        &self,
        sources: &[Option<OpenCollection>],
        aggregate: Aggregate,
        score: &dyn Fn(usize, &[u8]) -> f64,
    ) -> ActResult<Elements, R> {
        let members = self.intersection(sources)?;
        let names: Vec<&[u8]> = members.iter().map(|(member, _)| &member[..]).collect();
        let mut scores = vec![0.0; members.len()];
        for (source, open) in sources.iter().flatten().enumerate() {
            for (known, value) in scores.iter_mut().zip(self.elements_named(open, &names)?) {
                let score = score(source, &value.unwrap_or_default());
                *known = if source == 0 { score } else { aggregate_scores(aggregate, *known, score) };
            }
        }
        Ok(members.into_iter().map(|(member, _)| member).zip(scores).collect())
    }
}

fn aggregate_scores(aggregate: Aggregate, one: f64, other: f64) -> f64 {
    match aggregate {
        Aggregate::Sum if (one + other).is_nan() => 0.0,
        Aggregate::Sum => one + other,
        // `f64::min` is avoided, because its choice between 0 and -0 depends on the build (R1).
        Aggregate::Min if other < one => other,
        Aggregate::Max if other > one => other,
        Aggregate::Min | Aggregate::Max => one,
    }
}
