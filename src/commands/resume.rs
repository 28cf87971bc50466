//! `resume` continues an interrupted operation from its journal.

use dkc_inventory::planning::{ClusterAction, PastPlan, Plan, layout};

use super::namespace;
use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::operation::JournalContent;
use crate::execution::session::Session;
use crate::words::syntax::{Mark, Syntax};

/// Continue an operation that was interrupted
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  resume\n  resume op-7f3a01bc")]
#[command(add = Syntax::new().verbs("continue retry").mark(Mark::AllClusters).mark(Mark::ClusterBeforeText))]
pub struct Args {
    /// The operation (default: the last unfinished one)
    #[arg(value_name = "OPERATION")]
    pub operation: Option<String>,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let past = operation::past(&session.store.journal_dir());
    let operation = match args.operation {
        Some(operation) => operation,
        None => last_unfinished(session).or_else(|error| unrecorded_move(session, &past).ok_or(error))?,
    };
    let resumed = past.iter().find(|past| past.plan.operation == operation);
    let Some((PastPlan { plan, done, .. }, (cluster, moved))) =
        resumed.zip(resumed.and_then(|it| layout::move_of(&it.plan)))
    else {
        operation::resume(session, &operation).await?;
        return match resumed.filter(|it| it.done.len() < it.plan.steps.len()) {
            Some(it) => Box::pin(super::standby::finish_promotion(session, &it.plan)).await,
            None => Ok(()),
        };
    };
    let has_steps = done.len() < plan.steps.len();
    // An edit of the inventory, such as a higher quota, makes the plan stale. The servers continue the move
    // anyway, so `rejoin` follows their record instead of the plan.
    let is_stale = plan.check_resumable(session.inventory()?.generation).is_err()
        || operation::is_outdated(&session.store.journal_dir(), &operation);
    if has_steps && is_stale && waits_for_move(plan) {
        return Box::pin(namespace::rejoin(session, &cluster, &moved)).await;
    }
    operation::resume(session, &operation).await?;
    Box::pin(namespace::finish(session, &cluster, &moved, has_steps)).await
}

fn waits_for_move(plan: &Plan) -> bool {
    let last = plan.steps.last().and_then(|step| step.action.on_cluster());
    matches!(last, Some(ClusterAction::WaitMove(_)))
}

/// Returns the newest move of a namespace, unless it was aborted or its renaming has begun. A completed
/// plan counts only until the next operation, because another operator may have moved the namespace back.
fn unrecorded_move(session: &Session, past: &[PastPlan]) -> Option<String> {
    let age = past.iter().position(|it| layout::move_of(&it.plan).is_some())?;
    let (PastPlan { plan, done, .. }, inventory) = (&past[age], session.inventory().ok()?);
    let (cluster, moved) = layout::move_of(plan)?;
    let is_open = waits_for_move(plan)
        && (age == 0 || done.len() < plan.steps.len())
        && !operation::is_outdated(&session.store.journal_dir(), &plan.operation)
        && inventory.clusters.get(&cluster)?.founded
        && !inventory.moved_namespaces(&cluster).contains(&moved);
    is_open.then(|| plan.operation.clone())
}

/// Prefers an operation that is partly applied. An operation without a completed step should normally be
/// planned again. Backups and restores are the exception, because one step does all of their work.
fn last_unfinished(session: &Session) -> Result<String, CommandError> {
    let (dir, now) = (session.store.journal_dir(), session.inventory()?.generation);
    if let Some(operation) = JournalContent::last_open(&dir, now) {
        return Ok(operation);
    }
    let error = CommandError::unchanged(&codes::UNKNOWN_OPERATION, "no unfinished operation");
    let Some(plan) = JournalContent::newest_if_unfinished(&dir, now) else { return Err(error) };
    match plan.steps.first().and_then(|step| step.action.on_cluster()) {
        Some(ClusterAction::BackUp { .. } | ClusterAction::Restore(_) | ClusterAction::RestoreLive(_)) => {
            Ok(plan.operation.clone())
        }
        _ => Err(error
            .cause(format!("the last operation ({}) completed no step", plan.command))
            .next(format!("resume {}", plan.operation))),
    }
}
