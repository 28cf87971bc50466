//! Chooses between `app` and `{app}` for an application, or for a Redis pair at the prompt, that an operator
//! registers without `--one-slot` or `--spread`.
//!
//! *Invariant:* the choice is `{app}` only if `app` is known to be unused. The two have separate keys, so a
//! wrong guess would hide an application's data.

use dkc_base::ids::{ClusterName, Namespace};
use dkc_inventory::model::Inventory;

use crate::errors::{CommandError, remedy};
use crate::execution::session::Session;
use crate::execution::stored_namespaces::{StoredNamespaces, layout_record};

/// The two namespaces that a plain name can mean.
pub(crate) struct Candidates {
    pub spread: Namespace,
    pub one_slot: Namespace,
    /// Whether `spread` is chosen if neither is in use.
    pub prefers_spread: bool,
}

impl Candidates {
    /// Returns the namespace for a new pair of a cluster, or an error if the operator must choose.
    pub(crate) async fn choose(
        self,
        session: &Session,
        inventory: &Inventory,
        cluster: Option<&ClusterName>,
    ) -> Result<Namespace, CommandError> {
        let serving = |name: &Namespace| cluster.map(|cluster| inventory.serving_namespace(cluster, name));
        if let Some(both) = serving(&self.spread).filter(|it| Some(it) == serving(&self.one_slot).as_ref()) {
            return Ok(both);
        }
        let mut used = registered_namespaces(inventory);
        let is_settled = is_used(&self.spread, &used);
        let mut silent = 0;
        if let Some(cluster) = cluster.filter(|_| !is_settled)
            && inventory.clusters.get(cluster).is_some_and(|cluster| cluster.founded)
        {
            let stored = StoredNamespaces::query(session, inventory, cluster).await?;
            used.extend(stored.names);
            silent = stored.silent;
        }
        // A restored cluster has twins that its inventory lacks.
        if let Some(cluster) =
            cluster.filter(|_| is_used(&self.spread, &used) && is_used(&self.one_slot, &used))
            && inventory.clusters.get(cluster).is_some_and(|cluster| cluster.founded)
            && let Some(record) = layout_record(session, inventory, cluster).await
            && let Some(link) =
                record.link_of(&self.spread).filter(|it| Some(*it) == record.link_of(&self.one_slot))
        {
            return Ok(link.serving.clone());
        }
        self.decide(&used, silent)
    }

    fn decide(self, used: &[Namespace], silent_servers: usize) -> Result<Namespace, CommandError> {
        let Candidates { spread, one_slot, prefers_spread } = self;
        let cause = match (is_used(&spread, used), is_used(&one_slot, used)) {
            (true, true) => "both are in use, and their keys are separate",
            _ if silent_servers > 0 => "a server that is down or runs an earlier release may store either",
            (true, false) => return Ok(spread),
            (false, false) if prefers_spread => return Ok(spread),
            (false, _) => return Ok(one_slot),
        };
        let advice =
            remedy::add(&["--one-slot"], format!("add --one-slot for {one_slot}, or --spread for {spread}"));
        Err(CommandError::usage(format!("the pair could use the namespace {one_slot} or {spread}"))
            .cause(cause)
            .next(advice))
    }
}

/// Returns the namespaces that pairs and quotas name. It covers all clusters, because a standby or a restored
/// cluster gets its keys from another one.
fn registered_namespaces(inventory: &Inventory) -> Vec<Namespace> {
    let mut names = Vec::new();
    for pair in inventory.slaves.values().flat_map(|slave| &slave.pairs) {
        names.push(pair.namespace.clone());
        names.extend(pair.other_databases());
    }
    for parameters in inventory.clusters.values().filter_map(|entry| inventory.parameters_of(entry).ok()) {
        names.extend(parameters.quotas().unwrap_or_default().into_keys());
    }
    let moves = inventory.clusters.keys().flat_map(|cluster| inventory.moved_namespaces(cluster));
    names.extend(moves.map(|moved| moved.from));
    names
}

/// Returns whether `used` has the namespace, one of its Redis databases, or its users and functions.
fn is_used(namespace: &Namespace, used: &[Namespace]) -> bool {
    let is_database =
        |suffix: &str| suffix.strip_prefix('-').is_some_and(|number| number.parse::<u8>().is_ok());
    let mut suffixes = used.iter().filter_map(|other| other.owner().strip_prefix(namespace.as_str()));
    suffixes.any(|suffix| suffix.is_empty() || is_database(suffix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_is_one_slot_only_if_the_spread_namespace_is_known_to_be_unused() {
        for (names, silent_servers, expected) in [
            ("", 0, Some("{app}")),
            ("apple app-cache default", 0, Some("{app}")),
            ("{app}", 0, Some("{app}")),
            ("app", 0, Some("app")),
            ("app-3", 0, Some("app")),
            ("app.settings", 0, Some("app")),
            ("app {app}", 0, None),
            ("app {app}-1", 0, None),
            ("", 1, None),
            ("{app}", 1, None),
        ] {
            let used: Vec<Namespace> = names.split_whitespace().map(|name| name.parse().unwrap()).collect();
            let candidates = Candidates {
                spread: "app".parse().unwrap(),
                one_slot: "{app}".parse().unwrap(),
                prefers_spread: false,
            };
            let chosen = candidates.decide(&used, silent_servers).ok();
            assert_eq!(chosen.as_ref().map(Namespace::as_str), expected, "{names}, {silent_servers}");
        }
    }
}
