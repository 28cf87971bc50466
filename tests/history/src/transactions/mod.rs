//! Checks that transactions on several lists are strictly serializable (N1 in `ARCHITECTURE.md`).
//!
//! This is the list-append method of Elle (Kingsbury and Alvaro, VLDB 2020). Transactions append unique
//! values and read whole lists, so the longest read of a list reveals the order of its appends. That order
//! and real time determine which transaction must precede which. The history is valid if every read is
//! possible and these dependencies have no cycle. The result is exact, and takes O(n log n) time for n
//! recorded steps and values.
//!
//! # Invariants
//!
//! - Every list starts empty, and callers append each value at most once per list.
//! - A transaction with an unknown outcome counts as committed if any of its values is read. Otherwise
//!   nothing depends on it, so it cannot be part of a cycle.
//! - Only a later read reveals a lost append, so callers should read every list at the end.

mod graph;
mod list;

use std::collections::BTreeMap;
use std::fmt;

use graph::Graph;
use list::{List, StepId};

/// An explanation shows this many values from the end of a list.
const SHOWN_VALUES_MAX: usize = 6;

/// One command of a transaction. The values of a read are ignored unless the status is `Committed`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Append { key: u32, value: u64 },
    Read { key: u32, values: Vec<u64> },
}

impl Step {
    pub fn key(&self) -> u32 {
        let (Step::Append { key, .. } | Step::Read { key, .. }) = self;
        *key
    }
}

/// The client's knowledge of whether its transaction took effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    Committed,
    /// The transaction did not take effect and never will.
    Aborted,
    /// The transaction may take effect at any time after it began, or never.
    Unknown,
}

/// One recorded transaction. Record a single command as a transaction with one step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transaction {
    pub begin: u64,
    pub end: u64,
    pub steps: Vec<Step>,
    pub status: Status,
}

/// The way in which a history violates strict serializability.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AnomalyKind {
    /// A read returned a value that no transaction appended to that list.
    UnwrittenValue,
    /// A read returned a value of an aborted transaction.
    AbortedRead,
    /// A read returned a value twice.
    Duplicate,
    /// Neither of two reads of a list is a prefix of the other.
    DivergentReads,
    /// The steps of one transaction did not take effect in their order.
    StepOrder,
    /// Each of several transactions must precede the next, and the last must precede the first.
    Cycle,
}

/// A violation with its evidence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Anomaly {
    pub kind: AnomalyKind,
    /// The transactions that show the violation, as sorted indexes into the history.
    pub transactions: Vec<usize>,
    /// The contradiction, followed by a line for each transaction. `T3` is the transaction at index 3.
    pub explanation: String,
}

impl Anomaly {
    fn new(kind: AnomalyKind, transactions: &[usize], explanation: String) -> Anomaly {
        let mut transactions = transactions.to_vec();
        transactions.sort_unstable();
        transactions.dedup();
        Anomaly { kind, transactions, explanation }
    }
}

/// Checks a history, whose transactions may be in any order. Returns only the first anomaly, because others
/// may be its consequences.
///
/// # Panics
///
/// If the history appends a value to the same list twice.
pub fn check(history: &[Transaction]) -> Result<(), Anomaly> {
    check_dependencies(history).map_err(|mut anomaly| {
        for &index in &anomaly.transactions {
            anomaly.explanation += &format!("\n  T{index}: {}", history[index]);
        }
        anomaly
    })
}

fn check_dependencies(history: &[Transaction]) -> Result<(), Anomaly> {
    let mut lists: BTreeMap<u32, List<'_>> = BTreeMap::new();
    for (transaction, Transaction { steps, status, .. }) in history.iter().enumerate() {
        for (position, step) in steps.iter().enumerate() {
            let list = lists.entry(step.key()).or_insert_with(|| List::new(step.key()));
            list.record(StepId { transaction, position }, step, *status);
        }
    }
    let mut graph = Graph::with_real_time_order(history);
    for list in lists.values() {
        list.add_dependencies(&mut graph)?;
    }
    graph.check_acyclic()
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Step::Append { key, value } => write!(f, "append {value} to key {key}"),
            Step::Read { key, values } => match values.len().saturating_sub(SHOWN_VALUES_MAX) {
                0 => write!(f, "read key {key} as {values:?}"),
                hidden => write!(f, "read key {key} as {hidden} values and then {:?}", &values[hidden..]),
            },
        }
    }
}

impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}, from {} to {}", self.status, self.begin, self.end)?;
        self.steps
            .iter()
            .filter(|step| self.status == Status::Committed || matches!(step, Step::Append { .. }))
            .try_for_each(|step| write!(f, ", {step}"))
    }
}
