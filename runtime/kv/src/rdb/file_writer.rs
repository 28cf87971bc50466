//! Writes an RDB file that Redis or Valkey loads, one key at a time.

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};

use super::file::{DATABASE, END, EXPIRES_MS, REDIS_EXPIRING_HASH, SavedKey, VALKEY_EXPIRING_HASH};
use super::write::{encode, put_content, put_length, put_text, with_footer};
use super::{crc64, kind};
use crate::model::ValuePart;
use crate::operation::Content;

/// The servers that must be able to load a file. Redis and Valkey store expiring hash fields differently, and
/// neither reads the other's form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// Redis 7.0 or later, and every Valkey. Hash fields lose their expiry.
    Both,
    /// Redis 7.4 or later.
    Redis,
    /// Valkey 9 or later.
    Valkey,
}

/// Encodes a file.
pub struct FileWriter {
    audience: Audience,
    /// The checksum of the bytes that were taken.
    crc: u64,
    /// The database of the last key.
    database: u64,
    out: BytesMut,
}

impl FileWriter {
    /// Starts a file.
    pub fn new(audience: Audience) -> FileWriter {
        let mut out = BytesMut::from(match audience {
            Audience::Both => "REDIS0010",
            Audience::Redis => "REDIS0012",
            Audience::Valkey => "VALKEY080",
        });
        out.put_slice(&[DATABASE, 0]);
        FileWriter { audience, crc: 0, database: 0, out }
    }

    /// Adds a library of functions.
    pub fn add_library(&mut self, source: &str) {
        self.out.put_u8(kind::LIBRARY);
        put_text(source.as_bytes(), &mut self.out);
    }

    /// Adds a key, unless it has no value.
    pub fn add_key(&mut self, saved: &SavedKey) {
        let mut value = BytesMut::new();
        match &saved.content {
            Some(Content::Hash(pairs))
                if !saved.field_expiries.is_empty() && self.audience != Audience::Both =>
            {
                put_expiring_hash(self.audience, pairs, &saved.field_expiries, &mut value);
            }
            Some(content) => put_content(content, &mut value),
            None => return,
        }
        if std::mem::replace(&mut self.database, saved.database) != saved.database {
            self.out.put_u8(DATABASE);
            put_length(saved.database as usize, &mut self.out);
        }
        if let Some(at_ms) = saved.expires_at_ms {
            self.out.put_u8(EXPIRES_MS);
            self.out.put_u64_le(at_ms.min(i64::MAX as u64));
        }
        // The name stands between the type code and the value.
        self.out.put_u8(value[0]);
        put_text(&saved.key, &mut self.out);
        self.out.put_slice(&value[1..]);
    }

    /// Returns the bytes that were added since the last call.
    pub fn take(&mut self) -> Bytes {
        self.crc = crc64(self.crc, &self.out);
        self.out.split().freeze()
    }

    /// Ends the file, and returns its remaining bytes.
    pub fn finish(mut self) -> Bytes {
        self.out.put_u8(END);
        let crc = crc64(self.crc, &self.out);
        self.out.put_u64_le(crc);
        self.out.freeze()
    }
}

/// Encodes a `DUMP` payload. Only a hash with expiring fields needs Redis 7.4 to be restored.
pub fn encode_dump(part: &ValuePart) -> Bytes {
    /// The RDB version of Redis 7.4.
    const VERSION: u16 = 12;
    match &part.content {
        Content::Hash(pairs) if !part.field_expiries.is_empty() => {
            let mut out = BytesMut::new();
            put_expiring_hash(Audience::Redis, pairs, &part.field_expiries, &mut out);
            with_footer(out, VERSION)
        }
        content => encode(content),
    }
}

fn put_expiring_hash(
    audience: Audience,
    pairs: &[(Bytes, Bytes)],
    expiries: &[(Bytes, u64)],
    out: &mut BytesMut,
) {
    let times: BTreeMap<&Bytes, u64> = expiries.iter().map(|(field, at_ms)| (field, *at_ms)).collect();
    let earliest_ms = times.values().copied().min().unwrap_or(0);
    let is_for_redis = audience == Audience::Redis;
    out.put_u8(if is_for_redis { REDIS_EXPIRING_HASH } else { VALKEY_EXPIRING_HASH });
    if is_for_redis {
        out.put_u64_le(earliest_ms);
    }
    put_length(pairs.len(), out);
    for (field, value) in pairs {
        let at_ms = times.get(field).copied();
        if is_for_redis {
            put_length(at_ms.map_or(0, |at_ms| (at_ms - earliest_ms + 1) as usize), out);
        }
        put_text(field, out);
        put_text(value, out);
        if !is_for_redis {
            out.put_i64_le(at_ms.map_or(-1, |at_ms| at_ms as i64));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::file::SaveFile;
    use super::*;

    #[test]
    fn an_rdb_file_round_trips_but_loses_field_expiries_if_written_for_both_redis_and_valkey() {
        let pairs = ["a", "b", "c"].map(|field| (Bytes::from(field), Bytes::from("v"))).into();
        let saved = SavedKey {
            database: 3,
            key: "key".into(),
            content: Some(Content::Hash(pairs)),
            expires_at_ms: Some(9000),
            field_expiries: vec![("a".into(), 7000), ("c".into(), 5000)],
        };
        for audience in [Audience::Both, Audience::Redis, Audience::Valkey] {
            let mut writer = FileWriter::new(audience);
            writer.add_library("#!lua name=one");
            let start = writer.take();
            writer.add_key(&saved);
            let bytes = [start, writer.finish()].concat();
            let mut bytes = &bytes[..];
            let mut file = SaveFile::new(&mut bytes);
            let mut want = saved.clone();
            want.field_expiries.retain(|_| audience != Audience::Both);
            assert_eq!((file.next_key(), file.next_key(), file.libraries), (Ok(Some(want)), Ok(None), 1));
        }
    }
}
