//! Tests the state store across reopening, `kill -9`, interrupted installs and damage.

mod crashes;
mod deleted_rows;
mod full_disk;
mod large_store;
mod model;
mod row_cache;
mod space;
mod splits;

use std::fs;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};

use bytes::Bytes;
use dkc_cluster::versions::STATE_FORMAT_NEWEST;
use dkc_tablet::{Changes, Rows};

use crate::*;

const TABLET: TabletId = TabletId(4);
/// The number of rows that a test batch writes. All of them get the same number as their value.
const ROWS: u64 = 10;
/// The environment variables that pass the directory and the step to the child process.
const CHILD_DIRECTORY: &str = "DKCD_TEST_STORAGE_DIRECTORY";
const CHILD_STEP: &str = "DKCD_TEST_STORAGE_STEP";

fn open(directory: &Path) -> Storage {
    Storage::open(directory, StorageOptions::default()).unwrap()
}

fn text(value: impl ToString) -> Bytes {
    Bytes::from(value.to_string().into_bytes())
}

fn numbered(number: u64) -> Changes {
    (0..ROWS).map(|row| (format!("row{row:02}").into_bytes(), Some(text(number)))).collect()
}

/// Runs all steps of an ingestion.
fn ingest(storage: &Storage) {
    storage.forget_ended().unwrap();
    let permit = storage.shared.ingestion_lock.clone().try_lock_owned().unwrap();
    let Some(mut ingesting) = storage.begin_ingesting(permit).unwrap() else { return };
    while ingesting.step().unwrap() {}
}

fn commit(store: &TabletStore, number: u64) {
    store.commit(numbered(number), text(number), None).unwrap();
}

/// All rows with their values, as `row=value` words.
fn dump<R: Rows<Error = StorageError>>(rows: &R) -> String {
    let mut words = Vec::new();
    rows.scan(b"", &mut |row, value| {
        words.push(format!("{}={}", String::from_utf8_lossy(row), String::from_utf8_lossy(value)));
        true
    })
    .unwrap();
    words.join(" ")
}

fn want(number: u64) -> String {
    (0..ROWS).map(|row| format!("row{row:02}={number}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn rows_position_and_membership_survive_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    assert_eq!((store.applied(), store.membership(), store.durable_applied()), (None, None, None));
    store.commit(numbered(1), text("at 1"), Some(text("members"))).unwrap();
    store.commit([(b"row03".to_vec(), None)].into(), text("at 2"), None).unwrap();
    assert_eq!(store.durable_applied(), None);
    ingest(&storage);
    assert_eq!(store.durable_applied(), Some(text("at 2")));
    store.commit([(b"x".to_vec(), Some(text("y")))].into(), text("at 3"), None).unwrap();
    assert_eq!(store.durable_applied(), Some(text("at 2")));
    storage.meta().unwrap().commit([(b"m".to_vec(), Some(text("n")))].into(), text("at 9"), None).unwrap();
    drop((store, storage));
    let storage = open(directory.path());
    assert_eq!(storage.tablets(), [TABLET]);
    let store = storage.tablet(TABLET).unwrap();
    // The Raft log restores the commits that were not ingested.
    assert_eq!((store.applied(), store.membership()), (Some(text("at 2")), Some(text("members"))));
    assert_eq!(dump(&store), want(1).replace("row03=1 ", ""));
    assert_eq!((store.get(b"x").unwrap(), store.get(b"row04").unwrap()), (None, Some(text(1))));
    let meta = storage.meta().unwrap();
    assert_eq!((dump(&meta), meta.applied()), (String::new(), None));
}

#[test]
fn large_values_fill_a_generation_at_half_its_size() {
    let directory = tempfile::tempdir().unwrap();
    let options = StorageOptions { memtable_bytes: 2 << 20, ..StorageOptions::default() };
    let storage = Storage::open(directory.path(), options).unwrap();
    let store = storage.tablet(TABLET).unwrap();
    let is_full_after = |rows: u8, value_bytes: usize| {
        let row = |row: u8| (vec![b'r', row], Some(Bytes::from(vec![7; value_bytes])));
        store.commit((0..rows).map(row).collect(), text(rows), None).unwrap();
        futures::FutureExt::now_or_never(storage.wait_until_full()).is_some()
    };
    assert!(!is_full_after(7, 64 << 10));
    assert!(!is_full_after(7, 64 << 10), "an overwritten value no longer counts");
    assert!(is_full_after(8, 64 << 10));
    ingest(&storage);
    assert!(!is_full_after(60, 16 << 10), "smaller values get the whole generation");
}

#[test]
fn a_snapshot_is_the_state_at_one_position_while_commits_go_on() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    commit(&store, 0);
    let committer = std::thread::spawn({
        let store = store.clone();
        move || (1..2000).for_each(|number| commit(&store, number))
    });
    let mut kept: Vec<(TabletSnapshot, u64)> = Vec::new();
    while !committer.is_finished() {
        ingest(&storage);
        let snapshot = store.snapshot().unwrap();
        let applied = snapshot.applied().unwrap();
        let number = String::from_utf8(applied.to_vec()).unwrap().parse().unwrap();
        if kept.last().is_none_or(|(_, last)| number >= last + 40) {
            kept.push((snapshot, number));
        }
    }
    committer.join().unwrap();
    for (snapshot, number) in kept {
        assert_eq!(dump(&snapshot), want(number));
    }
}

#[test]
fn a_snapshot_is_read_in_pieces_from_any_row_on() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    let large = Bytes::from(vec![7; 10_000]);
    let mut changes: Changes = (0..100u32).map(|row| (row.to_be_bytes().to_vec(), Some(text("v")))).collect();
    changes.insert(vec![1], Some(large.clone()));
    store.commit(changes.clone(), text(1), Some(text("members"))).unwrap();
    let snapshot = store.snapshot().unwrap();
    for bytes_max in [1, 64, 4096, usize::MAX] {
        let (mut rows, mut after) = (Changes::new(), None);
        loop {
            let chunk = snapshot.chunk(after.as_deref(), bytes_max, None).unwrap();
            rows.extend(chunk.rows.into_iter().map(|(row, value)| (row.to_vec(), Some(value))));
            after = chunk.next;
            if after.is_none() {
                break;
            }
        }
        assert_eq!(rows, changes, "in pieces of {bytes_max}");
    }
    assert_eq!(snapshot.membership(), Some(text("members")));
}

#[test]
fn rows_that_would_crash_the_engine_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    let check = |row: Vec<u8>, want: &str| {
        let error = store.commit([(row, Some(text("v")))].into(), text(1), None).unwrap_err();
        assert_eq!(error.to_string(), format!("a row cannot be stored: {want}"));
    };
    check(vec![], "its key is empty");
    check(vec![SYSTEM_KIND, 1], "its kind byte 0xFF belongs to the storage");
    check(vec![1; ROW_MAX_BYTES + 1], "its key is longer than 65527 bytes");
    assert_eq!((store.applied(), dump(&store)), (None, String::new()));
}

#[test]
fn a_dropped_tablet_is_gone_and_may_come_back_empty() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    commit(&store, 1);
    ingest(&storage);
    let snapshot = store.snapshot().unwrap();
    assert_eq!(storage.vote_floor(TABLET), None);
    let vote_floor = Bytes::from_static(b"what was promised");
    storage.drop_tablet(TABLET, vote_floor.clone()).unwrap();
    storage.drop_tablet(TABLET, Bytes::from_static(b"nothing was left to drop")).unwrap();
    assert_eq!(storage.vote_floor(TABLET), Some(vote_floor));
    let error = store.commit(numbered(2), text(2), None).unwrap_err();
    assert_eq!(error.to_string(), "tablet 4 is not on this node any more");
    assert_eq!(dump(&snapshot), want(1));
    assert_eq!(storage.tablets(), []);
    let again = storage.tablet(TABLET).unwrap();
    assert_eq!((again.applied(), dump(&again)), (None, String::new()));
    drop((snapshot, store, again, storage));
    assert_eq!(open(directory.path()).tablets(), [TABLET]);
}

#[test]
fn an_install_replaces_the_state_when_it_is_finished_and_not_before() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    commit(&store, 1);
    let rows = |number: u64| {
        numbered(number)
            .into_iter()
            .map(|(row, value)| (Bytes::from(row), value.unwrap()))
            .collect::<Vec<_>>()
    };
    let mut given_up = Install::begin(store.clone()).unwrap();
    given_up.add_chunk(rows(7)).unwrap();
    drop(given_up);
    let mut unordered = Install::begin(store.clone()).unwrap();
    unordered.add_chunk(rows(7)).unwrap();
    let error = unordered.add_chunk(rows(7)).unwrap_err();
    assert!(error.to_string().contains("not in order"), "{error}");
    drop(unordered);
    assert_eq!(dump(&store), want(1));

    let mut install = Install::begin(store.clone()).unwrap();
    let (first, second) = (rows(8)[..4].to_vec(), rows(8)[4..].to_vec());
    install.add_chunk(first).unwrap();
    commit(&store, 2);
    let before = store.snapshot().unwrap();
    install.add_chunk(second).unwrap();
    assert_eq!(dump(&store), want(2));
    install.finish(text("at 8"), Some(text("members"))).unwrap();
    assert_eq!((dump(&store), dump(&before)), (want(8), want(2)));
    assert_eq!((store.applied(), store.membership()), (Some(text("at 8")), Some(text("members"))));
    assert_eq!(store.durable_applied(), Some(text("at 8")));
    commit(&store, 9);
    ingest(&storage);
    assert_eq!(dump(&before), want(2));
    drop((before, store));
    // No table contains the earlier rows, or the rows of the two abandoned installs.
    ingest(&storage);
    let mut incarnations = std::collections::BTreeSet::new();
    storage
        .shared
        .engine
        .scan(&incarnation::prefix(0), &[0xFF], &mut |key, _| {
            incarnations.insert(incarnation::number_of(key));
            true
        })
        .unwrap();
    assert_eq!(incarnations.len(), 1, "{incarnations:?}");
    drop(storage);
    let storage = open(directory.path());
    assert_eq!(dump(&storage.tablet(TABLET).unwrap()), want(9));
}

#[test]
fn an_incarnation_number_is_never_reused_even_after_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let given = |storage: &Storage| storage.shared.new_incarnation().unwrap().number();
    // The catalog does not name this incarnation. It only counts it as allocated.
    let first = given(&open(directory.path()));
    let second = given(&open(directory.path()));
    assert_eq!(second, first + 1);
}

#[test]
fn an_install_of_an_empty_state_leaves_no_rows() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    commit(&store, 1);
    Install::begin(store.clone()).unwrap().finish(text("at 3"), None).unwrap();
    assert_eq!((dump(&store), store.applied()), (String::new(), Some(text("at 3"))));
}

#[test]
fn tables_that_lost_ingested_commits_are_refused() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    (1..=50).for_each(|number| commit(&store, number));
    ingest(&storage);
    drop((store, storage));
    let engine = directory.path().join(disk::database::ENGINE_DIRECTORY);
    let image = directory.path().join("image");
    copy(&engine, &image);
    let storage = open(directory.path());
    (51..=100).for_each(|number| commit(&storage.tablet(TABLET).unwrap(), number));
    ingest(&storage);
    drop(storage);
    // Combine an older image of the tables with the current catalog.
    fs::remove_dir_all(&engine).unwrap();
    fs::rename(&image, &engine).unwrap();
    let message = Storage::open(directory.path(), StorageOptions::default()).err().unwrap().to_string();
    assert!(message.contains("has 50 commits, but 100 were on disk before"), "{message}");
}

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for item in fs::read_dir(from).unwrap().map(|item| item.unwrap()) {
        let target = to.join(item.file_name());
        if item.file_type().unwrap().is_dir() {
            copy(&item.path(), &target)
        } else {
            fs::copy(item.path(), &target).unwrap();
        }
    }
}

/// Copies the stored state of format 1. Its engine allocates the journal at full length, but the fixture has
/// only the written part.
fn copy_of_state_1(to: &Path) -> PathBuf {
    const JOURNAL_BYTES: u64 = 64 << 20;
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/formats/state-1"), to);
    let journal = fs::OpenOptions::new().write(true).open(to.join("fjall/0.jnl")).unwrap();
    journal.set_len(JOURNAL_BYTES).unwrap();
    to.to_owned()
}

#[test]
fn a_directory_of_the_previous_release_is_upgraded() {
    let directory = tempfile::tempdir().unwrap();
    let kept = copy_of_state_1(&directory.path().join("kept"));
    let check = |state: &Path| {
        let storage = open(state);
        assert_eq!(storage.tablets(), [TabletId(1), TabletId(2)]);
        let meta = storage.meta().unwrap();
        assert_eq!((dump(&meta), meta.applied()), ("meta=m".into(), Some(text("meta at 2"))));
        let first = storage.tablet(TabletId(1)).unwrap();
        assert_eq!((first.applied(), first.membership()), (Some(text("at 2")), Some(text("members"))));
        assert_eq!(dump(&first), want(1).replace("row03=1 ", ""));
        let second = storage.tablet(TabletId(2)).unwrap();
        assert_eq!(second.applied(), Some(text("at 7")));
        assert_eq!(second.get(b"row08").unwrap(), Some(text("unsynced")));
        assert_eq!(second.get(b"row09").unwrap(), Some(Bytes::from(vec![b'x'; 6000])));
        assert_eq!(storage.vote_floor(TabletId(3)), Some(text("floor")));
        assert!(fs::read_to_string(state.join("catalog")).unwrap().starts_with("dkcd state 2\n"));
    };
    let state = directory.path().join("state");
    copy(&kept, &state);
    check(&state);
    check(&state);
    // A conversion that ended before the catalog was written starts over.
    let again = directory.path().join("again");
    copy(&state, &again);
    fs::copy(kept.join("catalog"), again.join("catalog")).unwrap();
    let message = Storage::open(&again, StorageOptions::default()).err().unwrap().to_string();
    assert!(message.contains("the rows of group 0 are missing"), "{message}");
    // A damaged state is refused and left unchanged.
    let damaged = directory.path().join("damaged");
    copy(&kept, &damaged);
    let text = fs::read_to_string(kept.join("catalog")).unwrap().replace("commits 1", "commits 8");
    fs::write(damaged.join("catalog"), text).unwrap();
    let message = Storage::open(&damaged, StorageOptions::default()).err().unwrap().to_string();
    assert!(message.contains("checksum of the catalog does not match"), "{message}");
}

#[test]
fn an_incomplete_directory_or_one_of_another_version_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path()));
    let catalog = directory.path().join("catalog");
    let check = |content: Option<&str>, want: &str| {
        match content {
            Some(content) => fs::write(&catalog, content).unwrap(),
            None => fs::remove_file(&catalog).unwrap(),
        }
        let message = Storage::open(directory.path(), StorageOptions::default()).err().unwrap().to_string();
        assert!(message.contains(want), "{message}");
    };
    let next = STATE_FORMAT_NEWEST + 1;
    let want = format!("has state format {next}, this program knows {STATE_FORMAT_NEWEST}");
    check(Some(&format!("dkcd state {next}\n")), &want);
    check(Some("\u{1}\u{2}"), "has an invalid header");
    check(None, "there are rows but no catalog");
}

/// The number of commits that the child process makes between two persists.
const PERSIST_EVERY: u64 = 100;

/// Starts this test executable as a child process that runs only `the_child`, with the given step.
fn start_child(directory: &Path, step: &str) -> Child {
    Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "tests::child_process_to_kill", "--ignored", "--nocapture", "--test-threads=1"])
        .env(CHILD_DIRECTORY, directory)
        .env(CHILD_STEP, step)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap()
}

/// The body of the child process for the tests that kill a process.
#[test]
#[ignore = "runs only as the child process of another test"]
fn child_process_to_kill() {
    let Ok(directory) = std::env::var(CHILD_DIRECTORY) else { return };
    let storage = open(Path::new(&directory));
    let store = storage.tablet(TABLET).unwrap();
    let step = std::env::var(CHILD_STEP).unwrap();
    let die_at = |name: &str| {
        if step == name {
            std::process::abort();
        }
    };
    if step == "commit" {
        for number in 1..u64::MAX {
            commit(&store, number);
            if number % PERSIST_EVERY == 0 {
                ingest(&storage);
                println!("persisted {number}");
            }
        }
    }
    commit(&store, 1);
    ingest(&storage);
    let mut install = Install::begin(store.clone()).unwrap();
    die_at("begun");
    let rows = numbered(8).into_iter().map(|(row, value)| (Bytes::from(row), value.unwrap())).collect();
    install.add_chunk(rows).unwrap();
    die_at("loading");
    let position = position::Position { commits: 2, applied: Some(text(8)), membership: None };
    install.register(&position).unwrap();
    die_at("loaded");
    install.switch(position).unwrap();
    die_at("finished");
}

/// Commits that are not persisted may be lost, because the Raft log has them.
#[test]
fn kill_9_loses_nothing_persisted_and_leaves_no_partial_batch() {
    let directory = tempfile::tempdir().unwrap();
    let mut child = start_child(directory.path(), "commit");
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(|line| line.unwrap());
    let persisted =
        lines.filter_map(|line| line.strip_prefix("persisted ").map(|n| n.parse::<u64>().unwrap()));
    let last = persisted.take(5).last().unwrap();
    child.kill().unwrap();
    assert_eq!(child.wait().unwrap().signal(), Some(9));
    let started = std::time::Instant::now();
    let store = open(directory.path()).tablet(TABLET).unwrap();
    println!("recovery after kill -9 took {:?}", started.elapsed());
    let applied: u64 = String::from_utf8(store.applied().unwrap().to_vec()).unwrap().parse().unwrap();
    assert!(applied >= last, "{applied} < {last}");
    assert_eq!(dump(&store), want(applied));
}

#[test]
fn an_install_killed_before_it_finishes_leaves_the_old_state() {
    let check = |step: &str, want_number: u64| {
        let directory = tempfile::tempdir().unwrap();
        let mut child = start_child(directory.path(), step);
        assert_eq!(child.wait().unwrap().signal(), Some(6), "{step}");
        let storage = open(directory.path());
        let store = storage.tablet(TABLET).unwrap();
        assert_eq!((dump(&store), store.applied()), (want(want_number), Some(text(want_number))), "{step}");
        // The next tablet must not see the rows of the interrupted install.
        assert_eq!(dump(&storage.tablet(TabletId(5)).unwrap()), "", "{step}");
    };
    check("begun", 1);
    check("loading", 1);
    check("loaded", 1);
    check("finished", 8);
}

#[test]
fn recovery_time_of_a_full_node_is_printed() {
    const TABLETS: u16 = 12;
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    for number in 0..2000u64 {
        let store = storage.tablet(TabletId((number % u64::from(TABLETS)) as u16)).unwrap();
        let row = |at: u64| ((number * 10 + at).to_be_bytes().to_vec(), Some(Bytes::from(vec![1; 100])));
        store.commit((0..10).map(row).collect(), text(number), None).unwrap();
    }
    ingest(&storage);
    drop(storage);
    let started = std::time::Instant::now();
    assert_eq!(open(directory.path()).tablets().len(), usize::from(TABLETS));
    println!("recovery of {TABLETS} tablets with 20000 rows took {:?}", started.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn work_on_a_million_rows_does_not_block_the_runtime_thread() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TabletId(1)).unwrap();
    commit(&store, 1);
    let row = numbered(1).into_keys().next().unwrap();
    let work = tokio::spawn(async move {
        let reading = TimedRows::new(&store, LongWorkPolicy::GiveUp);
        assert!(matches!((0..1_000_000).find_map(|_| reading.get(&row).err()), Some(StorageError::TooLong)));
        let heartbeat = tokio::spawn(async {});
        // Repeat, in case the machine is so busy that no thread took over in time.
        (0..20).any(|_| {
            let applying = TimedRows::new(&store, LongWorkPolicy::LeaveRuntime);
            (0..1_000_000).any(|_| applying.get(&row).is_ok() && heartbeat.is_finished())
        })
    });
    assert!(work.await.unwrap());
}

#[test]
fn rows_that_are_too_long_to_store_can_be_looked_up_and_scanned_from() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    let row = |bytes| vec![b'm'; bytes];
    let rows = [row(ROW_MAX_BYTES), b"z".to_vec()].map(|row| (row, Some(text(1))));
    store.commit(rows.into(), text(1), None).unwrap();
    ingest(&storage);
    let snapshot = store.snapshot().unwrap();
    for rows in [&store as &dyn Rows<Error = StorageError>, &snapshot] {
        let lengths_from = |from: &[u8]| {
            let mut lengths = Vec::new();
            let mut visit = |row: &[u8], _: &[u8]| {
                lengths.push(row.len());
                true
            };
            rows.scan(from, &mut visit).unwrap();
            lengths
        };
        assert_eq!(rows.get(&row(ROW_MAX_BYTES)).unwrap(), Some(text(1)));
        assert_eq!(lengths_from(&row(ROW_MAX_BYTES)), [ROW_MAX_BYTES, 1]);
        for bytes in [ROW_MAX_BYTES + 1, 66_000, 1 << 20] {
            assert_eq!(rows.get(&row(bytes)).unwrap(), None);
            assert_eq!(lengths_from(&row(bytes)), [1]);
        }
        assert_eq!(rows.get(b"").unwrap(), None);
    }
    let too_long = [(row(ROW_MAX_BYTES + 1), Some(text(2)))];
    assert!(matches!(store.commit(too_long.into(), text(2), None), Err(StorageError::BadRow(_))));
}
