//! Runs the commands of one write during its evaluation, and records those that changed something.

use bytes::Bytes;
use dkc_cluster::ring::slot_of;
use dkc_kv::operation::stream::{IdRange, StreamId};
use dkc_kv::operation::{Act, BULK_OPERATIONS_MAX, KeyAct, Script};
use dkc_kv::{Key, OPERATIONS_MAX_BYTES, Operation, Operations, Value};

use super::host::{Executor, ScriptResult, check_growth, run_script};
use super::unlogged::{EvaluationFacts, sees_expiry};
use super::{Leader, ScriptAbort};
use crate::apply::ApplyContext;
use crate::operations::simple_acts::SimpleActs;
use crate::operations::{Step, abort_text, compound_writes};
use crate::{KEPT_VALUE_MAX_BYTES, Rows};

/// Consecutive deletions are recorded as one `DEL` of at most this many keys.
const DELETED_TOGETHER_MAX: usize = 1024;

/// Runs the operations of one command or transaction, and collects its effects.
pub(crate) struct Calls<'c, 'a, R: Rows> {
    context: &'c mut ApplyContext<'a, R>,
    /// The command or transaction. Its key names the namespace and the slot.
    command: &'c Operations,
    leader: &'c dyn Leader,
    written: Vec<Operation>,
    written_bytes: usize,
    bytes_before: u64,
    /// Whether the effects can be more than the command's own operations, whose size is already checked.
    may_expand: bool,
    failure: Option<R::Error>,
    pub usage: EvaluationFacts,
}

impl<'c, 'a, R: Rows> Calls<'c, 'a, R> {
    pub(crate) fn new(
        context: &'c mut ApplyContext<'a, R>,
        command: &'c Operations,
        leader: &'c dyn Leader,
    ) -> Self {
        let bytes_before = context.tablet.size_bytes();
        let (written, usage) = (Vec::new(), EvaluationFacts::default());
        let may_expand = command.has(|act| matches!(act, Act::Script(_)) || act.is_composed());
        Calls {
            context,
            command,
            leader,
            written,
            written_bytes: 0,
            bytes_before,
            may_expand,
            failure: None,
            usage,
        }
    }

    /// Returns the operations that changed something, or the storage error that interrupted the evaluation.
    pub(crate) fn written(self) -> Result<Vec<Operation>, R::Error> {
        self.failure.map_or(Ok(self.written), Err)
    }

    pub(crate) fn script(&mut self, script: &Script) -> Result<Value, ScriptAbort> {
        let leader = self.leader;
        let ScriptResult { mut answer, may_write, needs_one_slot, calls } = run_script(self, leader, script)?;
        self.context.tablet.oversized_calls.note_script(&self.request().key.namespace, &script.keys, calls);
        self.usage.may_write |= may_write;
        if needs_one_slot && self.is_mark_free(&answer) {
            Script::mark_needs_one_slot(&mut answer);
        }
        Ok(answer)
    }

    /// Returns false if the mark for `Script::needs_one_slot` would make a small answer large, and so cause a
    /// log entry.
    fn is_mark_free(&self, answer: &Value) -> bool {
        !self.written.is_empty()
            || KEPT_VALUE_MAX_BYTES
                .checked_sub(answer.size_bytes())
                .is_none_or(|room| room >= size_of::<Value>())
    }

    pub(crate) fn operation(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        self.usage.may_write |= operation.act.changes_data();
        // Idle times are measured with the batch's time, which only a log entry makes the replicated clock.
        self.usage.saw_expiry |= operation.act.is_write() && !operation.act.changes_data();
        match operation.act {
            Act::Key(KeyAct::Delete { others }) if !others.is_empty() => {
                self.delete_each(std::iter::once(operation.key).chain(others))
            }
            _ if operation.act.is_composed() => compound_writes::carry_out(self, &operation),
            _ => self.step(operation),
        }
    }

    /// Deletes keys one at a time, which keeps the absent ones out of the log. Job queues delete every key
    /// that a job might have, and most of those do not exist.
    fn delete_each(&mut self, keys: impl Iterator<Item = Bytes>) -> Result<Value, ScriptAbort> {
        let mut count = 0;
        for key in keys {
            match self.step(Operation { key, act: Act::Key(KeyAct::Delete { others: Vec::new() }) })? {
                Value::Integer(deleted) => count += deleted,
                error => return Err(ScriptAbort(abort_text(self.command, &error))),
            }
        }
        Ok(Value::Integer(count))
    }

    /// Aborts a script whose answer exceeds the limit of other commands, unless it may have a double answer.
    pub(crate) fn admit_double_answer(&mut self, bytes: usize) -> Result<(), ScriptAbort> {
        if self.command.all.len() == 1
            && bytes <= crate::double_answer_max_bytes(self.context.tablet.value_max_bytes)
        {
            return Ok(());
        }
        Err(ScriptAbort::because("has too large an answer"))
    }

    fn step(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        let before = self.context.change_count();
        if self.written.is_empty() && !self.usage.saw_expiry {
            let sees = sees_expiry(self.context, &self.command.key.namespace, &operation);
            self.usage.saw_expiry = self.read(sees)?;
        }
        let step = self.context.step(&self.command.key.namespace, &operation);
        let mut answer = match self.read(step)? {
            // Replicas apply a script's writes without a memory budget, so a write that has exceeded the
            // budget here must abort the script and stay out of the log.
            // Any other refusal that Redis would not give aborts too, because no script expects it.
            Step::Answer(answer) if !self.context.is_over_limit(&answer) => answer,
            Step::Answer(error) | Step::Abort(error) => {
                return Err(ScriptAbort(abort_text(self.command, &error)));
            }
        };
        if let Act::Publish(message) = &operation.act {
            answer = Value::Integer(self.leader.receivers(&self.command.key.namespace, message) as i64);
        }
        let changes = self.context.change_count() - before;
        if changes > 0 && operation.act.is_write() {
            self.usage.recorded_changes += changes;
            self.count(&operation)?;
            self.record(operation);
        }
        Ok(answer)
    }

    fn record(&mut self, operation: Operation) {
        match (self.written.last_mut().map(|last| &mut last.act), &operation.act) {
            (Some(Act::Key(KeyAct::Delete { others })), Act::Key(KeyAct::Delete { others: more }))
                if more.is_empty() && others.len() + 1 < DELETED_TOGETHER_MAX =>
            {
                others.push(operation.key);
            }
            _ => self.written.push(operation),
        }
    }

    /// Stores a storage error and aborts the script. `written` later returns the error, which ends the
    /// evaluation.
    fn read<T>(&mut self, read: Result<T, R::Error>) -> Result<T, ScriptAbort> {
        read.map_err(|error| {
            self.failure = Some(error);
            ScriptAbort::because("could not read")
        })
    }

    /// Charges an operation to the script's limits on write commands and on added data. Aborts the script if
    /// it exceeds one.
    fn count(&mut self, operation: &Operation) -> Result<(), ScriptAbort> {
        self.written_bytes += operation.encoded_bytes();
        if (self.may_expand && self.written_bytes > OPERATIONS_MAX_BYTES)
            || self.written.len() >= BULK_OPERATIONS_MAX
        {
            return Err(ScriptAbort::because(format_args!(
                "writes more than {OPERATIONS_MAX_BYTES} bytes or {BULK_OPERATIONS_MAX} times"
            )));
        }
        if self.may_expand { check_growth(self.growth_bytes()) } else { Ok(()) }
    }
}

impl<R: Rows> SimpleActs for Calls<'_, '_, R> {
    type Abort = ScriptAbort;

    fn run(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        self.step(operation)
    }

    fn entry_ids(&self, key: &Bytes, range: IdRange) -> Option<Vec<StreamId>> {
        self.context.view().ids_in_stream(&self.command.key.namespace, key, range)
    }

    fn must_run(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        match self.step(operation)? {
            error @ (Value::Fault(_) | Value::Error(_)) => Err(ScriptAbort(abort_text(self.command, &error))),
            answer => Ok(answer),
        }
    }
}

impl<R: Rows> Executor for Calls<'_, '_, R> {
    const SPANS_SLOTS: bool = false;

    fn request(&self) -> &Operations {
        self.command
    }

    fn now_ms(&self) -> u64 {
        self.context.tablet.clock_ms()
    }

    fn is_primary(&self) -> bool {
        self.context.tablet.mode() == dkc_kv::standby::Mode::Primary
    }

    fn reaches(&self, key: &[u8]) -> bool {
        let Key { namespace, bytes } = &self.command.key;
        key == &bytes[..] || slot_of(namespace, key) == slot_of(namespace, bytes)
    }

    fn execute(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        self.operation(operation)
    }

    fn count_message(&mut self, publish: &Operation) -> Result<(), ScriptAbort> {
        self.count(publish)
    }

    fn writes(&self) -> u64 {
        self.context.changes.writes()
    }

    fn growth_bytes(&self) -> u64 {
        self.context.tablet.size_bytes().saturating_sub(self.bytes_before)
    }
}
