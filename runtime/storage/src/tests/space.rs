//! Tests how much disk space the store uses compared with its live data, when rows are overwritten, deleted
//! or expired.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use bytes::Bytes;
use dkc_tablet::{Changes, Rows};

use crate::*;

const TABLET: TabletId = TabletId(1);
/// The limit on the size of the files at any time, in percent of the live data, plus a fixed allowance.
const FILES_MAX_PERCENT: u64 = 250;
const REST_BYTES: u64 = 1 << 20;
/// One ingestion writes this fraction (1/n) of all keys.
const GENERATIONS: u64 = 4;

/// A tablet under test, with the rows that were written to it.
struct Load {
    storage: Storage,
    store: TabletStore,
    live: BTreeMap<Vec<u8>, u64>,
    random: u64,
    /// Incompressible bytes.
    noise: Bytes,
    commits: u64,
    /// The peak size of the files, in percent of the live data at that time.
    worst_percent: u64,
    directory: tempfile::TempDir,
}

fn noise() -> Bytes {
    let mut state = 1_u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    };
    (0..4 << 20).map(|_| next()).collect::<Vec<_>>().into()
}

/// Keys are spread over all slots, as by their hashes.
fn row(key: u64) -> Vec<u8> {
    let slot = (key.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 50) as u16;
    [&[4][..], &slot.to_be_bytes(), &key.to_be_bytes()].concat()
}

impl Load {
    fn new() -> Load {
        let directory = tempfile::tempdir().unwrap();
        let storage = Storage::open(directory.path(), StorageOptions::default()).unwrap();
        let store = storage.tablet(TABLET).unwrap();
        Load {
            storage,
            store,
            live: BTreeMap::new(),
            random: 1,
            noise: noise(),
            commits: 0,
            worst_percent: 0,
            directory,
        }
    }

    fn random(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }

    fn value(&mut self, bytes: usize) -> Bytes {
        let from = self.random() as usize % (self.noise.len() - bytes);
        self.noise.slice(from..from + bytes)
    }

    /// Writes these keys in one ingestion, or removes those without a length. Then reclaims space as the
    /// daemon does.
    async fn write(&mut self, keys: impl Iterator<Item = (u64, Option<usize>)>) {
        let mut changes = Changes::new();
        for (key, bytes) in keys {
            let (row, value) = (row(key), bytes.map(|bytes| self.value(bytes)));
            match &value {
                Some(value) => drop(self.live.insert(row.clone(), (row.len() + value.len()) as u64)),
                None => drop(self.live.remove(&row)),
            }
            changes.insert(row, value);
        }
        self.commits += 1;
        self.store.commit(changes, self.commits.to_string().into(), None).unwrap();
        self.storage.ingest().await.unwrap();
        self.reclaim().await;
    }

    async fn reclaim(&mut self) {
        while let ReclaimOutcome::Some { .. } = self.storage.reclaim(self.live_bytes()).await.unwrap() {
            self.sample_disk_usage();
        }
        self.sample_disk_usage();
    }

    fn live_bytes(&self) -> u64 {
        self.live.values().sum()
    }

    fn disk_bytes(&self) -> u64 {
        // This deletes the files of dropped snapshots.
        self.storage.shared.engine.trim_pinned();
        let files = ["tables", "blobs"].map(|kind| engine_files(self.directory.path(), kind));
        files.iter().flatten().map(|(_, bytes)| bytes).sum()
    }

    fn sample_disk_usage(&mut self) {
        let (live, disk) = (self.live_bytes(), self.disk_bytes());
        if live > REST_BYTES {
            self.worst_percent = self.worst_percent.max(disk * 100 / live);
        }
    }

    /// Checks that the store has exactly the live rows.
    fn check(&self) {
        let mut found = 0;
        let view = self.store.snapshot().unwrap();
        view.scan(&[4], &mut |row, value| {
            assert_eq!(self.live.get(row), Some(&((row.len() + value.len()) as u64)));
            found += 1;
            true
        })
        .unwrap();
        assert_eq!(found, self.live.len());
    }
}

/// Each key is written that many times, in random order.
async fn check_overwritten(keys: u64, bytes: usize, times: u64) {
    let mut load = Load::new();
    for _ in 0..times * GENERATIONS {
        let chosen: Vec<u64> = (0..keys / GENERATIONS).map(|_| load.random() % keys).collect();
        load.write(chosen.into_iter().map(|key| (key, Some(bytes)))).await;
    }
    load.check();
    assert!(load.worst_percent <= FILES_MAX_PERCENT, "{bytes} bytes: {} %", load.worst_percent);
}

#[tokio::test]
async fn the_space_of_overwritten_400_byte_values_is_reclaimed() {
    check_overwritten(20_000, 400, 5).await;
}

#[tokio::test]
async fn the_space_of_overwritten_520_byte_values_is_reclaimed() {
    check_overwritten(16_000, 520, 5).await;
}

#[tokio::test]
async fn the_space_of_overwritten_1000_byte_values_is_reclaimed() {
    check_overwritten(8_000, 1_000, 10).await;
}

#[tokio::test]
async fn the_space_of_overwritten_8000_byte_values_is_reclaimed() {
    check_overwritten(1_000, 8_000, 5).await;
}

#[tokio::test]
async fn the_space_of_overwritten_megabyte_values_is_reclaimed() {
    check_overwritten(16, 1 << 20, 5).await;
}

#[tokio::test]
async fn a_few_frequently_written_keys_do_not_grow_the_disk_usage() {
    let mut load = Load::new();
    load.write((0..10_000).map(|key| (key, Some(1_000)))).await;
    for _ in 0..60 {
        load.write((0..500).map(|key| (key, Some(2_000)))).await;
    }
    load.check();
    assert!(load.worst_percent <= FILES_MAX_PERCENT, "{} %", load.worst_percent);
}

fn tables(directory: &Path) -> Vec<(PathBuf, u64)> {
    engine_files(directory, "tables")
}

/// Returns the files in this subdirectory of each keyspace, with their sizes.
fn engine_files(directory: &Path, kind: &str) -> Vec<(PathBuf, u64)> {
    let files = |directory: &Path| std::fs::read_dir(directory).unwrap().map(Result::unwrap);
    files(&directory.join(disk::database::ENGINE_DIRECTORY).join("keyspaces"))
        .map(|keyspace| keyspace.path().join(kind))
        .filter(|directory| directory.exists())
        .flat_map(|directory| files(&directory))
        .map(|file| (file.path(), file.metadata().map_or(0, |metadata| metadata.len())))
        .collect()
}

/// Without early compaction, the engine rewrites all rows at every eighth ingestion.
#[tokio::test]
async fn small_ingestions_do_not_rewrite_a_large_store_repeatedly() {
    const KEYS: u64 = 40_000;
    let mut load = Load::new();
    load.write((0..KEYS).map(|key| (key, Some(400)))).await;
    let mut seen: BTreeMap<PathBuf, u64> = tables(load.directory.path()).into_iter().collect();
    let store_bytes: u64 = seen.values().sum();
    for round in 0..70 {
        // Use a different length each time, to distinguish older rows from newer ones. Some rows are deleted.
        let chosen: Vec<u64> = (0..150).map(|_| load.random() % KEYS).collect();
        load.write(
            chosen.into_iter().map(|key| (key, (key % 7 != round % 7).then_some(300 + round as usize))),
        )
        .await;
        seen.extend(tables(load.directory.path()));
    }
    load.check();
    for key in 0..KEYS {
        let found = load.store.get(&row(key)).unwrap().map(|value| (row(key).len() + value.len()) as u64);
        assert_eq!(found, load.live.get(&row(key)).copied(), "key {key}");
    }
    let written_bytes = seen.values().sum::<u64>() - store_bytes;
    assert!(written_bytes < 3 * store_bytes, "{written_bytes} bytes written into a store of {store_bytes}");
}

/// The tombstones are too few to fill a table, but must reach the last level.
#[tokio::test]
async fn deleting_a_few_large_values_frees_their_space_beside_many_small_rows() {
    let mut load = Load::new();
    load.write((0..25_000).map(|key| (key, Some(if key < 20 { 1 << 20 } else { 400 })))).await;
    load.write((0..20).map(|key| (key, None))).await;
    load.check();
    assert!(load.disk_bytes() <= load.live_bytes() * 3 / 2, "{} bytes", load.disk_bytes());
}

/// Expired rows are removed by ordinary writes too.
#[tokio::test]
async fn the_space_of_deleted_rows_is_reclaimed() {
    let mut load = Load::new();
    for _ in 0..3 {
        load.write((0..10_000).map(|key| (key, Some(1_000)))).await;
        load.write((0..10_000).filter(|key| key % 10 != 0).map(|key| (key, None))).await;
        load.check();
        let (live, disk) = (load.live_bytes(), load.disk_bytes());
        assert!(disk <= live * FILES_MAX_PERCENT / 100 + REST_BYTES, "{disk} bytes on the disk, {live} live");
    }
    load.write((0..10_000).map(|key| (key, None))).await;
    load.check();
    assert!(load.disk_bytes() <= REST_BYTES, "{} bytes for nothing", load.disk_bytes());
}

/// A transfer to a new replica and a backup both hold a snapshot like this.
#[tokio::test]
async fn an_open_snapshot_stays_readable_and_keeps_no_later_files() {
    const KEYS: u64 = 4_000;
    for bytes in [400, 1_000] {
        let mut load = Load::new();
        load.write((0..KEYS).map(|key| (key, Some(bytes)))).await;
        load.write((0..KEYS).step_by(9).map(|key| (key, (key % 2 == 0).then_some(bytes)))).await;
        let expected: Changes = (0..KEYS).map(|key| (row(key), load.store.get(&row(key)).unwrap())).collect();
        let (snapshot, pinned) = (load.store.snapshot().unwrap(), load.disk_bytes());
        let files_max = |load: &Load| load.live_bytes() * FILES_MAX_PERCENT / 100;
        for round in 0..12 {
            load.write((0..KEYS).map(|key| (key, Some(bytes)))).await;
            let disk = load.disk_bytes();
            assert!(disk <= pinned + files_max(&load), "{bytes} bytes, round {round}: {disk} on the disk");
        }
        let found = snapshot.chunk(None, usize::MAX, None).unwrap().rows;
        let live =
            expected.iter().filter_map(|(row, value)| Some((Bytes::from(row.clone()), value.clone()?)));
        assert!(found.into_iter().eq(live));
        assert!(expected.iter().all(|(row, value)| snapshot.get(row).unwrap() == *value));
        snapshot.verify(&mut |_| true).unwrap();
        assert!(load.storage.disk_bytes() >= load.live_bytes() + pinned / 2, "pinned files are reported");
        let before = load.disk_bytes();
        drop(snapshot);
        load.reclaim().await;
        load.check();
        let disk = load.disk_bytes();
        assert!(disk <= files_max(&load).min(before - pinned / 2), "{disk} of {before} bytes are left");
    }
}

#[tokio::test]
async fn an_open_snapshot_keeps_no_files_of_other_tablets() {
    for bytes in [400, 1_000] {
        let mut load = Load::new();
        let (other, value) = (load.storage.tablet(TabletId(2)).unwrap(), load.value(bytes));
        other.commit(Changes::from_iter([(row(0), Some(value.clone()))]), "1".into(), None).unwrap();
        load.storage.ingest().await.unwrap();
        load.write((0..5_000).map(|key| (key, Some(bytes)))).await;
        let snapshot = other.snapshot().unwrap();
        load.write((0..5_000).map(|key| (key, None))).await;
        assert!(load.disk_bytes() <= REST_BYTES, "{bytes} bytes: {} on the disk", load.disk_bytes());
        assert_eq!(snapshot.get(&row(0)).unwrap(), Some(value));
    }
}

/// The engine's own rewriting of partly dead blob files would panic here.
async fn check_half_dead_files(directory: &Path) {
    let storage = Storage::open(directory, StorageOptions::default()).unwrap();
    let stores = [TABLET, TabletId(2)].map(|tablet| storage.tablet(tablet).unwrap());
    let snapshot = stores[0].snapshot().unwrap();
    for commit in 1..=12_u8 {
        for store in &stores {
            let changes = (0..50).map(|key| (row(key), Some(Bytes::from(vec![commit; 1_000])))).collect();
            store.commit(changes, Bytes::from(vec![commit]), None).unwrap();
        }
        storage.ingest().await.unwrap();
    }
    storage.drop_tablet(TabletId(2), Bytes::new()).unwrap();
    for _ in 0..3 {
        storage.shared.engine.merge(false).unwrap();
    }
    assert_eq!(stores[0].get(&row(7)).unwrap(), Some(Bytes::from(vec![12; 1_000])));
    assert_eq!(snapshot.get(&row(7)).unwrap(), None);
}

#[tokio::test]
async fn a_tablet_is_dropped_while_a_snapshot_is_read() {
    check_half_dead_files(tempfile::tempdir().unwrap().path()).await;
}

#[tokio::test]
async fn a_tablet_is_dropped_while_a_snapshot_is_read_in_a_store_of_an_earlier_release() {
    use fjall::{KeyspaceCreateOptions, KvSeparationOptions};
    let directory = tempfile::tempdir().unwrap();
    let options = StorageOptions::default();
    disk::prepare(directory.path(), &options, &|_| false).unwrap();
    let database = disk::database::open_database(directory.path(), &options, None).unwrap();
    let separation = KvSeparationOptions::default().separation_threshold(512);
    let options = || KeyspaceCreateOptions::default().with_kv_separation(Some(separation.clone()));
    drop(database.keyspace(disk::database::ROWS_KEYSPACE, options).unwrap());
    drop(database);
    check_half_dead_files(directory.path()).await;
}

/// The environment variable that passes the store's directory to the child process.
const CHILD_DIRECTORY: &str = "DKCD_TEST_SPACE_DIRECTORY";
const CHILD_KEYS: u64 = 500;
const CHILD_VALUE_BYTES: usize = 2_000;

/// Returns all keys, with values that identify the commit.
fn of_commit(noise: &Bytes, number: usize) -> Changes {
    let value = |key: u64| noise.slice(number * 100 + key as usize..).slice(..CHILD_VALUE_BYTES);
    (0..CHILD_KEYS).map(|key| (row(key), Some(value(key)))).collect()
}

fn applied(store: &TabletStore) -> usize {
    store.applied().map_or(0, |applied| String::from_utf8(applied.to_vec()).unwrap().parse().unwrap())
}

/// The body of the child process that the next test kills.
#[tokio::test]
#[ignore = "runs only as the child process of another test"]
async fn child_process_that_reclaims_space() {
    let Ok(directory) = std::env::var(CHILD_DIRECTORY) else { return };
    let storage = Storage::open(Path::new(&directory), StorageOptions::default()).unwrap();
    let (store, noise) = (storage.tablet(TABLET).unwrap(), noise());
    for number in applied(&store) + 1..usize::MAX {
        store.commit(of_commit(&noise, number), number.to_string().into(), None).unwrap();
        storage.ingest().await.unwrap();
        println!("ingested {number}");
        while let ReclaimOutcome::Some { .. } =
            storage.reclaim(CHILD_KEYS * CHILD_VALUE_BYTES as u64).await.unwrap()
        {
            println!("reclaimed");
        }
    }
}

#[test]
fn kill_9_while_space_is_reclaimed_loses_nothing() {
    let (directory, noise) = (tempfile::tempdir().unwrap(), noise());
    for kill in 1..=8 {
        let mut child = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", "tests::space::child_process_that_reclaims_space", "--ignored", "--nocapture"])
            .env(CHILD_DIRECTORY, directory.path())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(|line| line.unwrap());
        // Kill the child a little later each time, in the middle of its next step.
        let mut ingested = 0;
        let mut reclaimed = 0;
        for line in lines {
            match line.strip_prefix("ingested ") {
                Some(number) => ingested = number.parse().unwrap(),
                None => reclaimed += usize::from(line == "reclaimed"),
            }
            if reclaimed == kill {
                break;
            }
        }
        child.kill().unwrap();
        child.wait().unwrap();
        let storage = Storage::open(directory.path(), StorageOptions::default()).unwrap();
        let store = storage.tablet(TABLET).unwrap();
        let applied = applied(&store);
        assert!(applied >= ingested, "{applied} < {ingested}");
        let mut found = Changes::new();
        store
            .scan(&[4], &mut |row, value| {
                found.insert(row.to_vec(), Some(Bytes::copy_from_slice(value)));
                true
            })
            .unwrap();
        assert!(found == of_commit(&noise, applied), "kill {kill}: not the rows of commit {applied}");
    }
}
