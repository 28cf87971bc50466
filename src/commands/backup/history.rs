//! Reads the file in which an old continuous backup may name the history that it follows. Newer segments
//! record their own history.

use dkc_cluster::control::FeedHistoryId;
use serde::Deserialize;

use dkc_archive::ArchiveError;
use dkc_archive::store::{Store, read_small};

const FILE: &str = "history.json";
const FILE_BYTES_MAX: u64 = 64 * 1024;

/// The history to which a chain of segments belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub(crate) struct ChainHistory {
    pub chain: u32,
    /// `None` if the chain's markers named no history.
    pub history: Option<FeedHistoryId>,
}

impl ChainHistory {
    /// Returns `None` if the file is missing or is not valid JSON. A damaged file must not stop the backup.
    pub(crate) fn read(store: &dyn Store) -> Result<Option<ChainHistory>, ArchiveError> {
        Ok(read_small(store, FILE, FILE_BYTES_MAX)?.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
    }
}

/// Removes the file if it exists.
pub(crate) fn remove(store: &dyn Store) -> Result<(), ArchiveError> {
    if store.names()?.iter().any(|name| name == FILE) { store.remove(FILE) } else { Ok(()) }
}
