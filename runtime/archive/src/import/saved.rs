//! Converts the keys of Redis into the records of an export, and lists the keys that have to be left out.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::text::quoted;
use dkc_cluster::config::DATABASES;
use dkc_cluster::control::{Blob, ExportedContent, ExportedRecord};
use dkc_kv::change::Attributes;
use dkc_kv::model::{InvalidContent, ValuePart};
use dkc_kv::operation::stream::NAME_MAX_BYTES;
use dkc_kv::rdb::file::SavedKey;
use dkc_kv::{KEY_MAX_BYTES, VALUE_MAX_BYTES_LIMIT};

/// Target size of each record when a large collection is split into several.
const PIECE_BYTES: usize = 1024 * 1024;
/// Limits the report of skipped keys: the number of reasons, the keys named per reason, and the bytes shown
/// per key.
const SKIP_REPORT_MAX: usize = 100;

pub(crate) const UNSUPPORTED_TYPE: &str = "of a module's type or of the array type";

/// The settings that decide which keys are imported.
#[derive(Debug, Clone, Copy)]
pub struct ImportLimits {
    /// The only database to import. `None` imports each database that the target has, and reports the others.
    pub database: Option<u64>,
    pub value_max_bytes: usize,
    /// The time at which the import began, in Unix milliseconds.
    pub now_ms: u64,
}

impl ImportLimits {
    /// Returns the records that store a key, or the reason why it cannot be stored, as in
    /// [`ImportLimits::refusal`].
    pub(crate) fn records(&self, saved: SavedKey) -> Result<Vec<ExportedRecord>, String> {
        let SavedKey { key, content, expires_at_ms, field_expiries, .. } = saved;
        let part = ValuePart { content: content.ok_or(UNSUPPORTED_TYPE)?, field_expiries };
        let content = ExportedContent::encode(&part, |score| score.to_string());
        let attributes = Attributes { expires_at_ms, ..Attributes::default() };
        let record = ExportedRecord::new(Blob::from_bytes(&key), content, attributes, false);
        let refusal = self.describe_refusal(&record, part.content.check().err());
        refusal.map_or_else(|| Ok(record.in_pieces(PIECE_BYTES)), Err)
    }

    /// Returns why a server would refuse the record, as a phrase that can follow the word "keys".
    pub fn refusal(&self, record: &ExportedRecord) -> Option<String> {
        self.describe_refusal(record, record.content.broken_rule())
    }

    fn describe_refusal(&self, record: &ExportedRecord, invalid: Option<InvalidContent>) -> Option<String> {
        let key_bytes = record.key.to_bytes().map_or(0, |key| key.len());
        if key_bytes > KEY_MAX_BYTES {
            return Some(format!("with a name of more than {KEY_MAX_BYTES} bytes"));
        }
        if let Some(invalid) = invalid {
            return Some(match invalid {
                InvalidContent::LongName(_) => {
                    format!("with a field or member of more than {VALUE_MAX_BYTES_LIMIT} bytes")
                }
                InvalidContent::StreamEntry => {
                    "with a stream entry that lacks an id above 0-0, or pairs of fields and values".into()
                }
                InvalidContent::LongGroupName => {
                    format!("with a group or consumer name of more than {NAME_MAX_BYTES} bytes")
                }
            });
        }
        let max = self.value_max_bytes;
        (record.content.largest_value_bytes() > max)
            .then(|| format!("with a value of more than {max} bytes (value_max_bytes)"))
    }
}

pub(crate) struct Converter {
    limits: ImportLimits,
    /// For each reason, the number of skipped keys and the names of the first ones.
    left_out: BTreeMap<String, (u64, Vec<String>)>,
    /// The skipped databases, where [`DATABASES`] stands for all higher numbers. It is empty if the operator
    /// has selected one.
    pub other_databases: BTreeSet<u64>,
    /// Whether the target has the databases 1 to 15, so that their keys are not left out.
    pub has_databases: bool,
}

impl Converter {
    pub(crate) fn new(limits: ImportLimits) -> Converter {
        Converter {
            limits,
            left_out: BTreeMap::new(),
            other_databases: BTreeSet::new(),
            has_databases: false,
        }
    }

    /// Returns the records of a key, or none if the key is left out.
    pub(crate) fn records(&mut self, saved: SavedKey) -> Vec<ExportedRecord> {
        let (database, key) = (saved.database, saved.key.clone());
        if !self.is_wanted(database, &key) {
            return Vec::new();
        }
        self.limits.records(saved).unwrap_or_else(|reason| {
            self.note(&key, reason);
            Vec::new()
        })
    }

    /// Reports a key as left out because its value is unknown.
    pub(crate) fn lose(&mut self, database: u64, key: &[u8], reason: String) {
        if self.is_wanted(database, key) {
            self.note(key, reason);
        }
    }

    /// Returns the target's database for a wanted key.
    pub(crate) fn target_of(&self, database: u64) -> u32 {
        if self.limits.database.is_some() { 0 } else { database as u32 }
    }

    pub(crate) fn is_wanted(&mut self, database: u64, key: &[u8]) -> bool {
        if self.has_databases && self.limits.database.is_none() && database < DATABASES.into() {
            return true;
        }
        if self.limits.database.is_none() && database != 0 {
            self.note(key, format!("in database {database} (--database {database} imports it)"));
            self.other_databases.insert(database.min(DATABASES.into()));
        }
        database == self.limits.database.unwrap_or(0)
    }

    pub(crate) fn note(&mut self, key: &[u8], reason: String) {
        let has_room = self.left_out.len() < SKIP_REPORT_MAX || self.left_out.contains_key(&reason);
        let reason = if has_room { reason } else { "for other reasons".into() };
        let (count, named) = self.left_out.entry(reason).or_default();
        *count += 1;
        named.extend((named.len() < SKIP_REPORT_MAX).then(|| quoted(&key[..key.len().min(SKIP_REPORT_MAX)])));
    }

    /// Describes the keys that were left out, with one line for each reason.
    pub(crate) fn left_out(&self) -> Vec<String> {
        let line = |(reason, (count, named)): (&String, &(u64, Vec<String>))| {
            format!(
                "{count} {reason}: {}{}",
                named.join(" "),
                if *count > SKIP_REPORT_MAX as u64 { " …" } else { "" }
            )
        };
        self.left_out.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_overlong_member_is_refused_even_if_its_record_has_a_bad_score_or_bad_base64() {
        let limits = ImportLimits { database: None, value_max_bytes: 100_000, now_ms: 0 };
        let long = || Blob::Text("m".repeat(100_001));
        for content in [
            ExportedContent::SortedSet(vec![(long(), "bad".into())]),
            ExportedContent::Set(vec![Blob::Base64("!".into()), long()]),
        ] {
            let record = ExportedRecord::new(Blob::from_bytes(b"key"), content, Attributes::default(), false);
            assert!(limits.refusal(&record).unwrap().contains("value_max_bytes"));
            assert_eq!(ImportLimits { value_max_bytes: 100_001, ..limits }.refusal(&record), None);
        }
    }
}
