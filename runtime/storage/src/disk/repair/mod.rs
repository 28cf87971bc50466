//! Checks the engine's files before the engine opens them, and repairs what it would get wrong.
//!
//! **Counts of dead values.** The engine deletes a blob file when its dead bytes equal its total. When it
//! drops whole tables, lsm-tree 3.1.14 deletes their blob files but keeps the counts, and after a restart it
//! uses the ids of those files again. A new file then inherits an old count, and is deleted with its live
//! values. So every start recomputes the counts from the tables. Ids are never reused while the engine runs.
//!
//! **Lost values and damaged blocks.** A compaction panics on a pointer to a missing blob file, and fails on
//! a damaged block, which would stop all groups forever. Such a table is replaced by a copy of its intact
//! entries. The catalog marks the groups that lose rows, and the server then rebuilds their replicas.
//!
//! *Invariant:* when the engine opens, the dead and the referenced values of each blob file add up to its
//! total, and the manifest counts no other file.
//!
//! *Invariant (D3):* the catalog marks a group before any of its rows is removed. Nothing is changed if the
//! meta group or a group's position would be lost, because the server cannot run without them.
//!
//! *Invariant:* an error of the disk removes a row only if it lasts, and only if the row's group has another
//! copy. No error is taken for a missing file.

pub(super) mod blob_files;
mod manifest;
mod reads;
mod sections;
mod strays;
mod tables;
#[cfg(test)]
mod tests;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dkc_base::ids::GroupId;
use dkc_base::ordering::Gather;
use dkc_platform::durable_file::{if_exists, sync_directory};
use dkc_platform::retry::Retry;
use lsm_tree::{KeyRange, Table, ValueType};

use self::blob_files::ValueCounts;
use self::manifest::{CURRENT_FILE, Manifest};
use self::reads::{Reads, disk_failure};
use self::tables::{Links, Tables};
pub(crate) use self::verify::verify;
use super::database::{ENGINE_DIRECTORY, KEYSPACES_DIRECTORY, write_catalog};
use super::tree::{TABLES_DIRECTORY, VALUES_DIRECTORY};
use crate::catalog::{CatalogEntry, CatalogFile, ROWS_LOST};
use crate::incarnation::{number_of, prefix};
use crate::row::{APPLIED_ROW, MEMBERSHIP_ROW};
use crate::{MayLoseRows, StorageError};

/// While this file exists, the next start reads all tables and verifies their checksums.
const CHECK_REQUEST_FILE: &str = "check-tables";
/// The directory that keeps the files in which live rows were lost, for an expert to examine.
const EVIDENCE_DIRECTORY: &str = "damaged";
const LOCK_FILE: &str = "lock";
/// An engine that was just closed may hold its lock a moment longer. fjall waits as long.
const LOCK_ATTEMPTS: u32 = 3;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

#[cfg(test)]
thread_local! {
    /// Makes this thread open stores unchecked, so that tests can show the engine's fault.
    pub static IS_SKIPPED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Asks the next start to verify all tables, because the engine has failed or has found damage.
pub(crate) fn request_check(directory: &Path) {
    // The request needs no sync. If it is lost, the engine meets the damage again.
    if let Err(error) = File::create(directory.join(CHECK_REQUEST_FILE)) {
        tracing::warn!(%error, "the next start will not check the tables");
    }
}

/// Checks and repairs the closed engine of the store in `directory`. Marks the groups that have lost rows in
/// `catalog`, on disk too.
pub(crate) fn check(
    directory: &Path,
    catalog: &mut CatalogFile,
    may_lose: MayLoseRows<'_>,
) -> Result<(), StorageError> {
    let engine = directory.join(ENGINE_DIRECTORY);
    let _lock = lock(&engine)?;
    // A killed process may have renamed the catalog or a manifest without syncing the directory. Files are
    // deleted on the strength of both, so a power cut must not bring their predecessors back.
    sync(directory)?;
    if !exists(&engine)? {
        return Ok(());
    }
    strays::set_aside(directory, &engine)?;
    let tree = rows_tree(&engine)?;
    let tables = match &tree {
        Some(tree) => numbered_files(&tree.join(TABLES_DIRECTORY))?.len(),
        None => 0,
    };
    if catalog.incarnations == 0 && tables <= 1 {
        // fjall cannot open a directory whose creation was interrupted. No group has written a row yet, and
        // the only table is the placeholder of a new store.
        fs::remove_dir_all(&engine).map_err(StorageError::io("remove", engine))?;
        return sync(directory);
    }
    let request = directory.join(CHECK_REQUEST_FILE);
    let is_requested = exists(&request)?;
    let reads_all = is_requested || catalog.groups.values().any(|entry| entry.commits == ROWS_LOST);
    if let Some(tree) = tree {
        sync(&tree)?;
        #[cfg(test)]
        if IS_SKIPPED.get() {
            return Ok(());
        }
        TreeCheck::new(directory, &tree)?.run(catalog, reads_all, may_lose)?;
    }
    if is_requested { fs::remove_file(&request).map_err(StorageError::io("remove", request)) } else { Ok(()) }
}

fn sync(directory: &Path) -> Result<(), StorageError> {
    sync_directory(directory).map_err(StorageError::io("sync", directory))
}

/// Unlike [`Path::exists`], this fails if the disk does.
pub(crate) fn exists(path: &Path) -> Result<bool, StorageError> {
    path.try_exists().map_err(StorageError::io("look at", path))
}

/// Returns the names in a directory that are numbers. A missing directory has none.
fn numbered_files(directory: &Path) -> Result<Vec<u64>, StorageError> {
    let (failed, mut numbers) = (|| StorageError::io("look at", directory), Vec::new());
    for entry in if_exists(fs::read_dir(directory)).map_err(failed())?.into_iter().flatten() {
        let name = entry.map_err(failed())?.file_name();
        numbers.extend(name.to_str().and_then(|name| name.parse::<u64>().ok()));
    }
    Ok(numbers)
}

/// Takes the engine's lock, if the engine was ever created, so that the files of a running one stay
/// untouched.
fn lock(engine: &Path) -> Result<Option<File>, StorageError> {
    let path = engine.join(LOCK_FILE);
    let file = match File::open(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(StorageError::io("open", &path))?,
    };
    let retry = Retry::times(LOCK_ATTEMPTS, LOCK_PAUSE);
    match retry.run_blocking(|| file.try_lock(), |locked| matches!(locked, Err(TryLockError::WouldBlock))) {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(StorageError::engine("recover")(fjall::Error::Locked)),
        Err(TryLockError::Error(error)) => Err(StorageError::io("lock", path)(error)),
    }
}

/// Returns the directory of the rows' keyspace. The newest keyspace is that one, because the conversion from
/// format 1 creates it last. Older ones are removed when the engine opens.
fn rows_tree(engine: &Path) -> Result<Option<PathBuf>, StorageError> {
    let keyspaces = engine.join(KEYSPACES_DIRECTORY);
    let Some(newest) = numbered_files(&keyspaces)?.into_iter().max() else { return Ok(None) };
    let tree = keyspaces.join(newest.to_string());
    let is_complete = exists(&tree.join(CURRENT_FILE))? && exists(&tree.join(VALUES_DIRECTORY))?;
    Ok(is_complete.then_some(tree))
}

struct TreeCheck<'d> {
    directory: &'d Path,
    tree: &'d Path,
    manifest: Manifest,
    tables: Tables,
    /// The totals of the listed blob files that can be opened.
    present: BTreeMap<u64, ValueCounts>,
}

fn sum<'l>(tables: impl Iterator<Item = &'l Links>) -> Links {
    let mut sum = Links::new();
    tables.flatten().for_each(|(file, counts)| *sum.entry(*file).or_default() += *counts);
    sum
}

impl<'d> TreeCheck<'d> {
    fn new(directory: &'d Path, tree: &'d Path) -> Result<TreeCheck<'d>, StorageError> {
        let manifest = Manifest::read(tree)?;
        let (mut present, reads) = (BTreeMap::new(), Reads::default());
        for id in manifest.blob_files.keys() {
            present.extend(blob_files::totals(tree, *id, &reads)?.map(|totals| (*id, totals)));
        }
        Ok(TreeCheck { directory, tree, tables: Tables::open(tree, &manifest, reads)?, manifest, present })
    }

    fn run(
        &self,
        catalog: &mut CatalogFile,
        reads_all: bool,
        may_lose: MayLoseRows<'_>,
    ) -> Result<(), StorageError> {
        let reads = &self.tables.reads;
        let listed = self.tables.all.iter().map(|table| tables::listed_links(table, reads));
        let listed: Vec<_> = listed.collect::<Result<_, _>>()?;
        let suspect = self.suspect_files(&sum(listed.iter().flatten()));
        let (mut links, mut damaged, mut losers) = (Vec::new(), Vec::new(), BTreeSet::new());
        for (table, listed) in self.tables.all.iter().zip(listed) {
            let is_intact = !reads_all || tables::has_right_checksum(table, reads)?;
            match listed {
                Some(listed) if is_intact && !listed.keys().any(|id| suspect.contains(id)) => {
                    links.push(listed)
                }
                listed => {
                    let found = self.inspect(table, &suspect, catalog, &mut losers)?;
                    links.push(found.links.clone());
                    if !is_intact || found.gap.is_some() || listed.as_ref() != Some(&found.links) {
                        damaged.push((table, found));
                    }
                }
            }
        }
        self.check_other_copies(&losers, catalog, may_lose)?;
        if losers.contains(&GroupId::META) {
            return Err(self.refusal("rows of the meta group cannot be read".into()));
        }
        let mut repaired = self.corrected_manifest(&sum(links.iter()))?;
        // A copy counts only once the manifest lists it, so a failure here leaves all groups as they were.
        for (table, found) in &damaged {
            tracing::warn!(table = table.id(), "replacing a damaged table with its intact entries");
            let copy = self.tables.copy_intact(table, (&suspect, &self.present), found)?;
            repaired.replace_table(table.id(), copy);
        }
        if !losers.is_empty() {
            self.mark(catalog, &losers)?;
            self.keep_evidence(&damaged);
        }
        if repaired == self.manifest {
            return Ok(());
        }
        tracing::info!(blob_files = suspect.len(), "correcting the manifest of the state store");
        repaired.write(self.tree)
    }

    fn dead_values(&self, id: u64) -> ValueCounts {
        self.manifest.dead_values.get(&id).copied().unwrap_or_default()
    }

    /// Returns the blob files that are missing although a table refers to them, or whose counts do not add
    /// up. Every pointer into them must be verified.
    fn suspect_files(&self, live: &Links) -> BTreeSet<u64> {
        let adds_up = |id: &u64| {
            let live = live.get(id).copied().unwrap_or_default();
            self.present.get(id).is_some_and(|total| total.is_sum_of(self.dead_values(*id), live))
        };
        live.keys().chain(self.present.keys()).filter(|id| !adds_up(id)).copied().gather()
    }

    /// Reads a table, and adds the groups that have lost a row in it to `losers`.
    fn inspect(
        &self,
        table: &Table,
        suspect: &BTreeSet<u64>,
        catalog: &CatalogFile,
        losers: &mut BTreeSet<GroupId>,
    ) -> Result<tables::Pass, StorageError> {
        let found = self.tables.pass(table, (suspect, &self.present), |entry, is_intact| {
            let (key, seqno) = (&entry.key.user_key, entry.key.seqno);
            if !is_intact && !self.tables.has_newer(key, seqno)? {
                self.check_positions(&KeyRange::new((key.clone(), key.clone())), seqno, catalog)?;
                losers.extend(catalog.owners_of(key).map(|(group, _)| group));
            }
            Ok(())
        })?;
        if let Some(gap) = &found.gap {
            self.check_positions(gap, table.get_highest_seqno(), catalog)?;
            let numbers = number_of(gap.min()).unwrap_or(0)..=number_of(gap.max()).unwrap_or(0);
            let is_hit = |(_, entry): &(&GroupId, &CatalogEntry)| {
                numbers.contains(&entry.incarnation)
                    || entry.rows.as_ref().is_some_and(|rows| numbers.contains(&rows.incarnation))
            };
            losers.extend(catalog.groups.iter().filter(is_hit).map(|(group, _)| *group));
        }
        Ok(found)
    }

    /// Fails if the applied position or the membership of a group may be among the `lost` keys, whose entries
    /// had sequence numbers up to `seqno`. With older ones, the replica would vote in an outdated group.
    fn check_positions(
        &self,
        lost: &KeyRange,
        seqno: u64,
        catalog: &CatalogFile,
    ) -> Result<(), StorageError> {
        for (group, entry) in &catalog.groups {
            let keys =
                [APPLIED_ROW, MEMBERSHIP_ROW].map(|row| [&prefix(entry.incarnation)[..], row].concat());
            for key in keys.iter().filter(|key| lost.contains_key(key)) {
                if !self.tables.has_newer(key, seqno)? {
                    return Err(self.refusal(format!("the applied position of group {group} cannot be read")));
                }
            }
        }
        Ok(())
    }

    /// Fails if the disk has failed to read a file, and one of the `losers` has no other copy. The file may
    /// become readable again, but a repair cannot be undone.
    fn check_other_copies(
        &self,
        losers: &BTreeSet<GroupId>,
        catalog: &CatalogFile,
        may_lose: MayLoseRows<'_>,
    ) -> Result<(), StorageError> {
        let Some(path) = self.tables.reads.failed_file() else { return Ok(()) };
        for (group, entry) in catalog.groups.iter().filter(|(group, _)| losers.contains(group)) {
            let row = self.tables.newest(&[&prefix(entry.incarnation)[..], MEMBERSHIP_ROW].concat())?;
            let membership = row.filter(|row| row.key.value_type == ValueType::Value);
            if !may_lose(membership.as_ref().map_or(&[][..], |row| &row.value[..])) {
                let why = format!("the disk keeps failing, and group {group} has no other replica");
                return Err(disk_failure(&path, &why));
            }
        }
        Ok(())
    }

    /// Returns the manifest without the blob files that cannot be opened, and with the counts that follow
    /// from the `live` values.
    fn corrected_manifest(&self, live: &Links) -> Result<Manifest, StorageError> {
        let mut manifest = self.manifest.clone();
        manifest.blob_files.retain(|id, _| self.present.contains_key(id));
        manifest.dead_values.retain(|id, _| self.present.contains_key(id));
        for (id, total) in &self.present {
            let live = live.get(id).copied().unwrap_or_default();
            if !total.is_sum_of(self.dead_values(*id), live) {
                let reason =
                    || self.refusal(format!("the tables refer to more values than blob file {id} has"));
                manifest.dead_values.insert(*id, total.without(live).ok_or_else(reason)?);
            }
        }
        Ok(manifest)
    }

    fn mark(&self, catalog: &mut CatalogFile, losers: &BTreeSet<GroupId>) -> Result<(), StorageError> {
        for (group, entry) in catalog.groups.iter_mut().filter(|(group, _)| losers.contains(group)) {
            tracing::error!(%group, "the replica has lost rows and must be rebuilt");
            entry.commits = ROWS_LOST;
        }
        write_catalog(self.directory, &catalog.render())
    }

    /// Links the files that the engine is about to delete into `EVIDENCE_DIRECTORY`. They may hold the last
    /// copy of some values. A failure is ignored, because the server needs none of them.
    fn keep_evidence(&self, damaged: &[(&Table, tables::Pass)]) {
        let evidence = self.directory.join(EVIDENCE_DIRECTORY);
        let _ = fs::create_dir_all(&evidence);
        for (table, _) in damaged {
            let _ = fs::hard_link(&*table.path, evidence.join(format!("table-{}", table.id())));
        }
        for id in self.manifest.blob_files.keys().filter(|id| !self.present.contains_key(id)) {
            let _ = fs::hard_link(blob_files::path_of(self.tree, *id), evidence.join(format!("blob-{id}")));
        }
    }

    fn refusal(&self, why: String) -> StorageError {
        StorageError::Damaged { path: self.directory.into(), why }
    }
}
