//! `events` lists what has recently happened in clusters, from the nodes' histories and the audit log.

use std::time::Duration;

use dkc_base::ordering::Order;
use dkc_inventory::calendar;
use serde::Serialize;

use crate::errors::CommandError;
use crate::execution::operation;
use crate::execution::session::Session;
use crate::ui::{Format, Listing};
use crate::words::syntax::Syntax;
use crate::words::target::SelectorMatches;

/// The number of time steps to ask for. A node keeps a limited number of events in each step.
const TIME_STEPS: u64 = 24 * 60;

/// List recent events: starts, elections, failures, merges and operators' commands
///
/// Nodes keep the events of at least a day. The commands come from this machine's audit log.
#[derive(Debug, clap::Args)]
#[command(after_help = "EXAMPLES\n  events\n  events c0 --since 30m\n  events 10.0.0.11 --last 10")]
#[command(add = syntax())]
pub struct Args {
    /// Only these clusters, servers, slaves, hosts or groups
    #[arg(value_name = "SELECTOR", add = crate::words::complete::selectors())]
    pub selectors: Vec<String>,
    /// The period to list, such as 30m
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = crate::words::arguments::parse_duration)]
    pub since: Duration,
    /// List at most the newest COUNT events
    #[arg(long, value_name = "COUNT", default_value_t = 50)]
    pub last: usize,
}

fn syntax() -> Syntax {
    Syntax::new()
        .nouns("event")
        .implied_options("all a A")
        .search("timeline incident")
        .topic("#event happened timeline incident error warning", "recent recently last latest", "")
        .refuse(
            "show|list|view|display? recent|last|latest? errors|warnings",
            "dkc cannot list only errors; look for them in the status, the events or the logs",
            "status\nevents --since 1h\nlogs --since 1h",
        )
        .at_prompt()
}

#[derive(Serialize)]
struct Event {
    time: String,
    cluster: String,
    what: String,
}

pub(crate) async fn run(session: &mut Session, args: Args) -> Result<(), CommandError> {
    let inventory = session.inventory()?;
    if inventory.clusters.is_empty() {
        return Err(session.nothing_to_check("events", "cluster"));
    }
    let selection = SelectorMatches::parse(session.resolver(&inventory), &args.selectors, None)?;
    let mut events = Vec::new();
    for name in inventory.clusters.keys() {
        let mut nodes = inventory.nodes_of(name);
        nodes.retain(|node| args.selectors.is_empty() || selection.means(&inventory, node));
        if nodes.is_empty() {
            continue;
        }
        operation::connect(session, &inventory, &nodes).await;
        let past = operation::recall(session, &inventory, (name, &nodes), args.since, TIME_STEPS).await;
        past.missing.iter().for_each(|cause| session.ui.warn(&format!("no events from {cause}")));
        events.extend(past.events.into_iter().map(|event| (event, name)));
    }
    operation::pin_learned(session)?;
    events.order_by_key(|(event, _)| event.at_s);
    let older = events.len().saturating_sub(args.last);
    let shown = events.into_iter().skip(older).map(|(event, cluster)| {
        let time = calendar::to_the_second(event.at_s.saturating_mul(1000));
        Event { time, cluster: cluster.to_string(), what: event.what }
    });
    session.show(Format::Table, &Listing::of(&["time", "cluster", "what"], shown));
    if older > 0 {
        session.ui.say(&format!("{older} older events are left out; --last shows more"));
    }
    Ok(())
}
