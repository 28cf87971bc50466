//! Answers the reads of a standby from a snapshot while its tablet applies a long batch of changes.
//!
//! The standby's driver asks for the snapshot before the batch, and ends its use in every tablet before any
//! tablet serves the batch's result (C3). The snapshot exists only in memory. A replica that restarts, splits
//! or installs a Raft snapshot during the batch has none, and its reads wait until the batch is applied.
//!
//! *Invariant:* the snapshot is dropped before the entry that ends its use is acknowledged.

use std::sync::{Arc, OnceLock};

use dkc_kv::standby::{Mode, STAGING};
use dkc_kv::{Read, Reply};
use dkc_storage::{StorageError, TabletSnapshot};
use dkc_tablet::Tablet;
use parking_lot::Mutex;

use super::{Machine, ReadState, TabletBounds, read_each};
use crate::types::LogId;

/// Returns whether the read comes from the task that feeds a standby. That task must read the standby's
/// latest state and its staged changes in every mode.
pub(crate) fn is_driver_read(read: &Read) -> bool {
    matches!(read, Read::Standby | Read::LayoutReport)
        || read.key().is_some_and(|key| key.namespace.as_str() == STAGING)
}

/// Returns whether a standby answers the read from [`Tablet::standby_at`]. A draft brings its own time, and a
/// count must continue the tablet's own census.
pub(super) fn hides_expired_keys(read: &Read) -> bool {
    !is_driver_read(read)
        && match read {
            Read::Operations(operations) => operations.draft_call().is_none(),
            _ => matches!(read, Read::Get { .. } | Read::Scan { .. }),
        }
}

/// A replica's snapshot for reads. It has a lock of its own, so that these reads do not wait for the entry
/// that is being applied.
#[derive(Default)]
pub(super) struct ReadSnapshot(Mutex<State>);

#[derive(Default)]
struct State {
    /// The last result of [`Tablet::read_snapshot`].
    number: Option<u64>,
    snapshot: Option<Arc<Snapshot>>,
    /// The replica's last applied entry, after which the snapshot was still in use.
    applied: Option<LogId>,
}

struct Snapshot {
    rows: TabletSnapshot,
    bounds: TabletBounds,
    /// The first read opens it.
    tablet: OnceLock<Tablet>,
}

impl Snapshot {
    fn read(
        &self,
        reads: &[(Read, u32)],
        bytes_max: usize,
        now_ms: u64,
    ) -> Result<Vec<Option<Reply>>, StorageError> {
        let tablet = match self.tablet.get() {
            Some(tablet) => tablet,
            None => {
                let opened =
                    Tablet::open(&self.rows, self.bounds.value_max_bytes, self.bounds.slots.clone())?;
                self.tablet.get_or_init(|| opened)
            }
        };
        let (reads, standby) = (reads.iter().map(|(read, epoch)| (read, *epoch)), tablet.standby_at(now_ms));
        read_each(reads, bytes_max, |read, epoch| {
            if let Some(refusal) = tablet.refusal_of_read(read) {
                return Ok(Some(refusal));
            }
            let reader = standby.as_ref().filter(|_| hides_expired_keys(read)).unwrap_or(tablet);
            reader.read_with_size_limit(&self.rows, read, epoch, bytes_max)
        })
    }
}

impl Machine {
    /// Takes or drops the snapshot, as the tablet wants after its last entry. The caller must hold the
    /// state's write lock.
    pub(super) fn update_read_snapshot(&self, tablet: &Tablet, applied: Option<LogId>) {
        let (mut state, number) = (self.read_snapshot.0.lock(), tablet.read_snapshot());
        let is_new = std::mem::replace(&mut state.number, number) != number;
        state.applied = applied;
        let ended = state.snapshot.take_if(|snapshot| is_new || snapshot.bounds.slots != *tablet.slots());
        if is_new && number.is_some() && tablet.mode() == Mode::Applying {
            let bounds = TabletBounds { slots: tablet.slots().clone(), ..self.bounds.clone() };
            let rows = self.store.snapshot().ok();
            state.snapshot = rows.map(|rows| Arc::new(Snapshot { rows, bounds, tablet: OnceLock::new() }));
        }
        drop(state);
        // The notices of the changed keys have gone out already. A client that then read such a key from the
        // snapshot may still cache its old value, or wait for it to change.
        if ended.is_some() {
            self.tracking.changed_all();
            self.lines.changed_all();
        }
    }

    /// Executes the reads of applications at the front of `reads` on the snapshot, like [`Machine::read`].
    /// Returns `None` if there is no snapshot or no such read, or if the snapshot cannot be read.
    pub(super) async fn read_from_snapshot<'a>(
        &self,
        reads: impl Iterator<Item = (&'a Read, u32)>,
        bytes_max: usize,
        now_ms: u64,
    ) -> Option<ReadState> {
        let (snapshot, applied) = {
            let state = self.read_snapshot.0.lock();
            (state.snapshot.clone()?, state.applied)
        };
        let mut own = Vec::new();
        for (read, epoch) in reads {
            if is_driver_read(read) {
                break;
            }
            own.push((read.clone(), epoch));
        }
        if own.is_empty() {
            return None;
        }
        let last_slot = *snapshot.bounds.slots.end();
        let reading = dkc_platform::task::spawn_blocking(move || snapshot.read(&own, bytes_max, now_ms));
        let replies = reading.await.ok()?.ok()?;
        Some(ReadState { replies, applied, last_slot, is_overdue: false, mode: Mode::Following })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use dkc_base::ids::{NodeId, TabletId};
    use dkc_cluster::ring::ALL_SLOTS;
    use dkc_kv::change::{Attributes, Change, Edit};
    use dkc_kv::standby::{Settings, StandbyAction, StandbyWrite};
    use dkc_kv::{Key, Write};
    use dkc_storage::{Storage, StorageOptions};
    use dkc_tablet::{Batch, Item};

    use super::*;
    use crate::types::{Entry, Payload, Proposal, log_id};

    fn key() -> Key {
        Key { namespace: Default::default(), bytes: "k".into() }
    }

    fn set_mode(mode: Mode) -> StandbyAction {
        StandbyAction::Set(Settings { mode, ..Settings::default() })
    }

    fn store(segment: u64, value: &'static str) -> StandbyAction {
        let edit = Edit::String(Attributes::default(), value.into());
        StandbyAction::Apply(segment, vec![(0, Change::Key(key(), edit))])
    }

    fn drive(machine: &Machine, action: StandbyAction) {
        let write = Write::Standby(Box::new(StandbyWrite { epoch: 1, slots: None, action }));
        let item = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
        let payload = Payload::Normal(Proposal(Batch { now_ms: 1, epoch: 1, items: vec![item] }.encode()));
        machine.apply(&Entry { log_id: log_id(1, machine.next_index()), payload }).unwrap();
    }

    /// Returns the value that an application reads, or `None` if it has to wait.
    async fn served_value(machine: &Arc<Machine>) -> Option<Bytes> {
        let read = Read::Get { key: key() };
        let mut found = machine.read_aside(std::iter::once((&read, 1)), usize::MAX, 0).await;
        assert_eq!(found.applied, machine.applied());
        let Some(Some(Reply::Record(record))) = found.replies.pop() else { panic!("the key exists") };
        (found.mode == Mode::Following).then_some(record.value)
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_standby_serves_its_earlier_state_during_a_long_batch() {
        let (directory, tablet) = (tempfile::tempdir().unwrap(), TabletId(0));
        let storage = Storage::open(directory.path(), StorageOptions::default()).unwrap();
        let bounds = TabletBounds { value_max_bytes: 1024, slots: ALL_SLOTS, node: NodeId(1) };
        let machine =
            Arc::new(Machine::open(tablet.group(), storage.tablet(tablet).unwrap(), bounds).unwrap());
        machine.join_feed(&Arc::default());
        drive(&machine, set_mode(Mode::Applying));
        drive(&machine, store(1, "old"));
        assert_eq!(served_value(&machine).await, None, "no snapshot was asked for");

        drive(&machine, StandbyAction::Apply(2, Vec::new()));
        drive(&machine, store(3, "new"));
        assert_eq!(served_value(&machine).await, Some("old".into()));
        let own = machine.read_aside(std::iter::once((&Read::Standby, 1)), usize::MAX, 0).await;
        assert_eq!(own.mode, Mode::Applying, "the driver reads the latest state");

        drive(&machine, set_mode(Mode::Applying));
        drive(&machine, StandbyAction::Apply(2, Vec::new()));
        assert_eq!(served_value(&machine).await, None, "a delayed request takes no snapshot amid the batch");
        drive(&machine, set_mode(Mode::Following));
        assert_eq!(served_value(&machine).await, Some("new".into()));
    }
}
