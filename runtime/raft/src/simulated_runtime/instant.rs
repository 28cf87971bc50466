//! Provides the simulated clock with which openraft measures leases. Like a real monotonic clock, it stops
//! while the host is suspended.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::time::Duration;

use dkc_platform::simulation::process::Process;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostInstant(Instant);

impl openraft::Instant for HostInstant {
    fn now() -> Self {
        HostInstant(
            Instant::now() - Process::current().map_or(Duration::ZERO, |process| process.stood_still()),
        )
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(HostInstant)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(HostInstant)
    }
}

impl Add<Duration> for HostInstant {
    type Output = Self;
    fn add(self, duration: Duration) -> Self {
        HostInstant(self.0 + duration)
    }
}

impl AddAssign<Duration> for HostInstant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for HostInstant {
    type Output = Self;
    fn sub(self, duration: Duration) -> Self {
        HostInstant(self.0 - duration)
    }
}

impl Sub for HostInstant {
    type Output = Duration;
    fn sub(self, earlier: Self) -> Duration {
        self.0 - earlier.0
    }
}

impl SubAssign<Duration> for HostInstant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}
