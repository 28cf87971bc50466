//! Loads the RDB or append-only files that a new store finds in its directory.
//!
//! *Invariant:* the store serves no client before all keys are loaded, and it never changes the files.

use std::path::{Path, PathBuf};
use std::time::Duration;

use dkc_archive::import::{Batch, Files, ImportError, ImportLimits};
use dkc_base::ids::Namespace;
use dkc_cluster::config::DATABASES;
use dkc_cluster::control::{
    Blob, ControlReply, ControlRequest, ExportedContent, ExportedRecord, ImportGuard,
};
use dkc_platform::{clock, durable_file};
use dkc_resp::settings::LIBRARIES;

use super::node::{self, invalid, unwritable};
use crate::cli::Failure;

/// This file exists in the store's directory from its creation until the load has ended.
const UNFINISHED: &str = "loading";
const UNFINISHED_MODE: u32 = 0o600;
const BATCH_TIMEOUT: Duration = Duration::from_secs(120);

/// The checked data of a Redis, which is yet to be loaded.
pub(crate) struct RedisData {
    path: PathBuf,
    unfinished: PathBuf,
    limits: ImportLimits,
    databases: Vec<u32>,
    /// The name and the stored form of each function library.
    libraries: Vec<(Blob, Blob)>,
}

impl RedisData {
    /// Checks the file that Redis would load. Returns `None` if there is none, or if the store has been in
    /// use.
    pub(crate) fn find(
        file: impl FnOnce() -> Result<Option<PathBuf>, String>,
        (root, server_dir): (&Path, &Path),
        value_max_bytes: usize,
    ) -> Result<Option<RedisData>, Failure> {
        let unfinished = root.join(UNFINISHED);
        if server_dir.exists() && !unfinished.exists() {
            return Ok(None);
        }
        let path = match (file().map_err(invalid)?, unfinished.exists()) {
            (None, true) => {
                let advice =
                    format!("put them back, or delete {} to use the keys so far", unfinished.display());
                return Err(invalid(format!(
                    "the files of Redis are gone before they were loaded; {advice}"
                )));
            }
            (Some(path), _) => path,
            (None, false) => return Ok(None),
        };
        let limits = ImportLimits { database: None, value_max_bytes, now_ms: clock::now_ms() };
        let mut data = RedisData { path, unfinished, limits, databases: vec![0], libraries: Vec::new() };
        let left_out = data.check().map_err(|error| data.unreadable(&error))?;
        if !left_out.is_empty() {
            return Err(data.refusal(&format!("it would leave out {}", left_out.join("; "))));
        }
        durable_file::replace(&data.unfinished, b"", UNFINISHED_MODE)
            .map_err(unwritable(&data.unfinished))?;
        Ok(Some(data))
    }

    /// Finds the databases that have keys, and describes what cannot be loaded.
    fn check(&mut self) -> Result<Vec<String>, ImportError> {
        let mut files = self.open(None)?;
        let mut reader = files.reader()?;
        let mut source = files.source(&mut *reader);
        source.count()?;
        // Redis also starts with such a file, which a crash leaves behind.
        files.truncation().inspect(|part| eprintln!("warning: leaves out {part}"));
        self.databases.extend(source.other_databases());
        let mut left_out = Vec::new();
        for (name, code) in source.take_libraries().iter() {
            match dkc_script::library(code) {
                Ok((name, library)) => {
                    let stored = serde_json::to_vec(&library).expect("texts and lists of them");
                    self.libraries.push((Blob::from_bytes(name.as_bytes()), Blob::from_bytes(&stored)));
                }
                Err(reason) => left_out.push(format!("the function library {name:?} ({reason})")),
            }
        }
        if source.has_excess_databases() {
            left_out.push(format!("the databases after the first {DATABASES}"));
        }
        for database in &self.databases {
            let mut files = self.open(Some(*database))?;
            let mut reader = files.reader()?;
            let mut source = files.source(&mut *reader);
            source.count()?;
            source.take_libraries();
            left_out.extend(source.left_out());
        }
        Ok(left_out)
    }

    fn open(&self, database: Option<u32>) -> Result<Files, ImportError> {
        let mut files =
            Files::open(&self.path, ImportLimits { database: database.map(u64::from), ..self.limits })?;
        // The check also finds commands that follow a snapshot.
        files.check(&[Namespace::default()])?;
        Ok(files)
    }

    /// Stores all databases through the server in this directory.
    pub(crate) fn load(self, server_dir: &Path, namespace: &Namespace) -> Result<(), Failure> {
        let unreadable = |error| self.unreadable(&error);
        for database in &self.databases {
            let namespace = namespace.database(*database).map_err(invalid)?;
            let mut files = self.open(Some(*database)).map_err(unreadable)?;
            let mut reader = files.reader().map_err(unreadable)?;
            let (mut source, mut guard) = (files.source(&mut *reader), None);
            while let Some(Batch { records, .. }) = source.next_batch().map_err(unreadable)? {
                let request = ControlRequest::guarded_import(namespace.clone(), records, false, guard.take());
                guard = self.store(server_dir, &request)?;
            }
        }
        if !self.libraries.is_empty() {
            let (key, all) =
                (Blob::from_bytes(LIBRARIES.as_bytes()), ExportedContent::Hash(self.libraries.clone()));
            let records = vec![ExportedRecord::new(key, all, Default::default(), false)];
            self.store(
                server_dir,
                &ControlRequest::guarded_import(namespace.settings(), records, false, None),
            )?;
        }
        // If the file came back after a power cut, the old values would replace newer ones.
        std::fs::remove_file(&self.unfinished)
            .and_then(|()| durable_file::sync_directory_of(&self.unfinished))
            .map_err(unwritable(&self.unfinished))?;
        eprintln!("note: loaded {}; dkc does not update it, and does not read it again", self.path.display());
        Ok(())
    }

    /// Sends an import, and returns the guard for the next one.
    fn store(&self, server_dir: &Path, request: &ControlRequest) -> Result<Option<ImportGuard>, Failure> {
        match node::send_request(server_dir, request, BATCH_TIMEOUT) {
            Some(ControlReply::Imported { .. }) => Ok(None),
            Some(ControlReply::ImportedGuarded { guard, .. }) => Ok(Some(guard)),
            Some(ControlReply::Error { message, .. }) => Err(self.refusal(&message)),
            _ => Err(self.refusal("the server does not answer")),
        }
    }

    fn unreadable(&self, error: &ImportError) -> Failure {
        match error {
            ImportError::Unreadable { why, .. }
            | ImportError::Invalid { why, .. }
            | ImportError::Refused { why, .. } => self.refusal(why),
            ImportError::NoDatabases => self.refusal("it is not a file of Redis"),
        }
    }

    fn refusal(&self, reason: &str) -> Failure {
        invalid(format!("cannot load {}: {reason}. To start without it, move it away", self.path.display()))
    }
}
