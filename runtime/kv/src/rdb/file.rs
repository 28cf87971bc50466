//! Reads an RDB file of Redis or Valkey, with only one key in memory at a time. The type codes come from
//! their `rdb.h`. From type 22 on, the two servers use the codes differently.

use std::io;

use bytes::Bytes;

use super::packed::listpack;
use super::read::{body_of, content, decode_bounded, is_empty, read_bounded};
use super::source::Source;
use super::templates::{self, Templates};
use super::{BadDump, FOOTER_BYTES, Read, kind};
pub use crate::model::FieldExpiries;
use crate::model::ValuePart;
use crate::number::parse_exact;
use crate::operation::Content;

const MODULE: u8 = 7;
pub(super) const VALKEY_EXPIRING_HASH: u8 = 22;
pub(super) const REDIS_EXPIRING_HASH: u8 = 24;
const REDIS_EXPIRING_LISTPACK: u8 = 25;
const REDIS_ARRAY: u8 = 28;
const SLOT_INFO: u8 = 244;
const MODULE_AUX: u8 = 247;
const IDLE: u8 = 248;
const FREQUENCY: u8 = 249;
const AUX: u8 = 250;
const SIZES: u8 = 251;
pub(super) const EXPIRES_MS: u8 = 252;
const EXPIRES_S: u8 = 253;
pub(super) const DATABASE: u8 = 254;
pub(super) const END: u8 = 255;

/// Files of earlier versions end without a checksum.
const VERSION_WITH_CHECKSUM: u64 = 5;
/// Valkey numbers its own formats from this version on.
const VERSION_OF_VALKEY: u16 = 80;

/// One key of an RDB file, with its value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedKey {
    /// The database number, as in `SELECT`.
    pub database: u64,
    /// The name of the key.
    pub key: Bytes,
    /// The value. It is `None` for a type that dkc does not support, which is a module type or an array of
    /// Redis 8.8.
    pub content: Option<Content>,
    /// The expiry in milliseconds since the Unix epoch.
    pub expires_at_ms: Option<u64>,
    /// The expiries of individual fields. It is empty unless the value is a hash with expiring fields.
    pub field_expiries: FieldExpiries,
}

/// Returns whether a file with these first bytes is an RDB file.
pub fn is_one(beginning: &[u8]) -> bool {
    beginning.starts_with(b"REDIS") || beginning.starts_with(b"VALKEY")
}

/// The purpose for which the server wrote an RDB file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// A complete snapshot.
    Snapshot,
    /// The beginning of an append-only file of Redis 6 or earlier. Commands may follow in the same file.
    Preamble,
    /// The base file of an append-only directory. The later commands are in other files.
    Base,
}

/// A streaming reader of an RDB file.
pub struct SaveFile<'r> {
    from: Source<'r>,
    is_of_valkey: bool,
    version: u64,
    purpose: Purpose,
    database: u64,
    stream_database: u64,
    unknown: Option<u8>,
    /// The number of function libraries that were read so far.
    pub libraries: u64,
    library_sources: Vec<Bytes>,
    templates: Templates,
}

impl<'r> SaveFile<'r> {
    /// Creates a reader. `from` must be at the start of the file.
    pub fn new(from: &'r mut dyn io::Read) -> SaveFile<'r> {
        SaveFile {
            from: Source::new(from),
            is_of_valkey: false,
            version: 0,
            purpose: Purpose::Snapshot,
            database: 0,
            stream_database: 0,
            unknown: None,
            libraries: 0,
            library_sources: Vec::new(),
            templates: Templates::default(),
        }
    }

    /// Returns the purpose of the file. It is valid after the first call of [`SaveFile::next_key`].
    pub fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// Returns the database that the replication stream after this snapshot has selected. A replica passes on
    /// its primary's stream, so it cannot begin with a `SELECT` of its own.
    pub fn stream_database(&self) -> u64 {
        self.stream_database
    }

    /// Returns the source code of the function libraries that were read since the last call.
    pub fn take_libraries(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.library_sources)
    }

    /// Returns the number of bytes read so far, and the unread bytes. After the last key these are the
    /// commands of an append-only file, so a caller must not ignore them.
    pub fn rest(&mut self) -> (u64, &mut dyn io::Read) {
        (self.from.at, self.from.rest())
    }

    /// Reads the next key. Returns `None` at the end of the file if the checksum is correct. The error is a
    /// message for the operator.
    pub fn next_key(&mut self) -> Result<Option<SavedKey>, String> {
        self.read_key().map_err(|bad| match (&self.from.failure, self.unknown, self.from.at) {
            (Some(error), ..) if error.kind() == io::ErrorKind::UnexpectedEof => "it is cut short".to_owned(),
            (Some(error), ..) => error.to_string(),
            (_, Some(kind), at) => {
                format!(
                    "byte {at}: this release can neither read nor skip type {kind} of RDB version {}",
                    self.version
                )
            }
            _ if bad == BadDump::Footer => "its checksum is wrong".to_owned(),
            (.., at) => format!("it is damaged before byte {at}"),
        })
    }

    fn read_header(&mut self) -> Read<()> {
        let header = self.from.array::<9>()?;
        self.is_of_valkey = header.starts_with(b"VALKEY");
        let digits = header.strip_prefix(b"REDIS").or(header.strip_prefix(b"VALKEY"));
        let version = digits.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
        self.version = version.ok_or(BadDump::Content)?;
        Ok(())
    }

    fn read_key(&mut self) -> Read<Option<SavedKey>> {
        if self.from.at == 0 {
            self.read_header()?;
        }
        let mut expires_at_ms = None;
        loop {
            let from = &mut self.from;
            match from.byte()? {
                END if self.version < VERSION_WITH_CHECKSUM => return Ok(None),
                END => {
                    // With `rdbchecksum no`, the stored checksum is 0.
                    let right = [0, from.crc];
                    return if right.contains(&u64::from_le_bytes(from.array()?)) {
                        Ok(None)
                    } else {
                        Err(BadDump::Footer)
                    };
                }
                DATABASE => self.database = from.number()?,
                EXPIRES_S => {
                    expires_at_ms = Some((u64::from(u32::from_le_bytes(from.array()?)) * 1000).max(1))
                }
                // The time is signed, and a stored time of 0 would mean that the key never expires.
                EXPIRES_MS => expires_at_ms = Some((from.time_ms()? as i64).max(1) as u64),
                SIZES => from.skip_numbers(2)?,
                AUX => match (&from.text()?[..], &from.text()?[..]) {
                    (b"aof-preamble", b"1") => self.purpose = Purpose::Preamble,
                    (b"aof-base", b"1") => self.purpose = Purpose::Base,
                    (b"repl-stream-db", number) => {
                        self.stream_database = parse_exact(number).map_or(0, |number| number.max(0) as u64)
                    }
                    _ => {}
                },
                FREQUENCY => drop(from.byte()?),
                IDLE => from.skip_numbers(1)?,
                SLOT_INFO => from.skip_numbers(3)?,
                MODULE_AUX => skip_module(from)?,
                templates::OPCODE if !self.is_of_valkey => self.templates.read_definition(from)?,
                kind::LIBRARY => {
                    self.library_sources.push(from.text()?);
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

    fn read_value(&mut self, kind: u8, expires_at_ms: Option<u64>) -> Read<SavedKey> {
        if !is_known(kind, self.is_of_valkey) {
            self.unknown = Some(kind);
            return Err(BadDump::Content);
        }
        let key = self.from.text()?;
        let (content, field_expiries) = value(kind, &mut self.from, &self.templates)?;
        Ok(SavedKey { database: self.database, key, content, expires_at_ms, field_expiries })
    }
}

/// Decodes a `DUMP` payload of any Redis or Valkey release, including the expiries of hash fields. The value
/// is `None` for a type that dkc does not support.
pub fn decode_dump(payload: &[u8]) -> Result<(Option<Content>, FieldExpiries), BadDump> {
    let mut body = body_of(payload, u16::MAX)?;
    let mut from = Source::new(&mut body);
    let kind = from.byte()?;
    if is_known(kind, is_dump_of_valkey(payload)) {
        value(kind, &mut from, &Templates::default())
    } else {
        Ok((None, Vec::new()))
    }
}

/// Like [`decode_bounded`], but also accepts a hash with expiring fields or a template.
pub fn decode_dump_bounded(payload: &Bytes) -> Result<Option<ValuePart>, BadDump> {
    if !matches!(
        payload.first().copied(),
        Some(
            VALKEY_EXPIRING_HASH..=REDIS_EXPIRING_LISTPACK | templates::LISTPACK..=templates::ARRAY_REFERENCE,
        )
    ) {
        return Ok(decode_bounded(payload)?.map(ValuePart::from));
    }
    read_bounded(payload, |from| {
        let kind = from.byte()?;
        if is_known(kind, is_dump_of_valkey(payload))
            && let (Some(content), field_expiries) = value(kind, from, &Templates::default())?
            && !is_empty(&content)
            && from.byte().is_err()
        {
            return Ok(ValuePart { content, field_expiries });
        }
        Err(BadDump::Content)
    })
}

fn is_dump_of_valkey(payload: &[u8]) -> bool {
    let footer = payload.last_chunk::<FOOTER_BYTES>();
    footer.is_some_and(|footer| u16::from_le_bytes([footer[0], footer[1]]) >= VERSION_OF_VALKEY)
}

fn is_known(kind: u8, is_of_valkey: bool) -> bool {
    match kind {
        0..=5 | MODULE | 9..=21 => true,
        VALKEY_EXPIRING_HASH => is_of_valkey,
        REDIS_EXPIRING_HASH..=templates::ARRAY_REFERENCE => !is_of_valkey,
        _ => false,
    }
}

fn value(kind: u8, from: &mut Source<'_>, templates: &Templates) -> Read<(Option<Content>, FieldExpiries)> {
    let mut field_expiries = Vec::new();
    let content = match kind {
        MODULE => skip_module(from).map(|()| None)?,
        REDIS_ARRAY => skip_array(from).map(|()| None)?,
        templates::LISTPACK..=templates::ARRAY_REFERENCE => Some(templates.read_hash(kind, from)?),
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
    Ok((content, field_expiries))
}

/// Reads the fields of a hash with their values and expiries. An expiry of 0 or less means none.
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
        return from
            .read_packed(listpack)?
            .chunks(3)
            .map(field)
            .collect::<Option<_>>()
            .ok_or(BadDump::Content);
    }
    (0..from.length()?)
        .map(|_| {
            let at_ms =
                from.number()?.checked_sub(1).map_or(0, |later_ms| earliest_ms.wrapping_add(later_ms));
            Ok((from.text()?, from.text()?, at_ms as i64))
        })
        .collect()
}

/// Skips the data of a module, which is the module's id followed by tagged values.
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

/// Skips an array. It has a count, an optional insert position, and then the index, type and value of each
/// element.
fn skip_array(from: &mut Source<'_>) -> Read<()> {
    let count = from.length()?;
    if from.length()? != 0 {
        from.skip_numbers(1)?;
    }
    for _ in 0..count {
        from.skip_numbers(1)?;
        match from.length()? {
            0 | 3 => drop(from.text()?),
            1 | 2 => drop(from.array::<8>()?),
            _ => return Err(BadDump::Content),
        }
    }
    Ok(())
}
