//! Requires the confirmation word for a plan that deletes data, or leaves it out of reach or unprotected.

use std::cell::LazyCell;

use dkc_base::ids::ClusterName;
use dkc_cluster::config::{NodeConfig, Pair, paths};

use super::{RuleInputs, Verdict};
use crate::facts::ring_facts::RingFacts;
use crate::planning::{HostAction, Step};
use crate::wanted::model::NodeName;
use crate::wanted::protection::is_protected;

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
    let before = deployed_pairs(case, node);
    let mut lines = Vec::new();
    for Pair { listen, namespace, .. } in before.iter().filter(|old| old.upstream.is_some()) {
        if after.pairs().iter().all(|new| new.namespace != *namespace || new.upstream.is_none()) {
            lines.push(format!(
                "{listen} of {node} no longer serves the keys that only its upstream has; from a Redis, data migrate \
                 --keep-existing copies them"
            ));
        }
    }
    let is_same = |old: &Pair, new: &Pair| (&old.listen, &old.namespace) == (&new.listen, &new.namespace);
    // A standby has the same keys, and the slaves of a former primary still reach them.
    let partner =
        RingFacts::of(case.inventory, case.observed, name).and_then(|it| it.partner(case.inventory));
    let pairs_of = |cluster: &ClusterName| {
        let slaves = case.inventory.nodes_of(cluster).into_iter().filter(|node| !node.is_server());
        Vec::from_iter(slaves.flat_map(|slave| deployed_pairs(case, &slave)))
    };
    let (all_before, of_partner) =
        (LazyCell::new(|| pairs_of(name)), LazyCell::new(|| partner.map(pairs_of).unwrap_or_default()));
    let was_open =
        |new: &Pair, all: &[Pair]| all.iter().any(|old| is_same(old, new) && old.password_sha256.is_none());
    for new in after.pairs().iter().filter(|new| new.password_sha256.is_none() && !was_open(new, &before)) {
        // A pair that has moved to another address succeeds the old one too.
        let succeeds = |old: &Pair| {
            old.password_sha256.is_some()
                && old.namespace == new.namespace
                && (old.listen == new.listen || after.pairs().iter().all(|it| !is_same(old, it)))
        };
        if before.iter().any(succeeds)
            || is_protected(all_before.iter(), &new.namespace)
            || (is_protected(of_partner.iter(), &new.namespace) && !was_open(new, &of_partner))
        {
            lines.push(format!("{} of {node} serves {} without a password", new.listen, new.namespace));
        }
    }
    Some(lines)
}

/// Returns the pairs that a slave has before the plan. If it was not observed, only its registered pairs with
/// a password count, because the others may be the ones that are about to be opened.
fn deployed_pairs(case: &RuleInputs<'_>, node: &NodeName) -> Vec<Pair> {
    let is_observed = case.inventory.host_of(node).is_some_and(|host| case.observed.facts(&host).is_some());
    match node {
        NodeName::Slave(_, id) if !is_observed && case.inventory.deployed_of(node).is_some() => {
            let pairs = case.inventory.slaves[id].pairs.iter();
            pairs.filter(|pair| pair.password_sha256.is_some()).cloned().collect()
        }
        _ => {
            let written = case.observed.node(node).and_then(|view| view.written_config());
            written.map(|config| config.pairs().to_vec()).unwrap_or_default()
        }
    }
}
