//! Tests the row cache together with commits and ingestions.

use super::*;

#[test]
fn a_lookup_that_raced_with_a_write_of_its_row_is_not_cached() {
    for is_ingested_first in [false, true] {
        let directory = tempfile::tempdir().unwrap();
        let storage = open(directory.path());
        let store = storage.tablet(TABLET).unwrap();
        let miss = store.get_from_memory(b"row00").unwrap().unwrap_err();
        commit(&store, 1);
        if is_ingested_first {
            ingest(&storage);
        }
        store.cache_lookup(&miss, None);
        ingest(&storage);
        assert_eq!(store.get(b"row00").unwrap(), Some(text(1)));
    }
}

#[test]
fn a_lookup_that_raced_with_an_installed_snapshot_is_not_cached() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    let miss = store.get_from_memory(b"row00").unwrap().unwrap_err();
    let empty = RowLocation::unshared(storage.shared.new_incarnation().unwrap());
    store.switch_to(empty, store.position()).unwrap();
    store.cache_lookup(&miss, Some(b"old"));
    assert_eq!(store.get(b"row00").unwrap(), None);
}

#[test]
fn a_lookup_that_raced_with_a_write_of_other_rows_is_cached() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path()).tablet(TABLET).unwrap();
    let miss = store.get_from_memory(b"other").unwrap().unwrap_err();
    commit(&store, 1);
    store.cache_lookup(&miss, None);
    assert_eq!(store.get_from_memory(b"other").unwrap().ok(), Some(None));
}

#[test]
fn a_value_is_lent_from_the_memtable_the_engine_and_the_cache() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    let look_up = |row: &[u8]| {
        let (mut values, mut has_used_engine) = (Vec::new(), false);
        let before_engine = || {
            has_used_engine = true;
            Ok(())
        };
        store
            .visit_with(row, &mut |value| values.push(Bytes::copy_from_slice(value)), before_engine)
            .unwrap();
        (values, has_used_engine)
    };
    commit(&store, 1);
    assert_eq!(look_up(b"row00"), (vec![text(1)], false));
    ingest(&storage);
    for uses_engine in [true, false] {
        assert_eq!(look_up(b"row00"), (vec![text(1)], uses_engine));
        assert_eq!(look_up(b"other"), (vec![], uses_engine));
    }
    store.commit(Changes::from([(b"row00".to_vec(), None)]), text(2), None).unwrap();
    assert_eq!(look_up(b"row00"), (vec![], false));
}

#[test]
fn the_cache_borrows_the_idle_memory_of_the_memtables_and_returns_it() {
    const TOTAL_BYTES: usize = 7 << 20;
    let directory = tempfile::tempdir().unwrap();
    let options =
        StorageOptions { cache_bytes: 1 << 20, group_row_cache_bytes: 1 << 20, memtable_bytes: 6 << 20 };
    let storage = Storage::open(directory.path(), options).unwrap();
    let store = storage.tablet(TABLET).unwrap();
    let write = |row: u32| {
        store
            .commit([(row.to_be_bytes().to_vec(), Some(vec![7; 1000].into()))].into(), text(row), None)
            .unwrap();
    };
    (0..8000).for_each(write);
    ingest(&storage);
    (0..8000_u32).for_each(|row| assert!(store.get(&row.to_be_bytes()).unwrap().is_some()));
    assert!(storage.shared.row_cache.memory_bytes() > TOTAL_BYTES * 9 / 10);
    for row in 8000..13_000 {
        write(row);
        assert!(
            storage.shared.row_cache.memory_bytes() + storage.usage().growing_bytes as usize <= TOTAL_BYTES
        );
    }
}

#[tokio::test]
async fn prefetches_load_the_rows_that_a_probe_has_missed_except_large_ones() {
    let directory = tempfile::tempdir().unwrap();
    let storage = open(directory.path());
    let store = storage.tablet(TABLET).unwrap();
    commit(&store, 1);
    store.commit([(b"large".to_vec(), Some(vec![7; 20_000].into()))].into(), text(2), None).unwrap();
    ingest(&storage);
    let miss = |row: &[u8]| {
        let probe = MemoryProbe::new(&store);
        assert!(matches!(probe.get(row), Err(StorageError::TooLong)));
        probe.into_miss().unwrap()
    };
    assert!(!store.prefetch_miss(miss(b"large")).await);
    assert!(store.prefetch_miss(miss(b"row00")).await);
    store.prefetch_for_writes((1..100).map(|row| format!("row{row:02}").into_bytes()).collect()).await;
    for row in 0..100 {
        let found = MemoryProbe::new(&store).get(format!("row{row:02}").as_bytes()).unwrap();
        assert_eq!(found, (row < ROWS).then(|| text(1)));
    }
}

#[tokio::test]
async fn prefetches_that_are_not_polled_do_not_starve_others() {
    let directory = tempfile::tempdir().unwrap();
    let store = open(directory.path()).tablet(TABLET).unwrap();
    let miss = store.get_from_memory(b"row").unwrap().unwrap_err();
    let mut stalled: Vec<_> =
        (0..3 * PREFETCH_THREADS).map(|_| Box::pin(store.prefetch_miss(miss.clone()))).collect();
    stalled.retain_mut(|prefetch| futures::FutureExt::now_or_never(prefetch).is_none());
    let other = tokio::time::timeout(std::time::Duration::from_secs(120), store.prefetch_miss(miss));
    assert_eq!(other.await, Ok(true));
}
