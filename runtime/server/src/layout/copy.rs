//! Copies the source to the target in short *rounds*. A round takes a snapshot of each source tablet, applies
//! the feed up to it, and copies further keys from it while its budget lasts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkc_base::ids::Namespace;
use dkc_base::ordering::{Gather, Order};
use dkc_cluster::feed::{ChangeCursor, FeedReply};
use dkc_cluster::ring::SlotId;
use dkc_kv::Key;
use dkc_kv::change::{Change, Slots, packed_bytes};
use dkc_kv::codec::{pack, unpack};
use dkc_kv::layout::{Serving, Twins};
use dkc_tablet::ListedValue;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::range::{Range, Transfer};
use super::snapshots::{AT_ONCE, Bounds, PAGE_BYTES, Snapshot, Snapshots, count, may_have};
use super::tablets::Tablets;
use crate::feed::segments;

/// A round copies keys for this long.
const ROUND_TIME: Duration = Duration::from_millis(500);
/// A round copies at most this many pages' worth of bytes.
const ROUND_PAGES: u64 = if cfg!(feature = "simulation") { 2 } else { 64 };
/// Copied keys pass through the feed's buffer too. A round fills at most the buffer divided by this, so that
/// it does not displace the source's changes.
const BUFFER_SHARES: u64 = 16;
/// The number of source tablets whose keys are copied at once. More would delay the application's writes.
const COPIERS: usize = 2;
/// With more stale keys, the previous checkpoint stays, so that the record remains small.
const SAVED_KEYS_MAX: usize = 256;

/// The reason why a copy cannot continue from its state in memory.
pub(crate) enum Stop {
    /// A step has failed. The copy continues from the checkpoint.
    Failed(String),
    /// The servers no longer have some changes, so the copy starts again.
    Gap,
    /// The target differs from the source or can never catch up, so the change is aborted.
    Differs(String),
}

impl From<String> for Stop {
    fn from(reason: String) -> Stop {
        Stop::Failed(reason)
    }
}

pub(crate) struct Copier {
    pub from: Namespace,
    pub to: Namespace,
    /// The target's name for each namespace of the source.
    pub names: BTreeMap<Namespace, Namespace>,
    ranges: Vec<Range>,
    /// The snapshots of the last round.
    pub sources: Vec<Snapshot>,
    /// The namespaces whose copy the last round has restarted, because they were flushed.
    pub flushed: BTreeSet<Namespace>,
    pub listed_keys: u64,
    /// The size of the keys that the last round has copied.
    pub round_bytes: u64,
}

impl Copier {
    /// Starts a copy into an empty target.
    pub(crate) fn new(twins: &Twins, from: &Namespace, to: &Namespace, tablets: Vec<Slots>) -> Copier {
        let family = twins.family(Serving::of(from));
        Copier {
            from: from.clone(),
            to: to.clone(),
            ranges: tablets.into_iter().map(|slots| Range::new(slots, &family)).collect(),
            names: family.into_iter().zip(twins.family(Serving::of(to))).gather(),
            sources: Vec::new(),
            flushed: BTreeSet::new(),
            listed_keys: 0,
            round_bytes: 0,
        }
    }

    /// Returns the state from which another driver can continue. `history` names the logs to which its
    /// indexes belong.
    pub(crate) fn checkpoint(&self, history: &str) -> Option<String> {
        let stale: usize = self.ranges.iter().map(|range| range.stale.len()).sum();
        (stale <= SAVED_KEYS_MAX).then(|| hex::encode(pack(&(history, self.listed_keys, &self.ranges))))
    }

    /// Continues from a checkpoint. Returns `None` if it is unreadable or belongs to other logs.
    pub(crate) fn resume(&mut self, checkpoint: &str, history: &str) -> Option<()> {
        let saved: (String, u64, Vec<Range>) = unpack(&hex::decode(checkpoint).ok()?, "checkpoint").ok()?;
        (_, self.listed_keys, self.ranges) = (saved.0 == history).then_some(saved)?;
        Some(())
    }

    pub(crate) fn obstacle(&self) -> Result<Option<String>, Stop> {
        match self.ranges.iter().filter(|range| range.is_hopeless()).find_map(Range::obstacle) {
            Some(reason) => Err(Stop::Differs(reason)),
            None => Ok(self.ranges.iter().find_map(Range::obstacle)),
        }
    }

    pub(crate) fn total_keys(&self) -> u64 {
        self.names.keys().map(|namespace| count(&self.sources, namespace)).sum()
    }

    /// Runs one round, and samples the source within `bounds`. Returns whether the target now equals the
    /// round's snapshots, except for the namespaces in `flushed`.
    pub(crate) async fn round(
        &mut self,
        snapshots: &Snapshots,
        tablets: &Tablets,
        bounds: &Bounds,
    ) -> Result<bool, Stop> {
        let share = snapshots.feed.buffer.limit_bytes() / BUFFER_SHARES;
        let round = Round {
            snapshots,
            tablets,
            bounds,
            from: &self.from,
            names: &self.names,
            copiers: Semaphore::new(COPIERS),
            deadline: OnceLock::new(),
            bytes_max: share.min(ROUND_PAGES * PAGE_BYTES as u64),
            bytes: AtomicU64::new(0),
            listed_keys: AtomicU64::new(0),
            flushed: Mutex::default(),
        };
        self.sources.clear();
        let working: Vec<_> = self.ranges.drain(..).map(|range| round.advance_all(range)).collect();
        let mut results = stream::iter(working).buffer_unordered(AT_ONCE);
        while let Some(result) = results.next().await {
            for (range, snapshot) in result? {
                self.ranges.push(range);
                self.sources.push(snapshot);
            }
        }
        // A transfer keeps its snapshot open, so it goes first.
        self.ranges.order_by_key(|range| (range.transfer.is_none(), range.slots));
        self.listed_keys += round.listed_keys.load(Ordering::Relaxed);
        self.round_bytes = round.bytes.load(Ordering::Relaxed);
        self.flushed = std::mem::take(&mut *round.flushed.lock());
        let is_complete = self.ranges.iter().all(Range::is_complete);
        // The target cannot flush the keys of one source tablet alone, so the namespace is copied again.
        for namespace in &self.flushed {
            let flush = Change::Flush(self.names[namespace].clone(), Slots { first: 0, last: 0 });
            tablets.apply(&[flush], 0).await?;
            self.ranges.iter_mut().for_each(|range| range.restart(namespace));
        }
        let kept = self.ranges.iter().filter_map(|range| Some(range.transfer.as_ref()?.snapshot));
        snapshots.close_except(&kept.collect::<Vec<_>>());
        Ok(is_complete)
    }
}

/// The state that the tablets of one round share.
struct Round<'r> {
    snapshots: &'r Snapshots,
    tablets: &'r Tablets,
    bounds: &'r Bounds,
    from: &'r Namespace,
    names: &'r BTreeMap<Namespace, Namespace>,
    copiers: Semaphore,
    /// The end of the round. The first copy sets it, so that every round makes progress.
    deadline: OnceLock<Instant>,
    bytes_max: u64,
    bytes: AtomicU64,
    listed_keys: AtomicU64,
    flushed: Mutex<BTreeSet<Namespace>>,
}

impl Round<'_> {
    /// Advances a tablet, and then the tablets that were split off it. A parent has lower slots than its
    /// children, so each key gets its changes in order.
    async fn advance_all(&self, range: Range) -> Result<Vec<(Range, Snapshot)>, Stop> {
        let (mut next, mut done) = (Some(range), Vec::new());
        while let Some(mut range) = next.take() {
            let snapshot = self.snapshots.open(SlotId(range.slots.first), self.bounds).await?;
            let position = snapshot.position;
            if !range.slots.covers(position.slots) || range.index > Some(position.index) {
                return Err(Stop::Gap);
            }
            self.follow(&mut range, &snapshot).await?;
            next = range.split_off(position.slots.last).filter(|rest| may_have(self.from, rest.slots));
            (range.index, range.is_certain) = (Some(position.index), true);
            let has_keys = may_have(self.from, range.slots);
            range.unlisted.retain(|(namespace, _)| has_keys && snapshot.counts.contains_key(namespace));
            self.copy(&mut range, &snapshot).await?;
            if range.transfer.as_ref().is_none_or(|transfer| transfer.snapshot != snapshot.id) {
                self.snapshots.close(snapshot.id).await;
            }
            if has_keys {
                done.push((range, snapshot));
            }
        }
        Ok(done)
    }

    /// Applies the tablet's changes up to the snapshot.
    async fn follow(&self, range: &mut Range, snapshot: &Snapshot) -> Result<(), Stop> {
        let (tablet, last) = (snapshot.position.tablet, snapshot.position.index);
        let behind = range.index.filter(|index| *index < last);
        let mut next = behind.map(|index| ChangeCursor { tablet, index: index + 1, offset: 0 });
        while let Some(start) = next {
            let entries;
            (entries, next) = match self.snapshots.feed.changes_up_to(snapshot.id.node, start, last).await {
                FeedReply::Changes(entries, next) => (entries, next),
                FeedReply::Gap => return Err(Stop::Gap),
                other => return Err(other.into_error().into()),
            };
            let mut changes = Vec::new();
            for change in entries.into_iter().flat_map(|entry| entry.changes) {
                match change {
                    _ if !self.names.contains_key(change.namespace()) => {}
                    Change::Key(key, edit) => range.follow(key, edit, &mut changes),
                    Change::Flush(namespace, _) => self.flushed.lock().extend([namespace]),
                }
            }
            for segment in segments(changes) {
                self.apply(range, snapshot, segment).await?;
            }
        }
        Ok(())
    }

    /// Applies changes that have the source's names.
    async fn apply(&self, range: &mut Range, snapshot: &Snapshot, mut all: Vec<Change>) -> Result<(), Stop> {
        for change in &mut all {
            if let Change::Key(key, _) = change {
                key.namespace = self.names[&key.namespace].clone();
            }
        }
        for Key { namespace, bytes } in self.tablets.apply(&all, snapshot.report.position).await? {
            let namespace = self.tablets.twins.rename(&namespace, Serving::of(self.from)).ok_or(Stop::Gap)?;
            range.mark_stale(Key { namespace, bytes });
        }
        Ok(())
    }

    /// Copies stale and unlisted keys while the round's budget lasts.
    async fn copy(&self, range: &mut Range, snapshot: &Snapshot) -> Result<(), Stop> {
        if range.is_complete() {
            return Ok(());
        }
        let _permit = self.copiers.acquire().await;
        let deadline = *self.deadline.get_or_init(|| Instant::now() + ROUND_TIME);
        while !range.is_complete()
            && Instant::now() < deadline
            && self.bytes.load(Ordering::Relaxed) <= self.bytes_max
        {
            let changes = match (range.transfer.take(), range.stale.first().cloned()) {
                (Some(transfer), _) => self.continue_transfer(range, transfer).await?,
                (None, Some(key)) => self.start_transfer(range, snapshot, key).await?,
                (None, None) => self.list(range, snapshot).await?,
            };
            self.bytes.fetch_add(packed_bytes(&changes) as u64, Ordering::Relaxed);
            self.apply(range, snapshot, changes).await?;
        }
        Ok(())
    }

    /// Returns the next page of small keys. Large keys are marked stale, to be copied in parts.
    async fn list(&self, range: &mut Range, snapshot: &Snapshot) -> Result<Vec<Change>, Stop> {
        let Some((namespace, from)) = range.unlisted.pop() else { return Ok(Vec::new()) };
        let (keys, next) = self.snapshots.keys(snapshot.id, &namespace, from, None).await?;
        range.unlisted.extend(next.map(|next| (namespace, next)));
        self.listed_keys.fetch_add(keys.len() as u64, Ordering::Relaxed);
        let mut changes = Vec::with_capacity(keys.len());
        for (key, value) in keys {
            match value {
                ListedValue::Whole(edit) => changes.push(Change::Key(key, edit)),
                ListedValue::Large(_) => range.mark_stale(key),
            }
        }
        Ok(changes)
    }

    async fn start_transfer(
        &self,
        range: &mut Range,
        from: &Snapshot,
        key: Key,
    ) -> Result<Vec<Change>, Stop> {
        let (edit, next) = self.snapshots.part(from.id, &key, None).await?;
        let unsent = segments(vec![Change::Key(key.clone(), edit)]).into();
        let transfer =
            Transfer { key, snapshot: from.id, next, unsent, backlog: Vec::new(), backlog_bytes: 0 };
        self.continue_transfer(range, transfer).await
    }

    /// Returns the next segment of a transfer. With the last one, the key stops being stale.
    async fn continue_transfer(
        &self,
        range: &mut Range,
        mut transfer: Transfer,
    ) -> Result<Vec<Change>, Stop> {
        if transfer.unsent.is_empty() {
            let changes = if transfer.next.is_some() {
                let from = transfer.next.take();
                let (edit, next) = self.snapshots.part(transfer.snapshot, &transfer.key, from).await?;
                transfer.next = next;
                vec![Change::Key(transfer.key.clone(), edit)]
            } else {
                transfer.backlog_bytes = 0;
                std::mem::take(&mut transfer.backlog)
            };
            transfer.unsent = segments(changes).into();
        }
        let segment = transfer.unsent.pop_front().unwrap_or_default();
        if transfer.unsent.is_empty() && transfer.next.is_none() && transfer.backlog.is_empty() {
            range.stale.remove(&transfer.key);
        } else {
            range.transfer = Some(transfer);
        }
        Ok(segment)
    }
}
