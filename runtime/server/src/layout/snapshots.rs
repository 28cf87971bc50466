//! Opens and reads the snapshots of the tablets that have a twin's keys.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::feed::TabletPosition;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::Key;
use dkc_kv::change::{Edit, Slots};
use dkc_kv::layout::Report;
use dkc_platform::retry::Retry;
use dkc_tablet::{ListedValue, NamespaceRead, NamespaceReply};
use futures::{StreamExt, stream};
use parking_lot::Mutex;

use crate::consistent_snapshot::snapshots::SnapshotId;
use crate::feed::Feed;

/// The number of snapshots that are open at once. A server keeps only twice as many.
pub(crate) const AT_ONCE: usize = 16;
/// The size of a page of keys. One page is at most one write for each tablet, which clients wait behind.
pub(crate) const PAGE_BYTES: usize = if cfg!(feature = "simulation") { 256 } else { 256 * 1024 };
/// The wait for a snapshot covers an election or a split.
const OPEN_TIMEOUT: Duration = Duration::from_secs(5);
const OPEN_POLL_INTERVAL: Duration = Duration::from_millis(50);
const UNEXPECTED: &str = "unexpected reply of a snapshot";

/// The description of a tablet's snapshot.
#[derive(Clone)]
pub(crate) struct Snapshot {
    pub id: SnapshotId,
    pub position: TabletPosition,
    /// The number of keys in each namespace that the tablet has ever had.
    pub counts: BTreeMap<Namespace, u64>,
    /// The bytes of each namespace that count against its quota.
    pub sizes: BTreeMap<Namespace, u64>,
    /// False while the counts are estimates after a split.
    pub is_exact: bool,
    pub report: Report,
    /// The keys that were read for a comparison.
    pub sample: Vec<(Key, ListedValue)>,
}

/// The namespaces of a sample, each with the name below which its keys are read, if there is one.
pub(crate) type Bounds = BTreeMap<Namespace, Option<Bytes>>;

/// Returns the number of keys that these snapshots have in a namespace.
pub(crate) fn count(snapshots: &[Snapshot], namespace: &Namespace) -> u64 {
    snapshots.iter().filter_map(|snapshot| snapshot.counts.get(namespace)).sum()
}

/// Returns whether a twin can have keys in these slots.
pub(crate) fn may_have(twin: &Namespace, slots: Slots) -> bool {
    twin.tag().is_none() || slots.contains(slot_of(twin, &[]).0)
}

pub(crate) struct Snapshots {
    pub feed: Arc<Feed>,
    open: Mutex<Vec<SnapshotId>>,
}

impl Snapshots {
    pub(crate) fn new(feed: Arc<Feed>) -> Snapshots {
        Snapshots { feed, open: Mutex::default() }
    }

    /// Returns the slots of each tablet that can have keys of a twin.
    pub(crate) fn ranges_of(&self, twin: &Namespace) -> Result<Vec<Slots>, String> {
        let ring = self.feed.ring.map().ok_or("this server knows no ring map yet")?;
        let all = ring.tablets.iter().map(|it| Slots { first: it.first_slot.0, last: it.last_slot.0 });
        Ok(all.filter(|slots| may_have(twin, *slots)).collect())
    }

    /// Takes a snapshot of the tablet with this slot. It has every write that the tablet has acknowledged.
    pub(crate) async fn take(&self, slot: SlotId) -> Result<SnapshotId, String> {
        let mut retry = Retry::within(OPEN_TIMEOUT, OPEN_POLL_INTERVAL);
        loop {
            let ring = self.feed.ring.map().ok_or("this server knows no ring map yet")?;
            if let Some(id) = self.feed.cuts.snapshots().take_slot(&ring, slot).await {
                self.open.lock().push(id);
                return Ok(id);
            }
            if !retry.pause().await {
                return Err(format!(
                    "tablet {} has no leader, or has locked keys",
                    ring.tablet_of_slot(slot)
                ));
            }
        }
    }

    /// Takes and describes a snapshot, and reads its keys within `bounds`.
    pub(crate) async fn open(&self, slot: SlotId, bounds: &Bounds) -> Result<Snapshot, String> {
        let id = self.take(slot).await?;
        let (position, reply) = self.feed.read_namespace(id.node, id.number, NamespaceRead::Summary).await?;
        let NamespaceReply::Summary(totals, is_exact, report) = reply else { return Err(UNEXPECTED.into()) };
        let (counts, sizes): (BTreeMap<_, _>, BTreeMap<_, _>) =
            totals.into_iter().map(|(name, (keys, bytes))| ((name.clone(), keys), (name, bytes))).unzip();
        let mut sample = Vec::new();
        for (namespace, below) in bounds {
            let mut next = counts.contains_key(namespace).then(Bytes::new);
            while let Some(from) = next {
                let keys;
                (keys, next) = self.keys(id, namespace, from, below.clone()).await?;
                sample.extend(keys);
            }
        }
        Ok(Snapshot { id, position, counts, sizes, is_exact, report, sample })
    }

    /// Describes all tablets that can have keys of a twin.
    pub(crate) async fn survey(&self, twin: &Namespace, bounds: &Bounds) -> Result<Vec<Snapshot>, String> {
        let ranges = self.ranges_of(twin)?;
        let reading: Vec<_> = ranges.into_iter().map(|slots| self.survey_range(slots, bounds)).collect();
        let (mut replies, mut all) = (stream::iter(reading).buffer_unordered(AT_ONCE), Vec::new());
        while let Some(snapshots) = replies.next().await {
            all.extend(snapshots?);
        }
        Ok(all)
    }

    async fn survey_range(&self, mut slots: Slots, bounds: &Bounds) -> Result<Vec<Snapshot>, String> {
        let mut all = Vec::new();
        while slots.first <= slots.last {
            let snapshot = self.open(SlotId(slots.first), bounds).await?;
            self.close(snapshot.id).await;
            slots.first = snapshot.position.slots.last + 1;
            all.push(snapshot);
        }
        Ok(all)
    }

    /// Reads a page of keys, and returns it with the data row at which the next one begins.
    pub(crate) async fn keys(
        &self,
        id: SnapshotId,
        namespace: &Namespace,
        from: Bytes,
        below: Option<Bytes>,
    ) -> Result<(Vec<(Key, ListedValue)>, Option<Bytes>), String> {
        let read = NamespaceRead::Keys { namespace: namespace.clone(), from, below, page_bytes: PAGE_BYTES };
        let (_, reply) = self.feed.read_namespace(id.node, id.number, read).await?;
        let NamespaceReply::Keys(keys, next) = reply else { return Err(UNEXPECTED.into()) };
        let keys =
            keys.into_iter().map(|(bytes, value)| (Key { namespace: namespace.clone(), bytes }, value));
        Ok((keys.collect(), next))
    }

    /// Reads a part of a key, and returns it with the cursor of the next one.
    pub(crate) async fn part(
        &self,
        id: SnapshotId,
        key: &Key,
        from: Option<Bytes>,
    ) -> Result<(Edit, Option<Bytes>), String> {
        match self.feed.read_namespace(id.node, id.number, NamespaceRead::Part(key.clone(), from)).await? {
            (_, NamespaceReply::Part(edit, next)) => Ok((edit, next)),
            _ => Err(UNEXPECTED.into()),
        }
    }

    pub(crate) async fn close(&self, id: SnapshotId) {
        self.feed.cuts.snapshots().release(id).await;
        self.open.lock().retain(|open| *open != id);
    }

    /// Closes the other snapshots that are still open. It does not wait, because their server may be down.
    pub(crate) fn close_except(&self, kept: &[SnapshotId]) {
        for id in self.open.lock().extract_if(.., |id| !kept.contains(id)) {
            let feed = self.feed.clone();
            dkc_platform::task::spawn(async move { feed.cuts.snapshots().release(id).await });
        }
    }
}
