//! Manages the inventory directory, which holds the inventory, its lock, the claims of running operations,
//! earlier generations and the audit log.
//!
//! *Invariant:* only the holder of the lock writes `inventory.yaml`. It saves the previous generation first,
//! and then replaces the whole file.
//!
//! *Invariant:* an unreadable inventory is an error. dkc never silently falls back to an older copy.

pub mod audit;
mod authority_exports;
mod backup_record;
mod backup_secrets;
mod backup_tests;
mod claims;
mod files;
mod generations;
mod lock;
mod migrate;
mod owner;
mod sightings;
mod staged;
mod state;
mod trim;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) use backup_record::{BackupRecord, RECIPIENTS_FILE};
pub(crate) use backup_tests::BackupTest;
pub(crate) use claims::{Claim, HeldClaims};
use dkc_inventory::model::Inventory;
use dkc_inventory::yaml::{self, FileVersion};
pub use generations::{GENERATIONS_MAX, GenerationFile};
pub use lock::{InventoryGuard, check_readable};
pub use owner::Owner;
use parking_lot::Mutex;
pub(crate) use sightings::Sighting;
pub use staged::StagedChange;
pub use state::holder;
pub(crate) use state::{history_file, now_text};

use crate::errors::{CommandError, State, codes};

/// The default directory for backups, beside the inventory.
pub(crate) const BACKUPS_DIRECTORY: &str = "backups";

/// Name of the file that marks a playground's inventory, whose nodes do not use systemd.
pub(crate) const SUPERVISED_MARKER: &str = ".supervised";
/// The inventory's file inside its directory.
pub(crate) const INVENTORY_FILE: &str = "inventory.yaml";

/// The inventory directory. Creating the value opens no file.
#[derive(Debug, Clone)]
pub struct Store {
    dir: PathBuf,
    sightings: Arc<Mutex<sightings::Sightings>>,
}

impl Store {
    pub fn at(dir: PathBuf) -> Store {
        Store { dir, sightings: Arc::default() }
    }

    pub(crate) fn sightings(&self) -> parking_lot::MutexGuard<'_, sightings::Sightings> {
        self.sightings.lock()
    }

    /// Uses the given directory, or else `dkc` in the user's configuration directory.
    pub fn choose(given: Option<PathBuf>) -> Result<Store, CommandError> {
        if let Some(dir) = given {
            return Ok(Store::at(dir));
        }
        let dir = state::config_dir().ok_or_else(|| {
            CommandError::new(&codes::INVENTORY_UNREADABLE, "no home directory for the inventory")
                .next("set one with --inventory PATH or $DKC_INVENTORY")
        })?;
        Ok(Store::at(dir))
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns an id that tells this inventory from its copies. It is derived from the operator, the machine
    /// and the path, because a stored id would be copied too.
    pub(crate) fn id(&self) -> String {
        let path = std::path::absolute(&self.dir).unwrap_or_else(|_| self.dir.clone());
        let path = path.canonicalize().unwrap_or(path);
        dkc_inventory::render::digest(&format!("{}:{}", holder(), path.display()))
    }

    /// Returns whether this inventory's nodes always run under dkcd's own supervisor, as in a playground.
    pub fn is_supervised(&self) -> bool {
        self.dir.join(SUPERVISED_MARKER).exists()
    }

    /// Adds a `.gitignore` that excludes the contents of a subdirectory, because the inventory may be in a
    /// Git repository.
    pub(crate) fn keep_out_of_git(&self, directory: &str) -> Result<(), CommandError> {
        let path = self.dir().join(directory).join(".gitignore");
        files::make_private_dir(&self.dir().join(directory))?;
        if path.exists() { Ok(()) } else { files::replace(&path, "*\n") }
    }

    pub fn inventory_file(&self) -> PathBuf {
        self.dir.join(INVENTORY_FILE)
    }

    /// Returns the directory of the certificate authorities. It has one subdirectory per cluster.
    pub(crate) fn authority_dir(&self) -> PathBuf {
        self.dir.join("authority")
    }

    /// Returns the directory of the journals, which has one file per operation.
    pub fn journal_dir(&self) -> PathBuf {
        journal_dir_for(&self.authority_dir())
    }

    /// Reads the inventory. A directory without one is an empty inventory.
    pub fn load(&self) -> Result<Inventory, CommandError> {
        let file = self.inventory_file();
        let Some(text) = files::read(&file)? else { return Ok(Inventory::empty()) };
        // `undo --broken` cannot repair a side file.
        let advise =
            |error| if yaml::parse(&text, "").is_ok() { error } else { self.with_undo_advice(error) };
        Ok(self.parse(&text, &file).map_err(advise)?.0)
    }

    /// Returns the version of the inventory file. If that file is broken, its newest intact copy decides.
    pub(crate) fn file_version(&self) -> FileVersion {
        let kept = self.generations().unwrap_or_default().pop().map(|kept| kept.file);
        let mut all = [self.inventory_file(), self.last_saved_file()].into_iter().chain(kept);
        let version = |file: PathBuf| Some(yaml::parse_with_version(&files::read(&file).ok()??, "").ok()?.1);
        all.find_map(version).unwrap_or(FileVersion::Two)
    }

    /// Takes the lock, or fails with an error that names the current holder. `text` is the redacted command
    /// line.
    pub fn lock(&self, text: &str) -> Result<InventoryGuard, CommandError> {
        files::make_private_dir(&self.dir)?;
        InventoryGuard::take(self.clone(), text)
    }

    /// Adds advice to the error for a broken inventory, naming the generation that can be restored.
    fn with_undo_advice(&self, error: CommandError) -> CommandError {
        let newest = self.last_intact().ok().flatten().map(|kept| kept.generation);
        let file = self.inventory_file();
        match newest {
            Some(generation) => {
                error.now(State::UnchangedAnd(format!("generation {generation} is intact"))).next(format!(
                    "correct {}, or restore generation {generation}: undo --broken",
                    file.display()
                ))
            }
            None => error
                .now(State::UnchangedAnd("no earlier generation is kept".into()))
                .next("correct the file"),
        }
    }
}

/// Returns the directory of the journals of the inventory that has this directory of authorities.
pub(crate) fn journal_dir_for(authority_dir: &Path) -> PathBuf {
    authority_dir.with_file_name("journal")
}
