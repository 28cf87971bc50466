//! Converts the records of a snapshot into an RDB file. It holds one key in memory at a time, because the
//! format puts the number of elements before the elements.

use bytes::Bytes;
use dkc_base::text::quoted;
use dkc_cluster::control::ExportedRecord;
use dkc_kv::operation::Content;
use dkc_kv::rdb::file::SavedKey;
use dkc_kv::rdb::file_writer::{Audience, FileWriter};
use dkc_resp::settings::{LIBRARIES, Library};

use crate::whole_keys::KeyAssembler;

/// The number of affected hashes that a report names.
const HASHES_NAMED_MAX: usize = 10;

/// One RDB file in the making.
pub struct RdbExport {
    audience: Audience,
    writer: FileWriter,
    assembler: KeyAssembler,
    prefix: Bytes,
    database: u64,
    pub report: RdbReport,
}

/// The contents of a file, and the details that its format cannot hold.
#[derive(Default)]
pub struct RdbReport {
    pub keys: u64,
    /// The number of keys that have lost memcached's client flags.
    pub with_flags: u64,
    /// The number of hashes whose fields have lost their expiry, and the names of the first ones.
    pub without_field_expiry: (u64, Vec<String>),
}

impl RdbExport {
    /// Starts a file for the keys with this prefix.
    pub fn new(audience: Audience, prefix: Bytes) -> RdbExport {
        let (assembler, report) = Default::default();
        RdbExport { audience, writer: FileWriter::new(audience), assembler, prefix, database: 0, report }
    }

    /// Adds the function libraries, given all records of the namespace's settings.
    pub fn add_settings(&mut self, records: &[ExportedRecord]) -> Result<(), String> {
        let mut assembler = KeyAssembler::default();
        let mut keys: Vec<_> =
            records.iter().map(|record| assembler.add(record)).collect::<Result<_, _>>()?;
        keys.push(assembler.finish());
        for saved in keys.into_iter().flatten().filter(|saved| saved.key == LIBRARIES) {
            let Some(Content::Hash(libraries)) = saved.content else { continue };
            for (_, text) in libraries {
                let library: Library = serde_json::from_slice(&text).map_err(|error| error.to_string())?;
                self.writer.add_library(&library.source);
            }
        }
        Ok(())
    }

    /// Ends the current database. The following records belong to this one.
    pub fn begin_database(&mut self, database: u64) {
        if let Some(saved) = self.assembler.finish() {
            self.add_key(saved);
        }
        self.database = database;
    }

    /// Adds a page of records, and returns the bytes that are ready to be written.
    pub fn add(&mut self, records: &[ExportedRecord]) -> Result<Bytes, String> {
        for record in records {
            if record.key.to_bytes().is_ok_and(|key| !key.starts_with(&self.prefix)) {
                continue;
            }
            self.report.with_flags += u64::from(record.flags != 0);
            if let Some(saved) = self.assembler.add(record)? {
                self.add_key(saved);
            }
        }
        Ok(self.writer.take())
    }

    fn add_key(&mut self, saved: SavedKey) {
        self.report.keys += 1;
        if self.audience == Audience::Both && !saved.field_expiries.is_empty() {
            let (count, named) = &mut self.report.without_field_expiry;
            *count += 1;
            named.extend((named.len() < HASHES_NAMED_MAX).then(|| quoted(&saved.key)));
        }
        self.writer.add_key(&SavedKey { database: self.database, ..saved });
    }

    /// Ends the file, and returns its remaining bytes.
    pub fn finish(mut self) -> (Bytes, RdbReport) {
        self.begin_database(0);
        (self.writer.finish(), self.report)
    }
}
