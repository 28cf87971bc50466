//! Decides which namespaces of a backup are restored, and under which names, if layouts have changed.
//!
//! A backup has the rows of both twins ([`dkc_kv::layout`]), because a continuous backup builds on the
//! unfinished copy. Its layout record says which twin had the data at the backup's moment.
//!
//! The tablets of a recovery are from different moments, so its record may be outdated or lost. Such a backup
//! also has the link that each tablet stored, and the link of the newest driver decides.
//!
//! *Invariant:* neither the record nor the rows of a hidden twin are restored.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::control::{Blob, ExportedContent, ExportedRecord, SnapshotPage};
use dkc_cluster::layout::{LayoutRecord, Link};
use dkc_inventory::twins::{MovedNamespace, recorded_moves};
use dkc_kv::change::Attributes;
use dkc_kv::layout::{Link as TabletLink, Serving, records};

use crate::{ArchiveError, Backup, Chunk, Manifest, Selection};

/// The start of the keys beside the record that hold the links of a recovery's tablets, in JSON.
const LINKS_PREFIX: &str = "links-";

/// Returns the page that keeps a tablet's links in the backup of a recovery.
pub fn page_of_links(tablet: TabletId, links: &[TabletLink]) -> SnapshotPage {
    let key = Blob::from_bytes(format!("{LINKS_PREFIX}{tablet}").as_bytes());
    let json = serde_json::to_vec(links).expect("links have no map");
    let record = ExportedRecord::new(
        key,
        ExportedContent::String(Blob::from_bytes(&json)),
        Attributes::default(),
        false,
    );
    let stored = Vec::from_iter((!links.is_empty()).then_some(record));
    SnapshotPage { namespace: records().clone(), records: stored, next: None }
}

/// The old names that forward to their twins.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Moves(pub Vec<MovedNamespace>);

impl Moves {
    pub fn of(record: &LayoutRecord) -> Moves {
        let moved = |link: &Link| MovedNamespace { from: link.other.clone(), to: link.serving.clone() };
        Moves(record.links.iter().map(moved).collect())
    }

    /// Returns the moves that the newest link of each pair of twins shows. A link in the middle of a switch
    /// shows none.
    fn of_tablets(links: &[TabletLink]) -> Moves {
        let mut newest: Vec<&TabletLink> = Vec::new();
        let mut by_age = Vec::from_iter(links);
        by_age.sort_by_key(|link| Reverse(link.epoch));
        for link in by_age {
            if !newest.iter().any(|newer| newer.twins.overlaps(&link.twins)) {
                newest.push(link);
            }
        }
        let moves = newest.into_iter().filter_map(|link| {
            let serving = link.serving.filter(|serving| *serving != Serving::Neither)?;
            Some(MovedNamespace::towards(&link.twins, serving))
        });
        Moves(moves.collect())
    }

    /// Chooses the twins that served last, for a backup from `recover`. If such a twin has lost all its
    /// keys, the other one takes its place.
    fn of_recovery(record: &LayoutRecord, links: &[TabletLink], manifest: &Manifest) -> Moves {
        let is_complete = manifest.recovered.iter().any(|line| line == dkc_inventory::planning::NOTHING_LOST);
        let in_inventory = manifest.parameters.as_ref().map(recorded_moves).unwrap_or_default();
        // The inventory records a move only after its switch.
        let switched =
            record.running().map(MovedNamespace::from).filter(|moved| in_inventory.contains(moved));
        let newer = if is_complete { Moves::default() } else { Moves::of_tablets(links).or(switched) };
        let mut moves = newer.or(Moves::of(record).0).or(in_inventory);
        let hides_keys = |moved: &MovedNamespace| {
            manifest.chunks.iter().any(|chunk| chunk.keys > 0 && moved.rename(&chunk.namespace).is_some())
        };
        for moved in &mut moves.0 {
            let is_certain = is_complete && record.link_of(&moved.to).is_some();
            if !is_certain && hides_keys(moved) && !hides_keys(&moved.reversed()) {
                *moved = moved.reversed();
            }
        }
        moves
    }

    /// Adds the moves that concern other namespaces.
    pub fn or(mut self, others: impl IntoIterator<Item = MovedNamespace>) -> Moves {
        for other in others {
            if !self.0.iter().any(|own| own.twins().overlaps(&other.twins())) {
                self.0.push(other);
            }
        }
        self
    }

    /// Returns the name that has the data of this namespace.
    pub fn serving(&self, namespace: &Namespace) -> Namespace {
        self.0.iter().find_map(|moved| moved.rename(namespace)).unwrap_or_else(|| namespace.clone())
    }

    fn twin_of(&self, namespace: &Namespace) -> Option<Namespace> {
        self.0.iter().find_map(|moved| moved.twins().rename(namespace, Serving::of(namespace).other()))
    }
}

/// The twins of a cluster at the moment of its backup.
#[derive(Debug, Clone, Default)]
pub struct BackupTwins {
    moves: Moves,
    /// The target of a first change that has not switched. No application uses that name yet.
    unused: Option<Namespace>,
    stored: BTreeSet<Namespace>,
    /// Whether the record may be older or newer than the keys.
    is_uncertain: bool,
}

impl BackupTwins {
    /// Reads the layout record, if the backup has one.
    pub fn read(backup: &Backup) -> Result<BackupTwins, ArchiveError> {
        let (key, mut stored, mut stored_links) = (LayoutRecord::key(), None, Vec::new());
        for chunk in backup.manifest.chunks.iter().filter(|chunk| chunk.namespace == key.namespace) {
            backup.read_each(chunk, Selection::default(), &mut |record: &ExportedRecord| {
                if let (Ok(name), ExportedContent::String(value)) = (record.key.to_bytes(), &record.content) {
                    if name == key.bytes {
                        stored = value.to_bytes().ok();
                    } else if name.starts_with(LINKS_PREFIX.as_bytes()) {
                        stored_links.extend(value.to_bytes());
                    }
                }
            })?;
        }
        let damaged = |why| ArchiveError::Damaged { path: backup.place().shown(), why };
        let record = stored.map(|bytes| LayoutRecord::decode(&bytes)).transpose().map_err(damaged)?;
        let links: Result<Vec<Vec<TabletLink>>, _> =
            stored_links.iter().map(|json| serde_json::from_slice(json)).collect();
        let links =
            links.map_err(|error| damaged(format!("the links of a tablet are unreadable: {error}")))?;
        Ok(BackupTwins::new(&record.unwrap_or_default(), &links.concat(), &backup.manifest))
    }

    fn new(record: &LayoutRecord, links: &[TabletLink], manifest: &Manifest) -> BackupTwins {
        let unused = record.running().filter(|change| change.is_first).map(|change| change.to.clone());
        let is_uncertain = manifest.has_several_moments();
        let moves =
            if is_uncertain { Moves::of_recovery(record, links, manifest) } else { Moves::of(record) };
        BackupTwins { moves, unused, stored: manifest.namespaces(), is_uncertain }
    }

    /// Chooses the twin named `wanted` in a backup from `recover`, where either twin may have the needed
    /// keys.
    pub fn preferring(mut self, wanted: Option<&Namespace>) -> BackupTwins {
        let wanted = wanted.filter(|name| self.is_uncertain && self.stored.contains(*name));
        for moved in &mut self.moves.0 {
            if wanted.is_some_and(|name| moved.rename(name).is_some()) {
                *moved = moved.reversed();
            }
        }
        self
    }

    /// Returns the namespaces that a recovery leaves out, although their keys may be needed.
    pub fn left_out(&self) -> Vec<Namespace> {
        let is_hidden = |name: &&Namespace| !name.is_settings() && !self.is_restored(name);
        self.stored.iter().filter(|_| self.is_uncertain).filter(is_hidden).cloned().collect()
    }

    /// Returns whether the rows of this namespace are data of applications.
    pub fn is_restored(&self, namespace: &Namespace) -> bool {
        namespace != records() && self.moves.serving(namespace) == *namespace
    }

    /// Returns whether a restore reads this chunk.
    pub fn selects(&self, selection: Selection<'_>, chunk: &Chunk) -> bool {
        selection.is_in(chunk) && self.is_restored(&chunk.namespace)
    }

    /// Returns the namespaces that can be restored.
    pub fn namespaces(&self) -> impl Iterator<Item = &Namespace> {
        self.stored.iter().filter(|name| self.is_restored(name))
    }

    /// Returns the name under which the backup has the data of either twin. `now` has the later moves.
    pub fn stored_name(&self, wanted: &Namespace, now: &Moves) -> Namespace {
        let twin = self.moves.twin_of(wanted);
        // If the first move was aborted later, its target may be another application's name by now.
        let is_unused = |moved: &MovedNamespace| {
            self.unused.as_ref() == Some(&moved.from) && moved.rename(wanted).is_some()
        };
        if self.moves.0.iter().any(is_unused) && now.twin_of(wanted) != twin {
            return wanted.clone();
        }
        if twin.is_some() || self.stored.contains(wanted) {
            return self.moves.serving(wanted);
        }
        now.twin_of(wanted).unwrap_or_else(|| wanted.clone())
    }

    /// Returns the moves that a cluster needs once it has the selected data. Its own moves take precedence.
    pub fn moves_after(&self, selection: Selection<'_>, now: Moves) -> Moves {
        let is_needed = |moved: &&MovedNamespace| {
            self.unused.as_ref() != Some(&moved.from)
                && selection.namespace.is_none_or(|name| moved.twins().side_of(name).is_some())
        };
        now.or(self.moves.0.iter().filter(is_needed).cloned())
    }

    /// Fails if two selected namespaces were independent in the backup, and are twins now.
    pub fn check_distinct(&self, selection: Selection<'_>, now: &Moves) -> Result<(), String> {
        let mut sources = BTreeMap::new();
        for name in self.namespaces().filter(|name| selection.has_namespace(name)) {
            if let Some(other) = sources.insert(now.serving(name), name) {
                return Err(format!("the backup has both {other} and {name}, which are one namespace now"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dkc_cluster::layout::Phase;
    use dkc_inventory::planning::NOTHING_LOST;
    use serde_json::json;

    use super::*;

    fn name(text: &str) -> Namespace {
        text.parse().unwrap()
    }

    fn spread() -> Moves {
        Moves(vec![MovedNamespace { from: name("{a}"), to: name("b") }])
    }

    /// Returns a backup from this phase of the first move from `{a}` to `b`.
    fn backup(phase: Option<Phase>, stored: &str) -> BackupTwins {
        twins_in(phase, &manifest(stored))
    }

    /// Each word of `stored` stands for one key in that namespace.
    fn manifest(stored: &str) -> Manifest {
        let chunk = |word: &str| Chunk { namespace: name(word), keys: 1, ..Chunk::default() };
        Manifest { chunks: stored.split(' ').map(chunk).collect(), ..crate::manifest::tests::manifest() }
    }

    fn recovery(stored: &str, loss: &str, in_inventory: &str) -> Manifest {
        let parameters = Some([("moved_namespaces".into(), in_inventory.parse().unwrap())].into());
        Manifest { recovered: vec![loss.into()], parameters, ..manifest(stored) }
    }

    fn twins_in(phase: Option<Phase>, manifest: &Manifest) -> BackupTwins {
        twins_with_links(phase, &[], manifest)
    }

    /// Each of `links` is the epoch of one tablet, and the twin that served there.
    fn twins_with_links(phase: Option<Phase>, links: &[(u64, Serving)], manifest: &Manifest) -> BackupTwins {
        let link = |&(epoch, serving): &(u64, Serving)| TabletLink {
            twins: spread().0[0].twins(),
            serving: Some(serving),
            epoch,
        };
        let (serving, other) = if phase == Some(Phase::Copying) { ("{a}", "b") } else { ("b", "{a}") };
        let change = json!({"from": "{a}", "to": "b", "phase": phase, "is_first": true, "copied_keys": 0, "total_keys": 0});
        let record = json!({"links": [{"serving": serving, "other": other}], "change": change});
        let record: Option<LayoutRecord> = phase.map(|_| serde_json::from_value(record).unwrap());
        BackupTwins::new(&record.unwrap_or_default(), &Vec::from_iter(links.iter().map(link)), manifest)
    }

    #[test]
    fn only_the_twin_that_served_is_restored_and_either_name_selects_it() {
        let (all, both) = (Selection::default(), "{a}-1 b-1 dkc-layouts.settings");
        for (twins, source, in_new_cluster) in [
            (backup(None, "{a}-1"), "{a}-1", Moves::default()),
            (backup(Some(Phase::Copying), both), "{a}-1", Moves::default()),
            (backup(Some(Phase::CleaningUp), both), "b-1", spread()),
        ] {
            assert_eq!(Vec::from_iter(twins.namespaces()), [&name(source)]);
            for typed in ["{a}-1", "b-1"] {
                assert_eq!(twins.stored_name(&name(typed), &spread()), name(source));
            }
            assert_eq!(twins.moves_after(all, Moves::default()), in_new_cluster);
            let gathered = Moves(vec![spread().0[0].reversed()]);
            assert_eq!(twins.moves_after(all, gathered).serving(&name(source)), name("{a}-1"));
            assert_eq!(twins.check_distinct(all, &spread()), Ok(()));
        }
    }

    #[test]
    fn the_target_of_an_aborted_move_does_not_select_the_source() {
        let twins = backup(Some(Phase::Copying), "{a}-1 b-1");
        assert_eq!(twins.stored_name(&name("b-1"), &Moves::default()), name("b-1"));
        assert_eq!(twins.stored_name(&name("{a}-1"), &Moves::default()), name("{a}-1"));
        assert!(!twins.is_restored(&name("b-1")));
    }

    #[test]
    fn namespaces_that_became_twins_later_are_never_merged() {
        let (twins, one) = (backup(None, "{a} b"), name("b"));
        assert!(twins.check_distinct(Selection::default(), &spread()).is_err());
        assert_eq!(
            twins.check_distinct(Selection { namespace: Some(&one), ..Selection::default() }, &spread()),
            Ok(())
        );
    }

    #[test]
    fn a_recovery_with_both_twins_names_the_omitted_one_and_can_restore_it() {
        for (phase, in_inventory, omitted) in
            [(Some(Phase::Copying), "none", name("b")), (None, "{a}:b", name("{a}"))]
        {
            assert!(backup(phase, "{a} b").left_out().is_empty());
            let twins = twins_in(phase, &recovery("{a} b", "LOST", in_inventory));
            assert_eq!(twins.check_distinct(Selection::default(), &spread()), Ok(()));
            assert_eq!(Vec::from_iter(&twins.left_out()), [&omitted]);
            let twins = twins.preferring(Some(&omitted));
            assert_eq!(twins.stored_name(&omitted, &spread()), omitted);
            assert_eq!(Vec::from_iter(twins.namespaces()), [&omitted]);
        }
        let ordinary = backup(Some(Phase::Copying), "{a} b").preferring(Some(&name("b")));
        assert!(!ordinary.is_restored(&name("b")));
    }

    #[test]
    fn a_recovery_keeps_the_twin_that_served_last_unless_it_has_lost_all_keys() {
        use Serving::{Neither, OneSlot, Spread};
        let (copying, done) = (Some(Phase::Copying), Some(Phase::Done));
        let (no_links, before, after): (&[_], &[_], &[_]) =
            (&[], &[(4, OneSlot)], &[(4, OneSlot), (8, Spread)]);
        for (phase, links, stored, loss, in_inventory, kept) in [
            (copying, before, "b", "LOST", "none", "b"),
            (copying, no_links, "{a} b", "LOST", "none", "{a}"),
            (copying, before, "{a} b b b", "LOST", "none", "{a}"),
            (copying, after, "{a} b b b", "LOST", "none", "b"),
            (copying, after, "{a} {a} {a} b", "LOST", "none", "b"),
            (copying, no_links, "{a} b", "LOST", "{a}:b", "b"),
            (copying, before, "{a} b b b", NOTHING_LOST, "{a}:b", "{a}"),
            (done, no_links, "{a} {a} b", "LOST", "{a}:b", "b"),
            (done, &[(4, OneSlot), (5, Neither)], "{a} {a} {a} b", "LOST", "none", "b"),
            (done, &[(16, OneSlot), (8, Spread)], "{a} b b b", "LOST", "{a}:b", "{a}"),
            (None, after, "{a} {a} {a} b", "LOST", "none", "b"),
            (None, no_links, "{a}", NOTHING_LOST, "{a}:b", "{a}"),
        ] {
            let twins = twins_with_links(phase, links, &recovery(stored, loss, in_inventory));
            assert_eq!(Vec::from_iter(twins.namespaces()), [&name(kept)], "{phase:?}, {links:?}, {stored}");
        }
    }

    #[test]
    fn a_moment_that_lacks_a_key_still_follows_its_record() {
        let mut moment = recovery("{a} b b b", "1 key left out", "none");
        moment.operation.clone_from(&moment.name);
        let twins = twins_in(Some(Phase::Copying), &moment).preferring(Some(&name("b")));
        assert_eq!(Vec::from_iter(twins.namespaces()), [&name("{a}")]);
        assert!(twins.left_out().is_empty());
    }
}
