//! Takes one tablet's part of a consistent snapshot of the whole cluster, which can be read while writes
//! continue.
//!
//! `consistent_snapshot/` in `dkc-server` coordinates the tablets. The code calls such a snapshot a "cut".
//!
//! *Invariant (B1):* if [`Group::confirm_and_resume`] returns true, no leader committed anything in the group
//! between the snapshot and that call. The lease excludes other leaders, and this leader has applied no entry
//! since. Nor can a tablet that was split off have acknowledged a write, because the call returns false while
//! a split that this leader proposed is pending.

use std::ops::RangeInclusive;

use bytes::Bytes;
use dkc_base::ids::{Namespace, TabletId};
use dkc_base::mutant::Mutant;
use dkc_base::ordering::Gather;
use dkc_cluster::feed::{CopyCursor, CopyPage, CopyScope, TabletPosition, feed_slots};
use dkc_cluster::ring::SlotId;
use dkc_kv::borrowed::RecordRef;
use dkc_kv::standby::Mode;
use dkc_kv::{Read, Reply};
use dkc_platform::retry::Retry;
use dkc_storage::{StorageError, TabletSnapshot};
use dkc_tablet::transactions::Transactions;
use dkc_tablet::{NamespaceRead, NamespaceReply, Tablet};
use tokio::time::Instant;

use super::RETRY_PAUSE;
use crate::group::Group;
use crate::machine::{Machine, TabletBounds};
use crate::types::LogId;
use crate::write::pause::HOLD_MAX;

/// The state of a tablet at one applied index. While it exists, it retains the memory of rows that the state
/// store had not yet written to disk, and the disk space of rows that have since been replaced.
pub struct FrozenTablet {
    snapshot: TabletSnapshot,
    applied: LogId,
    bounds: TabletBounds,
}

/// A readable snapshot, which includes the in-memory state that a tablet needs to read its rows.
pub struct FrozenTabletReader {
    tablet: Tablet,
    snapshot: TabletSnapshot,
    index: u64,
}

impl Group {
    /// Pauses writes and takes this tablet's part of a consistent snapshot. Returns `None` if this node is
    /// not the leader. The pause lasts until [`Group::confirm_and_resume`] is called, or for [`HOLD_MAX`] at
    /// most.
    pub async fn cut(&self) -> Result<Option<FrozenTablet>, StorageError> {
        if !self.is_confirmed_leader().await {
            return Ok(None);
        }
        self.hold.begin();
        self.hold.drained().await;
        let (applied, snapshot, bounds) = self.machine.cut()?;
        Ok(applied.map(|applied| FrozenTablet { snapshot, applied, bounds }))
    }

    /// Takes a snapshot without pausing writes. It includes every write that this tablet acknowledged before
    /// the call. Returns `None` if this node is not the leader, a split is pending or keys stay locked.
    pub async fn snapshot_if_leader(&self) -> Result<Option<FrozenTablet>, StorageError> {
        if !self.is_confirmed_leader().await {
            return Ok(None);
        }
        let prepared = |all: &Transactions| all.parts().map(|(id, _)| id).gather();
        if !Mutant::FenceIgnoresPreparedParts.is_active()
            && !self.machine.await_parts(prepared, Instant::now() + HOLD_MAX).await
        {
            return Ok(None);
        }
        Ok(FrozenTablet::capture(&self.machine)?.filter(|snapshot| {
            !self.awaits_split(*snapshot.bounds.slots.end()) && !self.hides_locked_key(snapshot)
        }))
    }

    /// Returns whether this node still leads and `snapshot` is still the tablet's latest state. Ends the
    /// write pause in either case.
    pub async fn confirm_and_resume(&self, snapshot: &FrozenTablet) -> bool {
        let is_current = self.is_confirmed_leader().await
            && self.machine.applied() == Some(snapshot.applied)
            && !self.awaits_split(*snapshot.bounds.slots.end())
            && self.machine.is_resolved_at(snapshot.applied.index)
            && !self.hides_locked_key(snapshot)
            // A standby that is loading or applying changes has a state that its primary never had, so the
            // snapshot would not be consistent.
            && !matches!(self.machine.mode(), Mode::Loading | Mode::Applying);
        self.hold.release();
        is_current
    }

    /// Returns whether a copy of the snapshot may lack a key that later changes of the feed build on.
    fn hides_locked_key(&self, snapshot: &FrozenTablet) -> bool {
        let check = |reader: FrozenTabletReader| reader.tablet.has_expired_locked_key(&reader.snapshot);
        // Read the locks before the applied index. If the index still matches the snapshot, no entry can have
        // changed the locks since the snapshot was taken.
        let may_have_locks = self.machine.uses_transactions()
            && (self.machine.with_transactions(Transactions::has_locks)
                || self.machine.applied() != Some(snapshot.applied));
        may_have_locks && snapshot.open().and_then(check).unwrap_or(true)
    }

    /// Returns whether this node is the confirmed leader and has applied an entry of its own term. A new
    /// leader gets up to [`HOLD_MAX`] to reach that point.
    async fn is_confirmed_leader(&self) -> bool {
        let mut retry = Retry::within(HOLD_MAX, RETRY_PAUSE);
        self.hibernation.touch();
        while retry.next_attempt().await.is_some() && self.is_leader() {
            // As for any read, the state is read first and the leadership is checked afterwards.
            let applied = self.machine.applied();
            if self
                .term_if_leader()
                .await
                .is_some_and(|term| applied.is_some_and(|id| id.leader_id.term == term))
            {
                return true;
            }
        }
        false
    }
}

impl FrozenTablet {
    /// Returns the slots that the tablet had when the snapshot was taken.
    pub fn slots(&self) -> RangeInclusive<SlotId> {
        self.bounds.slots.clone()
    }

    /// Returns the index of the last entry that the snapshot includes.
    pub fn index(&self) -> u64 {
        self.applied.index
    }

    /// Takes a snapshot of a replica without any leadership check. Returns `None` if the replica has applied
    /// no entry.
    pub(crate) fn capture(machine: &Machine) -> Result<Option<FrozenTablet>, StorageError> {
        let (applied, snapshot, bounds) = machine.cut()?;
        Ok(applied.map(|applied| FrozenTablet { snapshot, applied, bounds }))
    }

    pub fn open(&self) -> Result<FrozenTabletReader, StorageError> {
        let tablet = Tablet::open(&self.snapshot, self.bounds.value_max_bytes, self.bounds.slots.clone())?;
        Ok(FrozenTabletReader { tablet, snapshot: self.snapshot.clone(), index: self.applied.index })
    }
}

impl FrozenTabletReader {
    pub fn read(&self, read: &Read) -> Result<Reply, StorageError> {
        // The read is given the highest epoch, so it never counts as routed with an outdated ring map. Only
        // the snapshot's own slots decide whether the key belongs to it.
        let reply = self.tablet.read(&self.snapshot, read, u32::MAX)?;
        Ok(reply.unwrap_or(Reply::NotFound))
    }

    /// Visits the next keys of a namespace. See `Tablet::scan_records`.
    pub fn scan_records(
        &self,
        namespace: &Namespace,
        after: &[u8],
        mut visit: impl FnMut(&[u8], Option<RecordRef<'_>>) -> bool,
    ) -> Result<Option<Bytes>, StorageError> {
        self.tablet.scan_records(&self.snapshot, namespace, after, &mut visit)
    }

    /// Visits the sizes of the next keys of a namespace. See `Tablet::scan_sizes`.
    pub fn scan_sizes(
        &self,
        namespace: &Namespace,
        after: &[u8],
        mut visit: impl FnMut(&[u8], u64, bool),
    ) -> Result<Option<Bytes>, StorageError> {
        self.tablet.scan_sizes(&self.snapshot, namespace, after, &mut visit)
    }

    /// Returns the snapshot's position in the change feed, and its approximate number of keys.
    pub fn describe(&self, tablet: TabletId) -> (TabletPosition, u64) {
        let slots = feed_slots(self.tablet.slots());
        (TabletPosition { tablet, slots, index: self.index }, self.tablet.counted().0)
    }

    /// Reads the next page of the snapshot's keys, in the form in which the change feed carries them. See
    /// [`Tablet::copy`].
    pub fn copy(&self, scope: &CopyScope, from: Option<&CopyCursor>) -> Result<CopyPage, StorageError> {
        self.tablet.copy(&self.snapshot, scope, from)
    }

    /// Reads from the snapshot for the driver that changes a namespace's layout.
    pub fn read_namespace(&self, read: &NamespaceRead) -> Result<NamespaceReply, StorageError> {
        self.tablet.read_namespace(&self.snapshot, read)
    }

    /// Returns the tablet's namespaces in sorted order.
    pub fn namespaces(&self) -> Vec<Namespace> {
        self.tablet.namespaces().cloned().collect()
    }
}
