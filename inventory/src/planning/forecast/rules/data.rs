//! Requires the confirmation word for a plan that deletes data, or leaves it out of reach or unprotected.

use dkc_cluster::config::{NodeConfig, Pair, paths};

use super::{RuleInputs, Verdict};
use crate::planning::{HostAction, Step};
use crate::wanted::model::NodeName;

pub(super) fn check(case: &RuleInputs<'_>, verdict: &mut Verdict) {
    case.plan
        .steps
        .iter()
        .filter_map(|step| pair_losses(case, step))
        .flatten()
        .for_each(|line| verdict.confirm(line));
    let (name, deleted) = (&case.timeline.cluster, &case.timeline.deleted);
    verdict.needs_word |= case.timeline.is_promoted_by_force || !deleted.is_empty();
    let members = case.inventory.servers_of(name);
    if members.iter().any(|node| deleted.contains(node)) && !case.timeline.after.assessment.has_ring() {
        verdict.headline.push(format!("all data in {name} is lost"));
        return;
    }
    // After a recovery, the directory of a removed server may hold the last copy of some data.
    verdict.impact.extend(deleted.iter().map(|node| {
        let verb = if members.contains(node) { "holds" } else { "held when it was removed" };
        format!("deletes the data that {node} {verb}")
    }));
}

/// Describes the upstreams and passwords that a step removes from a slave's configuration.
fn pair_losses(case: &RuleInputs<'_>, step: &Step) -> Option<Vec<String>> {
    let name = &case.timeline.cluster;
    let node =
        step.node.as_ref().filter(|node| matches!(node, NodeName::Slave(cluster, _) if cluster == name))?;
    let HostAction::WriteFile { path, text, .. } = step.action.on_host()? else { return None };
    let after = path.ends_with(paths::CONFIG).then(|| NodeConfig::parse(text, paths::CONFIG))?.ok()?;
    let before = case.observed.node(node)?.written_config()?;
    let mut lines = Vec::new();
    for old in before.pairs() {
        let (listen, namespace) = (&old.listen, &old.namespace);
        let successors = || after.pairs().iter().filter(|new| new.namespace == *namespace);
        if old.upstream.is_some() && successors().all(|new| new.upstream.is_none()) {
            lines.push(format!(
                "{listen} of {node} no longer serves the keys that only its upstream has; from a Redis, data migrate \
                 --keep-existing copies them"
            ));
        }
        // A pair that has moved to another address succeeds the old one too.
        let is_new = |new: &Pair| before.pairs().iter().all(|it| it.listen != new.listen);
        let has_moved = successors().all(|new| new.listen != *listen);
        let is_opened = |new: &&Pair| {
            new.password_sha256.is_none() && (new.listen == *listen || has_moved && is_new(new))
        };
        if let Some(Pair { listen, .. }) =
            successors().find(is_opened).filter(|_| old.password_sha256.is_some())
        {
            lines.push(format!("{listen} of {node} serves {namespace} without a password"));
        }
    }
    Some(lines)
}
