//! Sends a connection's next batch while the previous one is still in flight. The leader can then evaluate
//! scripts while it replicates the earlier ones, and a long pipeline does not wait for the slave's parser.
//!
//! Only batches of writes for one tablet form such a *chain*, and at most two are in flight. They never share
//! a log entry, so the connection sends a batch early only if it has enough commands.
//!
//! *Invariant (O2):* the leader applies a batch that was sent early only after all of the previous batch. If
//! that attempt fails, the connection finishes the previous batch before it sends the batch again.

use std::time::Instant;

use dkc_kv::Command;
use dkc_router::{Call, ChainedRun, RouteError};
use dkc_tablet::transactions::spans_slots;

use super::{BUFFER_KEEP_BYTES, Connection, Next, lanes};
use crate::batch::{BATCH_MAX, PipelineBatch, Plan, combined};
use crate::protocol::{Outcome, Protocol};
use crate::timeouts::WaitReason;

/// The size of the largest batch in a chain, and about the most input that is read beside one batch.
const INPUT_MAX_BYTES: usize = 256 * 1024;
/// The fewest commands in a batch with scripts that is sent early.
const COMMANDS_MIN: usize = 4;
/// After this many batches, the connection lowers its threshold by one command.
const BATCHES_PER_STEP: usize = 4;

/// Learns how many commands a batch with scripts needs to be worth sending early. That depends on the scripts
/// and on the disks, so the leader refuses a batch that is too small. Any retry counts as a refusal.
#[derive(Default)]
pub(super) struct Threshold {
    /// The number of batches until the threshold is back at `COMMANDS_MIN`.
    batches: usize,
}

impl Threshold {
    fn commands(&self) -> usize {
        (COMMANDS_MIN + self.batches / BATCHES_PER_STEP).min(BATCH_MAX)
    }

    fn note_batch(&mut self, was_sent_in_vain: bool) {
        self.batches = if was_sent_in_vain {
            ((self.commands() * 3 / 2).min(BATCH_MAX) - COMMANDS_MIN) * BATCHES_PER_STEP
        } else {
            self.batches.saturating_sub(1)
        };
    }
}

/// A batch in flight.
struct Sent<P: Protocol> {
    batch: PipelineBatch<P>,
    run: ChainedRun,
    /// Whether the run consists of one transaction for all commands.
    is_combined: bool,
    is_successor: bool,
    started: Instant,
}

fn commands_of(calls: &[Call]) -> Vec<&Command> {
    calls.iter().map(|call| &call.command).collect()
}

impl<P: Protocol> Sent<P> {
    /// Returns the outcomes of the first commands. The others were refused, and have not run.
    fn settled(&self, mut outcomes: Vec<Outcome>) -> Vec<Outcome> {
        let is_refused = |outcome: &Outcome| matches!(outcome, Err(RouteError::Refused(_)));
        outcomes.truncate(outcomes.iter().position(is_refused).unwrap_or(outcomes.len()));
        match outcomes.pop_if(|_| self.is_combined) {
            None => outcomes,
            Some(Ok(reply)) => combined::replies(&commands_of(self.batch.calls()), reply)
                .into_iter()
                .flatten()
                .map(Ok)
                .collect(),
            Some(error) => vec![error; self.batch.calls().len()],
        }
    }
}

impl<P: Protocol> Connection<'_, P> {
    /// Returns whether the batch should begin a chain, because the client does not wait for its replies.
    pub(super) fn should_begin_chain(&self, batch: &PipelineBatch<P>) -> bool {
        (self.socket.was_input_waiting || batch.is_full()) && self.may_chain(batch, 1)
    }

    /// Returns whether the batch can be part of a chain. Among other conditions, it needs `BATCH_MAX`
    /// commands, or a script and at least `commands_min` commands.
    fn may_chain(&self, batch: &PipelineBatch<P>, commands_min: usize) -> bool {
        let calls = batch.calls();
        let has_script = |call: &Call| matches!(&call.command, Command::Write(write) if write.has_script());
        let is_plain_write = |call: &Call| {
            matches!(call.command, Command::Write(_)) && !call.reply_is_bounded && !spans_slots(&call.command)
        };
        (calls.len() == BATCH_MAX || (calls.len() >= commands_min && calls.iter().any(has_script)))
            && batch.is_sequence
            && batch.ends_with_its_commands()
            && batch.input_bytes <= INPUT_MAX_BYTES
            && self.window.has_seen_only_small_values()
            && self.service.upstream.is_none()
            && self.protocol.may_parse_ahead()
            && calls.iter().all(is_plain_write)
            && self.is_for_one_tablet(calls)
    }

    fn is_for_one_tablet(&self, calls: &[Call]) -> bool {
        let Some(placement) = self.service.router.placement() else { return false };
        let place_of =
            |call: &Call| call.command.key().map(|key| (key.namespace.clone(), placement.tablet_of(key)));
        let first = place_of(&calls[0]);
        first.is_some() && calls[1..].iter().all(|call| place_of(call) == first)
    }

    /// Executes and answers `first`, and continues with the following batches while they can be sent early.
    ///
    /// Returns the batch that was being collected when the chain ended, which may be empty, and the
    /// connection's next step. The caller must execute that batch.
    pub(super) async fn run_chain(
        &mut self,
        first: PipelineBatch<P>,
        mut next: Next<P>,
    ) -> (PipelineBatch<P>, Next<P>) {
        let mut oldest = self.send_chained(first, None);
        let mut unsent = self.new_batch();
        self.socket.was_input_waiting = false;
        loop {
            let (mut newest, mut read_bytes) = (None, 0);
            let outcomes = loop {
                if self.may_chain(&unsent, self.threshold.commands()) && !oldest.run.was_retried() {
                    let batch = std::mem::replace(&mut unsent, self.new_batch());
                    newest = Some(self.send_chained(batch, Some(&oldest.run)));
                    break oldest.run.outcomes().await;
                }
                let wants_more = !self.wait_state.is_ending()
                    && self.skipped.is_none()
                    && read_bytes + unsent.input_bytes < INPUT_MAX_BYTES;
                match next {
                    Next::Continue if wants_more && unsent.answers().is_empty() => {}
                    Next::Read(bytes_min) if wants_more && bytes_min <= BUFFER_KEEP_BYTES => tokio::select! {
                        biased;
                        count @ 1.. = self.read_beside_batch(bytes_min) => read_bytes += count,
                        outcomes = oldest.run.outcomes() => break outcomes,
                    },
                    _ => break oldest.run.outcomes().await,
                }
                next = self.collect(&mut unsent).await;
                self.socket.was_input_waiting = true;
            };
            self.later_bytes = newest.as_ref().map_or(&unsent, |newest| &newest.batch).input_bytes;
            self.finish_chained(oldest, outcomes, newest.as_ref().map(|newest| &newest.run)).await;
            self.later_bytes = 0;
            let Some(newest) = newest else { return (unsent, next) };
            oldest = newest;
        }
    }

    fn send_chained(&self, batch: PipelineBatch<P>, previous: Option<&ChainedRun>) -> Sent<P> {
        self.note(WaitReason::NotWaiting);
        let commands = commands_of(batch.calls());
        commands.iter().for_each(|command| self.service.note_write(command));
        let sized = commands.iter().copied().zip(batch.targets().iter().map(|target| target.payload_bytes));
        let is_combined = combined::count_in_one_slot(sized, false) == commands.len();
        let writes = if is_combined {
            vec![combined::transaction(&commands)]
        } else {
            commands.into_iter().cloned().collect()
        };
        let started = Instant::now();
        let run = self.service.router.begin_chained(writes, previous, Some(self.share.clone()));
        Sent { batch, run, is_combined, is_successor: previous.is_some(), started }
    }

    /// Executes the commands that were refused, releases the next batch, and sends the replies.
    async fn finish_chained(&mut self, mut sent: Sent<P>, outcomes: Vec<Outcome>, next: Option<&ChainedRun>) {
        self.threshold.note_batch(sent.is_successor && sent.run.was_retried());
        let settled = sent.settled(outcomes);
        let calls = sent.batch.take_calls();
        calls.iter().for_each(|call| self.service.note_write(&call.command));
        let plan = Plan {
            sequences: vec![(settled.len()..calls.len()).collect()],
            has_barrier: true,
            ..Plan::default()
        };
        let outcomes = lanes::execute(self, &sent.batch, calls, plan, settled).await;
        next.into_iter().for_each(ChainedRun::release);
        self.service.traffic.latency.record(sent.started.elapsed(), 1);
        self.conclude(&sent.batch, outcomes, sent.started).await;
        self.write().await;
        self.note(WaitReason::NotWaiting);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_threshold_rises_at_each_refusal_and_falls_slowly() {
        let mut threshold = Threshold::default();
        let mut after = |batches: usize, was_sent_in_vain: bool| {
            (0..batches).for_each(|_| threshold.note_batch(was_sent_in_vain));
            threshold.commands()
        };
        assert_eq!([after(1, false), after(1, true), after(1, true)], [COMMANDS_MIN, 6, 9]);
        assert_eq!([after(BATCHES_PER_STEP, false), after(100, true)], [8, BATCH_MAX]);
        assert_eq!(after(BATCH_MAX * BATCHES_PER_STEP, false), COMMANDS_MIN);
    }
}
