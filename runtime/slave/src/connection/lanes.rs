//! Executes a batch that has sequences, lanes or a barrier, according to its [`Plan`].
//!
//! The runs and the commands outside the lanes go first, all at the same time. The lanes' remaining reads
//! follow. Last, the slave publishes the pub/sub messages of scripts and transactions whose tablets could not
//! publish them.

use std::sync::Arc;

use dkc_kv::{Command, Reply};
use dkc_router::{AdmitValue, Call, RouteError};

use super::{Connection, fallback};
use crate::batch::{BATCH_MAX, PipelineBatch, Plan};
use crate::protocol::{Outcome, Protocol};

pub(super) struct Execution<'e, 'a, P: Protocol> {
    pub connection: &'e Connection<'a, P>,
    pub batch: &'e PipelineBatch<P>,
    pub calls: Vec<Call>,
    /// Finds the memory for replies.
    pub admit: Arc<dyn AdmitValue>,
}

/// Executes the plan and returns one outcome for each call, after any fallbacks.
///
/// If the first calls have already run, pass their results in `outcomes` and leave these calls out of the
/// plan. Otherwise, pass an empty vector.
pub(super) async fn execute<P: Protocol>(
    connection: &Connection<'_, P>,
    batch: &PipelineBatch<P>,
    calls: Vec<Call>,
    mut plan: Plan,
    mut outcomes: Vec<Outcome>,
) -> Vec<Outcome> {
    outcomes.resize(calls.len(), Ok(Reply::NotFound));
    let execution = Execution { connection, batch, calls, admit: connection.share.clone() };
    if plan.sequences.is_empty() {
        execution.lanes(&plan, &mut outcomes).await;
    } else if let [sequence] = &mut plan.sequences[..] {
        let done = execution.in_order(std::mem::take(sequence)).await;
        done.into_iter().for_each(|(place, outcome)| outcomes[place] = outcome);
    } else {
        let sequences = plan.sequences.into_iter().map(|sequence| execution.in_order(sequence));
        let done = futures::future::join_all(sequences).await;
        done.into_iter().flatten().for_each(|(place, outcome)| outcomes[place] = outcome);
    }
    if plan.has_barrier {
        execution.publish_messages(&mut outcomes).await;
    }
    outcomes
}

impl<P: Protocol> Execution<'_, '_, P> {
    async fn lanes(&self, plan: &Plan, outcomes: &mut [Outcome]) {
        let runs = futures::future::join_all(plan.runs.iter().map(|run| self.run(run, Command::clone)));
        let (of_runs, concurrent) =
            futures::join!(runs, self.concurrently(&plan.concurrent, plan.has_barrier));
        let reads = self.concurrently(&plan.reads, plan.has_barrier).await;
        let positions = plan.runs.iter().flatten().chain(&plan.concurrent).chain(&plan.reads);
        for (place, outcome) in positions.zip(of_runs.into_iter().flatten().chain(concurrent).chain(reads)) {
            outcomes[*place] = outcome;
        }
        let is_outside_runs = |place| !plan.runs.iter().any(|run| run.contains(&place));
        fallback::carry_out(self.connection, self.batch, is_outside_runs, outcomes).await;
    }

    async fn concurrently(&self, positions: &[usize], has_barrier: bool) -> Vec<Outcome> {
        let calls: Vec<Call> = positions.iter().map(|place| self.calls[*place].clone()).collect();
        if calls.is_empty() {
            return Vec::new();
        }
        if !has_barrier {
            return self.connection.execute(calls).await;
        }
        // Bypass the cache and follower reads, because a barrier must see the effects of all earlier
        // commands.
        let outcomes = self.connection.send_calls(calls).await;
        self.note_writes(positions);
        outcomes
    }

    pub(crate) fn note_writes(&self, positions: &[usize]) {
        positions.iter().for_each(|place| self.connection.service.note_write(&self.calls[*place].command));
    }

    /// Executes the commands at these positions in order. The router executes nothing after a refused
    /// command, so this function resolves the refusal with `outcome_after_refusal` and sends the remaining
    /// commands as a new run. `to_send` returns the form in which a command is sent.
    pub(crate) async fn run(&self, positions: &[usize], to_send: fn(&Command) -> Command) -> Vec<Outcome> {
        let mut outcomes = Vec::with_capacity(positions.len());
        self.note_writes(positions);
        while outcomes.len() < positions.len() {
            let left = &positions[outcomes.len()..];
            let commands = left.iter().map(|place| to_send(&self.calls[*place].command)).collect();
            let results = self.connection.service.router.execute_in_order(commands, self.admit()).await;
            for (place, outcome) in left.iter().zip(results) {
                if matches!(outcome, Err(RouteError::Refused(_))) {
                    outcomes.push(self.outcome_after_refusal(*place, outcome).await);
                    break;
                }
                outcomes.push(outcome);
            }
        }
        self.note_writes(positions);
        outcomes
    }

    pub(crate) fn admit(&self) -> Option<Arc<dyn AdmitValue>> {
        Some(self.admit.clone())
    }

    /// Returns the final outcome of a run's refused command, after repeating a read or running a write's
    /// fallback.
    pub(crate) async fn outcome_after_refusal(&self, place: usize, refusal: Outcome) -> Outcome {
        if let read @ Command::Read(_) = &self.calls[place].command {
            // A read in a run goes through the log, so it can be refused for a reason that applies only to
            // writes. No later write of the run has started, so it is safe to repeat it as an ordinary read.
            let calls = vec![Call::from(read.clone())];
            return self.connection.service.router.execute_admitted(calls, self.admit()).await.remove(0);
        }
        let mut outcomes = vec![Ok(Reply::NotFound); self.calls.len()];
        outcomes[place] = refusal;
        fallback::carry_out(self.connection, self.batch, |at| at == place, &mut outcomes).await;
        outcomes.swap_remove(place)
    }

    /// Publishes the messages from `Protocol::messages_to_publish` in order, and records the results in
    /// `outcomes`.
    async fn publish_messages(&self, outcomes: &mut [Outcome]) {
        let (mut origins, mut commands) = (Vec::new(), Vec::new());
        for pending in self.batch.answers() {
            for place in pending.positions.clone() {
                let Ok(reply) = &outcomes[place] else { continue };
                for (part, command) in
                    P::messages_to_publish(&pending.answer, self.batch.target_at(place), reply)
                {
                    origins.push((&pending.answer, place, part));
                    commands.push(command);
                }
            }
        }
        let mut done = 0;
        while done < commands.len() {
            // Send at most `BATCH_MAX` messages at a time, because the router can have only a limited number
            // of unanswered writes for one tablet.
            let next = commands[done..].iter().take(BATCH_MAX).cloned().collect();
            for outcome in self.connection.service.router.execute_in_order(next, None).await {
                let ((answer, place, part), is_refused) =
                    (origins[done], matches!(outcome, Err(RouteError::Refused(_))));
                if let Ok(reply) = &mut outcomes[place] {
                    P::record_published(answer, reply, part, outcome);
                }
                done += 1;
                // The commands after a refused one were not executed. The outer loop sends them again.
                if is_refused {
                    break;
                }
            }
        }
    }
}
