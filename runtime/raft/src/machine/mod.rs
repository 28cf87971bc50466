//! Implements the state machine of one group, which is either a tablet or the meta state.
//!
//! Frequently used state is in memory, and durable state is in the state store. openraft applies entries
//! through [`StateMachine`], while readers use [`Machine`] directly.
//!
//! *Invariant (D5):* the rows, the applied log id and the membership of an entry are stored in one commit.
//!
//! *Invariant:* a reader sees the state at exactly one applied index. Applying an entry holds the write lock
//! from the first change in memory until the commit is done.

#[cfg(all(test, not(feature = "simulation")))]
mod allocation_tests;
mod applier;
pub(crate) mod checksum;
mod feed;
pub(crate) mod gets;
mod links;
pub(crate) mod marker;
mod no_effect;
mod prefetch;
mod proposed;
mod read_snapshot;
pub(crate) mod skipped;
mod summary;
pub(crate) mod transactions;

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

pub use applier::Applier;
use bytes::Bytes;
use dkc_base::ids::{GroupId, Namespace, NodeId};
use dkc_base::mutant::Mutant;
use dkc_base::ordering::Gather;
use dkc_cluster::meta::{META_ROW, MemberChange, MetaCommand, MetaReply, MetaState};
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::channels::PublishedMessage;
use dkc_kv::layout::RECORDS;
use dkc_kv::quota::Limit;
use dkc_kv::standby::{Mode, StandbyState};
use dkc_kv::{Capability, Read, Reply, Value, channels};
use dkc_platform::blocking::{LongRwLock, LongWriteGuard};
use dkc_platform::contain::catch;
use dkc_services::feed_buffer::{FeedBuffer, ReplicaFeed};
use dkc_services::pubsub::Channels;
use dkc_services::tracking::Tracking;
use dkc_services::wait_queues::WaitQueues;
use dkc_storage::{Install, LongWorkPolicy, NewTablet, StorageError, TabletSnapshot, TabletStore, TimedRows};
use dkc_tablet::evaluation::{EvaluatedBatch, Evaluation, Leader, Premise, ScriptAbort};
use dkc_tablet::eviction::{EvictionHand, Usage, Victims};
use dkc_tablet::{
    Batch, Capture, Changes, EntryTerms, Origin, Outcome, Rows, Split, StorageLevel, Tablet, rows,
};
use futures::{Stream, TryStreamExt};
use openraft::impls::EmptyNode;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::SnapshotOf;
use parking_lot::{Mutex, RwLockReadGuard};
use tokio::sync::watch;

pub(crate) use self::read_snapshot::is_driver_read;
use crate::codec;
use crate::machine::checksum::Checksum;
use crate::machine::feed::FeedRecorder;
use crate::machine::summary::SummaryCache;
use crate::machine::transactions::{LOCKED, Locks, TransactionSummary};
use crate::respond::failed_read;
use crate::snapshot::SnapshotData;
use crate::types::{
    ApplyOutcome, Entry, LogId, Membership, Payload, SnapshotMeta, StoredMembership, Types, first_log_id,
};

/// The maximum number of committed meta entries that are applied and stored together.
const META_ENTRIES_AT_ONCE: usize = 1024;

enum Kind {
    Tablet(Box<Tablet>),
    Meta(Box<MetaState>),
}

struct State {
    kind: Kind,
    applied: Option<LogId>,
    membership: StoredMembership,
}

impl State {
    fn tablet(&self) -> Option<&Tablet> {
        match &self.kind {
            Kind::Tablet(tablet) => Some(tablet),
            Kind::Meta(_) => None,
        }
    }

    fn next_index(&self) -> u64 {
        self.applied.map_or(0, |applied| applied.index + 1)
    }
}

/// The rows on which the leader evaluates a batch. Every access fails once the entry at `index` has been
/// applied, because the evaluation is then outdated. The view takes the state's lock for each access only, so
/// that a slow script does not block the applying of entries.
struct EvaluationRows<'m> {
    machine: &'m Machine,
    rows: TimedRows<'m>,
    index: u64,
    /// An evaluation ahead continues after that entry, if the tablet is then in this state.
    premise: Option<Premise>,
    /// Whether an access is in progress. A scan's visitor may read other rows, and must not take the lock
    /// again, because it would wait behind a writer that waits for the scan.
    is_locked: Cell<bool>,
}

impl EvaluationRows<'_> {
    fn read<T>(
        &self,
        read: impl FnOnce(&TimedRows<'_>) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if self.is_locked.get() {
            return read(&self.rows);
        }
        let state = self.machine.state.read();
        let holds =
            |premise: &Premise| state.tablet().is_some_and(|it| premise.holds(it, state.next_index()));
        if state.next_index() != self.index && !self.premise.as_ref().is_some_and(holds) {
            return Err(StorageError::Dropped("the evaluation state".into()));
        }
        self.is_locked.set(true);
        let result = read(&self.rows);
        self.is_locked.set(false);
        result
    }
}

impl Rows for EvaluationRows<'_> {
    type Error = StorageError;

    fn note_progress(&self) {
        self.rows.note_progress();
    }

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.get_with_origin(row)?.map(|(value, _)| value))
    }

    fn get_with_origin(&self, row: &[u8]) -> Result<Option<(Bytes, Origin)>, StorageError> {
        #[cfg(debug_assertions)]
        crate::injected::panic_at("panic-rehearsal", &String::from_utf8_lossy(row));
        self.read(|store| store.get_with_origin(row))
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), StorageError> {
        self.read(|store| store.scan(from, visit))
    }

    fn scan_range(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StorageError> {
        self.read(|store| store.scan_range(from, to, visit))
    }
}

/// openraft's handle of a group.
pub type Raft = openraft::Raft<Types, StateMachine>;

/// The settings with which a tablet is opened. The meta group ignores them.
#[derive(Debug, Clone)]
pub struct TabletBounds {
    /// The value size limit for entries that this node proposes, and for entries of older releases that carry
    /// no limit.
    pub value_max_bytes: usize,
    /// The slots that the tablet had when it was created. They are the same on every replica.
    pub slots: RangeInclusive<SlotId>,
    /// The server that holds this replica.
    pub node: NodeId,
}

/// The results of several reads from the same applied state.
pub struct ReadState {
    /// One reply for each read that was executed. `None` means that the key belongs to another tablet.
    pub replies: Vec<Option<Reply>>,
    pub applied: Option<LogId>,
    /// The tablet's last slot in that state.
    pub last_slot: SlotId,
    /// Whether a reply includes data that has expired according to the servers' clock, but not yet according
    /// to the log's clock (the latest timestamp in an applied entry). The replies must then not be sent.
    pub is_overdue: bool,
    /// The tablet's role in standby replication, which decides whether applications may see the replies.
    pub mode: Mode,
}

/// Where and why a replica has stopped applying entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Stop {
    /// The first entry that is not applied.
    pub index: u64,
    /// The error with which the entry or a read failed. `None` if the replica only pauses for a rebuild.
    pub failure: Option<String>,
    /// Whether the entry at `index` has failed. Otherwise the cause lies in this replica alone.
    pub is_entry_bad: bool,
}

/// The replicated state of one group, shared by its Raft task and its readers.
pub struct Machine {
    group: GroupId,
    store: TabletStore,
    bounds: TabletBounds,
    state: LongRwLock<State>,
    /// The keys that slaves have cached from this replica.
    pub tracking: Tracking,
    /// Publishes the meta state after every change. Tablets do not use it.
    meta: watch::Sender<Arc<MetaState>>,
    pub(crate) channels: Channels,
    pub(crate) lines: WaitQueues,
    /// The key events (keyspace notifications) of the last entry whose channels are in another tablet. The
    /// applier takes them for forwarding.
    events: Mutex<Vec<PublishedMessage>>,
    /// The newest capability that the last entry used, until the applier records it in the store. Releases
    /// that lack a recorded capability refuse to open the data directory.
    capability: Mutex<Capability>,
    pub(crate) proposed: proposed::ProposedBatches,
    stop: Mutex<Option<Stop>>,
    pub(crate) checksum: Checksum,
    /// Reports applied entries to the change feed. It is set when a tablet's group is opened, and stays unset
    /// in the meta group and during a salvage.
    recorder: OnceLock<FeedRecorder>,
    /// A copy of the tablet's state in standby replication, such as its mode. Readers of the copy need not
    /// wait for the state's lock while a slow entry is applied.
    standby: watch::Sender<Option<StandbyState>>,
    read_snapshot: read_snapshot::ReadSnapshot,
    transactions: TransactionSummary,
    links: links::LinkSummary,
    summary: SummaryCache,
}

/// The reason why a state could not be loaded or an entry could not be applied.
#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("group {group}: {source}")]
    Codec { group: GroupId, source: codec::CodecError },
    #[error("group {group} cannot begin with these voters: {why}")]
    Voters { group: GroupId, why: String },
    #[error("group {group}: {source}")]
    Meta { group: GroupId, source: dkc_cluster::meta::BadBytes },
    /// Applying a tablet's entry panicked or found invalid bytes. The state is as it was before the entry.
    #[error("{0}")]
    Entry(String),
}

impl Machine {
    /// Loads the state from the store.
    pub fn open(group: GroupId, store: TabletStore, bounds: TabletBounds) -> Result<Machine, MachineError> {
        let state = load(group, &store, &bounds)?;
        let meta = match &state.kind {
            Kind::Meta(meta) => Arc::new((**meta).clone()),
            Kind::Tablet(_) => Arc::default(),
        };
        let channels = Channels::behind(state.tablet().map_or(0, Tablet::position));
        let standby = watch::Sender::new(state.tablet().and_then(Tablet::standby).cloned());
        let transactions = TransactionSummary::default();
        state.tablet().inspect(|tablet| transactions.update(tablet));
        let links = links::LinkSummary::default();
        if let Some(tablet) = state.tablet() {
            links.update(tablet);
        }
        let summary = SummaryCache::new(&state);
        let (state, meta) = (LongRwLock::new(state), watch::channel(meta).0);
        let tracking = Tracking::new(group);
        Ok(Machine {
            group,
            store,
            bounds,
            state,
            tracking,
            meta,
            channels,
            capability: Mutex::default(),
            proposed: Default::default(),
            lines: WaitQueues::default(),
            events: Mutex::default(),
            stop: Mutex::default(),
            checksum: Checksum::default(),
            recorder: OnceLock::new(),
            standby,
            read_snapshot: Default::default(),
            transactions,
            links,
            summary,
        })
    }

    fn lock_for_reading(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }
    fn lock_for_writing(&self) -> LongWriteGuard<'_, State> {
        self.state.write()
    }

    /// Connects a tablet to the server's change feed. Call it before any entry is applied.
    pub(crate) fn join_feed(&self, buffer: &Arc<FeedBuffer>) {
        let state = self.lock_for_reading();
        if let Some(tablet) = state.tablet() {
            let recorder =
                self.recorder.get_or_init(|| FeedRecorder::new(buffer.clone(), tablet, state.applied));
            self.group.tablet().inspect(|id| recorder.feed.skip_unneeded(*id));
        }
    }

    /// Returns the tablet's recent changes. The meta group has none.
    pub fn feed(&self) -> Option<&ReplicaFeed> {
        self.recorder.get().map(|recorder| &*recorder.feed)
    }

    /// Reports the new state to the change feed, and to the subscribers of [`Machine::standby()`]. `capture`
    /// holds the changes that led to it, if they are known.
    fn report(&self, state: &State, capture: Option<Capture>) {
        self.summary.publish_index(state);
        state.tablet().inspect(|tablet| self.transactions.update(tablet));
        // Slaves must not answer from their caches once the twin takes the writes.
        if state.tablet().is_some_and(|tablet| self.links.update(tablet)) {
            self.tracking.changed_all();
        }
        let (Some(tablet), Some(recorder)) = (state.tablet(), self.recorder.get()) else { return };
        recorder.finish(tablet, &self.store, state.applied, capture);
        self.update_read_snapshot(tablet, state.applied);
        if tablet.standby().is_some() && tablet.standby() != self.standby.borrow().as_ref() {
            // Slaves must not answer from their caches once another cluster takes the writes.
            if tablet.mode() == Mode::Fenced {
                self.tracking.changed_all();
            }
            self.standby.send_replace(tablet.standby().cloned());
        }
    }

    /// Subscribes to the tablet's state in standby replication. It is `None` if the cluster has never been a
    /// standby or had one.
    pub fn standby(&self) -> watch::Receiver<Option<StandbyState>> {
        self.standby.subscribe()
    }

    /// Returns the tablet's role in standby replication, which decides whether it serves reads and writes.
    /// The role is `Primary` in a cluster that was never paired with another cluster.
    pub fn mode(&self) -> Mode {
        self.standby.borrow().as_ref().map_or(Mode::Primary, |state| state.settings.mode)
    }

    pub(crate) fn value_max_bytes(&self) -> usize {
        self.bounds.value_max_bytes
    }

    /// Returns the reason if this tablet's replica has lost rows. The meta group cannot stop or be rebuilt.
    pub(crate) fn unreadable(&self) -> Option<StorageError> {
        self.store.unreadable().filter(|_| self.group != GroupId::META)
    }

    /// See [`TabletStore::record_loss`].
    pub(crate) fn record_loss(&self) -> Result<(), StorageError> {
        self.store.record_loss()
    }

    pub(crate) fn stop(&self) -> Option<Stop> {
        match self.unreadable() {
            Some(reason) => Some(Stop {
                index: self.published_next_index(),
                failure: Some(reason.to_string()),
                is_entry_bad: false,
            }),
            None => self.stop.lock().clone(),
        }
    }

    /// Returns whether the replica has stopped at a failed entry, cannot be read, or is paused for a rebuild.
    pub fn is_stopped(&self) -> bool {
        self.stop.lock().is_some() || self.unreadable().is_some()
    }

    /// Returns whether this server has dropped the replica.
    pub(crate) fn is_dropped(&self) -> bool {
        matches!(self.store.snapshot(), Err(StorageError::Dropped(_)))
    }

    pub fn applied(&self) -> Option<LogId> {
        self.lock_for_reading().applied
    }

    /// Subscribes to the meta state. In a tablet's group, that state is always empty.
    pub fn meta(&self) -> watch::Receiver<Arc<MetaState>> {
        self.meta.subscribe()
    }

    pub fn next_expiry_ms(&self) -> Option<u64> {
        self.lock_for_reading().tablet().and_then(Tablet::next_expiry_ms)
    }

    /// Returns the server that holds this replica.
    pub(crate) fn node(&self) -> NodeId {
        self.bounds.node
    }

    /// Returns the approximate size of the tablet's records.
    pub fn size_bytes(&self) -> u64 {
        self.lock_for_reading().tablet().map_or(0, Tablet::size_bytes)
    }

    /// Returns the tablet's current slots, or `None` for the meta group.
    pub fn slots(&self) -> Option<RangeInclusive<SlotId>> {
        self.lock_for_reading().tablet().map(|tablet| tablet.slots().clone())
    }

    /// Executes reads on one applied state. Each read comes with the epoch under which it was routed. The
    /// replies may be stale, so the caller must check its lease, or a follower's staleness bound, afterwards.
    ///
    /// Executes at least one read, and stops once the values in the replies reach `bytes_max`. Data that has
    /// expired by `now_ms` sets [`ReadState::is_overdue`]. Locks are ignored.
    pub fn read<'a>(
        &self,
        reads: impl Iterator<Item = (&'a Read, u32)>,
        bytes_max: usize,
        now_ms: u64,
    ) -> ReadState {
        self.read_rows(
            &self.lock_for_reading(),
            LongWorkPolicy::LeaveRuntime,
            reads,
            bytes_max,
            now_ms,
            Locks::Ignore,
        )
        .unwrap_or_else(handle_read_error)
    }

    /// Like [`Machine::read`], for a task that also serves other tablets. If the state is locked or the reads
    /// take long, they are repeated on a blocking thread.
    pub async fn read_aside<'a>(
        self: &Arc<Self>,
        reads: impl Iterator<Item = (&'a Read, u32)> + Clone,
        bytes_max: usize,
        now_ms: u64,
    ) -> ReadState {
        self.read_with_locks(reads, bytes_max, now_ms, Locks::Ignore).await
    }

    /// Like [`Machine::read_aside`], with a choice about locked keys.
    pub(crate) async fn read_with_locks<'a>(
        self: &Arc<Self>,
        reads: impl Iterator<Item = (&'a Read, u32)> + Clone,
        bytes_max: usize,
        now_ms: u64,
        locks: Locks,
    ) -> ReadState {
        if let Some(found) = self.read_from_snapshot(reads.clone(), bytes_max, now_ms).await {
            return found;
        }
        let at_once = self.state.try_read().map(|state| {
            self.touch_keys(reads.clone());
            self.read_rows(&state, LongWorkPolicy::GiveUp, reads.clone(), bytes_max, now_ms, locks)
        });
        let found = match at_once {
            None | Some(Err(StorageError::TooLong)) => {
                let (machine, reads): (_, Vec<_>) =
                    (self.clone(), reads.map(|(read, epoch)| (read.clone(), epoch)).collect());
                let reading = dkc_platform::task::spawn_blocking(move || {
                    let reads = reads.iter().map(|(read, epoch)| (read, *epoch));
                    machine.read_rows(
                        &machine.lock_for_reading(),
                        LongWorkPolicy::GoOn,
                        reads,
                        bytes_max,
                        now_ms,
                        locks,
                    )
                });
                // The blocking task fails only when the process is ending, so no answer is needed.
                let Ok(found) = reading.await else { return std::future::pending().await };
                found
            }
            Some(found) => found,
        };
        found.unwrap_or_else(handle_read_error)
    }

    fn read_rows<'a>(
        &self,
        state: &State,
        when_long: LongWorkPolicy,
        reads: impl Iterator<Item = (&'a Read, u32)>,
        bytes_max: usize,
        now_ms: u64,
        locks: Locks,
    ) -> Result<ReadState, StorageError> {
        let Kind::Tablet(tablet) = &state.kind else { panic!("group {} is not a tablet", self.group) };
        let rows = TimedRows::new(&self.store, when_long);
        let (mut is_overdue, standby) = (false, tablet.standby_at(now_ms));
        let replies = read_each(reads, bytes_max, |read, epoch| {
            #[cfg(debug_assertions)]
            crate::injected::panic_at("panic-read", read);
            if let Some(refusal) = tablet.refusal_of_read(read) {
                return Ok(Some(refusal));
            }
            if locks != Locks::Ignore
                && tablet.transactions().delays(read)
                && (locks == Locks::Check || tablet.has_expired_locked_key(&rows)?)
                && !Mutant::ReadIgnoresLock.is_active()
            {
                return Ok(Some(LOCKED));
            }
            let reader =
                standby.as_ref().filter(|_| read_snapshot::hides_expired_keys(read)).unwrap_or(tablet);
            let reply = reader.read_with_size_limit(&rows, read, epoch, bytes_max)?;
            if let Some(reply) = &reply {
                is_overdue |= tablet.is_overdue(&rows, read, reply, now_ms)?;
            }
            Ok(reply)
        })?;
        Ok(ReadState {
            replies,
            applied: state.applied,
            last_slot: *tablet.slots().end(),
            is_overdue,
            mode: tablet.mode(),
        })
    }

    /// Returns the index of the next entry to apply.
    pub(crate) fn next_index(&self) -> u64 {
        self.lock_for_reading().next_index()
    }

    /// Evaluates a batch as if it were the next entry, without changing the state. Returns `None` if an entry
    /// was applied meanwhile, or if the replica cannot be read. With `is_ahead`, the batch follows the next
    /// entry if that is still pending (see [`Evaluation::ahead`]).
    pub(crate) fn evaluate(
        &self,
        batch: &Batch,
        leader: &dyn Leader,
        is_ahead: bool,
    ) -> Option<EvaluatedBatch> {
        let state = self.lock_for_reading();
        let (tablet, index) = (state.tablet()?, state.next_index());
        let evaluation = if is_ahead {
            Evaluation::ahead(tablet, batch, index)?
        } else {
            Evaluation::new(tablet, batch, index)
        };
        drop(state);
        let rows = EvaluationRows {
            machine: self,
            rows: TimedRows::new(&self.store, LongWorkPolicy::LeaveRuntime),
            index,
            premise: evaluation.premise().cloned(),
            is_locked: Cell::new(false),
        };
        match catch(|| evaluation.run(&rows, batch, leader)) {
            Ok(Ok(evaluated)) => Some(evaluated),
            Ok(Err(StorageError::Dropped(_) | StorageError::Unreadable(_))) => None,
            Ok(Err(error)) => dkc_platform::fatal::disk(&error),
            Err(_) if is_ahead => None,
            Err(_) => self.evaluate_after_panic(batch, leader, index),
        }
    }

    /// See [`Tablet::adopt`].
    pub(crate) fn adopt(&self, evaluated: &mut EvaluatedBatch) -> bool {
        let state = self.lock_for_reading();
        state.tablet().is_some_and(|tablet| tablet.adopt(evaluated, state.next_index()))
    }

    /// Handles a panic during an evaluation by evaluating the batch's first write alone. The other writes are
    /// left out, and their senders retry. If the batch had only one write and the leader must evaluate it,
    /// that write gets an error reply and has no effects.
    fn evaluate_after_panic(&self, batch: &Batch, leader: &dyn Leader, index: u64) -> Option<EvaluatedBatch> {
        let first = batch.items.first()?;
        let only = |item| Batch { items: vec![item], ..*batch };
        if batch.items.len() > 1 {
            return self.evaluate(&only(first.clone()), leader, false);
        }
        let item = if first.write.needs_evaluation() {
            let ScriptAbort(reason) = ScriptAbort::because("ran into a bug in the server");
            first.with_effects(index, first.write.key()?, Vec::new(), Some(Value::error(reason)))
        } else {
            first.clone()
        };
        Some(EvaluatedBatch { batch: only(item), ..EvaluatedBatch::default() })
    }

    pub fn usage(&self, limit: &Limit) -> Option<Usage> {
        self.lock_for_reading().tablet()?.usage(limit)
    }

    /// Returns the namespaces that the tablet serves to applications, see [`Tablet::namespaces`].
    pub fn namespaces(&self) -> Vec<Namespace> {
        self.lock_for_reading()
            .tablet()
            .map(|tablet| {
                tablet
                    .namespaces()
                    .filter(|it| it.as_str() != RECORDS && tablet.moved(it).is_none())
                    .cloned()
                    .collect()
            })
            .unwrap_or_default()
    }

    /// Selects keys to evict, see [`Tablet::victims`]. This call reads rows, so it may block on the disk.
    pub fn victims(&self, limit: &Limit, hand: &mut EvictionHand, read_ms: &dyn Fn(u64) -> u64) -> Victims {
        let victims = |tablet: &Tablet| catch(|| tablet.victims(&self.store, limit, hand, read_ms)).ok();
        match self.lock_for_reading().tablet().and_then(victims) {
            Some(Ok(victims)) => victims,
            None | Some(Err(StorageError::Dropped(_) | StorageError::Unreadable(_))) => Victims::default(),
            Some(Err(error)) => dkc_platform::fatal::disk(&error),
        }
    }

    /// Returns the number of records and bytes in all namespaces of the tablet.
    pub fn counted(&self) -> (u64, u64) {
        self.lock_for_reading().tablet().map_or((0, 0), Tablet::counted)
    }

    /// Returns the log's clock, which is the latest timestamp that the tablet has applied.
    pub fn clock_ms(&self) -> u64 {
        self.lock_for_reading().tablet().map_or(0, Tablet::clock_ms)
    }

    /// See [`Tablet::oversized_calls`].
    pub fn oversized_calls(&self) -> Vec<dkc_cluster::control::crossings::OversizedCall> {
        self.lock_for_reading().tablet().map(Tablet::oversized_calls).unwrap_or_default()
    }

    /// See [`Tablet::proves_conflict`]. An unreadable row proves nothing.
    pub(crate) fn proves_conflict(&self, check: &dkc_kv::Operations) -> bool {
        let (state, rows) =
            (self.lock_for_reading(), TimedRows::new(&self.store, LongWorkPolicy::LeaveRuntime));
        state.tablet().is_some_and(|tablet| tablet.proves_conflict(&rows, check).unwrap_or(false))
    }

    /// Returns whether the tablet has started [`Capability::BASELINE`].
    pub(crate) fn is_at_baseline(&self) -> bool {
        self.lock_for_reading().tablet().is_some_and(|tablet| tablet.capability() >= Capability::BASELINE)
    }

    pub fn membership(&self) -> StoredMembership {
        self.lock_for_reading().membership.clone()
    }

    /// Applies the next entries of the meta group. The meta state is large in a ring with many tablets, so it
    /// is stored and published once for all these entries.
    fn apply_meta<'a>(
        &self,
        entries: impl Iterator<Item = &'a Entry>,
    ) -> Result<Vec<ApplyOutcome>, MachineError> {
        let mut guard = self.lock_for_writing();
        let state = &mut *guard;
        let Kind::Meta(meta) = &mut state.kind else { panic!("group {} is a tablet", self.group) };
        let (mut results, mut membership) = (Vec::new(), None);
        for entry in entries {
            debug_assert_eq!(
                state.applied.map_or(0, |id| id.index + 1),
                entry.log_id.index,
                "in order, each once"
            );
            results.push(match &entry.payload {
                Payload::Blank => ApplyOutcome::Nothing,
                Payload::Membership(members) => {
                    state.membership = StoredMembership::new(Some(entry.log_id), members.clone());
                    membership = Some(codec::encode_stored_membership(&state.membership));
                    ApplyOutcome::Nothing
                }
                Payload::Normal(proposal) => {
                    let command = MetaCommand::decode(&proposal.0)
                        .map_err(|source| MachineError::Meta { group: self.group, source })?;
                    let reply = match command {
                        // These commands compute the placement of all tablets. That is slow, and must not
                        // hold up the heartbeats on this thread.
                        MetaCommand::Found { .. }
                        | MetaCommand::Change { change: MemberChange::Merge, .. } => {
                            dkc_platform::blocking::in_place(|| meta.apply(&command))
                        }
                        _ => meta.apply(&command),
                    };
                    if let MetaReply::Refused(reason) = &reply {
                        tracing::info!(?command, why = %reason, "meta command refused");
                    }
                    ApplyOutcome::Meta(reply)
                }
            });
            state.applied = Some(entry.log_id);
        }
        let is_changed = results.iter().any(|result| matches!(result, ApplyOutcome::Meta(_)))
            && **meta != **self.meta.borrow();
        let rows = if is_changed { meta.rows_since(&self.meta.borrow()) } else { Changes::new() };
        self.store.commit(rows, codec::encode_log_id(state.applied.as_ref()), membership)?;
        if is_changed {
            self.meta.send_replace(Arc::new((**meta).clone()));
        }
        Ok(results)
    }

    /// Applies the next entry of the log.
    pub(crate) fn apply(&self, entry: &Entry) -> Result<ApplyOutcome, MachineError> {
        if self.group == GroupId::META {
            return Ok(self.apply_meta(std::iter::once(entry))?.remove(0));
        }
        let mut state = self.lock_for_writing();
        let failure = match self.apply_to(&mut state, entry) {
            Err(MachineError::Entry(failure)) => failure,
            Err(MachineError::Storage(error @ (StorageError::BadBytes(_) | StorageError::BadRow(_))))
                if !cfg!(feature = "simulation") =>
            {
                error.to_string()
            }
            result => return result,
        };
        // The store has none of the entry's changes, but the counters and sessions in memory may have
        // changed. Reloading the state undoes that.
        *state = load(self.group, &self.store, &self.bounds)?;
        Err(MachineError::Entry(failure))
    }

    /// Advances the applied index past the next entry, a batch or a split, without applying it.
    pub(crate) fn skip(&self, entry: &Entry) -> Result<(), MachineError> {
        let mut state = self.lock_for_writing();
        tracing::warn!(group = %self.group, index = entry.log_id.index, "entry skipped");
        state.applied = Some(entry.log_id);
        self.store.commit(Changes::new(), codec::encode_log_id(Some(&entry.log_id)), None)?;
        self.report(&state, Some(Capture::default()));
        Ok(())
    }

    /// Applies one entry of a tablet. Only panics in the tablet's own code are caught. A panic in the store,
    /// which all tablets share, ends the process.
    fn apply_to(&self, state: &mut State, entry: &Entry) -> Result<ApplyOutcome, MachineError> {
        debug_assert_eq!(
            state.next_index(),
            entry.log_id.index,
            "group {}: entries are applied in order, each once",
            self.group
        );
        let mut has_table = false;
        let (result, changes) = match &entry.payload {
            Payload::Blank => (ApplyOutcome::Nothing, Changes::new()),
            Payload::Membership(membership) => {
                state.membership = StoredMembership::new(Some(entry.log_id), membership.clone());
                (ApplyOutcome::Nothing, Changes::new())
            }
            Payload::Normal(proposal) => match Split::decode(&proposal.0) {
                Some(split) => {
                    let outcome = self.split(state, entry, &split.map_err(StorageError::from)?)?;
                    self.report(state, Some(Capture::default()));
                    return Ok(outcome);
                }
                None => catch(|| {
                    self.apply_in_memory(&mut state.kind, &proposal.0, entry.log_id.index, &mut has_table)
                })
                .map_err(MachineError::Entry)??,
            },
        };
        state.applied = Some(entry.log_id);
        #[cfg(feature = "simulation")]
        self.observe(entry, &result)?;
        let membership = matches!(entry.payload, Payload::Membership(_))
            .then(|| codec::encode_stored_membership(&state.membership));
        let entry_bytes = match &entry.payload {
            Payload::Normal(proposal) => Some(proposal.0.len()),
            Payload::Blank | Payload::Membership(_) => None,
        };
        let recording = self.recorder.get().zip(state.tablet());
        let capture = recording.and_then(|(recorder, tablet)| recorder.begin(tablet, &self.store, &changes));
        let applied = codec::encode_log_id(Some(&entry.log_id));
        if has_table {
            self.store.commit_table(changes, applied, entry_bytes)?;
        } else {
            self.store.commit_entry(changes, applied, membership, entry_bytes)?;
        }
        self.report(state, capture);
        Ok(result)
    }

    /// Applies a batch to the tablet in memory, notifies the services, and returns the row changes to commit.
    /// A batch changes nothing if the leader evaluated it for another log index, because its effects were
    /// computed from another state (S1). Sets `has_table` if the batch carries a table of a restore.
    fn apply_in_memory(
        &self,
        kind: &mut Kind,
        proposal: &Bytes,
        index: u64,
        has_table: &mut bool,
    ) -> Result<(ApplyOutcome, Changes), MachineError> {
        let Kind::Tablet(tablet) = kind else { panic!("group {} is not a tablet", self.group) };
        dkc_platform::blocking::leave_runtime_if_large(proposal.len());
        let (mut batch, terms) = self.proposed.decode(proposal).map_err(StorageError::from)?;
        if Mutant::ExpiryByLocalClock.is_active() {
            batch.now_ms = dkc_platform::clock::now_ms();
        }
        let starts = Batch::starts(proposal);
        let used = if tablet.capability() == Capability::NEWEST {
            // The store has already recorded everything.
            Capability::Basic
        } else {
            let used = batch.items.iter().map(|item| item.write.capability());
            used.chain(starts.map(StorageLevel::capability)).max().unwrap_or_default()
        };
        let started = Batch::starts_capability(proposal);
        *self.capability.lock() = started.unwrap_or(used);
        started.into_iter().for_each(|capability| tablet.start_with_next_batch(capability));
        if batch.is_void_at(index) {
            return Ok((ApplyOutcome::Batch(vec![Outcome::NotHere; batch.items.len()]), Changes::new()));
        }
        *has_table = batch.items.iter().any(|item| matches!(item.write, dkc_kv::Write::LoadTable { .. }));
        let flushed = self.tracking.is_used().then(|| tablet.flushed());
        let value_max_bytes = self.bounds.value_max_bytes;
        tablet.set_terms(terms.unwrap_or(EntryTerms { value_max_bytes, has_budget: false, starts }));
        let (outcomes, mut changes) =
            tablet.apply(&TimedRows::new(&self.store, LongWorkPolicy::LeaveRuntime), &batch)?;
        if Batch::sets_clock_back(proposal) {
            tablet.set_clock_back(batch.now_ms, &mut changes);
        }
        #[cfg(debug_assertions)]
        let changes = crate::injected::after_apply(&batch, changes);
        // The entry was applied with its leader's `value_max_bytes`. Reads and evaluations on this node use
        // the node's own value.
        tablet.set_value_max_bytes(value_max_bytes);
        match flushed {
            Some(before) if before != tablet.flushed() => self.tracking.changed_all(),
            Some(_) => {
                self.tracking.changed(rows::changed_keys(&changes));
                self.tracking.records.add(rows::changed_names(&changes));
            }
            None => {}
        }
        self.lines.changed(rows::changed_keys(&changes));
        let published = tablet.take_published().into_iter();
        let (local, moved) =
            published.partition(|entry| tablet.slots().contains(&slot_of(&entry.namespace, &channels::KEY)));
        self.channels.add(local, tablet.position());
        *self.events.lock() = moved;
        Ok((ApplyOutcome::Batch(outcomes), changes))
    }

    /// Splits the tablet. This node gets a replica of the child if it is one of the child's voters.
    fn split(&self, state: &mut State, entry: &Entry, split: &Split) -> Result<ApplyOutcome, MachineError> {
        let Kind::Tablet(tablet) = &mut state.kind else { panic!("group {} is not a tablet", self.group) };
        state.applied = Some(entry.log_id);
        let applied = codec::encode_log_id(Some(&entry.log_id));
        let Some((changes, new_tablet)) = catch(|| tablet.split(split)).map_err(MachineError::Entry)? else {
            self.store.commit(Changes::new(), applied, None)?;
            return Ok(ApplyOutcome::Split);
        };
        // The child does not know which keys the slaves have cached, so all of them are invalidated.
        self.tracking.changed_all();
        let mut voters: BTreeSet<u64> = split.voters.iter().map(|voter| voter.0).gather();
        if Mutant::ChildAlone.is_active() {
            voters = [self.bounds.node.0].into();
        }
        let nodes: BTreeMap<u64, EmptyNode> = voters.iter().map(|voter| (*voter, EmptyNode {})).gather();
        let membership = Membership::new(vec![voters], nodes)
            .map_err(|error| MachineError::Voters { group: split.child.group(), why: error.to_string() })?;
        let membership = StoredMembership::new(Some(first_log_id()), membership);
        let new = split.voters.contains(&self.bounds.node).then(|| NewTablet {
            group: split.child.group(),
            slots: new_tablet.slots,
            rows: new_tablet.rows,
            applied: codec::encode_log_id(Some(&first_log_id())),
            membership: codec::encode_stored_membership(&membership),
        });
        tracing::info!(group = %self.group, child = %split.child, first_slot = split.first_slot.0, "tablet split");
        self.store.commit_split(changes, applied, tablet.slots().clone(), new)?;
        Ok(ApplyOutcome::Split)
    }

    #[cfg(feature = "simulation")]
    fn observe(&self, entry: &Entry, applied: &ApplyOutcome) -> Result<(), MachineError> {
        if let (Payload::Normal(proposal), ApplyOutcome::Batch(outcomes)) = (&entry.payload, applied) {
            let batch = Batch::decode(&proposal.0).map_err(StorageError::from)?;
            crate::observe::applied(self.group, entry.log_id.index, batch.epoch, outcomes);
            crate::observe::steps(self.group, entry.log_id.index, &batch, outcomes);
        }
        Ok(())
    }

    /// Returns the applied index and a checksum of the state at that index.
    #[cfg(feature = "simulation")]
    pub fn fingerprint(&self) -> (u64, u64) {
        let state = self.lock_for_reading();
        let hash = match &state.kind {
            Kind::Tablet(tablet) => {
                let hash = tablet.state_hash(&self.store);
                hash.unwrap_or_else(|error| dkc_platform::fatal::disk(&error))
            }
            Kind::Meta(meta) => meta
                .encode()
                .iter()
                .fold(0, |hash: u64, byte| (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01B3)),
        };
        (state.applied.map_or(0, |applied| applied.index), hash)
    }

    /// Replaces the state with a snapshot. Returns only when the snapshot is durable, because the log before
    /// it may be purged at once.
    fn install(&self, meta: &SnapshotMeta, data: SnapshotData) -> Result<(), MachineError> {
        let mut state = self.lock_for_writing();
        let applied = codec::encode_log_id(meta.last_log_id.as_ref());
        let membership = codec::encode_stored_membership(&meta.last_membership);
        data.install(applied, membership)?;
        *state = load(self.group, &self.store, &self.bounds)?;
        if let Some(tablet) = state.tablet() {
            self.store.note_capability(tablet.capability())?;
            self.channels.skip_to(tablet.position());
        }
        self.tracking.changed_all();
        self.report(&state, None);
        // A rebuild can change the counts without changing the applied index.
        self.summary.renew(&state);
        if let Kind::Meta(meta) = &state.kind {
            self.meta.send_replace(Arc::new((**meta).clone()));
        }
        Ok(())
    }

    /// Returns the state at one applied index as a Raft snapshot. It can be streamed while further entries
    /// are applied.
    fn snapshot(&self) -> Result<(SnapshotMeta, SnapshotData), StorageError> {
        let state = self.lock_for_reading();
        let meta = SnapshotMeta { last_log_id: state.applied, last_membership: state.membership.clone() };
        let (bytes, slots) = match &state.kind {
            Kind::Tablet(tablet) => (tablet.namespace_sizes().total_bytes(), tablet.slots_among_siblings()),
            Kind::Meta(_) => (0, None),
        };
        Ok((meta, SnapshotData::outgoing(self.store.snapshot()?, bytes, slots)))
    }

    /// Returns the last applied log id with the membership, a storage snapshot at that entry, and a range of
    /// slots. Checksums and rebuilds read the snapshot.
    ///
    /// After a split, the parent and the child share their stored rows, so the snapshot may contain rows of
    /// the other tablet. The caller must then skip the keys outside the range, which is this tablet's slots.
    /// The range is `None` if the tablet was never part of a split, and for the meta group.
    pub(crate) fn copy(
        &self,
    ) -> Result<(SnapshotMeta, TabletSnapshot, Option<RangeInclusive<SlotId>>), StorageError> {
        let state = self.lock_for_reading();
        let meta = SnapshotMeta { last_log_id: state.applied, last_membership: state.membership.clone() };
        Ok((meta, self.store.snapshot()?, state.tablet().and_then(Tablet::slots_among_siblings)))
    }

    /// Starts receiving a Raft snapshot or a rebuild's copy. The current state stays in use until the
    /// received one is installed.
    pub(crate) fn begin_install(&self) -> Result<Install, StorageError> {
        Install::begin(self.store.clone())
    }

    /// Returns the last applied entry that survives a power cut. The log may be purged up to it.
    pub fn persisted(&self) -> Result<Option<LogId>, MachineError> {
        let group = self.group;
        let decode =
            |bytes| codec::decode_log_id(bytes).map_err(|source| MachineError::Codec { group, source });
        Ok(self.store.durable_applied().map(decode).transpose()?.flatten())
    }

    /// Returns this tablet's part of a consistent snapshot: the applied log id, a storage snapshot at that
    /// entry, and the tablet's settings with the slots that it has now.
    pub fn cut(&self) -> Result<(Option<LogId>, TabletSnapshot, TabletBounds), StorageError> {
        let state = self.lock_for_reading();
        let mut bounds = self.bounds.clone();
        if let Kind::Tablet(tablet) = &state.kind {
            bounds.slots = tablet.slots().clone();
        }
        Ok((state.applied, self.store.snapshot()?, bounds))
    }

    fn snapshot_meta(&self) -> SnapshotMeta {
        let state = self.lock_for_reading();
        SnapshotMeta { last_log_id: state.applied, last_membership: state.membership.clone() }
    }
}

/// Handles a failed read. If the replica was dropped or cannot be read, the `None` reply tells the caller
/// that the key is not here, so that the client asks another replica.
fn handle_read_error(error: StorageError) -> ReadState {
    if !matches!(error, StorageError::Dropped(_) | StorageError::Unreadable(_)) {
        dkc_platform::fatal::disk(&error)
    }
    ReadState {
        replies: vec![None],
        applied: None,
        last_slot: SlotId(0),
        is_overdue: false,
        mode: Mode::Primary,
    }
}

/// Opens a tablet. If the replica has lost rows, the tablet is opened from its remaining system rows. The
/// replica can then vote and store the log until it is rebuilt.
fn open_tablet(store: &TabletStore, bounds: &TabletBounds) -> Result<Tablet, StorageError> {
    match Tablet::open(store, bounds.value_max_bytes, bounds.slots.clone()) {
        Err(StorageError::Unreadable(_)) => {
            let remains = store.remains(rows::KIND_SYSTEM..=rows::KIND_SYSTEM);
            Ok(Tablet::open(&remains, bounds.value_max_bytes, bounds.slots.clone())?)
        }
        opened => opened,
    }
}

fn load(group: GroupId, store: &TabletStore, bounds: &TabletBounds) -> Result<State, MachineError> {
    let broken = |source| MachineError::Codec { group, source };
    let applied = match store.applied() {
        Some(bytes) => codec::decode_log_id(bytes).map_err(broken)?,
        None => None,
    };
    let membership = match store.membership() {
        Some(bytes) => codec::decode_stored_membership(bytes).map_err(broken)?,
        None => StoredMembership::default(),
    };
    let kind = if group == GroupId::META {
        let meta = match store.get(META_ROW)? {
            Some(bytes) => {
                let row = |row: &[u8]| store.get(row).map_err(|error| error.to_string());
                MetaState::decode_with(&bytes, row).map_err(|source| MachineError::Meta { group, source })?
            }
            None => MetaState::default(),
        };
        Kind::Meta(Box::new(meta))
    } else {
        let tablet = open_tablet(store, bounds)?;
        if let Some(slots) = tablet.slots_among_siblings().filter(|_| store.unreadable().is_none()) {
            store.keep_slots(slots)?;
        }
        Kind::Tablet(Box::new(tablet))
    };
    Ok(State { kind, applied, membership })
}

/// Executes reads, each with its epoch, until their replies reach `bytes_max`. A read that panics gets an
/// error reply.
fn read_each<'a>(
    reads: impl Iterator<Item = (&'a Read, u32)>,
    bytes_max: usize,
    mut execute: impl FnMut(&Read, u32) -> Result<Option<Reply>, StorageError>,
) -> Result<Vec<Option<Reply>>, StorageError> {
    let (mut replies, mut bytes) = (Vec::new(), 0);
    for (read, epoch) in reads {
        let reply = catch(|| execute(read, epoch)).unwrap_or_else(|_| Ok(Some(failed_read())))?;
        bytes += reply.as_ref().map_or(0, Reply::value_bytes);
        replies.push(reply);
        if bytes >= bytes_max {
            break;
        }
    }
    Ok(replies)
}

/// The adapter through which openraft applies entries and takes or installs snapshots.
pub struct StateMachine(pub Arc<Machine>, pub Arc<Applier>);

fn io_error(error: MachineError) -> io::Error {
    io::Error::other(error)
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = SnapshotPoint;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.0.lock_for_reading();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        if self.0.group == GroupId::META {
            let mut chunks = entries.try_chunks(META_ENTRIES_AT_ONCE).map_err(|failed| failed.1);
            while let Some(chunk) = chunks.try_next().await? {
                self.0.store.room().await;
                let results = self.0.apply_meta(chunk.iter().map(|(entry, _)| entry)).map_err(io_error)?;
                for ((_, responder), applied) in chunk.into_iter().zip(results) {
                    if let Some(responder) = responder {
                        responder.send(applied);
                    }
                }
            }
            return Ok(());
        }
        self.1.take(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotPoint {
        SnapshotPoint(self.0.clone())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotData) -> io::Result<()> {
        // The applier never rejects this snapshot as too old, because Raft only installs a snapshot that is
        // ahead of everything committed here.
        self.1.install(meta.clone(), data).await.map(drop)
    }

    /// Returns the current state as the snapshot to send, so no snapshot has to be stored. Taking it copies
    /// no data, and it always includes the effects of all purged entries.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<Types, SnapshotData>>> {
        let (meta, machine) = (self.0.snapshot_meta(), self.0.clone());
        let snapshot = SnapshotData::deferred(move || machine.snapshot());
        Ok(meta.last_log_id.is_some().then_some(openraft::storage::Snapshot { meta, snapshot }))
    }
}

/// A snapshot builder that copies no data. It only reports the position up to which the log may be purged.
pub struct SnapshotPoint(Arc<Machine>);

impl RaftSnapshotBuilder<Types> for SnapshotPoint {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotData>> {
        Ok(openraft::storage::Snapshot { meta: self.0.snapshot_meta(), snapshot: SnapshotData::none() })
    }
}
