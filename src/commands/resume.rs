//! `resume` continues an interrupted operation from its journal.

use dkc_inventory::plan::{AddedAction, ClusterAction, PastPlan, layout};

use super::namespace;
use crate::error::{CommandError, codes};
use crate::operation;
use crate::operation::JournalContent;
use crate::session::Session;
use crate::syntax::{Mark, Syntax};

/// Continue an operation that was interrupted
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  resume\n  resume op-7f3a01bc")]
#[command(add = Syntax::new().verbs("continue retry").mark(Mark::AllClusters).mark(Mark::ClusterBeforeText))]
pub struct Args {
    /// The operation (default: the last unfinished one)
    #[arg(value_name = "OPERATION")]
    pub operation: Option<String>,
}

pub async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let past = operation::past(&session.store.journal_dir());
    let operation = match args.operation {
        Some(operation) => operation,
        None => last_unfinished(session).or_else(|error| unrecorded_move(session, &past).ok_or(error))?,
    };
    operation::resume(session, &operation).await?;
    let Some(resumed) = past.iter().find(|past| past.plan.operation == operation) else { return Ok(()) };
    let Some((cluster, moved)) = layout::move_of(&resumed.plan) else { return Ok(()) };
    let had_steps = resumed.done.len() < resumed.plan.steps.len();
    Box::pin(namespace::finish(session, &cluster, &moved, had_steps)).await
}

/// Returns the newest operation if it has moved a namespace, and the renaming has not begun.
fn unrecorded_move(session: &Session, past: &[PastPlan]) -> Option<String> {
    let plan = &past.first()?.plan;
    let (cluster, moved) = layout::move_of(plan)?;
    let is_move = matches!(plan.steps.last()?.action.on_cluster()?.added()?, AddedAction::WaitMove(_));
    let is_recorded = session.inventory().ok()?.moved_namespaces(&cluster).contains(&moved);
    (is_move && !is_recorded).then(|| plan.operation.clone())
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
