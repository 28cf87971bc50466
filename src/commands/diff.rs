//! `diff config` compares the parameters that the nodes use with the inventory.

use dkc_inventory::config_drift;
use dkc_inventory::model::NodeName;

use super::apply::{clusters, hosts};
use super::show::with_unit;
use crate::errors::{CommandError, Exit};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::ui::{Format, Listing};
use crate::words::arguments::ConfigOrCluster;
use crate::words::syntax::Syntax;

/// Compare the parameters in use on the nodes with the inventory
///
/// Queries every node and prints one line for each difference, with the step that would apply it: a reload, a
/// restart or the next start. With --exit-code, exits with status 10 if there is a difference.
#[derive(Debug, clap::Subcommand)]
#[command(
    after_help = "EXAMPLES\n  diff config -n prod\n  diff config -c c0 --exit-code\n  diff config -n prod -o json"
)]
#[command(add = syntax())]
pub enum Args {
    /// Compare the nodes of a configuration group's clusters, or of one cluster
    Config(ConfigOrCluster),
}

fn syntax() -> Syntax {
    Syntax::new()
        .by_default("config")
        .search("pending compare")
        .idiom("#config validate|check|verify|test", "config")
        .idiom("validate|check|verify #config", "config")
        .topic("drift pending", "#config change", "config")
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let Args::Config(config_args) = args;
    let Some(clusters) = clusters(session, &config_args)? else { return Ok(()) };
    let hosts = hosts(&session.inventory()?, &clusters);
    let (inventory, observed) = operation::observe(session, hosts).await?;
    let nodes: Vec<NodeName> = clusters.iter().flat_map(|name| inventory.nodes_of(name)).collect();
    let rows = config_drift::rows(&inventory, &observed, &nodes);
    let mut listing = Listing::new(&["node", "parameter", "now", "wanted", "takes"]);
    for row in &rows {
        let [now, wanted] = [&row.now, &row.wanted].map(|value| match session.brief_screen() {
            Some(_) => with_unit(&row.parameter, value),
            None => value.clone(),
        });
        listing.add(row, &[("now", &now), ("wanted", &wanted)]);
    }
    session.show(Format::Table, &listing);
    if rows.iter().any(|row| row.is_silent) {
        return Err(CommandError::silent(Exit::Unreachable));
    }
    session.exit_if_pending(!rows.is_empty())
}
