//! Answers a batch in which some values are *missing*: the key exists, but the slave has only the size of its
//! value, because the value exceeded `REPLY_BOUNDED_MAX_BYTES` or there was no memory for it.
//!
//! The connection sends the replies before the first missing value, and drops the later replies that it can
//! read again. It then reserves memory and reads the values again in order, in groups of at most
//! `IN_FLIGHT_MAX_BYTES`.
//!
//! In a sequence, it drops all later replies and reads each group in order, so that no reply is newer than
//! the next.
//!
//! *Invariant:* only the reply of a pure read is dropped and read again. A get-and-touch whose value is
//! missing has not run yet (see `touches.rs`), and runs here exactly once.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dkc_kv::{Command, Reply};
use dkc_router::{AdmitValue, Call, RouteError};

use super::lanes::Execution;
use super::window::{IN_FLIGHT_MAX_BYTES, value_bytes};
use super::{Connection, recache};
use crate::batch::PipelineBatch;
use crate::memory::{MemoryShare, UNCOUNTED_MAX_BYTES};
use crate::protocol::{Flow, Outcome, Protocol, Service};

/// The most times that a missing value is read again. A read can fail again if the value has grown beyond the
/// reserved memory. After the last attempt, the client gets an out-of-memory error.
const READS_MAX: usize = 3;
/// How long a large read waits for its turn and its memory. The largest replies are fetched one at a time, so
/// this must cover a queue with one read from every connection of an application.
const TURN_TIMEOUT: Duration = Duration::from_secs(60);

/// Memory that was reserved for values before they were requested. Arriving values use it up, and a value
/// that no longer fits must get free memory at once or is dropped.
pub(super) struct ValueReservation {
    share: Arc<MemoryShare>,
    left_bytes: AtomicUsize,
}

impl ValueReservation {
    pub(crate) fn new(share: Arc<MemoryShare>, bytes: usize) -> Arc<ValueReservation> {
        Arc::new(ValueReservation { share, left_bytes: AtomicUsize::new(bytes) })
    }
}

impl AdmitValue for ValueReservation {
    fn admit(&self, bytes: usize) -> bool {
        let take = |left: usize| left.checked_sub(bytes);
        self.left_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, take).is_ok()
            || self.share.try_take(bytes)
    }
}

/// Fetches the missing values and appends all replies. Returns `Stop` if the batch's last request has
/// commands left for the next batch, but an error has already ended its reply. The caller then drops those
/// commands.
pub(super) async fn answer<P: Protocol>(
    connection: &mut Connection<'_, P>,
    batch: &PipelineBatch<P>,
    mut outcomes: Vec<Outcome>,
) -> Flow {
    let mut flow = Flow::Continue;
    for pending in batch.answers() {
        let mut of_this = Flow::Continue;
        if pending.positions.is_empty() {
            let part = batch.part(pending, pending.positions.clone(), &mut outcomes);
            of_this = connection.protocol.answer(&pending.answer, part, &mut connection.output);
        }
        for place in pending.positions.clone() {
            if is_missing(&outcomes[place]) {
                if connection.socket.is_broken() && batch.target_at(place).is_repeatable() {
                    continue;
                }
                // Release this connection's memory before waiting for more, so that connections do not block
                // each other: drop the later replies and send the earlier ones.
                drop_rereadable(batch, &mut outcomes, place);
                connection.write().await;
                read_again(connection, batch, &mut outcomes, place).await;
            }
            // Run each command's follow-up just before its reply is written. If follow-ups ran earlier,
            // `drop_rereadable` could drop a reply together with the follow-up's result.
            recache::carry_out(connection, batch, place..place + 1, &mut outcomes).await;
            let part = batch.part(pending, place..place + 1, &mut outcomes);
            of_this = connection.protocol.answer(&pending.answer, part, &mut connection.output);
            if of_this == Flow::Stop {
                break;
            }
        }
        if !pending.is_last {
            flow = of_this;
        }
    }
    flow
}

pub(super) fn is_missing(outcome: &Outcome) -> bool {
    matches!(outcome, Err(RouteError::NoRoom { .. }))
}

/// Drops the replies from `place` on that can be read again, to free their memory. Tiny replies need
/// no reservation, so they are kept unless the order matters.
fn drop_rereadable<P: Protocol>(batch: &PipelineBatch<P>, outcomes: &mut [Outcome], place: usize) {
    for (at, outcome) in outcomes.iter_mut().enumerate().skip(place) {
        let Ok(bytes) = outcome.as_ref().map(Reply::value_bytes) else { continue };
        if (bytes > UNCOUNTED_MAX_BYTES || batch.is_sequence) && batch.target_at(at).is_repeatable() {
            *outcome = Err(RouteError::NoRoom { bytes });
        }
    }
}

/// Executes a single read. If the reply is large, it reserves memory and repeats the read.
pub(crate) async fn read_bounded<P: Protocol>(
    service: &Service<P>,
    share: &Arc<MemoryShare>,
    command: Command,
) -> Outcome {
    let call = Call { reply_is_bounded: true, ..Call::from(command) };
    let admit: Arc<dyn AdmitValue> = share.clone();
    let mut outcome = execute_one(service, call.clone(), admit).await;
    for _ in 0..READS_MAX {
        let Err(RouteError::NoRoom { bytes }) = outcome else { break };
        share.settle(0);
        let Some(_turn) = share.take_with_permit(bytes, TURN_TIMEOUT).await else { break };
        let call = Call { reply_is_bounded: false, ..call.clone() };
        outcome = execute_one(service, call, ValueReservation::new(share.clone(), bytes)).await;
    }
    outcome
}

async fn execute_one<P: Protocol>(service: &Service<P>, call: Call, admit: Arc<dyn AdmitValue>) -> Outcome {
    let mut outcomes = service.router.execute_admitted(vec![call], Some(admit)).await;
    outcomes.pop().expect("one for each call")
}

/// Reads the value at `place` again until it arrives, memory runs out, or the attempts are used up.
async fn read_again<P: Protocol>(
    connection: &Connection<'_, P>,
    batch: &PipelineBatch<P>,
    outcomes: &mut [Outcome],
    place: usize,
) {
    for _ in 0..READS_MAX {
        let read = read_missing_group(connection, batch, outcomes, place).await;
        if read.is_break() || !is_missing(&outcomes[place]) {
            return;
        }
        drop_rereadable(batch, outcomes, place);
        connection.share.settle(0);
    }
}

/// Reads one group of missing values, starting at `place`. Returns `Break` if the value at `place` cannot be
/// fetched, or if a wait for memory or for an `InFlightPermit` has failed.
async fn read_missing_group<P: Protocol>(
    connection: &Connection<'_, P>,
    batch: &PipelineBatch<P>,
    outcomes: &mut [Outcome],
    place: usize,
) -> ControlFlow<()> {
    let (positions, bytes) = next_missing_group(batch, outcomes, place);
    let share = &connection.share;
    if positions.is_empty() {
        return ControlFlow::Break(());
    }
    let Some(_turn) = share.take_with_permit(bytes, TURN_TIMEOUT).await else {
        return ControlFlow::Break(());
    };
    let call = |place: &usize| Call::from(batch.fetch(*place).expect("only these can batch"));
    let calls = positions.iter().map(call).collect();
    let taken = ValueReservation::new(share.clone(), bytes);
    let read = if batch.is_sequence {
        let execution = Execution { connection, batch, calls, admit: taken };
        let mut read = Box::pin(execution.in_order((0..positions.len()).collect())).await;
        read.sort_by_key(|(at, _)| *at);
        read.into_iter().map(|(_, outcome)| outcome).collect()
    } else {
        connection.service.router.execute_admitted(calls, Some(taken)).await
    };
    let mut writes = Vec::new();
    for (place, outcome) in positions.into_iter().zip(read) {
        outcomes[place] = outcome;
        if !batch.target_at(place).is_repeatable() {
            writes.extend(batch.fetch(place).map(|command| (command, place)));
        }
    }
    writes.iter().for_each(|(command, _)| connection.service.note_write(command));
    if let Some(upstream) = &connection.service.upstream {
        let done: Vec<_> = writes.iter().map(|(command, place)| (command, &outcomes[*place])).collect();
        upstream.copy_written(done.into_iter()).await;
    }
    ControlFlow::Continue(())
}

/// Returns the positions and total size of the next missing values that together fit within
/// `IN_FLIGHT_MAX_BYTES`. The first value may exceed that limit. The group ends before a value that cannot be
/// fetched again, such as a reply from a run, so it may be empty.
fn next_missing_group<P: Protocol>(
    batch: &PipelineBatch<P>,
    outcomes: &[Outcome],
    place: usize,
) -> (Vec<usize>, usize) {
    let (mut positions, mut sum_bytes) = (Vec::new(), 0);
    for at in (place..outcomes.len()).filter(|at| is_missing(&outcomes[*at])) {
        let bytes = value_bytes(&outcomes[at]);
        let fits = positions.is_empty() || sum_bytes + bytes <= IN_FLIGHT_MAX_BYTES;
        if !fits || batch.target_at(at).fetch.is_none() {
            break;
        }
        positions.push(at);
        sum_bytes += bytes;
    }
    (positions, sum_bytes)
}
