//! Checks that moves, pops, scripts and flushes are strictly serializable and applied once (N1 and X1 in
//! `ARCHITECTURE.md`).
//!
//! These commands remove values, so a later read does not reveal their order, as
//! [`transactions`](crate::transactions) requires. This checker instead runs them on a model and searches for
//! an order. The search can take exponential time, so [`History`] also chooses the requests. All clients use
//! one small *group* of keys, and move on to the next after a few requests or an unknown outcome.
//!
//! # Invariants
//!
//! - Each group is checked alone, together with all flushes of its database. A valid history therefore
//!   always passes, but a cycle through the keys of several groups is not found.
//! - The databases 0 and 1 start empty, and no other client writes to the groups' keys or flushes them.

mod model;
mod request;
mod search;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

pub use model::{Answer, Command, NO_SUCH_KEY};
pub use request::{Draw, Request};
use request::{FLUSHED_DATABASE, database_of};
use search::{Event, find_order};

use crate::transactions::Status;

const REQUESTS_PER_GROUP: u32 = 32;
/// A history proves too little if the search gives up on more than one in this many groups, rounded up.
const UNDECIDED_ONE_IN: usize = 20;

/// The requests of all clients, with their answers.
#[derive(Debug, Default)]
pub struct History {
    groups: BTreeMap<u32, Vec<Event>>,
    current_group: u32,
    requests_in_group: u32,
    last_value: u64,
}

impl History {
    /// Chooses a client's next request.
    pub fn next_request(&mut self, draw: Draw<'_>) -> Request {
        if self.requests_in_group == REQUESTS_PER_GROUP {
            self.current_group += 1;
            self.requests_in_group = 0;
        }
        self.requests_in_group += 1;
        self.last_value += 1;
        Request::random(self.current_group, self.last_value, draw)
    }

    /// Returns the reads that reveal lost writes at the end of a run. They skip the older flushed groups.
    pub fn final_reads(&self) -> Vec<Request> {
        let is_kept =
            |group: &u32| database_of(*group) != FLUSHED_DATABASE || group + 2 >= self.current_group;
        self.groups.keys().copied().filter(is_kept).map(Request::read_all).collect()
    }

    /// Records a request with one answer for each command, or with the reason why it has none.
    pub fn record(&mut self, request: Request, begin: u64, end: u64, result: Result<Vec<Answer>, Status>) {
        if result == Err(Status::Aborted) {
            return;
        }
        let mut answers = result.ok();
        if answers.is_none() && request.group == self.current_group {
            self.requests_in_group = REQUESTS_PER_GROUP;
        }
        for (command, answer) in request.commands.iter().zip(answers.iter_mut().flatten()) {
            if command.is_unordered() {
                answer.sort();
            }
        }
        self.groups.entry(request.group).or_default().push(Event { request, begin, end, answers });
    }

    /// Returns the number of groups on which the search has given up, or explains the first violation.
    pub fn check(&self) -> Result<usize, String> {
        let flushes: Vec<&Event> =
            self.groups.values().flatten().filter(|event| event.request.has_flush()).collect();
        let mut undecided = 0;
        for (&group, own) in &self.groups {
            let found = find_order(&with_flushes(group, own, &flushes));
            undecided += usize::from(!found.map_err(|reason| format!("in group {group}, {reason}"))?);
        }
        if undecided > self.groups.len().div_ceil(UNDECIDED_ONE_IN) {
            return Err(format!("the search gave up on {undecided} of {} groups", self.groups.len()));
        }
        Ok(undecided)
    }
}

/// Adds the flushes of other groups that can affect a group's requests.
fn with_flushes(group: u32, own: &[Event], flushes: &[&Event]) -> Vec<Event> {
    let first_begin = own.iter().map(|event| event.begin).min().unwrap_or(0);
    let last_end = own.iter().map(|event| event.end).max().unwrap_or(0);
    let mut events = own.to_vec();
    for flush in flushes {
        let overlaps = flush.begin <= last_end && (flush.answers.is_none() || flush.end >= first_begin);
        if overlaps && flush.request.group != group && flush.request.database() == database_of(group) {
            let request = Request { group, commands: vec![Command::Flush] };
            let answers = flush.answers.as_ref().map(|_| vec![vec!["OK".to_owned()]]);
            events.push(Event { request, begin: flush.begin, end: flush.end, answers });
        }
    }
    events.sort_by_key(|event| event.begin);
    events
}
