//! Makes the tablets that a server leads start their entries together, in *rounds*.
//!
//! The clients that an entry has answered usually send their next writes at once, but in a spread namespace
//! these go to any tablet. The server therefore counts the expected writes over all its tablets, and its idle
//! proposers wait for them together. Their entries are then larger, and share their syncs and socket writes.
//!
//! *Invariant:* a proposer waits at most [`LINGER_MAX`] for a round, whatever the other tablets do.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

/// This many writes amortise the cost of an entry, so no proposer waits for more.
pub(crate) const ENOUGH_WRITES: usize = 256;
/// If fewer writes than this are expected, no proposer waits for them. The processors are mostly idle then,
/// so waiting would only add latency.
pub(crate) const LINGER_WRITES_MIN: usize = 8;
/// A round waits for half the time that the last entry took, within these limits. The runtime's timer
/// supports no shorter delay.
pub(crate) const LINGER_MIN: Duration = Duration::from_millis(1);
const LINGER_MAX: Duration = Duration::from_millis(3);

#[derive(Default)]
struct NextRound {
    /// The writes that wait in all proposers.
    waiting: usize,
    /// The round starts once this many writes wait, or at `starts_at`.
    expected: usize,
    starts_at: Option<Instant>,
}

/// The state that the proposers of one server share.
#[derive(Default)]
pub(crate) struct Rounds {
    next: Mutex<NextRound>,
    started: watch::Sender<()>,
}

/// One proposer's part in the rounds.
pub(crate) struct Seat {
    rounds: Arc<Rounds>,
    started: watch::Receiver<()>,
    waiting: usize,
    /// The end of this proposer's current wait. Entries of other tablets cannot postpone it.
    waits_until: Option<Instant>,
}

impl Seat {
    pub(crate) fn new(rounds: Arc<Rounds>) -> Seat {
        Seat { started: rounds.started.subscribe(), rounds, waiting: 0, waits_until: None }
    }

    pub(crate) fn set_waiting(&mut self, waiting: usize) {
        if waiting != self.waiting {
            let mut next = self.rounds.next.lock();
            next.waiting = next.waiting + waiting - std::mem::replace(&mut self.waiting, waiting);
        }
    }

    pub(crate) fn stop_waiting(&mut self) {
        self.waits_until = None;
    }

    /// Returns whether the proposer may start an entry with its waiting writes.
    pub(crate) fn may_start(&mut self, now: Instant) -> bool {
        self.started.mark_unchanged();
        let mut next = self.rounds.next.lock();
        let until = next.starts_at.map(|at| self.waits_until.unwrap_or(at));
        self.waits_until = until.filter(|at| now < *at && next.waiting < next.expected.min(ENOUGH_WRITES));
        if self.waits_until.is_none() && next.starts_at.take().is_some() && next.waiting > self.waiting {
            self.rounds.started.send_replace(());
        }
        self.waits_until.is_none()
    }

    pub(crate) fn waits_until(&self) -> Option<Instant> {
        self.waits_until
    }

    /// Completes when another proposer has started the round for which this one waits.
    pub(crate) async fn until_started(&mut self) {
        // `rounds` keeps the sender.
        let _ = self.started.changed().await;
    }

    /// Records that an entry has finished. The next round expects one more write for each `answered` one.
    pub(crate) fn finish_entry(&self, answered: usize, took: Duration, now: Instant) {
        let mut next = self.rounds.next.lock();
        let is_collecting = next.starts_at.is_some_and(|at| now < at);
        next.expected = answered + if is_collecting { next.expected } else { next.waiting };
        let linger = (took / 2).clamp(LINGER_MIN, LINGER_MAX);
        next.starts_at = (next.expected >= LINGER_WRITES_MIN).then(|| now + linger);
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.set_waiting(0);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    /// Returns two tablets whose entries have just answered `LINGER_WRITES_MIN` and two writes.
    fn after_a_round(took: Duration) -> ([Seat; 2], Instant) {
        let (rounds, now) = (Arc::<Rounds>::default(), Instant::now());
        let seats = [rounds.clone(), rounds].map(Seat::new);
        seats[0].finish_entry(LINGER_WRITES_MIN, took, now);
        seats[1].finish_entry(2, took, now);
        (seats, now)
    }

    #[test]
    fn tablets_start_together_once_the_expected_writes_have_arrived_at_any_of_them() {
        let ([mut one, mut other], now) = after_a_round(Duration::ZERO);
        one.set_waiting(1);
        other.set_waiting(LINGER_WRITES_MIN);
        assert!(!one.may_start(now) && !other.may_start(now));
        assert!(one.until_started().now_or_never().is_none());
        other.set_waiting(LINGER_WRITES_MIN + 1);
        assert!(other.may_start(now));
        other.set_waiting(0);
        assert!(one.until_started().now_or_never().is_some() && one.may_start(now));
    }

    #[test]
    fn a_tablet_waits_for_half_the_last_entry_time_and_other_tablets_cannot_extend_the_wait() {
        let millisecond = Duration::from_millis(1);
        for (took_ms, linger) in [(0, LINGER_MIN), (4, 2 * millisecond), (60_000, LINGER_MAX)] {
            let ([mut one, other], now) = after_a_round(took_ms * millisecond);
            one.set_waiting(1);
            assert!(!one.may_start(now));
            other.finish_entry(100, took_ms * millisecond, now + linger / 2);
            assert!(!one.may_start(now + linger / 2));
            assert_eq!(one.waits_until(), Some(now + linger));
            assert!(one.may_start(now + linger) && one.may_start(now + linger), "the round has started");
        }
    }

    #[test]
    fn the_writes_of_a_closed_tablet_do_not_count() {
        let ([mut one, mut other], now) = after_a_round(Duration::ZERO);
        other.set_waiting(100);
        drop(other);
        one.set_waiting(1);
        assert!(!one.may_start(now));
    }
}
