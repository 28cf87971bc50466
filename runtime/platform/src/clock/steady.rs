//! Holds back the jumps of this host's clock. A jump is a change of the time of day that the monotonic clock
//! does not share. Most jumps are mistakes, and a key that has expired cannot come back.
//!
//! *Invariant:* the steady time follows a jump only once the jump has lasted for [`HOLD_MS`], or if there is
//! evidence that the jump corrects the clock.
//!
//! Each time of day here is the value that its clock had at an *origin*, and each moment is counted from that
//! origin. A clock that does not jump is therefore a constant.

use dkc_base::mutant::Mutant;

/// How long a jump is held back. A jump that is corrected within ten minutes has a margin.
pub(crate) const HOLD_MS: i64 = 610_000;
/// The steady time follows a smaller step at once.
const STEP_MAX_MS: u64 = 2_000;
/// How long a return to the time before a jump counts as its correction. Later, the new time is more likely
/// to be the right one.
const RETURN_MAX_MS: i64 = 24 * 3_600_000;
/// A clock that is this far behind the logs was wrong when its server started.
const BEHIND_LOGS_MIN_MS: i64 = 60_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Jump {
    pub to_ms: i64,
    pub noticed_at_ms: i64,
}

/// This host's clock without its recent jumps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SteadyClock {
    pub time_ms: i64,
    /// The jump that is being held back.
    pub jump: Option<Jump>,
    /// The way back from the last jump that has outlasted its hold. Taking it is a correction.
    way_back: Option<Jump>,
    /// The moment since which servers have watched this host's clock.
    watched_since_ms: i64,
}

/// The other times against which a server judges a jump of its own clock.
pub(crate) struct Evidence<'a> {
    /// The steady times of the other servers.
    pub others_ms: &'a [i64],
    /// The latest time in this server's logs, as of now.
    pub logged_ms: i64,
}

impl SteadyClock {
    pub(crate) fn new(own_ms: i64) -> SteadyClock {
        SteadyClock { time_ms: own_ms, jump: None, way_back: None, watched_since_ms: 0 }
    }

    /// Whether the clock has been watched for so long that a wrong time at the start would have been
    /// corrected.
    pub(crate) fn is_settled(&self, passed_ms: i64) -> bool {
        passed_ms - self.watched_since_ms >= HOLD_MS
    }

    /// Takes a reading of the host's clock, `passed_ms` after the origin.
    pub(crate) fn observe(&mut self, own_ms: i64, passed_ms: i64, evidence: &Evidence<'_>) {
        let jump_ms = own_ms.abs_diff(self.time_ms);
        // Clocks drift apart, so a correction is measured against the size of the jump.
        let is_reached = |time_ms: &i64| own_ms.abs_diff(*time_ms) <= STEP_MAX_MS.max(jump_ms / 10);
        let Evidence { others_ms, logged_ms } = *evidence;
        let joins_others = others_ms.iter().filter(|it| is_reached(it)).count() * 2 > others_ms.len();
        let overtakes_logs = !self.is_settled(passed_ms)
            && self.time_ms + passed_ms + BEHIND_LOGS_MIN_MS < logged_ms
            && own_ms + passed_ms >= logged_ms;
        let is_jump = jump_ms > STEP_MAX_MS && !Mutant::ClockJumpFollowedAtOnce.is_active();
        self.way_back.take_if(|back| passed_ms - back.noticed_at_ms > RETURN_MAX_MS);
        if is_jump && self.way_back.take_if(|back| is_reached(&back.to_ms)).is_none() && !overtakes_logs {
            let held = self.jump.filter(|jump| jump.to_ms.abs_diff(own_ms) <= STEP_MAX_MS);
            let noticed_at_ms = held.map_or(passed_ms, |jump| jump.noticed_at_ms);
            if !joins_others && passed_ms - noticed_at_ms < HOLD_MS {
                self.jump = Some(Jump { to_ms: own_ms, noticed_at_ms });
                return;
            }
            // The other servers may have ended their hold of the same jump a moment earlier.
            if passed_ms - noticed_at_ms >= HOLD_MS / 2 {
                self.way_back = Some(Jump { to_ms: self.time_ms, noticed_at_ms: passed_ms });
            }
        }
        (self.time_ms, self.jump) = (own_ms, None);
    }

    /// Returns the same clock for an origin that is `later_ms` later.
    pub(crate) fn with_origin_moved(self, later_ms: i64) -> SteadyClock {
        let moved =
            |it: Jump| Jump { to_ms: it.to_ms + later_ms, noticed_at_ms: it.noticed_at_ms - later_ms };
        SteadyClock {
            time_ms: self.time_ms + later_ms,
            jump: self.jump.map(moved),
            way_back: self.way_back.map(moved),
            watched_since_ms: self.watched_since_ms - later_ms,
        }
    }

    /// Whether a record of `other` is good enough for this clock.
    pub(crate) fn is_about(&self, other: &SteadyClock) -> bool {
        self.time_ms.abs_diff(other.time_ms) <= STEP_MAX_MS / 4
            && self.jump.map(|jump| jump.noticed_at_ms) == other.jump.map(|jump| jump.noticed_at_ms)
            && self.way_back == other.way_back
    }

    /// Returns six words, of which `-` is an absent value.
    pub(crate) fn to_words(self) -> String {
        let words =
            |jump: Option<Jump>| jump.map_or("- -".into(), |it| format!("{} {}", it.to_ms, it.noticed_at_ms));
        format!("{} {} {} {}", self.time_ms, self.watched_since_ms, words(self.jump), words(self.way_back))
    }

    pub(crate) fn of_words(words: &str) -> Option<SteadyClock> {
        let number = |word: &str| word.parse().ok().filter(|ms: &i64| ms.unsigned_abs() < 1 << 56);
        let values = Vec::from_iter(words.split_whitespace().map(number));
        let [time_ms, watched_since_ms, _, _, _, _] = values[..] else { return None };
        let jump = |at: usize| Some(Jump { to_ms: values[at]?, noticed_at_ms: values[at + 1]? });
        Some(SteadyClock {
            time_ms: time_ms?,
            jump: jump(2),
            way_back: jump(4),
            watched_since_ms: watched_since_ms?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_800_000_000_000;
    const HOURS: i64 = 8 * 3_600_000;
    const MINUTE: i64 = 60_000;

    /// Returns the error of the steady time after a reading with this error.
    fn observe(clock: &mut SteadyClock, minute: i64, error_ms: i64, others_ms: &[i64]) -> i64 {
        clock.observe(NOW + error_ms, minute * MINUTE, &Evidence { others_ms, logged_ms: 0 });
        clock.time_ms - NOW
    }

    #[test]
    fn a_jump_that_is_corrected_within_ten_minutes_has_no_effect() {
        for error_ms in [HOURS, -HOURS, 2_001] {
            let mut clock = SteadyClock::new(NOW);
            let errors = [(1, error_ms), (11, error_ms), (12, 0), (13, error_ms), (23, error_ms)];
            assert_eq!(errors.map(|(minute, error_ms)| observe(&mut clock, minute, error_ms, &[])), [0; 5]);
        }
        assert_eq!(observe(&mut SteadyClock::new(NOW), 1, 2_000, &[]), 2_000);
    }

    #[test]
    fn a_lasting_jump_is_followed_and_its_correction_is_not_held_back() {
        for error_ms in [HOURS, -HOURS] {
            let mut clock = SteadyClock::new(NOW);
            let errors = [(1, error_ms), (12, error_ms), (60, 5_000), (61, error_ms)];
            let seen = errors.map(|(minute, error_ms)| observe(&mut clock, minute, error_ms, &[]));
            assert_eq!(seen, [0, error_ms, 5_000, 5_000]);
        }
    }

    #[test]
    fn a_return_after_more_than_a_day_is_a_new_jump() {
        let mut clock = SteadyClock::new(NOW);
        let errors = [(1, -HOURS), (12, -HOURS), (25 * 60, 0)];
        let seen = errors.map(|(minute, error_ms)| observe(&mut clock, minute, error_ms, &[]));
        assert_eq!(seen, [0, -HOURS, -HOURS]);
    }

    #[test]
    fn a_jump_to_the_time_of_most_other_servers_is_a_correction() {
        assert_eq!(observe(&mut SteadyClock::new(NOW + HOURS), 1, 0, &[NOW, NOW + 3_000]), 0);
        assert_eq!(observe(&mut SteadyClock::new(NOW), 1, HOURS, &[NOW, NOW + HOURS]), 0);
    }

    #[test]
    fn a_server_that_started_behind_its_logs_follows_the_jump_that_overtakes_them() {
        let mut clock = SteadyClock::new(0);
        clock.observe(NOW, MINUTE, &Evidence { others_ms: &[0, 0], logged_ms: NOW - HOURS });
        assert_eq!(clock.time_ms, NOW);
    }

    #[test]
    fn a_hold_continues_in_the_next_process() {
        let mut clock = SteadyClock::new(NOW);
        observe(&mut clock, 1, HOURS, &[]);
        let words = clock.with_origin_moved(-HOURS).to_words();
        assert_eq!(SteadyClock::of_words(&words).map(|it| it.with_origin_moved(HOURS)), Some(clock));
        assert_eq!([SteadyClock::of_words(""), SteadyClock::of_words("- 1 - - - -")], [None, None]);
    }
}
