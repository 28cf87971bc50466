//! Provides the time of day to the daemon. The time reaches a tablet's state only through proposals, so
//! applying and reading never depend on it directly. Durations are measured with `tokio::time::Instant`
//! everywhere, so that a simulation controls them too.

pub mod agreed;
pub mod awake;
pub mod grid;
pub mod of_servers;
pub mod standstill;
mod steady;

/// Returns milliseconds since the Unix epoch, or 0 if the host's clock is before it.
#[cfg(not(feature = "simulation"))]
pub fn now_ms() -> u64 {
    use std::time::{SystemTime, UNIX_EPOCH};
    let shown_ms = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |passed| passed.as_millis() as u64);
    #[cfg(debug_assertions)]
    let shown_ms = shown_ms.saturating_add_signed(test_offset_s() * 1_000);
    shown_ms
}

/// Returns the offset of the time of day from the monotonic clock, in microseconds. The origin is arbitrary,
/// so only changes of the value have a meaning.
#[cfg(not(feature = "simulation"))]
pub(crate) fn ahead_us() -> i64 {
    use std::sync::LazyLock;
    use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
    /// A reading that takes longer than this was interrupted between the two clocks, and is repeated.
    const READING_TIME_MAX: Duration = Duration::from_millis(1);
    const READINGS_MAX: u32 = 100;
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    let started = *STARTED;
    let mut readings = 0;
    loop {
        let (before, now, after) = (started.elapsed(), SystemTime::now(), started.elapsed());
        readings += 1;
        if after - before < READING_TIME_MAX || readings == READINGS_MAX {
            let now = now.duration_since(UNIX_EPOCH).unwrap_or_default();
            let ahead_us = now.as_micros() as i64 - after.as_micros() as i64;
            #[cfg(debug_assertions)]
            let ahead_us = ahead_us + test_offset_s() * 1_000_000;
            return ahead_us;
        }
    }
}

#[cfg(feature = "simulation")]
pub(crate) use crate::simulation::ahead_us;
#[cfg(feature = "simulation")]
pub use crate::simulation::now_ms;

/// Returns the milliseconds since the host has booted, and how many of them it was suspended.
fn since_boot_ms() -> Option<(i64, i64)> {
    use nix::time::{ClockId, clock_gettime};
    if cfg!(feature = "simulation") {
        return None;
    }
    let read = |id| {
        crate::host::Fact::BootTime
            .known(clock_gettime(id))
            .map(|time| std::time::Duration::from(time).as_millis() as i64)
    };
    // In this order, a delay between the two readings cannot look like a suspension.
    let (all_ms, awake_ms) = (read(ClockId::CLOCK_BOOTTIME)?, read(ClockId::CLOCK_MONOTONIC)?);
    Some((all_ms, all_ms - awake_ms))
}

/// Returns seconds since the Unix epoch, for certificates only. A build with debug assertions (never a
/// release) adds the seconds in the file that [`TEST_CLOCK_AHEAD`] names, so that tests can let days pass.
pub fn certificate_now_s() -> i64 {
    #[cfg(all(debug_assertions, not(feature = "simulation")))]
    let ahead_s = ahead_s();
    #[cfg(not(all(debug_assertions, not(feature = "simulation"))))]
    let ahead_s = 0;
    (now_ms() / 1000) as i64 + ahead_s
}

/// The environment variable with the path of the file that [`certificate_now_s`] reads in tests.
pub const TEST_CLOCK_AHEAD: &str = "DKCD_TEST_CLOCK_AHEAD";

#[cfg(all(debug_assertions, not(feature = "simulation")))]
fn ahead_s() -> i64 {
    seconds_in(std::env::var_os(TEST_CLOCK_AHEAD))
}

/// The environment variable with the path of a file whose number of seconds is added to this process's time
/// of day. Tests need it because all their hosts share one real clock. Only builds with debug assertions read
/// it.
#[cfg(all(debug_assertions, not(feature = "simulation")))]
const TEST_CLOCK_OFFSET_VARIABLE: &str = "DKCD_TEST_CLOCK_OFF";

#[cfg(all(debug_assertions, not(feature = "simulation")))]
fn test_offset_s() -> i64 {
    use std::ffi::OsString;
    use std::sync::LazyLock;
    static PATH: LazyLock<Option<OsString>> = LazyLock::new(|| std::env::var_os(TEST_CLOCK_OFFSET_VARIABLE));
    seconds_in(PATH.clone())
}

#[cfg(all(debug_assertions, not(feature = "simulation")))]
fn seconds_in(path: Option<std::ffi::OsString>) -> i64 {
    let text = path.and_then(|path| std::fs::read_to_string(path).ok());
    text.and_then(|text| text.trim().parse().ok()).unwrap_or(0)
}
