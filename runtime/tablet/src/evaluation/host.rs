//! Answers the calls of a running script, in one slot or across slots. It checks which commands and keys the
//! script may use, and passes the operations to an [`Executor`].

use bytes::Bytes;
use dkc_base::ids::{DATABASES, split_database};
use dkc_cluster::ring::slot_of;
use dkc_kv::channels::{self, LeaderQueryKind, Message};
use dkc_kv::number::parse_exact;
use dkc_kv::operation::{Act, DatabaseRequest, Script};
use dkc_kv::quota::{is_use, may_grow};
use dkc_kv::{KEY_MAX_BYTES, Key, Operation, Operations, VALUE_MAX_BYTES_LIMIT, Value};
use dkc_resp::acl::{MissingPermission, User};
use dkc_resp::{KeyTransfer, NO_SWAP, Request};

use super::spread_check::SpreadCheck;
use super::{Host, Leader, ScriptAbort, Shortage};
use crate::operations::abort_text;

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
const NO_SELECT: &str = "ERR a script cannot SELECT another database after it has used a key, or in a \
    transaction. Select the database on the connection first";
const UNDECLARED: &str = "ERR on a pair with an upstream a script may use only the keys that it declares";
const OTHER_SLOT: &str = "CROSSSLOT the script uses a key outside the slots of its declared keys. \
    Declare the key, give the keys the same {tag}, or keep the namespace in one slot \
    (dkc modify namespace NAME --one-slot).";

/// Runs the operations of a script.
pub(crate) trait Executor {
    /// Whether the operations may run in other tablets than the leader's.
    const SPANS_SLOTS: bool;
    /// Returns the command or transaction that contains the script.
    fn request(&self) -> &Operations;
    fn now_ms(&self) -> u64;
    /// Returns false on a standby.
    fn is_primary(&self) -> bool {
        true
    }
    /// Returns whether the script may use the slot of this key.
    fn reaches(&self, key: &[u8]) -> bool;
    fn execute(&mut self, operation: Operation) -> Result<Value, ScriptAbort>;
    /// Counts a message that the slave will publish towards the script's limits.
    fn count_message(&mut self, publish: &Operation) -> Result<(), ScriptAbort>;
    /// Returns a number that grows with every write that changes something.
    fn writes(&self) -> u64;
    /// Returns the size of the data that the request has added so far.
    fn growth_bytes(&self) -> u64;
    /// Notes that a full quota in another tablet must refuse the request.
    fn require_space(&mut self) {}
}

pub(crate) struct ScriptResult {
    /// The result of [`Script::answer`], with the trace if the caller wants one.
    pub answer: Value,
    /// False if the call or the script is declared as read-only.
    pub may_write: bool,
    /// See [`Script::needs_one_slot`].
    pub needs_one_slot: bool,
    /// The number of its calls on keys.
    pub calls: u64,
}

pub(crate) fn run_script<E: Executor>(
    executor: &mut E,
    leader: &dyn Leader,
    script: &Script,
) -> Result<ScriptResult, ScriptAbort> {
    let namespace = executor.request().key.namespace.clone();
    let mut running = RunningScript {
        executor,
        leader,
        script,
        may_write: !script.is_read_only,
        shortage: leader.shortage(&namespace),
        may_grow: false,
        user: script.caller.rights.as_deref().map(User::of_text),
        seed: script.seed,
        unpublished: Vec::new(),
        trace: Vec::new(),
        trace_bytes: 0,
        calls: 0,
        other_database: None,
        has_operated: false,
        database_request: None,
        spread_check: SpreadCheck::new(&namespace, &script.keys),
    };
    let returned = match (leader.run(&namespace, script, &mut running), running.database_request) {
        // The client gets this error from a slave that does not run the script again.
        (Err(_), Some(DatabaseRequest::RunIn(_))) => Value::error(NO_SELECT),
        (returned, _) => returned?,
    };
    let mut answer = Script::answer(returned, running.unpublished);
    if let Some(request) = running.database_request {
        request.add_to(&mut answer);
    }
    if script.wants_trace() {
        Script::add_trace(&mut answer, running.trace);
    }
    Ok(ScriptResult {
        answer,
        may_write: running.may_write,
        needs_one_slot: running.spread_check.has_failed(),
        calls: running.calls,
    })
}

/// Aborts a script that has added too much data.
pub(crate) fn check_growth(bytes: u64) -> Result<(), ScriptAbort> {
    if bytes > GROWTH_MAX_BYTES {
        return Err(ScriptAbort::because(format_args!("adds more than {GROWTH_MAX_BYTES} bytes of data")));
    }
    Ok(())
}

/// The [`Host`] of one running script.
struct RunningScript<'r, E> {
    executor: &'r mut E,
    leader: &'r dyn Leader,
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
    calls: u64,
    /// The selected database, unless it is the script's own.
    other_database: Option<u32>,
    /// Whether the script has used a key or published a message.
    has_operated: bool,
    database_request: Option<DatabaseRequest>,
    spread_check: SpreadCheck<'r>,
}

impl<E: Executor> Host for RunningScript<'_, E> {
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
        let now_ms = self.executor.now_ms();
        let answer = match request {
            Request::Operation(operation) => self.operation(operation)?,
            Request::Blocking(blocking) => self.operation(blocking.operation)?,
            Request::Derived { operation, derivation } => derivation.reply(self.operation(*operation)?),
            Request::Known(value) => value,
            Request::Connection(command) if command.name == "time" => dkc_resp::time(now_ms),
            Request::Connection(command) if command.name == "info" => {
                dkc_resp::info_for_script(&command.words, self.executor.is_primary())
            }
            // A script's writes are not replicated before it ends.
            Request::Connection(command) if command.name == "wait" => Value::Integer(0),
            Request::Connection(command) if command.name == "select" => self.select(args),
            Request::Channels(query) => self.describe_channels(&query)?,
            other => match other.on_namespace(self.seed) {
                Some(_) if self.script.caller.has_upstream => return self.refuse(UNDECLARED),
                Some(_) if self.executor.request().key.namespace.tag().is_none() => {
                    return self.refuse(OTHER_SLOT);
                }
                Some(operation) => {
                    let answer = self.operation(operation)?;
                    if answer == Value::OKAY && args[0].eq_ignore_ascii_case(b"flushall") {
                        self.database_request = Some(DatabaseRequest::FlushOthers);
                    }
                    answer
                }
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
            Value::Set(all) => Value::Set(dkc_kv::in_integer_order(&all).unwrap_or(all)),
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

impl<E: Executor> RunningScript<'_, E> {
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

    /// Notes the selected database. The number of the script's own is the end of the namespace's name.
    fn select(&mut self, args: &[Bytes]) -> Value {
        let database = |number: i64| u32::try_from(number).ok().filter(|number| *number < DATABASES);
        let own =
            split_database(self.executor.request().key.namespace.as_str()).map_or(0, |(_, number)| number);
        match args.get(1).and_then(|number| parse_exact(number)).map(database) {
            Some(Some(number)) => {
                self.other_database = (number != own).then_some(number);
                Value::OKAY
            }
            Some(None) => Value::error("ERR DB index is out of range"),
            None => Value::error("ERR value is not an integer or out of range"),
        }
    }

    /// Ends a script that needs another database. If it has done nothing yet, the slave can run it there.
    fn leave_for(&mut self, database: u32) -> Result<Value, ScriptAbort> {
        if !self.has_operated && self.executor.request().watched.is_none() {
            self.database_request = Some(DatabaseRequest::RunIn(database));
        }
        self.refuse(NO_SELECT)
    }

    /// Answers `PUBSUB`. Only the tablet of the channels knows the subscribers.
    fn describe_channels(&mut self, query: &LeaderQueryKind) -> Result<Value, ScriptAbort> {
        self.spread_check.note_channel_query();
        let Key { namespace, bytes } = &self.executor.request().key;
        if slot_of(namespace, bytes) != slot_of(namespace, &channels::KEY) {
            return self.refuse(NO_CHANNELS);
        }
        Ok(self.leader.describe_channels(namespace, query).unwrap_or_else(|| Value::error(NOT_ALLOWED)))
    }

    /// Aborts the script with an error that Redis would not give. Its earlier writes must not stay, because
    /// it may have popped a job that it has not stored yet.
    fn refuse(&self, error: impl Into<String>) -> Result<Value, ScriptAbort> {
        Err(ScriptAbort(abort_text(self.executor.request(), &Value::error(error.into()))))
    }

    fn operation(&mut self, operation: Operation) -> Result<Value, ScriptAbort> {
        // The databases share their channels, so a later message needs no other database.
        if let Some(database) = self.other_database
            && !(self.has_operated && matches!(operation.act, Act::Publish(_)))
        {
            return self.leave_for(database);
        }
        self.has_operated = true;
        if operation.act.changes_data() && !self.may_write {
            return Ok(Value::error("ERR Write commands are not allowed from read-only scripts."));
        }
        self.spread_check.note(&operation);
        self.calls += u64::from(!matches!(operation.act, Act::Publish(_)));
        let is_here = operation.keys().all(|key| self.executor.reaches(key));
        let needed =
            if E::SPANS_SLOTS { operation.act.capability() } else { operation.act.capability_of_effects() };
        match &operation.act {
            Act::Publish(message) if E::SPANS_SLOTS || !is_here => {
                self.executor.count_message(&operation)?;
                self.unpublished.push(message.clone());
                Ok(Value::Integer(0))
            }
            Act::Publish(_) => self.executor.execute(operation),
            _ if !is_here => self.refuse(OTHER_SLOT),
            _ if operation.keys().any(|key| key.len() > KEY_MAX_BYTES) => {
                self.refuse(format!("ERR a key has at most {KEY_MAX_BYTES} bytes"))
            }
            _ if let Some(refusal) = self.leader.refusal_of(needed) => self.refuse(format!("ERR {refusal}")),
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
                .for_each(|key| self.leader.note_use(&self.executor.request().key.namespace, key));
        }
        if E::SPANS_SLOTS && self.shortage.is_none() {
            if may_grow(&operation.act) && !self.may_grow {
                self.executor.require_space();
            }
            self.may_grow |= operation.act.is_write();
        }
        let Some(shortage) = &self.shortage else { return self.executor.execute(operation) };
        let (Shortage::Quota(error) | Shortage::Disk(error)) = shortage;
        if may_grow(&operation.act) && !self.may_grow {
            return Ok(Value::error(error));
        }
        let (is_write, writes_before) = (operation.act.is_write(), self.executor.writes());
        let answer = self.executor.execute(operation)?;
        match shortage {
            Shortage::Quota(_) => self.may_grow |= is_write,
            Shortage::Disk(_) if self.executor.growth_bytes() > FULL_DISK_GROWTH_MAX_BYTES => {
                return Err(ScriptAbort(error.clone()));
            }
            Shortage::Disk(_) => self.may_grow |= is_write && self.executor.writes() > writes_before,
        }
        Ok(answer)
    }

    fn check(&self, args: &[Bytes], request: &Request) -> Result<(), MissingPermission> {
        self.user.as_ref().map_or(Ok(()), |user| user.check(args, request))
    }
}
