//! Decides whether and when a failed attempt is repeated.
//!
//! Each snapshot makes the source fork, which stalls it and can double its memory. So snapshots have a limit
//! and growing pauses of their own.

use std::time::{Duration, Instant};

use dkc_platform::retry::backoff;

use super::interface::MigrateError;

/// The migration gives up after failing for this long, or after this many separate outages.
const RETRY_TIME_MAX: Duration = Duration::from_secs(120);
const OUTAGES_MAX: u32 = 50;
/// A failure after an attempt that has lasted this long begins a new outage.
const RECOVERED_AFTER: Duration = Duration::from_secs(15);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The most times that the copy starts over. A source that reshards regularly would never be finished.
const RESTARTS_MAX: u32 = 5;
/// The migration gives up when this many attempts with a snapshot have failed.
const SNAPSHOTS_MAX: u32 = 4;
/// The pause after the first failed snapshot. It doubles with each further one.
const SNAPSHOT_PAUSE: Duration = Duration::from_secs(5);

const SNAPSHOT_ADVICE: &str = "Redis drops a replica when the writes during a snapshot exceed its \
    client-output-buffer-limit for replicas. If the source's log shows that, raise this limit and \
    repl-backlog-size, or use --scan, which needs no snapshot";

/// The facts about an attempt that has failed.
#[derive(Clone, Copy)]
pub(crate) struct Attempt {
    pub duration: Duration,
    pub has_forked: bool,
    /// Whether the next attempt has a position from which it can try to continue.
    pub can_resume: bool,
}

#[derive(Default)]
pub(crate) struct Retries {
    restarts: u32,
    outages: u32,
    snapshots: u32,
    failing_since: Option<Instant>,
}

impl Retries {
    /// Returns the pause before the next attempt and a warning if there is news, or the final error.
    pub(crate) fn after(
        &mut self,
        error: MigrateError,
        attempt: Attempt,
    ) -> Result<(Duration, Option<String>), MigrateError> {
        self.snapshots += u32::from(attempt.has_forked);
        let reason = match error {
            MigrateError::StartOver(reason) if self.restarts < RESTARTS_MAX => {
                self.restarts += 1;
                reason
            }
            MigrateError::Temporary(reason) => {
                let is_new = attempt.duration >= RECOVERED_AFTER || self.failing_since.is_none();
                if is_new {
                    (self.outages, self.failing_since) = (self.outages + 1, Some(Instant::now()));
                }
                // The first complete snapshot is no cause for a pause, in which the backlog could overflow.
                if attempt.has_forked && (!attempt.can_resume || self.snapshots > 1) {
                    let pause = self.snapshot_pause(&format!("{reason}. {SNAPSHOT_ADVICE}"))?;
                    let warning =
                        format!("{reason}; trying again in {} s. {SNAPSHOT_ADVICE}", pause.as_secs());
                    return Ok((pause, Some(warning)));
                } else if self.outages > OUTAGES_MAX
                    || self.failing_since.is_some_and(|since| since.elapsed() > RETRY_TIME_MAX)
                {
                    return Err(MigrateError::Temporary(reason));
                }
                return Ok((RETRY_PAUSE, is_new.then(|| format!("{reason}; trying again"))));
            }
            MigrateError::StartOver(_) | MigrateError::Refused(_) | MigrateError::Stopped => {
                return Err(error);
            }
        };
        let pause = if attempt.has_forked { self.snapshot_pause(&reason)? } else { RETRY_PAUSE };
        Ok((pause, Some(format!("{reason}; the copy starts over"))))
    }

    fn snapshot_pause(&self, reason: &str) -> Result<Duration, MigrateError> {
        if self.snapshots >= SNAPSHOTS_MAX {
            let text =
                format!("dkc has stopped after {} snapshots, to spare the source: {reason}", self.snapshots);
            return Err(MigrateError::Refused(text));
        }
        Ok(backoff(SNAPSHOT_PAUSE, self.snapshots - 1, Duration::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_snapshots_have_growing_pauses_a_limit_and_advice() {
        let closed = || MigrateError::Temporary("closed".into());
        for (can_resume, pauses_s) in [(false, [5, 10, 20]), (true, [1, 10, 20])] {
            let (mut retries, duration) = (Retries::default(), Duration::ZERO);
            let attempt = Attempt { duration, has_forked: true, can_resume };
            for pause_s in pauses_s {
                let (pause, warning) = retries.after(closed(), attempt).unwrap();
                assert_eq!(pause.as_secs(), pause_s);
                assert_eq!(warning.unwrap().contains("client-output-buffer-limit"), pause != RETRY_PAUSE);
            }
            let without_fork = Attempt { has_forked: false, ..attempt };
            assert_eq!(retries.after(closed(), without_fork).unwrap(), (RETRY_PAUSE, None));
            let last = retries.after(closed(), attempt);
            assert!(
                matches!(last, Err(MigrateError::Refused(why)) if why.contains("client-output-buffer-limit"))
            );
        }
    }
}
