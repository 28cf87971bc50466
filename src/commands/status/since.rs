//! `status --since` prints the recent history that the nodes have recorded.

use std::time::Duration;

use super::{Args, requested_scope};
use crate::errors::CommandError;
use crate::execution::operation;
use crate::execution::session::Session;
use crate::ui::{Format, Listing, past};

/// Number of time steps in JSON and YAML output, enough for every minute of a day.
const JSON_TIME_STEPS: u64 = 24 * 60;

pub(crate) async fn run(session: &Session, args: &Args, since: Duration) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let wanted = requested_scope(&inventory, args)?;
    let format = session.settings.output.filter(|format| *format != Format::Table);
    let (mut listing, mut text) = (Listing::default(), String::new());
    for name in inventory.clusters.keys() {
        let mut nodes = inventory.nodes_of(name);
        nodes.retain(|node| wanted.shows(node));
        if nodes.is_empty() {
            continue;
        }
        operation::connect(session, &inventory, &nodes).await;
        let steps = if format.is_some() { JSON_TIME_STEPS } else { past::STEPS };
        let past = operation::recall(session, &inventory, (name, &nodes), since, steps).await;
        text += &(past::lines(&past).join("\n") + "\n");
        listing.push(Vec::new(), past);
    }
    operation::pin_learned(session)?;
    session.ui.set_paging(session.is_interactive);
    match format {
        Some(format) => session.ui.show(format, &listing),
        None => session.ui.data(&text),
    }
    Ok(())
}
