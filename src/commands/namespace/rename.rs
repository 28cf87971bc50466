//! Completes `modify namespace` after the servers have ended a move: it renames the pairs and quotas of the
//! cluster and of its standby, and prints the result.
//!
//! *Invariant:* each cluster follows its own record. A standby that is behind may be promoted, so it keeps
//! the old name until it has received the switch.

use std::time::Duration;

use dkc_base::ids::ClusterName;
use dkc_inventory::planning::Danger;
use dkc_inventory::twins::MovedNamespace;
use dkc_platform::retry::Retry;
use serde_json::json;

use super::view::{ClusterView, VERB};
use crate::errors::{CommandError, Exit};
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::ui::Listing;

/// How long the command waits for a standby to receive the switch.
const STANDBY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// `follows_plan` says that the operator has just seen the plan of the move, which announces the renaming.
pub(crate) async fn finish(
    session: &mut Session,
    cluster: &ClusterName,
    moved: &MovedNamespace,
    follows_plan: bool,
) -> Result<(), CommandError> {
    if follows_plan && session.settings.dry_run {
        return Ok(());
    }
    let unfinished = |error: CommandError| {
        let state = "the move has ended and applications work, but pairs or quotas have their old names";
        if follows_plan { error.cause(state).exit(Exit::PartlyApplied) } else { error }
    };
    let view = ClusterView::observe(session, cluster).await.map_err(unfinished)?;
    rename(session, &view, moved, follows_plan).await.map_err(unfinished)?;
    if session.settings.dry_run {
        return Ok(());
    }
    let link = view.record.link_of(&moved.from).map(MovedNamespace::from);
    if let (Some(partner), Some(link)) = (&view.partner, &link)
        && let Some(reason) = rename_partner(session, partner, link, follows_plan)
            .await
            .unwrap_or_else(|error| Some(error.what.clone()))
    {
        let command = link.command(partner);
        session.ui.warn(&format!(
            "{partner} keeps the name {}, which still works ({reason}); once it follows {cluster}, run: {command}",
            link.from
        ));
    }
    let name = link.as_ref().map_or(&moved.from, |link| &link.to);
    let has_moved = *name == moved.to;
    let pause_ms = view
        .record
        .change
        .as_ref()
        .filter(|change| has_moved && change.to == *name)
        .and_then(|it| it.pause_ms);
    let (layout, words) =
        if name.tag().is_some() { ("one_slot", "in one slot") } else { ("spread", "spread") };
    let switch = if follows_plan { "the switch" } else { "the earlier switch" };
    let pause = pause_ms.map(|ms| format!("; {switch} paused requests for {ms} ms")).unwrap_or_default();
    let verb = if has_moved { "is" } else { "stays" };
    session.ui.say(&format!("{name} {verb} {words}{pause}"));
    let mut listing = Listing::new(&["cluster", "namespace", "layout"]);
    let other = link.as_ref().map(|link| &link.from);
    listing.push(
        vec![cluster.to_string(), name.to_string(), layout.to_owned()],
        json!({"cluster": cluster, "namespace": name, "layout": layout, "old_name": other, "pause_ms": pause_ms}),
    );
    session.show_if_requested(&listing);
    Ok(())
}

/// Returns the reason why the partner keeps the old name, if it does.
async fn rename_partner(
    session: &mut Session,
    partner: &ClusterName,
    moved: &MovedNamespace,
    follows_plan: bool,
) -> Result<Option<String>, CommandError> {
    let mut view = ClusterView::observe(session, partner).await?;
    let mut retry = Retry::within(STANDBY_TIMEOUT, POLL_INTERVAL);
    while view.record.running().is_some()
        || view.record.link_of(&moved.to).is_none_or(|it| it.serving != moved.to)
    {
        if !retry.pause().await {
            return Ok(Some("it has not received the switch yet".into()));
        }
        view.read_record(session).await?;
    }
    rename(session, &view, moved, follows_plan).await.map(|()| None)
}

async fn rename(
    session: &mut Session,
    view: &ClusterView,
    moved: &MovedNamespace,
    follows_plan: bool,
) -> Result<(), CommandError> {
    // Another operator has started the next move, and their command will do the renaming.
    if view.record.running().is_some_and(|change| moved.twins().side_of(&change.from).is_some()) {
        return Ok(());
    }
    let case = view.planner(session, moved)?;
    let (plan, edited) = case.plan_rename().map_err(operation::refused(VERB))?;
    if plan.is_empty() && !edited.is_changed && !session.settings.dry_run {
        session.ui.note_change(follows_plan);
        return Ok(());
    }
    // A plan that does more than was announced needs its own confirmation.
    let is_announced = follows_plan && plan.danger <= Danger::Reversible && case.outdated_nodes().is_empty();
    let before = (session.settings.yes, session.shows_plans);
    if is_announced {
        (session.settings.yes, session.shows_plans) = (true, false);
        session.ui.say(&format!("updating the pairs and quotas of {}", view.cluster));
        for host in case.silent_hosts() {
            session.ui.warn(&format!("{host} does not answer; later, run: apply config -c {}", view.cluster));
        }
    }
    let record = InventoryChanges { first: Some(edited), ..InventoryChanges::of_plan(&plan) };
    let result = Box::pin(operation::carry_out(session, plan, record)).await;
    (session.settings.yes, session.shows_plans) = before;
    result
}
