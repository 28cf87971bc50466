//! The file of a `SAVE` of Redis or Valkey, key by key: only one of them is in memory. The numbers are those
//! of their `rdb.h`; from type 22 on they mean something else in each.

use std::io;

use bytes::Bytes;

use super::packed::listpack;
use super::read::{content, is_empty};
use super::source::Source;
use super::{BadDump, Read, kind};
use crate::kv::number::parse_exact;
use crate::kv::operation::Content;

const MODULE: u8 = 7;
const VALKEY_EXPIRING_HASH: u8 = 22;
const REDIS_EXPIRING_HASH: u8 = 24;
const REDIS_EXPIRING_LISTPACK: u8 = 25;
const SLOT_INFO: u8 = 244;
const MODULE_AUX: u8 = 247;
const IDLE: u8 = 248;
const FREQUENCY: u8 = 249;
const AUX: u8 = 250;
const SIZES: u8 = 251;
const EXPIRES_MS: u8 = 252;
const EXPIRES_S: u8 = 253;
const DATABASE: u8 = 254;
const END: u8 = 255;

/// Fields of a hash, and when they expire.
pub type FieldExpiries = Vec<(Bytes, u64)>;

/// A key of the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Saved {
    /// The number of `SELECT`.
    pub database: u64,
    /// Any bytes.
    pub key: Bytes,
    /// `None`: of a module's type.
    pub content: Option<Content>,
    /// Milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
    /// Empty for most.
    pub field_expiries: FieldExpiries,
}

/// Whether a file begins as one of these.
pub fn is_one(beginning: &[u8]) -> bool {
    beginning.starts_with(b"REDIS") || beginning.starts_with(b"VALKEY")
}

/// A file that is being read.
pub struct SaveFile<'r> {
    from: Source<'r>,
    is_of_valkey: bool,
    database: u64,
    unknown: Option<u8>,
    /// Libraries of functions so far.
    pub libraries: u64,
}

impl<'r> SaveFile<'r> {
    /// At its beginning.
    pub fn new(from: &'r mut dyn io::Read) -> SaveFile<'r> {
        SaveFile { from: Source::new(from), is_of_valkey: false, database: 0, unknown: None, libraries: 0 }
    }

    /// `None` at the end, if the checksum is right. The error is for people.
    pub fn next_key(&mut self) -> Result<Option<Saved>, String> {
        self.read_key().map_err(|bad| match (&self.from.failure, self.unknown, self.from.at) {
            (Some(error), ..) if error.kind() == io::ErrorKind::UnexpectedEof => "it is cut short".to_owned(),
            (Some(error), ..) => error.to_string(),
            (_, Some(kind), at) => {
                format!("byte {at}: a value of type {kind}, which this release can neither read nor skip")
            }
            _ if bad == BadDump::Footer => "its checksum is wrong".to_owned(),
            (.., at) => format!("it is damaged before byte {at}"),
        })
    }

    fn read_key(&mut self) -> Read<Option<Saved>> {
        if self.from.at == 0 {
            self.is_of_valkey = self.from.array::<9>()?.starts_with(b"VALKEY");
        }
        let mut expires_at_ms = None;
        loop {
            let from = &mut self.from;
            match from.byte()? {
                END => {
                    // With `rdbchecksum no` it is 0.
                    let right = [0, from.crc];
                    return if right.contains(&u64::from_le_bytes(from.array()?)) {
                        Ok(None)
                    } else {
                        Err(BadDump::Footer)
                    };
                }
                DATABASE => self.database = from.number()?,
                EXPIRES_S => expires_at_ms = Some(u64::from(u32::from_le_bytes(from.array()?)) * 1000),
                EXPIRES_MS => expires_at_ms = Some(from.time_ms()?),
                SIZES => from.skip_numbers(2)?,
                AUX => drop((from.text()?, from.text()?)),
                FREQUENCY => drop(from.byte()?),
                IDLE => from.skip_numbers(1)?,
                SLOT_INFO => from.skip_numbers(3)?,
                MODULE_AUX => skip_module(from)?,
                kind::LIBRARY => {
                    from.text()?;
                    self.libraries += 1;
                }
                kind => {
                    let saved = self.read_value(kind, expires_at_ms.take())?;
                    if !saved.content.as_ref().is_some_and(is_empty) {
                        return Ok(Some(saved));
                    }
                }
            }
        }
    }

    fn read_value(&mut self, kind: u8, expires_at_ms: Option<u64>) -> Read<Saved> {
        let is_known = match kind {
            0..=5 | MODULE | 10..=21 => true,
            VALKEY_EXPIRING_HASH => self.is_of_valkey,
            REDIS_EXPIRING_HASH..=kind::STREAM_5 => !self.is_of_valkey,
            _ => false,
        };
        if !is_known {
            self.unknown = Some(kind);
            return Err(BadDump::Content);
        }
        let from = &mut self.from;
        let (key, mut field_expiries) = (from.text()?, Vec::new());
        let content = match kind {
            MODULE => skip_module(from).map(|()| None)?,
            VALKEY_EXPIRING_HASH..=REDIS_EXPIRING_LISTPACK => {
                let fields = expiring_hash(kind, from)?;
                field_expiries.extend(
                    fields
                        .iter()
                        .filter(|(.., at_ms)| *at_ms > 0)
                        .map(|(field, _, at_ms)| (field.clone(), *at_ms as u64)),
                );
                Some(Content::Hash(fields.into_iter().map(|(field, value, _)| (field, value)).collect()))
            }
            _ => Some(content(kind, from)?),
        };
        Ok(Saved { database: self.database, key, content, expires_at_ms, field_expiries })
    }
}

/// Fields, values and times; a time of 0 or less is none.
fn expiring_hash(kind: u8, from: &mut Source<'_>) -> Read<Vec<(Bytes, Bytes, i64)>> {
    if kind == VALKEY_EXPIRING_HASH {
        return (0..from.length()?)
            .map(|_| Ok((from.text()?, from.text()?, from.time_ms()? as i64)))
            .collect();
    }
    let earliest_ms = from.time_ms()?;
    if kind == REDIS_EXPIRING_LISTPACK {
        let field =
            |three: &[Bytes]| Some((three[0].clone(), three.get(1)?.clone(), parse_exact(three.get(2)?)?));
        return listpack(&from.text()?)?.chunks(3).map(field).collect::<Option<_>>().ok_or(BadDump::Content);
    }
    (0..from.length()?)
        .map(|_| {
            let at_ms =
                from.number()?.checked_sub(1).map_or(0, |later_ms| earliest_ms.wrapping_add(later_ms));
            Ok((from.text()?, from.text()?, at_ms as i64))
        })
        .collect()
}

/// The module's number, then values that each say what they are.
fn skip_module(from: &mut Source<'_>) -> Read<()> {
    from.skip_numbers(1)?;
    loop {
        match from.length()? {
            0 => return Ok(()),
            1 | 2 => from.skip_numbers(1)?,
            3 => drop(from.array::<4>()?),
            4 => drop(from.array::<8>()?),
            5 => drop(from.text()?),
            _ => return Err(BadDump::Content),
        }
    }
}
