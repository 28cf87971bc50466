//! Decides to whom the backups and changes in a place belong, and which of the backups can be restored.
//!
//! A name says nothing about the owner: production and staging may both be `c0`. An owner is a cluster's id
//! and one of its *histories*. `recover` gives a cluster a new id. A cluster that is destroyed and deployed
//! again keeps its id, and starts a new history. Its backups record the bootstrap, and its logs start over.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{ClusterId, ClusterName};
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::feed::FeedPosition;
use dkc_inventory::model::Inventory;

use super::store::usable::{self, Fault, Files};
use super::{ArchiveError, BackupEntry, BackupLocation, Manifest};

/// The number of digits with which messages and names show a cluster's id.
pub const SHORT_ID_DIGITS: usize = 8;
/// Backups that are closer in time than this belong to one history. Their times come from different servers,
/// and may be in the wrong order.
const HISTORY_GAP_MIN_MS: u64 = 500;

/// Returns the first digits of a cluster's id.
pub fn short_id(id: ClusterId) -> String {
    id.to_string().chars().take(SHORT_ID_DIGITS).collect()
}

/// The cluster to which a stored thing belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    pub cluster_id: ClusterId,
    /// How often the cluster is known to have been created again since.
    pub later_histories: usize,
    /// Whether the inventory has a cluster with this id.
    pub is_registered: bool,
}

impl Owner {
    /// Describes the owner, which had this name, so that it cannot be taken for another of that name.
    pub fn describe(&self, name: &ClusterName) -> String {
        let earlier = if self.later_histories == 0 { "" } else { " before it was created again" };
        format!("{name} (id {}){earlier}", short_id(self.cluster_id))
    }
}

/// The readable backups of one place, and the clusters of an inventory.
pub struct Owners<'a> {
    place: &'a BackupLocation,
    registered: BTreeSet<ClusterId>,
    /// The backups with their names, oldest first.
    backups: Vec<(&'a str, &'a Manifest)>,
    /// For each cluster, the first backup of each history but the oldest.
    restarts: BTreeMap<ClusterId, Vec<(&'a str, &'a Manifest)>>,
}

impl<'a> Owners<'a> {
    /// `found` is the listing of `place`. Without an inventory, no cluster is registered.
    pub fn new(place: &'a BackupLocation, found: &'a [BackupEntry], inventory: Option<&Inventory>) -> Self {
        let readable = found.iter().filter_map(|(name, read)| Some((name.as_str(), read.as_ref().ok()?)));
        let mut backups: Vec<_> = readable.collect();
        backups.order_by_key(|&(name, manifest)| (manifest.taken_at_ms, name));
        let (mut latest, mut restarts) = (BTreeMap::new(), BTreeMap::<_, Vec<_>>::new());
        // Only a snapshot of a running cluster has a ring version and a position.
        for &(name, manifest) in backups.iter().filter(|(_, manifest)| !manifest.is_recovery()) {
            if latest
                .insert(manifest.cluster_id, manifest)
                .is_some_and(|earlier| was_cluster_recreated(earlier, manifest))
            {
                restarts.entry(manifest.cluster_id).or_default().push((name, manifest));
            }
        }
        let clusters = inventory.into_iter().flat_map(|inventory| inventory.clusters.values());
        Owners { place, registered: clusters.map(|cluster| cluster.id).gather(), backups, restarts }
    }

    /// Returns the owner of what a cluster with this id stored at this time.
    pub fn at(&self, cluster_id: ClusterId, at_ms: u64) -> Owner {
        let restarts = self.restarts.get(&cluster_id).into_iter().flatten();
        let later_histories = restarts.filter(|(_, first)| first.taken_at_ms > at_ms).count();
        Owner { cluster_id, later_histories, is_registered: self.registered.contains(&cluster_id) }
    }

    pub fn of(&self, manifest: &Manifest) -> Owner {
        self.at(manifest.cluster_id, manifest.taken_at_ms)
    }

    /// Returns the owner of a backup whose place has not been listed, so no later history is known.
    pub fn from_manifest_only(manifest: &Manifest, inventory: &Inventory) -> Owner {
        let nowhere = BackupLocation::Directory(Default::default());
        Owners::new(&nowhere, &[], Some(inventory)).of(manifest)
    }

    /// Returns the readable backups with their names, oldest first.
    pub fn backups(&self) -> &[(&'a str, &'a Manifest)] {
        &self.backups
    }

    /// Returns the ids of the clusters that have backups here under this name.
    pub fn cluster_ids_named(&self, name: &ClusterName) -> BTreeSet<ClusterId> {
        let named = self.backups.iter().filter(|(_, manifest)| manifest.cluster == *name);
        named.map(|(_, manifest)| manifest.cluster_id).gather()
    }

    /// Returns the backups that show that their cluster was created again. Later backups may not show it,
    /// because the new logs grow past the old ones.
    pub fn first_backups_after_recreation(&self) -> impl Iterator<Item = &'a str> {
        self.restarts.values().flatten().map(|&(name, _)| name)
    }

    /// Returns an earlier backup that this one needs and that the place lacks. Another cluster's backup of
    /// that name does not replace it.
    pub fn missing_parent<'m>(&self, manifest: &'m Manifest) -> Option<&'m str> {
        let is_here = |needed: &str| {
            self.backups.iter().any(|&(name, item)| name == needed && item.cluster_id == manifest.cluster_id)
        };
        manifest.needs().into_iter().find(|needed| !is_here(needed))
    }

    /// Returns whether the place has every file that a restore of this backup reads, in its recorded size.
    /// Only `backup verify` checks the contents of these files.
    pub fn has_all_files(&self, name: &str, manifest: &Manifest) -> Result<bool, ArchiveError> {
        Ok(self.missing_parent(manifest).is_none()
            && Listings::new(self.place).has_files_of(name, manifest)?)
    }

    /// Returns the newest of the wanted backups that has all its files. A backup that undoes a restore does
    /// not count, because it has only some keys.
    pub fn newest_restorable(
        &self,
        is_wanted: impl Fn(&str, &Manifest) -> bool,
    ) -> Result<Option<(&'a str, &'a Manifest)>, ArchiveError> {
        for &(name, manifest) in self.backups.iter().rev() {
            if !manifest.is_undo && is_wanted(name, manifest) && self.has_all_files(name, manifest)? {
                return Ok(Some((name, manifest)));
            }
        }
        Ok(None)
    }

    /// Returns the newest restorable backup of each owner that has none left once `removed` are gone. An
    /// empty backup does not count, because it replaces nothing.
    pub fn last_restorable_among(
        &self,
        removed: &BTreeSet<&str>,
    ) -> Result<Vec<(&'a str, &'a Manifest)>, ArchiveError> {
        let losing = self.backups.iter().filter(|(name, _)| removed.contains(name));
        let losing: BTreeSet<Owner> = losing.map(|(_, manifest)| self.of(manifest)).gather();
        let mut last = Vec::new();
        for owner in losing {
            let newest = |is_removed: bool| {
                self.newest_restorable(|name, item| {
                    self.of(item) == owner && item.records() > 0 && removed.contains(name) == is_removed
                })
            };
            if newest(false)?.is_none() {
                last.extend(newest(true)?);
            }
        }
        Ok(last)
    }
}

/// The files of the backups in a location, with their sizes. Each backup is listed at most once.
pub(crate) struct Listings<'a> {
    place: &'a BackupLocation,
    files: BTreeMap<String, Files>,
}

impl<'a> Listings<'a> {
    pub(crate) fn new(place: &'a BackupLocation) -> Self {
        Listings { place, files: BTreeMap::new() }
    }

    /// Returns whether all files of a backup can be used, and all its chunks have their recorded sizes.
    pub(crate) fn has_files_of(&mut self, name: &str, manifest: &Manifest) -> Result<bool, ArchiveError> {
        Ok(self.fault_of(name, manifest)?.is_none())
    }

    /// Returns the fault of the first file that a restore of this backup could not use.
    pub(crate) fn fault_of(
        &mut self,
        name: &str,
        manifest: &Manifest,
    ) -> Result<Option<Fault>, ArchiveError> {
        for chunk in &manifest.chunks {
            let containing_backup = chunk.kept.as_ref().map_or(name, |kept| kept.of.as_str());
            let mut fault = self.fault(containing_backup, &chunk.file, |bytes| bytes == chunk.bytes)?;
            if let Some(runs) = chunk.kept.as_ref().and_then(|kept| kept.runs.as_ref()) {
                fault = fault.or(self.fault(name, &runs.file, |bytes| bytes > 0)?);
            }
            if fault.is_some() {
                return Ok(fault);
            }
        }
        Ok(None)
    }

    pub(crate) fn files(&mut self, backup: &str) -> Result<&Files, ArchiveError> {
        Ok(match self.files.entry(backup.to_owned()) {
            Entry::Occupied(listed) => listed.into_mut(),
            Entry::Vacant(new) => new.insert(usable::files(&*self.place.join(backup).open()?, true)?),
        })
    }

    fn fault(
        &mut self,
        backup: &str,
        file: &str,
        fits: impl Fn(u64) -> bool,
    ) -> Result<Option<Fault>, ArchiveError> {
        Ok(match self.files(backup)?.get(file) {
            None => Some(Fault::Missing),
            Some(Err(fault)) => Some(*fault),
            Some(Ok(bytes)) => (!bytes.is_none_or(fits)).then_some(Fault::Damaged),
        })
    }
}

/// Returns whether the cluster was created again between two of its backups. The later one may record a
/// bootstrap between them. Besides, positions and ring versions never go back within one history. An old
/// backup may have no position.
pub fn was_cluster_recreated(earlier: &Manifest, later: &Manifest) -> bool {
    if let Some(bootstrap) = &later.bootstrap
        && bootstrap.at_ms > earlier.taken_at_ms
        && earlier.bootstrap.as_ref().is_none_or(|known| known.operation != bootstrap.operation)
    {
        return true;
    }
    let position = |manifest: &Manifest| manifest.position.as_deref().and_then(FeedPosition::of_word);
    let is_rewound = match (position(earlier), position(later)) {
        (Some(earlier), Some(later)) => !later.is_at_least(&earlier),
        _ => later.ring_version < earlier.ring_version,
    };
    is_rewound && later.taken_at_ms - earlier.taken_at_ms >= HISTORY_GAP_MIN_MS
}

#[cfg(test)]
mod tests {
    use std::fs;

    use dkc_base::ids::TabletId;
    use dkc_cluster::feed::TabletPosition;
    use dkc_cluster::ring::SLOTS;
    use dkc_kv::change::Slots;
    use serde_json::json;
    use uuid::Uuid;

    use super::*;

    const FILE: &str = "00000-00000.jsonl.zst";

    /// Returns a backup of a cluster `c0` with one file. `index` is the position in its only log.
    fn backup(name: &str, id: u128, taken_at_ms: u64, ring_version: u64, index: Option<u64>) -> BackupEntry {
        let slots = Slots { first: 0, last: (SLOTS - 1) as u16 };
        let position =
            |index| FeedPosition(vec![TabletPosition { tablet: TabletId(0), slots, index }]).to_word();
        let chunk = json!({
            "file": FILE, "tablet": 0, "namespace": "default", "records": 1, "keys": 1, "expiring": 0,
            "bytes": 1, "sha256": "00"
        });
        let manifest = json!({
            "format": 1, "name": name, "cluster": "c0", "cluster_id": Uuid::from_u128(id), "release": "0.2.0",
            "operation": "op-1", "servers": 1, "ring_version": ring_version, "taken_at_ms": taken_at_ms,
            "position": index.map(position), "chunks": [chunk]
        });
        (name.into(), Ok(serde_json::from_value(manifest).unwrap()))
    }

    #[test]
    fn a_lower_log_position_or_ring_version_starts_a_new_backup_history_for_that_cluster() {
        let found = [
            backup("without-position", 1, 1_000, 4, None),
            backup("lower-ring", 1, 2_000, 1, Some(50)),
            backup("other-id", 2, 2_500, 1, Some(1)),
            backup("grown", 1, 3_000, 1, Some(90)),
            backup("concurrent", 1, 3_001, 1, Some(89)),
            backup("recovery", 1, 4_000, 0, None),
            backup("lower-log", 1, 5_000, 1, Some(7)),
            backup("overtaken", 1, 6_000, 1, Some(200)),
        ];
        let place = BackupLocation::Directory("unused".into());
        let owners = Owners::new(&place, &found, None);
        let later: Vec<usize> =
            owners.backups().iter().map(|(_, item)| owners.of(item).later_histories).collect();
        assert_eq!(later, [2, 1, 0, 1, 1, 1, 0, 0]);
        assert_eq!(owners.first_backups_after_recreation().collect::<Vec<_>>(), ["lower-ring", "lower-log"]);
        assert_eq!(owners.cluster_ids_named(&"c0".parse().unwrap()).len(), 2);
    }

    #[test]
    fn a_recorded_bootstrap_starts_a_history_although_the_log_has_grown() {
        let after = |operation: &str, at_ms, taken_at_ms| {
            let manifest = backup("n", 1, taken_at_ms, 1, Some(taken_at_ms)).1.unwrap();
            Manifest { bootstrap: Some(crate::Bootstrap { operation: operation.into(), at_ms }), ..manifest }
        };
        let (first, second) = (after("op-1", 500, 1_000), after("op-2", 1_500, 2_000));
        let unrecorded = Manifest { bootstrap: None, ..first.clone() };
        assert!(was_cluster_recreated(&first, &second) && was_cluster_recreated(&unrecorded, &second));
        assert!(!was_cluster_recreated(&unrecorded, &after("op-1", 500, 2_000)));
        assert!(
            !was_cluster_recreated(&second, &after("op-1", 500, 3_000)),
            "a shell that knows only the first"
        );
        assert!(!was_cluster_recreated(&first, &after("op-1", 1_500, 2_000)), "the journal was copied");
    }

    #[test]
    fn a_same_named_cluster_or_missing_files_never_replace_the_last_restorable_backup() {
        let directory = tempfile::tempdir().unwrap();
        let found = [
            backup("first", 1, 1_000, 1, Some(1)),
            backup("second", 1, 2_000, 1, Some(2)),
            backup("without-files", 1, 3_000, 1, Some(3)),
            backup("namesake", 2, 4_000, 1, Some(4)),
        ];
        for name in ["first", "second", "namesake"] {
            fs::create_dir(directory.path().join(name)).unwrap();
            fs::write(directory.path().join(name).join(FILE), "x").unwrap();
        }
        let place = BackupLocation::Directory(directory.path().into());
        let owners = Owners::new(&place, &found, None);
        let last = |removed: &[&str]| -> Vec<String> {
            let last = owners.last_restorable_among(&removed.iter().copied().collect()).unwrap();
            last.into_iter().map(|(name, _)| name.to_owned()).collect()
        };
        assert!(last(&["second", "without-files"]).is_empty());
        assert_eq!(last(&["first", "second"]), ["second"]);
        assert_eq!(last(&["namesake"]), ["namesake"]);
        fs::write(directory.path().join("second").join(FILE), "").unwrap();
        assert_eq!(last(&["first"]), ["first"], "the file of the second backup is cut short");
    }
}
