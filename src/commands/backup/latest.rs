//! Resolves the word `latest` to the newest backup of one cluster, unless a backup has that name.
//!
//! *Invariant:* the times of different clusters are never compared. If the cluster is in doubt, the operator
//! must name the backup.
//!
//! *Invariant:* a damaged backup is not skipped, so `backup verify latest` cannot pass on an older one.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_inventory::model::Inventory;

use super::{format_from_option, location, time_of};
use crate::archive::owners::{Owners, short_id};
use crate::archive::{self, BackupLocation, Manifest};
use crate::error::{CommandError, codes};
use crate::session::Session;

pub(super) const LATEST: &str = "latest";

/// Says whose backup a command means.
#[derive(Debug, Clone, Copy)]
pub enum Whose<'a> {
    /// The command names no cluster.
    Unnamed,
    /// Only a backup of this cluster will do.
    Own(&'a ClusterName),
    /// The backup fills this new or empty cluster, so it may come from another one.
    ToFill(&'a ClusterName),
}

/// Returns the real name of the backup `name` in the place `from`, and prints it if it differs.
pub fn real_name(
    session: &Session,
    name: &str,
    from: Option<&BackupLocation>,
    whose: Whose<'_>,
) -> Result<String, CommandError> {
    let place = location(session, from)?;
    if name != LATEST || archive::is_taken(&place.join(LATEST))? {
        return Ok(name.to_owned());
    }
    let list = format!("backup list{}", format_from_option(session, from)?);
    let refusal = |reason: &str| {
        CommandError::unchanged(&codes::NO_BACKUP, format!("no latest backup in {place}: {reason}"))
            .next(&list)
    };
    let (found, inventory) = (archive::list(&place)?, session.inventory()?);
    if let Some((name, Err(error))) = found.iter().find(|(_, read)| read.is_err()) {
        return Err(refusal(&format!("{name} is unreadable, and may be the newest")).cause(error.to_string()));
    }
    let owners = Owners::new(&place, &found, None);
    let whole = owners.backups().iter().filter(|(_, manifest)| !is_left_by_restore(manifest));
    let mut newest = BTreeMap::new();
    for &(name, manifest) in whole {
        newest.insert(manifest.cluster_id, (name, manifest));
    }
    let describe = |&(name, manifest): &(&str, &Manifest)| {
        let (id, time) = (short_id(manifest.cluster_id), time_of(manifest.taken_at_ms));
        format!("{name}, the newest backup of {} (id {id}), taken at {time}", manifest.cluster)
    };
    let stored = newest.iter().map(|(id, (_, manifest))| (*id, &manifest.cluster)).collect();
    let id =
        choose_cluster(&stored, &inventory, session.current_cluster.as_ref(), whose).map_err(|reason| {
            refusal(&reason)
                .causes(newest.values().map(|backup| format!("you can name {}", describe(backup))))
        })?;
    session.ui.say(&format!("{LATEST} is {}", describe(&newest[&id])));
    Ok(newest[&id].0.to_owned())
}

/// Returns whether a restore wrote this backup for its own use. It may have only some of the keys. No
/// operation writes the backup of `restore --at`, which therefore records its own name as the operation.
fn is_left_by_restore(manifest: &Manifest) -> bool {
    manifest.is_undo || manifest.operation == manifest.name
}

/// Chooses among the clusters that have backups in a place. The error is the reason.
fn choose_cluster(
    stored: &BTreeMap<ClusterId, &ClusterName>,
    inventory: &Inventory,
    in_use: Option<&ClusterName>,
    whose: Whose<'_>,
) -> Result<ClusterId, String> {
    let has_backups = |name: &ClusterName| stored.values().any(|stored| *stored == name);
    let (named, target) = match whose {
        Whose::Unnamed => (in_use, None),
        Whose::Own(name) => (Some(name), None),
        Whose::ToFill(name) if has_backups(name) => (Some(name), None),
        Whose::ToFill(name) => (in_use.filter(|used| *used != name), Some(name)),
    };
    let is_meant = |name: &ClusterName| named.is_none_or(|named| named == name) && Some(name) != target;
    let registered = inventory.clusters.iter().filter(|(name, _)| is_meant(name));
    let registered: Vec<ClusterId> = registered.map(|(_, cluster)| cluster.id).collect();
    // Match by name only if the cluster's id is unknown, as after the loss of the inventory.
    let fitting = stored
        .iter()
        .filter(|(id, name)| if registered.is_empty() { is_meant(name) } else { registered.contains(id) });
    match (&fitting.map(|(id, _)| *id).collect::<Vec<_>>()[..], named) {
        ([only], _) => Ok(*only),
        ([], _) if stored.is_empty() => Err("it has no backups".into()),
        ([], Some(name)) => Err(format!("none belongs to this inventory's cluster {name}")),
        ([], None) => Err("none belongs to a cluster of this inventory".into()),
        _ => Err("it has backups of several clusters".into()),
    }
}

#[cfg(test)]
mod tests {
    use dkc_inventory::edit::{self, RegisterCluster};
    use uuid::Uuid;

    use super::*;

    /// A cluster is written as its name and its id, as in `a1`.
    fn choose(stored: &str, registered: &str, in_use: &str, whose: Whose<'_>) -> Option<u128> {
        let parse = |word: &str| {
            (
                ClusterId(Uuid::from_u128(word[1..].parse().unwrap())),
                word[..1].parse::<ClusterName>().unwrap(),
            )
        };
        let mut inventory = Inventory::empty();
        for (id, name) in registered.split_whitespace().map(parse) {
            let request = RegisterCluster {
                name: name.clone(),
                servers: vec![format!("host-{name}:8020").parse().unwrap()],
                replicas: None,
                tablets: None,
                config: None,
                parameters: Default::default(),
            };
            inventory = edit::register_cluster(&inventory, &request, &mut Uuid::new_v4).unwrap().inventory;
            inventory.clusters.get_mut(&name).unwrap().id = id;
        }
        let stored: Vec<_> = stored.split_whitespace().map(parse).collect();
        let stored = stored.iter().map(|(id, name)| (*id, name)).collect();
        choose_cluster(&stored, &inventory, in_use.parse().ok().as_ref(), whose).ok().map(|id| id.0.as_u128())
    }

    #[test]
    fn latest_needs_a_cluster_that_is_beyond_doubt() {
        let (a, c) = ("a".parse().unwrap(), "c".parse().unwrap());
        for (stored, registered, in_use, whose, want) in [
            ("", "a1", "", Whose::Unnamed, None),
            ("a1 a2 b3", "a1", "", Whose::Unnamed, Some(1)),
            ("a2", "a1", "", Whose::Unnamed, None),
            ("a1 b2", "a1 b2", "", Whose::Unnamed, None),
            ("a1 b2", "a1 b2", "b", Whose::Unnamed, Some(2)),
            ("a1", "a1 b2", "b", Whose::Unnamed, None),
            ("a1", "", "", Whose::Unnamed, Some(1)),
            ("a1 b2", "a1 b2", "b", Whose::Own(&a), Some(1)),
            ("b2", "a1 b2", "", Whose::Own(&a), None),
            ("a2", "a1", "", Whose::ToFill(&a), None),
            ("a1 b2", "", "", Whose::ToFill(&a), Some(1)),
            ("a1 a2", "", "", Whose::ToFill(&a), None),
            ("a1", "a1 c3", "c", Whose::ToFill(&c), Some(1)),
            ("a1", "c3", "", Whose::ToFill(&c), Some(1)),
            ("a1 b2", "a1 b2", "", Whose::ToFill(&c), None),
        ] {
            assert_eq!(choose(stored, registered, in_use, whose), want, "{stored}; {registered}; {whose:?}");
        }
    }
}
