//! Waits until a backup node has done each of its jobs once.
//!
//! A backup or a test may take hours, so the limit applies only while neither is running.

use std::time::Duration;

use dkc_cluster::backup_node::{Job, Report};
use dkc_inventory::backup_node::BackupNode;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_platform::retry::Retry;

use crate::commands::backup::node as backup_node;
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::hosts::fleet::{ControlClient, HostError};
use crate::hosts::observe::home_of;

const IDLE_LIMIT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn connect(
    session: &Session,
    inventory: &Inventory,
    node: &NodeName,
) -> Result<ControlClient, HostError> {
    let (host, dir) = home_of(&session.fleet, inventory, node).await?;
    host.control(&dir).await
}

pub(super) async fn read_report(
    session: &Session,
    inventory: &Inventory,
    node: &NodeName,
) -> Result<Option<Report>, HostError> {
    backup_node::report(&mut connect(session, inventory, node).await?).await
}

/// Returns the jobs that must succeed, each with its name and the option that avoids its failure.
fn jobs(report: &Report) -> Vec<(&'static str, &'static str, &Job)> {
    let Some(settings) = &report.settings else { return Vec::new() };
    let all = [
        ("backup", "--to PLACE", Some(&report.backup)),
        ("continuous backup", "--no-continuous", settings.is_continuous.then_some(&report.continuous)),
        ("backup test", "--test-every off", settings.test_every_s.and(Some(&report.test))),
        ("webhook", "--webhook URL", report.webhook.as_ref()),
        ("heartbeat", "--heartbeat URL", report.heartbeat.as_ref()),
    ];
    all.into_iter().filter_map(|(name, option, job)| Some((name, option, job?))).collect()
}

/// Returns the name and the option of the first job that has failed, and the cause.
pub(super) fn failure(report: &Report) -> Option<(&'static str, &'static str, &str)> {
    let of_service = report.service_error.as_deref().map(|cause| ("service", "--on HOST", cause));
    of_service.or_else(|| {
        jobs(report).into_iter().find_map(|(name, option, job)| Some((name, option, job.error.as_deref()?)))
    })
}

/// Returns the jobs that have not succeeded yet with the node's wanted settings.
fn pending(report: &Report, record: &BackupNode) -> Vec<&'static str> {
    if report.settings.as_ref() != Some(&record.settings) {
        return vec!["service"];
    }
    jobs(report)
        .into_iter()
        .filter(|(.., job)| job.succeeded_at_ms.is_none())
        .map(|(name, ..)| name)
        .collect()
}

/// Waits for all jobs, and leaves the node's last answer in `report`.
pub(super) async fn wait(
    session: &Session,
    inventory: &Inventory,
    record: &BackupNode,
    report: &mut Report,
) -> Result<(), CommandError> {
    let (progress, label) = (session.ui.progress(session.settings.output), "backup node");
    progress.begin(label, 1);
    let on_wait = |job: &str| progress.advance(label, 0, &format!("waiting for the {job}"));
    let result = session.interrupt.until_ctrl_c(poll(session, inventory, record, report, &on_wait)).await;
    let is_proved = matches!(result, Ok(Ok(())));
    progress.end(label, if is_proved { "works" } else { "not proved" }, is_proved);
    result.unwrap_or_else(|_| {
        Err(CommandError::new(&codes::INTERRUPTED, "the wait for the backup node was interrupted")
            .now("the node is installed, and keeps working")
            .next(format!("backup enable -n {}     (waits again)", record.cluster)))
    })
}

async fn poll(
    session: &Session,
    inventory: &Inventory,
    record: &BackupNode,
    report: &mut Report,
    on_wait: &(dyn Fn(&str) + Sync),
) -> Result<(), CommandError> {
    let (cluster, id, node) = (&record.cluster, record.id, record.node());
    let advice = format!("fix the cause, then: backup enable -n {cluster}\nlogs --id {id}");
    let error = |message: String| {
        CommandError::new(&codes::BACKUP_NODE, message).now("the node is installed, and keeps trying")
    };
    let mut retry = Retry::within(IDLE_LIMIT, POLL_INTERVAL);
    loop {
        let silence = match read_report(session, inventory, &node).await {
            Ok(answer) => {
                *report = answer.unwrap_or_default();
                None
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some((job, option, cause)) = failure(report) {
            return Err(error(format!("the {job} has failed on the backup node of {cluster}"))
                .cause(cause)
                .next(format!("{advice}\nor: backup enable -n {cluster} {option}")));
        }
        let Some(job) = pending(report, record).first().copied() else { return Ok(()) };
        on_wait(job);
        if silence.is_none() && report.backup.running_since_ms.or(report.test.running_since_ms).is_some() {
            retry = Retry::within(IDLE_LIMIT, POLL_INTERVAL);
        }
        if !retry.pause().await {
            let message = format!("the backup node of {cluster} reports no result of its {job}");
            return Err(error(message).causes(silence).next(advice));
        }
    }
}
