//! Checks a short history directly against the definition of linearizability. It searches for an order of the
//! operations that respects real time and gives the replies of a fault-free store.
//!
//! This is Wing and Gong's search with Lowe's memoisation. It takes exponential time, so it serves only as
//! the test oracle for the fast checkers.

use std::collections::{BTreeMap, HashSet};

use crate::operation::{Call, Operation, Outcome, Reply};

/// The longest history that the exact search accepts. Longer ones take too much time.
pub(crate) const EXACT_MAX_OPERATIONS: usize = 24;

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum State {
    Absent,
    Value(u64),
    Pieces(Vec<u64>),
}

/// Returns whether the operations on one initially absent key are linearizable. Panics if there are more than
/// [`EXACT_MAX_OPERATIONS`].
pub fn is_linearizable(operations: &[&Operation]) -> bool {
    assert!(operations.len() <= EXACT_MAX_OPERATIONS, "{} operations are too many", operations.len());
    let Some(versions) = versions(operations) else { return false };
    let not_refused: Vec<&Operation> =
        operations.iter().copied().filter(|operation| operation.outcome != Outcome::Refused).collect();
    Search { operations: not_refused, versions, tried: HashSet::new() }.from(0, State::Absent)
}

/// Maps each version to its value. Returns `None` if a version has two values or a value has two versions.
fn versions(operations: &[&Operation]) -> Option<BTreeMap<u64, u64>> {
    let (mut by_version, mut by_value) = (BTreeMap::new(), BTreeMap::new());
    for operation in operations {
        let Some(&Reply::Value { value, version: Some(version) }) = operation.reply() else { continue };
        let is_new = *by_version.entry(version).or_insert(value) == value;
        if !is_new || *by_value.entry(value).or_insert(version) != version {
            return None;
        }
    }
    Some(by_version)
}

struct Search<'a> {
    operations: Vec<&'a Operation>,
    versions: BTreeMap<u64, u64>,
    tried: HashSet<(u32, State)>,
}

impl Search<'_> {
    /// Returns whether the operations that are not in the bit set `done` can be linearized, starting from
    /// `state`.
    fn from(&mut self, done: u32, state: State) -> bool {
        let is_open = |i: usize| done & (1 << i) == 0;
        if (0..self.operations.len()).all(|i| !is_open(i) || self.operations[i].is_unknown()) {
            return true;
        }
        if !self.tried.insert((done, state.clone())) {
            return false;
        }
        for i in 0..self.operations.len() {
            let operation = self.operations[i];
            let is_next =
                (0..self.operations.len()).all(|j| !is_open(j) || !self.operations[j].precedes(operation));
            if !is_open(i) || !is_next {
                continue;
            }
            let (after, reply) = self.apply(&state, &operation.call);
            let is_consistent = operation.reply().is_none_or(|recorded| is_same(recorded, &reply));
            if is_consistent && self.from(done | 1 << i, after) {
                return true;
            }
        }
        false
    }

    fn apply(&self, state: &State, call: &Call) -> (State, Reply) {
        use State::{Absent, Pieces, Value};
        let keep = |reply| (state.clone(), reply);
        match (call, state) {
            (Call::Get, Absent) => keep(Reply::NotFound),
            (Call::Get, Value(value)) => keep(Reply::Value { value: *value, version: None }),
            (Call::Get, Pieces(pieces)) => keep(Reply::Pieces(pieces.clone().into())),
            (Call::Set { value }, _) | (Call::Add { value }, Absent) => (Value(*value), Reply::Stored),
            (Call::Add { .. }, _) => keep(Reply::NotStored),
            (Call::Cas { .. }, Absent) => keep(Reply::NotFound),
            (Call::Cas { version, value }, Value(now)) if self.versions.get(version) == Some(now) => {
                (Value(*value), Reply::Stored)
            }
            (Call::Cas { .. }, _) => keep(Reply::Exists),
            (Call::Delete, Absent) => keep(Reply::NotFound),
            (Call::Delete, _) => (Absent, Reply::Deleted),
            (Call::Increment { by }, Value(now)) => {
                let next = now.wrapping_add(*by);
                (Value(next), Reply::Number(next))
            }
            (Call::Increment { .. }, _) => keep(Reply::NotFound),
            (Call::Append { .. }, Absent) => keep(Reply::NotStored),
            (Call::Append { piece }, Value(first)) => (Pieces(vec![*first, *piece]), Reply::Stored),
            (Call::Append { piece }, Pieces(pieces)) => {
                (Pieces(pieces.iter().copied().chain([*piece]).collect()), Reply::Stored)
            }
        }
    }
}

/// Compares a recorded reply with the model's reply. Versions are ignored, because they were checked earlier.
/// A list of one piece equals a plain value.
fn is_same(recorded: &Reply, reply: &Reply) -> bool {
    match (recorded, reply) {
        (Reply::Value { value: recorded, .. }, Reply::Value { value, .. }) => recorded == value,
        (Reply::Pieces(recorded), Reply::Value { value, .. }) => **recorded == [*value],
        _ => recorded == reply,
    }
}
