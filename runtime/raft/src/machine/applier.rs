//! Applies the committed entries of a tablet, and stops the replica at an entry that cannot be applied. A
//! replica whose rows cannot be read stops in the same way.
//!
//! A stopped replica still votes and stores the log, and Raft keeps passing it committed entries. These form
//! the backlog. The replica only searches the backlog for skip markers, which are entries that tell all
//! replicas to skip a named entry. It applies the backlog from its log once a marker lets it skip the failed
//! entry, or once its state has been replaced with a copy from another replica.
//!
//! *Invariant:* the log is purged only up to the state's durable position, so the backlog is in the log.
//!
//! *Invariant (R1):* a replica continues past a skip marker only if it has skipped the entry that the marker
//! names. A replica that has applied that entry stops at the marker.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use dkc_base::ids::GroupId;
use dkc_kv::Capability;
use dkc_platform::blocking::TimeSlice;
use dkc_services::key_events::Outbox;
use dkc_storage::StorageError;
use dkc_tablet::{Batch, Outcome};
use futures::{Stream, TryStreamExt};
use openraft::storage::{ApplyResponder, EntryResponder};
use tokio::sync::{Mutex, MutexGuard};

use super::{Machine, MachineError, Stop, io_error};
use crate::codec;
use crate::limits::READ_BYTES_MAX;
use crate::machine::marker::Marker;
use crate::machine::skipped::SkippedEntries;
use crate::replication::log_store::LogStore;
use crate::replication::read_ahead::is_trimmed;
use crate::snapshot::SnapshotData;
use crate::types::{ApplyOutcome, Entry, Payload, SnapshotMeta, Types};

/// Applies committed entries to a tablet's [`Machine`], and keeps the backlog while the replica is stopped.
pub struct Applier {
    machine: Arc<Machine>,
    outbox: Arc<Outbox>,
    log: LogStore,
    files: Arc<SkippedEntries>,
    /// Held while entries are applied or the state is replaced.
    backlog: Mutex<Backlog>,
}

struct Backlog {
    /// The index after the last committed entry that Raft has delivered.
    end: u64,
    /// The channels on which this node's proposer awaits the outcomes of batches in the backlog, by log
    /// index. Each has the outcome to send if a snapshot or a copy replaces the state and the entry is never
    /// applied here.
    waiting: BTreeMap<u64, (ApplyResponder<Types>, ApplyOutcome)>,
    /// The indexes of the entries that must be skipped, according to the skip markers in the backlog.
    to_skip: BTreeSet<u64>,
    /// The entries that this server has skipped.
    skipped: BTreeSet<u64>,
    /// A replica that catches up applies thousands of entries without waiting for anything.
    time_slice: TimeSlice,
}

impl Applier {
    pub(crate) fn new(
        machine: Arc<Machine>,
        outbox: Arc<Outbox>,
        log: LogStore,
        files: Arc<SkippedEntries>,
    ) -> Applier {
        if machine.group != GroupId::META {
            log.1.read_ahead.begin_batch();
        }
        let (end, skipped) = (machine.next_index(), files.for_group(machine.group));
        let (waiting, to_skip, time_slice) = Default::default();
        let backlog = Backlog { end, waiting, to_skip, skipped, time_slice };
        Applier { machine, outbox, log, files, backlog: Mutex::new(backlog) }
    }

    async fn lock(&self) -> MutexGuard<'_, Backlog> {
        match self.backlog.try_lock() {
            Ok(backlog) => backlog,
            Err(_) => self.backlog.lock().await,
        }
    }

    /// Applies the committed entries that Raft delivers, or leaves them in the backlog if the replica has
    /// stopped.
    pub(super) async fn take<S>(&self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let backlog = &mut *self.lock().await;
        self.log.1.read_ahead.begin_batch();
        while let Some((mut entry, responder)) = entries.try_next().await? {
            backlog.end = entry.log_id.index + 1;
            if is_trimmed(&entry) {
                entry = self.read(entry.log_id.index, backlog.end)?.remove(0);
            }
            if !self.machine.is_stopped()
                && let Some(applied) = self.apply(backlog, &entry, responder.is_some()).await?
            {
                if let Some(responder) = responder {
                    responder.send(applied);
                }
                continue;
            }
            self.defer(backlog, &entry, responder).await?;
        }
        Ok(())
    }

    /// Leaves an entry in the backlog. If it is a skip marker for the entry that failed, applies the backlog.
    async fn defer(
        &self,
        backlog: &mut Backlog,
        entry: &Entry,
        responder: Option<ApplyResponder<Types>>,
    ) -> io::Result<()> {
        let marker = Marker::from_entry(entry);
        if let Some(Marker::Skip(index)) = marker {
            backlog.to_skip.insert(index);
            if self.machine.stop().is_some_and(|stop| stop.index == index && stop.is_entry_bad) {
                self.catch_up(backlog).await?;
            }
        }
        match (responder, unapplied_outcome(entry)) {
            // The batch stays unanswered while it is in the backlog. That keeps the backlog short, because
            // the proposer starts no further entry while two are in flight.
            (Some(responder), batch @ ApplyOutcome::Batch(_)) => {
                backlog.waiting.insert(entry.log_id.index, (responder, batch));
            }
            (Some(responder), applied) => responder.send(applied),
            (None, _) => {}
        }
        Ok(())
    }

    /// Applies or skips the next entry. Returns `None` if the replica has stopped at it. Key events are
    /// forwarded only if `is_proposed_here`, so that only one replica publishes them.
    async fn apply(
        &self,
        backlog: &mut Backlog,
        entry: &Entry,
        is_proposed_here: bool,
    ) -> io::Result<Option<ApplyOutcome>> {
        let (machine, index, marker) = (&self.machine, entry.log_id.index, Marker::from_entry(entry));
        backlog.time_slice.step().await;
        machine.store.room().await;
        machine.prefetch_entry(entry).await;
        if let Some(feed) = machine.feed() {
            feed.admit(index).await;
        }
        if backlog.to_skip.contains(&index) && backlog.skipped.insert(index) {
            dkc_platform::blocking::in_place(|| {
                self.files.add(machine.group, index, &codec::encode_entry(entry))
            })?;
        }
        if backlog.skipped.contains(&index) {
            machine.skip(entry).map_err(io_error)?;
            return Ok(Some(unapplied_outcome(entry)));
        }
        let applied = match marker {
            Some(Marker::Skip(named)) if !backlog.skipped.contains(&named) => {
                Err(MachineError::Entry(format!("it has applied entry {named}, which had to be skipped")))
            }
            _ => machine.apply(entry),
        };
        let applied = match applied {
            Ok(applied) => applied,
            Err(MachineError::Entry(failure)) => {
                tracing::error!(group = %machine.group, index, failure, "replica stopped; see dkc status");
                *machine.stop.lock() = Some(Stop { index, failure: Some(failure), is_entry_bad: true });
                return Ok(None);
            }
            // The state in memory may have changed, but nothing uses it until a copy has replaced it.
            Err(MachineError::Storage(StorageError::Unreadable(_))) => return Ok(None),
            Err(error) => return Err(io_error(error)),
        };
        // Record the newest kind of write that the entry used, so that older releases refuse this data
        // directory. That writes to the disk. It is therefore not part of `Machine::apply`, because a salvage
        // (`repair/salvage.rs`) also calls that and must change nothing on the disk.
        let capability = std::mem::take(&mut *machine.capability.lock());
        if capability > Capability::Basic {
            machine.store.note_capability(capability).map_err(|error| io_error(error.into()))?;
        }
        let events = std::mem::take(&mut *machine.events.lock());
        if is_proposed_here {
            self.outbox.put(events);
        }
        if marker == Some(Marker::Checksum) {
            let (_, snapshot, slots) = machine.copy().map_err(|error| io_error(error.into()))?;
            machine.checksum.keep(index, snapshot, slots);
        }
        Ok(Some(if marker.is_some() { ApplyOutcome::Marker(index) } else { applied }))
    }

    /// Applies the backlog from the log, and ends the replica's stop or pause unless an entry fails.
    async fn catch_up(&self, backlog: &mut Backlog) -> io::Result<()> {
        let later = backlog.waiting.split_off(&self.machine.next_index());
        for (responder, applied) in std::mem::replace(&mut backlog.waiting, later).into_values() {
            responder.send(applied);
        }
        while self.machine.next_index() < backlog.end {
            for entry in self.read(self.machine.next_index(), backlog.end)? {
                let index = entry.log_id.index;
                let is_proposed_here = backlog.waiting.contains_key(&index);
                let Some(applied) = self.apply(backlog, &entry, is_proposed_here).await? else {
                    return Ok(());
                };
                if let Some((responder, _)) = backlog.waiting.remove(&index) {
                    responder.send(applied);
                }
            }
            tokio::task::yield_now().await;
        }
        backlog.to_skip.clear();
        if self.machine.stop.lock().take().is_some() {
            tracing::info!(group = %self.machine.group, "replica runs again");
        }
        Ok(())
    }

    /// Reads the entries `from..end` from the log, or only the first ones if they exceed `READ_BYTES_MAX`.
    /// Fails if the log lacks the entry `from`.
    pub(crate) fn read(&self, from: u64, end: u64) -> io::Result<Vec<Entry>> {
        let entries = self.log.read(from, end, READ_BYTES_MAX)?;
        match entries.first() {
            Some(first) if first.log_id.index == from => Ok(entries),
            _ => Err(io::Error::other(format!("the log of group {} lacks entry {from}", self.machine.group))),
        }
    }

    /// Replaces the state with a snapshot and applies the committed entries that follow it. Returns false,
    /// and changes nothing, if the state is already past the snapshot.
    pub(crate) async fn install(&self, meta: SnapshotMeta, data: SnapshotData) -> io::Result<bool> {
        let backlog = &mut *self.lock().await;
        if meta.last_log_id < self.machine.applied() {
            return Ok(false);
        }
        if let Some((feed, last)) = self.machine.feed().zip(meta.last_log_id) {
            feed.admit(last.index).await;
        }
        let machine = self.machine.clone();
        let installing = dkc_platform::task::spawn_blocking(move || machine.install(&meta, data));
        installing.await.map_err(io::Error::other)?.map_err(io_error)?;
        backlog.end = backlog.end.max(self.machine.next_index());
        self.catch_up(backlog).await.map(|()| true)
    }

    /// Returns whether the log waits for a majority to store a large entry.
    pub(crate) fn awaits_large_entry(&self) -> bool {
        self.log.1.has_uncommitted_large_entry()
    }

    /// Returns whether Raft has delivered the entry with this index as committed.
    pub(crate) async fn is_committed(&self, index: u64) -> bool {
        self.lock().await.end > index
    }

    /// Pauses the replica for a rebuild. It applies no entries until `resume` or `install` is called. Returns
    /// the index of the next entry.
    pub(crate) async fn pause(&self) -> u64 {
        let _backlog = self.lock().await;
        let index = self.machine.next_index();
        self.machine.stop.lock().get_or_insert(Stop { index, failure: None, is_entry_bad: false });
        index
    }

    /// Ends a pause. A replica that has stopped at a failed entry stays stopped.
    pub(crate) async fn resume(&self) -> io::Result<()> {
        let backlog = &mut *self.lock().await;
        if self.machine.stop().is_some_and(|stop| stop.failure.is_none()) {
            self.catch_up(backlog).await?;
        }
        Ok(())
    }
}

/// Returns the answer for the proposer of an entry that this replica does not apply. Every write of a batch
/// gets the outcome `Unknown`.
fn unapplied_outcome(entry: &Entry) -> ApplyOutcome {
    match &entry.payload {
        Payload::Normal(_) if Marker::from_entry(entry).is_some() => ApplyOutcome::Marker(entry.log_id.index),
        Payload::Normal(proposal) => match dkc_platform::contain::catch(|| Batch::decode(&proposal.0)) {
            Ok(Ok(batch)) => ApplyOutcome::Batch(vec![Outcome::Unknown; batch.items.len()]),
            _ => ApplyOutcome::Nothing,
        },
        Payload::Blank | Payload::Membership(_) => ApplyOutcome::Nothing,
    }
}
