//! The log entries that this server has skipped, one file each. A file holds the entry, and its presence
//! makes the server skip the entry again when it replays its log, even if applying it no longer fails.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use dkc_base::ids::GroupId;
use dkc_cluster::config::layout;
use dkc_platform::durable_file;
use parking_lot::Mutex;

/// In the server's data directory. It is created when the first entry is skipped.
const DIRECTORY: &str = "skipped";
/// An entry holds keys and values of applications.
const FILE_MODE: u32 = 0o600;

pub struct SkippedEntries {
    directory: PathBuf,
    entries: Mutex<BTreeSet<(GroupId, u64)>>,
}

impl SkippedEntries {
    /// Lists the files in a server's directory.
    pub fn open(node_directory: &Path) -> io::Result<SkippedEntries> {
        let directory = node_directory.join(layout::DATA_DIR).join(DIRECTORY);
        let mut entries = BTreeSet::new();
        if !cfg!(feature = "simulation") && directory.try_exists()? {
            for file in std::fs::read_dir(&directory)? {
                entries.extend(file?.file_name().to_str().and_then(parse_name));
            }
        }
        Ok(SkippedEntries { directory, entries: Mutex::new(entries) })
    }

    /// The indexes of the entries that were skipped in one group.
    pub(crate) fn of(&self, group: GroupId) -> BTreeSet<u64> {
        self.entries.lock().range((group, 0)..=(group, u64::MAX)).map(|(_, index)| *index).collect()
    }

    /// Blocks until the file is durable.
    pub(crate) fn add(&self, group: GroupId, index: u64, entry: &[u8]) -> io::Result<()> {
        std::fs::create_dir_all(&self.directory)?;
        durable_file::sync_directory_of(&self.directory)?;
        let path = self.directory.join(format!("group-{}-entry-{index}", group.0));
        durable_file::replace(&path, entry, FILE_MODE)?;
        self.entries.lock().insert((group, index));
        Ok(())
    }
}

fn parse_name(name: &str) -> Option<(GroupId, u64)> {
    let (group, index) = name.strip_prefix("group-")?.split_once("-entry-")?;
    Some((GroupId(group.parse().ok()?), index.parse().ok()?))
}
