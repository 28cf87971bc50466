//! Collects a cluster's recent history: metrics from its nodes, and operator commands from the audit log.

use std::time::Duration;

use dkc_base::ids::ClusterName;
use dkc_cluster::control::{ControlReply, ControlRequest, PastEvent};
use dkc_inventory::calendar;
use dkc_inventory::live::ClusterHistory;
use dkc_inventory::model::{Inventory, NodeName};
use futures::StreamExt;

use crate::execution::session::Session;
use crate::hosts::observe::{WIDTH, home_of};
use crate::local::store::audit::AuditEntry;

/// Returns the history of the cluster's `nodes` for the period `since`, divided into about `steps` intervals.
pub(crate) async fn recall(
    session: &Session,
    inventory: &Inventory,
    (name, nodes): (&ClusterName, &[NodeName]),
    since: Duration,
    steps: u64,
) -> ClusterHistory {
    let now_s = dkc_platform::clock::now_ms() / 1000;
    let mut past = ClusterHistory::new(name.to_string(), now_s, since.as_secs(), steps);
    match session.store.audit() {
        Ok(log) => {
            let events =
                log.entries.iter().filter_map(|entry| cluster_event_from_audit(entry, inventory, name));
            past.events = events.filter(|event| event.at_s >= past.from_s).collect();
        }
        Err(error) => past.missing.push(error.what),
    }
    let request = ControlRequest::History { from_s: past.from_s, step_s: past.step_s };
    let query = async |node| {
        let (host, dir) = home_of(&session.fleet, inventory, node).await?;
        host.ask(&dir, &request, session.timeout()).await
    };
    let answers: Vec<_> = futures::stream::iter(nodes).map(query).buffered(WIDTH).collect().await;
    for (node, answer) in nodes.iter().zip(answers) {
        match answer {
            Ok(ControlReply::History(samples)) => past.add(node.to_string(), samples),
            Ok(_) => past.missing.push(format!("{node}: its program keeps no history: upgrade -n {name}")),
            Err(error) => past.missing.push(format!("{node}: {error}")),
        }
    }
    past
}

/// Converts an audit entry into a history event. Skips commands that name only other clusters, and the `data`
/// and `exec` commands.
fn cluster_event_from_audit(
    entry: &AuditEntry,
    inventory: &Inventory,
    name: &ClusterName,
) -> Option<PastEvent> {
    let has = |word: &str| entry.command.split([' ', '=']).any(|typed| typed == word);
    let is_other = !has(name.as_str()) && inventory.clusters.keys().any(|other| has(other.as_str()));
    // Options may precede the verb, and a cluster may have the same name as a verb.
    let words: Vec<&str> = entry.command.split(' ').collect();
    let is_verb =
        |at: usize| at == 0 || !["-n", "-c", "--name", "--cluster", "cluster"].contains(&words[at - 1]);
    let touches_keys = (0..words.len()).any(|at| ["data", "exec"].contains(&words[at]) && is_verb(at));
    if is_other || touches_keys {
        return None;
    }
    let at_s = calendar::parse(&entry.time)? / 1000;
    Some(PastEvent { at_s, what: format!("{}: {}: {}", entry.who, entry.command, entry.result) })
}
