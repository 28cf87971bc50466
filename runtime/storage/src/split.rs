//! Creates the state of a new tablet in a split. The rows of its slots stay where they are, under the
//! parent's incarnation. Its private rows and its first position are written in the same ingestion as the
//! parent's position after the split.
//!
//! *Invariant:* the new tablet is opened only when that ingestion is durable, so it cannot vote or
//! acknowledge earlier. After a crash before that point, the parent applies the split's log entry again.
//! After a later crash, both tablets exist.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::GroupId;
use dkc_base::mutant::Mutant;
use dkc_cluster::ring::SlotId;
use dkc_tablet::Changes;

use crate::catalog::CatalogEntry;
use crate::incarnation::Part;
use crate::position::Position;
use crate::row_prefix::RowLocation;
use crate::{Shared, StorageError, TabletStore};

/// The initial state of a tablet that a split creates.
pub struct NewTablet {
    pub group: GroupId,
    pub slots: RangeInclusive<SlotId>,
    /// The tablet's private rows, which belong to no slot.
    pub rows: Changes,
    pub applied: Bytes,
    pub membership: Bytes,
}

/// A new tablet that has its incarnation, but is not durable yet.
pub(crate) struct PendingTablet {
    pub group: GroupId,
    pub location: RowLocation,
    pub rows: Changes,
    pub position: Position,
    shared: Arc<Shared>,
}

impl PendingTablet {
    /// Allocates an incarnation for the new tablet and claims its slots. Returns `None` if this server
    /// already has a replica of that tablet, is creating one, or had one before.
    pub(super) fn begin(
        shared: &Arc<Shared>,
        parent: &RowLocation,
        new: NewTablet,
    ) -> Result<Option<Arc<PendingTablet>>, StorageError> {
        let NewTablet { group, slots, rows, applied, membership } = new;
        {
            let catalog = shared.catalog.lock();
            let is_known = catalog.groups.contains_key(&group) || catalog.vote_floors.contains_key(&group);
            if (is_known && !Mutant::ChildBornTwice.is_active())
                || !shared.pending_tablets.lock().insert(group)
            {
                return Ok(None);
            }
        }
        let own = shared.new_incarnation()?;
        let data = shared.incarnations.keep_part(parent.slots_number(), Part::Slots(slots));
        if Mutant::ChildRowsNotKept.is_active() {
            shared.incarnations.let_go_of(&data);
        }
        let position = Position { commits: 1, applied: Some(applied), membership: Some(membership) };
        let location = RowLocation::shared(own, data);
        Ok(Some(Arc::new(PendingTablet { group, location, rows, position, shared: shared.clone() })))
    }

    /// Returns the tablet's catalog entry. The entry is first written before the rows, with `commits` 0, so
    /// that the tablet exists as soon as the ingestion is durable.
    pub(super) fn catalog_entry(&self, commits: u64) -> CatalogEntry {
        CatalogEntry { incarnation: self.location.number(), commits, rows: self.location.shared_rows() }
    }

    /// Opens the new tablet. Its rows must be durable.
    pub(super) fn store(&self) -> Result<TabletStore, StorageError> {
        TabletStore::open(self.shared.clone(), self.group, self.location.clone())
    }

    /// Abandons the new tablet, because the parent was replaced by a Raft snapshot or dropped.
    pub(super) fn abandon(&self) {
        self.location.forget();
        self.shared.pending_tablets.lock().remove(&self.group);
    }
}
