//! Defines the interface through which an evaluation across slots reaches its tablets.

use dkc_base::ids::Namespace;
use dkc_kv::{Operation, Value};

use crate::evaluation::ScriptAbort;

/// The part of an answer on which an evaluation depends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnswerUse {
    /// The whole answer.
    Exact,
    /// Only the error, or the fact that there is none.
    ErrorOnly,
}

impl AnswerUse {
    /// Returns the part of `answer` that must be the same at the commit.
    pub fn part_of(self, answer: &Value) -> Option<&Value> {
        (self == AnswerUse::Exact || is_error(answer)).then_some(answer)
    }
}

pub(super) fn is_error(answer: &Value) -> bool {
    matches!(answer, Value::Fault(_) | Value::Error(_))
}

/// An operation whose keys are in one slot. It is never a script, and names all its keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    /// The operation, which may be a compound action.
    pub operation: Operation,
    /// The part of the answer on which the evaluation depends.
    pub answer_use: AnswerUse,
}

/// The changes of an attempt so far, summed over its drafts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DraftChanges {
    /// A number that grows with every write that really changes something.
    pub writes: u64,
    /// The growth of the tablets' data. It is negative if they have shrunk.
    pub growth_bytes: i64,
}

/// The drafts of one attempt. A draft is a private copy of a tablet, which sees its own earlier writes.
pub trait Drafts {
    /// Runs and records the calls, and returns an answer for each. Calls for one tablet run in order.
    ///
    /// `Err` ends the evaluation. If a tablet has rolled its draft back, `Err` holds that tablet's error,
    /// without the prefix `EXECABORT`.
    fn run(&mut self, namespace: &Namespace, calls: Vec<Call>) -> Result<Vec<Value>, ScriptAbort>;

    /// Runs and records writes whose answers are unused. An error of one of them aborts the whole request.
    /// They may therefore wait for the next call to their tablet, or run only at the commit.
    fn must_run(&mut self, namespace: &Namespace, writes: Vec<Operation>) -> Result<(), ScriptAbort> {
        let calls = writes.into_iter().map(|operation| Call { operation, answer_use: AnswerUse::ErrorOnly });
        let answers = self.run(namespace, calls.collect())?;
        answers.iter().find_map(Value::error_text).map_or(Ok(()), |error| Err(ScriptAbort(error)))
    }

    /// Drops the last `count` recorded calls. They are reads of the last `run` on which the result does not
    /// depend, so they need no lock and no comparison.
    fn forget(&mut self, count: usize);

    /// Notes that a full quota would refuse the request in one slot. Without this call, no quota may refuse
    /// a part, even if the part adds data.
    fn require_space(&mut self);

    /// Returns the time of the attempt, in milliseconds since the Unix epoch.
    fn now_ms(&self) -> u64;

    /// Returns the changes so far, for the limits of scripts.
    fn changes(&self) -> DraftChanges;
}
