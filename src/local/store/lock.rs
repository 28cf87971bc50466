//! Implements the inventory's lock, and the writes that only its holder may make. A command holds the lock
//! only for one edit. While a plan runs, its claims (`claims.rs`) protect its clusters instead.
//!
//! *Invariant:* the lock is an `flock`, so the kernel releases it when its process ends and it is never
//! stale. The text in the lock file only describes the holder to other operators.
//!
//! *Invariant:* `lock break` replaces the lock file. A holder whose file was replaced has lost the lock and
//! cannot write the inventory.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;

use dkc_inventory::model::Inventory;
use dkc_inventory::{planning, yaml};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};

use super::claims::HeldClaims;
use super::owner::Owner;
use super::{Store, files};
use crate::errors::changes::{self, Change};
use crate::errors::{CommandError, codes, remedy};

const LOCK_FILE: &str = "lock";

/// Exclusive access to the inventory. Dropping it releases the lock.
pub struct InventoryGuard {
    store: Store,
    file: Flock<File>,
    /// The file with the holder's own claims, which do not hinder its writes.
    claims: Option<PathBuf>,
}

impl InventoryGuard {
    pub(super) fn take(store: Store, text: &str) -> Result<InventoryGuard, CommandError> {
        let path = lock_path(&store);
        let file = files::open_private(&path).map_err(|e| files::cannot("open", &path, &e))?;
        let mut file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(file) => file,
            Err((_, Errno::EWOULDBLOCK)) => return Err(lock_held_error(&store)),
            Err((_, errno)) => return Err(files::cannot("lock", &path, &errno.into())),
        };
        write_owner(&mut file, text).map_err(|e| files::cannot("write", &path, &e))?;
        let locked = InventoryGuard { store, file, claims: None };
        // Another operator may have broken the lock since the file was opened.
        locked.still_held()?;
        Ok(locked)
    }

    /// Allows writes that concern the clusters of these claims. Fails if `lock break` has taken them away.
    pub(crate) fn with_claims(mut self, held: &HeldClaims) -> Result<InventoryGuard, CommandError> {
        if held.is_broken() {
            return Err(lock_lost_error());
        }
        self.claims = Some(held.path().to_owned());
        Ok(self)
    }

    pub(super) fn store(&self) -> &Store {
        &self.store
    }

    /// Loads the inventory while holding the lock.
    pub fn load(&self) -> Result<Inventory, CommandError> {
        self.store.load()
    }

    /// Saves the inventory and keeps the previous generation. Refuses an inventory that could not be loaded
    /// again, and a change to a cluster on which another operation is working.
    pub fn save(&self, inventory: &Inventory) -> Result<(), CommandError> {
        self.still_held()?;
        check_readable(inventory)?;
        let path = self.store.inventory_file();
        let Some(before) = files::read(&path)? else {
            self.store.check_unclaimed(&Inventory::empty(), inventory, self.claims.as_deref())?;
            self.replace_text(&yaml::to_text(inventory))?;
            changes::note(Change::Inventory);
            return Ok(());
        };
        let (present, version) = self.store.parse(&before, &path)?;
        self.store.check_unclaimed(&present, inventory, self.claims.as_deref())?;
        let text = self.store.prepare_text(inventory, version, &before)?;
        self.store.keep(&before, present.generation)?;
        self.replace_text(&text)?;
        let is_same = planning::check_unchanged(&present, inventory).is_ok();
        changes::note(if is_same { Change::HostKeys } else { Change::Inventory });
        Ok(())
    }

    pub(super) fn replace_text(&self, text: &str) -> Result<(), CommandError> {
        self.still_held()?;
        files::replace(&self.store.inventory_file(), text)?;
        self.store.keep_copy_of_saved(text);
        Ok(())
    }

    /// Saves the inventory over an unreadable file, which is kept under another name.
    pub(crate) fn save_over_broken(&self, inventory: &Inventory) -> Result<PathBuf, CommandError> {
        self.still_held()?;
        let path = self.store.inventory_file();
        let broken_path = path.with_extension(format!("broken-{}", inventory.generation));
        // Copy instead of renaming, so that a symlink stays in place.
        std::fs::copy(&path, &broken_path).map_err(|e| files::cannot("copy", &path, &e))?;
        self.replace_text(&self.store.prepare_text(inventory, self.store.file_version(), "")?)?;
        changes::note(Change::Inventory);
        Ok(broken_path)
    }

    fn still_held(&self) -> Result<(), CommandError> {
        let path = lock_path(&self.store);
        let same = |a: &std::fs::Metadata, b: &std::fs::Metadata| (a.dev(), a.ino()) == (b.dev(), b.ino());
        match (std::fs::metadata(&path), self.file.metadata()) {
            (Ok(in_dir), Ok(held_file)) if same(&in_dir, &held_file) => Ok(()),
            _ => Err(lock_lost_error()),
        }
    }
}

impl Drop for InventoryGuard {
    fn drop(&mut self) {
        // Clear the description of the holder. The kernel releases the lock itself.
        let _ = self.file.set_len(0);
    }
}

impl Store {
    /// Returns the lock's current holder, or `None` if the lock is free.
    pub(crate) fn lock_owner(&self) -> Result<Option<Owner>, CommandError> {
        let Some(file) = files::open_existing(&lock_path(self))? else { return Ok(None) };
        match Flock::lock(file, FlockArg::LockSharedNonblock) {
            Ok(_free) => Ok(None),
            Err((mut file, _)) => Ok(Some(read_owner(&mut file))),
        }
    }

    /// Breaks the lock and the claims on clusters. Their holders can no longer write the inventory.
    pub(crate) fn break_lock(&self) -> Result<(), CommandError> {
        self.break_claims()?;
        files::replace(&lock_path(self), "")
    }
}

/// Refuses an inventory that contradicts itself.
pub fn check_readable(inventory: &Inventory) -> Result<(), CommandError> {
    yaml::fault_of(inventory).map_or(Ok(()), |fault| {
        Err(CommandError::new(&codes::REFUSED, "the inventory would be invalid")
            .cause(fault)
            .now("the inventory was not written"))
    })
}

fn lock_path(store: &Store) -> PathBuf {
    store.dir().join(LOCK_FILE)
}

fn lock_lost_error() -> CommandError {
    CommandError::new(&codes::LOCK_LOST, "another operator broke this operation's lock")
        .now("the inventory was not written")
        .next(remedy::repeat("check the inventory with show, then run the command again"))
}

fn lock_held_error(store: &Store) -> CommandError {
    let error = CommandError::unchanged(&codes::LOCK_HELD, "another process is changing the inventory")
        .next(remedy::repeat("wait until it finishes, then run the command again     (details: lock show)"));
    match store.lock_owner() {
        Ok(Some(owner)) => error.cause(owner.to_string()),
        _ => error,
    }
}

fn write_owner(file: &mut File, text: &str) -> std::io::Result<()> {
    let owner = Owner::this_process(text);
    file.set_len(0)?;
    file.rewind()?;
    file.write_all(serde_json::to_string(&owner).unwrap_or_default().as_bytes())
}

/// Reads the description of the holder. Returns placeholders if the holder is still writing it.
fn read_owner(file: &mut File) -> Owner {
    let mut text = String::new();
    let _ = file.read_to_string(&mut text);
    serde_json::from_str(&text).unwrap_or_else(|_| Owner {
        who: "unknown user".into(),
        from: "an unknown machine".into(),
        process: 0,
        what: "an operation that has just started".into(),
        since: super::state::now_text(),
    })
}

#[cfg(test)]
mod tests {
    use dkc_inventory::edit::{self, RegisterCluster};

    use super::*;
    use crate::local::store::Claim;

    fn store() -> (tempfile::TempDir, Store) {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::at(dir.path().join("inventory"));
        (dir, store)
    }

    #[test]
    fn a_second_operator_sees_the_lock_holder() {
        let (_dir, store) = store();
        let first = store.lock("deploy c0").unwrap();
        let error = store.lock("register host a").err().unwrap();
        assert_eq!(error.exit, crate::errors::Exit::Busy);
        assert!(error.cause[0].ends_with(": deploy c0"), "{error}");
        drop(first);
        assert_eq!(store.lock_owner().unwrap(), None);
        store.lock("register host a").unwrap();
    }

    #[test]
    fn a_claimed_cluster_is_edited_only_by_its_operation_and_other_clusters_by_everyone() {
        let (_dir, store) = store();
        let register = |locked: InventoryGuard, name: &str, server: &str| {
            let request = RegisterCluster {
                name: name.parse().unwrap(),
                servers: vec![server.parse().unwrap()],
                replicas: None,
                tablets: None,
                config: None,
                parameters: Default::default(),
            };
            let edited = edit::register_cluster(&locked.load()?, &request, &mut uuid::Uuid::new_v4)?;
            locked.save(&edited.inventory)
        };
        let lock = || store.lock("register").unwrap();
        let held = store.claim([Claim::Cluster("c0".parse().unwrap())].into(), "launch").unwrap();
        assert_eq!(register(lock(), "c0", "h:8020").unwrap_err().code, &codes::LOCK_HELD);
        register(lock().with_claims(&held).unwrap(), "c0", "h:8020").unwrap();
        register(lock(), "c1", "h:8021").unwrap();
        store.break_lock().unwrap();
        assert_eq!(lock().with_claims(&held).err().unwrap().code, &codes::LOCK_LOST);
    }

    #[test]
    fn a_shell_that_lost_the_lock_cannot_write() {
        let (_dir, store) = store();
        let first = store.lock("deploy c0").unwrap();
        store.break_lock().unwrap();
        let second = store.lock("register host a").unwrap();
        let inventory = store.load().unwrap();
        assert_eq!(first.save(&inventory).unwrap_err().code.number, codes::LOCK_LOST.number);
        second.save(&inventory).unwrap();
    }
}
