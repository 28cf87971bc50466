//! Runs the commands of one write during its evaluation. It checks which commands a script may call, and
//! records the commands that changed something.

use bytes::Bytes;
use dkc_cluster::ring::slot_of;
use dkc_kv::channels::{self, LeaderQueryKind, Message};
use dkc_kv::operation::{Act, BULK_OPERATIONS_MAX, KeyAct, NamespaceAct, Script};
use dkc_kv::quota::{is_use, may_grow};
use dkc_kv::{
    Feature, KEY_MAX_BYTES, Key, NOT_EVERYWHERE, OPERATIONS_MAX_BYTES, Operation, Operations,
    VALUE_MAX_BYTES_LIMIT, Value,
};
use dkc_resp::acl::{MissingPermission, User};
use dkc_resp::{KeyTransfer, NO_SWAP, Request};

use super::unlogged::{EvaluationFacts, sees_expiry};
use super::{Host, Leader, ScriptAbort, Shortage};
use crate::apply::ApplyContext;
use crate::capabilities::{refusal_of_act, uses_consumer};
use crate::operations::compound_writes::{self, SimpleActs};
use crate::operations::{Step, abort_text};
use crate::{Need, Rows};

/// Consecutive deletions are recorded as one `DEL` of at most this many keys.
const DELETED_TOGETHER_MAX: usize = 1024;
/// The maximum number of bytes that a script may add to the tablet. This needs its own limit, because a short
/// `SETRANGE` or `COPY` can add a lot.
const GROWTH_MAX_BYTES: u64 = 2 * VALUE_MAX_BYTES_LIMIT as u64;
/// The maximum growth while the disks are full. It is enough for the lock and the event that a job queue
/// writes when it pops a job.
const FULL_DISK_GROWTH_MAX_BYTES: u64 = 64 * 1024;

/// The trace of a script ends when its commands reach this size.
const TRACE_MAX_BYTES: usize = 32 * 1024;
/// The most bytes of one argument in a trace.
const TRACED_WORD_MAX_BYTES: usize = 256;

const NO_CHANNELS: &str =
    "CROSSSLOT only a script without keys, or one in a one-slot namespace, can call PUBSUB";
const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
const NO_TRANSFER: &str = "ERR MOVE and COPY with DB are not supported in a script. Send them as separate \
    commands, or omit DB to copy within the selected database";
const UNDECLARED: &str = "ERR on a pair with an upstream a script may use only the keys that it declares";
const OTHER_SLOT: &str = "CROSSSLOT the script uses a key outside the slot of its first key. \
    Use a one-slot pair (dkc register pair --protocol redis --one-slot), or give the keys the same {tag}.";

/// Runs the operations of one command or transaction, and collects its effects.
pub struct Calls<'c, 'a, R: Rows> {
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
    pub fn new(
        context: &'c mut ApplyContext<'a, R>,
        command: &'c Operations,
        leader: &'c dyn Leader,
    ) -> Self {
        let bytes_before = context.tablet.size_bytes();
        let (written, usage) = (Vec::new(), EvaluationFacts::default());
        let may_expand = command.has(|act| matches!(act, Act::Script(_) | Act::Compound(_)));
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
    pub fn written(self) -> Result<Vec<Operation>, R::Error> {
        self.failure.map_or(Ok(self.written), Err)
    }

    pub fn script(&mut self, script: &Script) -> Result<Value, ScriptAbort> {
        let (leader, key) = (self.leader, &self.command.key);
        let mut running = RunningScript {
            shortage: leader.shortage(&key.namespace),
            may_grow: false,
            calls: self,
            script,
            may_write: !script.is_read_only,
            seed: script.seed,
            user: script.caller.rights.as_deref().map(User::of_text),
            unpublished: Vec::new(),
            trace: Vec::new(),
            trace_bytes: 0,
        };
        let returned = leader.run(&key.namespace, script, &mut running)?;
        running.calls.usage.may_write |= running.may_write;
        let mut answer = Script::answer(returned, running.unpublished);
        if script.wants_trace() {
            Script::add_trace(&mut answer, running.trace);
        }
        Ok(answer)
    }

    pub fn operation(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        self.usage.may_write |= operation.act.changes_data();
        // Idle times are measured with the batch's time, which only a log entry makes the replicated clock.
        self.usage.saw_expiry |= operation.act.is_write() && !operation.act.changes_data();
        match operation.act {
            Act::Key(KeyAct::Delete { others }) if !others.is_empty() => {
                self.delete_each(std::iter::once(operation.key).chain(others))
            }
            Act::Compound(ref act) => compound_writes::carry_out(self, &operation, act),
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

    /// Aborts the script if the leader will meet the need and then run it again.
    fn postpone_for(&mut self, need: Need) -> Result<(), ScriptAbort> {
        self.usage.is_postponed = self.leader.postpone_for(need);
        if self.usage.is_postponed {
            Err(ScriptAbort::because("must wait for a new storage format"))
        } else {
            Ok(())
        }
    }

    fn step(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        if !self.context.tablet.has_large_elements()
            && let Some(refusal) = refusal_of_act(&operation.act, self.written.len())
            && operation.act.is_write()
        {
            self.postpone_for(Need::REQUIRED)?;
            return Err(ScriptAbort(abort_text(self.command, &Value::error(format!("ERR {refusal}")))));
        }
        if !self.context.tablet.tracks_consumers() && uses_consumer(&operation.act) {
            self.postpone_for(Need::CONSUMERS)?;
        }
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
        let tablet = &*self.context.tablet;
        self.written_bytes += postcard::experimental::serialized_size(operation).unwrap_or(0);
        if (self.may_expand && self.written_bytes > OPERATIONS_MAX_BYTES)
            || self.written.len() >= BULK_OPERATIONS_MAX
        {
            return Err(ScriptAbort::because(format_args!(
                "writes more than {OPERATIONS_MAX_BYTES} bytes or {BULK_OPERATIONS_MAX} times"
            )));
        }
        if self.may_expand && tablet.size_bytes() > self.bytes_before + GROWTH_MAX_BYTES {
            return Err(ScriptAbort::because(format_args!(
                "adds more than {GROWTH_MAX_BYTES} bytes of data"
            )));
        }
        Ok(())
    }
}

impl<R: Rows> SimpleActs for Calls<'_, '_, R> {
    type Abort = ScriptAbort;

    fn run(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        self.step(operation)
    }

    fn must_run(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        match self.step(operation)? {
            error @ (Value::Fault(_) | Value::Error(_)) => Err(ScriptAbort(abort_text(self.command, &error))),
            answer => Ok(answer),
        }
    }
}

/// The [`Host`] of one running script.
struct RunningScript<'r, 'c, 'a, R: Rows> {
    calls: &'r mut Calls<'c, 'a, R>,
    script: &'r Script,
    may_write: bool,
    shortage: Option<Shortage>,
    /// Whether the script may add data although the quota is used up or the disks are full.
    may_grow: bool,
    user: Option<User>,
    seed: u64,
    unpublished: Vec<Message>,
    /// The commands so far, if the caller wants them for `MONITOR`.
    trace: Vec<Vec<Bytes>>,
    trace_bytes: usize,
}

impl<R: Rows> Host for RunningScript<'_, '_, '_, R> {
    fn call(&mut self, args: &[Bytes]) -> Result<Value, ScriptAbort> {
        self.seed = dkc_resp::next_seed(self.seed);
        let request = match dkc_resp::request_of_script(args, self.seed) {
            Ok(request) => request,
            Err(reason) if reason == NO_SWAP => return self.refuse(NO_SWAP),
            Err(reason) => return Ok(Value::error(reason)),
        };
        if let Err(denied) = self.check(args, &request) {
            let denied_text = match denied {
                MissingPermission::Command(_) => "run this command or subcommand",
                MissingPermission::Key(_) => {
                    "access at least one of the keys mentioned in the command arguments"
                }
                MissingPermission::Channel(_) => "publish to the channel mentioned in the command",
            };
            return Ok(Value::error(format!("ERR The user executing the script can't {denied_text}")));
        }
        self.trace(args);
        let now_ms = self.calls.context.tablet.clock_ms();
        let answer = match request {
            Request::Operation(operation) => self.operation(operation)?,
            Request::Blocking(blocking) => self.operation(blocking.operation)?,
            Request::Matching { operation, pattern, in_pairs } => {
                dkc_resp::matching(self.operation(operation)?, &pattern, in_pairs)
            }
            Request::Known(value) => value,
            Request::Connection(command) if command.name == "time" => dkc_resp::time(now_ms),
            Request::Connection(command) if command.name == "info" => {
                dkc_resp::info_for_script(&command.words)
            }
            Request::Channels(query) => self.describe_channels(&query)?,
            other => match self.on_namespace(&other) {
                Some(_) if self.script.caller.has_upstream => return self.refuse(UNDECLARED),
                Some(_) if self.calls.command.key.namespace.tag().is_none() => {
                    return self.refuse(OTHER_SLOT);
                }
                Some(operation) => self.operation(operation)?,
                None if KeyTransfer::of(&other).is_some() => return self.refuse(NO_TRANSFER),
                None => Value::error(NOT_ALLOWED),
            },
        };
        let counted = |answer| match answer {
            Value::Remaining { until_ms, in_seconds } => {
                Value::Integer(dkc_resp::remaining(until_ms, in_seconds, now_ms))
            }
            answer => answer,
        };
        Ok(match answer {
            Value::Array(all) => Value::Array(all.into_iter().map(counted).collect()),
            answer => counted(answer),
        })
    }

    fn may_call(&self, args: &[Bytes]) -> Value {
        match dkc_resp::request_of_script(args, 0) {
            Ok(request) => Value::Boolean(self.check(args, &request).is_ok()),
            Err(_) => Value::error("ERR Invalid command passed to redis.acl_check_cmd()"),
        }
    }

    fn forbid_writes(&mut self) {
        self.may_write = false;
    }

    fn allow_oom(&mut self) {
        self.may_grow = true;
    }
}

impl<R: Rows> RunningScript<'_, '_, '_, R> {
    fn trace(&mut self, args: &[Bytes]) {
        if !self.script.wants_trace() || self.trace_bytes >= TRACE_MAX_BYTES {
            return;
        }
        let mut call = Vec::new();
        for word in args {
            let word = &word[..word.len().min(TRACED_WORD_MAX_BYTES)];
            self.trace_bytes += size_of::<Value>() + word.len();
            call.push(Bytes::copy_from_slice(word));
            if self.trace_bytes >= TRACE_MAX_BYTES {
                break;
            }
        }
        self.trace.push(call);
    }

    fn on_namespace(&self, request: &Request) -> Option<Operation> {
        if *request != Request::RandomKey {
            return request.on_namespace();
        }
        Some(Operation {
            key: Bytes::new(),
            act: Act::Namespace(NamespaceAct::RandomKey { seed: self.seed }),
        })
    }

    /// Answers `PUBSUB`. Only the tablet of the channels knows the subscribers.
    fn describe_channels(&self, query: &LeaderQueryKind) -> Result<Value, ScriptAbort> {
        let Key { namespace, bytes } = &self.calls.command.key;
        if slot_of(namespace, bytes) != slot_of(namespace, &channels::KEY) {
            return self.refuse(NO_CHANNELS);
        }
        Ok(self.calls.leader.describe_channels(namespace, query).unwrap_or_else(|| Value::error(NOT_ALLOWED)))
    }

    /// Aborts the script with an error that Redis would not give. Its earlier writes must not stay, because
    /// it may have popped a job that it has not stored yet.
    fn refuse(&self, error: impl Into<String>) -> Result<Value, ScriptAbort> {
        Err(ScriptAbort(abort_text(self.calls.command, &Value::error(error.into()))))
    }

    fn operation(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        if operation.act.changes_data() && !self.may_write {
            return Ok(Value::error("ERR Write commands are not allowed from read-only scripts."));
        }
        let Key { namespace, bytes } = &self.calls.command.key;
        let slot = slot_of(namespace, bytes);
        let is_here = operation.keys().all(|key| slot_of(namespace, key) == slot);
        match &operation.act {
            Act::Publish(message) if !is_here => {
                self.calls.count(&operation)?;
                self.unpublished.push(message.clone());
                Ok(Value::Integer(0))
            }
            Act::Publish(_) => self.calls.operation(operation),
            _ if !is_here => self.refuse(OTHER_SLOT),
            _ if operation.keys().any(|key| key.len() > KEY_MAX_BYTES) => {
                self.refuse(format!("ERR a key has at most {KEY_MAX_BYTES} bytes"))
            }
            act if act.feature() > Feature::Scripts && !self.calls.leader.is_known(act.feature()) => {
                self.refuse(format!("ERR {NOT_EVERYWHERE}"))
            }
            act if self.script.caller.has_upstream
                && (act.has_patterns() || operation.keys().any(|key| !self.script.keys.contains(key))) =>
            {
                self.refuse(UNDECLARED)
            }
            _ => self.operation_within_space(operation),
        }
    }

    /// Runs an operation unless space has run out, and records the use of its keys for eviction. As in Redis,
    /// a used-up quota refuses a command that adds data only if it is the script's first write. A script that
    /// starts by taking a job from a queue can therefore finish, and the queue can drain.
    ///
    /// Full disks are stricter, because scripts must not use up the reserved disk space: the first write must
    /// really change something, and the script as a whole may add only a little.
    fn operation_within_space(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        if is_use(&operation.act) {
            operation
                .keys()
                .for_each(|key| self.calls.leader.note_use(&self.calls.command.key.namespace, key));
        }
        let Some(shortage) = &self.shortage else { return self.calls.operation(operation) };
        let (Shortage::Quota(error) | Shortage::Disk(error)) = shortage;
        if may_grow(&operation.act) && !self.may_grow {
            return Ok(Value::error(error));
        }
        let (is_write, writes_before) = (operation.act.is_write(), self.calls.context.changes.writes());
        let answer = self.calls.operation(operation)?;
        let context = &self.calls.context;
        match shortage {
            Shortage::Quota(_) => self.may_grow |= is_write,
            Shortage::Disk(_)
                if context.tablet.size_bytes() > self.calls.bytes_before + FULL_DISK_GROWTH_MAX_BYTES =>
            {
                return Err(ScriptAbort(error.clone()));
            }
            Shortage::Disk(_) => self.may_grow |= is_write && context.changes.writes() > writes_before,
        }
        Ok(answer)
    }

    fn check(&self, args: &[Bytes], request: &Request) -> Result<(), MissingPermission> {
        self.user.as_ref().map_or(Ok(()), |user| user.check(args, request))
    }
}
