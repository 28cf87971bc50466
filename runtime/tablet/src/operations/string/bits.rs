//! Implements the bit commands on strings. As in Redis, bit 0 is the most significant bit of the first byte.

use std::ops::Range;

use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::operation::{BitOperator, Span};

/// A search for a bit loads this many bytes first.
const FIRST_STEP_BYTES: usize = 1024;

pub(crate) fn get(text: &[u8], offset: u64) -> bool {
    let byte = usize::try_from(offset / 8).ok().and_then(|at| text.get(at));
    byte.is_some_and(|byte| byte & mask(offset) != 0)
}

/// Sets a bit within the text, and returns its previous value.
pub(crate) fn set(text: &mut [u8], offset: u64, bit: bool) -> bool {
    let byte = &mut text[(offset / 8) as usize];
    let before = *byte & mask(offset) != 0;
    *byte = if bit { *byte | mask(offset) } else { *byte & !mask(offset) };
    before
}

/// Returns the range of the byte that holds a bit.
pub(crate) fn byte_of(offset: u64) -> Range<usize> {
    let at = (offset / 8) as usize;
    at..at + 1
}

fn mask(offset: u64) -> u8 {
    0x80 >> (offset % 8)
}

/// Counts the ones in a string of this length. `load` returns a range of its bytes.
pub(crate) fn count<E>(
    length: usize,
    span: Option<Span>,
    in_bits: bool,
    load: impl Fn(Range<usize>) -> Result<Bytes, E>,
) -> Result<Value, E> {
    let unit = if in_bits { 1 } else { 8 };
    let span = span.unwrap_or(Span { start: 0, end: -1 });
    let Some(range) = span.of(length * 8 / unit) else { return Ok(Value::Integer(0)) };
    let (start, end) = (range.start * unit, range.end * unit);
    let text = load(start / 8..end.div_ceil(8))?;
    let ones: usize = text.iter().map(|byte| byte.count_ones() as usize).sum();
    let outside = (0..start % 8).chain(end - start / 8 * 8..text.len() * 8);
    Ok(Value::count(ones - outside.filter(|at| get(&text, *at as u64)).count()))
}

/// Returns the offset of the first bit that equals `bit` in a string of this length, or -1. Without an `end`,
/// the string counts as padded with zeros. `load` returns a range of its bytes. The ranges double in size, so
/// an early match loads little.
pub(crate) fn position<E>(
    length: usize,
    bit: bool,
    start: Option<i64>,
    end: Option<i64>,
    in_bits: bool,
    load: impl Fn(Range<usize>) -> Result<Bytes, E>,
) -> Result<Value, E> {
    let unit = if in_bits { 1 } else { 8 };
    let span = Span { start: start.unwrap_or(0), end: end.unwrap_or(-1) };
    let Some(range) = span_of_position(span, length * 8 / unit) else { return Ok(Value::Integer(-1)) };
    let bits = range.start * unit..range.end * unit;
    let without_match = if bit { 0 } else { u8::MAX };
    let (mut from, mut step) = (bits.start / 8, FIRST_STEP_BYTES);
    while from * 8 < bits.end {
        let text = load(from..bits.end.div_ceil(8).min(from + step))?;
        let candidates = text.iter().enumerate().filter(|(_, byte)| **byte != without_match);
        let mut offsets = candidates.flat_map(|(at, _)| at * 8..at * 8 + 8);
        if let Some(at) = offsets.find(|at| bits.contains(&(from * 8 + at)) && get(&text, *at as u64) == bit)
        {
            return Ok(Value::count(from * 8 + at));
        }
        (from, step) = (from + step, step * 2);
    }
    Ok(if !bit && end.is_none() { Value::count(bits.end) } else { Value::Integer(-1) })
}

/// Resolves the range of `BITPOS`. Unlike `Span::of`, it clamps negative indexes to 0 before it compares
/// them.
fn span_of_position(span: Span, length: usize) -> Option<Range<usize>> {
    let length = i64::try_from(length).ok()?;
    let from_end = |at: i64| if at < 0 { at.saturating_add(length).max(0) } else { at };
    let (start, end) = (from_end(span.start), from_end(span.end).min(length - 1));
    (start <= end).then(|| start as usize..end as usize + 1)
}

/// Combines strings for `BITOP`. Shorter strings are padded with zeros.
pub(crate) fn operate(operator: BitOperator, texts: &[Bytes]) -> Vec<u8> {
    let length = texts.iter().map(Bytes::len).max().unwrap_or(0);
    let byte = |text: &Bytes, at: usize| text.get(at).copied().unwrap_or(0);
    let combine = |at: usize| {
        let mut bytes = texts.iter().map(|text| byte(text, at));
        let first = bytes.next().unwrap_or(0);
        match operator {
            BitOperator::Not => !first,
            BitOperator::And => bytes.fold(first, |all, byte| all & byte),
            BitOperator::Or => bytes.fold(first, |all, byte| all | byte),
            BitOperator::Xor => bytes.fold(first, |all, byte| all ^ byte),
        }
    };
    (0..length).map(combine).collect()
}
