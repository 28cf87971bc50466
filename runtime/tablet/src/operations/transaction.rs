//! Carries out the operations of one command or transaction as a whole, within the budget of the entry.
//!
//! An error of one operation, such as `WRONGTYPE`, is only that operation's answer, as in Redis. The whole
//! command is rolled back if it exceeds the budget, or if an operation fails after it has changed a row.
//! It is also rolled back if an operation exceeds a limit that Redis does not have.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_base::mutant::Mutant;
use dkc_kv::expiry_counts::ExpiryCounts;
use dkc_kv::operation::Act;
use dkc_kv::operation::evaluated::{Check, Digest};
use dkc_kv::operation::stream::{IdRange, StreamId};
use dkc_kv::{Fault, Operation, Operations, Reply, Value};

use super::compound_writes;
use super::simple_acts::SimpleActs;
use super::{join_answers, key_of};
use crate::apply::ApplyContext;
use crate::budget::{Meter, work_limit_error};
use crate::migrate::OldRule;
use crate::recount::Recount;
use crate::rows::NamespaceState;
use crate::sessions::KEPT_VALUE_MAX_BYTES;
use crate::stop::{ActResult, EarlyExit};
use crate::transactions::is_in_one_slot;
use crate::watches::is_token;
use crate::{Rows, Tablet};

/// The result of one operation.
pub(crate) enum Step {
    /// The operation's answer. It may be an error, if the operation changed nothing.
    Answer(Value),
    /// An error after which the whole command must be rolled back.
    Abort(Value),
}

/// The fate of the changes of commands that succeed.
#[derive(Clone, Copy)]
pub(super) enum CommitMode {
    Commit,
    RollBack,
}

/// Carries out the simple actions of a compound action on every replica.
struct DirectActs<'c, 'a, R: Rows> {
    context: &'c mut ApplyContext<'a, R>,
    namespace: &'c Namespace,
}

impl<R: Rows> SimpleActs for DirectActs<'_, '_, R> {
    /// The error for the client, or a failure of the storage.
    type Abort = Result<Value, R::Error>;

    fn run(&mut self, operation: Operation) -> Result<Value, Self::Abort> {
        match self.context.step(self.namespace, &operation).map_err(Err)? {
            Step::Answer(answer) if !self.context.meter.is_exceeded() => Ok(answer),
            Step::Answer(error) | Step::Abort(error) => Err(Ok(error)),
        }
    }

    fn entry_ids(&self, key: &Bytes, range: IdRange) -> Option<Vec<StreamId>> {
        self.context.view().ids_in_stream(self.namespace, key, range)
    }

    fn must_run(&mut self, operation: Operation) -> Result<Value, Self::Abort> {
        match self.run(operation)? {
            error @ (Value::Fault(_) | Value::Error(_)) => Err(Ok(error)),
            answer => Ok(answer),
        }
    }

    fn needs_old_answers(&self) -> bool {
        self.context.tablet.replays(OldRule::RepeatedFieldsAnswered)
    }
}

/// A copy of the in-memory state that a command can change, for a rollback. A command writes to only one
/// namespace.
struct Savepoint {
    namespace: Option<NamespaceState>,
    version: u64,
    sweep_from: Option<Vec<u8>>,
    convert_from: Option<Vec<u8>>,
    recount: Option<Recount>,
    expiry_not_before_ms: Option<u64>,
    expiry_counts: (ExpiryCounts, u64),
    has_garbage: bool,
    published: usize,
}

impl Savepoint {
    fn capture(tablet: &Tablet, namespace: &Namespace) -> Savepoint {
        Savepoint {
            namespace: tablet.namespaces.get(namespace).cloned(),
            version: tablet.state.version,
            sweep_from: tablet.sweep_from.clone(),
            convert_from: tablet.convert_from.clone(),
            recount: tablet.recount.clone(),
            expiry_not_before_ms: tablet.expiry_not_before_ms,
            expiry_counts: tablet.census.save(namespace),
            has_garbage: tablet.has_garbage,
            published: tablet.published.len(),
        }
    }

    fn restore(self, tablet: &mut Tablet, namespace: &Namespace) {
        match self.namespace {
            Some(state) => tablet.namespaces.insert(namespace.clone(), state),
            None => tablet.namespaces.remove(namespace),
        };
        tablet.state.version = self.version;
        tablet.sweep_from = self.sweep_from;
        tablet.convert_from = self.convert_from;
        tablet.recount = self.recount;
        tablet.expiry_not_before_ms = self.expiry_not_before_ms;
        tablet.census.restore(namespace, self.expiry_counts);
        tablet.has_garbage = self.has_garbage;
        tablet.published.truncate(self.published);
    }
}

/// Returns the text of the error with which a command or transaction was rolled back.
pub fn abort_text(operations: &Operations, error: &Value) -> String {
    let text = error.error_text().unwrap_or_default();
    match operations.watched {
        Some(_) => format!("EXECABORT Transaction discarded because of: {text}"),
        None => text,
    }
}

/// Returns whether the answer is the error of a limit that Redis does not have.
pub(crate) fn reports_limit(answer: &Value) -> bool {
    use Fault::{AnswerTooLarge, ElementTooLong, TooLarge, TooManyElements};
    matches!(answer, Value::Fault(TooLarge | ElementTooLong | TooManyElements | AnswerTooLarge))
}

impl<R: Rows> ApplyContext<'_, R> {
    /// Applies a command or transaction. Returns `None` if it was applied but its answer was dropped
    /// (`drops_answers`).
    pub(crate) fn operations(&mut self, operations: &Operations) -> Result<Option<Reply>, R::Error> {
        if let Some(refusal) = self.refusal(operations)? {
            return Ok(Some(refusal));
        }
        if !self.tablet.has_budget() {
            return self.operations_without_budget(operations);
        }
        let value = match self.run_commands(operations, 0, CommitMode::Commit)? {
            Ok(answers) => join_answers(operations, answers),
            Err(error) => error,
        };
        Ok(Some(Reply::Value(value)))
    }

    /// Runs the commands within the budget, and returns their answers or the error with which they were
    /// rolled back. `other_bytes` of the limit on the answers are already used.
    pub(super) fn run_commands(
        &mut self,
        operations: &Operations,
        other_bytes: usize,
        ending: CommitMode,
    ) -> Result<Result<Vec<Value>, Value>, R::Error> {
        let namespace = &operations.key.namespace;
        let savepoint = Savepoint::capture(self.tablet, namespace);
        self.begin_command();
        let bytes_max = self.meter.answer_max_bytes.saturating_sub(other_bytes);
        let (mut answers, mut bytes) = (Vec::with_capacity(operations.all.len()), 0);
        for operation in operations.commands() {
            let error = match self.command(namespace, operation)? {
                Step::Abort(error) => error,
                Step::Answer(answer) if self.meter.is_exceeded() => answer,
                Step::Answer(answer) if self.rolls_back_for(operations, &answer) => answer,
                Step::Answer(answer) => {
                    bytes += answer.size_bytes();
                    if bytes <= bytes_max && answer != Value::Fault(Fault::AnswerTooLarge) {
                        answers.push(answer);
                        continue;
                    }
                    Value::Fault(Fault::AnswerTooLarge)
                }
            };
            self.changes.roll_back();
            savepoint.restore(self.tablet, namespace);
            let is_transaction = operations.watched.is_some();
            return Ok(Err(if is_transaction {
                Value::error(abort_text(operations, &error))
            } else {
                error
            }));
        }
        match ending {
            CommitMode::Commit => self.changes.commit(),
            CommitMode::RollBack => {
                self.changes.roll_back();
                savepoint.restore(self.tablet, namespace);
            }
        }
        self.answer_bytes += bytes;
        Ok(Ok(answers))
    }

    /// Runs the commands of an evaluated part, and returns whether they answer as they did in their draft.
    /// Otherwise they are rolled back. `mutant` is the bug that skips this comparison.
    pub(super) fn run_checked(
        &mut self,
        part: &Operations,
        check: &Check,
        ending: CommitMode,
        mutant: Mutant,
    ) -> Result<bool, R::Error> {
        let namespace = &part.key.namespace;
        let savepoint = Savepoint::capture(self.tablet, namespace);
        self.begin_command();
        let (mut digest, mut count) = (Digest::default(), 0);
        for operation in part.commands() {
            match self.command(namespace, operation)? {
                Step::Answer(answer) if !self.is_over_limit(&answer) => {
                    check.hash_answer(count, &answer, &mut digest);
                    self.answer_bytes += answer.size_bytes();
                }
                Step::Answer(_) | Step::Abort(_) => break,
            }
            count += 1;
        }
        let is_same = count == part.commands().len() && (digest == check.digest || mutant.is_active());
        if is_same && matches!(ending, CommitMode::Commit) {
            self.changes.commit();
        } else {
            self.changes.roll_back();
            savepoint.restore(self.tablet, namespace);
        }
        Ok(is_same)
    }

    /// Whether this answer of the last operation reports one of dkc's own limits.
    pub(crate) fn is_over_limit(&self, answer: &Value) -> bool {
        self.meter.is_exceeded() || reports_limit(answer)
    }

    fn rolls_back_for(&self, operations: &Operations, answer: &Value) -> bool {
        if !self.is_over_limit(answer) {
            return false;
        }
        // A part of a transaction does not know the commands of the other tablets.
        let (is_part, writes) = (operations.step().is_some(), operations.has(Act::changes_data));
        let is_partial = is_part || (writes && operations.commands().len() > 1);
        is_partial && !self.tablet.replays(OldRule::LimitsKeepWrites)
    }

    /// Like `step`, but also carries out a compound action.
    #[inline]
    pub(crate) fn command(&mut self, namespace: &Namespace, operation: &Operation) -> Result<Step, R::Error> {
        if !operation.act.is_composed() {
            return self.step(namespace, operation);
        }
        match compound_writes::carry_out(&mut DirectActs { context: self, namespace }, operation) {
            Ok(answer) => Ok(Step::Answer(answer)),
            Err(error) => error.map(Step::Abort),
        }
    }

    /// Applies operations without a memory budget or a rollback, so that the rows match those written by
    /// older releases. Returns `None` if the answer was dropped to save memory.
    fn operations_without_budget(&mut self, operations: &Operations) -> Result<Option<Reply>, R::Error> {
        self.meter = Meter::unenforced();
        let (mut answers, mut bytes) = (Some(Vec::new()), 0);
        for operation in &operations.all {
            let (Step::Answer(answer) | Step::Abort(answer)) =
                self.step(&operations.key.namespace, operation)?;
            bytes += answer.size_bytes();
            self.answer_bytes += answer.size_bytes();
            // Only an answer that is too large for a session is dropped, so the session's row is the same as
            // on a replica that keeps the answer (R1).
            answers.take_if(|_| bytes > KEPT_VALUE_MAX_BYTES && self.drops_answers());
            if let Some(answers) = &mut answers {
                answers.push(answer);
            }
        }
        Ok(answers.map(|answers| Reply::Value(join_answers(operations, answers))))
    }

    /// Applies the writes that the leader recorded when it evaluated a script or message. The leader has
    /// already checked their memory budget and has their answers.
    pub(crate) fn apply_effects(&mut self, operations: &Operations) -> Result<(), R::Error> {
        self.meter = Meter::unenforced();
        if self.refusal(operations)?.is_none() {
            for operation in &operations.all {
                self.step(&operations.key.namespace, operation)?;
            }
        }
        Ok(())
    }

    /// Starts to measure a command. It ends with `commit` or `roll_back` of the changes.
    pub(crate) fn begin_command(&mut self) {
        self.meter = Meter::enforced(self.tablet.value_max_bytes);
        self.expired_bytes = 0;
        self.changes.begin();
    }

    /// Returns the reply if no operation may run: the keys span slots, a key is too long, or a watched key
    /// has changed. It removes the expired data of each watched key before it compares the version.
    pub(crate) fn refusal(&mut self, operations: &Operations) -> Result<Option<Reply>, R::Error> {
        if operations.step().is_none() && !is_in_one_slot(operations) {
            return Ok(Some(Reply::Value(Value::Fault(Fault::CrossSlot))));
        }
        if operations.check_limits().is_err() {
            return Ok(Some(Reply::TooLarge));
        }
        for (key, version) in operations.watched.iter().flatten() {
            self.settle(&operations.key.namespace, key)?;
            let version = if is_token(*version) { 0 } else { *version };
            if self.view().version(&key_of(&operations.key.namespace, key))? != version {
                return Ok(Some(Reply::Value(Value::NilArray)));
            }
        }
        Ok(None)
    }

    /// Carries out one operation of the running command, after removing the expired data of its keys.
    pub(crate) fn step(&mut self, namespace: &Namespace, operation: &Operation) -> Result<Step, R::Error> {
        if self.may_have_expired() {
            operation.keys().try_for_each(|key| self.settle(namespace, key))?;
        }
        self.view().note_if_oversized(namespace, operation)?;
        self.meter.reset();
        let writes_before = self.changes.writes();
        let answer = self.execute_and_notify(namespace, operation)?;
        Ok(if self.changes.writes() == writes_before {
            Step::Answer(answer)
        } else if matches!(answer, Value::Fault(_) | Value::Error(_)) {
            Step::Abort(answer)
        } else if self.exceeds_change_limit() {
            Step::Abort(Value::error(work_limit_error()))
        } else {
            Step::Answer(answer)
        })
    }

    fn exceeds_change_limit(&self) -> bool {
        self.meter.is_enforced
            && self.changes.pending_bytes() > self.meter.changed_max_bytes + self.expired_bytes
    }

    /// Fails if the command's changed rows exceed `WORK_MAX_BYTES`. Loops over elements call it, so that they
    /// stop early.
    pub(super) fn check_changes(&self) -> ActResult<(), R> {
        self.rows.note_progress();
        if self.exceeds_change_limit() { Err(EarlyExit::Refused(work_limit_error())) } else { Ok(()) }
    }
}
