//! Reads the primitives of the RDB format: lengths, strings and numbers.

use std::io::{self, Read as _};

use bytes::Bytes;

use super::budget::DecodeBudget;
use super::{BadDump, Read, crc64};
use crate::Score;
use crate::decimal::parse_float;

/// The maximum factor by which a compressed text may expand.
const EXPANSION_MAX: usize = 512;

/// The most memory that is reserved on the strength of a declared length. The buffer grows further only as
/// bytes arrive.
const RESERVE_MAX_BYTES: usize = 64 * 1024;

/// A reader of RDB primitives that tracks its offset and checksum.
pub(crate) struct Source<'r> {
    from: &'r mut dyn io::Read,
    /// The number of bytes read so far.
    pub at: u64,
    /// The checksum of the bytes read so far.
    pub crc: u64,
    /// The I/O error that stopped reading, if any.
    pub failure: Option<io::Error>,
    pub allowance: DecodeBudget,
}

/// A length, or the code of a special string encoding (integer or compressed).
enum Length {
    Plain(u64),
    Special(u8),
}

impl<'r> Source<'r> {
    pub(crate) fn new(from: &'r mut dyn io::Read) -> Source<'r> {
        Source { from, at: 0, crc: 0, failure: None, allowance: DecodeBudget::UNLIMITED }
    }

    /// Returns the bytes that have not been read yet.
    pub(crate) fn rest(&mut self) -> &mut dyn io::Read {
        self.from
    }

    fn record_read(&mut self, read: io::Result<()>, bytes: &[u8]) -> Read<()> {
        (self.at, self.crc, self.failure) =
            (self.at + bytes.len() as u64, crc64(self.crc, bytes), read.err());
        if self.failure.is_some() { Err(BadDump::Content) } else { Ok(()) }
    }

    fn take(&mut self, count: usize) -> Read<Bytes> {
        let mut bytes = Vec::with_capacity(count.min(RESERVE_MAX_BYTES));
        let read = (&mut *self.from).take(count as u64).read_to_end(&mut bytes);
        self.record_read(
            read.and_then(
                |received| if received == count { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) },
            ),
            &bytes,
        )?;
        Ok(bytes.into())
    }

    pub(crate) fn byte(&mut self) -> Read<u8> {
        self.array().map(|[byte]| byte)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Read<[u8; N]> {
        let mut bytes = [0; N];
        let read = self.from.read_exact(&mut bytes);
        self.record_read(read, &bytes).map(|()| bytes)
    }

    pub(crate) fn time_ms(&mut self) -> Read<u64> {
        self.array().map(u64::from_le_bytes)
    }

    /// Reads a number that is encoded like a length.
    pub(crate) fn number(&mut self) -> Read<u64> {
        self.length().map(|number| number as u64)
    }

    pub(crate) fn skip_numbers(&mut self, count: usize) -> Read<()> {
        (0..count).try_for_each(|_| self.length().map(drop))
    }

    fn any_length(&mut self) -> Read<Length> {
        let first = self.byte()?;
        Ok(match first >> 6 {
            0 => Length::Plain(u64::from(first)),
            1 => Length::Plain(u64::from(u16::from_be_bytes([first & 0x3f, self.byte()?]))),
            3 => Length::Special(first & 0x3f),
            _ if first == 0x80 => Length::Plain(u64::from(u32::from_be_bytes(self.array()?))),
            _ if first == 0x81 => Length::Plain(u64::from_be_bytes(self.array()?)),
            _ => return Err(BadDump::Content),
        })
    }

    pub(crate) fn length(&mut self) -> Read<usize> {
        match self.any_length()? {
            Length::Plain(length) => usize::try_from(length).map_err(|_| BadDump::Content),
            Length::Special(_) => Err(BadDump::Content),
        }
    }

    pub(crate) fn text(&mut self) -> Read<Bytes> {
        self.allowance.count_items(1)?;
        let number = match self.any_length()? {
            Length::Plain(length) => {
                return self.take(usize::try_from(length).map_err(|_| BadDump::Content)?);
            }
            Length::Special(0) => i64::from(i8::from_le_bytes(self.array()?)),
            Length::Special(1) => i64::from(i16::from_le_bytes(self.array()?)),
            Length::Special(2) => i64::from(i32::from_le_bytes(self.array()?)),
            Length::Special(3) => {
                let (packed, length) = (self.length()?, self.length()?);
                let packed = self.take(packed)?;
                return if length <= packed.len().saturating_mul(EXPANSION_MAX) {
                    self.allowance.count_expanded(length)?;
                    decompress(&packed, length)
                } else {
                    Err(BadDump::Content)
                };
            }
            Length::Special(_) => return Err(BadDump::Content),
        };
        Ok(number.to_string().into())
    }

    /// Reads a text that holds a packed collection, and returns its elements.
    pub(crate) fn read_packed<T>(&mut self, unpack: fn(&Bytes, &mut DecodeBudget) -> Read<T>) -> Read<T> {
        unpack(&self.text()?, &mut self.allowance)
    }

    /// Reads a count, followed by that many groups of `width` texts.
    pub(crate) fn texts(&mut self, width: usize) -> Read<Vec<Bytes>> {
        let count = self.length()?.checked_mul(width).ok_or(BadDump::Content)?;
        // The count is untrusted, so the vector grows only as texts are read. Each text consumes at least one
        // byte.
        (0..count).map(|_| self.text()).collect()
    }

    pub(crate) fn score(&mut self, is_binary: bool) -> Read<Score> {
        let score = if is_binary {
            f64::from_le_bytes(self.array()?)
        } else {
            match self.byte()? {
                253 => f64::NAN,
                254 => f64::INFINITY,
                255 => f64::NEG_INFINITY,
                length => parse_float(&self.take(usize::from(length))?).ok_or(BadDump::Content)?,
            }
        };
        if score.is_nan() { Err(BadDump::Content) } else { Ok(Score(score)) }
    }
}

/// Decompresses LZF, which consists of literal runs and back-references.
fn decompress(packed: &[u8], length: usize) -> Read<Bytes> {
    let mut out: Vec<u8> = Vec::new();
    let mut at = 0;
    let byte = |at: &mut usize| {
        *at += 1;
        packed.get(*at - 1).copied().map(usize::from).ok_or(BadDump::Content)
    };
    while at < packed.len() && out.len() <= length {
        let control = byte(&mut at)?;
        if control < 0x20 {
            let text = packed.get(at..at + control + 1).ok_or(BadDump::Content)?;
            out.extend_from_slice(text);
            at += control + 1;
            continue;
        }
        let mut count = control >> 5;
        if count == 7 {
            count += byte(&mut at)?;
        }
        let distance = ((control & 0x1f) << 8) + byte(&mut at)? + 1;
        let begin = out.len().checked_sub(distance).ok_or(BadDump::Content)?;
        // Copy byte by byte, because a back-reference may overlap its own output.
        (begin..begin + count + 2).for_each(|at| out.push(out[at]));
    }
    if out.len() == length && at == packed.len() { Ok(out.into()) } else { Err(BadDump::Content) }
}
