//! Detects that this host may have been suspended, or its virtual machine paused. `Instant` does not count
//! that time, so a lease that looks valid here may have expired on all other servers.
//!
//! After a suspend, the kernel advances the time of day. After a pause by the hypervisor, a guest agent or a
//! time service does so. In both cases the time of day jumps relative to `Instant`. A guest cannot detect a
//! pause before its clock has been set, which is why `read=lease` is not the default.
//!
//! *Invariant:* code that relies on a duration measured with `Instant` checks for a standstill after
//! measuring it.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::ahead_us;

/// The difference between two readings that still counts as noise. The margin of every lease covers a shorter
/// standstill.
const NOISE_US: u64 = 5_000;

/// Watches the offset between the time of day and the monotonic clock.
pub struct Standstill(Mutex<ClockObservation>);

struct ClockObservation {
    ahead_us: i64,
    /// When a change of the offset was last noticed. The standstill happened before that.
    noticed_at: Option<Instant>,
}

impl Default for Standstill {
    fn default() -> Self {
        Standstill(Mutex::new(ClockObservation { ahead_us: ahead_us(), noticed_at: None }))
    }
}

impl Standstill {
    /// Returns whether the host may have been suspended within the `last` period, as measured by `Instant`.
    /// Setting the clock in either direction counts too.
    pub fn is_possible_within(&self, last: Duration) -> bool {
        let ahead_us = ahead_us();
        let mut seen = self.0.lock();
        if ahead_us.abs_diff(seen.ahead_us) > NOISE_US {
            *seen = ClockObservation { ahead_us, noticed_at: Some(Instant::now()) };
        }
        seen.noticed_at.is_some_and(|at| at.elapsed() <= last)
    }

    /// Records a standstill that has just ended, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub fn pretend(&self) {
        self.0.lock().noticed_at = Some(Instant::now());
    }
}
