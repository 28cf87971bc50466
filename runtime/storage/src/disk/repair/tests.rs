//! Tests of stores with stale counts, lost values and damaged files.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use dkc_base::ids::TabletId;
use dkc_tablet::Rows;

use super::manifest::Manifest;
use super::*;
use crate::{Install, Storage, StorageOptions, TabletStore};

/// Enough values of `LARGE` bytes for three full blob files.
const ROWS: u16 = 400;
const LARGE: usize = 4_000;
const SMALL: usize = 100;

fn row(number: u16) -> Bytes {
    [&[4][..], &number.to_be_bytes()].concat().into()
}

/// Returns a value that does not compress, and differs for each row and `salt`.
fn value(salt: u64, number: u16, length: usize) -> Bytes {
    let mut value = vec![0; length];
    fastrand::Rng::with_seed(salt << 16 | u64::from(number)).fill(&mut value);
    value.into()
}

struct Store {
    storage: Option<Storage>,
    directory: tempfile::TempDir,
}

impl Store {
    fn new() -> Store {
        let mut store = Store { storage: None, directory: tempfile::tempdir().unwrap() };
        store.reopen();
        store
    }

    fn try_reopen(&mut self) -> Result<(), StorageError> {
        self.storage = None;
        self.storage = Some(Storage::open(self.directory.path(), StorageOptions::default())?);
        Ok(())
    }

    fn reopen(&mut self) {
        self.try_reopen().unwrap();
    }

    /// Opens the store without the check and repair of the engine's files.
    fn reopen_unchecked(&mut self) {
        IS_SKIPPED.set(true);
        self.reopen();
        IS_SKIPPED.set(false);
    }

    /// Opens the store on a disk that fails the reads of the check for which `fault` returns true. All groups
    /// have another replica if `is_replicated` is set.
    fn reopen_failing(
        &mut self,
        is_replicated: bool,
        fault: impl FnMut(&Path) -> bool + 'static,
    ) -> Result<(), StorageError> {
        self.storage = None;
        reads::FAULT.set(Some(Box::new(fault)));
        let may_lose = |membership: &[u8]| is_replicated && membership == b"members";
        let opened = Storage::open_with(self.directory.path(), StorageOptions::default(), &may_lose);
        reads::FAULT.set(None);
        self.storage = Some(opened?);
        Ok(())
    }

    /// Returns a store whose next start copies a table, although tablet 0 has lost only overwritten values.
    /// Tablet 1 has live rows in the same table.
    fn with_a_harmless_loss() -> Store {
        let store = Store::new();
        store.install(0, 1, LARGE);
        store.install(1, 3, SMALL);
        store.compact();
        let changes = (0..ROWS).map(|number| (row(number).to_vec(), Some(value(2, number, SMALL))));
        store.tablet(0).commit(changes.collect(), Bytes::from_static(b"next"), None).unwrap();
        tokio::runtime::Runtime::new().unwrap().block_on(store.storage().ingest()).unwrap();
        fs::remove_file(store.blob_file(0)).unwrap();
        store
    }

    fn storage(&self) -> &Storage {
        self.storage.as_ref().unwrap()
    }

    fn tablet(&self, tablet: u16) -> TabletStore {
        self.storage().tablet(TabletId(tablet)).unwrap()
    }

    fn fill(&self, store: TabletStore, salt: u64, length: usize) {
        let mut install = Install::begin(store).unwrap();
        install
            .add_chunk((0..ROWS).map(|number| (row(number), value(salt, number, length))).collect())
            .unwrap();
        install.finish(Bytes::from_static(b"applied"), Some(Bytes::from_static(b"members"))).unwrap();
    }

    fn install(&self, tablet: u16, salt: u64, length: usize) {
        self.fill(self.tablet(tablet), salt, length);
    }

    fn check(&self, tablet: u16, salt: u64, length: usize) {
        let store = self.tablet(tablet);
        for number in 0..ROWS {
            assert!(store.get(&row(number)).unwrap() == Some(value(salt, number, length)), "row {number}");
        }
    }

    fn drop_tablet(&self, tablet: u16) {
        self.storage().drop_tablet(TabletId(tablet), Bytes::new()).unwrap();
        self.storage().forget_ended().unwrap();
    }

    fn compact(&self) {
        self.storage().shared.engine.merge(true).unwrap();
    }

    fn tree(&self) -> PathBuf {
        rows_tree(&self.directory.path().join(ENGINE_DIRECTORY)).unwrap().unwrap()
    }

    fn manifest(&self) -> Manifest {
        Manifest::read(&self.tree()).unwrap()
    }

    fn blob_file(&self, place: usize) -> PathBuf {
        blob_files::path_of(&self.tree(), *self.manifest().blob_files.keys().nth(place).unwrap())
    }

    fn only_table(&self) -> PathBuf {
        let manifest = self.manifest();
        assert_eq!(manifest.tables().count(), 1);
        self.tree().join(TABLES_DIRECTORY).join(manifest.tables().next().unwrap().id.to_string())
    }

    /// Asserts that no read of the tablet succeeds, not even of a row that is intact.
    fn check_unreadable(&self, tablet: u16) {
        let store = self.tablet(tablet);
        let is_refused = |error| matches!(error, Some(StorageError::Unreadable(_)));
        assert!(is_refused(store.unreadable()));
        assert!(is_refused(store.get(&row(ROWS - 1)).err()));
        assert!(is_refused(store.scan(b"", &mut |_, _| true).err()));
        assert!(is_refused(store.snapshot().unwrap().chunk(None, 1, None).err()));
    }

    /// Brings the store into the state in which the engine counts the live blob files of tablet 1 as dead.
    fn with_stale_counts() -> Store {
        let mut store = Store::new();
        store.install(0, 1, SMALL);
        // After each of the two restarts, the ids of blob files begin at 0.
        store.reopen();
        store.install(1, 2, LARGE);
        store.drop_tablet(1);
        store.reopen_unchecked();
        store.install(1, 3, LARGE);
        store
    }
}

fn flip(path: &Path, offset: u64) {
    let (file, mut byte) = (File::options().read(true).write(true).open(path).unwrap(), [0]);
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[!byte[0]], offset).unwrap();
}

#[test]
fn values_survive_a_drop_a_restart_and_a_snapshot_of_the_same_size() {
    let mut store = Store::new();
    store.install(0, 1, LARGE);
    store.drop_tablet(0);
    assert!(!store.manifest().dead_values.is_empty(), "the engine still leaves counts behind");
    store.reopen();
    store.install(0, 2, LARGE);
    store.compact();
    store.check(0, 2, LARGE);
}

#[test]
fn stale_counts_of_live_files_are_corrected_at_the_start() {
    let mut store = Store::with_stale_counts();
    store.reopen();
    store.compact();
    store.check(1, 3, LARGE);
    // With right counts, the files go when their values do.
    store.drop_tablet(1);
    store.compact();
    assert_eq!(store.manifest().blob_files.len(), 0);
}

#[test]
fn the_start_of_a_healthy_store_writes_no_manifest() {
    let mut store = Store::new();
    store.install(0, 1, LARGE);
    store.tablet(0).commit([(row(0).to_vec(), None)].into(), Bytes::from_static(b"next"), None).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(store.storage().ingest()).unwrap();
    store.compact();
    store.storage = None;
    let (before, directory) = (store.manifest(), store.directory.path());
    assert_eq!(before.dead_values.len(), 1);
    request_check(directory);
    let text = crate::disk::database::read_catalog(directory).unwrap().unwrap();
    check(directory, &mut CatalogFile::parse(&text, directory).unwrap(), &|_| false).unwrap();
    assert_eq!(store.manifest(), before);
}

#[test]
fn a_store_that_has_lost_blob_files_opens_and_keeps_its_other_tablets() {
    for is_id_reused in [false, true] {
        let mut store = Store::with_stale_counts();
        // This deletes the blob files of tablet 1.
        store.storage().shared.engine.release().unwrap();
        assert_eq!(store.manifest().blob_files.len(), 0);
        if is_id_reused {
            // The pointers of tablet 1 now lead to the values of tablet 2, which have valid checksums.
            store.reopen_unchecked();
            store.install(2, 4, LARGE);
        }
        for _ in 0..2 {
            store.reopen();
            store.compact();
            store.check_unreadable(1);
            store.check(0, 1, SMALL);
        }
        store.install(1, 5, LARGE);
        store.reopen();
        store.compact();
        store.check(1, 5, LARGE);
        if is_id_reused {
            store.check(2, 4, LARGE);
        }
    }
}

#[test]
fn a_damaged_value_stops_only_its_tablet() {
    let store = Store::new();
    store.install(0, 1, LARGE);
    store.install(1, 2, LARGE);
    flip(&store.blob_file(0), 100);
    assert!(store.tablet(0).unreadable().is_none());
    assert!(matches!(store.tablet(0).get(&row(0)), Err(StorageError::Unreadable(_))));
    store.check_unreadable(0);
    store.check(1, 2, LARGE);
    store.install(0, 3, LARGE);
    store.check(0, 3, LARGE);
}

/// Returns where the table of contents of a table or blob file starts.
fn position_of_contents(path: &Path) -> u64 {
    fs::read(path).unwrap().windows(4).rposition(|bytes| bytes == b"TOC!").unwrap() as u64
}

#[test]
fn a_value_whose_length_has_grown_is_an_error() {
    let store = Store::new();
    store.install(0, 1, LARGE);
    let file = File::options().write(true).open(store.blob_file(0)).unwrap();
    // This is the third byte of the first value's length.
    std::os::unix::fs::FileExt::write_all_at(&file, &[0x10], 32).unwrap();
    assert!(matches!(store.tablet(0).get(&row(0)), Err(StorageError::Unreadable(_))));
}

#[test]
fn a_verification_finds_damage_that_the_cache_hides() {
    let verify = |store: &Store, tablet| store.tablet(tablet).snapshot().unwrap().verify(&mut |_| true);
    let damages: [fn(&Store); 5] = [
        |store| flip(&store.only_table(), position_of_contents(&store.only_table()) + 7),
        |store| flip(&store.blob_file(0), 10 * LARGE as u64),
        |store| fs::remove_file(store.blob_file(1)).unwrap(),
        |store| File::options().write(true).open(store.blob_file(0)).unwrap().set_len(1_000).unwrap(),
        |store| flip(&store.only_table(), 100),
    ];
    for damage in damages {
        let store = Store::new();
        store.install(1, 1, LARGE);
        store.compact();
        store.check(1, 1, LARGE);
        verify(&store, 1).unwrap();
        damage(&store);
        store.check(1, 1, LARGE);
        assert!(verify(&store, 1).is_err());
        store.check_unreadable(1);
    }
}

#[test]
fn a_recorded_loss_survives_a_restart_and_a_recovery_reads_the_other_rows() {
    let mut store = Store::new();
    store.install(1, 1, LARGE);
    flip(&store.blob_file(0), 10 * LARGE as u64);
    store.reopen();
    let lost = (0..ROWS).find(|number| store.tablet(1).get(&row(*number)).is_err()).unwrap();
    store.tablet(1).record_loss().unwrap();
    store.reopen();
    let tablet = store.tablet(1);
    assert!(tablet.unreadable().is_some());

    tablet.accept_loss().unwrap();
    let snapshot = tablet.snapshot().unwrap();
    let want: Vec<_> = (0..ROWS).filter(|it| *it != lost).map(|it| (row(it), value(1, it, LARGE))).collect();
    for rows in [&tablet as &dyn Rows<Error = StorageError>, &snapshot] {
        assert_eq!(rows.get(&row(lost)).unwrap(), None);
        let mut found = Vec::new();
        let mut visit = |row: &[u8], value: &[u8]| {
            found.push((Bytes::copy_from_slice(row), Bytes::copy_from_slice(value)));
            true
        };
        rows.scan(&row(0), &mut visit).unwrap();
        assert!(found == want);
    }
}

#[tokio::test]
async fn moving_values_steps_over_a_damaged_one_and_reports_it() {
    let store = Store::new();
    store.install(0, 1, LARGE);
    store.install(1, 2, LARGE);
    flip(&store.blob_file(0), 5 * LARGE as u64 + 1_000);
    let permit = store.storage().shared.ingestion_lock.clone().lock_owned().await;
    store.storage().move_values(Some(permit)).await.unwrap();
    store.check_unreadable(0);
    store.check(1, 2, LARGE);
}

#[test]
fn a_missing_or_truncated_blob_file_stops_only_its_tablet() {
    let damages: [fn(&Path); 4] = [
        |path| flip(path, position_of_contents(path) + 7),
        |path| fs::remove_file(path).unwrap(),
        |path| File::options().write(true).open(path).unwrap().set_len(50_000).unwrap(),
        |path| fs::write(path, b"").unwrap(),
    ];
    for damage in damages {
        let mut store = Store::new();
        store.install(0, 1, LARGE);
        store.install(1, 2, LARGE);
        store.compact();
        damage(&store.blob_file(1));
        store.reopen();
        store.compact();
        store.check_unreadable(0);
        store.check(1, 2, LARGE);
        assert_ne!(fs::read_dir(store.directory.path().join(EVIDENCE_DIRECTORY)).unwrap().count(), 0);
    }
}

#[test]
fn a_lost_value_that_was_overwritten_does_no_harm() {
    let mut store = Store::new();
    store.install(0, 1, LARGE);
    let changes = (0..ROWS).map(|number| (row(number).to_vec(), Some(value(2, number, SMALL))));
    store.tablet(0).commit(changes.collect(), Bytes::from_static(b"next"), None).unwrap();
    tokio::runtime::Runtime::new().unwrap().block_on(store.storage().ingest()).unwrap();
    fs::remove_file(store.blob_file(0)).unwrap();
    store.reopen();
    store.compact();
    store.check(0, 2, SMALL);
}

#[test]
fn a_damaged_block_fails_one_compaction_and_then_stops_only_its_tablet() {
    let mut store = Store::new();
    (0..3).for_each(|tablet| store.install(tablet, tablet.into(), SMALL));
    store.compact();
    let table = store.only_table();
    flip(&table, fs::metadata(&table).unwrap().len() / 2);
    assert!(store.storage().shared.engine.merge(true).is_err());
    store.reopen();
    store.compact();
    store.check_unreadable(1);
    store.check(0, 0, SMALL);
    store.check(2, 2, SMALL);
}

#[test]
fn a_store_that_has_lost_rows_of_the_meta_group_is_refused_unchanged() {
    let mut store = Store::new();
    store.fill(store.storage().meta().unwrap(), 1, LARGE);
    store.storage = None;
    let (before, path) = (store.manifest(), store.blob_file(0));
    let content = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    assert!(store.try_reopen().is_err_and(|error| error.is_damage()));
    assert_eq!(store.manifest(), before);
    fs::write(path, content).unwrap();
    store.reopen();
    assert_eq!(store.storage().meta().unwrap().get(&row(0)).unwrap(), Some(value(1, 0, LARGE)));
}

/// Whatever byte of a table is damaged, a tablet has all its values or is unreadable, or the store is
/// refused.
#[test]
fn no_damaged_byte_of_a_table_gives_a_wrong_answer() {
    let mut random = fastrand::Rng::with_seed(1);
    for round in 0..24 {
        let mut store = Store::new();
        let lengths = [SMALL, 600, SMALL];
        (0..3).for_each(|tablet| store.install(tablet, tablet.into(), lengths[usize::from(tablet)]));
        store.compact();
        store.storage = None;
        // The index, the filter, the links and the trailer are at the end.
        let bytes = fs::metadata(store.only_table()).unwrap().len();
        flip(&store.only_table(), random.u64(if round % 2 == 0 { 0 } else { bytes - 4_000 }..bytes));
        request_check(store.directory.path());
        if let Err(error) = store.try_reopen() {
            assert!(error.is_damage(), "{error}");
            continue;
        }
        store.compact();
        for tablet in (0..3).filter(|tablet| store.tablet(*tablet).unreadable().is_none()) {
            store.check(tablet, tablet.into(), lengths[usize::from(tablet)]);
        }
    }
}

#[test]
fn passing_read_errors_cost_no_row() {
    let healthy = Store::new();
    healthy.install(0, 2, SMALL);
    healthy.install(1, 3, LARGE);
    for (mut store, length) in [(healthy, LARGE), (Store::with_a_harmless_loss(), SMALL)] {
        request_check(store.directory.path());
        // Every read succeeds only at its last attempt.
        let mut attempts = 0_u32;
        let fault = move |_: &Path| {
            attempts += 1;
            !attempts.is_multiple_of(4)
        };
        store.reopen_failing(true, fault).unwrap();
        store.compact();
        store.check(0, 2, SMALL);
        store.check(1, 3, length);
    }
}

#[test]
fn a_lasting_read_error_costs_rows_only_if_they_have_another_copy() {
    let mut store = Store::new();
    store.install(0, 1, LARGE);
    store.install(1, 2, LARGE);
    let bad_file = store.blob_file(1);
    let fault = move |path: &Path| path == bad_file;

    let error = store.reopen_failing(false, fault.clone()).unwrap_err();
    assert!(!error.is_damage() && error.to_string().contains("has no other replica"), "{error}");
    store.reopen();
    store.check(0, 1, LARGE);

    store.reopen_failing(true, fault).unwrap();
    store.compact();
    store.check_unreadable(0);
    store.check(1, 2, LARGE);
}

#[test]
fn a_disk_that_fails_for_a_while_during_a_repair_costs_the_only_copy_no_row() {
    // The outage is long enough to count as lasting. It hits the inspection of the table, or its copy.
    for first in (0..2_000_u32).step_by(400) {
        let (mut store, mut attempts) = (Store::with_a_harmless_loss(), 0);
        let fault = move |_: &Path| {
            attempts += 1;
            (first..first + 8).contains(&attempts)
        };
        if store.reopen_failing(false, fault).is_err() {
            store.reopen();
        }
        store.compact();
        store.check(0, 2, SMALL);
        store.check(1, 3, SMALL);
    }
}

#[test]
fn foreign_files_and_directories_are_set_aside_and_the_store_opens() {
    let mut store = Store::new();
    store.install(0, 1, LARGE);
    let tree = store.tree();
    fs::create_dir(tree.with_extension("copy")).unwrap();
    fs::create_dir(tree.join(VALUES_DIRECTORY).join("notes")).unwrap();
    fs::write(tree.join(TABLES_DIRECTORY).join("notes"), "kept").unwrap();
    store.reopen();
    store.check(0, 1, LARGE);
    let strays = store.directory.path().join(strays::STRAYS_DIRECTORY);
    assert_eq!(fs::read_dir(&strays).unwrap().count(), 3);
    assert_eq!(fs::read_to_string(strays.join("notes")).unwrap(), "kept");
}
