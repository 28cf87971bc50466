//! Decides when to back up, audit, prune and test. It does no I/O and reads no clock.

use std::time::Duration;

use dkc_cluster::backup_node::{Job, Report, Settings};
use dkc_platform::retry::backoff;
use serde::{Deserialize, Serialize};

/// An increment keeps the earlier backups of its chain from being pruned, so a chain has these limits.
const CHAIN_SPAN_MAX_MS: u64 = 7 * 86_400_000;
const CHAIN_BACKUPS_MAX: u32 = 24;
const AUDIT_INTERVAL_S: u64 = 3_600;
const RETRY_PAUSE: Duration = Duration::from_secs(5);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(900);
/// A test may read the whole backup before it finds that it cannot run.
const TEST_RETRY_PAUSE_MAX: Duration = Duration::from_secs(6 * 3_600);

/// The jobs that run one at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    Backup,
    Audit,
    Prune,
    Test,
}

pub(crate) enum Outcome {
    /// The task has succeeded, and has made or tested this backup.
    Done(Option<String>),
    /// Another backup was in the way, which is no failure.
    Postponed,
    Failed(String),
    /// The test has run, and the backup has failed it.
    BadBackup(String),
}

/// A full backup and the increments that follow it.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(crate) struct Chain {
    began_ms: u64,
    backups: u32,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
struct Failures {
    count: u32,
    last_ms: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Schedule {
    /// Whether the node has ever made a backup in this place.
    pub has_backup: bool,
    /// It is `None` if no backup can be built on or is worth a test.
    pub chain: Option<Chain>,
    /// When the last successful backup began, or `None` if the next one is due at once.
    backup_began_ms: Option<u64>,
    is_pruned: bool,
    /// The report has no field for this job.
    pub audit: Job,
    /// When the last successful audit began, or `None` if the next one is due at once.
    audit_began_ms: Option<u64>,
    /// Whether the last test with a verdict has failed.
    pub has_bad_verdict: bool,
    /// The consecutive failures of each task. A restart may have fixed their cause, so it forgets them.
    #[serde(skip)]
    failures: [Failures; 4],
}

/// Returns when an interval ends. It has ended if it began in the future, because the clock was set back.
fn end_ms(began_ms: Option<u64>, interval_s: u64, now_ms: u64) -> u64 {
    began_ms.filter(|ms| *ms <= now_ms).map_or(0, |ms| ms.saturating_add(interval_s.saturating_mul(1000)))
}

impl Schedule {
    pub(crate) fn job<'a>(&'a mut self, task: Task, report: &'a mut Report) -> &'a mut Job {
        match task {
            Task::Backup => &mut report.backup,
            Task::Audit => &mut self.audit,
            Task::Prune => &mut report.prune,
            Task::Test => &mut report.test,
        }
    }

    pub(crate) fn audit_at_once(&mut self) {
        self.audit_began_ms = None;
    }

    pub(crate) fn make_full_backup_at_once(&mut self) {
        (self.chain, self.backup_began_ms) = (None, None);
    }

    /// Returns the task that has been due longest, so that none of them starves another.
    pub(crate) fn next(&self, settings: &Settings, report: &Report, now_ms: u64) -> Option<Task> {
        let due_ms = |task: Task| match task {
            Task::Backup => Some(end_ms(self.backup_began_ms, settings.every_s, now_ms)),
            Task::Audit => self.has_backup.then(|| end_ms(self.audit_began_ms, AUDIT_INTERVAL_S, now_ms)),
            // While backups fail their tests, the old ones may be the only good ones.
            Task::Prune => (self.has_backup && !self.is_pruned && !self.has_bad_verdict).then_some(0),
            Task::Test => {
                let passed_ms = report.test.succeeded_at_ms.filter(|_| report.test.error.is_none());
                let is_possible = self.chain.is_some() && report.backup.backup.is_some();
                is_possible.then_some(end_ms(passed_ms, settings.test_every_s?, now_ms))
            }
        };
        let tasks = [Task::Backup, Task::Audit, Task::Prune, Task::Test].into_iter();
        let first =
            tasks.filter_map(|task| Some((due_ms(task)?.max(self.retry_ms(task, now_ms)), task))).min();
        first.filter(|(at_ms, _)| *at_ms <= now_ms).map(|(_, task)| task)
    }

    fn retry_ms(&self, task: Task, now_ms: u64) -> u64 {
        let Failures { count, last_ms } = self.failures[task as usize];
        let Some(doublings) = count.checked_sub(1) else { return 0 };
        let max = if task == Task::Test { TEST_RETRY_PAUSE_MAX } else { RETRY_PAUSE_MAX };
        end_ms(Some(last_ms), backoff(RETRY_PAUSE, doublings, max).as_secs(), now_ms)
    }

    /// Returns whether a backup that begins at this time must be a full one.
    pub(crate) fn needs_full(&self, at_ms: u64) -> bool {
        self.chain.is_none_or(|chain| {
            chain.backups >= CHAIN_BACKUPS_MAX || at_ms.abs_diff(chain.began_ms) >= CHAIN_SPAN_MAX_MS
        })
    }

    /// Records the end of an attempt, here and in the report.
    pub(crate) fn record(
        &mut self,
        report: &mut Report,
        task: Task,
        outcome: Outcome,
        began_ms: u64,
        now_ms: u64,
    ) {
        let count = self.failures[task as usize].count.saturating_add(1);
        self.failures[task as usize] = Failures { count, last_ms: now_ms };
        let job = self.job(task, report);
        job.running_since_ms = None;
        match outcome {
            Outcome::Done(backup) => {
                *job = Job { succeeded_at_ms: Some(now_ms), backup, ..Job::default() };
                self.note_success(task, began_ms);
            }
            Outcome::Postponed => {}
            Outcome::Failed(error) => job.error = Some(error),
            Outcome::BadBackup(error) => {
                job.error = Some(error);
                self.chain = None;
                // If the replacement fails its test too, further ones at once would only fill the place.
                if !std::mem::replace(&mut self.has_bad_verdict, true) {
                    self.backup_began_ms = None;
                }
            }
        }
    }

    fn note_success(&mut self, task: Task, began_ms: u64) {
        self.failures[task as usize] = Failures::default();
        match task {
            Task::Backup => {
                let chain = self.chain.filter(|_| !self.needs_full(began_ms));
                let chain = chain.unwrap_or(Chain { began_ms, backups: 0 });
                self.chain = Some(Chain { backups: chain.backups + 1, ..chain });
                (self.has_backup, self.backup_began_ms) = (true, Some(began_ms));
                (self.is_pruned, self.audit_began_ms) = (false, None);
            }
            Task::Audit => self.audit_began_ms = Some(began_ms),
            Task::Prune => self.is_pruned = true,
            Task::Test => self.has_bad_verdict = false,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const DAY_S: u64 = 86_400;

    pub(crate) fn settings() -> Settings {
        Settings {
            to: "/b".into(),
            encrypt_to: Vec::new(),
            every_s: DAY_S,
            keep_daily: 7,
            keep_weekly: 4,
            is_continuous: true,
            test_every_s: Some(7 * DAY_S),
        }
    }

    #[derive(Default)]
    struct Model(Schedule, Report);

    impl Model {
        /// Runs all tasks that are due at this time, and returns their names, except for audits.
        fn run(&mut self, now_s: u64, outcome: fn(Task) -> Outcome) -> String {
            let (now_ms, mut names) = (now_s * 1000, Vec::new());
            while let Some(task) = self.0.next(&settings(), &self.1, now_ms) {
                let is_full = task == Task::Backup && self.0.needs_full(now_ms);
                if task != Task::Audit {
                    names.push(if is_full { "Full".to_owned() } else { format!("{task:?}") });
                }
                assert!(names.len() < 10, "{names:?}");
                self.0.record(&mut self.1, task, outcome(task), now_ms, now_ms);
            }
            names.join(" ")
        }
    }

    fn done(_: Task) -> Outcome {
        Outcome::Done(Some("b".into()))
    }

    #[test]
    fn backups_follow_the_schedule_and_catch_up_once_after_downtime_or_a_clock_change() {
        let mut model = Model::default();
        assert_eq!(model.run(0, done), "Full Prune Test");
        assert_eq!(model.run(DAY_S - 1, done), "");
        for day in 1..7 {
            assert_eq!(model.run(day * DAY_S, done), "Backup Prune");
        }
        for day in [7, 100, 50] {
            assert_eq!(model.run(day * DAY_S, done), "Full Prune Test");
        }
    }

    #[test]
    fn frequent_backups_have_short_chains() {
        let mut schedule = Schedule::default();
        for count in 0..50 {
            assert_eq!(schedule.needs_full(count), count.is_multiple_of(24));
            schedule.note_success(Task::Backup, count);
        }
    }

    #[test]
    fn a_failed_backup_is_retried_with_growing_pauses_and_a_postponed_one_is_no_error() {
        let mut model = Model::default();
        let fail: fn(Task) -> Outcome = |_| Outcome::Failed("no space".into());
        let times: Vec<u64> = (0..3_100).filter(|now_s| !model.run(*now_s, fail).is_empty()).collect();
        assert_eq!(times, [0, 5, 15, 35, 75, 155, 315, 635, 1_275, 2_175, 3_075]);
        assert_eq!(model.1.backup.error.as_deref(), Some("no space"));
        assert_eq!(model.run(4_000, done), "Full Prune Test");
        assert_eq!(model.run(2 * DAY_S, |_| Outcome::Postponed), "Backup");
        assert_eq!(model.1.backup.error, None);
        assert_eq!(model.run(2 * DAY_S + 5, done), "Backup Prune");
    }

    #[test]
    fn a_failed_test_causes_one_immediate_full_backup_and_suspends_pruning() {
        let mut model = Model::default();
        let bad: fn(Task) -> Outcome =
            |task| if task == Task::Test { Outcome::BadBackup("damaged".into()) } else { done(task) };
        assert_eq!(model.run(0, bad), "Full Prune Test Full");
        assert_eq!(model.run(5, bad), "Test");
        assert_eq!(model.run(DAY_S - 1, bad), "");
        assert_eq!(model.run(DAY_S, done), "Full Test Prune");
        assert_eq!(model.1.test.error, None);
    }
}
