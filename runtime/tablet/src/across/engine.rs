//! Holds the state of one evaluation across slots, and sends its operations to the drafts within its limits.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::SlotId;
use dkc_kv::operation::BULK_OPERATIONS_MAX;
use dkc_kv::{OPERATIONS_MAX_BYTES, Operation, Operations, Value};

use super::drafts::{AnswerUse, Call, Drafts, is_error};
use crate::evaluation::{Leader, ScriptAbort};
use crate::operations::simple_acts::SimpleActs;
pub(super) use crate::operations::simple_acts::on_key;
use crate::operations::whole_value::TOO_LARGE;
use crate::operations::{abort_text, reports_limit};

/// The maximum number of operations in one evaluation. Reads count too, because the commit repeats them.
pub const CALLS_MAX: usize = BULK_OPERATIONS_MAX / 2;

/// The reason why a command ends early.
pub(super) enum Failure {
    /// The command's own error. It has changed nothing, and its script or transaction continues.
    Error(Value),
    /// The whole request fails.
    Abort(ScriptAbort),
}

impl From<ScriptAbort> for Failure {
    fn from(abort: ScriptAbort) -> Failure {
        Failure::Abort(abort)
    }
}

pub(super) type Answer<T = Value> = Result<T, Failure>;

/// Ends the command if the answer is an error.
pub(super) fn checked(answer: Value) -> Answer {
    if is_error(&answer) { Err(Failure::Error(answer)) } else { Ok(answer) }
}

/// Turns a command's own error back into its reply.
pub(super) fn into_reply(answer: Answer) -> Result<Value, ScriptAbort> {
    match answer {
        Ok(reply) | Err(Failure::Error(reply)) => Ok(reply),
        Err(Failure::Abort(abort)) => Err(abort),
    }
}

pub(super) fn text_of(answer: Value) -> Option<Bytes> {
    if let Value::Text(text) = answer { Some(text) } else { None }
}

pub(super) fn exact(operation: Operation) -> Call {
    Call { operation, answer_use: AnswerUse::Exact }
}

pub(super) fn error_only(operation: Operation) -> Call {
    Call { operation, answer_use: AnswerUse::ErrorOnly }
}

/// One evaluation. The other files of this module add the commands as methods.
pub(super) struct Engine<'e> {
    pub request: &'e Operations,
    pub drafts: &'e mut dyn Drafts,
    pub leader: &'e dyn Leader,
    /// The namespace of the next operations.
    pub namespace: Namespace,
    /// The slots that the running script may use.
    pub script_slots: BTreeSet<SlotId>,
    calls: usize,
    call_bytes: usize,
}

impl<'e> Engine<'e> {
    pub(crate) fn new(
        request: &'e Operations,
        drafts: &'e mut dyn Drafts,
        leader: &'e dyn Leader,
    ) -> Engine<'e> {
        let (namespace, script_slots) = (request.key.namespace.clone(), BTreeSet::new());
        Engine { request, drafts, leader, namespace, script_slots, calls: 0, call_bytes: 0 }
    }

    /// Runs the calls in one round. An answer that reports one of dkc's own limits aborts the request.
    pub(crate) fn run(&mut self, calls: impl IntoIterator<Item = Call>) -> Result<Vec<Value>, ScriptAbort> {
        let charged = calls.into_iter().map(|call| self.charge(&call.operation).map(|()| call));
        let calls: Vec<Call> = charged.collect::<Result<_, _>>()?;
        if calls.is_empty() {
            return Ok(Vec::new());
        }
        let answers = self.drafts.run(&self.namespace, calls).map_err(|error| self.pass_on(error))?;
        answers.iter().try_for_each(|answer| self.check_limits(answer))?;
        Ok(answers)
    }

    /// Runs the operations in one round, and ends the command with their first error.
    pub(crate) fn run_all(&mut self, operations: impl IntoIterator<Item = Operation>) -> Answer<Vec<Value>> {
        self.run(operations.into_iter().map(exact))?.into_iter().map(checked).collect()
    }

    pub(crate) fn run_one(&mut self, operation: Operation) -> Answer {
        Ok(self.run_all([operation])?.remove(0))
    }

    /// Runs writes that only a limit can refuse.
    pub(crate) fn write(&mut self, writes: Vec<Operation>) -> Result<(), ScriptAbort> {
        writes.iter().try_for_each(|write| self.charge(write))?;
        self.drafts.must_run(&self.namespace, writes).map_err(|error| self.pass_on(error))
    }

    pub(crate) fn in_namespace<T>(&mut self, namespace: &Namespace, work: impl FnOnce(&mut Self) -> T) -> T {
        let own = std::mem::replace(&mut self.namespace, namespace.clone());
        let result = work(self);
        self.namespace = own;
        result
    }

    pub(crate) fn charge(&mut self, operation: &Operation) -> Result<(), ScriptAbort> {
        self.calls += 1;
        self.call_bytes += operation.encoded_bytes();
        if self.calls <= CALLS_MAX && self.call_bytes <= OPERATIONS_MAX_BYTES {
            return Ok(());
        }
        Err(self.abort(format!(
            "TOOLARGE a command, script or transaction across slots can use keys at most {CALLS_MAX} times, \
             and send them {} MiB; nothing has changed",
            OPERATIONS_MAX_BYTES >> 20
        )))
    }

    pub(crate) fn check_limits(&self, answer: &Value) -> Result<(), ScriptAbort> {
        if reports_limit(answer) || matches!(answer, Value::Error(text) if text == TOO_LARGE) {
            return Err(ScriptAbort(abort_text(self.request, answer)));
        }
        Ok(())
    }

    /// An empty error means that the coordinator will evaluate the request again, and stays empty.
    fn pass_on(&self, error: ScriptAbort) -> ScriptAbort {
        if error.0.is_empty() { error } else { self.abort(error.0) }
    }

    pub(crate) fn abort(&self, error: impl std::fmt::Display) -> ScriptAbort {
        ScriptAbort(abort_text(self.request, &Value::error(error.to_string())))
    }
}

impl SimpleActs for Engine<'_> {
    type Abort = ScriptAbort;

    fn run(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        into_reply(self.run_one(operation))
    }

    fn must_run(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        self.run_one(operation).map_err(|failure| match failure {
            Failure::Error(error) => ScriptAbort(abort_text(self.request, &error)),
            Failure::Abort(abort) => abort,
        })
    }
}
