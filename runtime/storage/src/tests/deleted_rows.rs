//! Deleted rows must not slow down later work. These tests run a tablet on the real engine and count the rows
//! that it visits, tombstones included.

use std::ops::Range;

use bytes::Bytes;
use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::quota::{Limit, Policy, Quota};
use dkc_kv::{Operations, Read, Reply, VALUE_MAX_BYTES_DEFAULT, Write};
use dkc_tablet::eviction::EvictionHand;
use dkc_tablet::rows::{KIND_DATA, KIND_ELEMENT, KIND_EXPIRY, KIND_GARBAGE};
use dkc_tablet::{Batch, Changes, Item, Rows, Tablet};
use futures::FutureExt;

use crate::{ReclaimOutcome, Storage, StorageOptions, TabletStore};

const KEYS: u64 = 20_000;
/// An amount of live data at which the size of the files never triggers a merge.
const LIVE_BYTES: u64 = 1 << 40;

struct Node {
    storage: Storage,
    store: TabletStore,
    tablet: Tablet,
    now_ms: u64,
    _directory: tempfile::TempDir,
}

fn namespace() -> Namespace {
    "{app}".parse().unwrap()
}

fn operations(line: &str) -> Box<Operations> {
    let args: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let request = dkc_resp::request(&args, 0).unwrap();
    let operation = request.operation().cloned().or_else(|| request.on_namespace(0)).unwrap();
    Box::new(Operations::one(namespace(), operation))
}

fn row(kind: u8, number: u64) -> Vec<u8> {
    [&[kind][..], &number.to_be_bytes()].concat()
}

impl Node {
    fn new() -> Node {
        let directory = tempfile::tempdir().unwrap();
        let storage = Storage::open(directory.path(), StorageOptions::default()).unwrap();
        let store = storage.tablet(TabletId(0)).unwrap();
        let tablet = Tablet::open(&store, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).unwrap();
        Node { storage, store, tablet, now_ms: 1000, _directory: directory }
    }

    fn commit(&self, changes: Changes) {
        self.store.commit(changes, Bytes::from_static(b"position"), None).unwrap();
    }

    /// Writes or removes numbered rows directly.
    fn write_rows(&self, kind: u8, numbers: Range<u64>, value: Option<&[u8]>) {
        self.commit(numbers.map(|number| (row(kind, number), value.map(Bytes::copy_from_slice))).collect());
    }

    /// Applies one batch of Redis commands.
    fn apply(&mut self, lines: impl IntoIterator<Item = String>) {
        let item = |line: String| {
            let write = Write::Operations(operations(&line));
            Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write }
        };
        let batch = Batch { now_ms: self.now_ms, epoch: 1, items: lines.into_iter().map(item).collect() };
        let (_, changes) = self.tablet.apply(&self.store, &batch).unwrap();
        self.commit(changes);
    }

    fn visited(&mut self, work: impl FnOnce(&mut Node)) -> u64 {
        let before = self.store.rows_visited();
        work(self);
        self.store.rows_visited() - before
    }

    /// Applies empty batches until nothing is due.
    fn remove_due(&mut self) {
        while self.tablet.next_expiry_ms().is_some_and(|at_ms| at_ms <= self.now_ms) {
            self.apply([]);
        }
    }

    fn count(&self, from: &[u8], to: &[u8], limit: u64) -> u64 {
        let mut count = 0;
        let mut visit = |_: &[u8], _: &[u8]| {
            count += 1;
            count < limit
        };
        self.store.scan_range(from, to, &mut visit).unwrap();
        count
    }

    fn count_kind(&self, kind: u8) -> u64 {
        self.count(&[kind], &[kind + 1], u64::MAX)
    }

    /// The rows visited by `KEYS`, by the read behind `SCAN` and `RANDOMKEY`, and by a search for keys to
    /// evict.
    fn listing_cost(&mut self, live_keys: usize) -> u64 {
        self.visited(|Node { tablet, store, .. }| {
            tablet.read(store, &Read::Operations(operations("KEYS *")), 1).unwrap().unwrap();
            let scan =
                Read::Scan { namespace: namespace(), prefix: Bytes::new(), after: Bytes::new(), limit: 1000 };
            let reply = tablet.read(store, &scan, 1).unwrap();
            assert!(matches!(reply, Some(Reply::Keys { keys, next: None }) if keys.len() == live_keys));
            let limit = Limit::new(&namespace(), Quota::new(1, Policy::Lru), &Default::default());
            tablet.victims(store, &limit, &mut EvictionHand::default(), &|_| 0).unwrap();
        })
    }

    async fn flush(&self) {
        self.storage.ingest().await.unwrap();
    }

    fn is_flush_due(&self) -> bool {
        self.storage.wait_until_full().now_or_never().is_some()
    }

    /// Runs the work that the daemon's background tasks would do now.
    async fn maintain(&self) {
        if self.is_flush_due() {
            self.flush().await;
        }
        while self.storage.reclaim(LIVE_BYTES).await.unwrap() != ReclaimOutcome::Enough {}
    }
}

#[tokio::test]
async fn a_scan_stops_at_its_end_and_where_its_visitor_stops() {
    // The second value is stored in a separate file.
    for value in [&[1; 10][..], &[1; 600]] {
        let mut node = Node::new();
        node.write_rows(KIND_ELEMENT, 10..5010, Some(value));
        node.flush().await;
        node.write_rows(KIND_ELEMENT, 20..5009, None);
        for _ in ["tombstones in the memtable", "tombstones in the engine"] {
            let cost = |node: &mut Node, from, to, limit, want| {
                let (from, to) = (row(KIND_ELEMENT, from), row(KIND_ELEMENT, to));
                node.visited(|node| assert_eq!(node.count(&from, &to, limit), want))
            };
            assert_eq!(cost(&mut node, 10, 20, 100, 10), 11);
            assert_eq!(cost(&mut node, 10, 9000, 10, 10), 11);
            assert!(cost(&mut node, 10, 9000, 100, 11) > 5000, "tombstones are counted");
            // The visitor stops at a row of the memtable, and the engine's next live row is far away.
            node.write_rows(KIND_ELEMENT, 21..22, Some(value));
            assert!(cost(&mut node, 20, 9000, 1, 1) <= 5);
            node.write_rows(KIND_ELEMENT, 21..22, None);
            node.flush().await;
        }
    }
}

#[tokio::test]
async fn keys_with_one_expiry_time_are_removed_in_linear_time() {
    let mut node = Node::new();
    node.apply((0..KEYS).map(|key| format!("SET k{key} v PX 10")));
    node.flush().await;
    node.now_ms += 10;
    let visited = node.visited(Node::remove_due);
    assert!(visited < 3 * KEYS, "{visited}");
    assert_eq!((node.count_kind(KIND_DATA), node.count_kind(KIND_EXPIRY)), (0, 0));
    assert_eq!(node.visited(|node| node.apply([])), 0, "an empty batch with nothing to remove");
}

#[tokio::test]
async fn expiry_does_not_step_over_cancelled_later_times_again() {
    let mut node = Node::new();
    node.apply((0..KEYS).map(|key| format!("SET k{key} v EX 1000")));
    node.apply((0..KEYS).map(|key| format!("DEL k{key}")));
    let mut expire_a_lock = || {
        node.apply(["SET lock v PX 1".to_owned()]);
        node.now_ms += 1;
        node.visited(Node::remove_due)
    };
    expire_a_lock();
    assert!((0..5).all(|_| expire_a_lock() <= 2));
    assert_eq!(node.count_kind(KIND_DATA), 0);
}

#[tokio::test]
async fn garbage_is_removed_in_linear_time() {
    let mut node = Node::new();
    let garbage = |incarnation: u64| [&[KIND_GARBAGE, 0, 0][..], &incarnation.to_be_bytes()].concat();
    let element = |incarnation, number: u64| {
        [&[KIND_ELEMENT], &garbage(incarnation)[1..], &number.to_be_bytes()].concat()
    };
    // One large collection and many small ones.
    let small = (1..KEYS / 4).flat_map(|number| [garbage(number), element(number, 0)]);
    let large = (0..KEYS).map(|number| element(KEYS, number)).chain([garbage(KEYS)]);
    node.commit(small.chain(large).map(|row| (row, Some(Bytes::new()))).collect());
    node.flush().await;
    node.tablet = Tablet::open(&node.store, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).unwrap();
    let visited = node.visited(Node::remove_due);
    assert!(visited < 2 * KEYS, "{visited}");
    assert_eq!((node.count_kind(KIND_ELEMENT), node.count_kind(KIND_GARBAGE)), (0, 0));

    // Older collections have smaller garbage rows, so each one that is deleted here comes before the others.
    let member = "m".repeat(100);
    let add = |key| {
        format!("SADD s{key} {}", (0..100).map(|n| format!("{member}{n}")).collect::<Vec<_>>().join(" "))
    };
    node.apply((0..60).map(add));
    let elements = node.count_kind(KIND_ELEMENT);
    let visited = node.visited(|node| {
        for keys in [20..60, 10..20, 0..10] {
            node.apply(keys.map(|key| format!("DEL s{key}")));
            node.apply([]);
        }
        node.remove_due();
    });
    assert!(elements > 0 && visited < elements + 60 * 5, "{visited} for {elements}");
    assert_eq!((node.count_kind(KIND_ELEMENT), node.count_kind(KIND_GARBAGE)), (0, 0));
}

#[tokio::test]
async fn keys_that_are_created_and_deleted_between_two_flushes_leave_nothing() {
    let mut node = Node::new();
    node.apply((0..5).map(|key| format!("SET live{key} v")));
    let fresh = node.listing_cost(5);
    for keys in (0..KEYS).step_by(1000).map(|first| first..first + 1000) {
        node.apply(keys.clone().map(|key| format!("SET k{key} v")));
        node.apply(keys.map(|key| format!("DEL k{key}")));
    }
    assert_eq!(node.listing_cost(5), fresh);
    assert!(node.storage.usage().growing_bytes < 4096);
    node.flush().await;
    assert_eq!((node.listing_cost(5), node.storage.shared.engine.entry_counts().tombstones), (fresh, 0));
}

#[tokio::test]
async fn dense_tombstones_are_merged_away_after_a_flush() {
    let mut node = Node::new();
    node.apply((0..5).map(|key| format!("SET live{key} v")));
    let fresh = node.listing_cost(5);
    node.apply((0..KEYS).map(|key| format!("SET k{key} v")));
    node.flush().await;
    node.apply((0..KEYS).map(|key| format!("DEL k{key}")));
    node.flush().await;
    node.maintain().await;
    assert_eq!(node.listing_cost(5), fresh);
}

#[tokio::test]
async fn listings_that_step_over_tombstones_cause_a_flush_and_a_merge() {
    let mut node = Node::new();
    // Among these rows the tombstones are not dense enough for a merge.
    node.write_rows(KIND_ELEMENT, 0..KEYS, Some(b"element"));
    node.apply((0..5).map(|key| format!("SET live{key} v")));
    let fresh = node.listing_cost(5);
    node.apply((0..3000).map(|key| format!("SET k{key} v")));
    node.flush().await;
    node.apply((0..3000).map(|key| format!("DEL k{key}")));
    let mut slow_listings = 0;
    while node.listing_cost(5) > fresh {
        slow_listings += 1;
        assert!(slow_listings <= 30);
        node.maintain().await;
    }
    assert!(slow_listings > 2, "a few slow scans do not justify a flush");
}

#[tokio::test]
async fn rewritten_pages_are_read_from_the_cache_after_a_flush() {
    let node = Node::new();
    // Idle tablets take nothing from the cache.
    (1..8).for_each(|tablet| drop(node.storage.tablet(TabletId(tablet)).unwrap()));
    let pages = 0..2000;
    for round in [1, 2] {
        node.write_rows(KIND_ELEMENT, pages.clone(), Some(&[0; 4096]));
        node.write_rows(KIND_ELEMENT, pages.clone(), Some(&[round; 4096]));
        node.flush().await;
        for page in pages.clone() {
            let value = node.store.get_with(&row(KIND_ELEMENT, page), || panic!("page {page} is not cached"));
            assert_eq!(value.unwrap(), Some((vec![round; 4096].into(), dkc_tablet::Origin::Unknown)));
        }
    }
}

#[test]
fn a_flush_is_triggered_by_log_replay_cost_and_not_by_the_size_of_rewritten_pages() {
    let entries_until_flush = |entry_bytes| {
        let (node, page) = (Node::new(), Bytes::from(vec![0; 2048]));
        let changes: Changes = (0..4).map(|number| (row(KIND_ELEMENT, number), Some(page.clone()))).collect();
        (1..).find(|_| {
            node.store.commit_entry(changes.clone(), Bytes::new(), None, Some(entry_bytes)).unwrap();
            node.is_flush_due()
        })
    };
    // The limit is 64 MiB with the default options.
    assert!((50_000..70_000).contains(&entries_until_flush(100).unwrap()));
    assert!((6000..8192).contains(&entries_until_flush(8192).unwrap()));
}
