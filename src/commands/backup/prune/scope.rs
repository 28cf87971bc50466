//! Chooses the owners whose backups one run of `backup prune` may delete.

use std::collections::BTreeSet;

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_base::ordering::Gather;
use dkc_inventory::model::Inventory;

use crate::errors::{CommandError, codes, remedy};
use dkc_archive::Manifest;
use dkc_archive::owners::{Owner, Owners, SHORT_ID_DIGITS};

pub(crate) enum Scope<'a> {
    /// The latest histories of these clusters. Other backups with the name `only` are shown, and stay.
    Latest { ids: BTreeSet<ClusterId>, only: Option<&'a ClusterName> },
    /// All histories of the cluster that `--cluster-id` names.
    Named(ClusterId),
}

/// Parses the value of `--cluster-id`.
pub(crate) fn parse_id(word: &str) -> Result<String, String> {
    if word.len() >= SHORT_ID_DIGITS && word.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-') {
        Ok(word.to_ascii_lowercase())
    } else {
        Err(format!("a cluster's id or its first {SHORT_ID_DIGITS} digits, as backup list shows them"))
    }
}

impl<'a> Scope<'a> {
    /// Chooses the clusters of the inventory, or the one named `only`.
    ///
    /// A machine that only stores backups has no clusters in its inventory. A name that is not registered
    /// therefore stands for the only id that has this name in the place, if the operator typed the name or
    /// the inventory is empty.
    pub(crate) fn latest(
        owners: &Owners<'_>,
        inventory: &Inventory,
        only: Option<&'a ClusterName>,
    ) -> Scope<'a> {
        let registered = inventory.clusters.iter().filter(|(name, _)| only.is_none_or(|only| only == *name));
        let mut ids: BTreeSet<ClusterId> = registered.map(|(_, cluster)| cluster.id).gather();
        if ids.is_empty() {
            let names: BTreeSet<&ClusterName> =
                owners.backups().iter().map(|(_, item)| &item.cluster).gather();
            let wanted = names.into_iter().filter(|name| only.is_none_or(|only| only == *name));
            ids.extend(
                wanted.map(|name| owners.cluster_ids_named(name)).filter(|ids| ids.len() == 1).flatten(),
            );
        }
        Scope::Latest { ids, only }
    }

    /// Chooses the one cluster among `stored` whose id begins with `digits`.
    pub(crate) fn from_id_prefix(
        digits: &str,
        stored: impl Iterator<Item = ClusterId>,
    ) -> Result<Scope<'a>, CommandError> {
        let ids: BTreeSet<ClusterId> = stored.filter(|id| id.to_string().starts_with(digits)).gather();
        let message = match ids.first() {
            Some(id) if ids.len() == 1 => return Ok(Scope::Named(*id)),
            Some(_) => format!("backup prune: the ids of several clusters begin with {digits}"),
            None => format!("backup prune: no backup in this place has the cluster id {digits}"),
        };
        Err(CommandError::unchanged(&codes::UNKNOWN_NAME, message)
            .next(remedy::in_backup_location("backup list -o yaml")))
    }

    pub(crate) fn may_delete(&self, owner: Owner) -> bool {
        match self {
            Scope::Latest { ids, .. } => owner.later_histories == 0 && ids.contains(&owner.cluster_id),
            Scope::Named(id) => owner.cluster_id == *id,
        }
    }

    /// Returns whether the output has a row for this backup.
    pub(crate) fn shows(&self, manifest: &Manifest) -> bool {
        match self {
            Scope::Latest { ids, only } => {
                ids.contains(&manifest.cluster_id) || only.is_none_or(|only| *only == manifest.cluster)
            }
            Scope::Named(id) => manifest.cluster_id == *id,
        }
    }
}
