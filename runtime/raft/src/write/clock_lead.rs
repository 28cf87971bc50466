//! Decides when a leader sets its tablet's clock back, after the servers' clocks have jumped.

use dkc_base::mutant::Mutant;
use dkc_platform::clock::agreed::AgreedClock;
use dkc_tablet::CLOCK_AHEAD_MAX_MS;

use crate::machine::Machine;

/// Returns how far the tablet's clock is ahead of the agreed time, if that is far enough to set it back.
pub(crate) fn clock_ahead_ms(machine: &Machine, clock: &AgreedClock) -> Option<u64> {
    Some(machine.published_clock_ms().saturating_sub(clock.now_ms())).filter(|ms| *ms > CLOCK_AHEAD_MAX_MS)
}

/// Returns whether the leader may set the tablet's clock back now.
pub(crate) fn may_set_clock_back(clock: &AgreedClock) -> bool {
    clock.overrules_logs() && !Mutant::TabletClockStaysAhead.is_active()
}
