//! Decides when a tablet's next entry is proposed.
//!
//! Each entry costs a round trip and a sync on every replica. The proposer therefore waits when more writes
//! are likely to arrive soon. That is the case while an entry is in flight, and briefly afterwards, when the
//! clients that were just answered send their next writes (see [`crate::rounds`]).
//!
//! The pacer counts a run or a transaction as one write (see [`count_requests`]).

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::rounds::{ENOUGH_WRITES, Rounds, Seat};

/// The maximum number of entries in flight. While one is being synced, a second entry with writes starts only
/// if `ENOUGH_WRITES` writes are waiting.
const ENTRIES_MAX: usize = 2;

/// Counts waiting writes for the pacer, given the number in each request. A run counts as one write unless
/// there are `ENOUGH_WRITES` in total, because its client sends at most one more before the reply.
pub(crate) fn count_requests(writes: impl ExactSizeIterator<Item = usize>) -> usize {
    let requests = writes.len();
    if writes.sum::<usize>() >= ENOUGH_WRITES { ENOUGH_WRITES } else { requests }
}

/// The state from which the proposer decides when to start an entry.
pub(crate) struct BatchPacer {
    in_flight: usize,
    /// Whether an entry without writes is in flight.
    is_removing: bool,
    /// The start of the last entry, whose duration sets the wait for the next round. `None` gives the
    /// shortest wait, for entries that gain nothing from being larger, such as those with scripts.
    plain_entry_at: Option<Instant>,
    seat: Seat,
}

impl BatchPacer {
    pub(crate) fn new(rounds: Arc<Rounds>) -> BatchPacer {
        BatchPacer { in_flight: 0, is_removing: false, plain_entry_at: None, seat: Seat::new(rounds) }
    }

    /// Returns whether an entry with the waiting writes should be proposed now.
    pub(crate) fn may_begin(&mut self, waiting: usize, now: Instant) -> bool {
        match self.in_flight {
            _ if waiting == 0 => false,
            0 => {
                self.seat.set_waiting(waiting);
                self.seat.may_start(now)
            }
            entries => entries < ENTRIES_MAX && waiting >= ENOUGH_WRITES,
        }
    }

    /// Returns whether an entry without writes may start, which removes expired or flushed records. Two such
    /// entries never overlap. Otherwise one would always be in flight, and writes would wait for the last.
    pub(crate) fn may_begin_removal(&self) -> bool {
        self.in_flight < ENTRIES_MAX && !self.is_removing
    }

    pub(crate) fn is_removing(&self) -> bool {
        self.is_removing
    }

    /// Returns the time until which the proposer waits for the next round, if it does.
    pub(crate) fn next_round_at(&self) -> Option<Instant> {
        self.seat.waits_until()
    }

    pub(crate) async fn until_round_starts(&mut self) {
        self.seat.until_started().await;
    }

    /// Records the writes that remain when no further entry can start. Unless the proposer `is_free`, it
    /// waits for something other than a round.
    pub(crate) fn note_remaining(&mut self, waiting: usize, is_free: bool) {
        self.seat.set_waiting(waiting);
        if !is_free || waiting == 0 {
            self.seat.stop_waiting();
        }
    }

    /// Records the start of an entry. `plain_at` is the current time, or `None` if the entry needs an
    /// evaluation, changes locks or only removes expired records.
    pub(crate) fn entry_started(&mut self, plain_at: Option<Instant>) {
        self.in_flight += 1;
        self.plain_entry_at = plain_at;
        self.seat.stop_waiting();
    }

    pub(crate) fn removal_started(&mut self) {
        self.is_removing = true;
        self.entry_started(None);
    }

    /// Records that an entry has finished and has `answered` this many writes.
    pub(crate) fn entry_finished(&mut self, answered: usize, waiting: usize, now: Instant) {
        self.in_flight -= 1;
        self.is_removing &= answered > 0;
        self.seat.set_waiting(waiting);
        self.seat.finish_entry(answered, self.plain_entry_at.map_or(Duration::ZERO, |at| now - at), now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rounds::{LINGER_MIN, LINGER_WRITES_MIN};

    fn after_an_entry(answered: usize, waiting: usize) -> (BatchPacer, Instant) {
        let now = Instant::now();
        let mut pace = BatchPacer::new(Arc::default());
        assert!(pace.may_begin(1, now), "the first write waits for nothing");
        pace.entry_started(None);
        pace.entry_finished(answered, waiting, now);
        (pace, now)
    }

    #[test]
    fn the_next_entry_waits_briefly_for_clients_that_were_just_answered() {
        let check = |answered: usize, left: usize, waiting: usize, want: bool| {
            let (mut pace, now) = after_an_entry(answered, left);
            assert_eq!(
                pace.may_begin(waiting, now),
                want,
                "{answered} answered, {left} left, {waiting} wait"
            );
            assert_eq!(pace.next_round_at(), (waiting > 0 && !want).then(|| now + LINGER_MIN));
            assert_eq!(pace.may_begin(waiting, now + LINGER_MIN), waiting > 0);
        };
        check(1, 0, 1, true);
        check(1, 0, 0, false);
        check(4, 3, 3, true);
        check(5, 5, 5, false);
        check(5, 5, 9, false);
        check(5, 5, 10, true);
        check(1000, 0, ENOUGH_WRITES - 1, false);
        check(1000, 0, ENOUGH_WRITES, true);
    }

    #[test]
    fn a_run_of_writes_counts_as_one_request_unless_the_entry_is_large() {
        assert_eq!(count_requests([1, 50].into_iter()), 2);
        assert_eq!(count_requests([1, ENOUGH_WRITES - 1].into_iter()), ENOUGH_WRITES);
    }

    #[test]
    fn a_second_concurrent_log_entry_starts_only_when_enough_writes_are_waiting() {
        let (mut pace, now) = after_an_entry(1, 0);
        let check = |pace: &mut BatchPacer, waiting: usize, want: bool| {
            assert_eq!(pace.may_begin(waiting, now), want, "{waiting} wait");
            assert_eq!(pace.next_round_at(), None);
        };
        pace.entry_started(None);
        check(&mut pace, ENOUGH_WRITES - 1, false);
        check(&mut pace, ENOUGH_WRITES, true);
        pace.entry_started(None);
        check(&mut pace, ENOUGH_WRITES, false);
        assert!(!pace.may_begin_removal());
    }

    #[test]
    fn a_write_waits_for_at_most_one_removal() {
        let (mut pace, now) = after_an_entry(1, 0);
        pace.entry_started(None);
        assert!(pace.may_begin_removal(), "writes do not hold up a removal");
        pace.removal_started();
        pace.entry_finished(1, 0, now);
        assert!(!pace.may_begin(LINGER_WRITES_MIN, now) && !pace.may_begin_removal());
        pace.entry_finished(0, LINGER_WRITES_MIN, now);
        assert!(pace.may_begin(LINGER_WRITES_MIN, now) && pace.may_begin_removal());
    }
}
