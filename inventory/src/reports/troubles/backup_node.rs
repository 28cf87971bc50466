//! Reports the jobs of a backup node that fail or are overdue.

use dkc_base::ids::{ClusterName, SlaveId};
use dkc_cluster::backup_node::{Findings, Report};

use super::{DiagnosisContext, Kind, Problem, Severity};
use crate::wanted::model::NodeName;
use crate::wording::duration::duration;

/// A backup may be late by one interval, but at least by this time, because it waits for a running test.
const GRACE_MIN_S: u64 = 6 * 3_600;

/// Returns the problems of the slave `id`, if it is a backup node that was asked for its report.
pub(super) fn backup_node(context: &DiagnosisContext<'_>, id: SlaveId) -> Vec<Problem> {
    let details = context.details;
    match details.backup_reports.get(&id) {
        None => Vec::new(),
        Some(None) => {
            let what = "the state of its backups is unknown, because it has not sent its report";
            let problem = Problem::new(Kind::Unknown, Severity::Notice, format!("slave {id}"), what);
            vec![problem.advise(format!("logs --id {id}"))]
        }
        Some(Some(report)) => {
            let figures = details.figures.get(&NodeName::Slave(context.cluster.clone(), id));
            let findings = figures.and_then(|figures| figures.backup_findings.as_deref());
            problems_of_backup_node(context.cluster, id, report, findings, details.now_ms)
        }
    }
}

/// Returns the problems in the report and the findings of the backup node `id`.
pub fn problems_of_backup_node(
    cluster: &ClusterName,
    id: SlaveId,
    report: &Report,
    findings: Option<&Findings>,
    now_ms: u64,
) -> Vec<Problem> {
    let problem = |kind, what: String, advice: String| {
        Problem::new(kind, Severity::Notice, format!("slave {id}"), what).advise(advice)
    };
    let logs = || format!("logs --id {id}");
    if let Some(error) = &report.service_error {
        return vec![problem(
            Kind::BackupService,
            format!("its backup service does not run: {error}"),
            logs(),
        )];
    }
    let set = |option: &str| format!("if the address is wrong: backup enable -n {cluster} {option} URL");
    let jobs = [
        (Some(&report.backup), Kind::BackupFailed, "its last backup failed", logs()),
        (Some(&report.continuous), Kind::BackupStopped, "its continuous backup has stopped", logs()),
        (Some(&report.test), Kind::BackupTestFailed, "its last backup test failed", logs()),
        (Some(&report.prune), Kind::BackupPruneFailed, "cannot delete old backups", logs()),
        (findings.map(|it| &it.audit), Kind::BackupAuditFailed, "cannot check the stored backups", logs()),
        (report.webhook.as_ref(), Kind::Webhook, "cannot post to the webhook", set("--webhook")),
        (report.heartbeat.as_ref(), Kind::Heartbeat, "cannot send the heartbeat", set("--heartbeat")),
    ];
    let failed = jobs.into_iter().filter_map(|(job, kind, what, advice)| {
        Some(problem(kind, format!("{what}: {}", job?.error.as_ref()?), advice))
    });
    let overdue = overdue_age_s(report, now_ms).map(|age_s| {
        let what = format!("its backup is overdue: none has finished for {}", duration(age_s));
        problem(Kind::BackupFailed, what, logs())
    });
    let lost = findings.and_then(|findings| findings.loss.as_ref()).map(|loss| {
        let advice =
            format!("see what is left: backup list; then accept the loss: backup enable -n {cluster}");
        problem(Kind::BackupLost, format!("has lost stored backups: {loss}"), advice)
    });
    lost.into_iter().chain(overdue).chain(failed).collect()
}

/// Returns the time without a backup, if it is too long and no error explains it.
fn overdue_age_s(report: &Report, now_ms: u64) -> Option<u64> {
    let (every_s, job) = (report.settings.as_ref()?.every_s, &report.backup);
    let age_s = now_ms.saturating_sub(job.succeeded_at_ms.or(job.running_since_ms)?) / 1000;
    (job.error.is_none() && age_s > every_s.saturating_add(every_s.max(GRACE_MIN_S))).then_some(age_s)
}

#[cfg(test)]
mod tests {
    use dkc_cluster::backup_node::Settings;

    use super::*;

    #[test]
    fn a_backup_node_reports_an_overdue_backup_a_failed_job_or_a_dead_service() {
        let found = |report: &Report, hours: u64| -> Vec<String> {
            let all =
                problems_of_backup_node(&"c0".parse().unwrap(), SlaveId(2), report, None, hours * 3_600_000);
            all.into_iter().map(|problem| problem.what).collect()
        };
        let settings = Settings {
            to: "/b".into(),
            encrypt_to: Vec::new(),
            every_s: 86_400,
            keep_daily: 7,
            keep_weekly: 4,
            is_continuous: true,
            test_every_s: None,
        };
        let mut report = Report { settings: Some(settings), ..Report::default() };
        report.backup.succeeded_at_ms = Some(0);
        assert!(found(&report, 48).is_empty());
        assert!(found(&report, 49)[0].starts_with("its backup is overdue: "));
        report.backup.error = Some("no space".into());
        assert_eq!(found(&report, 49), ["its last backup failed: no space"]);
        report.service_error = Some("killed".into());
        assert_eq!(found(&report, 49), ["its backup service does not run: killed"]);
    }
}
