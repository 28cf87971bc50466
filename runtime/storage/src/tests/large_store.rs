//! Runs a store whose sizes are all scaled down (`scale.rs`), so that it has the levels and files of a large
//! one. The sizes in this file are a real server's. For the shape of a terabyte, run
//! `DKCD_TEST_GIGABYTES=1000 cargo test --release -p dkc-storage large_store -- --nocapture`.

use std::process::Command;

use dkc_cluster::control::StateSize;
use dkc_tablet::{Changes, Rows};

use crate::scale::{FACTOR_VARIABLE, scaled};
use crate::*;

const FACTOR: u64 = 2048;
const GIGABYTE: u64 = 1 << 30;
const TABLETS: usize = 8;
const VALUE_BYTES: u64 = 400;
/// One value in this many is large enough for a blob file.
const LARGE_ONE_IN: u64 = 200;
/// The run prints its progress after this many gigabytes of changes.
const REPORT_GIGABYTES: u64 = 25;

type Model = BTreeMap<Bytes, Bytes>;

struct Run {
    storage: Storage,
    tablets: Vec<(TabletStore, Model)>,
    keys: u64,
    live_bytes: u64,
    random: fastrand::Rng,
    /// The highest debt, size of the files and number of files.
    worst: [u64; 3],
    directory: tempfile::TempDir,
}

fn row(key: u64) -> Bytes {
    [&[4][..], &(key.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 2).to_be_bytes()].concat().into()
}

/// Returns the gigabytes of a real server that correspond to a scaled size.
fn real(bytes: u64) -> u64 {
    bytes * FACTOR / GIGABYTE
}

fn size_of(row: &[u8], value: Option<&Bytes>) -> u64 {
    value.map_or(0, |value| (row.len() + value.len()) as u64)
}

fn check_rows(snapshot: &TabletSnapshot, model: &Model) {
    assert!(snapshot.chunk(None, usize::MAX, None).unwrap().rows.into_iter().eq(model.clone()));
}

impl Run {
    fn value(&mut self) -> Bytes {
        let mut value =
            vec![0; VALUE_BYTES as usize * if self.random.u64(..LARGE_ONE_IN) == 0 { 3 } else { 1 }];
        self.random.fill(&mut value);
        value.into()
    }

    /// Replaces the state of a tablet by a snapshot of its model, as for a follower that returns.
    fn install(&mut self, tablet: usize) {
        let (store, model) = self.tablets[tablet].clone();
        let mut install = Install::begin(store).unwrap();
        for chunk in Vec::from_iter(model).chunks(32) {
            install.add_chunk(chunk.to_vec()).unwrap();
            self.worst[0] = self.worst[0].max(self.storage.compaction_debt_bytes());
        }
        install.finish("0".into(), None).unwrap();
    }

    /// Overwrites or deletes random rows, in generations of the default size and of the largest size.
    async fn write(&mut self, bytes: u64, deleted_percent: u8) {
        let mut left = scaled(bytes) / VALUE_BYTES;
        while left > 0 {
            let generation_bytes = if self.random.bool() { 48 << 20 } else { GENERATION_MAX_BYTES };
            let rows = scaled(generation_bytes) / VALUE_BYTES;
            for _ in 0..rows {
                let (tablet, row) = (self.random.usize(..TABLETS), row(self.random.u64(..self.keys)));
                let value = (self.random.u8(..100) >= deleted_percent).then(|| self.value());
                let (store, model) = &mut self.tablets[tablet];
                assert_eq!(store.get(&row).unwrap().as_ref(), model.get(&row));
                store.commit(Changes::from_iter([(row.to_vec(), value.clone())]), "1".into(), None).unwrap();
                self.live_bytes += size_of(&row, value.as_ref());
                self.live_bytes -= size_of(&row, model.remove(&row).as_ref());
                model.extend(value.map(|value| (row, value)));
            }
            let gigabytes_left = real(left * VALUE_BYTES);
            left = left.saturating_sub(rows);
            self.storage.ingest().await.unwrap();
            let [debt, space, files] = self.measure();
            if real(left * VALUE_BYTES) / REPORT_GIGABYTES < gigabytes_left / REPORT_GIGABYTES {
                let (debt, space) = (real(debt), real(space));
                println!("{gigabytes_left} GB to change: {debt} GB of debt, and {space} GB in {files} files");
            }
            while self.storage.reclaim(self.live_bytes).await.unwrap() != ReclaimOutcome::Enough {}
        }
    }

    /// Returns the debt, the size of the files and their number.
    fn measure(&mut self) -> [u64; 3] {
        let files = |directory: PathBuf| std::fs::read_dir(directory).into_iter().flatten().flatten();
        let sizes: Vec<u64> = files(self.directory.path().join("fjall/keyspaces"))
            .flat_map(|keyspace| ["tables", "blobs"].map(|name| keyspace.path().join(name)))
            .flat_map(files)
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .collect();
        let now = [self.storage.compaction_debt_bytes(), sizes.iter().sum(), sizes.len() as u64];
        self.worst = std::array::from_fn(|at| self.worst[at].max(now[at]));
        now
    }
}

#[test]
fn a_large_store_keeps_its_debt_space_and_files_within_bounds() {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.args([
        "--exact",
        "tests::large_store::child_process_with_scaled_sizes",
        "--ignored",
        "--nocapture",
    ]);
    assert!(child.env(FACTOR_VARIABLE, FACTOR.to_string()).status().unwrap().success());
}

#[tokio::test]
#[ignore = "runs only as the child process of another test"]
async fn child_process_with_scaled_sizes() {
    if scaled(FACTOR) != 1 {
        return;
    }
    let gigabytes = std::env::var("DKCD_TEST_GIGABYTES").map_or(30, |number| number.parse().unwrap());
    let (bytes, directory) = (gigabytes * GIGABYTE, tempfile::tempdir().unwrap());
    let mut run = Run {
        storage: Storage::open(directory.path(), StorageOptions::default()).unwrap(),
        tablets: Vec::new(),
        keys: scaled(bytes) / VALUE_BYTES / TABLETS as u64,
        live_bytes: 0,
        random: fastrand::Rng::with_seed(1),
        worst: [0; 3],
        directory,
    };
    for tablet in 0..TABLETS {
        let model: Model = (0..run.keys).map(|key| (row(key), run.value())).collect();
        run.live_bytes += model.iter().map(|(row, value)| size_of(row, Some(value))).sum::<u64>();
        run.tablets.push((run.storage.tablet(TabletId(tablet as _)).unwrap(), model));
        run.install(tablet);
    }
    println!("the store is filled");
    let (snapshot, pinned) = (run.tablets[0].0.snapshot().unwrap(), run.tablets[0].1.clone());
    run.write(bytes / 4, 10).await;
    run.install(1);
    run.write(bytes / 8, 10).await;
    check_rows(&snapshot, &pinned);
    drop(snapshot);
    let ([debt, space, files], reserve) = (run.worst, scaled(StateSize::COMPACTION_RESERVE_BYTES.1));
    println!("{gigabytes} GB: at most {} GB of debt, and {} GB in {files} files", real(debt), real(space));
    assert!(debt <= 2 * scaled(bytes) && space <= 2 * scaled(bytes) + reserve && files <= 40 * gigabytes);

    run.write(bytes, 100).await;
    let [_, space, _] = run.measure();
    println!("after the deletions: {} GB of files for {} GB of rows", real(space), real(run.live_bytes));
    assert!(space <= 2 * run.live_bytes + reserve);
    run.tablets.iter().for_each(|(store, model)| check_rows(&store.snapshot().unwrap(), model));
}
