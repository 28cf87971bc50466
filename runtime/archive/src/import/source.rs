//! Reads the records of an import through one interface, whatever the format of its files.

use std::io::{BufRead, BufReader};
use std::path::Path;

use dkc_base::ids::Namespace;
use dkc_cluster::config::DATABASES;
use dkc_cluster::control::{BULK_IMPORT_RECORDS, ExportedRecord};
use dkc_inventory::planning::forecast::Growth;
use dkc_kv::rdb::file::{Purpose, SaveFile};

use super::aof::Commands;
use super::input::{Format, Input, invalid};
use super::json::{JsonRecord, JsonRecords};
use super::replay::{Replay, ReplayedKey};
use super::saved::{Converter, ImportLimits};
use super::{ImportError, manifest};
use crate::batches::BATCH_BYTES;
use crate::growth::add_as_new;
use crate::libraries::Libraries;

/// The number and size of the records that the import of a valid file would store.
#[derive(Default)]
pub struct Checked {
    pub records: u64,
    /// The growth if all keys are new.
    pub growth: Growth,
    /// Whether any record goes to another database than 0.
    pub has_other_databases: bool,
}

/// The records of one request.
pub struct Batch {
    /// The number of the target's database.
    pub database: u32,
    pub records: Vec<ExportedRecord>,
}

/// A record with the number of the target's database.
type Numbered = (u32, ExportedRecord);

/// One file or pipe, or the files that a manifest lists.
pub struct Files {
    /// The opened inputs. Never empty.
    inputs: Vec<Input>,
    limits: ImportLimits,
    replay: Option<Replay>,
    /// The input is one file of an append-only directory, without the others.
    is_incomplete: bool,
    /// Warnings about the files as a whole.
    pub notes: Vec<String>,
}

impl Files {
    pub fn open(path: &Path, limits: ImportLimits) -> Result<Files, ImportError> {
        let manifest = if path == Path::new("-") { None } else { manifest::find(path)? };
        let Some(manifest) = manifest else {
            let mut files = Files::from_input(Input::open(path)?, limits)?;
            files.is_incomplete |= manifest::is_part(path);
            return Ok(files);
        };
        let mut inputs = manifest::open(&manifest)?;
        let replay = Some(Replay::run(&mut inputs, limits)?);
        let note = (!path.is_dir() && path != manifest).then(|| {
            format!(
                "{} is only a part of the data; reading all files that {} lists",
                path.display(),
                manifest.display()
            )
        });
        Ok(Files { inputs, limits, replay, is_incomplete: false, notes: note.into_iter().collect() })
    }

    fn from_input(input: Input, limits: ImportLimits) -> Result<Files, ImportError> {
        let format = input.format;
        let mut inputs = vec![input];
        let replay = match format {
            Format::Commands | Format::Snapshot(Purpose::Preamble) => Some(Replay::run(&mut inputs, limits)?),
            _ => None,
        };
        let is_incomplete = format == Format::Snapshot(Purpose::Base);
        Ok(Files { inputs, limits, replay, is_incomplete, notes: Vec::new() })
    }

    /// Returns false for a pipe, which can be read only once.
    pub fn is_file(&self) -> bool {
        self.inputs[0].is_file()
    }

    /// Validates the input for an import into these databases, of which there is at least one. Returns `None`
    /// for a pipe, which cannot be read twice.
    pub fn check(&mut self, databases: &[Namespace]) -> Result<Option<Checked>, ImportError> {
        if !self.is_file() {
            return Ok(None);
        }
        let (mut reader, mut checked) = (self.reader()?, Checked::default());
        let mut source = self.source(&mut *reader);
        source.set_target(databases);
        let counted = std::iter::from_fn(|| source.next_record().transpose()).try_for_each(|next| {
            let (database, record) = next?;
            add_as_new(&mut checked.growth, &databases[database as usize], &record, self.limits.now_ms);
            checked.records += 1;
            checked.has_other_databases |= database > 0;
            Ok::<(), ImportError>(())
        });
        let has_commands = source.has_commands;
        drop(source);
        // Redis also appends commands to a snapshot that was copied into the place of its append-only file.
        if has_commands {
            self.replay = Some(Replay::run(&mut self.inputs, self.limits)?);
            self.is_incomplete = false;
            return self.check(databases);
        }
        counted.map(|()| Some(checked))
    }

    /// Describes the incomplete end of an append-only file, after a check. A crash leaves one, and so does an
    /// interrupted copy.
    pub fn truncation(&self) -> Option<String> {
        self.replay.as_ref()?.truncation.clone()
    }

    /// Starts a pass over the first input. Give the reader to [`Files::source`].
    pub fn reader(&mut self) -> Result<Box<dyn BufRead>, ImportError> {
        self.inputs[0].read()
    }

    pub fn source<'r>(&'r self, from: &'r mut dyn BufRead) -> Source<'r> {
        let (mut json, mut snapshot) = (None, None);
        match &self.replay {
            None if self.inputs[0].format == Format::Json => json = Some(JsonRecords::new(from)),
            Some(replay) if !replay.needs_snapshot() => {}
            _ => snapshot = Some(SaveFile::new(from)),
        }
        Source {
            files: self,
            json,
            snapshot,
            replayed: Box::new(self.replay.iter().flat_map(Replay::keys)),
            converter: Converter::new(self.limits),
            pieces: Default::default(),
            database_of_pieces: 0,
            libraries: self.replay.as_ref().map(|replay| replay.libraries.clone()).unwrap_or_default(),
            has_commands: false,
            held: None,
            expired: 0,
        }
    }
}

/// One pass over the records.
pub struct Source<'r> {
    files: &'r Files,
    json: Option<JsonRecords<'r>>,
    /// The RDB reader. It is dropped after its last key.
    snapshot: Option<SaveFile<'r>>,
    replayed: Box<dyn Iterator<Item = ReplayedKey> + 'r>,
    converter: Converter,
    /// Records that were read and not returned yet.
    pieces: std::vec::IntoIter<ExportedRecord>,
    database_of_pieces: u32,
    libraries: Libraries,
    /// True if the snapshot is followed by commands that were not replayed.
    has_commands: bool,
    /// The result that ended the previous batch.
    held: Option<Result<Option<Numbered>, ImportError>>,
    /// The number of records so far whose expiry time has passed.
    pub expired: u64,
}

impl Source<'_> {
    /// Returns the namespace that an export names in its header. Call this before [`Source::next_batch`].
    pub fn namespace(&mut self) -> Result<Option<Namespace>, ImportError> {
        let Some(json) = &mut self.json else { return Ok(None) };
        json.namespace().map_err(|reason| invalid(&self.files.inputs[0].name, reason))
    }

    /// Names the target's databases. Unless it has all of them, only one database of the file is imported.
    pub fn set_target(&mut self, databases: &[Namespace]) {
        self.converter.has_databases = databases.len() == DATABASES as usize;
    }

    /// Reads and counts all remaining records.
    pub fn count(&mut self) -> Result<u64, ImportError> {
        std::iter::from_fn(|| self.next_record().transpose())
            .try_fold(0, |count, record| record.map(|_| count + 1))
    }

    /// Returns the next record, or `None` at the end of a valid file.
    fn next_record(&mut self) -> Result<Option<Numbered>, ImportError> {
        let Files { inputs, limits, .. } = self.files;
        let next = match self.json {
            None => self.next_redis_record().map_err(|why| invalid(&inputs[0].name, why))?,
            Some(_) => self.next_json_record()?,
        };
        let expires_at_ms = next.as_ref().and_then(|(_, record)| record.expires_at_ms);
        self.expired += u64::from(expires_at_ms.is_some_and(|at_ms| at_ms <= limits.now_ms));
        Ok(next)
    }

    /// Returns the records for the next request, or `None` at the end of a valid file. The records before an
    /// invalid one are returned before its error.
    pub fn next_batch(&mut self) -> Result<Option<Batch>, ImportError> {
        let Some((database, first)) = self.held.take().unwrap_or_else(|| self.next_record())? else {
            return Ok(None);
        };
        let (mut bytes, mut records) = (first.size_bytes(), vec![first]);
        while self.held.is_none() && records.len() < BULK_IMPORT_RECORDS && bytes < BATCH_BYTES {
            match self.next_record() {
                // A continuation starts a new batch, because it may be sent only once its key was stored.
                Ok(Some((number, record))) if number == database && !record.continues => {
                    bytes += record.size_bytes();
                    records.push(record);
                }
                other => self.held = Some(other),
            }
        }
        Ok(Some(Batch { database, records }))
    }

    fn next_json_record(&mut self) -> Result<Option<Numbered>, ImportError> {
        let (Files { inputs, limits, .. }, Some(json)) = (self.files, &mut self.json) else {
            return Ok(None);
        };
        let name = &inputs[0].name;
        while let Some(JsonRecord { line, database, record }) =
            json.next().map_err(|why| invalid(name, why))?
        {
            if limits.database.is_some() && json.lacks_databases() {
                return Err(ImportError::NoDatabases);
            }
            let is_usual = database == 0 && limits.database.is_none();
            if !is_usual && !self.converter.is_wanted(database, &record.key.to_bytes().unwrap_or_default()) {
                continue;
            }
            if let Some(why) = limits.refusal(&record) {
                return Err(ImportError::Refused {
                    name: name.clone(),
                    why: format!("line {line}: a key {why}"),
                });
            }
            return Ok(Some((self.converter.target_of(database), record)));
        }
        Ok(None)
    }

    fn next_redis_record(&mut self) -> Result<Option<Numbered>, String> {
        while self.pieces.as_slice().is_empty() {
            let Some(key) = self.next_key()? else { break };
            match key {
                Ok(saved) => {
                    self.database_of_pieces = self.converter.target_of(saved.database);
                    self.pieces = self.converter.records(saved).into_iter();
                }
                Err((database, key, reason)) => self.converter.lose(database, &key, reason),
            }
        }
        Ok(self.pieces.next().map(|record| (self.database_of_pieces, record)))
    }

    fn next_key(&mut self) -> Result<Option<ReplayedKey>, String> {
        while let Some(snapshot) = &mut self.snapshot {
            match (snapshot.next_key()?, &self.files.replay) {
                (Some(saved), None) => return Ok(Some(Ok(saved))),
                (Some(mut saved), Some(replay)) => {
                    if let Some(database) = replay.destination(&saved) {
                        saved.database = database;
                        return Ok(Some(Ok(saved)));
                    }
                }
                (None, Some(_)) => self.snapshot = None,
                (None, None) => {
                    self.libraries.add(snapshot.take_libraries());
                    let (at, rest) = snapshot.rest();
                    let mut commands = Commands::new(BufReader::new(rest), at);
                    self.has_commands = commands.next()?.is_some() || commands.truncation().is_some();
                    if self.has_commands {
                        return Err(format!(
                            "byte {at}: commands follow the snapshot; import it from a file, not from a pipe"
                        ));
                    }
                    self.snapshot = None;
                }
            }
        }
        Ok(self.replayed.next())
    }

    /// Describes the fields that were ignored so far.
    pub fn warnings(&self) -> Vec<String> {
        self.json.as_ref().map(JsonRecords::warnings).unwrap_or_default()
    }

    /// Returns the function libraries, after the last record was read. The caller must load or report them,
    /// because [`Source::left_out`] then no longer does.
    pub fn take_libraries(&mut self) -> Libraries {
        std::mem::take(&mut self.libraries)
    }

    /// Returns the numbers of the databases that were left out, as far as a namespace can have them.
    pub fn other_databases(&self) -> impl Iterator<Item = u32> {
        self.converter.other_databases.range(..u64::from(DATABASES)).map(|number| *number as u32)
    }

    /// Returns whether a database was left out that no namespace can have.
    pub fn has_excess_databases(&self) -> bool {
        self.converter.other_databases.contains(&DATABASES.into())
    }

    /// Describes the data that is not imported, with a line for each reason.
    pub fn left_out(&self) -> Vec<String> {
        let mut lines = self.converter.left_out();
        if !self.libraries.is_empty() {
            lines.push(format!(
                "{} of its libraries: move them with FUNCTION DUMP and FUNCTION RESTORE",
                self.libraries.iter().count()
            ));
        }
        if self.files.is_incomplete {
            lines.push("the changes in the other files of its append-only directory: import the directory with its manifest".into());
        }
        lines
    }
}
