//! Computes intersections and differences of sets and sorted sets. One input is walked and the others are
//! probed, so a small input makes the command cheap even if the others are large.

use bytes::Bytes;

use super::check_count;
use super::rows::OpenCollection;
use crate::Rows;
use crate::head::marks::ELEMENT;
use crate::operations::ActResult;
use crate::view::View;

/// The members of one input are looked up in the others in portions, so that a portion reads each tree page
/// only once. The first portion is small, because a command with a `LIMIT` may need few members.
const FIRST_PORTION_MEMBERS: usize = 16;
const PORTION_MAX: usize = 1024;

/// A member and its value: nothing in a set, the score in a sorted set.
pub(crate) type Member = (Bytes, Bytes);

impl<R: Rows> View<'_, R> {
    /// Returns the members that all inputs have, in ascending order.
    pub(crate) fn intersection(&self, inputs: &[Option<OpenCollection>]) -> ActResult<Vec<Member>, R> {
        let mut members = Vec::new();
        self.each_common(inputs, &mut |portion| self.keep(&mut members, portion))?;
        Ok(members)
    }

    /// Counts up to `limit` common members, or all of them if it is 0.
    pub(crate) fn intersection_length(
        &self,
        inputs: &[Option<OpenCollection>],
        limit: u64,
    ) -> ActResult<u64, R> {
        let (mut count, limit) = (0, if limit == 0 { u64::MAX } else { limit });
        self.each_common(inputs, &mut |portion| {
            count += portion.len() as u64;
            Ok(count < limit)
        })?;
        Ok(count.min(limit))
    }

    /// Returns the members of the first input that no other input has, in ascending order.
    pub(crate) fn difference(&self, inputs: &[Option<OpenCollection>]) -> ActResult<Vec<Member>, R> {
        let mut members = Vec::new();
        if let [Some(first), others @ ..] = inputs {
            let others: Vec<&OpenCollection> = others.iter().flatten().collect();
            self.each_filtered(first, &others, false, &mut |portion| self.keep(&mut members, portion))?;
        }
        Ok(members)
    }

    fn keep(&self, members: &mut Vec<Member>, portion: Vec<Member>) -> ActResult<bool, R> {
        portion.iter().for_each(|(name, _)| self.meter.count_loaded(name.len()));
        members.extend(portion);
        check_count(members.len() as u64)?;
        self.meter.check().map(|()| true)
    }

    fn each_common(
        &self,
        inputs: &[Option<OpenCollection>],
        visit: &mut dyn FnMut(Vec<Member>) -> ActResult<bool, R>,
    ) -> ActResult<(), R> {
        let mut inputs: Vec<&OpenCollection> =
            inputs.iter().map(Option::as_ref).collect::<Option<_>>().unwrap_or_default();
        inputs.sort_by_key(|open| open.head.elements);
        let Some((smallest, others)) = inputs.split_first() else { return Ok(()) };
        self.each_filtered(smallest, others, true, visit)
    }

    /// Visits members of `walked` in portions. With `must_be_present`, a member must be in every collection
    /// of `probed`. Without it, a member must be in none of them.
    fn each_filtered(
        &self,
        walked: &OpenCollection,
        probed: &[&OpenCollection],
        must_be_present: bool,
        visit: &mut dyn FnMut(Vec<Member>) -> ActResult<bool, R>,
    ) -> ActResult<(), R> {
        let (mut next, mut size) = (Some(Vec::new()), FIRST_PORTION_MEMBERS);
        while let Some(from) = next.take() {
            let mut portion: Vec<Member> = Vec::with_capacity(size);
            self.each(walked, &[ELEMENT], &from, &mut |name, value| {
                if portion.len() == size {
                    next = Some(name.to_vec());
                } else {
                    portion.push((Bytes::copy_from_slice(name), Bytes::copy_from_slice(value)));
                }
                next.is_none()
            })?;
            for open in probed {
                let names: Vec<&[u8]> = portion.iter().map(|(name, _)| &name[..]).collect();
                let mut found = self.elements_named(open, &names)?.into_iter();
                portion.retain(|_| found.next().flatten().is_some() == must_be_present);
            }
            if !visit(portion)? {
                break;
            }
            size = PORTION_MAX.min(size * 2);
        }
        Ok(())
    }
}
