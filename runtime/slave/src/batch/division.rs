//! Splits a batch when one of its commands cannot be completed within a run.
//!
//! A write joins a batch behind an `mg` or `gat` on the assumption that the record is small and fresh. On a
//! pair with an upstream, it also assumes that its key can be fetched. The connection checks both before it
//! executes the batch. Where an assumption is wrong, it executes the batch in parts, one after the other.

use dkc_kv::{Command, Key};

use super::{PendingRequest, PipelineBatch};
use crate::protocol::Protocol;

impl<P: Protocol> PipelineBatch<P> {
    fn depends(&self, later: usize, earlier: usize) -> bool {
        let key = |place: usize| self.touched[place].key.as_ref();
        self.roles[later].depends_on(key(later), self.roles[earlier], key(earlier))
    }

    /// Returns whether a later command must take effect after the command at this position.
    pub fn has_dependent(&self, place: usize) -> bool {
        (place + 1..self.calls.len()).any(|later| self.depends(later, place))
    }

    /// Returns the positions and keys of the commands whose records must be probed before the batch runs.
    pub fn probes(&self) -> Vec<(usize, Key)> {
        let open = (0..self.calls.len()).filter(|place| self.roles[*place].probe_max_bytes.is_some());
        if !open.clone().any(|place| self.has_dependent(place)) {
            return Vec::new();
        }
        // A get-and-touch would need a log entry of its own if it stayed outside of the run.
        let is_write = |place: usize| matches!(self.calls[place].command, Command::Write(_));
        open.filter(|place| is_write(*place) || self.has_dependent(*place))
            .filter_map(|place| Some((place, self.touched[place].key.clone()?)))
            .collect()
    }

    /// Records that the key of a command is absent or fresh, with a value of this size.
    pub fn note_fresh(&mut self, place: usize, value_bytes: usize) {
        let role = &mut self.roles[place];
        if role.probe_max_bytes.is_some_and(|max_bytes| value_bytes <= max_bytes) {
            role.has_sequel = false;
        }
    }

    /// Removes the lanes, so that [`Self::divide`] separates all commands that depend on each other.
    pub fn close_lanes(&mut self) {
        self.lanes = None;
    }

    /// Splits the batch at the first request that must wait for an earlier request. Returns the second part.
    pub fn divide(&mut self) -> Option<PipelineBatch<P>> {
        let has_lanes = self.has_lanes();
        let must_wait = |pending: &PendingRequest<P::Answer>| {
            (0..pending.places.start)
                .filter(|earlier| !has_lanes || self.roles[*earlier].has_sequel)
                .any(|earlier| pending.places.clone().any(|later| self.depends(later, earlier)))
        };
        let request = self.answers.iter().position(must_wait)?;
        let first = self.answers[request].places.start;
        let mut answers = self.answers.split_off(request);
        for PendingRequest { places, .. } in &mut answers {
            *places = places.start - first..places.end - first;
        }
        self.lanes.iter_mut().for_each(|lanes| lanes.tablets.clear());
        Some(PipelineBatch {
            calls: self.calls.split_off(first),
            touched: self.touched.split_off(first),
            roles: self.roles.split_off(first),
            answers,
            lanes: self.lanes.clone(),
            searched_calls: 0,
            ..*self
        })
    }
}
