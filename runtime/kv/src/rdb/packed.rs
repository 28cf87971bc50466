//! Handles the compact encodings of small collections. Redis keeps them in one block of memory and writes
//! that block to RDB unchanged.

use bytes::Bytes;

use super::budget::DecodeBudget;
use super::{BadDump, Read};

fn read_signed(bytes: &Bytes, at: usize, width: usize) -> Read<i64> {
    let bytes = at.checked_add(width).and_then(|end| bytes.get(at..end)).ok_or(BadDump::Content)?;
    let unsigned = bytes.iter().rev().fold(0_u64, |number, byte| number << 8 | u64::from(*byte));
    let unused = 64 - 8 * width as u32;
    Ok((unsigned << unused) as i64 >> unused)
}

fn read_unsigned(bytes: &Bytes, at: usize, width: usize) -> Read<usize> {
    let signed = read_signed(bytes, at, width)? as u64;
    Ok((signed << (64 - 8 * width as u32) >> (64 - 8 * width as u32)) as usize)
}

fn read_text(bytes: &Bytes, at: usize, length: usize) -> Read<Bytes> {
    let end = at.checked_add(length).filter(|end| *end <= bytes.len()).ok_or(BadDump::Content)?;
    Ok(bytes.slice(at..end))
}

/// Decodes an intset: u32 width, u32 count, integers.
pub(crate) fn intset(bytes: &Bytes, allowance: &mut DecodeBudget) -> Read<Vec<Bytes>> {
    let (width, count) = (read_unsigned(bytes, 0, 4)?, read_unsigned(bytes, 4, 4)?);
    let is_right = matches!(width, 2 | 4 | 8) && count.checked_mul(width) == bytes.len().checked_sub(8);
    if !is_right {
        return Err(BadDump::Content);
    }
    allowance.count_items(count)?;
    (0..count).map(|n| Ok(read_signed(bytes, 8 + n * width, width)?.to_string().into())).collect()
}

/// Decodes a listpack: u32 total bytes, u16 count, entries, 0xff. Each entry is followed by its length, for
/// reading backwards.
pub(crate) fn listpack(bytes: &Bytes, allowance: &mut DecodeBudget) -> Read<Vec<Bytes>> {
    if read_unsigned(bytes, 0, 4)? != bytes.len() {
        return Err(BadDump::Content);
    }
    let (mut at, mut all) = (6, Vec::new());
    loop {
        let first = read_unsigned(bytes, at, 1)?;
        if first == 0xff {
            return if at + 1 == bytes.len() { Ok(all) } else { Err(BadDump::Content) };
        }
        let (entry, length) = match first {
            0..=0x7f => (first.to_string().into(), 1),
            0x80..=0xbf => (read_text(bytes, at + 1, first & 0x3f)?, 1 + (first & 0x3f)),
            0xc0..=0xdf => {
                let number = ((first & 0x1f) << 8 | read_unsigned(bytes, at + 1, 1)?) as i64;
                let number = if number >= 1 << 12 { number - (1 << 13) } else { number };
                (number.to_string().into(), 2)
            }
            0xe0..=0xef => {
                let length = (first & 0x0f) << 8 | read_unsigned(bytes, at + 1, 1)?;
                (read_text(bytes, at + 2, length)?, 2 + length)
            }
            0xf0 => {
                let length = read_unsigned(bytes, at + 1, 4)?;
                (read_text(bytes, at + 5, length)?, 5 + length)
            }
            0xf1..=0xf4 => {
                let width = [2, 3, 4, 8][first - 0xf1];
                (read_signed(bytes, at + 1, width)?.to_string().into(), 1 + width)
            }
            _ => return Err(BadDump::Content),
        };
        allowance.count_items(1)?;
        all.push(entry);
        at += length;
        // For the greatest length of each width, Redis 7.0 writes one extra zero byte.
        at += trailing_length_bytes(length) + usize::from(bytes.get(at) == Some(&0));
    }
}

/// Encodes a listpack. Texts that are canonical integers are written as integers.
pub(crate) fn to_listpack(all: &[Bytes]) -> Vec<u8> {
    let mut body = Vec::new();
    for text in all {
        let before = body.len();
        match crate::number::parse_exact(text) {
            Some(small @ 0..=127) => body.push(small as u8),
            Some(number) => body.extend([0xf4].into_iter().chain(number.to_le_bytes())),
            None => body.extend([&[0xf0][..], &(text.len() as u32).to_le_bytes(), text].concat()),
        }
        let length = body.len() - before;
        let width = trailing_length_bytes(length + usize::from(length > 127));
        body.extend(
            (0..width)
                .rev()
                .map(|place| (length >> (7 * place)) as u8 & 127 | u8::from(place + 1 < width) << 7),
        );
    }
    let count = u16::try_from(all.len()).unwrap_or(u16::MAX);
    [&(body.len() as u32 + 7).to_le_bytes()[..], &count.to_le_bytes(), &body, &[0xff]].concat()
}

/// Returns the size of the length that follows a listpack entry, which has seven bits in each byte.
fn trailing_length_bytes(length: usize) -> usize {
    match length {
        0..=127 => 1,
        128..=16_383 => 2,
        16_384..=2_097_151 => 3,
        2_097_152..=268_435_455 => 4,
        _ => 5,
    }
}

/// Decodes a ziplist: u32 total bytes, u32 offset of the last entry, u16 count, entries, 0xff. Each entry
/// begins with the length of the previous entry.
pub(crate) fn ziplist(bytes: &Bytes, allowance: &mut DecodeBudget) -> Read<Vec<Bytes>> {
    if read_unsigned(bytes, 0, 4)? != bytes.len() {
        return Err(BadDump::Content);
    }
    let (mut at, mut all) = (10, Vec::new());
    loop {
        let before = read_unsigned(bytes, at, 1)?;
        if before == 0xff {
            return if at + 1 == bytes.len() { Ok(all) } else { Err(BadDump::Content) };
        }
        at += if before == 0xfe { 5 } else { 1 };
        let first = read_unsigned(bytes, at, 1)?;
        let big_endian = |from: usize, width: usize| {
            (0..width).try_fold(0, |sum, n| Ok(sum << 8 | read_unsigned(bytes, from + n, 1)?))
        };
        let (entry, length) = match first {
            0..=0x3f => (read_text(bytes, at + 1, first)?, 1 + first),
            0x40..=0x7f => {
                let length = big_endian(at, 2)? & 0x3fff;
                (read_text(bytes, at + 2, length)?, 2 + length)
            }
            0x80 => {
                let length = big_endian(at + 1, 4)?;
                (read_text(bytes, at + 5, length)?, 5 + length)
            }
            0xc0 | 0xd0 | 0xe0 | 0xf0 | 0xfe => {
                let width = match first {
                    0xc0 => 2,
                    0xd0 => 4,
                    0xe0 => 8,
                    0xf0 => 3,
                    _ => 1,
                };
                (read_signed(bytes, at + 1, width)?.to_string().into(), 1 + width)
            }
            0xf1..=0xfd => ((first - 0xf1).to_string().into(), 1),
            _ => return Err(BadDump::Content),
        };
        allowance.count_items(1)?;
        all.push(entry);
        at += length;
    }
}

/// Decodes a zipmap: u8 count, fields with their values, 0xff. A value's length is followed by the number of
/// unused bytes after the value.
pub(crate) fn zipmap(bytes: &Bytes, allowance: &mut DecodeBudget) -> Read<Vec<(Bytes, Bytes)>> {
    // Returns a length and the position after it.
    let length = |at: usize| match read_unsigned(bytes, at, 1)? {
        0xff => Err(BadDump::Content),
        0xfe => Ok((read_unsigned(bytes, at + 1, 4)?, at + 5)),
        short => Ok((short, at + 1)),
    };
    let (mut at, mut all) = (1, Vec::new());
    while read_unsigned(bytes, at, 1)? != 0xff {
        let (field_bytes, field_at) = length(at)?;
        let field = read_text(bytes, field_at, field_bytes)?;
        let (value_bytes, unused_at) = length(field_at + field_bytes)?;
        allowance.count_items(2)?;
        all.push((field, read_text(bytes, unused_at + 1, value_bytes)?));
        at = unused_at + 1 + value_bytes + read_unsigned(bytes, unused_at, 1)?;
    }
    if at + 1 == bytes.len() { Ok(all) } else { Err(BadDump::Content) }
}
