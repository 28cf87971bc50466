//! Implements `MULTI`, `EXEC` and `DISCARD`. The slave queues the commands and sends them as one command to
//! the tablet of the first key. In one slot, that takes one log entry if it writes or has watched keys.
//! Across slots, the tablet's leader coordinates the commit. The slave only splits commands such as `MSET`.
//!
//! The slave executes some commands itself, such as `SELECT`. They run before that entry if no key is watched
//! and no command on keys precedes them, and otherwise after it. If a namespace keeps all keys in one slot
//! and the pair has no upstream, commands on all keys, such as `FLUSHDB`, are part of the entry. A
//! `FLUSHALL` then empties the selected database in the entry, and the other databases after it. For a flush
//! in a spread namespace, see `flush.rs`.
//!
//! *Invariant:* no queued command changes a key before `EXEC`. The entry is then applied completely or not at
//! all.

mod flush;
mod moved;
mod other_databases;
pub(super) mod saved;
pub(super) mod watch;

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::wire::WIRE_VERSION_SCANS;
use dkc_kv::channels::Message;
use dkc_kv::operation::{Act, BULK_OPERATIONS_MAX, NamespaceAct, OPERATIONS_MAX, ReplyAggregation, gathered};
use dkc_kv::{
    Command, Fault, Key, OPERATIONS_MAX_BYTES, OPERATIONS_ROOM_BYTES, Operation, Operations, Value,
    WATCH_LOST, Write, channels,
};
use dkc_resp::refusal::Reason;
use dkc_resp::slave::ScriptVerb;
use dkc_resp::{Derivation, Replies};
use dkc_router::{MOVES_MAX, RouteError};
use dkc_tablet::ANSWER_MAX_BYTES;
use flush::{MISPLACED_FLUSH, is_ordered};
use moved::MISPLACED_LISTING;
use tokio::time::Instant;

use super::answer::{error_message, value_of};
use super::barriers::Form;
use super::connection::parse_database;
use super::flush::FLUSH_ALL;
use super::{Alone, NO_ROOM, Resp, fixed_reply};
use crate::memory::{Memory, MemoryShare};
use crate::output::Output;
use crate::protocol::{ParseOutcome, partly_done};

pub(super) const QUEUED: Value = Value::Word(Bytes::from_static(b"QUEUED"));
/// A transaction may queue this many bytes without reserving memory.
const UNRESERVED_MAX_BYTES: usize = 1024 * 1024;

#[derive(Default)]
pub(super) struct Transaction {
    is_open: bool,
    is_spoiled: bool,
    /// The first error that has refused a command which Redis would have queued. The error of `EXEC` includes
    /// it, because some clients show only the error of `EXEC`.
    cause: Option<Arc<str>>,
    /// The number of queued operations. A split command has one for each key.
    operation_count: usize,
    /// True once `SELECT` or a command on several slots, such as `KEYS`, has been queued after a `WATCH` or a
    /// command on keys. The slave runs it after the transaction's log entry. It therefore refuses further
    /// commands on keys, which would be part of the entry and so run out of order.
    is_sealed: bool,
    /// The database of the last queued `SELECT` that changes it.
    queued_database: Option<u32>,
    queue: Vec<QueuedCommand>,
    /// The `SCAN`, `KEYS`, `RANDOMKEY` and `DBSIZE` commands that were queued as operations.
    listings: Vec<dkc_resp::Request>,
    /// The size of the queued commands.
    queued_bytes: usize,
    /// The memory for the bytes beyond `UNRESERVED_MAX_BYTES`. It is held until `EXEC` has its reply, so such
    /// a transaction does not join a batch.
    reserved: Option<Arc<MemoryShare>>,
    /// The digests of the scripts whose source is already in the queue.
    scripts: HashSet<Bytes>,
    /// The watched keys of the selected database, with their versions.
    pub watched: Vec<(Bytes, u64)>,
    /// For each other database with watched keys, a transaction without commands that checks them.
    watched_elsewhere: Vec<Operations>,
    /// The number of keys at the end of `watched` whose versions have not been read (see `watch.rs`).
    deferred_watches: usize,
    /// The router's `connected_since` when the first version was read.
    connected_since: Option<Instant>,
    /// True if the watched versions are missing, or may have lost their meaning. `EXEC` then fails.
    is_watch_lost: bool,
    /// Whether a queued script may call `FLUSHALL`, which the slave must complete.
    may_leave_database: bool,
}

#[derive(Debug)]
enum QueuedCommand {
    Known(Value),
    /// `CLIENT REPLY`.
    ReplyMode(Replies),
    Operation(Operation),
    /// A command whose keys are in different slots, as one operation for each key.
    Split(Vec<Operation>, ReplyAggregation),
    /// A read whose answer must go through [`Derivation::reply`].
    Derived(Operation, Derivation),
    /// A `PUBLISH` that normally runs after the transaction's log entry, because the channels have a slot of
    /// their own. A one-slot namespace queues it as an operation instead.
    Message(Message),
    Server(dkc_resp::Request),
    /// `FLUSHALL`, with the operation that empties the selected database if that is part of the log entry.
    FlushAll(Option<Operation>),
}

impl Transaction {
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Returns the number of queued commands, or `None` outside a transaction.
    pub(crate) fn length(&self) -> Option<usize> {
        self.is_open.then_some(self.queue.len())
    }

    pub(crate) fn operations(&self) -> impl Iterator<Item = &Operation> {
        self.queue.iter().flat_map(QueuedCommand::operations)
    }

    /// Returns whether a queued `SELECT` may change the database of the commands after it.
    pub(crate) fn has_select(&self) -> bool {
        self.queued_database.is_some()
    }

    fn is_watching(&self) -> bool {
        !self.watched.is_empty() || !self.watched_elsewhere.is_empty()
    }

    pub(crate) fn open(&mut self) {
        self.is_open = true;
    }

    pub(crate) fn mark_aborted(&mut self) {
        self.is_spoiled |= self.is_open;
    }

    /// Keeps the error of a refused command for the reply to `EXEC`, if Redis would not have given it.
    pub(crate) fn note_error(&mut self, error: &Arc<str>) {
        if self.is_open && self.cause.is_none() && Reason::of(error).is_some() {
            self.cause = Some(error.clone());
        }
    }

    /// Counts the bytes of one more command. Returns false if the slave has no memory for them.
    fn reserve(&mut self, bytes: usize, memory: &Arc<Memory>) -> bool {
        let excess_bytes = (self.queued_bytes + bytes).saturating_sub(UNRESERVED_MAX_BYTES).min(bytes);
        if excess_bytes > 0 && !self.reserved.get_or_insert_with(|| memory.share()).try_take(excess_bytes) {
            return false;
        }
        self.queued_bytes += bytes;
        true
    }

    /// Lets the slave run a `SCAN` that has nothing to be atomic with. The slave knows the positions of its
    /// own cursors.
    fn release_lone_scan(&mut self) {
        if matches!(self.listings[..], [dkc_resp::Request::Scan(_)])
            && self.queue.len() == 1
            && !self.is_watching()
        {
            self.queue[0] = QueuedCommand::Server(self.listings.remove(0));
        }
    }

    /// Removes the commands that the slave runs before the log entry.
    fn take_leading(&mut self) -> Vec<QueuedCommand> {
        let before =
            self.queue.iter().take_while(|queued| !self.is_watching() && queued.operations().is_empty());
        let count: usize =
            before.zip(1..).filter(|(queued, _)| queued.is_for_slave()).last().map_or(0, |(_, count)| count);
        self.queue.drain(..count).collect()
    }

    /// Returns the operations and the watched keys of the selected database, if there are any.
    fn selected(&self, namespace: &Namespace) -> Option<Operations> {
        let all: Vec<Operation> = self.operations().cloned().collect();
        let first = all.first().map(|operation| &operation.key);
        let bytes = first.or_else(|| self.watched.first().map(|(key, _)| key))?.clone();
        Some(Operations {
            key: Key { namespace: namespace.clone(), bytes },
            watched: Some(self.watched.clone()),
            all,
        })
    }

    pub(crate) fn defer_watches(&mut self, keys: Vec<Bytes>) {
        self.deferred_watches += keys.len();
        self.watched.extend(keys.into_iter().map(|key| (key, 0)));
    }

    /// Removes the watched keys whose versions have not been read.
    pub(crate) fn take_deferred_watches(&mut self) -> Vec<Bytes> {
        let first = self.watched.len() - std::mem::take(&mut self.deferred_watches);
        self.watched.drain(first..).map(|(key, _)| key).collect()
    }

    /// Returns whether the slave can execute `EXEC` by sending exactly one command to a tablet, and possibly
    /// publishing pub/sub messages afterwards. Such an `EXEC` can join a batch.
    pub(crate) fn is_one_command(&self) -> bool {
        let is_for_tablet =
            |queued: &QueuedCommand| !matches!(queued, QueuedCommand::Known(_) | QueuedCommand::ReplyMode(_));
        // A conflict cancels a queued `CLIENT REPLY`, so later commands must wait for the outcome.
        let may_cancel_mode =
            self.is_watching() && self.queue.iter().any(|queued| queued.reply_mode().is_some());
        !self.is_spoiled
            && !self.is_watch_lost
            && !self.may_leave_database
            && !may_cancel_mode
            && self.reserved.is_none()
            && self.listings.is_empty()
            && self.watched_elsewhere.is_empty()
            && self.queue.iter().any(is_for_tablet)
            && !self.queue.iter().any(QueuedCommand::is_for_slave)
            && !self.has_only_large_messages()
    }

    /// Returns whether the transaction has no operations on keys and its `PUBLISH` messages may be too large
    /// for one write. They are then published one by one.
    fn has_only_large_messages(&self) -> bool {
        /// An upper bound on the encoding of a message, apart from its channel and text.
        const FRAMING_BYTES: usize = 64;
        self.queued_bytes + self.queue.len() * FRAMING_BYTES > OPERATIONS_ROOM_BYTES
            && self.operations().next().is_none()
    }

    /// Empties the transaction, and returns it as one command with the description of how to build its reply.
    /// Returns `None` and changes nothing unless `is_one_command` is true.
    pub(crate) fn take_as_command(&mut self, namespace: &Namespace) -> Option<(Command, Form)> {
        if !self.is_one_command() {
            return None;
        }
        let first_key = self.operations().next().map(|operation| &operation.key);
        let first_key = first_key.or_else(|| self.watched.first().map(|(key, _)| key)).cloned();
        let Transaction { queue, watched, .. } = std::mem::take(self);
        let (mut all, mut forms) = (Vec::new(), Vec::with_capacity(queue.len()));
        for queued in queue {
            let (operation, form) = match queued {
                QueuedCommand::Known(value) => (None, Form::Known(value)),
                QueuedCommand::ReplyMode(mode) => (None, Form::ReplyMode(mode)),
                QueuedCommand::Operation(operation @ Operation { act: Act::Script(_), .. }) => {
                    (Some(operation), Form::Script)
                }
                QueuedCommand::Operation(operation) => (Some(operation), Form::Plain),
                QueuedCommand::Split(operations, gather) => {
                    let form = Form::Split(gather, operations.len());
                    all.extend(operations);
                    (None, form)
                }
                QueuedCommand::Derived(operation, derivation) => (Some(operation), Form::Derived(derivation)),
                // A transaction without keys is sent to the slot of the pub/sub channels, so its `PUBLISH`
                // commands can be part of it.
                QueuedCommand::Message(message) if first_key.is_none() => {
                    (Some(Operation { key: channels::KEY, act: Act::Publish(message) }), Form::Plain)
                }
                QueuedCommand::Message(message) => (None, Form::Message(message)),
                QueuedCommand::Server(_) | QueuedCommand::FlushAll(_) => {
                    unreachable!("`is_one_command` excludes commands of the server")
                }
            };
            all.extend(operation);
            forms.push(form);
        }
        let key = Key { namespace: namespace.clone(), bytes: first_key.unwrap_or(channels::KEY) };
        let (operations, form) =
            (Operations { key, watched: Some(watched), all }, Form::Transaction(forms.into()));
        // If the slave has to publish messages after the transaction, send it as a write even if it only
        // reads. The slave appends the results of `PUBLISH` to the tablet's reply, and would lose them if it
        // dropped and fetched that reply again, as it may for a read.
        let command = if form.has_messages() {
            Command::Write(Write::Operations(Box::new(operations)))
        } else {
            command_of(operations)
        };
        Some((command, form))
    }
}

impl Resp {
    pub(super) fn within_transaction(
        &mut self,
        request: dkc_resp::Request,
        bytes: usize,
    ) -> ParseOutcome<Resp> {
        let is_in_one_slot =
            self.namespace.tag().is_some() && self.service.upstream.is_none() && !self.transaction.is_sealed;
        let request = match request.on_namespace(self.seed).filter(|_| is_in_one_slot) {
            Some(mut operation) => {
                self.adapt_scan_to_leader(&mut operation.act);
                if !operation.act.is_flush() && !self.transaction.is_spoiled {
                    self.transaction.listings.push(request);
                }
                dkc_resp::Request::Operation(operation)
            }
            None => request,
        };
        let queued = match request {
            dkc_resp::Request::Multi => {
                return self.refuse_without_abort("ERR MULTI calls can not be nested");
            }
            dkc_resp::Request::Watch { .. } => {
                return self.refuse_without_abort("ERR WATCH inside MULTI is not allowed");
            }
            dkc_resp::Request::Exec => {
                self.check_watch_continuity();
                self.transaction.release_lone_scan();
                return ParseOutcome::Alone(Alone::Exec);
            }
            dkc_resp::Request::Discard => {
                self.transaction = Transaction::default();
                return fixed_reply(Value::OKAY);
            }
            dkc_resp::Request::Operation(Operation { act: Act::Publish(message), .. })
                if self.namespace.tag().is_none() =>
            {
                QueuedCommand::Message(message)
            }
            dkc_resp::Request::Derived { operation, derivation } => {
                QueuedCommand::Derived(*operation, derivation)
            }
            dkc_resp::Request::Script { script, is_by_digest } => self
                .script_operation(script, is_by_digest)
                .map_or_else(|reason| QueuedCommand::Known(Value::error(reason)), QueuedCommand::Operation),

            // Load the script at once, because later calls in the same transaction may need it.
            dkc_resp::Request::Connection(command) if command.name == "script|load" => QueuedCommand::Known(
                self.service
                    .common
                    .scripts
                    .answer(ScriptVerb::Load, &command.words)
                    .unwrap_or_else(Value::error),
            ),
            dkc_resp::Request::Operation(operation) if self.command == FLUSH_ALL => {
                QueuedCommand::FlushAll(Some(operation))
            }
            dkc_resp::Request::Operation(operation) => QueuedCommand::Operation(operation),
            dkc_resp::Request::Blocking(blocking) => QueuedCommand::Operation(blocking.operation),
            dkc_resp::Request::Known(value) => QueuedCommand::Known(value),
            dkc_resp::Request::Replies(mode) => QueuedCommand::ReplyMode(mode),
            dkc_resp::Request::Unwatch => QueuedCommand::Known(Value::OKAY),
            dkc_resp::Request::Subscription(_)
            | dkc_resp::Request::Connection(dkc_resp::ConnectionCommand {
                name: "monitor" | "hello" | "auth",
                ..
            }) => return self.refuse("ERR this command is not supported inside a transaction"),
            dkc_resp::Request::Connection(command)
                if command.name == "select"
                    && let Some(reply) = self.queue_select(&command.words[0]) =>
            {
                QueuedCommand::Known(reply)
            }
            other => {
                let may_join = matches!(other, dkc_resp::Request::Flush) && self.may_join_flushes();
                let is_on_keys = is_ordered(&other) && !may_join;
                let transaction = &mut self.transaction;
                transaction.is_sealed |=
                    is_on_keys && (transaction.is_watching() || transaction.operation_count > 0);
                if self.command == FLUSH_ALL {
                    QueuedCommand::FlushAll(None)
                } else {
                    QueuedCommand::Server(other)
                }
            }
        };
        self.queue(queued, bytes)
    }

    /// Returns the reply to a queued `SELECT` that changes nothing, and so may stand anywhere.
    fn queue_select(&mut self, number: &[u8]) -> Option<Value> {
        match parse_database(number) {
            Err(reason) => Some(Value::error(reason)),
            Ok(number) if number == self.transaction.queued_database.unwrap_or(self.database) => {
                Some(Value::OKAY)
            }
            Ok(number) => {
                self.transaction.queued_database = Some(number);
                None
            }
        }
    }

    /// Asks a leader that cannot scan in steps for all keys at once, which is also a valid `SCAN`.
    fn adapt_scan_to_leader(&self, act: &mut Act) {
        let key = Key { namespace: self.namespace.clone(), bytes: Bytes::new() };
        if let Act::Namespace(NamespaceAct::Scan { pattern, kind, .. }) = act
            && !self
                .service
                .router
                .placement()
                .is_some_and(|it| it.leader_supports_wire_version(&key, WIRE_VERSION_SCANS))
        {
            *act = Act::Namespace(NamespaceAct::Keys {
                pattern: pattern.clone(),
                kind: kind.take(),
                is_scan: true,
            });
        }
    }

    fn may_join_flushes(&self) -> bool {
        self.namespace.tag().is_none() && self.service.upstream.is_none()
    }

    fn refuse_without_abort(&mut self, reason: &'static str) -> ParseOutcome<Resp> {
        super::error(reason)
    }

    /// Queues a command whose arguments have this many bytes. An operation counts with its encoded size.
    fn queue(&mut self, mut queued: QueuedCommand, mut bytes: usize) -> ParseOutcome<Resp> {
        // A transaction across slots locks its keys, so it has the lower limit.
        let count_max = if self.namespace.tag().is_some() { BULK_OPERATIONS_MAX } else { OPERATIONS_MAX };
        if self.transaction.queue.len() >= count_max {
            return self.refuse(format!("TOOLARGE a transaction queues at most {count_max} commands"));
        }
        let scripts = &self.service.common.scripts;
        self.transaction.may_leave_database |=
            queued.operations().iter().any(|it| scripts.may_leave_database(it));
        match &mut queued {
            QueuedCommand::Message(message) => bytes = message.size_bytes(),
            QueuedCommand::Operation(Operation { act: Act::Script(script), .. })
                if !self.transaction.scripts.insert(script.digest.clone()) =>
            {
                script.source.clear()
            }
            _ => {}
        }
        if !queued.operations().is_empty() {
            if self.transaction.is_sealed {
                return self.refuse(
                    "ERR in a transaction, SELECT and commands that cover several slots, such as KEYS, \
                     must come before or after all commands on keys. After WATCH, send them before MULTI",
                );
            }
            self.split_by_key(&mut queued);
            let all = queued.operations().to_vec();
            self.transaction.operation_count += all.len();
            if self.transaction.operation_count > count_max {
                return self.refuse(format!(
                    "TOOLARGE a transaction queues at most {count_max} commands, \
                     and a command across slots counts once for each key"
                ));
            }
            let key = Key { namespace: self.namespace.clone(), bytes: all[0].key.clone() };
            bytes = Operations { key, watched: None, all }.payload_bytes();
        }
        // The whole transaction is sent as one write, so the size limit of a write applies.
        if self.transaction.queued_bytes + bytes > OPERATIONS_MAX_BYTES {
            return self
                .refuse(format!("TOOLARGE a transaction queues at most {OPERATIONS_MAX_BYTES} bytes"));
        }
        if !self.transaction.reserve(bytes, &self.service.memory) {
            return self.refuse(NO_ROOM);
        }
        self.transaction.queue.push(queued);
        fixed_reply(QUEUED)
    }

    /// Splits a command such as `MSET` if its keys are in different slots. The servers can then commit it
    /// without an evaluation.
    fn split_by_key(&self, queued: &mut QueuedCommand) {
        if self.namespace.tag().is_none()
            && let [operation] = queued.operations()
            && !self.is_in_one_slot(operation.keys())
            && let Some((operations, gather)) = operation.split()
        {
            *queued = QueuedCommand::Split(operations, gather);
        }
    }

    pub(super) async fn exec(&mut self, share: &Arc<MemoryShare>, replies: &mut Output) {
        let mut discarded = Output::default();
        let output = if self.is_reply_suppressed { &mut discarded } else { &mut *replies };
        let mut transaction = std::mem::take(&mut self.transaction);
        let _reserved = transaction.reserved.take();
        if transaction.is_spoiled {
            let reason = "EXECABORT Transaction discarded because of previous errors.";
            if let Some(cause) = transaction.cause {
                return dkc_resp::write_error(output.buffer(), &format!("{reason} {cause}"));
            }
            return dkc_resp::write_error(output.buffer(), reason);
        }
        if transaction.is_watch_lost {
            return self.write(&Value::error(WATCH_LOST), output);
        }
        let modes: Vec<_> = transaction.queue.iter().map(QueuedCommand::reply_mode).collect();
        let mut answers = Vec::new();
        let values = match Box::pin(self.run_queue(&mut transaction, &mut answers, share)).await {
            Ok(Value::Array(values)) => values,
            Ok(Value::NilArray) if self.has_watch_moved(&transaction) => {
                return self.write(&Value::error(WATCH_LOST), output);
            }
            Ok(other) => return self.write(&other, output),
            Err(error) => return self.fail(&error, output),
        };
        answers.extend(self.answers(transaction.queue, values, share).await);
        self.unanswered.choose_queued(modes.iter().copied().flatten());
        self.write_exec_reply(&Value::Array(answers), modes.into_iter(), !self.is_reply_suppressed, replies);
    }

    /// Runs the leading commands, and appends their replies to `answers`. Then sends the operations, and
    /// returns the array of their answers, or the reply to a transaction that has had no effect.
    async fn run_queue(
        &mut self,
        transaction: &mut Transaction,
        answers: &mut Vec<Value>,
        share: &Arc<MemoryShare>,
    ) -> Result<Value, RouteError> {
        let mut is_joined = self.may_join_flushes() && transaction.join_flushes(&self.namespace);
        let (mut has_flushed, mut moves) = (false, 0);
        let mut is_spread = self.namespace.tag().is_none();
        let result = loop {
            if transaction.has_misplaced_flush() {
                break Ok(Value::error(MISPLACED_FLUSH));
            }
            let leading = transaction.take_leading();
            has_flushed |= leading.iter().any(QueuedCommand::is_separate_flush);
            for queued in leading {
                let is_select = queued.is_select();
                answers.extend(self.answers(vec![queued], Vec::new(), share).await);
                // The commands after it must not run in the old database.
                if let Some(error) = answers.last().and_then(Value::error_text).filter(|_| is_select) {
                    let start = if has_flushed {
                        "UNKNOWN a flush may have run, but"
                    } else {
                        "EXECABORT Transaction discarded because"
                    };
                    return Ok(Value::error(format!("{start} SELECT has failed: {error}")));
                }
            }
            // A leading command, such as `SELECT`, can also reveal a change of the layout.
            if is_spread != self.namespace.tag().is_none() {
                is_spread = !is_spread;
                if is_spread && !transaction.convert_for_spread_namespace() {
                    break Ok(Value::error(MISPLACED_LISTING));
                }
                transaction.queue.iter_mut().for_each(|queued| self.split_by_key(queued));
                is_joined = self.may_join_flushes() && transaction.join_flushes(&self.namespace);
                continue;
            }
            let mut selected = transaction.selected(&self.namespace);
            let result = if let Some(joined) = selected.take_if(|_| is_joined) {
                value_of(self.execute_with_reply_memory(joined.on_all_tablets().into_command(), share).await)
            } else {
                self.run_with_checks(selected, transaction.watched_elsewhere.clone(), share).await
            };
            match result {
                Err(error) if error.moved().is_some() && moves < MOVES_MAX => moves += 1,
                result => break result,
            }
            if transaction.is_watching() {
                break Ok(Value::error(WATCH_LOST));
            }
            self.follow_move();
        };
        if !has_flushed {
            return result;
        }
        let answer = result.map_err(partly_done)?;
        let Some(error) = answer.error_text() else { return Ok(answer) };
        Ok(Value::error(format!("UNKNOWN the flush has run, but the commands on keys have not: {error}")))
    }

    /// Builds the replies to the queued commands in order. `values` holds the tablet's answers. This also
    /// executes the queued `PUBLISH` commands and the commands that the slave handles itself, such as
    /// `SELECT`.
    async fn answers(
        &mut self,
        queue: Vec<QueuedCommand>,
        values: Vec<Value>,
        share: &Arc<MemoryShare>,
    ) -> Vec<Value> {
        let (mut values, mut answers) = (values.into_iter(), Vec::with_capacity(queue.len()));
        let mut received = || values.next().unwrap_or(Value::Nil);
        let mut answers_bytes = 0;
        for queued in queue {
            answers.push(match queued {
                QueuedCommand::Known(value) => value,
                QueuedCommand::ReplyMode(_) => Value::OKAY,
                QueuedCommand::Server(_) if answers_bytes > ANSWER_MAX_BYTES => {
                    Value::Fault(Fault::AnswerTooLarge)
                }
                QueuedCommand::Server(request) => {
                    let answer = self
                        .serve(request, share)
                        .await
                        .unwrap_or_else(|error| Value::error(error_message(&error)));
                    answers_bytes += answer.size_bytes();
                    answer
                }
                QueuedCommand::FlushAll(in_entry) => {
                    let flushed = match in_entry.map(|_| received()) {
                        None => Box::pin(self.flush_all()).await,
                        Some(answer) if answer == Value::OKAY => Box::pin(self.flush_other_databases()).await,
                        Some(error) => Ok(error),
                    };
                    flushed.unwrap_or_else(|error| Value::error(error_message(&error)))
                }
                QueuedCommand::Message(message) => self.publish_deferred(message, share).await,
                QueuedCommand::Derived(_, derivation) => derivation.reply(received()),
                QueuedCommand::Operation(Operation { act: Act::Script(_), .. }) => {
                    self.end_script(received(), share).await
                }
                QueuedCommand::Operation(Operation { act: Act::Namespace(NamespaceAct::Flush), .. }) => {
                    self.service.common.clients.announce_flush();
                    received()
                }
                QueuedCommand::Operation(_) => received(),
                QueuedCommand::Split(operations, gather) => {
                    gathered(gather, operations.iter().map(|_| received()).collect())
                }
            });
        }
        answers
    }
}

/// Converts a transaction into a command. With watched keys it is always a write, so that the versions are
/// checked when the entry is applied. Other read-only transactions need no log entry.
fn command_of(operations: Operations) -> Command {
    if operations.watched.as_ref().is_none_or(Vec::is_empty) {
        operations.into_command()
    } else {
        Command::Write(Write::Operations(Box::new(operations)))
    }
}

impl QueuedCommand {
    fn is_select(&self) -> bool {
        matches!(self, QueuedCommand::Server(dkc_resp::Request::Connection(command)) if command.name == "select")
    }

    fn reply_mode(&self) -> Option<Replies> {
        if let QueuedCommand::ReplyMode(mode) = self { Some(*mode) } else { None }
    }

    fn operations(&self) -> &[Operation] {
        match self {
            QueuedCommand::Operation(operation) | QueuedCommand::Derived(operation, _) => {
                std::slice::from_ref(operation)
            }
            QueuedCommand::Split(operations, _) => operations,
            QueuedCommand::FlushAll(operation) => operation.as_slice(),
            _ => &[],
        }
    }

    /// Returns whether the slave executes all or part of the command itself.
    fn is_for_slave(&self) -> bool {
        matches!(
            self,
            QueuedCommand::Server(_)
                | QueuedCommand::FlushAll(_)
                | QueuedCommand::Operation(Operation { act: Act::Namespace(NamespaceAct::Flush), .. })
        )
    }
}
