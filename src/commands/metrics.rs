//! `metrics` prints the nodes' metrics in Prometheus' text format.

use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_inventory::model::{Inventory, NodeName};
use serde::Serialize;

use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::fleet::{HostError, no_daemon};
use crate::hosts::observe;
use crate::ui::{Format, Listing};
use crate::words::arguments::NodeTarget;
use crate::words::shared_forms;
use crate::words::syntax::Syntax;

/// Show the metrics of servers or slaves in Prometheus' text format
///
/// Nodes are queried through their control socket, so no open port is needed. To let Prometheus scrape them,
/// run the command prometheus. A dashboard and alert rules are in packaging/monitoring, which the package
/// installs in /usr/share/doc/dkc/examples.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  metrics -n c0 --no 1\n  metrics --id 0\n  metrics -n c0 -o json")]
#[command(add = syntax())]
pub struct Args {
    #[command(flatten)]
    pub nodes: NodeTarget,
}

fn syntax() -> Syntax {
    Syntax::new()
        .nouns("metric")
        .implied_options("all a A")
        .prepare(shared_forms::by_cluster)
        .redirect("--prometheus", "help prometheus     (sets up scraping; metrics already prints its format)")
        .idiom("stats|statistics TARGET", "TARGET")
        .at_prompt()
}

#[derive(Serialize)]
struct Metrics {
    node: String,
    text: String,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    let nodes = session.target(&args.nodes)?.nodes(&inventory).map_err(operation::refused("metrics"))?;
    operation::connect(session, &inventory, &nodes).await;
    let (replies, failures) =
        operation::ask_each(session, &nodes, |node| fetch(session, &inventory, node)).await?;
    let mut listing = Listing::new(&["node", "metrics"]);
    for (node, text) in replies {
        listing.push(vec![node.to_string(), text.clone()], Metrics { node: node.to_string(), text });
    }
    match session.settings.output {
        Some(_) => session.show(Format::Table, &listing),
        None => show(session, &listing),
    }
    if failures.is_empty() {
        return Ok(());
    }
    let message = format!("metrics: {} of {} nodes could not be asked", failures.len(), nodes.len());
    Err(CommandError::new(&codes::UNREACHABLE, message).causes(failures))
}

/// Prints the metrics verbatim. If there are several nodes, a comment line names each.
fn show(session: &Session, listing: &Listing) {
    for row in &listing.rows {
        if listing.rows.len() > 1 {
            session.ui.data_line(&format!("# node {}", row[0]));
        }
        session.ui.data_line(row[1].trim_end());
    }
}

/// Fetches a node's metrics in Prometheus' text format.
pub(crate) async fn fetch(
    session: &Session,
    inventory: &Inventory,
    node: &NodeName,
) -> Result<String, HostError> {
    let (host, dir) = observe::home_of(&session.fleet, inventory, node).await?;
    let mut control = host.control(&dir).await?;
    match control.ask(&ControlRequest::Metrics, session.timeout()).await? {
        ControlReply::Text(text) => Ok(text),
        other => Err(no_daemon(host.address(), &dir, &format!("unexpected reply {other:?}"))),
    }
}
