//! What time it is, by the clocks of all servers together. The time that a leader writes into a log can never
//! be taken back: with a clock that is ahead by years, everything with a time to live would be gone for good.
//!
//! *Invariant:* a clock that is far from the others' moves no log, whichever way it is off and whoever leads:
//! the median counts. Between two clocks it is the earlier one, unless the logs have been further already and
//! are nearer to the later one.
//! *Invariant:* a server that hears nobody, and servers that are all off together, go by what they have.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use dkc_core::ids::NodeId;
use dkc_core::mutant::{self, Mutant};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::now_ms;

/// A clock that is off by less is used as it is.
const OFF_MAX_MS: u64 = 1_000;

/// Clocks are kept as what they showed when this began, so that one that is set does not change what is known
/// of the others.
pub struct AgreedClock {
    began: Instant,
    /// `None`: a server of a release that does not tell its time.
    others: Mutex<BTreeMap<NodeId, Option<i64>>>,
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
        let at_beginning = now_ms.map(|now_ms| now_ms.min(i64::MAX as u64) as i64 - self.passed_ms());
        self.others.lock().insert(node, at_beginning);
        self.compare();
    }

    /// A log of this server has reached this time.
    pub fn note_logged(&self, logged_ms: u64) {
        self.logged_ms.fetch_max(logged_ms.min(i64::MAX as u64) as i64, Ordering::Relaxed);
    }

    /// How many of these servers have been asked for their time.
    pub fn heard(&self, nodes: impl Iterator<Item = NodeId>) -> usize {
        let others = self.others.lock();
        nodes.filter(|node| others.contains_key(node)).count()
    }

    pub fn retain(&self, is_kept: impl Fn(NodeId) -> bool) {
        self.others.lock().retain(|node, _| is_kept(*node));
    }

    /// Compares all clocks as they are now.
    pub fn compare(&self) {
        let (own_ms, passed_ms) = (now_ms() as i64, self.passed_ms());
        let mut clocks: Vec<i64> =
            self.others.lock().values().flatten().map(|clock| clock + passed_ms).collect();
        clocks.push(own_ms);
        let agreed_ms = median(clocks, self.logged_ms.load(Ordering::Relaxed));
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

    #[tokio::test]
    async fn others_put_this_host_right_and_what_is_near_is_left_alone() {
        let clock = AgreedClock::default();
        let own_ms = now_ms();
        clock.hear(NodeId(2), Some(own_ms + 200));
        clock.hear(NodeId(3), None);
        clock.compare();
        assert!(clock.now_ms() - own_ms < 100, "its own");
        let hour_ms = 3_600_000;
        clock.hear(NodeId(2), Some(own_ms - hour_ms));
        clock.hear(NodeId(3), Some(own_ms - hour_ms));
        clock.compare();
        assert!(clock.now_ms().abs_diff(own_ms - hour_ms) < 1_000, "theirs");
        assert!(clock.ahead_ms().abs_diff(hour_ms as i64) < 1_000, "{}", clock.ahead_ms());
        assert_eq!(clock.heard([2, 3, 4].map(NodeId).into_iter()), 2);
        clock.retain(|_| false);
        clock.compare();
        assert!(clock.now_ms().abs_diff(own_ms) < 1_000, "its own, alone");
    }
}
