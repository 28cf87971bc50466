//! Remembers the last migration that has finished in a namespace. A repeated migration uses this record to
//! detect that its source has lost the copied keys, and then keeps the copy.
//!
//! The record has its own file, because earlier releases take any state file for an interrupted migration.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use dkc_platform::durable_file;
use serde::{Deserialize, Serialize};

use super::history::History;
use super::interface::Options;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct FinishedMigration {
    /// The source's URL, without its password.
    url: String,
    sentinel: Option<String>,
    /// The database that has moved into the namespace itself.
    first_database: u64,
    /// The number of copied keys in each database.
    pub keys: BTreeMap<u64, u64>,
    /// The point that each shard had reached.
    histories: Vec<History>,
}

fn path(options: &Options) -> PathBuf {
    options.state_file.with_extension("finished")
}

impl FinishedMigration {
    pub(crate) fn save(
        options: &Options,
        keys: BTreeMap<u64, u64>,
        histories: Vec<History>,
    ) -> io::Result<()> {
        let (url, sentinel) = (options.url.to_string(), options.sentinel.clone());
        let first_database = options.url.database.unwrap_or(0);
        let record = FinishedMigration { url, sentinel, first_database, keys, histories };
        durable_file::replace(&path(options), &serde_json::to_vec(&record)?, crate::FILE_MODE)
    }

    pub(crate) fn read(options: &Options) -> Option<FinishedMigration> {
        serde_json::from_slice(&fs::read(path(options)).ok()?).ok()
    }

    /// Returns whether this migration had the source that `options` names and that has these shards now.
    pub(crate) fn has_source(&self, options: &Options, now: &[History]) -> bool {
        let is_same_url = self.url == options.url.to_string() && self.sentinel == options.sentinel;
        let has_same_server =
            self.histories.iter().any(|old| now.iter().any(|new| new.address == old.address));
        is_same_url || has_same_server && self.first_database == options.url.database.unwrap_or(0)
    }

    /// Returns whether the source's present shards may lack writes that were copied.
    pub(crate) fn is_history_lost(&self, now: &[History]) -> bool {
        self.histories.iter().any(|history| history.is_lost(self.histories.len(), now))
    }
}
