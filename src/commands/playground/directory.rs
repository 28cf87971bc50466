//! Manages a playground's directory, `<temporary directory>/dkc-play-<uid>/<4 hex>/`, which holds its
//! inventory and its data.
//!
//! *Invariant:* a playground that is not kept leaves nothing behind, even if its command is cancelled
//! partway.
//!
//! *Invariant:* a directory is removed only if it has the playground's marker and belongs to this user.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use dkc_base::ordering::Order;
use dkc_cluster::config::paths;
use nix::fcntl::{Flock, FlockArg};

use super::outside::OutsideNodes;
use crate::hosts::observe::playground::MARKER;
use crate::local::store::Store;

const INVENTORY_DIR: &str = "inventory";
const DATA_DIR: &str = "data";
const MAKE_ATTEMPTS_MAX: u32 = 10;

#[derive(Debug, thiserror::Error)]
pub(crate) enum PlaygroundDirError {
    #[error("cannot {action} {path}: {source}", path = .path.display())]
    File { action: &'static str, path: PathBuf, source: io::Error },
    #[error("{path} belongs to another user or is accessible to others", path = .path.display())]
    Foreign { path: PathBuf },
    #[error("cannot stop a node in {dir}: {reason}", dir = .dir.display())]
    NotStopped { dir: PathBuf, reason: String },
}

pub(crate) struct PlaygroundDir {
    dir: PathBuf,
    /// The lock on the marker, held while this shell uses the playground.
    lock: Option<Flock<File>>,
    /// Whether the playground is removed when this value is dropped.
    removes_on_drop: bool,
}

fn file_error<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> PlaygroundDirError + 'a {
    move |source| PlaygroundDirError::File { action, path: path.to_owned(), source }
}

impl PlaygroundDir {
    pub(crate) fn make() -> Result<Self, PlaygroundDirError> {
        Self::make_in(&parent_directory())
    }

    pub(crate) fn make_in(parent: &Path) -> Result<Self, PlaygroundDirError> {
        let dir = make_unique(parent)?;
        let make = |path: &Path| DirBuilder::new().mode(0o700).create(path);
        let marker = dir.join(MARKER);
        let file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&marker);
        let file = file.map_err(file_error("make", &marker))?;
        let lock = Flock::lock(file, FlockArg::LockExclusiveNonblock).ok();
        let place = PlaygroundDir { dir, lock, removes_on_drop: true };
        make(&place.inventory_dir()).map_err(file_error("make", &place.inventory_dir()))?;
        let supervised = place.inventory_dir().join(crate::local::store::SUPERVISED_MARKER);
        File::create(&supervised).map_err(file_error("make", &supervised))?;
        Ok(place)
    }

    /// Returns all playgrounds of this user.
    pub(crate) fn all() -> Result<Vec<Self>, PlaygroundDirError> {
        Self::all_in(&parent_directory())
    }

    pub(crate) fn all_in(parent: &Path) -> Result<Vec<Self>, PlaygroundDirError> {
        if !parent.exists() {
            return Ok(Vec::new());
        }
        check_parent(parent)?;
        let entries = std::fs::read_dir(parent).map_err(file_error("read", parent))?;
        let dirs = entries.flatten().map(|entry| entry.path()).filter(|dir| dir.join(MARKER).is_file());
        let mut places: Vec<Self> =
            dirs.map(|dir| PlaygroundDir { dir, lock: None, removes_on_drop: false }).collect();
        places.order_by(|a, b| a.dir.cmp(&b.dir));
        Ok(places)
    }

    /// Locks the parent directory, so that only one playground at a time chooses its ports.
    pub(crate) fn lock_all(&self) -> Result<Flock<File>, PlaygroundDirError> {
        let lock = |file| Flock::lock(file, FlockArg::LockExclusive).map_err(|(_, errno)| errno.into());
        File::open(parent_directory()).and_then(lock).map_err(file_error("lock", &parent_directory()))
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }
    pub(crate) fn inventory_dir(&self) -> PathBuf {
        self.dir.join(INVENTORY_DIR)
    }
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.join(DATA_DIR)
    }

    pub(crate) fn keep(&mut self) {
        self.removes_on_drop = false;
    }

    /// Returns whether this shell or another one is using the playground.
    pub(crate) fn is_in_use(&self) -> bool {
        let open = || OpenOptions::new().read(true).write(true).open(self.dir.join(MARKER));
        self.lock.is_some()
            || open().is_ok_and(|file| Flock::lock(file, FlockArg::LockExclusiveNonblock).is_err())
    }

    pub(crate) fn outside_nodes(&self) -> OutsideNodes {
        OutsideNodes::of(&Store::at(self.inventory_dir()).load().unwrap_or_default(), &self.dir)
    }

    /// Stops its nodes, slaves first, and removes the directory.
    pub(crate) fn remove_now(&mut self) -> Result<(), PlaygroundDirError> {
        self.removes_on_drop = false;
        if !self.dir.join(MARKER).is_file() {
            return Ok(());
        }
        for node in self.outside_nodes().to_stop.into_iter().chain(self.nodes()) {
            stop(&node)?;
        }
        std::fs::remove_dir_all(&self.dir).map_err(file_error("remove", &self.dir))?;
        // Remove the parent too. This fails, as intended, if other playgrounds remain.
        let _ = self.dir.parent().map(std::fs::remove_dir);
        Ok(())
    }

    /// Returns the directories of the nodes, slaves first. Slaves' names sort after the servers' numbers, so
    /// the order is reversed.
    fn nodes(&self) -> Vec<PathBuf> {
        let subdirectories = |dir: PathBuf| {
            let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
            entries
                .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
                .map(|entry| entry.path())
        };
        // Each local host has a directory of its own.
        let mut nodes: Vec<PathBuf> = subdirectories(self.dir.clone())
            .flat_map(subdirectories)
            .filter(|dir| dir.join(paths::NODE_MARKER).is_file())
            .collect();
        nodes.order_by(|a, b| b.file_name().cmp(&a.file_name()));
        nodes
    }
}

impl Drop for PlaygroundDir {
    fn drop(&mut self) {
        if self.removes_on_drop {
            // No caller can handle the error here; `playground list` shows what is left.
            let _ = self.remove_now();
        }
    }
}

fn stop(dir: &Path) -> Result<(), PlaygroundDirError> {
    let program = dir.join(paths::PROGRAM_LINK);
    if !program.exists() || !dir.join(paths::PID_FILE).exists() {
        return Ok(());
    }
    let mut command = Command::new(&program);
    command.args(["stop", "--dir"]).arg(dir).stdin(Stdio::null());
    let output = command.output().map_err(file_error("run", &program))?;
    if output.status.success() {
        Ok(())
    } else {
        let reason = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        Err(PlaygroundDirError::NotStopped { dir: dir.to_owned(), reason })
    }
}

fn parent_directory() -> PathBuf {
    std::env::temp_dir().join(format!("dkc-play-{}", nix::unistd::geteuid()))
}

/// Creates a directory with a random name. Retries if the name is taken, or if another playground ends and
/// removes the empty parent.
fn make_unique(parent: &Path) -> Result<PathBuf, PlaygroundDirError> {
    let make = || {
        make_parent(parent)?;
        let dir = parent.join(&uuid::Uuid::new_v4().simple().to_string()[..4]);
        DirBuilder::new().mode(0o700).create(&dir).map_err(file_error("make", &dir))?;
        Ok(dir)
    };
    for _ in 1..MAKE_ATTEMPTS_MAX {
        match make() {
            Err(PlaygroundDirError::File { source, .. })
                if matches!(source.kind(), io::ErrorKind::AlreadyExists | io::ErrorKind::NotFound) => {}
            result => return result,
        }
    }
    make()
}

fn make_parent(dir: &Path) -> Result<(), PlaygroundDirError> {
    match DirBuilder::new().mode(0o700).create(dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(file_error("make", dir)(error)),
        _ => check_parent(dir),
    }
}

/// Refuses a directory that another user made under this name, or can access.
fn check_parent(dir: &Path) -> Result<(), PlaygroundDirError> {
    let found = std::fs::symlink_metadata(dir).map_err(file_error("look at", dir))?;
    let is_owned =
        found.is_dir() && found.uid() == nix::unistd::geteuid().as_raw() && found.mode() & 0o077 == 0;
    if is_owned { Ok(()) } else { Err(PlaygroundDirError::Foreign { path: dir.to_owned() }) }
}
