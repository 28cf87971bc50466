//! Derives an agreed time of day from the clocks of all servers. If a leader wrote a time that is years ahead
//! into a log, every key with a time to live would expire permanently. Each server contributes its *steady
//! time*, which is its clock without recent jumps (`steady.rs`).
//!
//! *Invariant:* a clock that is far from the others moves no log, in either direction and on any leader,
//! because the median decides. Of two middle clocks the earlier one is used, unless the logs are already past
//! it and closer to the later one.
//!
//! *Invariant:* once another clock has confirmed the agreed time, a jump of more than `JUMP_MIN_MS` needs a
//! majority of clocks that are off at the same time. Reports from before the median jumped do not count
//! towards that jump.
//!
//! *Invariant:* a server that hears no other server uses the clocks that it knows. If all clocks are off
//! together, the agreed time is off too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};

use dkc_base::ids::NodeId;
use dkc_base::mutant::Mutant;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::steady::{Evidence, HOLD_MS, SteadyClock};
use super::{now_ms, since_boot_ms};

/// This host's clock is used unchanged while it is within this distance of the agreed time.
const OFFSET_MAX_MS: u64 = 1_000;
/// The median counts as having jumped if it is further than this from the agreed time.
const JUMP_MIN_MS: u64 = 60_000;

/// The time that another server reported. `at_beginning_ms` is that time converted to the start of this
/// [`AgreedClock`], and `passed_ms` says how long after that start the report arrived.
#[derive(Clone, Copy)]
struct ClockReport {
    at_beginning_ms: i64,
    passed_ms: i64,
}

#[derive(Default)]
struct PeerClocks {
    /// The last report of each server. `None` means that its release does not report the time.
    reports: BTreeMap<NodeId, Option<ClockReport>>,
    /// True once another server's clock has been near the agreed time. Until then, the agreed time is only
    /// this host's guess.
    has_confirmed: bool,
    /// When the median jumped away from the agreed time, in milliseconds since the start.
    leapt_at_ms: Option<i64>,
}

impl PeerClocks {
    /// Returns the new agreed time. `before_ms` is the previous agreed time, advanced to the present.
    /// `own_ms` is this host's steady time, and `passed_ms` is the time since the start.
    fn next_agreed_ms(&mut self, own_ms: i64, before_ms: i64, logged_ms: i64, passed_ms: i64) -> i64 {
        let is_far = |one_ms: i64, other_ms: i64| one_ms.abs_diff(other_ms) > JUMP_MIN_MS;
        let reports = self.reports.values().flatten();
        let clocks = || {
            reports
                .clone()
                .map(|reports| (reports.at_beginning_ms.saturating_add(passed_ms), reports.passed_ms))
        };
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

/// The time of day on which the servers agree.
///
/// Every clock is stored as its value at the moment when this object was created, and is advanced with the
/// monotonic clock. Setting this host's clock therefore does not change what is known about the others.
pub struct AgreedClock {
    started: Instant,
    /// The time for which the host had been suspended at the start, and has been suspended since.
    suspended_before_ms: i64,
    suspended_ms: AtomicI64,
    others: Mutex<PeerClocks>,
    /// Lock `others` first.
    steady: Mutex<SteadyClock>,
    /// The steady clock as of the last call of [`AgreedClock::changed_record`] that returned a record.
    recorded: Mutex<Option<SteadyClock>>,
    agreed_ms: AtomicI64,
    /// The latest time that any log of this server has reached.
    logged_ms: AtomicI64,
    is_off: AtomicBool,
}

/// A jump of this host's clock that the server does not follow yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HeldJump {
    /// The size of the jump, which is negative for a jump backwards.
    pub ahead_ms: i64,
    /// The time until the server follows the jump.
    pub left_ms: u64,
}

impl Default for AgreedClock {
    fn default() -> Self {
        let own_ms = now_ms() as i64;
        AgreedClock {
            started: Instant::now(),
            suspended_before_ms: since_boot_ms().map_or(0, |(_, suspended_ms)| suspended_ms),
            suspended_ms: AtomicI64::default(),
            others: Mutex::default(),
            steady: Mutex::new(SteadyClock::new(own_ms)),
            recorded: Mutex::default(),
            agreed_ms: AtomicI64::new(own_ms),
            logged_ms: AtomicI64::default(),
            is_off: AtomicBool::default(),
        }
    }
}

impl AgreedClock {
    fn passed_ms(&self) -> i64 {
        self.started.elapsed().as_millis() as i64 + self.suspended_ms.load(Ordering::Relaxed)
    }

    /// Like `passed_ms`, after counting a new suspension. The clock of a resumed laptop has not jumped.
    fn checked_passed_ms(&self) -> i64 {
        if let Some((_, suspended_ms)) = since_boot_ms() {
            self.suspended_ms.fetch_max(suspended_ms - self.suspended_before_ms, Ordering::Relaxed);
        }
        self.passed_ms()
    }

    /// Returns the steady time, which this server reports to the others.
    pub fn steady_now_ms(&self) -> u64 {
        let (others, passed_ms) = (self.others.lock(), self.checked_passed_ms());
        self.observe_own_clock(&others, passed_ms).max(0) as u64
    }

    /// Returns the jump of this host's clock that is being held back.
    pub fn held_jump(&self) -> Option<HeldJump> {
        let steady = *self.steady.lock();
        steady.jump.map(|jump| HeldJump {
            ahead_ms: jump.to_ms - steady.time_ms,
            left_ms: (jump.noticed_at_ms + HOLD_MS - self.passed_ms()).max(0) as u64,
        })
    }

    /// Whether the clocks disagree, so that new reports may soon change the agreed time.
    pub fn is_in_doubt(&self) -> bool {
        self.is_off.load(Ordering::Relaxed) || self.others.lock().leapt_at_ms.is_some()
    }

    /// Whether the agreed time deserves more trust than a later time in a log. It does not soon after the
    /// host has booted, when its clock may not have been set, nor if this host's clock is far from it.
    pub fn overrules_logs(&self) -> bool {
        let steady = *self.steady.lock();
        steady.is_settled(self.passed_ms())
            && steady.time_ms.abs_diff(self.agreed_ms.load(Ordering::Relaxed)) <= JUMP_MIN_MS
    }

    /// Returns a line for [`AgreedClock::resume`], unless the last one is still good.
    pub fn changed_record(&self) -> Option<String> {
        let (steady, mut recorded) = (*self.steady.lock(), self.recorded.lock());
        if recorded.is_some_and(|recorded| recorded.is_about(&steady)) {
            return None;
        }
        *recorded = Some(steady);
        Some(steady.with_origin_moved(self.passed_ms() - since_boot_ms()?.0).to_words())
    }

    /// Continues from the record of an earlier process, so that a restart ends no hold and hides no jump. The
    /// host must not have booted since that record.
    pub fn resume(&self, record: &str) {
        let Some((steady, (boot_ms, _))) = SteadyClock::of_words(record).zip(since_boot_ms()) else { return };
        *self.steady.lock() = steady.with_origin_moved(boot_ms - self.passed_ms());
        self.compare();
    }

    /// Updates the steady time, and returns it.
    fn observe_own_clock(&self, others: &PeerClocks, passed_ms: i64) -> i64 {
        let others_ms = Vec::from_iter(others.reports.values().flatten().map(|it| it.at_beginning_ms));
        let evidence = Evidence { others_ms: &others_ms, logged_ms: self.logged_ms.load(Ordering::Relaxed) };
        let mut steady = self.steady.lock();
        let before = *steady;
        steady.observe(now_ms() as i64 - passed_ms, passed_ms, &evidence);
        match (before.jump, steady.jump) {
            (None, Some(jump)) => {
                let ahead_s = (jump.to_ms - steady.time_ms) / 1_000;
                tracing::warn!(ahead_s, "the clock of this host has jumped; ignoring that for ten minutes");
            }
            (Some(_), None) => {
                let moved_s = (steady.time_ms - before.time_ms) / 1_000;
                tracing::warn!(moved_s, "following the clock of this host again");
            }
            _ => {}
        }
        steady.time_ms + passed_ms
    }

    /// Returns milliseconds since the Unix epoch. This is the host's clock if that is within a second of the
    /// agreed time, and the agreed time otherwise.
    pub fn now_ms(&self) -> u64 {
        let own_ms = now_ms();
        let agreed_ms = (self.agreed_ms.load(Ordering::Relaxed) + self.passed_ms()).max(0) as u64;
        let is_near = own_ms.abs_diff(agreed_ms) <= OFFSET_MAX_MS;
        if is_near || Mutant::OneClockDecides.is_active() { own_ms } else { agreed_ms }
    }

    /// Returns how far this host's clock is ahead of the agreed time.
    pub fn ahead_ms(&self) -> i64 {
        now_ms() as i64 - self.agreed_ms.load(Ordering::Relaxed) - self.passed_ms()
    }

    /// Records the time that another server has reported, and updates the agreed time.
    pub fn hear(&self, node: NodeId, now_ms: Option<u64>) {
        let (mut others, passed_ms) = (self.others.lock(), self.checked_passed_ms());
        let reports = |now_ms: u64| ClockReport {
            at_beginning_ms: now_ms.min(i64::MAX as u64) as i64 - passed_ms,
            passed_ms,
        };
        others.reports.insert(node, now_ms.map(reports));
        self.compare_at(&mut others, passed_ms);
    }

    /// Records that a log of this server has reached this time. A time that the agreed time overrules is
    /// forgotten, because it would favour a clock that repeats the same jump.
    pub fn note_logged(&self, logged_ms: u64) {
        self.logged_ms.fetch_max(logged_ms.min(i64::MAX as u64) as i64, Ordering::Relaxed);
        if self.overrules_logs() {
            self.logged_ms.fetch_min(self.now_ms() as i64, Ordering::Relaxed);
        }
    }

    /// Returns whether enough voters have answered to form a majority together with this server.
    pub fn has_heard_majority(&self, own: NodeId, voters: &BTreeSet<NodeId>) -> bool {
        let others = self.others.lock();
        let reporting = voters.iter().filter(|voter| **voter != own && others.reports.contains_key(voter));
        reporting.count() >= voters.len() / 2
    }

    /// Forgets the reports of all servers for which `is_kept` returns false.
    pub fn retain(&self, is_kept: impl Fn(NodeId) -> bool) {
        self.others.lock().reports.retain(|node, _| is_kept(*node));
    }

    /// Recomputes the agreed time from the current values of all clocks.
    pub fn compare(&self) {
        self.compare_at(&mut self.others.lock(), self.checked_passed_ms());
    }

    fn compare_at(&self, others: &mut PeerClocks, passed_ms: i64) {
        let own_ms = self.observe_own_clock(others, passed_ms);
        let before_ms = self.agreed_ms.load(Ordering::Relaxed) + passed_ms;
        let agreed_ms =
            others.next_agreed_ms(own_ms, before_ms, self.logged_ms.load(Ordering::Relaxed), passed_ms);
        self.agreed_ms.store(agreed_ms - passed_ms, Ordering::Relaxed);
        let is_off = own_ms.abs_diff(agreed_ms) > OFFSET_MAX_MS;
        if self.is_off.swap(is_off, Ordering::Relaxed) != is_off {
            let ahead_s = (own_ms - agreed_ms) / 1_000;
            if is_off {
                tracing::warn!(ahead_s, "the clock of this host is wrong; using the other servers' clocks")
            } else {
                tracing::info!("the clock of this host is right again")
            }
        }
    }
}

/// Returns the median. An even number of clocks has two middle values. The earlier one wins, unless the logs
/// are already past it and closer to the later one.
fn median(mut clocks: Vec<i64>, logged_ms: i64) -> i64 {
    clocks.sort_unstable();
    let (lower, upper) = (clocks[(clocks.len() - 1) / 2], clocks[clocks.len() / 2]);
    let is_behind = lower.saturating_add(OFFSET_MAX_MS as i64) < logged_ms;
    if is_behind && upper.abs_diff(logged_ms) < lower.abs_diff(logged_ms) { upper } else { lower }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const YEARS: i64 = 10 * 365 * 24 * 60 * 60 * 1000;

    #[test]
    fn the_median_ignores_one_wrong_clock_unless_it_is_the_only_clock() {
        let check = |clocks: &[i64], logged: i64, want: i64| {
            assert_eq!(median(clocks.to_vec(), logged), want, "{clocks:?} {logged}");
        };
        check(&[NOW], 0, NOW);
        check(&[NOW + YEARS], NOW, NOW + YEARS);
        check(&[NOW + YEARS, NOW, NOW + 5], NOW, NOW + 5);
        check(&[NOW - YEARS, NOW, NOW + 5], NOW, NOW);
        check(&[NOW + YEARS, NOW + YEARS, NOW + YEARS + 1], NOW, NOW + YEARS);
        // The earlier of two clocks wins, unless it is behind the logs.
        check(&[NOW + YEARS, NOW], NOW - 60_000, NOW);
        check(&[NOW - YEARS, NOW], NOW - 60_000, NOW);
        check(&[NOW - 10, NOW], NOW, NOW - 10);
        // A clock that is slightly behind the logs does not make a clock that is years ahead credible.
        check(&[NOW - 3_000, NOW + YEARS], NOW, NOW - 3_000);
    }

    #[test]
    fn the_agreed_time_jumps_only_if_a_majority_is_off_at_the_same_time() {
        let (mut others, mut agreed_ms, mut passed_ms) = (PeerClocks::default(), NOW, 0);
        // Each call is a second later. A server reports its time, while this host's clock is off by
        // `own_error`.
        let mut check = |node: u64, peer_error: i64, own_error: i64, want_error: i64| {
            passed_ms += 1_000;
            others
                .reports
                .insert(NodeId(node), Some(ClockReport { at_beginning_ms: NOW + peer_error, passed_ms }));
            agreed_ms = others.next_agreed_ms(NOW + passed_ms + own_error, agreed_ms + 1_000, NOW, passed_ms);
            assert_eq!(agreed_ms - NOW - passed_ms, want_error, "after {passed_ms} ms");
        };
        check(2, 0, 0, 0);
        check(3, YEARS, 0, 0);
        // The third server is corrected or shut down, and has not reported since.
        check(2, 0, YEARS, 0);
        check(2, 0, 0, 0);
        check(2, YEARS, 0, 0);
        check(2, YEARS, 0, 0);
        check(3, YEARS, 0, YEARS);
    }

    #[tokio::test]
    async fn peers_correct_the_local_clock_and_small_differences_are_ignored() {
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
        let has_reports = |voters: &[u64]| {
            clock.has_heard_majority(NodeId(1), &voters.iter().copied().map(NodeId).collect())
        };
        assert!(has_reports(&[1]) && has_reports(&[1, 3, 4]) && has_reports(&[1, 2, 3, 4, 5]));
        assert!(!has_reports(&[1, 4]) && !has_reports(&[1, 2, 4, 5, 6]));
        clock.retain(|_| false);
        clock.compare();
        assert!(clock.now_ms().abs_diff(own_ms) < 1_000, "its own, alone");
    }
}
