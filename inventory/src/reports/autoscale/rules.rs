//! Defines and validates the thresholds and delays of `autoscale`.

use dkc_cluster::config::SERVICEOUT_AFTER_MIN_MS;

/// The largest valid percentage threshold.
pub(crate) const PERCENT_MAX: u32 = 100;
/// A cluster shrinks only if its disk use and load would then be below this percentage of their thresholds.
/// Without this margin it would grow again at once.
pub(crate) const LOW_PERCENT_OF_HIGH: u64 = 60;

/// The limits, thresholds and delays that decide when a cluster changes size.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rules {
    /// The minimum number of servers.
    pub min: usize,
    /// The maximum number of servers.
    pub max: usize,
    /// The cluster grows if any server uses more than this percentage of its memory budget.
    pub memory_percent: u32,
    /// The cluster grows if any server uses more than this percentage of its disk.
    pub disk_percent: u32,
    /// The cluster grows if the average operations per second per server exceed this. With `None`, load is
    /// ignored.
    pub operations_per_s: Option<u64>,
    /// How long usage must stay high or low before the cluster changes.
    pub for_ms: u64,
    /// How long the cluster neither grows nor shrinks after a change.
    pub cooldown_ms: u64,
    /// How long a server must be silent before it is replaced.
    pub serviceout_after_ms: u64,
}

/// An error message about invalid or contradictory rules.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct BadRules(String);

impl Rules {
    /// Returns the command's default rules for a cluster of `min` to `max` servers.
    pub fn between(min: usize, max: usize) -> Rules {
        Rules {
            min,
            max,
            memory_percent: 90,
            disk_percent: 75,
            operations_per_s: None,
            for_ms: 5 * 60_000,
            cooldown_ms: 30 * 60_000,
            serviceout_after_ms: 10 * 60_000,
        }
    }

    /// Validates the rules and returns the first error.
    pub fn check(&self) -> Result<(), BadRules> {
        let bad = |message: String| Err(BadRules(message));
        if self.min == 0 || self.max < self.min {
            return bad(format!("--min {} --max {}: --min must be between 1 and --max", self.min, self.max));
        }
        for (flag, percent) in [("--memory", self.memory_percent), ("--disk", self.disk_percent)] {
            if !(1..=PERCENT_MAX).contains(&percent) {
                return bad(format!("{flag} {percent}: a percentage from 1 to {PERCENT_MAX}"));
            }
        }
        if self.operations_per_s == Some(0) {
            return bad("--operations 0: at least 1; omit the flag to ignore load".into());
        }
        if self.serviceout_after_ms < SERVICEOUT_AFTER_MIN_MS {
            return bad(format!(
                "--serviceout-after: at least {} s, so that a restarting server is not replaced",
                SERVICEOUT_AFTER_MIN_MS / 1000
            ));
        }
        Ok(())
    }
}
