//! Tests the state store on a full disk.

use bytes::Bytes;
use dkc_platform::small_disk::SmallDisk;
use dkc_tablet::{Changes, Rows};

use crate::*;

const TABLET: TabletId = TabletId(1);

fn write(store: &TabletStore, commit: u64) {
    let row = [&[4, 0, 0][..], &commit.to_be_bytes()].concat();
    let changes = Changes::from([(row, Some(Bytes::from_static(b"value")))]);
    store.commit(changes, commit.to_string().into(), None).unwrap();
}

fn count(store: &TabletStore) -> usize {
    let mut count = 0;
    let visit = &mut |row: &[u8], _: &[u8]| {
        count += usize::from(row[0] == 4);
        true
    };
    store.scan(&[4], visit).unwrap();
    count
}

#[tokio::test]
#[ignore = "needs permission to mount a file system"]
async fn a_store_opens_on_a_full_disk_and_accepts_rows_when_reopened_with_space() {
    let disk = SmallDisk::mount(32 << 20, 1 << 20);
    let open = || Storage::open(disk.path(), StorageOptions::default()).unwrap();
    // Test an empty store first, and then a store with one row.
    for rows in 0..2 {
        let storage = open();
        let store = storage.tablet(TABLET).unwrap();
        (0..rows).for_each(|_| write(&store, 1));
        storage.ingest().await.unwrap();
        drop((store, storage));

        disk.fill();
        let storage = open();
        let store = storage.tablet(TABLET).unwrap();
        assert_eq!(count(&store), rows);
        write(&store, 2);
        for _ in 0..2 {
            let refused = storage.ingest().await.unwrap_err();
            assert!(refused.is_disk_full(), "{refused}");
            storage.reclaim(0).await.unwrap();
        }
        assert_eq!(count(&store), rows + 1, "read from memory");
        // A compaction may have failed meanwhile. The engine then accepts rows only after it is reopened.
        drop((store, storage));
        disk.make_space();
        let storage = open();
        let store = storage.tablet(TABLET).unwrap();
        write(&store, 2);
        storage.ingest().await.unwrap();
        assert_eq!(count(&store), rows + 1);
        drop(store);
        storage.drop_tablet(TABLET, Bytes::new()).unwrap();
    }
}
