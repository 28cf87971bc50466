//! Converts the keys of Redis into the records of an export, and lists the keys that have to be left out.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use dkc_base::text::quoted;
use dkc_cluster::control::{Blob, ExportedContent, ExportedRecord};
use dkc_kv::KEY_MAX_BYTES;
use dkc_kv::operation::Content;
use dkc_kv::operation::stream::{NAME_MAX_BYTES, StreamId, StreamPart};
use dkc_kv::rdb::file::SavedKey;

/// Target size of each record when a large collection is split into several.
const PIECE_BYTES: usize = 1024 * 1024;
/// Limits the report of skipped keys: the number of reasons, the keys named per reason, and the bytes shown
/// per key.
const NAMED_MAX: usize = 100;

pub const FOREIGN_TYPE: &str = "of a module's type or of the array type";

/// The settings that decide which keys are imported.
#[derive(Debug, Clone, Copy)]
pub struct ImportLimits {
    /// `None` imports database 0 and reports the keys of all others as left out.
    pub database: Option<u64>,
    pub value_max_bytes: usize,
    /// The time at which the import began, in Unix milliseconds.
    pub now_ms: u64,
}

impl ImportLimits {
    /// Returns the records that store a key, or the reason why it cannot be stored, as in
    /// [`ImportLimits::refusal`].
    pub(crate) fn records(&self, saved: SavedKey) -> Result<Vec<ExportedRecord>, String> {
        let record = record(saved).ok_or(FOREIGN_TYPE)?;
        self.refusal(&record).map_or_else(|| Ok(record.in_pieces(PIECE_BYTES)), Err)
    }

    /// Returns why a server would refuse the record, as a phrase that can follow the word "keys".
    pub fn refusal(&self, record: &ExportedRecord) -> Option<String> {
        let is_longer = |blob: &Blob, max: usize| {
            let (Blob::Text(text) | Blob::Base64(text)) = blob;
            text.len() > max && blob.to_bytes().is_ok_and(|bytes| bytes.len() > max)
        };
        let is_long = |blob: &Blob| is_longer(blob, KEY_MAX_BYTES);
        let has_long_name = match &record.content {
            ExportedContent::String(_) | ExportedContent::List(_) => false,
            ExportedContent::Set(all) => all.iter().any(is_long),
            ExportedContent::SortedSet(all) => all.iter().any(|(member, _)| is_long(member)),
            ExportedContent::Hash(all) => all.iter().any(|(field, _)| is_long(field)),
            ExportedContent::ExpiringHash(all) => all.iter().any(|(field, ..)| is_long(field)),
            ExportedContent::Stream(parts) => {
                for part in parts {
                    if let StreamPart::Entry { id, fields } = part {
                        if *id == StreamId::MIN || fields.is_empty() || !fields.len().is_multiple_of(2) {
                            return Some("with a stream entry that lacks an id above 0-0, or pairs of fields and values".into());
                        }
                    } else if part.texts().into_iter().any(|name| is_longer(name, NAME_MAX_BYTES)) {
                        return Some(format!(
                            "with a group or consumer name of more than {NAME_MAX_BYTES} bytes"
                        ));
                    }
                }
                false
            }
        };
        if has_long_name || is_long(&record.key) {
            return Some(format!("with a name, field or member of more than {KEY_MAX_BYTES} bytes"));
        }
        let max = self.value_max_bytes;
        (record.content.largest_value_bytes() > max)
            .then(|| format!("with a value of more than {max} bytes (value_max_bytes)"))
    }
}

pub struct Converter {
    limits: ImportLimits,
    /// For each reason, the number of skipped keys and the names of the first ones.
    left_out: BTreeMap<String, (u64, Vec<String>)>,
}

impl Converter {
    pub fn new(limits: ImportLimits) -> Converter {
        Converter { limits, left_out: BTreeMap::new() }
    }

    /// Returns the records of a key, or none if the key is left out.
    pub fn records(&mut self, saved: SavedKey) -> Vec<ExportedRecord> {
        let (database, key) = (saved.database, saved.key.clone());
        if !self.is_wanted(database, &key) {
            return Vec::new();
        }
        self.limits.records(saved).unwrap_or_else(|why| {
            self.note(&key, why);
            Vec::new()
        })
    }

    /// Reports a key as left out because its value is unknown.
    pub fn lose(&mut self, database: u64, key: &[u8], why: String) {
        if self.is_wanted(database, key) {
            self.note(key, why);
        }
    }

    fn is_wanted(&mut self, database: u64, key: &[u8]) -> bool {
        if self.limits.database.is_none() && database != 0 {
            self.note(key, format!("in database {database} (--database {database} imports it)"));
        }
        database == self.limits.database.unwrap_or(0)
    }

    pub fn note(&mut self, key: &[u8], why: String) {
        let has_room = self.left_out.len() < NAMED_MAX || self.left_out.contains_key(&why);
        let why = if has_room { why } else { "for other reasons".into() };
        let (count, named) = self.left_out.entry(why).or_default();
        *count += 1;
        named.extend((named.len() < NAMED_MAX).then(|| quoted(&key[..key.len().min(NAMED_MAX)])));
    }

    /// Describes the keys that were left out, with one line for each reason.
    pub fn left_out(&self) -> Vec<String> {
        let line = |(why, (count, named)): (&String, &(u64, Vec<String>))| {
            format!("{count} {why}: {}{}", named.join(" "), if *count > NAMED_MAX as u64 { " …" } else { "" })
        };
        self.left_out.iter().map(line).collect()
    }
}

fn record(SavedKey { key, content, expires_at_ms, field_expiries, .. }: SavedKey) -> Option<ExportedRecord> {
    let blob = |bytes: &Bytes| Blob::from_bytes(bytes);
    let content = match content? {
        Content::String(value) => ExportedContent::String(blob(&value)),
        Content::List(all) => ExportedContent::List(all.iter().map(blob).collect()),
        Content::Set(all) => ExportedContent::Set(all.iter().map(blob).collect()),
        Content::SortedSet(all) => ExportedContent::SortedSet(
            all.iter().map(|(score, member)| (blob(member), score.0.to_string())).collect(),
        ),
        Content::Stream(parts) => ExportedContent::of_stream(&parts),
        Content::Hash(all) => {
            let times: HashMap<Bytes, u64> = field_expiries.into_iter().collect();
            let (pairs, times) = all
                .iter()
                .map(|(field, value)| ((blob(field), blob(value)), times.get(field).copied()))
                .unzip();
            ExportedContent::of_hash(pairs, times)
        }
    };
    Some(ExportedRecord {
        key: blob(&key),
        content,
        flags: 0,
        expires_at_ms,
        continues: false,
        recache: Default::default(),
    })
}
