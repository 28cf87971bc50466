//! Scripts, transactions, messages and commands on several keys as members of a batch. Each is one command
//! that keeps its order with all other commands (`Protocol::is_barrier`), and shares their log entry if they
//! are for the same tablet.

use std::sync::Arc;

use bytes::Bytes;
use dkc_core::kv::channels::{self, Message};
use dkc_core::kv::operation::{Act, Script};
use dkc_core::kv::{Command, Operation, Operations, Reply, Value};
use dkc_core::resp::matching;

use super::{Alone, Answer, Resp, as_command};
use crate::router::RouteError;
use crate::slave::protocol::{Commands, Parsed, Request, Touched};

/// How the reply to a barrier is made of its tablet's answer.
#[derive(Debug, Clone)]
pub(in crate::slave) enum Form {
    /// The answer is the reply.
    Plain,
    /// The answer is packed by `Script::answer`.
    Script,
    /// The answer is a page of a scan, which is still to be filtered.
    Matching { pattern: Bytes, in_pairs: bool },
    /// The slave knows the reply to this command of a transaction, and the tablet has no answer for it.
    Known(Value),
    /// The answer is an array, unless the transaction has failed.
    Transaction(Arc<[Form]>),
}

impl Form {
    pub(super) fn reply(&self, answer: Value) -> Value {
        match (self, answer) {
            (Form::Script, answer) => Script::unpack(answer).0,
            (Form::Matching { pattern, in_pairs }, page) => matching(page, pattern, *in_pairs),
            (Form::Transaction(forms), Value::Array(answers)) => {
                let mut answers = answers.into_iter();
                let reply = |form: &Form| match form {
                    Form::Known(value) => value.clone(),
                    form => form.reply(answers.next().unwrap_or(Value::Nil)),
                };
                Value::Array(forms.iter().map(reply).collect())
            }
            (_, answer) => answer,
        }
    }

    /// The commands that publish the messages which scripts have left to the slave, each with the position
    /// of its script in the answer.
    pub(super) fn publications(&self, touched: &Touched, reply: &Reply) -> Vec<(usize, Command)> {
        let (Some(key), Reply::Value(answer)) = (&touched.key, reply) else { return Vec::new() };
        let messages = match (self, answer) {
            (Form::Transaction(forms), Value::Array(answers)) => {
                let forms = forms.iter().filter(|form| !matches!(form, Form::Known(_)));
                forms.zip(answers).map(|(form, answer)| form.messages(answer)).collect()
            }
            _ => vec![self.messages(answer)],
        };
        let publish = |message| {
            let operation = Operation { key: channels::KEY, act: Act::Publish(message) };
            as_command(Operations::one(key.namespace.clone(), operation))
        };
        let numbered = messages.into_iter().enumerate();
        numbered.flat_map(|(part, all)| all.into_iter().map(move |it| (part, publish(it)))).collect()
    }

    fn messages(&self, answer: &Value) -> Vec<Message> {
        match (self, answer) {
            (Form::Script, Value::Array(parts)) if parts.len() > 1 => Script::unpack(answer.clone()).1,
            _ => Vec::new(),
        }
    }

    /// Replaces the answer of the script whose message has failed.
    pub(super) fn fail_publication(&self, reply: &mut Reply, part: usize, error: &RouteError) {
        let answer = match (self, reply) {
            (Form::Transaction(_), Reply::Value(Value::Array(answers))) => &mut answers[part],
            (_, Reply::Value(answer)) => answer,
            _ => return,
        };
        *answer = unpublished(error);
    }
}

/// The reply of a script or transaction whose message has failed.
pub(super) fn unpublished(error: &RouteError) -> Value {
    Value::error(format!("UNKNOWN the writes are done, but a message may not be published: {error}"))
}

impl Resp {
    /// Turns a request that would run alone into a barrier, if it is a single command.
    pub(super) fn as_barrier(&mut self, parsed: Parsed<Resp>) -> Parsed<Resp> {
        let request = match parsed {
            Parsed::Alone(request) if self.service.upstream.is_none() => request,
            other => return other,
        };
        let one = |operation| as_command(Operations::one(self.namespace.clone(), operation));
        let (command, form) = match request {
            Alone::Operation(operation) => (one(operation), Form::Plain),
            Alone::Script(operation) => (one(operation), Form::Script),
            Alone::Matching { operation, pattern, in_pairs } => {
                (one(operation), Form::Matching { pattern, in_pairs })
            }
            Alone::Exec => match self.transaction.take_as_command(&self.namespace) {
                Some(transaction) => transaction,
                None => return Parsed::Alone(Alone::Exec),
            },
            other => return Parsed::Alone(other),
        };
        let answer = Answer::Barrier { form, is_heard: !self.is_unheard };
        Parsed::Request(Request { commands: Commands::One(command), answer })
    }
}
