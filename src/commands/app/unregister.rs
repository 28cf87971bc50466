//! `unregister app` closes an application's pairs on all its hosts. Its keys stay.

use std::collections::BTreeMap;

use dkc_base::ids::SlaveId;
use dkc_base::text::join;
use dkc_cluster::config::{Emulation, Pair, Protocol};
use dkc_inventory::edit::{self, App};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning;

use super::rollout::pending_changes_line;
use super::{NamedApp, syntax};
use crate::commands::deploy;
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
        deploy::observe_for_slave_plan(session, VERB, &app.cluster, edited, retired).await?;
    // A slave that is left out would keep accepting the application.
    request.allow_silent = false;
    let mut plan = planning::remove_application(&edited.inventory, &observed, &request, &changed)
        .map_err(operation::refused(VERB))?;
    let name = name_of(&app.namespace);
    plan.impact
        .push(format!("{name} loses its connections; its keys stay in the namespace {}", app.namespace));
    let own = app.pairs(&inventory);
    let others = app.all_pairs(&inventory).into_iter().filter(|pair| !own.contains(pair));
    plan.impact.extend(others.map(|(id, pair)| {
        format!("also closes {} of slave {id}, which only register pair can restore", pair.listen)
    }));
    let pending = Vec::from_iter(inventory.undeployed().into_iter().filter(|node| changed.contains(node)));
    plan.impact.extend(pending_changes_line(&pending));
    plan.undo = undo_line(&inventory, &app);
    let record = InventoryChanges { first: Some(edited), ..InventoryChanges::of_plan(&plan) };
    operation::carry_out(session, plan, record).await
}

/// Returns the commands that serve the same keys again, with the same addresses and protection.
fn undo_line(inventory: &Inventory, app: &App) -> String {
    let mut by_address: BTreeMap<&str, Vec<(SlaveId, &Pair)>> = BTreeMap::new();
    for (id, pair) in app.pairs(inventory) {
        by_address.entry(&pair.listen).or_default().push((id, pair));
    }
    join(by_address.values().map(|pairs| register_line(inventory, app, pairs)), "; ")
}

/// Returns the command that registers these pairs, which have the same address.
fn register_line(inventory: &Inventory, app: &App, pairs: &[(SlaveId, &Pair)]) -> String {
    let hosts = inventory.hosts_of(pairs.iter().map(|(id, _)| app.slave(*id)));
    let name = word(name_of(&app.namespace));
    let mut line = format!("register app {name} -n {} --on {}", app.cluster, join(hosts, " "));
    line += if app.namespace.tag().is_some() { " --one-slot" } else { " --spread" };
    let Some(&(id, first)) = pairs.first() else { return line };
    if first.protocol == Protocol::Memcache {
        line += " --memcached";
    }
    if let Some(Emulation::Sentinel(name)) = &first.emulate {
        line += &format!(" --sentinel {}", word(name));
    }
    if let Some(files) = &first.certificate {
        line += &format!(" --cert-file {}", word(&files.cert_file));
        line.extend(files.key_file.iter().map(|path| format!(" --key-file {}", word(path))));
    }
    line += &format!(" --listen {}", word(&first.listen));
    match first.password_sha256 {
        None => line + " --no-password",
        Some(_) if inventory.allows_no_tls(id, first) && first.certificate.is_none() => line + " --password",
        Some(_) => line + " --tls",
    }
}
