//! Installs an incoming Raft snapshot. Its rows are ingested under a new incarnation, and one change of the
//! catalog makes them the group's state.
//!
//! *Invariant (D6):* the old state serves reads until [`Install::finish`] has changed the catalog. An earlier
//! crash leaves rows of an incarnation that the catalog does not name. They are never read, and compaction
//! removes them.

use bytes::Bytes;
use dkc_base::mutant::Mutant;

use crate::StorageError;
use crate::engine::Ingestion;
use crate::position::Position;
use crate::row::check_row;
use crate::row_prefix::RowLocation;
use crate::scale::scaled;
use crate::tablet::TabletStore;
use crate::throttle::delay_of;

/// A snapshot is ingested in parts of this size. One compaction would otherwise have to rewrite all of it.
const PART_BYTES: u64 = 256 << 20;

/// The installation of an incoming Raft snapshot. It has no effect if it is dropped before
/// [`Install::finish`].
pub struct Install {
    store: TabletStore,
    location: RowLocation,
    ingestion: Option<Box<dyn Ingestion>>,
    last_row: Option<Bytes>,
    /// The size of the rows in `ingestion`.
    part_bytes: u64,
    is_state: bool,
}

impl Install {
    /// Starts to install a Raft snapshot from another replica.
    pub fn begin(store: TabletStore) -> Result<Install, StorageError> {
        let old = store.location()?;
        let location = if Mutant::InstallUnderOldIncarnation.is_active() {
            old
        } else {
            RowLocation::unshared(store.shared().new_incarnation()?)
        };
        let ingestion = Some(store.shared().engine.begin()?);
        Ok(Install { store, location, ingestion, last_row: None, part_bytes: 0, is_state: false })
    }

    /// Adds rows, which must ascend across all chunks. Blocks while the disk catches up.
    pub fn add_chunk(&mut self, rows: Vec<(Bytes, Bytes)>) -> Result<(), StorageError> {
        for (row, value) in &rows {
            check_row(row, Some(value))?;
            if self.last_row.as_ref().is_some_and(|last| last >= row) {
                return Err(StorageError::InstallFailed("the rows of the snapshot are not in order".into()));
            }
            self.last_row = Some(row.clone());
        }
        let bytes = rows.iter().map(|(row, value)| (row.len() + value.len()) as u64).sum();
        let rows = rows.into_iter().map(|(row, value)| (self.location.key(&row), Some(value))).collect();
        let ingestion = self.ingestion.as_mut().ok_or_else(ended_error)?;
        ingestion.write(rows)?;
        let shared = self.store.shared();
        self.part_bytes += bytes;
        if self.part_bytes >= scaled(PART_BYTES) {
            self.ingestion.take().ok_or_else(ended_error)?.finish()?;
            (self.ingestion, self.part_bytes) = (Some(shared.engine.begin()?), 0);
        }
        std::thread::sleep(delay_of(bytes, shared.pressure()));
        Ok(())
    }

    /// Makes the new rows the state of the group, durably.
    pub fn finish(mut self, applied: Bytes, membership: Option<Bytes>) -> Result<(), StorageError> {
        let position = Position { commits: self.store.commits() + 1, applied: Some(applied), membership };
        self.register(&position)?;
        self.switch(position)
    }

    pub(super) fn switch(&mut self, position: Position) -> Result<(), StorageError> {
        self.store.switch_to(self.location.clone(), position)?;
        self.is_state = true;
        Ok(())
    }

    /// Makes the rows durable, without making them the group's state yet.
    pub(super) fn register(&mut self, position: &Position) -> Result<(), StorageError> {
        let mut ingestion = self.ingestion.take().ok_or_else(ended_error)?;
        ingestion.write(self.location.position_rows(position))?;
        ingestion.finish()
    }
}

impl Drop for Install {
    fn drop(&mut self) {
        if self.is_state {
            return;
        }
        // Finish the partial ingestion, so that the engine owns its files and can delete them. Its rows are
        // never read and an error is harmless, because the catalog does not name the incarnation.
        if let Some(Err(error)) = self.ingestion.take().map(|ingestion| ingestion.finish()) {
            tracing::warn!(%error, "an abandoned snapshot leaves files until the next start");
        }
        self.location.forget();
    }
}

fn ended_error() -> StorageError {
    StorageError::InstallFailed("it has ended".into())
}
