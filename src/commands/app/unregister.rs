//! `unregister app` closes an application's pairs on all its hosts. Its keys stay.

use dkc_base::text::join;
use dkc_inventory::edit::{self, App};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning;

use super::{NamedApp, syntax};
use crate::commands::backup_setup;
use crate::errors::CommandError;
use crate::execution::operation::{self, InventoryChanges};
use crate::execution::session::Session;
use crate::ui::word;
use crate::words::applications::{name_of, slaves_of};
use crate::words::syntax::Mark;

const VERB: &str = "unregister app";

/// Disconnect an application: close its pairs on all its hosts, and keep its keys
///
/// You confirm one plan, and need no deploy. A slave that has no other pair is removed from its host.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  unregister app shop\n  unregister app shop --dry-run")]
#[command(add = syntax().mark(Mark::YieldsToName).idiom("#remove|deregister|forget app|application NAME", "NAME"))]
pub struct Args {
    #[command(flatten)]
    named: NamedApp,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let (app, inventory) = (args.named.existing(session, VERB).await?, session.inventory()?);
    let (edited, retired) = edit::unregister_app(&inventory, &app);
    let mut changed = slaves_of(&inventory, &app);
    changed.retain(|node| retired.iter().all(|id| app.slave(*id) != *node));
    let (edited, observed, mut request) =
        backup_setup::observe(session, VERB, &app.cluster, edited, retired).await?;
    // A slave that is left out would keep accepting the application.
    request.allow_silent = false;
    let mut plan = planning::remove_application(&edited.inventory, &observed, &request, &changed)
        .map_err(operation::refused(VERB))?;
    let name = name_of(&app.namespace);
    plan.impact
        .push(format!("{name} loses its connections; its keys stay in the namespace {}", app.namespace));
    plan.undo = undo_line(&inventory, &app);
    let record = InventoryChanges { first: Some(edited), ..InventoryChanges::of_plan(&plan) };
    operation::carry_out(session, plan, record).await
}

/// Returns the command that serves the same keys again, with the same address and protection.
fn undo_line(inventory: &Inventory, app: &App) -> String {
    let (hosts, pairs) = (inventory.hosts_of(slaves_of(inventory, app)), app.pairs(inventory));
    let name = word(name_of(&app.namespace));
    let mut line = format!("register app {name} -n {} --on {}", app.cluster, join(hosts, " "));
    line += if app.namespace.tag().is_some() { " --one-slot" } else { " --spread" };
    let Some(&(id, first)) = pairs.first() else { return line };
    if pairs.iter().all(|(_, pair)| pair.listen == first.listen) {
        line += &format!(" --listen {}", word(&first.listen));
    }
    match first.password_sha256 {
        None => line,
        Some(_) if inventory.allows_no_tls(id, first) => line + " --password",
        Some(_) => line + " --tls",
    }
}
