//! Resolves the word `latest` to the newest backup of one cluster, unless a backup has that name.
//!
//! *Invariant:* the times of different clusters are never compared. If the cluster is in doubt, the operator
//! must name the backup.
//!
//! *Invariant:* an unreadable backup is skipped only if its name shows that it is older, so `backup verify
//! latest` cannot pass on an older one. Nor is an unreadable place skipped that may have a newer backup.

use std::collections::BTreeMap;

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_base::ordering::{Gather, Order};
use dkc_inventory::model::Inventory;

use super::places::{NOTHING_FOUND, RememberedPlace, only_place_with};
use super::{format_from_option, location, time_of};
use crate::commands::backup::node::NODE_DESCRIPTION;
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use dkc_archive::owners::{short_id, was_cluster_recreated};
use dkc_archive::{self as archive, BackupEntry, BackupLocation, Manifest};

pub(super) const LATEST: &str = "latest";
/// Another machine may have written to a remote place since this inventory last heard of it. Such a place
/// counts as abandoned only once a backup elsewhere is newer by this much.
const ABANDONED_AFTER_MS: u64 = 7 * 24 * 3_600_000;

/// Says whose backup a command means.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Whose<'a> {
    /// The command names no cluster.
    Unnamed,
    /// Only a backup of this cluster will do.
    Own(&'a ClusterName),
    /// The backup fills this new or empty cluster, so it may come from another one.
    ToFill(&'a ClusterName),
}

/// Returns the real name of the backup `name` in the place `from`, and prints it if it differs.
pub(crate) fn real_name(
    session: &Session,
    name: &str,
    from: Option<&BackupLocation>,
    whose: Whose<'_>,
) -> Result<String, CommandError> {
    let place = location(session, from)?;
    if name != LATEST || archive::is_taken(&place.join(LATEST))? {
        return Ok(name.to_owned());
    }
    Ok(newest(session, from, &[], whose)?.0)
}

/// Resolves `latest` in the place `from` and in `others`. Returns the backup's name, and its place if that is
/// among `others`.
pub(super) fn newest(
    session: &Session,
    from: Option<&BackupLocation>,
    others: &[RememberedPlace],
    whose: Whose<'_>,
) -> Result<(String, Option<BackupLocation>), CommandError> {
    let first = location(session, from)?;
    let mut found: Vec<(Option<&BackupLocation>, BackupEntry)> =
        archive::list(&first)?.into_iter().map(|entry| (None, entry)).collect();
    let mut unread: Vec<(&RememberedPlace, String)> = Vec::new();
    for place in others {
        match place.backups() {
            Ok(backups) if backups.is_empty() => unread.push((place, NOTHING_FOUND.into())),
            Ok(backups) => found.extend(backups.into_iter().map(|entry| (Some(&place.location), entry))),
            Err(error) => unread.push((place, error.to_string())),
        }
    }
    let named = only_place_with(session, others, "a backup named latest", |place| {
        Ok(found.iter().any(|(at, (name, _))| *at == Some(&place.location) && name == LATEST))
    })?;
    if named.is_some() {
        return Ok((LATEST.to_owned(), named));
    }
    let list = format!("backup list{}", format_from_option(session, from)?);
    let searched = if others.is_empty() { first.to_string() } else { "the known places".into() };
    let refusal = |reason: &str| {
        CommandError::unchanged(&codes::NO_BACKUP, format!("no latest backup in {searched}: {reason}"))
            .next(&list)
    };
    let (mut whole, mut unreadable) = (Vec::new(), Vec::new());
    for (place, (name, read)) in &found {
        match read {
            Ok(manifest) if is_left_by_restore(manifest) => {}
            Ok(manifest) => whole.push(Candidate { place: *place, name, manifest }),
            Err(error) => unreadable.push((name, error)),
        }
    }
    whole.order_by_key(|backup| (backup.manifest.taken_at_ms, backup.name));
    if matches!(whose, Whose::ToFill(_)) {
        skip_empty_new_history(session, &mut whole);
    }
    let of_node = whole.iter().filter(|backup| backup.manifest.description == NODE_DESCRIPTION);
    let last_of_node_ms = of_node.filter_map(|backup| archive::time_in_name(backup.name)).max();
    let mut newest: BTreeMap<ClusterId, Candidate<'_>> = BTreeMap::new();
    newest.extend(whole.into_iter().map(|backup| (backup.manifest.cluster_id, backup)));
    let choices = || newest.values().map(|backup| format!("you can name {}", backup.describe()));
    // An unreadable place must not shift the choice to another cluster.
    let hidden = unread.iter().flat_map(|(place, _)| &place.users).map(|user| (user.id, &user.name));
    let stored = newest.iter().map(|(id, backup)| (*id, &backup.manifest.cluster)).chain(hidden).gather();
    let id = choose_cluster(&stored, &session.inventory()?, session.current_cluster.as_ref(), whose);
    let chosen_ms = id.as_ref().ok().and_then(|id| Some(newest.get(id)?.manifest.taken_at_ms));
    for (name, error) in unreadable {
        // A backup node keeps a name while it tries again, so only its next backup proves an earlier end.
        let may_be_late = |named_ms: u64| last_of_node_ms.is_some_and(|last_ms| last_ms <= named_ms);
        let latest_ms = archive::time_in_name(name)
            .map(|named_ms| named_ms + if may_be_late(named_ms) { archive::NAME_AGE_MAX_MS } else { 0 });
        if latest_ms.zip(chosen_ms).is_none_or(|(own_ms, chosen_ms)| own_ms >= chosen_ms) {
            return Err(
                refusal(&format!("{name} is unreadable, and may be the newest")).cause(error.to_string())
            );
        }
        session.ui.warn(&format!("the older backup {name} is unreadable: {error}"));
    }
    let id = id.map_err(|reason| refusal(&reason).causes(choices()))?;
    for (place, reason) in &unread {
        let Some(user) = place.users.iter().find(|user| user.id == id) else { continue };
        let found_ms = newest.get(&id).map(|backup| backup.manifest.taken_at_ms);
        if may_have_newer(&place.location, user.newest_ms, found_ms) {
            return Err(refusal(&format!("{} may have the newest", place.location))
                .cause(reason)
                .causes(choices())
                .also(format!("backup forget{}", format_from_option(session, Some(&place.location))?)));
        }
        place.warn_skipped(session, reason);
    }
    let chosen = &newest[&id];
    session.ui.say(&format!("{LATEST} is {}", chosen.describe()));
    Ok((chosen.name.to_owned(), chosen.place.cloned()))
}

/// Leaves out the backups of a cluster that was created again and has been empty since. Its backup node makes
/// one at once, but a restore into it means the earlier data. `backups` are sorted by time.
fn skip_empty_new_history(session: &Session, backups: &mut Vec<Candidate<'_>>) {
    let mut last_with_data: BTreeMap<ClusterId, &Manifest> = BTreeMap::new();
    let mut skipped = BTreeMap::new();
    backups.retain(|&Candidate { name, manifest, .. }| {
        if manifest.records() > 0 {
            last_with_data.insert(manifest.cluster_id, manifest);
            skipped.remove(&manifest.cluster_id);
            return true;
        }
        let earlier = last_with_data.get(&manifest.cluster_id);
        let is_skipped = earlier.is_some_and(|earlier| was_cluster_recreated(earlier, manifest));
        skipped.extend(is_skipped.then_some((manifest.cluster_id, (name, &manifest.cluster))));
        !is_skipped
    });
    for (name, cluster) in skipped.into_values() {
        session.ui.say(&format!("{name} is skipped: it is empty, because {cluster} was created again"));
    }
}

struct Candidate<'a> {
    /// The place, if it is a remembered place.
    place: Option<&'a BackupLocation>,
    name: &'a str,
    manifest: &'a Manifest,
}

impl Candidate<'_> {
    fn describe(&self) -> String {
        let Candidate { place, name, manifest } = self;
        let (id, time) = (short_id(manifest.cluster_id), time_of(manifest.taken_at_ms));
        let place = place.map(|place| format!(" in {place}")).unwrap_or_default();
        format!("{name}{place}, the newest backup of {} (id {id}), taken at {time}", manifest.cluster)
    }
}

/// Returns whether an unreadable place, whose last known backup is from `known_ms`, may have a newer backup
/// than the readable places.
fn may_have_newer(place: &BackupLocation, known_ms: u64, found_ms: Option<u64>) -> bool {
    // The directories of other operators are always unreadable, so only a known backup counts there.
    let margin_ms = if matches!(place, BackupLocation::Directory(_)) { 0 } else { ABANDONED_AFTER_MS };
    found_ms.is_none_or(|found_ms| known_ms.saturating_add(margin_ms) > found_ms)
}

/// Returns whether a restore wrote this backup for its own use. It may have only some of the keys. No
/// operation writes the backup of `restore --at`, which therefore records its own name as the operation.
pub(crate) fn is_left_by_restore(manifest: &Manifest) -> bool {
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
        ([], _) if stored.is_empty() => Err("there are no backups".into()),
        ([], Some(name)) => Err(format!("none belongs to this inventory's cluster {name}")),
        ([], None) => Err("none belongs to a cluster of this inventory".into()),
        _ => Err("there are backups of several clusters".into()),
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
    fn an_unreadable_place_blocks_latest_until_it_is_outdated() {
        let blocks = |place: &str| {
            let place = BackupLocation::parse(place).unwrap();
            [None, Some(9), Some(11), Some(10 + ABANDONED_AFTER_MS)]
                .map(|found_ms| may_have_newer(&place, 10, found_ms))
        };
        assert_eq!(blocks("/mnt/backups"), [true, true, false, false]);
        assert_eq!(blocks("s3://backups/c0"), [true, true, true, false]);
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
