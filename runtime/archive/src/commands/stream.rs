//! Exports records as Redis commands without losing the pending entries of streams.
//!
//! A consumer group can have a pending entry that was trimmed or deleted from its stream. Redis can only
//! claim an entry that exists, so the commands add a placeholder, claim it, and remove it again. Entries must
//! be added in order and the pending entries come last in an export, so a stream is held in memory until it
//! is complete. A stream that is too large for that is written as it comes, and its losses are reported.

use std::collections::BTreeSet;

use dkc_base::text::{count, quoted};
use dkc_cluster::control::{BadBase64, Blob, ExportedContent, ExportedRecord};
use dkc_kv::operation::stream::{StreamId, StreamPart};

use super::record::redis;

/// Size limit of a stream that is held in memory.
pub const STREAM_MAX_BYTES: usize = 256 * 1024 * 1024;

/// Converts the records of one export.
pub struct RedisCommands {
    stream_max_bytes: usize,
    stream: Option<Stream>,
    /// A line for each stream that has lost pending entries.
    pub lost: Vec<String>,
    /// The number of records with memcached's client flags.
    pub with_flags: u64,
}

/// The stream that is being exported.
#[derive(Default)]
struct Stream {
    key: Vec<u8>,
    /// The records that are not written yet.
    held: Vec<ExportedRecord>,
    bytes: usize,
    /// The ids of its entries, in ascending order.
    entries: Vec<StreamId>,
    /// The ids of pending entries that are no longer in the stream.
    missing: BTreeSet<StreamId>,
}

impl RedisCommands {
    pub fn new(stream_max_bytes: usize) -> RedisCommands {
        RedisCommands { stream_max_bytes, stream: None, lost: Vec::new(), with_flags: 0 }
    }

    /// Adds the next record, and returns the commands that are ready to be written.
    pub fn add(&mut self, record: ExportedRecord) -> Result<Vec<u8>, BadBase64> {
        let mut out = if record.continues { Vec::new() } else { self.finish()? };
        let ExportedContent::Stream(parts) = &record.content else {
            self.with_flags += u64::from(record.flags != 0);
            out.extend(redis(&record)?);
            return Ok(out);
        };
        let key = record.key.to_bytes()?;
        let stream = self.stream.get_or_insert_with(|| Stream { key, ..Stream::default() });
        for part in parts {
            match part {
                StreamPart::Entry { id, .. } => stream.entries.push(*id),
                StreamPart::Pending { id, .. } if stream.entries.binary_search(id).is_err() => {
                    stream.missing.insert(*id);
                }
                _ => {}
            }
        }
        stream.bytes += record.size_bytes();
        stream.held.push(record);
        if stream.bytes > self.stream_max_bytes {
            for record in stream.held.drain(..) {
                out.extend(redis(&record)?);
            }
        }
        Ok(out)
    }

    /// Returns the commands that end the present database and select another one.
    pub fn select(&mut self, database: u32) -> Result<Vec<u8>, BadBase64> {
        let select = dkc_resp::command(&[b"SELECT", database.to_string().as_bytes()]);
        Ok([&self.finish()?[..], &select[..]].concat())
    }

    /// Returns the commands of the stream that is still held.
    pub fn finish(&mut self) -> Result<Vec<u8>, BadBase64> {
        let Some(stream) = self.stream.take() else { return Ok(Vec::new()) };
        if stream.bytes <= self.stream_max_bytes {
            return stream.commands();
        }
        if !stream.missing.is_empty() {
            let (key, count) = (quoted(&stream.key), count(stream.missing.len(), "pending entry"));
            self.lost.push(format!("{key}: {count} had been trimmed or deleted"));
        }
        Ok(Vec::new())
    }
}

impl Stream {
    fn commands(self) -> Result<Vec<u8>, BadBase64> {
        let mut out = Vec::new();
        let mut placeholders = self.missing.iter().copied().peekable();
        for mut record in self.held {
            if let ExportedContent::Stream(parts) = &mut record.content {
                for part in std::mem::take(parts) {
                    let next = if let StreamPart::Entry { id, .. } = part { id } else { StreamId::MAX };
                    while let Some(id) = placeholders.next_if(|id| *id <= next) {
                        parts.push(StreamPart::Entry { id, fields: vec![Blob::Text(String::new()); 2] });
                    }
                    parts.push(part);
                }
            }
            out.extend(redis(&record)?);
        }
        // XDEL would record trimmed entries as deleted, which changes the lag that groups report.
        let first = self.entries.first().copied();
        if self.missing.first().is_some_and(|id| first.is_none_or(|first| *id < first)) {
            let length = self.entries.len() + first.map_or(0, |first| self.missing.range(first..).count());
            out.extend(dkc_resp::command(&[b"XTRIM", &self.key, b"MAXLEN", length.to_string().as_bytes()]));
        }
        for id in first.into_iter().flat_map(|first| self.missing.range(first..)) {
            out.extend(dkc_resp::command(&[b"XDEL", &self.key, id.to_string().as_bytes()]));
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_that_is_too_large_to_hold_reports_its_lost_pending_entries() {
        let text = |text: &str| Blob::Text(text.into());
        let pending = |ms| StreamPart::Pending {
            group: text("g"),
            consumer: text("c"),
            id: StreamId(ms, 0),
            delivered_ms: 1,
            deliveries: 1,
        };
        let record = |parts, continues| ExportedRecord {
            key: text("s"),
            content: ExportedContent::Stream(parts),
            flags: 0,
            expires_at_ms: None,
            continues,
            recache: Default::default(),
        };
        let entry = StreamPart::Entry { id: StreamId(2, 0), fields: vec![text("f"), text("v")] };
        let mut commands = RedisCommands::new(10);
        for record in [record(vec![entry], false), record(vec![pending(1), pending(2)], true)] {
            assert_eq!(commands.add(record.clone()).unwrap(), redis(&record).unwrap());
        }
        assert!(commands.finish().unwrap().is_empty());
        assert_eq!(commands.lost, ["\"s\": 1 pending entry had been trimmed or deleted"]);
    }
}
