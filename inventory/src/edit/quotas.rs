//! Finds two mistakes in the parameter `quotas`. A quota can miss its namespace because of braces: `jobs` and
//! `{jobs}` are two namespaces, and `--one-slot` turns the first into the second without the operator typing
//! any braces. And a new value removes every quota that it does not repeat. It also tells of a new pair that
//! shares the quota of another namespace.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterName, Namespace};
use dkc_base::ordering::Gather;
use dkc_base::text::join;
use dkc_kv::quota::{Limit, Policy};

use super::EditError;
use crate::wanted::model::{Inventory, Overrides};

/// A quota for a namespace that no pair uses, whose name differs only in braces from one without a quota.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
#[display("the quota for {named} does not limit {used}, which a pair uses")]
pub(crate) struct MisnamedQuota {
    /// The namespace that the quota names.
    pub named: Namespace,
    /// The namespace that a pair uses.
    pub used: Namespace,
}

impl MisnamedQuota {
    /// Finds quotas that miss a pair's namespace only by its braces, such as `jobs` for `{jobs}`.
    pub(crate) fn among(limited: &BTreeSet<Namespace>, used: &BTreeSet<Namespace>) -> Vec<MisnamedQuota> {
        let bare = |namespace: &Namespace| namespace.as_str().replace(['{', '}'], "");
        let find_misnamed = |named: &Namespace| {
            let used = used.difference(limited).find(|used| bare(used) == bare(named))?;
            Some(MisnamedQuota { named: named.clone(), used: used.clone() })
        };
        // `{shop}-1` is a database of `{shop}`, and no misspelling of `{shop-1}`.
        let is_database =
            |named: &Namespace| named.as_database().is_some_and(|(first, _)| used.contains(&first));
        limited.difference(used).filter(|named| !is_database(named)).filter_map(find_misnamed).collect()
    }

    /// Returns the misnamed quotas of a cluster, and the command that corrects all of them.
    pub(crate) fn of_cluster(
        inventory: &Inventory,
        name: &ClusterName,
    ) -> Option<(Vec<MisnamedQuota>, String)> {
        let quotas = inventory.parameters_of(inventory.clusters.get(name)?).ok()?.quotas().ok();
        let quotas = quotas.filter(|quotas| !quotas.is_empty())?;
        let used = inventory.pairs_of(name).map(|pair| pair.namespace.clone()).gather();
        let found = MisnamedQuota::among(&quotas.keys().cloned().gather(), &used);
        let entries = quotas.iter().map(|(namespace, quota)| {
            let intended =
                found.iter().find(|entry| entry.named == *namespace).map_or(namespace, |entry| &entry.used);
            format!("{intended}:{quota}")
        });
        let command = format!("modify config -c {name} quotas='{}'", entries.collect::<Vec<_>>().join(","));
        (!found.is_empty()).then_some((found, command))
    }
}

/// Adds a note for each quota that is misnamed in `after` and was not in `before`.
pub(super) fn note_misnamed(before: &Inventory, after: &Inventory, lines: &mut Vec<String>) {
    for name in after.clusters.keys() {
        let Some((found, command)) = MisnamedQuota::of_cluster(after, name) else { continue };
        let known = MisnamedQuota::of_cluster(before, name).unwrap_or_default().0;
        let new = found.iter().filter(|quota| !known.contains(quota));
        lines.extend(new.map(|quota| format!("note: {quota}; to correct it: {command}")));
    }
}

/// Refuses a namespace without a pair, such as `site-2`, whose keys the quota of `site` would evict. A name
/// such as `{site}-2` is accepted, because it can only mean a database.
pub fn check_not_evicted(
    inventory: &Inventory,
    cluster: &ClusterName,
    name: &Namespace,
) -> Result<(), EditError> {
    let is_new = name.tag().is_none() && inventory.pairs_of(cluster).all(|pair| pair.namespace != *name);
    match Limit::of(name, &inventory.quotas_of(cluster)) {
        Some(limit) if is_new && limit.name() != name && limit.quota.policy != Policy::Refuse => {
            let rule = format!(
                "the quota of {} would evict its keys; choose another name, or first give it a quota: help quotas",
                limit.name()
            );
            Err(EditError::BadValue { what: format!("namespace {name}"), rule })
        }
        _ => Ok(()),
    }
}

/// Adds a note for each new pair whose keys the quota of another namespace can evict.
pub(super) fn note_evicted_pairs(before: &Inventory, after: &Inventory, lines: &mut Vec<String>) {
    for cluster in after.clusters.keys() {
        let (quotas, known) =
            (after.quotas_of(cluster), before.pairs_of(cluster).map(|pair| &pair.namespace));
        let known: BTreeSet<_> = known.gather();
        for name in after.pairs_of(cluster).map(|pair| &pair.namespace).filter(|name| !known.contains(name)) {
            let limit =
                Limit::of(name, &quotas).filter(|it| it.name() != name && it.quota.policy != Policy::Refuse);
            let note = limit.map(|limit| {
                format!("note: the quota of {} can evict the keys of {name}, unless that gets its own: help quotas", limit.name())
            });
            lines.extend(note.filter(|note| !lines.contains(note)));
        }
    }
}

/// Returns a note if `set` has a new list of quotas that omits some of the cluster's present ones.
pub(super) fn removal_note(
    before: &Inventory,
    after: &Inventory,
    name: &ClusterName,
    set: &Overrides,
) -> Option<String> {
    let mut all = Some(after.quotas_of(name)).filter(|new| set.contains_key("quotas") && !new.is_empty())?;
    let misnamed = MisnamedQuota::of_cluster(before, name).unwrap_or_default().0;
    let mut removed = before.quotas_of(name);
    removed.retain(|namespace, _| {
        !all.keys()
            .any(|kept| after.serving_namespace(name, kept) == after.serving_namespace(name, namespace))
            && misnamed.iter().all(|quota| quota.named != *namespace)
    });
    let names = Some(join(removed.keys(), ", ")).filter(|names| !names.is_empty())?;
    all.extend(removed);
    let command = format!("modify config -c {name} quotas='{}'", dkc_kv::quota::spell(&all));
    Some(format!("note: the new list removes the quota of {names}; to keep it: {command}"))
}
