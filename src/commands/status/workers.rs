//! Collects and formats the background workers of nodes for `status --long`.

use std::collections::BTreeMap;

use dkc_base::ordering::Gather;
use dkc_cluster::control::{ControlReply, WorkerStatus};
use dkc_inventory::model::NodeName;

use crate::ui::{Listing, numbers};

/// The workers of each node that has reported some.
#[derive(Default)]
pub(crate) struct NodeWorkers(BTreeMap<NodeName, Vec<WorkerStatus>>);

impl NodeWorkers {
    /// Takes the replies to `ControlRequest::Workers`. A node that has refused it is left out.
    pub(crate) fn of(replies: Vec<(NodeName, ControlReply)>) -> NodeWorkers {
        let reported = replies.into_iter().filter_map(|(node, reply)| match reply {
            ControlReply::Workers(workers) => Some((node, workers)),
            _ => None,
        });
        NodeWorkers(reported.gather())
    }

    /// Adds the field `workers` to the document of a node.
    pub(crate) fn add_to(&self, document: &mut serde_yaml::Value, node: Option<NodeName>) {
        if let Some(workers) = node.and_then(|node| self.0.get(&node)) {
            document["workers"] = serde_yaml::to_value(workers).unwrap_or_default();
        }
    }

    /// Returns a table that counts each node's workers by state, and names those that have had an error.
    pub(crate) fn table(&self) -> Listing {
        let mut listing = Listing::new(&["node", "workers", "state", "errors", "last error"]);
        for (node, workers) in &self.0 {
            let mut counts = BTreeMap::<&str, usize>::new();
            workers.iter().for_each(|worker| *counts.entry(&worker.state).or_default() += 1);
            let states: Vec<_> = counts.iter().map(|(state, count)| format!("{count} {state}")).collect();
            listing.rows.push(vec![node.to_string(), workers.len().to_string(), states.join(", ")]);
            for WorkerStatus { name, state, errors, last_error, last_error_age_s, .. } in workers {
                let Some((error, age_s)) = last_error.as_ref().zip(*last_error_age_s) else { continue };
                let last = format!("{} ago: {error}", numbers::duration(age_s));
                listing.rows.push(vec![String::new(), name.clone(), state.clone(), errors.to_string(), last]);
            }
        }
        listing
    }
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::MemberNo;

    use super::*;
    use crate::ui::Format;

    #[test]
    fn table_has_a_row_for_each_node_and_for_each_worker_with_an_error() {
        let node = |number| NodeName::Server("c0".parse().unwrap(), MemberNo(number));
        let mut workers = vec![WorkerStatus::new("gossip", "idle", 0, None); 29];
        workers.push(WorkerStatus::new("persist", "retrying", 2, Some(("disk full".into(), 5))));
        let of_old_node = (node(1), ControlReply::refusal("invalid request"));
        let reported = NodeWorkers::of(vec![(node(0), ControlReply::Workers(workers)), of_old_node]);
        let text = reported.table().render(Format::Table, false);
        let lines: Vec<_> =
            text.lines().map(|line| Vec::from_iter(line.split_whitespace()).join(" ")).collect();
        let failed = format!("persist retrying 2 {} ago: disk full", numbers::duration(5));
        assert_eq!(lines[1..], ["c0-0 30 29 idle, 1 retrying", failed.as_str()]);
    }
}
