//! `status --drift` compares the nodes' files with the files that a deploy would write.

use std::collections::BTreeSet;

use dkc_base::ids::ClusterName;
use dkc_base::ordering::Gather;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::planning::{DriftCause, DriftRequest, FileDrift, drift, drift_text};

use super::super::deploy::{authorities_of, own_program};
use super::{Args, hosts_of, requested_scope};
use crate::errors::{CommandError, Exit};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::ui::{Format, Listing};

pub(crate) async fn run(session: &mut Session, args: &Args) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let mut wanted = requested_scope(&inventory, args)?;
    // A slave that joined with a token is not in the inventory, so it cannot drift from it.
    wanted.joined.clear();
    let nodes: Vec<NodeName> = inventory.node_names().into_iter().filter(|node| wanted.shows(node)).collect();
    let hosts = hosts_of(&inventory, &wanted);
    let (inventory, observed) = operation::observe(session, hosts.clone()).await?;
    let clusters: BTreeSet<&ClusterName> = nodes.iter().map(NodeName::cluster).gather();
    let request = DriftRequest {
        authorities: authorities_of(session, &inventory, clusters.into_iter())?,
        nodes,
        hosts: hosts.into_iter().collect(),
        program: own_program()?,
    };
    let found = drift(&inventory, &observed, &request);
    if !args.quiet {
        show(session, &inventory, &found);
    }
    exit_result(session, args, &found)
}

fn show(session: &Session, inventory: &Inventory, found: &[FileDrift]) {
    if session.settings.output.is_none() {
        session.ui.data(&drift_text(found));
        if found.is_empty() {
            session.ui.say(&format!("no drift: every node is as generation {} says", inventory.generation));
        }
        return;
    }
    let mut listing = Listing::new(&["node", "host", "file", "cause", "advice"]);
    for drift in found {
        listing.add(drift, &[("host", drift.host.as_str()), ("cause", drift.cause.words())]);
    }
    session.show(Format::Table, &listing);
}

/// Chooses the exit status. A file that could not be checked takes precedence over a file that differs.
fn exit_result(session: &Session, args: &Args, found: &[FileDrift]) -> Result<(), CommandError> {
    if found.iter().any(|drift| drift.cause == DriftCause::Unknown) {
        return Err(CommandError::silent(Exit::Unreachable));
    }
    let is_requested = session.settings.exit_code || args.quiet;
    if is_requested && !found.is_empty() { Err(CommandError::silent(Exit::Pending)) } else { Ok(()) }
}
