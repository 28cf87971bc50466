//! `history` lists the inventory generations that `undo` can restore, and the command that created each.

use dkc_inventory::generation::Generation;
use dkc_inventory::model::Inventory;
use serde::Serialize;

use crate::errors::CommandError;
use crate::execution::session::Session;
use crate::ui::{Format, Listing};
use crate::words::syntax::Syntax;

/// List the inventory's generations, newest last
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  history\n  history -o json")]
#[command(add = syntax())]
pub struct Args {}

fn syntax() -> Syntax {
    Syntax::new()
        .nouns("history")
        .mark(crate::words::syntax::Mark::AllClusters)
        .idiom("rollout|#config history CLUSTER?", "CLUSTER")
        .topic("changed changes revision generation", "recent last", "")
}

#[derive(Serialize)]
struct Row {
    generation: Generation,
    hosts: usize,
    clusters: usize,
    slaves: usize,
    is_current: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    made_by: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    time: String,
}

pub(crate) async fn run(session: &mut Session, _args: Args) -> Result<(), CommandError> {
    let mut inventories: Vec<(Inventory, bool)> = Vec::new();
    for kept in session.store.generations()? {
        inventories.push((session.store.load_generation(kept.generation)?, false));
    }
    inventories.push((session.inventory()?, true));
    // A damaged audit log is reported by `audit verify`, not here.
    let audit = session.store.audit().map(|log| log.entries).unwrap_or_default();
    let mut listing = Listing::new(&["generation", "hosts", "clusters", "slaves", "time", "command"]);
    for (inventory, is_current) in inventories {
        // A command may save several generations, and a long one may overlap the commands of other shells.
        let covering = audit.iter().rev().filter(|entry| {
            entry.generation_before < inventory.generation && inventory.generation <= entry.generation_after
        });
        let maker = covering.min_by_key(|entry| entry.generation_after);
        let row = Row {
            generation: inventory.generation,
            hosts: inventory.hosts.len(),
            clusters: inventory.clusters.len(),
            slaves: inventory.slaves.len(),
            is_current,
            made_by: maker.map(|entry| entry.command.clone()).unwrap_or_default(),
            time: maker.map(|entry| entry.time.clone()).unwrap_or_default(),
        };
        let mark = if is_current { " (current)" } else { "" };
        listing.add(&row, &[("generation", &format!("{}{mark}", row.generation)), ("command", &row.made_by)]);
    }
    session.show(Format::Table, &listing);
    if session.is_at_prompt && session.is_on_screen() {
        session
            .ui
            .say("note: these are inventory generations; for earlier commands, press Ctrl-R or type audit");
    }
    Ok(())
}
