//! Keeps checking, in the background, which moments the files of a continuous backup can restore.
//!
//! *Invariant:* a moment counts as restorable only if a check has found a base and unbroken segments up to
//! it, or up to segments that this process has stored since.

use std::thread::JoinHandle;
use std::time::Duration;

use dkc_cluster::feed::BackupCheck;
use dkc_platform::clock::now_ms;
use tokio::time::Instant;

use dkc_archive::ArchiveError;
use dkc_archive::continuous::{Checker, Run, SegmentName, can_restore, restore_window};

const PAUSE_MIN: Duration = Duration::from_secs(5);
/// A bucket charges for each request. Probes still notice sooner that its files are gone.
const PAUSE_MIN_IN_BUCKET: Duration = Duration::from_secs(300);
const PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// The pause after a check is at least this many times as long as the check.
const PAUSE_FACTOR: u32 = 50;
/// A bucket lists a thousand names with one request. With this pause for each segment, the listings take no
/// more requests than the uploads.
const PAUSE_PER_SEGMENT: Duration = Duration::from_millis(5);
/// The time between two probes, and before the retry of a check that has failed.
const PROBE_INTERVAL: Duration = Duration::from_secs(30);
/// A check that takes longer is reported as a problem.
const OVERDUE_AFTER: Duration = Duration::from_secs(1_800);
/// The limit on the segments that are noted during one check. The next check finds the others.
const SEGMENTS_MAX: usize = 10_000;

/// The outcome of a check for the segment that was the newest when the check began.
pub(crate) struct Verdict {
    pub segment: SegmentName,
    pub is_restorable: bool,
}

pub(crate) struct RestorabilityMonitor {
    checker: Checker,
    /// The runs that the last successful check found, with the segments that were stored since.
    runs: Vec<Run>,
    checked_ms: u64,
    /// The reason why the last check or probe has failed.
    failure: Option<String>,
    running: Option<RunningCheck>,
    check_at: Instant,
    probe_at: Instant,
}

/// The checker, the runs unless a probe was enough, and the time that the work took.
type Outcome = (Checker, Result<Option<Vec<Run>>, ArchiveError>, Duration);

struct RunningCheck {
    /// A thread and not a blocking task, so that a slow check does not delay the end of the program.
    thread: JoinHandle<Outcome>,
    started: Instant,
    newest: Option<SegmentName>,
    stored_since: Vec<SegmentName>,
}

fn pause_after(elapsed: Duration, segments: usize) -> Duration {
    let by_size = PAUSE_PER_SEGMENT.saturating_mul(segments.try_into().unwrap_or(u32::MAX));
    by_size.max(elapsed.saturating_mul(PAUSE_FACTOR)).clamp(PAUSE_MIN, PAUSE_MAX)
}

/// Adds a segment to the run that it continues, if there is one.
fn extend_matching_run(runs: &mut [Run], name: SegmentName) {
    for run in runs {
        let Some(last) = run.segments.last().copied() else { continue };
        let is_replacement = last.is_idle && last.from_ms == name.from_ms && last.to_ms < name.to_ms;
        if last.chain == name.chain && (is_replacement || last.to_ms == name.from_ms) {
            run.segments.truncate(run.segments.len() - usize::from(is_replacement));
            run.segments.push(name);
            run.end.time_ms = name.to_ms;
        }
    }
}

impl RestorabilityMonitor {
    /// Starts with the runs that this checker has just found.
    pub(crate) fn new(checker: Checker, runs: Vec<Run>) -> RestorabilityMonitor {
        let now = Instant::now();
        let (check_at, probe_at) = (now + pause_after(Duration::ZERO, checker.listed), now + PROBE_INTERVAL);
        RestorabilityMonitor {
            checker,
            runs,
            checked_ms: now_ms(),
            failure: None,
            running: None,
            check_at,
            probe_at,
        }
    }

    pub(crate) fn note_stored(&mut self, name: SegmentName) {
        extend_matching_run(&mut self.runs, name);
        if let Some(running) = self.running.as_mut().filter(|item| item.stored_since.len() < SEGMENTS_MAX) {
            running.stored_since.push(name);
        }
    }

    /// Starts a check or a probe if one is due. `newest` is the last segment that was stored.
    pub(crate) fn start(&mut self, newest: Option<SegmentName>, is_urgent: bool) {
        let started = Instant::now();
        let is_due = started >= self.check_at || is_urgent && self.failure.is_none();
        let is_probe_due = started >= self.probe_at && self.failure.is_none();
        if self.running.is_some() || !(is_due || is_probe_due) {
            return;
        }
        let mut checker = self.checker.clone();
        let thread = std::thread::spawn(move || {
            let started = std::time::Instant::now();
            let is_unchanged = !is_due && matches!(checker.probe(), Ok(true));
            let runs = (!is_unchanged).then(|| checker.check(newest)).transpose();
            (checker, runs, started.elapsed())
        });
        self.running = Some(RunningCheck { thread, started, newest, stored_since: Vec::new() });
    }

    /// Takes the result of a check that has ended, without waiting.
    pub(crate) fn finish(&mut self) -> Option<Verdict> {
        let RunningCheck { thread, newest, stored_since, .. } =
            self.running.take_if(|item| item.thread.is_finished())?;
        let (checker, runs, elapsed) = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let now = Instant::now();
        (self.checker, self.probe_at) = (checker, now + PROBE_INTERVAL);
        self.runs = match runs {
            Ok(runs) => runs?,
            Err(error) => {
                (self.failure, self.check_at) = (Some(error.to_string()), now + PROBE_INTERVAL);
                return None;
            }
        };
        (self.failure, self.checked_ms) = (None, now_ms());
        let least = if self.checker.is_in_bucket() { PAUSE_MIN_IN_BUCKET } else { PAUSE_MIN };
        self.check_at = now + pause_after(elapsed, self.checker.listed).max(least);
        let verdict =
            newest.map(|segment| Verdict { segment, is_restorable: can_restore(&self.runs, segment) });
        for name in stored_since {
            extend_matching_run(&mut self.runs, name);
        }
        verdict
    }

    /// Returns the last moment that is known to be restorable.
    pub(crate) fn restorable_ms(&self) -> Option<u64> {
        self.runs.iter().filter_map(Run::window).map(|(_, to_ms)| to_ms).max()
    }

    /// Returns the report for the servers. It has no window while the files cannot be checked.
    pub(crate) fn report(&self) -> BackupCheck {
        let is_stuck = self.running.as_ref().is_some_and(|running| running.started.elapsed() > OVERDUE_AFTER);
        let failure = self.failure.as_deref().or(is_stuck.then_some("the location does not answer"));
        BackupCheck {
            checked_ms: self.checked_ms,
            window: restore_window(&self.runs).filter(|_| failure.is_none()),
            problem: failure.map(|reason| format!("its files cannot be checked: {reason}")),
            lost_ms: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::ClusterId;
    use dkc_cluster::feed::Marker;

    use super::*;

    #[test]
    fn a_large_or_slow_location_is_checked_less_often() {
        let pause_s =
            |elapsed_ms, segments| pause_after(Duration::from_millis(elapsed_ms), segments).as_secs();
        assert_eq!([pause_s(1, 10), pause_s(1, 120_000), pause_s(3_000, 10)], [5, 600, 150]);
        assert_eq!(pause_s(u64::MAX, usize::MAX), 3_600);
    }

    #[test]
    fn a_run_of_backup_segments_is_extended_only_by_the_next_segment_of_its_chain() {
        let name = |chain, from_ms, to_ms, is_idle| SegmentName { chain, from_ms, to_ms, is_idle };
        let mut runs = [Run {
            segments: vec![name(1, 1, 3, true)],
            cluster_id: ClusterId(uuid::Uuid::nil()),
            end: Marker { time_ms: 3, position: Default::default() },
            bases: Vec::new(),
        }];
        let (outdated, longer, next) = (name(1, 1, 2, true), name(1, 1, 4, true), name(1, 4, 5, false));
        for stored in [outdated, longer, next, next, name(2, 5, 6, false), name(1, 6, 7, false)] {
            extend_matching_run(&mut runs, stored);
        }
        assert_eq!((&runs[0].segments[..], runs[0].end.time_ms), (&[longer, next][..], 5));
    }
}
