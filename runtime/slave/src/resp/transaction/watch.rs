//! Implements `WATCH`, which reads the versions of keys for the next transaction.
//!
//! In a pipeline, that read would have to wait for the earlier writes, and `EXEC` would have to wait for the
//! read. To save those round trips, the slave *defers* a `WATCH` while only `WATCH`, `MULTI` and queued
//! commands follow it in the input. If `EXEC` comes next and needs just one command, the `WATCH` counts as
//! taking effect at the same moment as the transaction, so its keys need no check. In any other case,
//! including the end of the input, the slave reads the versions before it continues.
//!
//! *Invariant:* the reply to a `WATCH` is sent only after its versions were read or its transaction has run.
//!
//! *Invariant:* if a transaction skips the check of a deferred `WATCH`, no command of the connection has run
//! between the two.
//!
//! *Invariant:* after a failed `WATCH`, `EXEC` fails. Some clients ignore the reply to `WATCH`.

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_kv::{Command, Operations, Value};
use dkc_router::RouteError;
use tokio::time::Instant;

use super::{QUEUED, Transaction};
use crate::output::Output;
use crate::protocol::{ParseOutcome, Request};
use crate::resp::answer::value_of;
use crate::resp::{Alone, Answer, Resp};

/// Counts the replies that the slave holds back while it defers a `WATCH`: those to the `WATCH` commands, and
/// to the `MULTI` and queued commands after them.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Preamble {
    watches: usize,
    /// The number of replies to `MULTI` and to the commands queued after it.
    others: usize,
}

impl Preamble {
    pub(crate) fn is_empty(self) -> bool {
        self.watches == 0
    }
}

impl Resp {
    /// Returns the request to execute next. Returns `None` if this request is a deferred `WATCH`, or a
    /// `MULTI` or queued command after one, whose reply is written later.
    pub(crate) fn defer_watch(&mut self, parsed: ParseOutcome<Resp>) -> Option<ParseOutcome<Resp>> {
        match parsed {
            ParseOutcome::Alone(Alone::Watch { keys }) if !self.is_reply_suppressed => {
                self.transaction.defer_watches(keys);
                self.preamble.watches += 1;
                None
            }
            parsed if self.preamble.watches == 0 => Some(parsed),
            ParseOutcome::Request(Request { answer: Answer::Known(value), .. })
                if self.transaction.is_open() && value == multi_or_queued_reply(self.preamble.others) =>
            {
                self.preamble.others += 1;
                None
            }
            parsed @ ParseOutcome::NeedMore { .. } => Some(parsed),
            parsed @ ParseOutcome::Alone(Alone::Exec) if self.transaction.is_one_command() => {
                self.transaction.take_deferred_watches();
                Some(parsed)
            }
            parsed => {
                self.postponed = Some(Box::new(parsed));
                self.take_deferred_watch().map(ParseOutcome::Alone)
            }
        }
    }

    pub(crate) fn take_deferred_watch(&mut self) -> Option<Alone> {
        (self.preamble.watches > 0).then(|| Alone::DeferredWatch(std::mem::take(&mut self.preamble)))
    }

    pub(crate) async fn run_deferred_watch(&mut self, preamble: Preamble, output: &mut Output) {
        let keys = self.transaction.take_deferred_watches();
        let outcome = self.read_versions(keys).await;
        (0..preamble.watches).for_each(|_| self.write_outcome(&outcome, output));
        self.write_preamble(Preamble { watches: 0, ..preamble }, output);
    }

    pub(crate) fn write_preamble(&self, preamble: Preamble, output: &mut Output) {
        (0..preamble.watches).for_each(|_| self.write(&Value::OKAY, output));
        (0..preamble.others).for_each(|place| self.write(&multi_or_queued_reply(place), output));
    }

    /// Runs a `WATCH` that was not deferred.
    pub(crate) async fn watch(&mut self, keys: Vec<Bytes>, output: &mut Output) {
        let outcome = self.read_versions(keys).await;
        self.write_outcome(&outcome, output);
    }

    fn write_outcome(&self, outcome: &Result<Value, RouteError>, output: &mut Output) {
        match outcome {
            Ok(value) => self.write(value, output),
            Err(error) => self.fail(error, output),
        }
    }

    /// Reads the keys' current versions, adds them to the watched keys, and returns the reply to `WATCH`.
    async fn read_versions(&mut self, keys: Vec<Bytes>) -> Result<Value, RouteError> {
        let outcome = self.try_read_versions(keys).await;
        self.transaction.is_watch_lost |= !outcome.as_ref().is_ok_and(|reply| *reply == Value::OKAY);
        outcome
    }

    async fn try_read_versions(&mut self, keys: Vec<Bytes>) -> Result<Value, RouteError> {
        if keys.is_empty() {
            return Ok(Value::OKAY);
        }
        let commands: Vec<Command> = keys
            .iter()
            .map(|key| Operations::watch(self.namespace.clone(), key.clone()).into_command())
            .collect();
        if let Some(upstream) = &self.service.upstream {
            let prepared = upstream.prepare(&commands.iter().collect::<Vec<_>>()).await;
            prepared.into_iter().collect::<Result<(), RouteError>>()?;
        }
        let calls = commands.into_iter().map(Into::into);
        let connected_since = self.service.router.connected_since();
        let outcomes = self.service.router.execute_all(calls.collect()).await;
        for (key, outcome) in keys.into_iter().zip(outcomes) {
            match value_of(outcome)? {
                Value::Array(answers) if let [Value::Integer(version)] = answers[..] => {
                    self.add_watch(key, version as u64, connected_since)
                }
                other => return Ok(other),
            }
        }
        Ok(Value::OKAY)
    }

    /// Adds a watched key. `connected_since` is from before the read, which may have opened the first
    /// connection.
    fn add_watch(&mut self, key: Bytes, version: u64, connected_since: Option<Instant>) {
        if !self.transaction.is_watching() {
            let since = connected_since.or_else(|| self.service.router.connected_since());
            self.transaction.connected_since = since;
            self.transaction.is_watch_lost |= since.is_none();
        }
        self.transaction.watched.push((key, version));
    }

    /// Continues under the name that serves now. The watched versions mean nothing under another name.
    pub(crate) fn follow_move(&mut self) {
        let serving = self.service.router.resolve(&self.namespace);
        if serving != self.namespace {
            self.transaction.is_watch_lost |= self.transaction.is_watching();
            self.meter.namespace = serving.clone();
            self.namespace = serving;
        }
    }

    /// Whether the namespace has changed its layout, which gives all its keys new versions.
    pub(crate) fn has_moved(&self, namespace: &Namespace) -> bool {
        self.service.router.resolve(namespace) != *namespace
    }

    pub(super) fn has_watch_moved(&self, transaction: &Transaction) -> bool {
        self.has_moved(&self.namespace)
            || transaction.watched_elsewhere.iter().any(|check| self.has_moved(&check.key.namespace))
    }

    /// Ends the watch if the slave has lost all its connections since `WATCH`. The cluster may have been
    /// created again meanwhile, and would then use the same versions for other values.
    pub(super) fn check_watch_continuity(&mut self) {
        if let Some(since) = self.transaction.connected_since {
            self.transaction.is_watch_lost |= self.service.router.connected_since() != Some(since);
        }
    }
}

/// Returns the reply to `MULTI` at position 0, and the reply to a queued command after that.
fn multi_or_queued_reply(place: usize) -> Value {
    if place == 0 { Value::OKAY } else { QUEUED }
}
