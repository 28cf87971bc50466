//! Decides when a tablet's next entry is proposed.
//!
//! Each entry costs a round trip and a sync on every replica. The proposer therefore waits when more writes
//! are likely to arrive soon. That is the case while an entry is in flight, and briefly afterwards, when the
//! clients that were just answered send their next writes.
//!
//! The pacer counts a run or a transaction as one write (see [`count_requests`]).
//!
//! *Invariant:* while no entry is in flight, a write waits at most [`LINGER`].

use std::time::Duration;

use tokio::time::Instant;

/// The maximum number of entries in flight. While one is being synced, a second entry with writes starts only
/// if `ENOUGH_WRITES` writes are waiting.
const ENTRIES_MAX: usize = 2;
/// This many writes amortise the cost of an entry, so the proposer does not wait for more.
const ENOUGH_WRITES: usize = 256;
/// If fewer writes than this are expected after an entry, the proposer does not wait for them. The CPUs are
/// mostly idle then, so waiting would only add latency.
const LINGER_WRITES_MIN: usize = 8;
/// The longest time for which the proposer waits for the next writes of clients that were just answered. The
/// runtime's timer supports no shorter delay.
const LINGER: Duration = Duration::from_millis(1);

/// Counts waiting writes for the pacer, given the number in each request. A run counts as one write unless
/// there are `ENOUGH_WRITES` in total, because its client sends nothing more until it has the reply.
pub(crate) fn count_requests(writes: impl ExactSizeIterator<Item = usize>) -> usize {
    let requests = writes.len();
    if writes.sum::<usize>() >= ENOUGH_WRITES { ENOUGH_WRITES } else { requests }
}

/// The state from which the proposer decides when to start an entry.
pub(crate) struct BatchPacer {
    in_flight: usize,
    /// Whether an entry without writes is in flight.
    is_removing: bool,
    /// The proposer delays the next entry until this many writes are queued, or until `hold_until`. The
    /// number is the queue's length when the last entry finished, plus the writes that this entry answered.
    expected: usize,
    hold_until: Instant,
}

impl BatchPacer {
    pub(crate) fn new(now: Instant) -> BatchPacer {
        BatchPacer { in_flight: 0, is_removing: false, expected: 0, hold_until: now }
    }

    /// Returns whether an entry with the waiting writes should be proposed now.
    pub(crate) fn may_begin(&self, waiting: usize, now: Instant) -> bool {
        match self.in_flight {
            _ if waiting == 0 => false,
            0 => waiting >= self.expected.min(ENOUGH_WRITES) || now >= self.hold_until,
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

    /// Returns when the proposer should check again if no other event wakes it.
    pub(crate) fn next_check_at(&self, waiting: usize) -> Option<Instant> {
        (waiting > 0 && self.in_flight == 0).then_some(self.hold_until)
    }

    pub(crate) fn entry_started(&mut self) {
        self.in_flight += 1;
    }

    pub(crate) fn removal_started(&mut self) {
        self.is_removing = true;
        self.entry_started();
    }

    /// Records that an entry has finished. The proposer now expects the `waiting` writes and one more for
    /// each of the `answered` ones, and may wait up to `LINGER` for them.
    pub(crate) fn entry_finished(&mut self, answered: usize, waiting: usize, now: Instant) {
        self.in_flight -= 1;
        self.is_removing &= answered > 0;
        self.expected = answered + waiting;
        self.hold_until = if self.expected >= LINGER_WRITES_MIN { now + LINGER } else { now };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after_an_entry(answered: usize, waiting: usize) -> (BatchPacer, Instant) {
        let now = Instant::now();
        let mut pace = BatchPacer::new(now);
        assert!(pace.may_begin(1, now), "the first write waits for nothing");
        pace.entry_started();
        pace.entry_finished(answered, waiting, now);
        (pace, now)
    }

    #[test]
    fn the_next_entry_waits_briefly_for_clients_that_were_just_answered() {
        let check = |answered: usize, left: usize, waiting: usize, want: bool| {
            let (pace, now) = after_an_entry(answered, left);
            assert_eq!(
                pace.may_begin(waiting, now),
                want,
                "{answered} answered, {left} left, {waiting} wait"
            );
            assert_eq!(pace.may_begin(waiting, now + LINGER), waiting > 0);
            assert_eq!(pace.next_check_at(waiting).is_some(), waiting > 0);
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
        let check = |pace: &BatchPacer, waiting: usize, want: bool| {
            assert_eq!(pace.may_begin(waiting, now), want, "{waiting} wait");
            assert_eq!(pace.next_check_at(waiting), None);
        };
        pace.entry_started();
        check(&pace, ENOUGH_WRITES - 1, false);
        check(&pace, ENOUGH_WRITES, true);
        pace.entry_started();
        check(&pace, ENOUGH_WRITES, false);
        assert!(!pace.may_begin_removal());
    }

    #[test]
    fn a_write_waits_for_at_most_one_removal() {
        let (mut pace, now) = after_an_entry(1, 0);
        pace.entry_started();
        assert!(pace.may_begin_removal(), "writes do not hold up a removal");
        pace.removal_started();
        pace.entry_finished(1, 0, now);
        assert!(!pace.may_begin(LINGER_WRITES_MIN, now) && !pace.may_begin_removal());
        pace.entry_finished(0, LINGER_WRITES_MIN, now);
        assert!(pace.may_begin(LINGER_WRITES_MIN, now) && pace.may_begin_removal());
    }
}
