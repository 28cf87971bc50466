//! Reads the keys that were too large for the change feed from snapshots of their tablets. A failure is not
//! retried here. The keys then stay unknown, and the caller decides whether to try again.

use std::collections::BTreeSet;
use std::time::Duration;

use dkc_base::ordering::Gather;
use dkc_cluster::feed::{
    CopyRequest, CopyScope, CopySource, EntryChanges, FeedPosition, FeedReply, FeedRequest, bucket_of,
};
use dkc_cluster::ring::slot_of;
use dkc_kv::Key;
use dkc_kv::change::{Change, Edit, Slots, packed_bytes};
use tokio::time::Instant;

use crate::execution::feed_client::FeedClient;
use crate::interrupt::Interrupt;
use dkc_archive::continuous::large_keys::{insert_copy, unknown_keys};

/// The limits of one step. The step is held in memory, and the servers' buffers fill while it is copied.
const BYTES_MAX: u64 = 256 * 1024 * 1024;
const DURATION_MAX: Duration = Duration::from_secs(60);
const ROUNDS_MAX: u32 = 3;
/// A server selects keys only by their bucket, so it also sends one in this many other keys of the slot.
const BUCKETS: usize = 4096;

/// The copies for one step.
#[derive(Default)]
pub(crate) struct Copies {
    snapshots: Vec<CopySource>,
    rounds: u32,
    bytes: u64,
    started: Option<Instant>,
}

fn slot(key: &Key) -> u16 {
    slot_of(&key.namespace, &key.bytes).0
}

async fn ask(feed: &mut FeedClient<'_>, request: FeedRequest) -> Option<FeedReply> {
    feed.request_once(&request.to_control()).await.ok()?.ok().map(FeedReply::of_control)
}

impl Copies {
    fn is_exhausted(&self) -> bool {
        self.bytes > BYTES_MAX || self.started.is_some_and(|started| started.elapsed() > DURATION_MAX)
    }

    /// Takes snapshots of the tablets that have unknown keys. Returns false if a limit forbids that.
    pub(crate) async fn open(&mut self, feed: &mut FeedClient<'_>, entries: &[EntryChanges]) -> bool {
        let is_huge =
            |change: &Change| matches!(change, Change::Key(_, Edit::TooLarge(bytes)) if *bytes > BYTES_MAX);
        if self.rounds == ROUNDS_MAX
            || self.is_exhausted()
            || entries.iter().flat_map(|entry| &entry.changes).any(is_huge)
        {
            return false;
        }
        self.rounds += 1;
        self.started.get_or_insert_with(Instant::now);
        for slot in unknown_keys(entries, None).iter().map(slot) {
            if !self.snapshots.iter().any(|open| open.position.slots.contains(slot))
                && let Some(FeedReply::CopySource(snapshot)) = ask(feed, FeedRequest::OpenCopy(slot)).await
            {
                self.snapshots.push(snapshot);
            }
        }
        true
    }

    /// Adds the unknown keys of the open snapshots to `entries`, which end at `reached`, and closes the
    /// snapshots.
    pub(crate) async fn insert(
        &mut self,
        feed: &mut FeedClient<'_>,
        interrupt: &Interrupt,
        reached: &FeedPosition,
        entries: &mut Vec<EntryChanges>,
    ) {
        for snapshot in std::mem::take(&mut self.snapshots) {
            let keys = unknown_keys(entries, Some(snapshot.position));
            if reached.is_at_least(&FeedPosition(vec![snapshot.position]))
                && let Ok(Some(copied)) = interrupt.until_ctrl_c(self.read(feed, snapshot, &keys)).await
            {
                insert_copy(entries, snapshot.position, keys, copied);
            }
            // A failure does not matter, because a server drops an idle snapshot.
            ask(feed, FeedRequest::Copy(snapshot.id, CopyRequest::Close)).await;
        }
    }

    async fn read(
        &mut self,
        feed: &mut FeedClient<'_>,
        snapshot: CopySource,
        keys: &BTreeSet<Key>,
    ) -> Option<Vec<Change>> {
        let (mut buckets, mut copied) = (vec![false; BUCKETS], Vec::new());
        keys.iter().for_each(|key| buckets[bucket_of(key.fingerprint(), BUCKETS)] = true);
        for slot in keys.iter().map(slot).gather::<BTreeSet<_>>() {
            let slots = Slots { first: slot, last: slot };
            let mut cursor = None;
            loop {
                let scope = CopyScope { slots, buckets: buckets.clone(), is_for_deletion: false };
                let request = FeedRequest::Copy(snapshot.id, CopyRequest::Read(scope, cursor));
                let FeedReply::CopyPage(mut page) = ask(feed, request).await? else { return None };
                page.changes.retain(|change| matches!(change, Change::Key(key, _) if keys.contains(key)));
                self.bytes += packed_bytes(&page.changes) as u64;
                if self.is_exhausted() {
                    return None;
                }
                copied.extend(page.changes);
                cursor = page.next;
                if cursor.is_none() {
                    break;
                }
            }
        }
        Some(copied)
    }
}
