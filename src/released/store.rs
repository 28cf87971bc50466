//! The released form of the inventory's directory.

use std::path::{Path, PathBuf};

use dkc_base::ids::{ClusterName, MemberNo, NodeAddress};
use dkc_inventory::generation::Generation;
use dkc_inventory::model::Inventory;

pub use self::{InventoryGuard as Locked, StagedChange as Staged};
use super::error::CommandError;
use crate::local::store::{self as live, GenerationFile, Owner};
pub use crate::local::store::{
    GENERATIONS_MAX, INVENTORY_FILE, SUPERVISED_MARKER, StagedChange, audit, history_file, holder,
    journal_dir_for, now_text,
};

/// The inventory directory.
#[derive(Debug, Clone)]
pub struct Store(pub(super) live::Store);

/// The lock on the inventory. Dropping the value releases it.
pub struct InventoryGuard(pub(super) live::InventoryGuard);

impl Store {
    pub fn at(dir: PathBuf) -> Store {
        Store(live::Store::at(dir))
    }

    pub fn choose(given: Option<PathBuf>) -> Result<Store, CommandError> {
        live::Store::choose(given).map(Store).map_err(CommandError::of)
    }

    pub fn lock(&self, text: &str) -> Result<InventoryGuard, CommandError> {
        self.0.lock(text).map(InventoryGuard).map_err(CommandError::of)
    }

    forward! { |store| store.0;
        fn dir() -> &Path;
        fn is_supervised() -> bool;
        fn inventory_file() -> PathBuf;
        fn audit_file() -> PathBuf;
        fn authority_dir() -> PathBuf;
        fn journal_dir() -> PathBuf;
    }

    forward_fallible! { |store| store.0;
        fn audit() -> audit::AuditLog;
        fn break_lock() -> ();
        fn generations() -> Vec<GenerationFile>;
        fn keep_out_of_git(directory: &str) -> ();
        fn load() -> Inventory;
        fn load_generation(generation: Generation) -> Inventory;
        fn lock_owner() -> Option<Owner>;
        fn record(command: &str, result: &str, exit: u8, generations: (Generation, Generation)) -> bool;
        fn staged(cluster: &ClusterName) -> Option<StagedChange>;
    }
}

impl InventoryGuard {
    forward_fallible! { |guard| guard.0;
        fn discard_staged(cluster: &ClusterName) -> ();
        fn load() -> Inventory;
        fn save(inventory: &Inventory) -> ();
        fn save_over_broken(inventory: &Inventory) -> PathBuf;
        fn stage(cluster: &ClusterName, joining: &[NodeAddress], leave: &[MemberNo]) -> StagedChange;
    }
}

pub fn check_readable(inventory: &Inventory) -> Result<(), CommandError> {
    live::check_readable(inventory).map_err(CommandError::of)
}
