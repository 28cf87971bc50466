//! Lets scripts, transactions, `PUBLISH` and multi-key commands join a batch as barriers. A *barrier* is a
//! command that takes effect after all earlier commands of the pipeline and before all later ones
//! (`Protocol::is_barrier`). It can share a log entry with its neighbours if they are for the same tablet.

use std::sync::Arc;

use dkc_kv::channels::Message;
use dkc_kv::operation::{Act, DatabaseRequest, OPERATIONS_MAX, ReplyAggregation, Script, gathered};
use dkc_kv::{
    Command, Key, OPERATIONS_MAX_BYTES, Operation, Operations, OverLimit, Reply, Value, Write, channels,
};
use dkc_resp::{Derivation, Replies};
use dkc_router::RouteError;
use dkc_tablet::transactions::spans_slots;

use super::answer::value_of;
use super::{Alone, Answer, Resp, is_mget};
use crate::protocol::{CommandTarget, Commands, Outcome, ParseOutcome, Request};

/// The reply to a script that ran in a batch, because it computed the name of `FLUSHALL`.
const PARTIAL_FLUSH: &str = "ERR the script has run, but its FLUSHALL has emptied only the selected database. \
    Write the command's name in quotes, or call FLUSHDB";

/// How the slave builds the client's reply to a script, transaction or similar request from the answer of the
/// tablet that executed it.
#[derive(Debug, Clone)]
pub(crate) enum Form {
    /// The client gets the tablet's answer unchanged.
    Plain,
    /// Like `Plain`, for an `MGET` within one slot, whose elements count as hits and misses.
    Mget,
    /// The command was split into this many operations, one for each key, and each has an answer.
    Split(ReplyAggregation, usize),
    /// The answer holds a script's result and the messages that it could not publish (see `Script::answer`).
    Script,
    /// The answer must go through [`Derivation::reply`].
    Derived(Derivation),
    /// The slave knows the reply to this command of a transaction, and the tablet has no answer for it.
    Known(Value),
    /// A `CLIENT REPLY` in a transaction. The tablet has no answer for it.
    ReplyMode(Replies),
    /// The slave publishes this pub/sub message after its transaction, because the channels are in another
    /// slot. It appends the result to the tablet's answers.
    Message(Message),
    /// A transaction, with one form for each queued command. The tablet's answer is an array of results. Any
    /// other answer, such as nil after a watched key has changed, is the whole reply.
    Transaction(Arc<[Form]>),
}

impl Form {
    pub(super) fn is_transaction(&self) -> bool {
        matches!(self, Form::Transaction(_))
    }

    pub(super) fn is_mget(&self) -> bool {
        matches!(self, Form::Mget | Form::Split(ReplyAggregation::Array, _))
    }

    fn is_answered_by_tablet(&self) -> bool {
        !matches!(self, Form::Known(_) | Form::ReplyMode(_) | Form::Message(_))
    }

    /// Returns how many of a transaction's answers belong to this command.
    fn answer_count(&self) -> usize {
        if let Form::Split(_, count) = self { *count } else { usize::from(self.is_answered_by_tablet()) }
    }

    /// Returns an item for each command of a transaction, with the mode if it is a `CLIENT REPLY`.
    pub(super) fn reply_modes(&self) -> impl Iterator<Item = Option<Replies>> {
        let forms: &[Form] = if let Form::Transaction(forms) = self { forms } else { &[] };
        forms.iter().map(|form| if let Form::ReplyMode(mode) = form { Some(*mode) } else { None })
    }

    pub(super) fn has_reply_modes(&self) -> bool {
        self.reply_modes().any(|mode| mode.is_some())
    }

    pub(super) fn has_messages(&self) -> bool {
        matches!(self, Form::Transaction(forms) if forms.iter().any(|form| matches!(form, Form::Message(_))))
    }

    /// Calls `visit` with the answer of each script in the tablet's answer.
    pub(super) fn each_script(&self, answer: &Value, visit: &dyn Fn(&Value)) {
        match (self, answer) {
            (Form::Script, answer) => visit(answer),
            (Form::Transaction(forms), Value::Array(answers)) => {
                let forms = forms.iter().flat_map(|form| std::iter::repeat_n(form, form.answer_count()));
                forms.zip(answers).for_each(|(form, answer)| form.each_script(answer, visit));
            }
            _ => {}
        }
    }

    pub(super) fn reply(&self, answer: Value) -> Value {
        match (self, answer) {
            (Form::Script, answer) if DatabaseRequest::of(&answer) == Some(DatabaseRequest::FlushOthers) => {
                Value::error(PARTIAL_FLUSH)
            }
            (Form::Script, answer) => Script::unpack(answer).0,
            (Form::Derived(derivation), answer) => derivation.reply(answer),
            (Form::Transaction(forms), Value::Array(mut answers)) => {
                let count: usize = forms.iter().map(Form::answer_count).sum();
                let mut published = answers.split_off(count.min(answers.len())).into_iter();
                let mut answers = answers.into_iter();
                let reply = |form: &Form| match form {
                    Form::Known(value) => value.clone(),
                    Form::ReplyMode(_) => Value::OKAY,
                    Form::Message(_) => published.next().unwrap_or(Value::Nil),
                    Form::Split(gather, count) => gathered(*gather, answers.by_ref().take(*count).collect()),
                    form => form.reply(answers.next().unwrap_or(Value::Nil)),
                };
                Value::Array(forms.iter().map(reply).collect())
            }
            (Form::Split(gather, _), Value::Array(answers)) => gathered(*gather, answers),
            (_, answer) => answer,
        }
    }

    /// Returns the commands that publish the messages which scripts and transactions have left to the slave.
    /// Each command comes with an index into the tablet's answers. For a script's message, it is the index of
    /// the script's answer. For a transaction's `PUBLISH`, it is the index at which the result will be
    /// appended.
    pub(super) fn publications(&self, touched: &CommandTarget, reply: &Reply) -> Vec<(usize, Command)> {
        let (Some(key), Reply::Value(answer)) = (&touched.key, reply) else { return Vec::new() };
        let mut messages = Vec::new();
        if let (Form::Transaction(forms), Value::Array(answers)) = (self, answer) {
            let (mut result_places, mut answers) = (answers.len().., answers.iter().enumerate());
            for form in forms.iter() {
                if let Form::Message(message) = form {
                    messages.extend(result_places.next().map(|part| (part, message.clone())));
                }
                for (part, answer) in answers.by_ref().take(form.answer_count()) {
                    messages.extend(form.messages(answer).into_iter().map(|message| (part, message)));
                }
            }
        } else {
            messages.extend(self.messages(answer).into_iter().map(|message| (0, message)));
        }
        let publish = |message| {
            let operation = Operation { key: channels::KEY, act: Act::Publish(message) };
            Operations::one(key.namespace.clone(), operation).into_command()
        };
        messages.into_iter().map(|(part, message)| (part, publish(message))).collect()
    }

    fn messages(&self, answer: &Value) -> Vec<Message> {
        match (self, answer) {
            (Form::Script, Value::Array(parts))
                if parts.len() > 1 + usize::from(Script::needs_one_slot(answer)) =>
            {
                Script::unpack(answer.clone()).1
            }
            _ => Vec::new(),
        }
    }

    /// Records the outcome of publishing a message in the reply. It appends the result of a transaction's
    /// `PUBLISH`. If a script's message has failed, it replaces the script's answer with an error.
    pub(super) fn note_publication(&self, reply: &mut Reply, part: usize, outcome: Outcome) {
        let result = value_of(outcome).map_err(|error| publish_failed_reply(&error));
        match (self, reply, result) {
            (Form::Transaction(_), Reply::Value(Value::Array(answers)), Ok(result) | Err(result))
                if part >= answers.len() =>
            {
                answers.push(result)
            }
            (Form::Transaction(_), Reply::Value(Value::Array(answers)), Err(error)) => answers[part] = error,
            (_, Reply::Value(answer), Err(error)) => *answer = error,
            _ => {}
        }
    }
}

/// Returns the reply for a script or transaction whose writes succeeded but whose message has failed.
pub(super) fn publish_failed_reply(error: &RouteError) -> Value {
    Value::error(format!("UNKNOWN the writes are done, but a message may not be published: {error}"))
}

impl Resp {
    /// Lets a request that would run alone join the batch as a barrier, if it needs only one command for one
    /// tablet.
    pub(super) fn as_barrier(&mut self, parsed: ParseOutcome<Resp>) -> ParseOutcome<Resp> {
        let ParseOutcome::Alone(request) = parsed else { return parsed };
        let one = |operation| Operations::one(self.namespace.clone(), operation).into_command();
        let (command, form) = match request {
            Alone::Operation(operation) if is_mget(&operation) => (one(operation), Form::Mget),
            Alone::Operation(operation) => (one(operation), Form::Plain),
            Alone::Script(operation) if !self.service.common.scripts.may_leave_database(&operation) => {
                (one(operation), Form::Script)
            }
            Alone::Exec => match self.transaction.take_as_command(&self.namespace) {
                Some(transaction) => transaction,
                None => return ParseOutcome::Alone(Alone::Exec),
            },
            other => return ParseOutcome::Alone(other),
        };
        if matches!(form, Form::Plain)
            && !self.is_reply_suppressed
            && let Some(reason) = self.total_size_error(&command)
        {
            return self.refuse(reason);
        }
        if form.has_reply_modes() {
            self.unanswered.choose_queued(form.reply_modes().flatten());
        }
        let answer = Answer::Barrier {
            leaves_messages: form.has_messages() || self.scripts_leave_messages(&command),
            form,
            wants_reply: !self.is_reply_suppressed,
            preamble: std::mem::take(&mut self.preamble),
        };
        ParseOutcome::Request(Request { commands: Commands::One(command), answer })
    }

    /// Returns the request that runs a split command as a transaction of its own, for an atomic pair.
    pub(super) fn atomic_request(
        &mut self,
        all: Vec<Operation>,
        gather: ReplyAggregation,
    ) -> ParseOutcome<Resp> {
        if all.len() > OPERATIONS_MAX {
            return self.refuse(format!("TOOLARGE an atomic command takes at most {OPERATIONS_MAX} keys"));
        }
        let answer = Answer::Barrier {
            form: Form::Split(gather, all.len()),
            wants_reply: true,
            leaves_messages: false,
            preamble: Default::default(),
        };
        let key = Key { namespace: self.namespace.clone(), bytes: all[0].key.clone() };
        let command = Operations { key, watched: Some(Vec::new()), all }.into_command();
        if let Some(reason) = self.total_size_error(&command) {
            return self.refuse(reason);
        }
        ParseOutcome::Request(Request { commands: Commands::One(command), answer })
    }

    /// Returns the error for a multi-key command that does not fit into one write. A server would refuse it
    /// too, but as if it had one oversized value.
    fn total_size_error(&self, command: &Command) -> Option<String> {
        let Command::Write(write) = command else { return None };
        let Err(OverLimit::Value { bytes, .. }) = write.check_limits(self.service.value_max_bytes) else {
            return None;
        };
        Some(format!(
            "TOOLARGE the keys and values of this atomic command take {bytes} bytes together; the limit is \
             {OPERATIONS_MAX_BYTES}. Send fewer keys at once"
        ))
    }

    /// Returns whether one of the command's scripts may call `PUBLISH`, and runs outside the slot of the
    /// pub/sub channels. The slave may then have to publish its messages.
    fn scripts_leave_messages(&self, command: &Command) -> bool {
        let Command::Write(Write::Operations(all)) = command else { return false };
        let scripts = &self.service.common.scripts;
        (!self.is_in_one_slot([&all.key.bytes, &channels::KEY].into_iter()) || spans_slots(command))
            && all.has(|act| matches!(act, Act::Script(script) if scripts.may_publish(script)))
    }
}
