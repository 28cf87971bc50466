//! Defines what the service remembers across restarts. It is one file, in which the slave reads the report.

use dkc_base::ids::ClusterId;
use dkc_cluster::backup_node::{Findings, Job, Report, Secrets, Settings};
use serde::{Deserialize, Serialize};

use super::schedule::Schedule;
use crate::commands::backup::node::watch::Alerts;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct State {
    #[serde(flatten)]
    pub report: Report,
    pub cluster_id: Option<ClusterId>,
    pub schedule: Schedule,
    /// The name of the backup that has begun but not succeeded. The next attempt takes the same name, and so
    /// replaces the unfinished files.
    pub unfinished: Option<String>,
    pub alerts: Alerts,
    pub findings: Findings,
    pub losses: Losses,
}

/// The backup node's record of lost backups.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Losses {
    /// The time up to which an operator has accepted them.
    pub accepted_ms: u64,
    /// The time of the newest loss that an audit has found, and a description of all.
    pub of_audit: Option<(u64, String)>,
    /// When the continuous backup last found that the newest changes could not be restored.
    pub of_follower_ms: u64,
    /// When the node last began a backup to replace a lost one.
    pub replaced_ms: u64,
}

impl Losses {
    pub(crate) fn describe(&self) -> Option<String> {
        let of_audit = self.of_audit.clone().filter(|(found_ms, _)| *found_ms > self.accepted_ms);
        let of_follower = || "its continuous backup has found missing or damaged files".to_owned();
        of_audit.map(|(_, text)| text).or((self.of_follower_ms > self.accepted_ms).then(of_follower))
    }
}

impl State {
    /// Copies the results into the findings, which the slave serves.
    pub(crate) fn publish(&mut self) {
        (self.findings.audit, self.findings.loss) = (self.schedule.audit.clone(), self.losses.describe());
    }

    /// Returns the state with which a service begins, given the files that it has read and their digest.
    pub(crate) fn resumed(
        mut self,
        id: ClusterId,
        settings: &Settings,
        secrets: &Secrets,
        digest: String,
    ) -> State {
        let report = &mut self.report;
        for job in [&mut report.backup, &mut report.continuous, &mut report.prune, &mut report.test] {
            job.running_since_ms = None;
        }
        self.schedule.audit.running_since_ms = None;
        self.alerts.note_restart();
        let is_same_cluster = self.cluster_id == Some(id);
        if is_same_cluster && self.report.inputs_digest.as_ref() == Some(&digest) {
            return self;
        }
        let report = Report {
            settings: Some(settings.clone()),
            inputs_digest: Some(digest),
            webhook: secrets.webhook.as_ref().map(|_| Job::default()),
            heartbeat: secrets.heartbeat.as_ref().map(|_| Job::default()),
            ..Report::default()
        };
        let mut fresh = State { report, cluster_id: Some(id), alerts: self.alerts, ..State::default() };
        // The webhook may be another one.
        fresh.alerts.announce_again();
        if let Some(old) = self.report.settings.filter(|old| is_same_cluster && old.to == settings.to) {
            (fresh.unfinished, fresh.losses) = (self.unfinished, self.losses);
            fresh.schedule.has_backup = self.schedule.has_backup;
            fresh.schedule.has_bad_verdict = self.schedule.has_bad_verdict && settings.test_every_s.is_some();
            if old.encrypt_to == settings.encrypt_to {
                fresh.schedule.chain = self.schedule.chain;
                if settings.test_every_s.is_some() {
                    fresh.report.test = self.report.test;
                }
            }
        }
        fresh
    }
}

#[cfg(test)]
mod tests {
    use super::super::schedule::tests::settings;
    use super::super::schedule::{Outcome, Task};
    use super::*;

    #[test]
    fn a_restart_keeps_the_results_and_new_files_keep_only_the_test_of_the_same_place() {
        let resumed = |state: &State, settings: &Settings, digest: &str| {
            let saved: State = serde_json::from_str(&serde_json::to_string(state).unwrap()).unwrap();
            saved.resumed(ClusterId(uuid::Uuid::nil()), settings, &Secrets::default(), digest.into())
        };
        let mut state = resumed(&State::default(), &settings(), "a");
        for task in [Task::Backup, Task::Test] {
            state.schedule.record(&mut state.report, task, Outcome::Done(Some("b".into())), 1, 2);
        }
        state.unfinished = Some("c".into());
        let idle = state.clone();
        state.report.backup.running_since_ms = Some(3);
        assert_eq!(resumed(&state, &settings(), "a"), idle);

        let changed = resumed(&state, &settings(), "b");
        assert_eq!(changed.schedule.next(&settings(), &changed.report, 4), Some(Task::Backup));
        assert_eq!((changed.report.backup, changed.report.test), (Job::default(), idle.report.test));
        assert!(!changed.schedule.needs_full(4) && changed.unfinished.is_some());

        state.schedule.has_bad_verdict = true;
        let encrypted = resumed(&state, &Settings { encrypt_to: vec!["age1".into()], ..settings() }, "d");
        assert!(encrypted.schedule.has_bad_verdict);

        let moved = resumed(&state, &Settings { to: "/other".into(), ..settings() }, "c");
        assert_eq!((moved.schedule, moved.report.test), (Schedule::default(), Job::default()));
    }
}
