//! Records the progress of a migration in a file, so that it can resume.
//!
//! *Invariant:* the cluster has the effect of every command up to a recorded position, and maybe of later
//! ones.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use dkc_platform::durable_file;
use serde::{Deserialize, Serialize};

use super::history::History;
use super::interface::{MigrateError, Options};

/// A position in the replication stream of one shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Position {
    pub replication_id: String,
    pub offset: u64,
    /// The database that the stream has selected there.
    pub database: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct State {
    /// The source, without its password.
    source: String,
    /// The databases whose namespaces the migration may overwrite.
    pub claimed: BTreeSet<u64>,
    /// The source's slot ranges at the time of the copy.
    pub layout: Vec<(u16, usize)>,
    /// The position of each shard. Empty until all snapshots are stored.
    pub positions: Vec<Position>,
    /// The point that each shard had reached when it was last seen. Unlike the positions, it is kept when the
    /// copy starts over. The first form of this file lacks it.
    #[serde(default)]
    pub histories: Vec<History>,
    /// Whether the migration has stopped because the cluster may hold the last copy.
    #[serde(default)]
    is_copy_kept: bool,
}

impl State {
    /// Records for each shard the offset after the last write that was copied.
    pub(crate) fn set_written(&mut self, offsets: &[u64]) {
        for (history, offset) in self.histories.iter_mut().zip(offsets) {
            history.written_offset = Some(*offset);
        }
    }

    /// Returns the histories from which the copy was made, as far as they are known.
    pub(crate) fn copied_histories(&self) -> Vec<History> {
        if !self.histories.is_empty() {
            return self.histories.clone();
        }
        let history = |position: &Position| History {
            replication_id: position.replication_id.clone(),
            offset: position.offset,
            ..History::default()
        };
        self.positions.iter().map(history).collect()
    }
}

pub(crate) struct StateFile {
    path: PathBuf,
    state: State,
    /// Whether this process has asked the operator about the namespaces that an earlier one has claimed.
    pub is_confirmed: bool,
    /// The source of an unfinished migration with another URL whose copy was kept.
    pub other_kept_source: Option<String>,
    lock: Option<File>,
}

impl StateFile {
    /// Locks and reads the file. The state of a migration from another source is ignored, unless its copy
    /// was kept.
    pub(crate) fn open(options: &Options) -> Result<StateFile, MigrateError> {
        StateFile::read(options, File::create(options.state_file.with_extension("lock")).map(Some))
    }

    /// Reads the file for a dry run, which creates no file and keeps no lock.
    pub(crate) fn peek(options: &Options) -> Result<StateFile, MigrateError> {
        let mut file =
            StateFile::read(options, Ok(File::open(options.state_file.with_extension("lock")).ok()))?;
        drop(file.lock.take());
        Ok(file)
    }

    fn read(options: &Options, lock: io::Result<Option<File>>) -> Result<StateFile, MigrateError> {
        let path = options.state_file.clone();
        let failed = |error| MigrateError::Refused(format!("cannot use {}: {error}", path.display()));
        let lock = lock.map_err(failed)?;
        if lock.as_ref().is_some_and(|lock| lock.try_lock().is_err()) {
            return Err(MigrateError::Refused(format!(
                "another migration into {} is running",
                options.namespace
            )));
        }
        let source = format!("{} {}", options.url, options.sentinel.as_deref().unwrap_or_default());
        let bytes = durable_file::if_exists(fs::read(&path)).map_err(failed)?;
        let saved: Option<State> = bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let other = saved.as_ref().filter(|saved| saved.is_copy_kept && saved.source != source);
        let other_kept_source = other.map(|saved| saved.source.trim_end().to_owned());
        let state = saved
            .filter(|saved: &State| saved.source == source)
            .unwrap_or(State { source, ..State::default() });
        Ok(StateFile { path, state, is_confirmed: false, other_kept_source, lock })
    }

    pub(crate) fn get(&self) -> &State {
        &self.state
    }

    /// Records whether the copy is kept. A dry run records nothing, and neither does a migration that has
    /// claimed nothing, because it would replace the state of another.
    pub(crate) fn set_copy_kept(&mut self, is_kept: bool) -> Result<(), MigrateError> {
        if self.lock.is_none() || self.state.claimed.is_empty() {
            return Ok(());
        }
        self.change(|state| state.is_copy_kept = is_kept)
    }

    pub(crate) fn change(&mut self, change: impl FnOnce(&mut State)) -> Result<(), MigrateError> {
        let before = self.state.clone();
        change(&mut self.state);
        if self.state == before {
            return Ok(());
        }
        let text = serde_json::to_vec(&self.state).expect("the state is plain data");
        durable_file::replace(&self.path, &text, crate::FILE_MODE).map_err(|error| self.file_error(&error))
    }

    /// Forgets a finished migration. Applications now write to the namespaces, so another run must ask before
    /// it overwrites them.
    pub(crate) fn remove(&mut self) -> Result<(), MigrateError> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed
                .and_then(|()| durable_file::sync_directory_of(&self.path))
                .map_err(|error| self.file_error(&error)),
        }
    }

    fn file_error(&self, error: &io::Error) -> MigrateError {
        MigrateError::Refused(format!("cannot write {}: {error}", self.path.display()))
    }
}
