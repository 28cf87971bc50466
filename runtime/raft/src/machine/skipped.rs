//! Records the log entries that this server has skipped, in one file each. The file holds the entry. While it
//! exists, the server skips the entry again when it replays its log, even if applying it would now succeed.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

use dkc_base::ids::GroupId;
use dkc_base::ordering::Gather;
use dkc_cluster::config::paths;
use dkc_platform::durable_file;
use parking_lot::Mutex;

/// The subdirectory of the server's data directory. It is created when the first entry is skipped.
const DIRECTORY: &str = "skipped";
/// Only the owner may read the files, because entries contain keys and values of applications.
const FILE_MODE: u32 = 0o600;

/// The skipped entries of all groups on this server.
pub struct SkippedEntries {
    directory: PathBuf,
    entries: Mutex<BTreeSet<(GroupId, u64)>>,
}

impl SkippedEntries {
    /// Loads the list of skipped entries from a server's directory.
    pub fn open(node_directory: &Path) -> io::Result<SkippedEntries> {
        let directory = node_directory.join(paths::DATA_DIR).join(DIRECTORY);
        let mut entries = BTreeSet::new();
        if !cfg!(feature = "simulation") && directory.try_exists()? {
            for file in std::fs::read_dir(&directory)? {
                entries.extend(file?.file_name().to_str().and_then(parse_name));
            }
        }
        Ok(SkippedEntries { directory, entries: Mutex::new(entries) })
    }

    /// Returns the indexes of the entries that were skipped in one group.
    pub(crate) fn for_group(&self, group: GroupId) -> BTreeSet<u64> {
        self.entries.lock().range((group, 0)..=(group, u64::MAX)).map(|(_, index)| *index).gather()
    }

    /// Records a skipped entry, and blocks until its file is durable.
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
