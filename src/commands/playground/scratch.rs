//! Runs the scratch store of `backup test`, which is a playground with one server and without a prompt.
//!
//! *Invariant:* the store has its own inventory and authority, so it cannot reach any other cluster.
//!
//! *Invariant:* dropping a [`ScratchStore`] stops its server and removes its files. If the process is killed,
//! its [`Watcher`] does that. After a crash of the machine, [`ScratchStore::remove_abandoned`] does.

use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

use dkc_cluster::config::Setting;
use dkc_inventory::planning::Endpoint;
use nix::sys::statvfs::statvfs;

use super::directory::PlaygroundDir;
use super::watcher::Watcher;
use super::{START_ATTEMPTS_MAX, build_inventory, cluster_name, is_port_conflict, start_servers};
use crate::errors::{CommandError, codes, remedy};
use crate::execution::session::Session;
use crate::hosts::observe;
use crate::local::store::Store;
use crate::ui::remote::Remote;
use crate::ui::{Ui, numbers};
use crate::words::arguments::Settings;

/// The server's memory budget. It would otherwise be fitted to the whole machine.
const MEMORY_BYTES: u64 = 256 << 20;
/// The disk space for the program, the Raft log and the server's reserve.
const OVERHEAD_BYTES: u64 = 1 << 30;
const OTHER_DIRECTORY: &str = "set TMPDIR to another directory, and run the command again";

pub(crate) struct ScratchStore {
    /// A session of the store's inventory. It prints nothing.
    pub session: Session,
    directory: PlaygroundDir,
    /// This field is dropped last, so that it also covers the removal of the directory.
    _watcher: Watcher,
}

/// `/tmp` is not the default, because many systems keep it in memory.
fn temporary_directory() -> PathBuf {
    let chosen = std::env::var_os("TMPDIR").and_then(|path| std::path::absolute(path).ok());
    chosen.unwrap_or_else(|| "/var/tmp".into())
}

fn parent_directory() -> PathBuf {
    temporary_directory().join(format!("dkc-test-{}", nix::unistd::geteuid()))
}

fn scratch_error(cause: impl ToString) -> CommandError {
    let message = format!("the scratch store in {} has failed", temporary_directory().display());
    CommandError::new(&codes::BACKUP_TEST, message)
        .cause(cause.to_string())
        .next(remedy::repeat(OTHER_DIRECTORY))
}

impl ScratchStore {
    /// Refuses data that may not fit on the disk. Otherwise it returns a sentence about the space.
    pub(crate) fn check_space(data_bytes: u64) -> Result<String, CommandError> {
        let directory = temporary_directory();
        let disk = statvfs(&directory).map_err(scratch_error)?;
        let free_bytes = disk.blocks_available().saturating_mul(disk.fragment_size());
        // A compaction writes its new tables before it removes the old tables.
        let needed_bytes = data_bytes.saturating_mul(2).saturating_add(OVERHEAD_BYTES);
        let (needed, free) = (numbers::bytes(needed_bytes), numbers::bytes(free_bytes));
        let text =
            format!("the scratch store needs {needed} in {}, which has {free} free", directory.display());
        if needed_bytes > free_bytes {
            return Err(
                CommandError::unchanged(&codes::DISK_SPACE, text).next(remedy::repeat(OTHER_DIRECTORY))
            );
        }
        Ok(text)
    }

    /// Removes the stores whose shells and watchers were killed.
    pub(crate) fn remove_abandoned(ui: &Ui) -> Result<(), CommandError> {
        let all = PlaygroundDir::all_in(&parent_directory()).map_err(scratch_error)?;
        // A directory is locked before it gets its inventory.
        for mut left in all.into_iter().filter(|dir| dir.inventory_dir().exists() && !dir.is_in_use()) {
            match left.remove_now() {
                Ok(()) => {
                    ui.say(&format!("removed {}, which an earlier test has left", left.dir().display()))
                }
                Err(error) => ui.warn(&error.to_string()),
            }
        }
        Ok(())
    }

    pub(crate) async fn start(outer: &Session) -> Result<ScratchStore, CommandError> {
        let mut attempt = 1;
        loop {
            let directory = PlaygroundDir::make_in(&parent_directory()).map_err(scratch_error)?;
            let (store, interrupt) = (Store::at(directory.inventory_dir()), outer.interrupt.clone());
            let ui = Ui::remote(interrupt.clone(), Remote::new(false));
            let settings = Settings { yes: true, timeout: outer.settings.timeout, ..Settings::default() };
            let session = Session::new(store, ui, settings, interrupt, false, outer.command_loop);
            let watcher = Watcher::start(directory.dir()).map_err(scratch_error)?;
            let mut scratch = ScratchStore { session, directory, _watcher: watcher };
            let Err(error) = Box::pin(scratch.start_server()).await else { return Ok(scratch) };
            scratch.remove().await?;
            if attempt == START_ATTEMPTS_MAX || !is_port_conflict(&error) {
                // The error's own advice would be applied to the operator's inventory.
                return Err(scratch_error(error.what).causes(error.cause));
            }
            attempt += 1;
        }
    }

    async fn start_server(&mut self) -> Result<(), CommandError> {
        // The system chooses the port, because a fixed port might belong to a node that is stopped.
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|socket| socket.local_addr());
        let port = address.map_err(scratch_error)?.port();
        let locked = self.session.lock()?;
        let mut inventory = build_inventory(&locked.load()?, &self.directory.data_dir(), &[port], &[])?;
        for cluster in inventory.clusters.values_mut() {
            cluster.parameters.insert("memory_bytes".into(), Setting::Number(MEMORY_BYTES));
        }
        locked.save(&inventory)?;
        drop(locked);
        start_servers(&mut self.session).await
    }

    pub(crate) async fn server(&self) -> Result<Endpoint, CommandError> {
        let inventory = self.session.inventory()?;
        let node = &inventory.servers_of(&cluster_name())[0];
        let host =
            inventory.host_of(node).ok_or_else(|| CommandError::bug("the scratch store has no host"))?;
        let (_, dir) =
            observe::home_of(&self.session.fleet, &inventory, node).await.map_err(scratch_error)?;
        Ok(Endpoint { host, dir })
    }

    pub(crate) async fn remove(mut self) -> Result<(), CommandError> {
        self.session.close().await;
        self.directory.remove_now().map_err(scratch_error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_that_exceeds_the_disk_is_refused() {
        assert!(*ScratchStore::check_space(1 << 60).unwrap_err().code == codes::DISK_SPACE);
    }
}
