//! Carries out a new plan, or resumes one from its journal, while holding the inventory's lock. This is the
//! third stage of an operation.

use std::collections::BTreeSet;

use dkc_inventory::model::Inventory;
use dkc_inventory::plan::Plan;

use super::confirm::{confirm, show_dry};
use super::journal::{Journal, JournalContent};
use super::observe::ring_version_now;
use super::record::InventoryChanges;
use super::report::{journal_error, judge};
use super::steps::{Execution, Report};
use crate::error::changes::{self, Change};
use crate::error::{CommandError, Exit, codes};
use crate::session::Session;

/// Shows the plan, asks for confirmation, runs the steps and records the result in the inventory. A dry run
/// only shows the plan.
pub async fn carry_out(
    session: &mut Session,
    plan: Plan,
    record: InventoryChanges,
) -> Result<(), CommandError> {
    let is_change = !plan.is_empty() || !plan.leaves.is_empty();
    session.ui.note_change(is_change);
    if session.settings.dry_run {
        show_dry(session, &plan);
        let is_pending = session.settings.exit_code && is_change;
        return if is_pending { Err(CommandError::silent(Exit::Pending)) } else { Ok(()) };
    }
    if session.shows_plans {
        session.ui.say(session.plan_text(&plan).trim_end());
    }
    if !plan.is_empty() {
        confirm(session, &plan)?;
    }
    let locked = session.lock()?;
    let inventory = locked.load()?;
    // Query the ring again, because it may have changed while the operator was confirming.
    let ring_version = ring_version_now(session, &inventory, &plan).await;
    plan.check_fresh(inventory.generation, ring_version).map_err(super::refused(&plan.command))?;
    let inventory = record.begin(&locked, &plan, inventory)?;
    if !plan.is_empty() {
        let journal = Journal::create(&session.store.journal_dir(), &plan).map_err(journal_error)?;
        let report = execute(session, &inventory, &plan, journal, BTreeSet::new()).await;
        if !session.shows_plans && !report.is_complete(&plan) {
            session.ui.say(session.plan_text(&plan).trim_end());
        }
        judge(&plan, &report)?;
    }
    record.end(&locked, &inventory)
}

/// Resumes an operation from its journal, with the steps as originally planned. Completed steps are skipped,
/// except where [`Plan::still_done`] requires a repetition.
pub async fn resume(session: &mut Session, operation: &str) -> Result<(), CommandError> {
    if JournalContent::is_past_promotion(&session.store.journal_dir(), operation) {
        let what = format!("resume {operation}: other operations have followed this promotion");
        return Err(CommandError::new(&codes::STALE_RING, what)
            .now("nothing changed")
            .next("standby status"));
    }
    let (journal, recorded) =
        Journal::reopen(&session.store.journal_dir(), operation).map_err(journal_error)?;
    let done = recorded.plan.still_done(recorded.done);
    let plan = recorded.plan;
    let refused = format!("resume {operation}");
    let left = plan.steps.len() - done.len();
    session.ui.note_change(left > 0 && !recorded.is_complete);
    if left == 0 || recorded.is_complete {
        session.ui.say(&format!("{operation} ({}): nothing left to do", plan.command));
        // If the generation has advanced, this operation or a later one has already recorded its result.
        let is_recorded = plan.check_resumable(session.inventory()?.generation).is_err();
        if is_recorded || session.settings.dry_run {
            return Ok(());
        }
    } else {
        plan.check_resumable(session.inventory()?.generation).map_err(super::refused(&refused))?;
        session.ui.say(session.plan_text(&plan).trim_end());
        session.ui.say(&format!("{} of {} steps done, {left} left", done.len(), plan.steps.len()));
        if session.settings.dry_run {
            return Ok(());
        }
        confirm(session, &plan)?;
    }
    let locked = session.lock()?;
    let inventory = locked.load()?;
    plan.check_resumable(inventory.generation)
        .and_then(|()| plan.check_content(&inventory))
        .map_err(super::refused(&refused))?;
    let report = execute(session, &inventory, &plan, journal, done).await;
    judge(&plan, &report)?;
    InventoryChanges::of_plan(&plan).end(&locked, &inventory)
}

async fn execute(
    session: &Session,
    inventory: &Inventory,
    plan: &Plan,
    journal: Journal,
    done: BTreeSet<u32>,
) -> Report {
    let progress = session.ui.progress(session.settings.output);
    let authority_dir = session.store.authority_dir();
    let execution = Execution {
        plan,
        inventory,
        world: &session.world,
        progress: progress.as_ref(),
        interrupt: &session.interrupt,
        authority_dir: &authority_dir,
    };
    changes::note(Change::Steps);
    let report = execution.run(journal, done).await;
    if report.is_complete(plan) {
        let mut warnings = Vec::from_iter(execution.remove_temporary_key());
        warnings.extend(execution.revocation_warnings().await);
        // The progress bars must end before anything else is printed.
        drop(progress);
        warnings.iter().for_each(|warning| session.ui.warn(warning));
    }
    report
}
