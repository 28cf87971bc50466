//! Carries out a new plan, or resumes one from its journal, while holding the plan's claims. This is the
//! third stage of an operation.

use std::collections::BTreeSet;
use std::time::Duration;

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Gather;
use dkc_inventory::model::Inventory;
use dkc_inventory::observed::ObservedState;
use dkc_inventory::planning::{Danger, Plan};
use dkc_platform::retry::Retry;

use super::claims::{claims_of, steps_before_release};
use super::confirm::{confirm, show_dry_run};
use super::host_facts;
use super::host_record::backups::{RecordHosts, note_backups};
use super::journal::{self, Journal};
use super::observe::ring_version_now;
use super::record::InventoryChanges;
use super::report::{journal_error, no_longer_safe, to_result};
use super::roles::{changes_roles, outdated_error, pair_generation};
use super::steps::{Execution, Guard, Report, check_server_names};
use crate::errors::changes::{self, Change};
use crate::errors::{CommandError, Exit, codes};
use crate::execution::preflight;
use crate::execution::session::Session;
use crate::hosts::observe::{DOWN_TIMEOUT, Scope};
use crate::local::store::{Claim, HeldClaims, InventoryGuard};
use crate::ui::HostNames;

/// How long an operation waits for the inventory's lock. Other shells hold it only for one edit.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(5);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Shows the plan, asks for confirmation, runs the steps and records the result in the inventory. A dry run
/// only shows the plan.
pub(crate) async fn carry_out(
    session: &mut Session,
    plan: Plan,
    record: InventoryChanges,
) -> Result<(), CommandError> {
    carry_out_with(session, plan, record, None).await
}

/// Judges a cluster that was observed again after the question, with facts that the plan does not contain.
pub(crate) type LossCheck<'a> = &'a (dyn Fn(&Inventory, &ObservedState) -> Result<(), CommandError> + Sync);

/// Like [`carry_out`]. If the operator was asked, the cluster must then pass `loss_check`.
pub(crate) async fn carry_out_with(
    session: &mut Session,
    plan: Plan,
    record: InventoryChanges,
    loss_check: Option<(&ClusterName, LossCheck<'_>)>,
) -> Result<(), CommandError> {
    let Some(approved) = approve(session, plan, record).await? else { return Ok(()) };
    let plan = &approved.plan;
    let has_flag =
        if plan.confirm.is_some() { session.settings.confirm.is_some() } else { session.settings.yes };
    if let Some((cluster, check)) = loss_check.filter(|_| !has_flag) {
        let (inventory, observed) = super::observe_cluster(session, &plan.command, cluster).await?;
        check(&inventory, &observed)?;
    }
    let revoked = check_revocations(plan);
    carry_out_approved(session, approved).await.and(revoked)
}

/// A plan that the operator has confirmed, with the state before the question.
pub(crate) struct ApprovedPlan {
    plan: Plan,
    record: InventoryChanges,
    before: Inventory,
    generation: u64,
}

/// Shows the plan and asks for confirmation. Returns `None` in a dry run.
pub(crate) async fn approve(
    session: &mut Session,
    mut plan: Plan,
    record: InventoryChanges,
) -> Result<Option<ApprovedPlan>, CommandError> {
    let edited = record.first.as_ref().map(|edited| &edited.inventory);
    check_server_names(session, &plan, edited).await?;
    Box::pin(preflight::check_plan(session, &mut plan, edited)).await?;
    let is_change = !plan.is_empty() || !plan.leaves.is_empty();
    session.ui.note_change(is_change);
    let before = session.inventory()?;
    let planned = record.first.as_ref().map_or(&before, |edited| &edited.inventory);
    if session.settings.dry_run {
        show_dry_run(session, planned, &plan);
        let is_pending = session.settings.exit_code && is_change;
        return if is_pending { Err(CommandError::silent(Exit::Pending)) } else { Ok(None) };
    }
    let generation = pair_generation(session, &before, &plan).await;
    if session.shows_plans {
        session.ui.say(session.plan_text_for(planned, &plan).trim_end());
    }
    if !plan.is_empty() {
        confirm(session, &plan)?;
    }
    Ok(Some(ApprovedPlan { plan, record, before, generation }))
}

/// Runs the steps and records the result, unless the plan has become stale.
pub(crate) async fn carry_out_approved(
    session: &mut Session,
    approved: ApprovedPlan,
) -> Result<(), CommandError> {
    let ApprovedPlan { plan, record, before, generation } = approved;
    let planned = record.first.as_ref().map_or(&before, |edited| &edited.inventory);
    let none = BTreeSet::new();
    let claims = claims_of(&plan, &before, &none);
    let needs_lock = record.first.is_some() || claims_a_cluster(&claims);
    let mut held = session.store.claim(claims, &session.line)?;
    let guard =
        Guard::check_start(session, planned, &plan, &none).await.map_err(no_longer_safe(&plan.command))?;
    // Query the servers again, because the ring and the roles may have changed while the operator was
    // confirming.
    let ring_version = ring_version_now(session, &before, &plan).await;
    if pair_generation(session, &before, &plan).await > generation {
        return Err(outdated_error(&plan.command, &plan));
    }
    let inventory = {
        let locked = if needs_lock { Some(lock_inventory(session, &held).await?) } else { None };
        let now = session.store.load()?;
        plan.check_fresh(now.generation, ring_version).map_err(super::refused(&plan.command))?;
        match &locked {
            Some(locked) => record.begin(locked, &plan, now)?,
            None => plan.check_content(&now).map(|()| now).map_err(super::refused(&plan.command))?,
        }
    };
    if !plan.is_empty() {
        let dir = session.store.journal_dir();
        if changes_roles(&plan, &none) {
            // Pairing and separating clusters do not advance the pair's generation.
            journal::mark_outdated(&dir, |earlier| changes_roles(&earlier.plan, &earlier.done));
        }
        let journal = Journal::create(&dir, &plan).map_err(journal_error)?;
        journal.note_pair_generation(generation).map_err(journal_error)?;
        let report = execute(session, &inventory, &plan, &guard, journal, none, &mut held).await;
        if !session.shows_plans && !report.is_complete(&plan) {
            session.ui.say(session.plan_text(&plan).trim_end());
        }
        to_result(&plan, &report, is_resumable(session, &plan))?;
        Box::pin(note_backups(session, &inventory, &plan)).await;
    }
    record_result(session, &plan, &record, &inventory, &held).await
}

/// Returns the error with which a completed plan ends if it leaves an old credential valid.
pub(crate) fn check_revocations(plan: &Plan) -> Result<(), CommandError> {
    if plan.open_revocations.is_empty() {
        return Ok(());
    }
    Err(CommandError::new(&codes::STEP_FAILED, "an old credential is not revoked everywhere")
        .now("all steps of the plan are done")
        .next(plan.open_revocations.join("\n")))
}

/// Resumes an operation from its journal, with the steps as originally planned. Completed steps are skipped,
/// except where [`Plan::still_done`] requires a repetition.
pub(crate) async fn resume(session: &mut Session, operation: &str) -> Result<(), CommandError> {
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
        check_roles(session, &plan, &done).await?;
        let plan = check_remaining_steps(session, &plan, &done, &refused).await?;
        session.ui.say(session.plan_text(&plan).trim_end());
        session.ui.say(&format!("{} of {} steps done, {left} left", done.len(), plan.steps.len()));
        if session.settings.dry_run {
            return Ok(());
        }
        confirm(session, &plan)?;
    }
    let claims = claims_of(&plan, &session.inventory()?, &done);
    let needs_lock = claims_a_cluster(&claims);
    let mut held = session.store.claim(claims, &session.line)?;
    check_roles(session, &plan, &done).await?;
    let inventory = {
        let _locked = if needs_lock { Some(lock_inventory(session, &held).await?) } else { None };
        session.store.load()?
    };
    plan.check_resumable(inventory.generation)
        .and_then(|()| plan.check_content(&inventory))
        .map_err(super::refused(&refused))?;
    let guard =
        Guard::check_start(session, &inventory, &plan, &done).await.map_err(no_longer_safe(&refused))?;
    let report = execute(session, &inventory, &plan, &guard, journal, done, &mut held).await;
    to_result(&plan, &report, is_resumable(session, &plan))?;
    if left > 0 {
        Box::pin(note_backups(session, &inventory, &plan)).await;
    }
    if host_facts::changes_nodes(&plan) {
        // The shell that made the plan has taken its facts about the hosts with it.
        let clusters = plan.nodes().iter().map(|node| node.cluster().clone()).gather::<BTreeSet<_>>();
        let nodes = clusters.iter().flat_map(|name| inventory.nodes_of(name));
        let hosts = inventory.hosts_of(nodes.filter(|node| !plan.leaves.contains(node)));
        let scope = Scope { down_limit: Some(DOWN_TIMEOUT), ..Scope::of(hosts, session.timeout()) };
        host_facts::note(
            session,
            &inventory,
            &crate::hosts::observe::observe(&session.fleet, &inventory, &scope).await,
        );
    }
    record_result(session, &plan, &InventoryChanges::of_plan(&plan), &inventory, &held).await?;
    check_revocations(&plan)
}

/// Refuses to resume a plan that would now lose a quorum, because other servers have failed since it was
/// made. Returns the plan with its present impact.
async fn check_remaining_steps(
    session: &mut Session,
    plan: &Plan,
    done: &BTreeSet<u32>,
    verb: &str,
) -> Result<Plan, CommandError> {
    let inventory = session.inventory()?;
    let servers = plan.interrupted_clusters(done).into_iter().flat_map(|name| inventory.servers_of(name));
    let hosts: BTreeSet<_> = servers.filter_map(|server| inventory.host_of(&server)).gather();
    if hosts.is_empty() {
        return Ok(plan.clone());
    }
    let (inventory, observed) = super::observe::observe(session, hosts).await?;
    plan.check_remaining_steps(&inventory, &observed, done).map_err(super::refused(verb))
}

/// Returns whether the plan depends on a cluster's part of the inventory. It must then read the inventory
/// under the lock, because an edit that began before the claim may still be running.
fn claims_a_cluster(claims: &BTreeSet<Claim>) -> bool {
    claims.iter().any(|claim| matches!(claim, Claim::Cluster(_)))
}

/// Returns false if an edit of the inventory has made the plan stale while it ran.
fn is_resumable(session: &Session, plan: &Plan) -> bool {
    !session.store.load().is_ok_and(|now| plan.check_resumable(now.generation).is_err())
}

/// Refuses to resume a change of roles after the pair has moved on. `resume` then no longer offers the plan.
async fn check_roles(session: &Session, plan: &Plan, done: &BTreeSet<u32>) -> Result<(), CommandError> {
    if !changes_roles(plan, done) {
        return Ok(());
    }
    let dir = session.store.journal_dir();
    let now = pair_generation(session, &session.inventory()?, plan).await;
    match journal::pair_generation(&dir, &plan.operation) {
        Some(recorded) if recorded == now => return Ok(()),
        // The generation never falls, so the server that knows it has not answered.
        Some(recorded) if recorded > now => {
            let message = format!("resume {}: no server reports the roles of the pair", plan.operation);
            return Err(CommandError::unchanged(&codes::STALE_RING, message).next("standby status"));
        }
        _ => {}
    }
    if !session.settings.dry_run {
        journal::mark_outdated(&dir, |recorded| recorded.plan.operation == plan.operation);
    }
    Err(outdated_error(&format!("resume {}", plan.operation), plan))
}

/// Takes the inventory's lock for the operation that holds these claims.
async fn lock_inventory(session: &Session, held: &HeldClaims) -> Result<InventoryGuard, CommandError> {
    let mut retry = Retry::within(LOCK_WAIT_MAX, LOCK_POLL_INTERVAL);
    loop {
        match session.lock() {
            Err(error) if error.code == &codes::LOCK_HELD && retry.pause().await => {}
            locked => return locked?.with_claims(held),
        }
    }
}

/// Records the plan's result. It takes the lock only if there is something to record.
async fn record_result(
    session: &Session,
    plan: &Plan,
    record: &InventoryChanges,
    planned: &Inventory,
    held: &HeldClaims,
) -> Result<(), CommandError> {
    let after = record.apply(planned);
    let has_result = after.generation != planned.generation;
    let is_backup =
        || claims_of(plan, planned, &BTreeSet::new()).iter().any(|claim| matches!(claim, Claim::Backup(_)));
    if !has_result && (plan.is_empty() || plan.danger == Danger::Read || is_backup()) {
        return Ok(());
    }
    let outdated = host_facts::confirm(session, plan, &after);
    let confirmed = session.store.sightings().confirmed.clone();
    if has_result {
        record.end(&lock_inventory(session, held).await?, planned, &confirmed)?;
    }
    let after = confirmed.added_to(after);
    for cluster in &outdated {
        host_facts::write_records(session, &after, cluster).await;
        Box::pin(RecordHosts::of(session, &after, cluster).publish(|_| {})).await;
    }
    Ok(())
}

async fn execute(
    session: &Session,
    inventory: &Inventory,
    plan: &Plan,
    guard: &Guard<'_>,
    journal: Journal,
    done: BTreeSet<u32>,
    held: &mut HeldClaims,
) -> Report {
    let names = session.brief_screen().map(|_| HostNames::of(inventory)).unwrap_or_default();
    let progress = names.in_progress(session.ui.progress(session.settings.output));
    let authority_dir = session.store.authority_dir();
    let execution = Execution {
        plan,
        guard,
        inventory,
        fleet: &session.fleet,
        progress: progress.as_ref(),
        interrupt: &session.interrupt,
        authority_dir: &authority_dir,
    };
    let mut completed = journal.watch_completed();
    // A plan that records its result at the end keeps its claims, or the record could undo a later change.
    let awaited = steps_before_release(plan, inventory).filter(|_| plan.target == plan.running);
    let awaited = awaited.map(|steps| &steps - &done);
    let releasing = async {
        if let Some(awaited) = awaited
            && completed.wait_for(|completed| awaited.is_subset(completed)).await.is_ok()
        {
            // After a failure, the claims only last until the end of the plan.
            let _ = held.release_clusters();
        }
        std::future::pending::<Report>().await
    };
    changes::note(Change::Steps);
    let report = tokio::select! {
        biased;
        report = execution.run(journal, done) => report,
        report = releasing => report,
    };
    let mut warnings = Vec::from_iter(report.warnings.iter().cloned());
    if report.is_complete(plan) {
        warnings.extend(execution.remove_temporary_key());
        warnings.extend(execution.salvage_warnings());
        warnings.extend(execution.finish_revocations().await);
    }
    // The progress bars must end before anything else is printed.
    drop(progress);
    warnings.iter().for_each(|warning| session.ui.warn(warning));
    report
}
