//! What time it is, by the clocks of all servers together. The time that a leader writes into a log can never
//! be taken back: with a clock that is ahead by years, everything with a time to live would be gone for good.
//!
//! *Invariant:* a clock that is far from the others' moves no log, whichever way it is off and whoever leads:
//! the median counts. Between two clocks it is the earlier one, unless the logs have been further already and
//! are nearer to the later one.
//! *Invariant:* once another clock has agreed, clocks that are off by more than `LEAP_MIN_MS` one after the
//! other are no majority: what a server has told before the median leapt does not count for that leap.
//! *Invariant:* a server that hears nobody, and servers that are all off together, go by what they have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use dkc_base::ids::NodeId;
use dkc_base::mutant;
use dkc_base::mutant::Mutant;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::now_ms;

/// A clock that is off by less is used as it is.
const OFF_MAX_MS: u64 = 1_000;
/// The median has leapt if it is further than this from the agreed time.
const LEAP_MIN_MS: u64 = 60_000;

/// What a server has told.
#[derive(Clone, Copy)]
struct Told {
    at_beginning_ms: i64,
    passed_ms: i64,
}

#[derive(Default)]
struct Others {
    /// `None`: a server of a release that does not tell its time.
    told: BTreeMap<NodeId, Option<Told>>,
    /// Until one of them has had the agreed time, that is only this host's guess.
    has_confirmed: bool,
    /// When the median began to be far from the agreed time.
    leapt_at_ms: Option<i64>,
}

impl Others {
    /// The agreed time, from what it would be if nothing had been told. All times are those of now.
    fn agree(&mut self, own_ms: i64, before_ms: i64, logged_ms: i64, passed_ms: i64) -> i64 {
        let is_far = |one_ms: i64, other_ms: i64| one_ms.abs_diff(other_ms) > LEAP_MIN_MS;
        let told = self.told.values().flatten();
        let clocks =
            || told.clone().map(|told| (told.at_beginning_ms.saturating_add(passed_ms), told.passed_ms));
        let median_since = |since_ms: i64| {
            let counted = |(clock_ms, at_ms)| {
                if at_ms < since_ms && is_far(clock_ms, before_ms) { before_ms } else { clock_ms }
            };
            median(clocks().map(counted).chain([own_ms]).collect(), logged_ms)
        };
        let of_all_ms = median_since(0);
        let has_leapt = self.has_confirmed && is_far(of_all_ms, before_ms);
        self.leapt_at_ms = has_leapt.then(|| self.leapt_at_ms.unwrap_or(passed_ms));
        let agreed_ms = self.leapt_at_ms.map_or(of_all_ms, median_since);
        self.has_confirmed |= clocks().any(|(clock_ms, _)| !is_far(clock_ms, agreed_ms));
        agreed_ms
    }
}

/// Clocks are kept as what they showed when this began, so that one that is set does not change what is known
/// of the others.
pub struct AgreedClock {
    began: Instant,
    others: Mutex<Others>,
    agreed_ms: AtomicI64,
    /// The latest time that a log of this server has had.
    logged_ms: AtomicI64,
    is_off: AtomicBool,
}

impl Default for AgreedClock {
    fn default() -> Self {
        AgreedClock {
            began: Instant::now(),
            others: Mutex::default(),
            agreed_ms: AtomicI64::new(now_ms() as i64),
            logged_ms: AtomicI64::default(),
            is_off: AtomicBool::default(),
        }
    }
}

impl AgreedClock {
    fn passed_ms(&self) -> i64 {
        self.began.elapsed().as_millis() as i64
    }

    /// Milliseconds since the Unix epoch: this host's clock, unless that is off.
    pub fn now_ms(&self) -> u64 {
        let own_ms = now_ms();
        let agreed_ms = (self.agreed_ms.load(Ordering::Relaxed) + self.passed_ms()).max(0) as u64;
        let is_near = own_ms.abs_diff(agreed_ms) <= OFF_MAX_MS;
        if is_near || mutant::is_active(Mutant::OneClockDecides) { own_ms } else { agreed_ms }
    }

    /// How far this host's clock is ahead of the agreed one.
    pub fn ahead_ms(&self) -> i64 {
        now_ms() as i64 - self.agreed_ms.load(Ordering::Relaxed) - self.passed_ms()
    }

    /// Another server has told its time.
    pub fn hear(&self, node: NodeId, now_ms: Option<u64>) {
        let (mut others, passed_ms) = (self.others.lock(), self.passed_ms());
        let told =
            |now_ms: u64| Told { at_beginning_ms: now_ms.min(i64::MAX as u64) as i64 - passed_ms, passed_ms };
        others.told.insert(node, now_ms.map(told));
        self.compare_at(&mut others, passed_ms);
    }

    /// A log of this server has reached this time.
    pub fn note_logged(&self, logged_ms: u64) {
        self.logged_ms.fetch_max(logged_ms.min(i64::MAX as u64) as i64, Ordering::Relaxed);
    }

    /// Whether a majority of the voters has been asked for its time, this server counted as one of them.
    pub fn has_heard_majority(&self, own: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        let others = self.others.lock();
        let heard = voters.iter().filter(|voter| **voter != own && others.told.contains_key(voter));
        heard.count() >= voters.len() / 2
    }

    pub fn retain(&self, is_kept: impl Fn(NodeId) -> bool) {
        self.others.lock().told.retain(|node, _| is_kept(*node));
    }

    /// Compares all clocks as they are now.
    pub fn compare(&self) {
        self.compare_at(&mut self.others.lock(), self.passed_ms());
    }

    fn compare_at(&self, others: &mut Others, passed_ms: i64) {
        let (own_ms, before_ms) = (now_ms() as i64, self.agreed_ms.load(Ordering::Relaxed) + passed_ms);
        let agreed_ms = others.agree(own_ms, before_ms, self.logged_ms.load(Ordering::Relaxed), passed_ms);
        self.agreed_ms.store(agreed_ms - passed_ms, Ordering::Relaxed);
        let is_off = own_ms.abs_diff(agreed_ms) > OFF_MAX_MS;
        if self.is_off.swap(is_off, Ordering::Relaxed) != is_off {
            let ahead_s = (own_ms - agreed_ms) / 1_000;
            if is_off {
                tracing::warn!(ahead_s, "the clock of this host is off; going by the other servers' clocks")
            } else {
                tracing::info!("the clock of this host is right again")
            }
        }
    }
}

/// Of an even number of clocks there are two in the middle.
fn median(mut clocks: Vec<i64>, logged_ms: i64) -> i64 {
    clocks.sort_unstable();
    let (lower, upper) = (clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]);
    let is_behind = lower.saturating_add(OFF_MAX_MS as i64) < logged_ms;
    if is_behind && upper.abs_diff(logged_ms) < lower.abs_diff(logged_ms) { upper } else { lower }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const YEARS: i64 = 10 * 365 * 24 * 60 * 60 * 1000;

    #[test]
    fn one_clock_that_is_off_is_outvoted_and_a_lone_one_decides() {
        let check = |clocks: &[i64], logged: i64, want: i64| {
            assert_eq!(median(clocks.to_vec(), logged), want, "{clocks:?} {logged}");
        };
        check(&[NOW], 0, NOW);
        check(&[NOW + YEARS], NOW, NOW + YEARS);
        check(&[NOW + YEARS, NOW, NOW + 5], NOW, NOW + 5);
        check(&[NOW - YEARS, NOW, NOW + 5], NOW, NOW);
        check(&[NOW + YEARS, NOW + YEARS, NOW + YEARS + 1], NOW, NOW + YEARS);
        // Of two the earlier one, unless it is behind what the logs have had.
        check(&[NOW + YEARS, NOW], NOW - 60_000, NOW);
        check(&[NOW - YEARS, NOW], NOW - 60_000, NOW);
        check(&[NOW - 10, NOW], NOW, NOW - 10);
        // A clock that is a little behind the logs is no reason to believe one that is years ahead.
        check(&[NOW - 3_000, NOW + YEARS], NOW, NOW - 3_000);
    }

    #[test]
    fn a_leap_takes_a_majority_that_is_off_at_one_time() {
        let (mut others, mut agreed_ms, mut passed_ms) = (Others::default(), NOW, 0);
        // A second later a server tells its time, and this host's clock is off by so much.
        let mut check = |node: u64, its_error: i64, own_error: i64, want_error: i64| {
            passed_ms += 1_000;
            others.told.insert(NodeId(node), Some(Told { at_beginning_ms: NOW + its_error, passed_ms }));
            agreed_ms = others.agree(NOW + passed_ms + own_error, agreed_ms + 1_000, NOW, passed_ms);
            assert_eq!(agreed_ms - NOW - passed_ms, want_error, "after {passed_ms} ms");
        };
        check(2, 0, 0, 0);
        check(3, YEARS, 0, 0);
        // The third one is put right, or shut down, and not heard since.
        check(2, 0, YEARS, 0);
        check(2, 0, 0, 0);
        check(2, YEARS, 0, 0);
        check(2, YEARS, 0, 0);
        check(3, YEARS, 0, YEARS);
    }

    #[tokio::test]
    async fn others_put_this_host_right_and_what_is_near_is_left_alone() {
        let clock = AgreedClock::default();
        let own_ms = now_ms();
        clock.hear(NodeId(2), Some(own_ms + 200));
        clock.hear(NodeId(3), None);
        clock.compare();
        assert!(clock.now_ms() - own_ms < 100, "its own");
        let hour_ms = 3_600_000;
        [2, 3, 2].into_iter().for_each(|node| clock.hear(NodeId(node), Some(own_ms - hour_ms)));
        clock.compare();
        assert!(clock.now_ms().abs_diff(own_ms - hour_ms) < 1_000, "theirs");
        assert!(clock.ahead_ms().abs_diff(hour_ms as i64) < 1_000, "{}", clock.ahead_ms());
        let has_heard = |voters: &[u64]| {
            clock.has_heard_majority(NodeId(1), &voters.iter().copied().map(NodeId).collect())
        };
        assert!(has_heard(&[1]) && has_heard(&[1, 3, 4]) && has_heard(&[1, 2, 3, 4, 5]));
        assert!(!has_heard(&[1, 4]) && !has_heard(&[1, 2, 4, 5, 6]));
        clock.retain(|_| false);
        clock.compare();
        assert!(clock.now_ms().abs_diff(own_ms) < 1_000, "its own, alone");
    }
}
