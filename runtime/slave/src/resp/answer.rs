//! Writes outcomes as Redis's replies.

use dkc_kv::codec::unpack;
use dkc_kv::operation::{ReplyAggregation, gathered};
use dkc_kv::{Fault, Record, Refusal, Reply, Value, WATCH_LOST};
use dkc_platform::clock::of_servers;
use dkc_resp::refusal::Reason;
use dkc_resp::{write_array_head, write_bulk_head, write_error, write_observed, write_texts};
use dkc_router::RouteError;
use serde::de::DeserializeOwned;

use super::{Answer, NO_ROOM, Resp};
use crate::output::Output;
use crate::protocol::{Flow, Outcome, Part, partly_done};

impl Resp {
    pub(super) fn write_answer(&mut self, answer: &Answer, part: Part<'_>, output: &mut Output) -> Flow {
        if let Answer::Barrier { form, .. } = answer
            && let Some(Ok(Reply::Value(value))) = part.outcomes.first()
        {
            form.each_script(value, &|answer| {
                self.count_undeclared_keys(answer, part.touched[0].key.as_ref())
            });
        }
        match answer {
            Answer::Known(value) => self.write(value, output),
            Answer::Error(reason) => self.write_counted_error(reason, output),
            // Such a transaction joins a batch only without watched keys, so it has no preamble.
            Answer::Barrier { form, wants_reply, .. } if form.has_reply_modes() => {
                match value_of(take_outcome(&mut part.outcomes[0])) {
                    Ok(answer) => {
                        form.each_script(&answer, &|answer| self.feed_monitors_script(answer));
                        self.write_exec_reply(&form.reply(answer), form.reply_modes(), *wants_reply, output);
                    }
                    Err(error) if *wants_reply => self.fail(&error, output),
                    Err(error) => self.count_failure(&error),
                }
            }
            Answer::Barrier { form, wants_reply: true, preamble, .. } => {
                self.write_preamble(*preamble, output);
                if form.is_mget() {
                    self.count_mget(&part.outcomes[0]);
                }
                let sent_to = || part.touched.first().and_then(|touched| touched.key.as_ref());
                match value_of(take_outcome(&mut part.outcomes[0])) {
                    Ok(Value::NilArray)
                        if form.is_transaction()
                            && sent_to().is_some_and(|key| self.has_moved(&key.namespace)) =>
                    {
                        self.write(&Value::error(WATCH_LOST), output)
                    }
                    Ok(answer) => {
                        form.each_script(&answer, &|answer| self.feed_monitors_script(answer));
                        self.write(&form.reply(answer), output);
                    }
                    Err(error) => self.fail(&error, output),
                }
            }
            Answer::Suppressed | Answer::Barrier { .. } => {
                let failures = part.outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
                failures.for_each(|error| self.count_failure(error));
            }
            Answer::One { is_read, is_count, is_mget } => {
                let outcome = match take_outcome(&mut part.outcomes[0]) {
                    Ok(Reply::NotFound) if *is_count => Ok(Reply::Value(Value::Integer(0))),
                    outcome => outcome,
                };
                let is_hit =
                    !matches!(outcome, Ok(Reply::NotFound | Reply::Value(Value::Nil | Value::NilArray)));
                if *is_mget {
                    self.count_mget(&outcome);
                } else if *is_read {
                    self.service.statistics.count_reads(1, usize::from(is_hit));
                }
                self.write_command_outcome(outcome, output);
            }
            Answer::Derived(derivation) => {
                let answer = value_of(take_outcome(&mut part.outcomes[0]));
                self.service.statistics.count_reads(1, usize::from(!matches!(answer, Ok(Value::Nil))));
                match answer {
                    Ok(answer) => self.write(&derivation.reply(answer), output),
                    Err(error) => self.fail(&error, output),
                }
            }
            Answer::Gathered(ReplyAggregation::Array, count) => {
                return self.write_mget_elements(*count, part, output);
            }
            Answer::Gathered(gather, count) => return self.gather(*gather, *count, part, output),
        }
        Flow::Continue
    }

    /// Counts a hit or a miss for each key of an atomic `MGET`.
    fn count_mget(&self, outcome: &Outcome) {
        if let Ok(Reply::Value(Value::Array(values))) = outcome {
            let hits = values.iter().filter(|value| !matches!(value, Value::Nil)).count();
            self.service.statistics.count_reads(values.len(), hits);
        }
    }

    /// Writes the reply to an `MGET` across slots element by element, as the outcomes arrive. If the first
    /// key fails, the whole reply is that error. A later failure appears as an error in place of its element,
    /// because the array's header has already been written.
    fn write_mget_elements(&mut self, count: usize, part: Part<'_>, output: &mut Output) -> Flow {
        for outcome in part.outcomes.iter_mut().map(take_outcome) {
            if self.elements_left == 0 {
                if let Err(error) = &outcome {
                    self.fail(error, output);
                    return Flow::Stop;
                }
                write_array_head(output.buffer(), count);
                self.elements_left = count;
            }
            self.elements_left -= 1;
            if let Ok(reply) = &outcome {
                self.service.statistics.count_reads(
                    1,
                    usize::from(!matches!(reply, Reply::NotFound | Reply::Value(Value::Nil))),
                );
            }
            match outcome {
                // As in Redis, `MGET` returns nil for a key that is not a string.
                Ok(Reply::WrongType | Reply::Value(Value::Fault(_))) => self.write(&Value::Nil, output),
                outcome => self.write_command_outcome(outcome, output),
            }
        }
        Flow::Continue
    }

    /// Collects the partial results of a multi-key command, which are all small, and writes the combined
    /// reply after the last one.
    fn gather(
        &mut self,
        gather: ReplyAggregation,
        count: usize,
        part: Part<'_>,
        output: &mut Output,
    ) -> Flow {
        // If some of the writes may have been applied, the outcome of the whole command is unknown.
        let is_not_done = |outcome: &Outcome| outcome.as_ref().is_err_and(RouteError::is_not_carried_out);
        let has_started = part.outcomes.len() < count || !part.outcomes.iter().all(is_not_done);
        let is_partly_done = has_started && part.touched.iter().any(|touched| touched.is_write);
        for outcome in part.outcomes.iter_mut() {
            match value_of(take_outcome(outcome)) {
                Ok(value) => self.gathered.push(value),
                Err(error) => {
                    self.gathered.clear();
                    self.fail(&if is_partly_done { partly_done(error) } else { error }, output);
                    return Flow::Stop;
                }
            }
        }
        if part.is_last {
            let value = gathered(gather, std::mem::take(&mut self.gathered));
            self.write(&value, output);
        }
        Flow::Continue
    }

    pub(super) fn write_command_outcome(&self, outcome: Outcome, output: &mut Output) {
        match outcome {
            Ok(Reply::Record(Record { value, .. })) => {
                write_bulk_head(output.buffer(), value.len());
                output.put_value(value);
                output.put(b"\r\n");
            }
            Ok(Reply::Texts(texts)) => write_texts(output.buffer(), &texts, self.version),
            outcome => match value_of(outcome) {
                Ok(value) => self.write(&value, output),
                Err(error) => self.fail(&error, output),
            },
        }
    }

    pub(super) fn write(&self, value: &Value, output: &mut Output) {
        let on_error = |error: &str| self.count_refusal(error);
        write_observed(output.buffer(), value, self.version, &of_servers::now_ms, &on_error);
    }

    pub(super) fn write_counted_error(&self, error: &str, output: &mut Output) {
        self.count_refusal(error);
        write_error(output.buffer(), error);
    }

    /// Counts an error reply for `INFO errorstats`. If the error is particular to dkc, such as `TOOLARGE`,
    /// this also counts it as a refusal for `status`.
    fn count_refusal(&self, error: &str) {
        self.service.statistics.count_error(error);
        let Some(reason) = Reason::of(error) else { return };
        self.service.traffic.refusals.count(reason);
        if reason == Reason::CrossSlot {
            self.service.statistics.count_cross_slot(&self.namespace, error);
        }
    }

    fn count_failure(&self, error: &RouteError) {
        self.service.traffic.count_failure(error.is_outcome_unknown());
    }

    pub(super) fn fail(&self, error: &RouteError, output: &mut Output) {
        self.count_failure(error);
        self.write_counted_error(&error_message(error), output);
    }
}

/// Moves the outcome out and leaves a placeholder.
fn take_outcome(outcome: &mut Outcome) -> Outcome {
    std::mem::replace(outcome, Ok(Reply::NotFound))
}

pub(super) fn value_of(outcome: Outcome) -> Result<Value, RouteError> {
    Ok(match outcome? {
        Reply::Value(value) => value,
        Reply::Record(record) => Value::Text(record.value),
        Reply::NotFound => Value::Nil,
        Reply::Stored { .. } | Reply::Done => Value::OKAY,
        Reply::Deleted => Value::Integer(1),
        Reply::WrongType => Value::Fault(Fault::WrongType),
        Reply::TooLarge => Value::Fault(Fault::TooLarge),
        other => return Err(RouteError::Refused(format!("unexpected reply: {other:?}"))),
    })
}

/// Decodes a structure that a server has packed into its reply. `what` names the structure in the error.
pub(super) fn unpack_reply<T: DeserializeOwned>(packed: &[u8], what: &'static str) -> Result<T, RouteError> {
    unpack(packed, what).map_err(|bad| RouteError::Refused(bad.to_string()))
}

pub(super) fn error_message(error: &RouteError) -> String {
    match error {
        RouteError::Unknown { .. } => {
            "UNKNOWN outcome unknown: the write may or may not have been carried out".to_owned()
        }
        RouteError::NoRoom { .. } => NO_ROOM.to_owned(),
        RouteError::Unreachable { .. } if error.is_too_slow() => format!("ERR {error}"),
        RouteError::Unreachable { .. } => format!("CLUSTERDOWN {error}"),
        // These refusals begin with the error code that Redis uses for them.
        RouteError::Refused(reason)
            if let Refusal::DisksFull | Refusal::QuotaUsed | Refusal::ReadOnly | Refusal::Loading =
                Refusal::of(reason) =>
        {
            reason.clone()
        }
        RouteError::Refused(_) => format!("ERR {error}"),
    }
}

/// Returns the error for a command that a parser leaves to the slave although its row is not a `slave_row`.
pub(super) fn unimplemented(name: &str) -> String {
    format!("ERR internal error: '{name}' is not implemented; please report this")
}
