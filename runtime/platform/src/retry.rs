//! Paces the attempts of a loop that retries or polls, and computes exponential backoff.

use std::time::Duration;

use tokio::time::Instant;

/// Returns `first` after it has been doubled `doublings` times, but at most `max`.
pub fn backoff(first: Duration, doublings: u32, max: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(doublings)).min(max)
}

/// The pause between attempts, and the limit on them. The first attempt is always made, without a pause.
pub struct Retry {
    pause: Duration,
    next_pause: fn(Duration) -> Duration,
    /// The number of attempts that [`Retry::next_attempt`] has started.
    started: u32,
    deadline: Option<Instant>,
    attempts_left: Option<u32>,
}

impl Retry {
    /// Allows further attempts until `limit` has passed. The last one may start up to a pause later.
    pub fn within(limit: Duration, pause: Duration) -> Retry {
        Retry::before(Instant::now() + limit, pause)
    }

    /// Like [`Retry::within`], for a caller that already has a deadline.
    pub fn before(deadline: Instant, pause: Duration) -> Retry {
        Retry { deadline: Some(deadline), ..Retry::unlimited(pause) }
    }

    /// Allows this many attempts, including the first.
    pub fn times(attempts: u32, pause: Duration) -> Retry {
        Retry { attempts_left: Some(attempts), ..Retry::unlimited(pause) }
    }

    /// Allows any number of attempts. The caller limits the wait, for example with `select!`.
    pub fn unlimited(pause: Duration) -> Retry {
        Retry { pause, next_pause: |pause| pause, started: 0, deadline: None, attempts_left: None }
    }

    /// Computes each pause after the first from the previous one.
    pub fn with_backoff(self, next_pause: fn(Duration) -> Duration) -> Retry {
        Retry { next_pause, ..self }
    }

    /// Returns the number of the next attempt, from 0, or `None` at the limit. Unlike [`Retry::pause`], it
    /// sleeps before it checks the limit, so no retry starts after the deadline.
    pub async fn next_attempt(&mut self) -> Option<u32> {
        if self.started > 0 {
            self.sleep().await;
        }
        self.started += 1;
        (self.started == 1 || self.take_attempt()).then_some(self.started - 1)
    }

    /// Sleeps until the next attempt is due. Returns false at once if the limit is reached.
    pub async fn pause(&mut self) -> bool {
        let may_retry = self.take_attempt();
        if may_retry {
            self.sleep().await;
        }
        may_retry
    }

    /// Sleeps for one pause regardless of the limit, for a loop that checks the deadline itself or has none.
    pub async fn sleep(&mut self) {
        tokio::time::sleep(self.pause).await;
        self.pause = (self.next_pause)(self.pause);
    }

    /// Like [`Retry::pause`], but blocks the thread.
    pub fn pause_blocking(&mut self) -> bool {
        let may_retry = self.take_attempt();
        if may_retry {
            std::thread::sleep(self.pause);
            self.pause = (self.next_pause)(self.pause);
        }
        may_retry
    }

    /// Polls until `is_met` returns true. Returns false if the limit is reached first.
    pub async fn until(mut self, mut is_met: impl FnMut() -> bool) -> bool {
        while !is_met() {
            if !self.pause().await {
                return false;
            }
        }
        true
    }

    /// Repeats `attempt` while its outcome `is_temporary`, and returns the last outcome. Blocks the thread.
    pub fn run_blocking<T>(mut self, mut attempt: impl FnMut() -> T, is_temporary: fn(&T) -> bool) -> T {
        loop {
            let outcome = attempt();
            if !is_temporary(&outcome) || !self.pause_blocking() {
                return outcome;
            }
        }
    }

    /// Returns whether the deadline has passed, for a loop that reports its progress before it pauses.
    pub fn is_late(&self) -> bool {
        self.time_left().is_zero()
    }

    /// Returns the time until the deadline, or [`Duration::MAX`] if there is none.
    pub fn time_left(&self) -> Duration {
        self.deadline.map_or(Duration::MAX, |deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Counts a finished attempt, and returns whether another one is allowed.
    fn take_attempt(&mut self) -> bool {
        self.attempts_left = self.attempts_left.map(|left| left.saturating_sub(1));
        self.attempts_left != Some(0) && !self.is_late()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAUSE: Duration = Duration::from_millis(10);

    #[test]
    fn backoff_doubles_up_to_its_limit_without_overflow() {
        let pauses = [0, 1, 2, 3, u32::MAX].map(|doublings| backoff(PAUSE, doublings, PAUSE * 5));
        assert_eq!(pauses, [1, 2, 4, 5, 5].map(|factor| PAUSE * factor));
    }

    #[test]
    fn attempts_end_with_a_final_outcome_or_at_the_limit() {
        for (attempts, last) in [(0, 1), (1, 1), (3, 3), (9, 5)] {
            let (mut numbers, retry) = (1.., Retry::times(attempts, Duration::ZERO));
            assert_eq!(retry.run_blocking(|| numbers.next(), |number| *number < Some(5)), Some(last));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn polling_ends_when_the_condition_holds_or_after_the_deadline() {
        let mut polls = 1..;
        assert!(Retry::within(PAUSE * 9, PAUSE).until(|| polls.next() == Some(3)).await);
        assert!(!Retry::within(PAUSE * 9, PAUSE).until(|| false).await);
        assert!(Retry::within(Duration::ZERO, PAUSE).until(|| true).await);
        assert!(Retry::unlimited(PAUSE).until(|| polls.next() == Some(9)).await);
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_backoff_pause_is_shortened_to_end_at_the_deadline() {
        let mut retry = Retry::within(PAUSE * 5, PAUSE).with_backoff(|pause| pause * 2);
        for pauses_left in [4, 2, 0] {
            assert!(retry.pause().await);
            assert_eq!(retry.time_left(), PAUSE * pauses_left);
        }
        assert!(!retry.pause().await);
    }

    #[tokio::test(start_paused = true)]
    async fn attempts_are_numbered_and_none_starts_after_the_deadline() {
        for mut retry in [Retry::within(PAUSE * 3 / 2, PAUSE), Retry::times(2, PAUSE)] {
            for expected in [Some(0), Some(1), None] {
                assert_eq!(retry.next_attempt().await, expected);
            }
        }
    }
}
