//! Reports the failures of an operation as a single error. This is the last stage of an operation.

use std::collections::BTreeSet;

use dkc_base::ids::HostAddress;
use dkc_base::ordering::Gather;
use dkc_cluster::control::Cause;
use dkc_inventory::planning::{ClusterAction, Plan, PlanRefusals, layout};

use super::journal::JournalError;
use super::steps::{Failure, Report, StepError};
use crate::errors::{CommandError, Exit, codes, remedy};
use crate::hosts::fleet::HostError;

/// Returns `Ok` if all steps completed. Otherwise, returns an error with the failures, each host's progress
/// and the command that continues the operation.
pub(crate) fn to_result(plan: &Plan, report: &Report, is_resumable: bool) -> Result<(), CommandError> {
    if report.is_complete(plan) {
        return Ok(());
    }
    let (done, all) = (report.done.len(), plan.steps.len());
    // A move that the servers have refused or aborted needs a new plan, and so do the changed keys of a
    // restore.
    let moving = layout::move_of(plan);
    let has_ended = report.failures.iter().any(|Failure { step, error, .. }| {
        matches!(error, StepError::Illegal(_))
            && (moving.is_some() || matches!(step.action.on_cluster(), Some(ClusterAction::RestoreLive(_))))
    });
    let again =
        if is_resumable && !has_ended { format!("resume {}", plan.operation) } else { plan.command.clone() };
    let after_a_fix = || remedy::run(&again, format!("fix the cause, then: {again}"));
    let error = match report.failures.as_slice() {
        [Failure { error: StepError::Unsafe(refusals), .. }] => {
            let error = no_longer_safe(&plan.command)(refusals.clone()).now(progress_summary(plan, report));
            return Err(if done > 0 { error.also(after_a_fix()).exit(Exit::PartlyApplied) } else { error });
        }
        [] => CommandError::new(&codes::INTERRUPTED, format!("{}: interrupted", plan.command)),
        [one] => {
            let (number, host) = (one.step.number, &one.step.host);
            let message = format!("{}: step {number} of {all} failed on {host}", plan.command);
            let code = match one.error {
                StepError::Server { cause: Cause::SnapshotInUse, .. } => &codes::BACKUP_RUNS,
                _ => &codes::STEP_FAILED,
            };
            add_failure(CommandError::new(code, message), &one.error, "")
        }
        several => several.iter().fold(
            CommandError::new(
                &codes::STEP_FAILED,
                format!("{}: {} steps failed", plan.command, several.len()),
            ),
            |error, failure| {
                let place = format!("{}, step {} of {all}: ", failure.step.host, failure.step.number);
                add_failure(error, &failure.error, &place)
            },
        ),
    };
    let error = if done > 0 { error.exit(Exit::PartlyApplied) } else { error.exit(exit_of(report)) };
    let resume = if is_promotion(plan) {
        format!("standby status; to try again: {}", plan.command).into()
    } else if report.failures.is_empty() {
        again.into()
    } else {
        after_a_fix()
    };
    let rollback = plan.steps.iter().find_map(|step| {
        match (step.action.on_cluster(), report.done.contains(&step.number)) {
            (Some(ClusterAction::BeginOperation { cluster, .. }), true) => {
                Some(format!("or roll back: ring abortmerge -n {cluster}"))
            }
            _ => None,
        }
    });
    let abort = moving.filter(|_| !has_ended).map(|(cluster, moved)| {
        format!("or, because the servers continue a move: {}", moved.command_with(&cluster, "--abort"))
    });
    Err(error.now(progress_summary(plan, report)).next(resume).also(rollback.or(abort).unwrap_or_default()))
}

/// Returns a function that converts the refusal of a confirmed plan into an error, prefixed with `verb`.
pub(crate) fn no_longer_safe(verb: &str) -> impl Fn(PlanRefusals) -> CommandError + '_ {
    move |refusals| super::refused(verb)(refusals).cause("the cluster has changed since the plan was shown")
}

/// A failed promotion may have advanced the pair's generation itself, so it is planned again.
fn is_promotion(plan: &Plan) -> bool {
    plan.steps.iter().any(|step| matches!(step.action.on_cluster(), Some(ClusterAction::Promote { .. })))
}

fn add_failure(error: CommandError, step: &StepError, place: &str) -> CommandError {
    let error = error.cause(format!("{place}{step}"));
    match step {
        StepError::NotReady { log_tail, log_place, .. } => {
            let lines: String = log_tail.iter().map(|line| format!("\n  {line}")).collect();
            error.cause(format!("last log lines ({log_place}):{lines}"))
        }
        _ => error,
    }
}

/// Returns the exit status for an operation that completed no step.
fn exit_of(report: &Report) -> Exit {
    match report.failures.first().map(|failure| &failure.error) {
        None | Some(StepError::Interrupted) => Exit::Interrupted,
        Some(StepError::Fleet(HostError::Changed { .. })) => Exit::Busy,
        Some(StepError::Fleet(HostError::Silent { .. })) => Exit::Unreachable,
        Some(StepError::Held(_)) => Exit::Busy,
        Some(StepError::NotOwned { .. } | StepError::Illegal(_)) => Exit::Refused,
        Some(_) => Exit::Failed,
    }
}

/// Summarises the progress of each host in one line.
fn progress_summary(plan: &Plan, report: &Report) -> String {
    if report.done.is_empty() {
        return "no steps completed".into();
    }
    let hosts: BTreeSet<&HostAddress> = plan.steps.iter().map(|step| &step.host).gather();
    let parts = hosts.into_iter().map(|host| {
        let (done, all) = report.progress_on(plan, host);
        if done == all { format!("{host}: done") } else { format!("{host}: {done} of {all} steps done") }
    });
    parts.collect::<Vec<_>>().join("; ")
}

pub(crate) fn journal_error(error: JournalError) -> CommandError {
    let code = match &error {
        JournalError::BadName(_) | JournalError::NoPlan { .. } => &codes::UNKNOWN_OPERATION,
        JournalError::File { action: "read", source, .. }
            if source.kind() == std::io::ErrorKind::NotFound =>
        {
            &codes::UNKNOWN_OPERATION
        }
        JournalError::File { .. } => &codes::JOURNAL_UNWRITABLE,
    };
    CommandError::unchanged(code, error.to_string())
}
