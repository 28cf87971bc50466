//! `logs --follow` streams new log lines from several nodes until Ctrl-C. One script runs on each host and
//! follows all selected nodes there.

use std::collections::BTreeMap;
use std::time::SystemTime;

use dkc_base::ids::HostAddress;
use dkc_inventory::model::{Inventory, NodeName, node_dir, this_machine};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use serde::Serialize;

use super::since::Since;
use crate::errors::{CommandError, codes};
use crate::execution::operation;
use crate::execution::session::Session;
use crate::hosts::fleet::follow::FOLLOW_LIMIT;
use crate::hosts::fleet::{HostError, Script};
use crate::hosts::observe;
use crate::ui::Format;

/// Maximum number of nodes that can be followed at once.
pub(crate) const FOLLOWED_MAX: usize = 64;

const FOLLOW: &str = crate::with_root!(include_str!("../scripts/follow_logs.sh"));

#[derive(Serialize)]
struct Line<'a> {
    node: &'a str,
    line: &'a str,
}

pub(crate) async fn run(
    session: &mut Session,
    nodes: &[NodeName],
    lines: u32,
    since: Option<SystemTime>,
) -> Result<(), CommandError> {
    check_followable(session, nodes)?;
    let inventory = session.inventory()?;
    operation::connect(session, &inventory, nodes).await;
    let hosts = by_host(&inventory, nodes);
    let session = &*session;
    let each = hosts.iter().map(async |(address, nodes)| {
        (address, follow(session, &inventory, address, nodes, lines, since).await)
    });
    let mut following: FuturesUnordered<_> = each.collect();
    let ended = async {
        let mut failures = Vec::new();
        while let Some((address, ended)) = following.next().await {
            let reason = ended.map_or_else(|error| error.to_string(), |()| "it no longer follows".to_owned());
            session.ui.warn(&format!("{address}: {reason}"));
            failures.push(format!("{address}: {reason}"));
        }
        failures
    };
    let failures = session.interrupt.until_ctrl_c(ended).await?;
    operation::pin_learned(session)?;
    Err(CommandError::new(&codes::UNREACHABLE, "logs: no host is followed any more").causes(failures))
}

fn check_followable(session: &Session, nodes: &[NodeName]) -> Result<(), CommandError> {
    if nodes.len() > FOLLOWED_MAX {
        let message = format!("logs: {} nodes, and at most {FOLLOWED_MAX} are followed at once", nodes.len());
        return Err(CommandError::usage(message).next("name some of them with --no or --id"));
    }
    match session.settings.output {
        None | Some(Format::Jsonl) => Ok(()),
        Some(_) => Err(CommandError::usage("logs --follow prints an endless stream")
            .next("use -o jsonl, or no --output")),
    }
}

fn by_host<'n>(inventory: &Inventory, nodes: &'n [NodeName]) -> BTreeMap<HostAddress, Vec<&'n NodeName>> {
    let mut hosts: BTreeMap<HostAddress, Vec<&NodeName>> = BTreeMap::new();
    for node in nodes {
        hosts.entry(inventory.host_of(node).unwrap_or_else(this_machine)).or_default().push(node);
    }
    hosts
}

async fn follow(
    session: &Session,
    inventory: &Inventory,
    address: &HostAddress,
    nodes: &[&NodeName],
    lines: u32,
    since: Option<SystemTime>,
) -> Result<(), HostError> {
    let (host, root) = observe::root_of(&session.fleet, inventory, address).await?;
    let mut arguments = vec![lines.to_string()];
    for node in nodes {
        arguments.extend([node.to_string(), node_dir(&root, node)]);
    }
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let script = Script::new("follow logs", FOLLOW, &arguments, FOLLOW_LIMIT);
    let (ui, is_json) = (&session.ui, session.settings.output.is_some());
    let filters = Mutex::new(BTreeMap::new());
    let on_line = |line: &str| {
        let (node, line) = line.split_once('\t').unwrap_or(("", line));
        if !filters.lock().entry(node.to_owned()).or_insert_with(|| Since::new(since)).admits(line) {
            return;
        }
        if is_json {
            ui.data_line(&serde_json::to_string(&Line { node, line }).unwrap_or_default())
        } else {
            ui.data_line(&format!("[{node}] {line}"))
        }
    };
    host.follow(script, &on_line).await.map(|_| ())
}
