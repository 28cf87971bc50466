//! The replicated state machine of one tablet: it turns committed log entries into row changes and replies.
//!
//! The crate implements the memcached and Redis commands, expiry, flushes, sessions and splits on top of an
//! ordered key-value store, which it sees through the [`Rows`] trait. `dkc-raft` keeps one [`Tablet`] for
//! each replica and calls it for every committed entry and every read. The crate does no I/O, reads no clock
//! and draws no random numbers. It leaves consensus and leases to `dkc-raft`, writing the rows to
//! `dkc-storage`, and running Lua to `dkc-script`.
//!
//! ```text
//!  writes ──▶ evaluation (leader only: scripts, messages, WATCH of an absent key)
//!     │            │ effects
//!     ▼            ▼
//!    Raft log: Batch ──▶ Tablet::apply ──▶ epoch, slot and session checks ──▶ operations
//!                                                                               │     │
//!  Read ──▶ Tablet::read ──▶ view of the rows ◀── overlay of changed rows ◀─────┘     ▼
//!                                  ▲                        │                      Outcome
//!                                  │                        ▼
//!                                Rows ◀── the caller ◀── Changes
//! ```
//!
//! An empty batch does background work in bounded steps. It removes expired keys, flushed keys and the rows
//! of deleted collections. A flush itself writes no data row. It stores the latest version in the namespace's
//! row, and every record up to that version is dead from then on.
//!
//! A *record* is the data row of one key. A *collection* is a list, hash, set, sorted set or stream. Its data
//! row holds a *head* with its metadata, and its elements and indexes are *entries* in a B+-tree. Older
//! releases stored a row for each entry, and empty batches convert such collections to trees.
//!
//! # Invariants
//!
//! - *Invariant (D5):* data, sessions, the version counter and the replicated clock are returned as one list
//!   of [`Changes`]. The caller writes the list atomically, together with the applied log index.
//! - *Invariant (T1):* only [`Batch::now_ms`] moves the tablet's clock, and no other clock decides whether a
//!   key has expired. The clock goes back only after all expired rows are removed.
//! - *Invariant (X1):* a write with a session and sequence number is applied at most once. A retry gets the
//!   stored reply.
//! - *Invariant (R1):* the same batches produce bit-identical rows on every replica, no matter when the
//!   replica was opened.
//! - *Invariant (M5):* a write is applied only if its slot belongs to this tablet and its epoch is at least
//!   the epoch of every earlier write.
//! - *Invariant (S1):* a script's effects are applied to the state on which it ran, or not at all.
//! - *Invariant (N2, N3):* an attempt of a transaction across slots has one outcome, and nothing else changes
//!   the keys that it has locked.
//! - *Invariant (E1):* a command that returns an error has changed nothing, and each entry has a memory
//!   budget.
//!
//! # Where to start reading
//!
//! 1. [`Tablet::apply`] shows the steps that every log entry goes through.
//! 2. [`rows`] lists the kinds of rows, which every other module assumes.
//! 3. `apply.rs` has the memcached writes, and the functions that keep counts and expiry rows consistent.
//! 4. `head.rs` and `tree/mod.rs` explain how a collection is stored.
//! 5. `operations/mod.rs` dispatches the Redis commands, and `operations/transaction.rs` rolls them back.
//! 6. [`evaluation`] explains how scripts run on the leader alone.
//! 7. `operations/feed/mod.rs` translates between rows and the change feed.
//! 8. [`transactions`] holds the locks of transactions across slots. `operations/commit.rs` has their steps.
//! 9. `across/mod.rs` evaluates commands and scripts whose keys span slots.
//! 10. `links.rs` records which name of a namespace serves during and after a change of its layout.

#![warn(missing_docs)]

pub mod across;
mod apply;
pub mod batch;
mod budget;
mod clock;
mod cursors;
pub mod data_rows;
mod erased_rows;
pub mod evaluation;
pub mod eviction;
mod expiry_census;
mod head;
mod links;
mod migrate;
mod open_drafts;
mod operations;
mod overlay;
mod oversized_calls;
mod own_rows;
mod page;
mod page_rows;
mod paged_string;
pub mod prefetch;
mod read;
mod recount;
mod removal;
mod row_queue;
pub mod rows;
mod sessions;
mod sizes;
mod split;
mod stop;
pub mod table;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
pub mod transactions;
mod tree;
mod view;
mod watches;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use apply::ApplyContext;
pub use batch::{EntryTerms, StorageLevel};
pub use budget::{ANSWER_MAX_BYTES, ELEMENTS_MAX, WORK_MAX_BYTES, answer_max_bytes, double_answer_max_bytes};
use bytes::Bytes;
pub use clock::CLOCK_AHEAD_MAX_MS;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::channels::PublishedMessage;
use dkc_kv::codec::{BadBytes, unpack};
use dkc_kv::events::KeyEvents;
use dkc_kv::standby::{Mode, StandbyState};
use dkc_kv::{Capability, Key, Read, Reply, Write};
use erased_rows::{AnyRows, RowError, with_any_rows};
pub use links::Links;
use migrate::OldRule;
pub use operations::abort_text;
pub use operations::feed::{Capture, Captured, CapturedChanges, CapturedWriter, has_feed_changes};
pub use operations::feed::{ListedValue, NamespaceRead, NamespaceReply};
pub use own_rows::{OwnRows, is_own, slot_in};
use recount::Recount;
pub(crate) use removal::SWEEP_PER_BATCH_MAX;
use rows::{
    CONVERSION_ROW, FEATURE_ROW, KIND_SESSION, KIND_SYSTEM, NamespaceState, RANGE_ROW, RECOUNT_ROW,
    STANDBY_ROW, STATE_ROW, SWEEP_ROW, State,
};
pub(crate) use sessions::KEPT_VALUE_MAX_BYTES;
use sessions::Sessions;
pub use sessions::{
    KEEP_MIN_MS, LARGE_REPLIES_MAX_BYTES, REPLIES_PER_SESSION_MAX, SESSIONS_MAX, is_reply_row,
    is_row_of_session,
};
pub use sizes::NamespaceSizes;
pub use split::{ChildTablet, Split};
use transactions::Transactions;

/// One write in a log entry, with the session data that makes a retry safe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The session's id. Each slave process picks a random one for each tablet. 0 means no session: the write
    /// is applied every time it arrives.
    pub session: u64,
    /// The write's number within the session, counted from 1 in the order of sending.
    pub sequence: u64,
    /// The application has received the replies to all lower sequence numbers, so the tablet may forget them.
    pub answered_below: u64,
    /// Whether the sender has sent this write before and does not know if that attempt was applied.
    pub is_retry: bool,
    /// The write to apply.
    pub write: Write,
}

/// The content of a log entry: any number of writes, which are all applied at the same time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Batch {
    /// The leader's time in milliseconds since the Unix epoch. A time before the replicated clock leaves that
    /// clock unchanged.
    pub now_ms: u64,
    /// The tablet's epoch in the ring map under which the leader admitted these writes.
    pub epoch: u32,
    /// The writes, in the order in which they are applied. An empty batch moves the clock and does background
    /// work.
    pub items: Vec<Item>,
}

/// The outcome of one item.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The write was applied, now or by an earlier attempt, with this reply.
    Reply(Reply),
    /// The write may have been applied, but no reply is available. This happens for a retry whose session was
    /// forgotten, for a sequence number below `answered_below`, and for a large reply that was not stored.
    Unknown,
    /// The write was never applied. It would start a session, and the session table is full.
    NoSession,
    /// This log entry did not apply the write. Either the sender's ring map is outdated (M5), or the entry
    /// holds script effects that were evaluated for another log index (S1), or earlier commands used up its
    /// memory budget, or it or an earlier write needs a locked key or room for its reply.
    NotHere,
    /// The write was never applied, because the tablet is in this mode and serves no writes.
    NotPrimary(Mode),
}

/// Where the value of a row comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// An earlier batch has written the value, and it has stayed in memory since. A batch must therefore
    /// validate every page that it copies.
    ThisProcess,
    /// The value may have been on a disk.
    Unknown,
}

/// Read access to a tablet's rows as they were before the batch. The storage implements it, and so does a
/// `BTreeMap` for tests.
pub trait Rows {
    /// The error for a row that is unreadable or has an unknown format. It is fatal for the daemon.
    type Error: From<BadBytes>;
    /// Returns the value of a row, or `None` if the row does not exist.
    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, Self::Error>;
    /// Visits the rows in key order, starting at `from`, until `visit` returns false.
    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Self::Error>;

    /// Like `get`, and tells whether the value needs validation.
    fn get_with_origin(&self, row: &[u8]) -> Result<Option<(Bytes, Origin)>, Self::Error> {
        Ok(self.get(row)?.map(|value| (value, Origin::Unknown)))
    }

    /// Like `get`, but lends the value to `visit` if the row exists. `visit` must not use the store. A store
    /// overrides this method to save the allocation that sharing or copying a value needs.
    fn visit_row(&self, row: &[u8], visit: &mut dyn FnMut(&[u8])) -> Result<(), Self::Error> {
        if let Some(value) = self.get(row)? {
            visit(&value);
        }
        Ok(())
    }

    /// Like `scan`, but ends before the row `to`. A store overrides this method so that it does not step over
    /// deleted rows beyond `to`.
    fn scan_range(
        &self,
        from: &[u8],
        to: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), Self::Error> {
        self.scan(from, &mut |row, value| row < to && visit(row, value))
    }

    /// Called for each element that a write changes. A write that builds a new collection reads no stored
    /// row, so the store would not notice that it takes long.
    fn note_progress(&self) {}

    /// Announces that the data rows of these keys are needed next (see [`prefetch`]).
    fn touch_keys(&self, _keys: &[(&Namespace, &[u8])]) {}
}

/// The rows to write, in key order. `None` deletes the row.
pub type Changes = BTreeMap<Vec<u8>, Option<Bytes>>;

/// The in-memory part of a tablet's state: clock, version counter, sessions and counts.
///
/// [`Tablet::open`] rebuilds it from the rows. If [`Tablet::apply`] fails, the state may be inconsistent and
/// the tablet must be opened again.
#[derive(Debug)]
pub struct Tablet {
    value_max_bytes: usize,
    /// See [`EntryTerms::has_budget`].
    has_budget: bool,
    /// See [`EntryTerms::starts`].
    starts: Option<StorageLevel>,
    /// See [`Tablet::start_with_next_batch`].
    starts_capability: Option<Capability>,
    /// The data row at which the conversion of collections to trees continues.
    convert_from: Option<Vec<u8>>,
    slots: RangeInclusive<SlotId>,
    /// The minimum epoch of a request that has no key, such as a flush or a scan. A split raises it.
    since_epoch: u32,
    /// Whether the tablet has been through a split, so that its store may also hold the rows of siblings.
    is_split: bool,
    state: State,
    namespaces: BTreeMap<Namespace, NamespaceState>,
    sessions: Sessions,
    /// The data row at which the sweep for flushed records continues. `None` if no sweep is running.
    sweep_from: Option<Vec<u8>>,
    /// The progress of counting the records again after a split. The namespaces' counts are estimates until
    /// it ends.
    recount: Option<Recount>,
    /// A lower bound on the times of all expiry rows. An empty batch corrects a bound that is too early.
    expiry_not_before_ms: Option<u64>,
    /// Whether rows of deleted collections may be left. The next empty batch corrects a stale `true`.
    has_garbage: bool,
    removal: removal::Progress,
    census: expiry_census::ExpiryCensus,
    /// The newest capability that this tablet has used. A release must support it to read the rows.
    capability: Capability,
    cursors: cursors::Cursors,
    absent_watches: watches::AbsentWatches,
    drafts: open_drafts::OpenDrafts,
    oversized_calls: oversized_calls::OversizedCalls,
    /// The pub/sub messages and key events that the last batch published.
    published: Vec<PublishedMessage>,
    /// `None` until the cluster gets a standby or becomes one.
    standby: Option<StandbyState>,
    /// `None` until a namespace gets a twin.
    links: Option<Arc<Links>>,
    /// See [`Tablet::read_snapshot`]. No row depends on it, so replicas may differ in it.
    read_snapshot: Option<u64>,
    evaluated: evaluation::EvaluationSlot,
    /// An evaluation shares this state until one of the two changes it.
    transactions: Arc<Transactions>,
    /// An upper bound on the versions of all removed records. No row depends on it, so replicas may differ.
    removed_version: u64,
}

impl Tablet {
    /// Loads the clock, version counter, counts and sessions from the rows.
    ///
    /// `value_max_bytes` must be the same on all replicas for a given batch, or they would refuse different
    /// writes. `slots` is the tablet's initial range and must also be the same everywhere. After a split, the
    /// range stored in the rows overrides it.
    pub fn open<R: Rows>(
        rows: &R,
        value_max_bytes: usize,
        slots: RangeInclusive<SlotId>,
    ) -> Result<Tablet, R::Error> {
        let mut tablet = Tablet {
            value_max_bytes,
            has_budget: true,
            starts: None,
            starts_capability: None,
            convert_from: None,
            slots,
            since_epoch: 0,
            is_split: false,
            state: State::default(),
            namespaces: BTreeMap::new(),
            sessions: Sessions::default(),
            sweep_from: None,
            recount: None,
            expiry_not_before_ms: None,
            has_garbage: false,
            removal: Default::default(),
            census: Default::default(),
            capability: Capability::Basic,
            cursors: Default::default(),
            absent_watches: Default::default(),
            drafts: Default::default(),
            oversized_calls: Default::default(),
            published: Vec::new(),
            standby: None,
            links: None,
            read_snapshot: None,
            evaluated: Default::default(),
            transactions: Arc::default(),
            removed_version: 0,
        };
        rows::try_scan_range(rows, &[KIND_SYSTEM], &[KIND_SESSION + 1], |row, value| match row.first() {
            Some(&KIND_SYSTEM) => tablet.load_system(row, &Bytes::copy_from_slice(value)).map(|()| true),
            Some(&KIND_SESSION) => tablet.sessions.load(row, &Bytes::copy_from_slice(value)).map(|()| true),
            _ => Ok(false),
        })?;
        tablet.removed_version = tablet.position();
        tablet.absent_watches.start_at(tablet.state.version);
        let own = tablet.own(rows);
        tablet.expiry_not_before_ms = tablet.removal.first_expiry_ms(&own)?;
        tablet.has_garbage = tablet.removal.has_garbage(&own)?;
        Ok(tablet)
    }

    /// Whether new collections are stored as trees.
    pub(crate) fn uses_trees(&self) -> bool {
        !self.replays(OldRule::RowPerElement)
    }

    /// Makes the next batch start a capability.
    pub fn start_with_next_batch(&mut self, capability: Capability) {
        self.starts_capability = Some(capability);
    }

    /// Whether commands have a memory budget and are rolled back when they fail. A command that fails halfway
    /// through editing a tree must be rolled back, so this is always true once the tablet uses trees.
    fn has_budget(&self) -> bool {
        self.has_budget || self.uses_trees()
    }

    /// Sets the maximum size of a value for the following batches.
    pub fn set_value_max_bytes(&mut self, bytes: usize) {
        self.value_max_bytes = bytes;
    }

    /// Sets the leader's settings from a log entry, such as the maximum size of a value. They apply to the
    /// following batches.
    pub fn set_terms(&mut self, terms: EntryTerms) {
        EntryTerms {
            value_max_bytes: self.value_max_bytes,
            has_budget: self.has_budget,
            starts: self.starts,
        } = terms;
    }

    fn own<'r, E>(&self, rows: &'r dyn Rows<Error = E>) -> OwnRows<'r, E> {
        OwnRows::new(rows, self.slots_among_siblings())
    }

    /// Returns a hash of all rows of the tablet. Replicas at the same log index have the same hash (R1).
    pub fn state_hash<R: Rows>(&self, rows: &R) -> Result<u64, R::Error> {
        rows::state_hash(&self.own(rows))
    }

    fn load_system(&mut self, row: &[u8], value: &Bytes) -> Result<(), BadBytes> {
        if row == STATE_ROW {
            self.state = State::decode(value)?;
        } else if row == RANGE_ROW {
            let split::Range { slots, since_epoch } = split::Range::decode(value)?;
            (self.slots, self.since_epoch, self.is_split) = (slots, since_epoch, true);
        } else if row == RECOUNT_ROW {
            self.recount = Some(Recount::decode(value)?);
        } else if row == FEATURE_ROW {
            self.capability = self.capability.max(if value.is_empty() {
                Capability::Scripts
            } else {
                Capability::Settings
            });
        } else if row == CONVERSION_ROW {
            self.capability = self.capability.max(Capability::Trees);
            self.convert_from = Some(rows::decode_sweep(value)?).filter(|from| !from.is_empty());
        } else if row == STANDBY_ROW {
            self.capability = self.capability.max(Capability::Standby);
            self.standby = Some(unpack(value, "standby row")?);
        } else if row == rows::LINKS_ROW {
            self.links = Some(Arc::new(Links::decode(value)?));
        } else if row == SWEEP_ROW {
            self.sweep_from = Some(rows::decode_sweep(value)?);
        } else if let Some(namespace) = NamespaceState::namespace_of(row) {
            self.namespaces.insert(namespace?, NamespaceState::decode(value)?);
        } else if let Some(capability) = rows::capability_of_marker(row) {
            self.capability = self.capability.max(capability);
        } else if !Arc::make_mut(&mut self.transactions).load(row, value)? {
            return Err(BadBytes { what: "system row", at: 1, rule: "unknown" });
        }
        Ok(())
    }

    /// Applies a batch. Returns the outcomes in the order of the items, and the rows to write. An empty batch
    /// moves the clock and does a bounded amount of background work, such as removing expired rows.
    pub fn apply<R: Rows>(&mut self, rows: &R, batch: &Batch) -> Result<(Vec<Outcome>, Changes), R::Error> {
        let before = self.state;
        self.published.clear();
        let (outcomes, changes) = with_any_rows(rows, |rows| self.carry_out(rows, batch))?;
        self.removal.update(&changes);
        self.drafts.expire(self.state.clock_ms);
        debug_assert_eq!(outcomes.len(), batch.items.len(), "an outcome for each item");
        let is_monotone = before.clock_ms <= self.state.clock_ms
            && before.version <= self.state.version
            && before.epoch <= self.state.epoch;
        debug_assert!(is_monotone, "T1: {before:?} became {:?}", self.state);
        debug_assert!(
            changes.keys().all(|row| is_own(row, &self.slots)),
            "M5: a row of another tablet than {:?}",
            self.slots
        );
        Ok((outcomes, changes))
    }

    fn carry_out(&mut self, rows: &AnyRows<'_>, batch: &Batch) -> Result<(Vec<Outcome>, Changes), RowError> {
        if let Some(evaluated) =
            self.take_evaluation().filter(|evaluated| evaluated.is_result_of(self, batch))
        {
            return evaluated.apply(self, rows);
        }
        let own = self.own(rows);
        let mut context = ApplyContext::new(self, &own);
        context.move_clock(batch.now_ms);
        context.begin_due_flushes();
        if let Some(level) = context.tablet.starts {
            context.use_capability(level.capability());
        }
        if let Some(capability) = context.tablet.starts_capability.take() {
            context.use_capability(capability);
        }
        if batch.items.is_empty() {
            recount::advance(&mut context)?;
            removal::remove_expired(&mut context)?;
            removal::sweep(&mut context)?;
            removal::remove_garbage(&mut context)?;
            context.convert_collections()?;
        }
        if !batch.items.is_empty() && !context.is_of_this_epoch(batch.epoch) {
            return Ok((vec![Outcome::NotHere; batch.items.len()], context.finish()));
        }
        // No item of an entry with effects may be deferred. The leader has already measured that entry, and
        // its scripts saw the changes of every earlier item.
        let may_defer = context.tablet.has_budget()
            && !batch.items.iter().any(|item| matches!(item.write, Write::Effects(_)));
        let mut outcomes = Vec::with_capacity(batch.items.len());
        // The items after a deferred one are deferred too, because they may belong to its run (O1).
        let mut is_deferred = false;
        context.changes.reserve(batch.items.iter().map(|item| item.write.command_count()).sum());
        for item in prefetch::ahead_of(&batch.items, rows) {
            is_deferred |= may_defer && context.must_defer(item);
            outcomes.push(if is_deferred { Outcome::NotHere } else { context.item(item)? });
            // A promotion starts the clock, which the next items of this entry must see.
            if item.write.is_from_driver() {
                context.move_clock(batch.now_ms);
            }
        }
        Ok((outcomes, context.finish()))
    }

    /// Answers a read as of the replicated clock. The caller must check that this replica may serve reads.
    /// `epoch` comes from the sender's ring map. Returns `None` if that map is outdated (M5).
    pub fn read<R: Rows>(&self, rows: &R, read: &Read, epoch: u32) -> Result<Option<Reply>, R::Error> {
        let is_here = match read.key() {
            Some(key) => self.slots.contains(&slot_of(&key.namespace, &key.bytes)),
            None => epoch >= self.since_epoch,
        };
        is_here.then(|| with_any_rows(rows, |rows| self.answer(rows, read))).transpose()
    }

    fn answer(&self, rows: &AnyRows<'_>, read: &Read) -> Result<Reply, RowError> {
        read::read(self, &self.own(rows), read)
    }

    fn is_key_overdue(&self, rows: &AnyRows<'_>, key: &Key, now_ms: u64) -> Result<bool, RowError> {
        read::is_key_overdue(self, &self.own(rows), key, now_ms)
    }

    /// Returns a copy that hides the keys which have expired by `now_ms`, if this is a standby's tablet and
    /// may have any. Its own clock stands still, because the primary may yet extend such a key's life.
    pub fn standby_at(&self, now_ms: u64) -> Option<Tablet> {
        let has_expired = self.expiry_not_before_ms.is_some_and(|at| at <= now_ms);
        (has_expired && self.mode() != Mode::Primary).then(|| {
            let mut copy = self.copy_for(&Batch { now_ms, epoch: 0, items: Vec::new() });
            copy.state.clock_ms = copy.state.clock_ms.max(now_ms);
            copy
        })
    }

    /// Whether a read found data that has expired at `now_ms` but not yet by the replicated clock. The caller
    /// must then wait until a log entry has moved the replicated clock, and read again.
    pub fn is_overdue<R: Rows>(
        &self,
        rows: &R,
        read: &Read,
        reply: &Reply,
        now_ms: u64,
    ) -> Result<bool, R::Error> {
        if self.expiry_not_before_ms.is_none_or(|at| at > now_ms) || self.mode() != Mode::Primary {
            return Ok(false);
        }
        let is_key_overdue = |key: &Key| with_any_rows(rows, |rows| self.is_key_overdue(rows, key, now_ms));
        let is_any_listed_overdue = |namespace: &Namespace, keys: &[Bytes]| {
            with_any_rows(rows, |rows| read::has_overdue_key(self, &self.own(rows), namespace, keys, now_ms))
        };
        match (read, reply) {
            (Read::Get { .. }, Reply::Record(record)) => {
                Ok(record.expires_at_ms.is_some_and(|at| at <= now_ms))
            }
            (Read::Get { key }, Reply::WrongType) => is_key_overdue(key),
            (Read::Scan { namespace, .. }, Reply::Keys { keys, .. }) => {
                is_any_listed_overdue(namespace, keys)
            }
            (Read::Operations(operations), _) if operations.draft_call().is_none_or(|call| call.waits) => {
                if is_any_listed_overdue(&operations.key.namespace, &read::listed_keys(operations, reply))? {
                    return Ok(true);
                }
                for bytes in operations.commands().iter().flat_map(|operation| operation.keys()) {
                    if is_key_overdue(&Key { bytes: bytes.clone(), ..operations.key.clone() })? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            _ => Ok(false),
        }
    }

    /// Returns the earliest time at which there may be background work. Once the leader's clock passes that
    /// time, the leader proposes an empty batch. The time stays in the past while work is left. The call is
    /// cheap.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let is_more = self.sweep_from.is_some()
            || self.has_garbage
            || self.recount.is_some()
            || self.convert_from.is_some();
        let sweep = is_more.then_some(self.state.clock_ms);
        let delayed =
            self.namespaces.iter().filter(|(name, n)| n.flush_at_ms != 0 && self.moved(name).is_none());
        let flush = delayed.map(|(_, n)| n.flush_at_ms).min();
        let next = [sweep, flush, self.expiry_not_before_ms].into_iter().flatten().min();
        next.filter(|at| self.mode() == Mode::Primary || *at <= self.state.clock_ms)
    }

    /// Returns the time of the namespace's delayed flush.
    fn flush_at_ms(&self, namespace: &Namespace) -> Option<u64> {
        self.namespaces.get(namespace).map(|state| state.flush_at_ms).filter(|at_ms| *at_ms != 0)
    }

    /// Returns which requests of applications the tablet serves. The tablet itself refuses only writes, so
    /// that a backup can read it in any mode.
    pub fn mode(&self) -> Mode {
        self.standby.as_ref().map_or(Mode::Primary, |state| state.settings.mode)
    }

    /// Returns whether a retry of this write would only get the outcome of its first attempt.
    pub fn has_applied(&self, session: u64, sequence: u64) -> bool {
        self.sessions.has_outcome(session, sequence)
    }

    /// Returns the unfinished transactions across slots. [`Tablet::read`] ignores their locks.
    #[inline]
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    /// Returns whether a locked key or one of its fields has expired. Its part may still remove that expiry,
    /// so no reader may conclude that the data is gone.
    pub fn has_expired_locked_key<R: Rows>(&self, rows: &R) -> Result<bool, R::Error> {
        let is_due = |at_ms: u64| at_ms <= self.clock_ms();
        for (_, part) in self.transactions.parts().filter(|_| self.expiry_not_before_ms.is_some_and(is_due)) {
            for bytes in part.keys() {
                let row = rows.get(&rows::data_row(&Key { bytes: bytes.clone(), ..part.key.clone() }))?;
                if row.map(|row| head::due_ms(&row)).transpose()?.flatten().is_some_and(is_due) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Returns the state that concerns a standby, if the cluster has ever had one or been one.
    pub fn standby(&self) -> Option<&StandbyState> {
        self.standby.as_ref()
    }

    /// Returns a number while the standby's driver wants reads to be answered from a snapshot. The snapshot
    /// is the state after the entry at which this number first appeared. A tablet that is opened again has
    /// none.
    pub fn read_snapshot(&self) -> Option<u64> {
        self.read_snapshot
    }

    /// Returns the namespaces for which the tablet has a state row, in sorted order. The namespace in which a
    /// standby has staged changes is left out.
    pub fn namespaces(&self) -> impl Iterator<Item = &Namespace> {
        let has_staged = self.has_been_standby();
        self.namespaces
            .keys()
            .filter(move |namespace| !has_staged || *namespace != dkc_kv::standby::staging())
    }

    /// Returns the number of records and their size in bytes, summed over the namespaces of applications.
    pub fn counted(&self) -> (u64, u64) {
        let of_applications =
            self.namespaces.iter().filter(|(name, _)| name.as_str() != dkc_kv::layout::RECORDS);
        of_applications.fold((0, 0), |(records, bytes), (_, n)| (records + n.records, bytes + n.bytes))
    }

    /// Returns a number that grows with every flush that kills a record. Callers compare it to detect
    /// flushes, because the flushed keys do not appear in the changed rows.
    pub fn flushed(&self) -> u64 {
        self.namespaces.values().map(|n| n.flushed_version).sum()
    }

    /// Returns the approximate size of all records in bytes, including their row overhead.
    pub fn size_bytes(&self) -> u64 {
        self.namespaces.values().map(NamespaceState::size_bytes).sum()
    }

    /// Takes the pub/sub messages that the last batch published. Key events among them may belong to channels
    /// of another tablet.
    pub fn take_published(&mut self) -> Vec<PublishedMessage> {
        std::mem::take(&mut self.published)
    }

    /// Returns the tablet's position, which is its version counter and not a log index. The counter also
    /// numbers published messages, so no message so far has a later position.
    pub fn position(&self) -> u64 {
        self.state.version
    }

    /// Returns the newest capability that the rows record as used. A release must support it to read them.
    /// Those before `Capability::Scripts` are not recorded.
    pub fn capability(&self) -> Capability {
        self.capability
    }

    fn events(&self, namespace: &Namespace) -> KeyEvents {
        if self.replays(OldRule::NoKeyEvents) || self.moved(namespace).is_some() {
            return KeyEvents::default();
        }
        self.namespaces.get(namespace).map(|state| state.events).unwrap_or_default()
    }

    /// Returns the replicated clock in milliseconds since the Unix epoch.
    pub fn clock_ms(&self) -> u64 {
        self.state.clock_ms
    }

    /// Whether a record with this version and expiry time is neither flushed nor expired.
    fn is_live(&self, namespace: &NamespaceState, version: u64, expires_at_ms: Option<u64>) -> bool {
        version > namespace.flushed_version && expires_at_ms.is_none_or(|at| at > self.state.clock_ms)
    }
}

#[cfg(test)]
mod tests;
