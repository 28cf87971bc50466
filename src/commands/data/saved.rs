//! The keys of an RDB file as the records of an export, and what has to be left out.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use dkc_core::control::{Blob, ExportedContent, ExportedRecord};
use dkc_core::kv::KEY_MAX_BYTES;
use dkc_core::kv::operation::Content;
use dkc_core::kv::rdb::file::{SaveFile, Saved};

use super::quoted;

/// Of one record of a large collection.
const PIECE_BYTES: usize = 1024 * 1024;
/// Keys that are named for each reason, and bytes of each.
const NAMED_MAX: usize = 100;

/// What a cluster takes of a file.
#[derive(Debug, Clone, Copy)]
pub struct ImportLimits {
    /// `None`: database 0, and any other one is a loss.
    pub database: Option<u64>,
    pub value_max_bytes: usize,
}

pub struct SavedRecords<'r> {
    file: SaveFile<'r>,
    wanted: ImportLimits,
    pieces: std::vec::IntoIter<ExportedRecord>,
    /// By reason: how many, and the first of them.
    left_out: BTreeMap<String, (u64, Vec<String>)>,
}

impl<'r> SavedRecords<'r> {
    pub fn new(from: &'r mut dyn std::io::Read, wanted: ImportLimits) -> SavedRecords<'r> {
        SavedRecords {
            file: SaveFile::new(from),
            wanted,
            pieces: Default::default(),
            left_out: BTreeMap::new(),
        }
    }

    pub fn next(&mut self) -> Result<Option<ExportedRecord>, String> {
        while self.pieces.as_slice().is_empty() {
            let Some(saved) = self.file.next_key()? else { break };
            if self.wanted.database.is_some_and(|wanted| wanted != saved.database) {
                continue;
            }
            let key = saved.key.slice(..saved.key.len().min(NAMED_MAX));
            match record(saved, self.wanted) {
                Ok(record) => self.pieces = record.in_pieces(PIECE_BYTES).into_iter(),
                Err(why) => {
                    let (count, named) = self.left_out.entry(why).or_default();
                    *count += 1;
                    named.extend((named.len() < NAMED_MAX).then(|| quoted(&key)));
                }
            }
        }
        Ok(self.pieces.next())
    }

    /// A line for each reason.
    pub fn left_out(&self) -> Vec<String> {
        let line = |(why, (count, named)): (&String, &(u64, Vec<String>))| {
            format!("{count} {why}: {}{}", named.join(" "), if *count > NAMED_MAX as u64 { " …" } else { "" })
        };
        let libraries = (self.file.libraries > 0).then(|| {
            format!(
                "{} of its libraries: move them with FUNCTION DUMP and FUNCTION RESTORE",
                self.file.libraries
            )
        });
        self.left_out.iter().map(line).chain(libraries).collect()
    }
}

/// The longest name and the longest value in it.
fn longest(content: &Content) -> (usize, usize) {
    let of = |all: &mut dyn Iterator<Item = &Bytes>| all.map(Bytes::len).max().unwrap_or(0);
    match content {
        Content::String(value) => (0, value.len()),
        Content::List(all) => (0, of(&mut all.iter())),
        Content::Set(all) => (of(&mut all.iter()), 0),
        Content::SortedSet(all) => (of(&mut all.iter().map(|(_, member)| member)), 0),
        Content::Hash(all) => {
            (of(&mut all.iter().map(|(field, _)| field)), of(&mut all.iter().map(|(_, value)| value)))
        }
        Content::Stream(parts) => {
            (0, parts.iter().map(|part| part.texts().into_iter().map(Bytes::len).sum()).max().unwrap_or(0))
        }
    }
}

fn record(
    Saved { database, key, content, expires_at_ms, field_expiries }: Saved,
    wanted: ImportLimits,
) -> Result<ExportedRecord, String> {
    if database != wanted.database.unwrap_or(0) {
        return Err(format!("in database {database} (--database {database} imports it)"));
    }
    let content = content.ok_or("of a module's type")?;
    match longest(&content) {
        _ if key.is_empty() => return Err("with an empty name".into()),
        (name, _) if name.max(key.len()) > KEY_MAX_BYTES => {
            return Err(format!("with a name, field or member of more than {KEY_MAX_BYTES} bytes"));
        }
        (_, value) if value > wanted.value_max_bytes => {
            return Err(format!(
                "with a value of more than {} bytes (value_max_bytes)",
                wanted.value_max_bytes
            ));
        }
        _ => {}
    }
    let blob = |bytes: &Bytes| Blob::from_bytes(bytes);
    let content = match content {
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
    Ok(ExportedRecord {
        key: blob(&key),
        content,
        flags: 0,
        expires_at_ms,
        continues: false,
        recache: Default::default(),
    })
}
