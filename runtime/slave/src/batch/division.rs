//! Splits a batch when one of its commands cannot be completed within a run.
//!
//! A write that depends on memcached's `mg` or `gat` joins its batch on the assumption that the record is
//! small, and that no reader has to claim the record for recomputing. On a pair with an upstream, the batch
//! also assumes that its keys can be fetched from there. The connection checks both before it executes the
//! batch. If an assumption is wrong, it executes the batch in parts, one after the other.

use dkc_kv::{Command, Key};

use super::{PendingRequest, PipelineBatch};
use crate::protocol::Protocol;

impl<P: Protocol> PipelineBatch<P> {
    fn depends(&self, later: usize, earlier: usize) -> bool {
        let key = |place: usize| self.touched[place].key.as_ref();
        self.is_sequence || self.roles[later].depends_on(key(later), self.roles[earlier], key(earlier))
    }

    /// Returns whether a later command must take effect after the command at this position.
    pub(crate) fn has_dependent(&self, place: usize) -> bool {
        (place + 1..self.calls.len()).any(|later| self.depends(later, place))
    }

    /// Returns the positions and keys of the `mg` and `gat` commands whose records must be read before the
    /// batch runs, to see whether the commands can be part of a run (see `connection/probes.rs`). The list is
    /// empty if no later command depends on any of them.
    pub(crate) fn probes(&self) -> Vec<(usize, Key)> {
        let open = (0..self.calls.len()).filter(|place| self.roles[*place].probe_max_bytes.is_some());
        if !open.clone().any(|place| self.has_dependent(place)) {
            return Vec::new();
        }
        // Probe a get-and-touch even if nothing depends on it. Otherwise it would stay outside the run and
        // need a log entry of its own.
        let is_write = |place: usize| matches!(self.calls[place].command, Command::Write(_));
        open.filter(|place| is_write(*place) || self.has_dependent(*place))
            .filter_map(|place| Some((place, self.touched[place].key.clone()?)))
            .collect()
    }

    /// Records that a probe found a value of this size, and that the command need not claim the record: it is
    /// absent, not stale, or already claimed. If the size is within the command's `probe_max_bytes`, later
    /// commands may follow the command within a run.
    pub(crate) fn note_fresh(&mut self, place: usize, value_bytes: usize) {
        let role = &mut self.roles[place];
        if role.probe_max_bytes.is_some_and(|max_bytes| value_bytes <= max_bytes) {
            role.has_sequel = false;
        }
    }

    /// Stops the batch from using runs, so that [`Self::divide`] separates all commands that depend on each
    /// other.
    pub(crate) fn separate_dependents(&mut self) {
        (self.lanes, self.must_divide) = (None, true);
    }

    /// Splits the batch at the first request that depends on an earlier one and cannot follow it within a
    /// run. Returns the second part, or `None` if there is no such request.
    pub(crate) fn divide(&mut self) -> Option<PipelineBatch<P>> {
        let stays_together = self.has_dependencies();
        let must_wait = |pending: &PendingRequest<P::Answer>| {
            (0..pending.positions.start)
                .filter(|earlier| !stays_together || self.roles[*earlier].has_sequel)
                .any(|earlier| pending.positions.clone().any(|later| self.depends(later, earlier)))
        };
        let request = self.answers.iter().position(must_wait)?;
        let first = self.answers[request].positions.start;
        let mut answers = self.answers.split_off(request);
        for PendingRequest { positions, .. } in &mut answers {
            *positions = positions.start - first..positions.end - first;
        }
        self.lanes.iter_mut().for_each(|lanes| lanes.tablets.clear());
        self.summary = None;
        Some(PipelineBatch {
            calls: self.calls.split_off(first),
            touched: self.touched.split_off(first),
            roles: self.roles.split_off(first),
            summary: None,
            answers,
            lanes: self.lanes.clone(),
            ..*self
        })
    }
}
