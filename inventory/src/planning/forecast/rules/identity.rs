//! Refuses a plan that would act on another cluster of the same name. Such a cluster uses the same
//! directories, so only the identities in them distinguish the two.

use std::collections::BTreeSet;

use dkc_base::ids::HostAddress;

use super::{RuleInputs, Verdict};
use crate::planning::Action;
use crate::planning::ownership::refuse_foreign_node;
use crate::wanted::model::NodeName;

pub(super) fn check(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    let Some(cluster) = case.inventory.clusters.get(&case.timeline.cluster) else { return };
    // Each directory comes with whether the plan changes it, or only sends requests to its server.
    let mut used: BTreeSet<(&HostAddress, &str, bool)> = BTreeSet::new();
    for step in &case.plan.steps {
        match &step.action {
            Action::Host(action) => used.extend(action.node_dir().map(|dir| (&step.host, dir, true))),
            Action::Cluster { endpoints, .. } => {
                used.extend(endpoints.iter().map(|entry| (&entry.host, &*entry.dir, false)))
            }
        }
    }
    for (host, dir, is_changed) in used {
        let node = dir.rsplit('/').next().and_then(|name| name.parse::<NodeName>().ok());
        let Some(node) = node.filter(|node| *node.cluster() == case.timeline.cluster) else { continue };
        let Some(view) = case.observed.facts(host).and_then(|facts| facts.nodes.get(&node)) else { continue };
        let Some(marker) = view.marker.filter(|marker| Some(*marker) != case.inventory.uuid_of(&node)) else {
            continue;
        };
        if is_changed || view.status.as_ref().is_some_and(|status| status.cluster_id != cluster.id) {
            verdict.refusals.push(refuse_foreign_node(host, dir, marker));
        }
    }
}
