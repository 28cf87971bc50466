//! Executes a sequence of commands in its order, in few round trips.
//!
//! The sequence is cut into steps, each of which starts after the previous one has its replies:
//!
//! | commands | in one tablet | in several tablets |
//! |---|---|---|
//! | up to the last write | a run | a transaction (`batch/combined.rs`) |
//! | the reads after it | one frame of reads | a read-only transaction |
//!
//! In a one-slot namespace, the writes and the reads of small values among them are one transaction instead
//! of a run, unless a command cannot be part of one. If the writes are one request, the reads after them
//! share its round trip (see [`Router::execute_then_read`](dkc_router::Router::execute_then_read)).
//!
//! *Invariant (O2):* successful commands take effect in the order in which the client sent them. A command
//! that ends in `UNKNOWN` may still take effect after later commands.
//!
//! *Invariant:* a command fails only for a reason of its own. If a transaction is refused, its commands run
//! separately. If it reaches its deadline, the commands whose keys are unreachable fail, and the others run.

use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_cluster::wire::REPLY_BOUNDED_MAX_BYTES;
use dkc_kv::Command;
use dkc_router::{Call, RouteError};
use dkc_tablet::transactions::spans_slots;

use super::lanes::Execution;
use super::large_replies::ValueReservation;
use super::unreachable::{PROBE_TIMEOUT, find_unreachable};
use super::window::IN_FLIGHT_MAX_BYTES;
use crate::batch::combined;
use crate::joint_transactions::NotJoined;
use crate::protocol::{Outcome, Protocol};

/// A transaction takes two rounds of replication, so writes are combined only if they would take more.
const ROUNDS_OF_A_TRANSACTION: usize = 2;

/// Why the commands of a transaction have not run.
enum Setback {
    Refused,
    Unreachable,
}

type Outcomes = Vec<(usize, Outcome)>;

impl<P: Protocol> Execution<'_, '_, P> {
    /// Executes the commands at these positions, and returns each position with its outcome.
    pub(super) async fn in_order(&self, mut rest: Vec<usize>) -> Outcomes {
        let (service, mut done) = (self.connection.service, Vec::with_capacity(rest.len()));
        if service.outage.is_recent() && self.stretches(&rest).len() > 1 {
            done = Box::pin(self.fail_unreachable(&mut rest, service.router.deadline())).await;
        }
        // The number of leading commands that have failed as a transaction.
        let mut uncombined = 0;
        while !rest.is_empty() {
            let step = match rest.iter().rposition(|place| matches!(self.command(*place), Command::Write(_)))
            {
                Some(_)
                    if uncombined == 0
                        && let count @ 1.. = self.count_in_one_slot(&rest) =>
                {
                    Box::pin(self.as_transaction(&rest[..count], &rest[count..])).await
                }
                Some(0) if rest.len() > 1 => Ok(Box::pin(self.lone_write(rest[0], &rest[1..])).await),
                Some(last) => self.next_writes(&rest[..=last], uncombined == 0).await,
                None => self.next_reads(&rest, uncombined == 0).await,
            };
            let may_be_down = match step {
                Ok(outcomes) => {
                    let has_timed_out = outcomes.iter().any(|outcome| {
                        matches!(outcome, Err(RouteError::Unreachable { .. } | RouteError::Unknown { .. }))
                    });
                    uncombined -= outcomes.len().min(uncombined);
                    done.extend(rest.drain(..outcomes.len()).zip(outcomes));
                    has_timed_out
                }
                Err(setback) => {
                    uncombined = self.count_fitting(&rest);
                    matches!(setback, Setback::Unreachable)
                }
            };
            if may_be_down {
                let failed = Box::pin(self.fail_unreachable(&mut rest, PROBE_TIMEOUT)).await;
                uncombined = if failed.is_empty() { uncombined } else { 0 };
                done.extend(failed);
            }
        }
        done
    }

    /// Executes one or more of the first commands, the last of which is a write.
    async fn next_writes(&self, positions: &[usize], may_combine: bool) -> Result<Vec<Outcome>, Setback> {
        let stretches = self.stretches(positions);
        if may_combine && stretches.len() > 1 {
            let fitting = &positions[..self.count_fitting(positions)];
            let rounds = |place: &usize| if spans_slots(self.command(*place)) { 2 } else { 1 };
            let separate: usize = self.stretches(fitting).iter().map(|stretch| rounds(&stretch[0])).sum();
            if separate > ROUNDS_OF_A_TRANSACTION {
                return Box::pin(self.as_transaction(fitting, &[])).await;
            }
        }
        let outcomes = self.run(stretches[0], combined::for_run).await.into_iter().zip(stretches[0]);
        Ok(outcomes
            .map(|(outcome, place)| outcome.map(|it| combined::from_run(self.command(*place), it)))
            .collect())
    }

    /// Executes one or more of the first commands, which all read.
    async fn next_reads(&self, positions: &[usize], may_combine: bool) -> Result<Vec<Outcome>, Setback> {
        let stretch = self.stretches(positions)[0];
        let count_fitting = || if may_combine { self.count_fitting(positions) } else { 0 };
        if stretch.len() > 1
            && (stretch.len() == positions.len() || stretch.len() >= count_fitting())
            && let outcomes = self.try_one_frame(stretch).await
            && !outcomes.is_empty()
        {
            return Ok(outcomes);
        }
        match count_fitting() {
            0 | 1 => Ok(vec![self.read(self.calls[positions[0]].clone(), 1).await]),
            count => Box::pin(self.as_transaction(&positions[..count], &[])).await,
        }
    }

    /// Sends the reads in one frame, and returns their outcomes in order. The result ends before the first
    /// read that got no answer. The caller must execute that read and the later ones again.
    async fn try_one_frame(&self, positions: &[usize]) -> Vec<Outcome> {
        let router = &self.connection.service.router;
        match router.try_reads_in_order(self.reads_for_frame(positions), self.admit.clone()) {
            Some(attempt) => attempt.await,
            None => Vec::new(),
        }
    }

    /// Returns the reads at these positions, or none if their values are probably too large for a frame.
    fn reads_for_frame(&self, positions: &[usize]) -> impl ExactSizeIterator<Item = &Call> + Clone {
        let are_large = self.connection.window.recent_bytes() > REPLY_BOUNDED_MAX_BYTES;
        positions[..if are_large { 0 } else { positions.len() }].iter().map(|place| &self.calls[*place])
    }

    /// Executes the write that stands for the commands at `positions`, and some of the reads after them.
    async fn write_then_read(
        &self,
        write: Call,
        positions: &[usize],
        reads: &[usize],
    ) -> (Outcome, Vec<Outcome>) {
        let router = &self.connection.service.router;
        self.note_writes(positions);
        let outcomes = router.execute_then_read(write, self.reads_for_frame(reads), self.admit.clone()).await;
        self.note_writes(positions);
        outcomes
    }

    /// Executes a write, and some of the reads after it.
    async fn lone_write(&self, place: usize, reads: &[usize]) -> Vec<Outcome> {
        let (mut outcome, mut outcomes) =
            self.write_then_read(Call::from(self.command(place).clone()), &[place], reads).await;
        if let Err(RouteError::Refused(_)) = outcome {
            outcome = Box::pin(self.outcome_after_refusal(place, outcome)).await;
        }
        outcomes.insert(0, outcome);
        outcomes
    }

    /// Executes a read that stands for `count` commands. If their replies may be large together, it reserves
    /// memory for them, which saves a second read.
    async fn read(&self, mut call: Call, count: usize) -> Outcome {
        let (connection, mut admit) = (self.connection, self.admit.clone());
        let bytes = count * connection.window.recent_bytes();
        let is_large = call.reply_is_bounded && bytes > REPLY_BOUNDED_MAX_BYTES / 2;
        let turn = is_large.then(|| connection.service.memory.try_acquire_permit(bytes)).flatten();
        if turn.is_some() && connection.share.try_take(bytes) {
            (call.reply_is_bounded, admit) = (false, ValueReservation::new(connection.share.clone(), bytes));
        }
        connection.service.router.execute_admitted(vec![call], Some(admit)).await.remove(0)
    }

    /// Executes the commands at `positions` as one transaction. If it writes, some of `reads` may follow it.
    async fn as_transaction(&self, positions: &[usize], reads: &[usize]) -> Result<Vec<Outcome>, Setback> {
        let commands = Vec::from_iter(positions.iter().map(|place| self.command(*place)));
        let reply_is_bounded = positions.iter().all(|place| self.calls[*place].reply_is_bounded);
        let call = || Call { reply_is_bounded, ..Call::from(combined::transaction(&commands)) };
        let first = call();
        let (outcome, of_reads) = match first.command {
            Command::Read(_) => (self.read(first, commands.len()).await, Vec::new()),
            Command::Write(_) if let Some(admission) = self.connection.admit_to_join(&first.command) => {
                self.note_writes(positions);
                let joined = Box::pin(self.connection.join(admission, first.command)).await;
                self.note_writes(positions);
                match joined {
                    Ok(outcome) => (outcome, Vec::new()),
                    Err(NotJoined::Refused) => Box::pin(self.write_then_read(call(), positions, reads)).await,
                    Err(NotJoined::TimedOut) => return Err(Setback::Unreachable),
                }
            }
            Command::Write(_) => self.write_then_read(first, positions, reads).await,
        };
        let is_writing_one_slot = commands[0].namespace().tag_hash().is_some()
            && commands.iter().all(|command| matches!(command, Command::Write(_)));
        let error_of = |command: &&Command, error: &RouteError| match (command, error.clone()) {
            (Command::Read(_), RouteError::Unknown { after_ms, why }) => {
                RouteError::Unreachable { after_ms, why }
            }
            // The reads are repeated in groups, or alone if they are large. Only then does each know its
            // size.
            (_, RouteError::NoRoom { bytes }) if reply_is_bounded => {
                RouteError::NoRoom { bytes: bytes.div_ceil(commands.len()).min(IN_FLIGHT_MAX_BYTES) }
            }
            (_, error) => error,
        };
        match outcome {
            Ok(reply) => {
                let replies = combined::replies(&commands, reply).ok_or(Setback::Refused)?;
                Ok(replies.map(Ok).chain(of_reads).collect())
            }
            Err(RouteError::Refused(_)) => Err(Setback::Refused),
            // In one slot, the first write would wait for the same tablet again, and fail with all the
            // others.
            Err(RouteError::Unreachable { .. }) if !is_writing_one_slot => Err(Setback::Unreachable),
            Err(error) => Ok(commands.iter().map(|command| Err(error_of(command, &error))).collect()),
        }
    }

    /// Removes the commands whose keys do not answer within `timeout`, and returns their errors.
    async fn fail_unreachable(&self, rest: &mut Vec<usize>, timeout: Duration) -> Outcomes {
        let commands = Vec::from_iter(rest.iter().map(|place| (*place, self.command(*place))));
        let failed = find_unreachable(self.connection.service, &commands, timeout).await;
        rest.retain(|place| !failed.contains_key(place));
        failed.into_iter().collect()
    }

    fn command(&self, place: usize) -> &Command {
        &self.calls[place].command
    }

    /// Returns the commands with the sizes of their payloads.
    fn sized(&self, positions: &[usize]) -> impl Iterator<Item = (&Command, usize)> + Clone {
        positions.iter().map(|place| match self.command(*place) {
            read @ Command::Read(_) => (read, 0),
            write @ Command::Write(_) => (write, self.batch.target_at(*place).payload_bytes),
        })
    }

    fn count_fitting(&self, positions: &[usize]) -> usize {
        combined::count_fitting(self.sized(positions))
    }

    fn count_in_one_slot(&self, positions: &[usize]) -> usize {
        combined::count_in_one_slot(self.sized(positions), self.batch.expects_small_values)
    }

    /// Cuts the commands at each change of tablet. A command across slots stands alone.
    fn stretches<'p>(&self, positions: &'p [usize]) -> Vec<&'p [usize]> {
        let Some(first) = positions.first().map(|place| self.command(*place)) else { return Vec::new() };
        let placement =
            first.namespace().tag_hash().is_none().then(|| self.connection.service.router.placement());
        let Some(placement) = placement.flatten() else { return vec![positions] };
        let tablet_of = |place: &usize| -> Option<TabletId> {
            let command = self.command(*place);
            command.key().filter(|_| !spans_slots(command)).map(|key| placement.tablet_of(key))
        };
        let mut last = tablet_of(&positions[0]);
        let continues = |_: &usize, next: &usize| {
            std::mem::replace(&mut last, tablet_of(next)).is_some_and(|it| Some(it) == last)
        };
        positions.chunk_by(continues).collect()
    }
}
