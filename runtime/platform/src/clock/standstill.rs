//! Notices that this host may have stood still: it was suspended, or its virtual machine was paused.
//! `Instant` does not count that time, so a lease that was measured with it may have ended for everybody
//! else.
//!
//! The kernel adds a suspend to the time of day when the host wakes up; after a pause by the hypervisor its
//! agent, or a time service, sets it. Either way the time of day gains on `Instant`. Nothing in a guest shows
//! a pause before its clock has been set: there only `read: index` helps.
//!
//! *Invariant:* whoever relies on a time that `Instant` has measured looks here after that.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::ahead_us;

/// What two looks may differ by without a standstill. Shorter ones are covered by the margin of every lease.
const NOISE_US: u64 = 5_000;

pub struct Standstill(Mutex<Seen>);

struct Seen {
    ahead_us: i64,
    /// The last look that differed from the one before; a standstill was before it.
    noticed_at: Option<Instant>,
}

impl Default for Standstill {
    fn default() -> Self {
        Standstill(Mutex::new(Seen { ahead_us: ahead_us(), noticed_at: None }))
    }
}

impl Standstill {
    /// Whether the host may have stood still since `Instant` was this much earlier. A clock that is set
    /// counts, too, whichever way.
    pub fn is_possible_within(&self, last: Duration) -> bool {
        let ahead_us = ahead_us();
        let mut seen = self.0.lock();
        if ahead_us.abs_diff(seen.ahead_us) > NOISE_US {
            *seen = Seen { ahead_us, noticed_at: Some(Instant::now()) };
        }
        seen.noticed_at.is_some_and(|at| at.elapsed() <= last)
    }

    /// As if this host had stood still until now.
    #[cfg(any(test, feature = "testing"))]
    pub fn pretend(&self) {
        self.0.lock().noticed_at = Some(Instant::now());
    }
}
