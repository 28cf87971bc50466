//! Defines and parses the bitmap commands.

use bytes::Bytes;
use dkc_kv::number::parse_exact;
use dkc_kv::operation::{BitField, BitFieldAct, BitOperator, Overflow, StringAct};

use super::args::Words;
use super::row::*;
use super::{NOT_AN_INTEGER, Parse, Refused, SYNTAX, on};

#[rustfmt::skip]
pub const ROWS: &[CommandInfo] = &group("bitmap", [
    row("bitcount", -2, Reads, Linear, Basic, one(READ), BITMAP | SLOW,
        |words| on(words.next()?, bit_count(words)?)),
    row("bitfield", -2, Grows, PerItem, Basic, one(READ_UPDATE), BITMAP | SLOW,
        |words| on(words.next()?, bit_fields(words, false)?)),
    row("bitfield_ro", -2, Reads, PerItem, Basic, one(READ), BITMAP | FAST,
        |words| on(words.next()?, bit_fields(words, true)?)),
    row("bitop", -4, Grows, Linear, Basic, at((2, -1, 1), REPLACE, READ), BITMAP | SLOW, bit_operation),
    row("bitpos", -3, Reads, Linear, Basic, one(READ), BITMAP | SLOW,
        |words| on(words.next()?, bit_position(words)?)),
    row("getbit", 3, Reads, Constant, Basic, one(READ), BITMAP | FAST,
        |words| on(words.next()?, StringAct::GetBit { offset: bit_offset(words)? })),
    row("setbit", 4, Grows, Constant, Basic, one(READ_UPDATE), BITMAP | SLOW, set_bit),
]);

/// The largest bit offset, as in Redis.
const BIT_OFFSET_MAX: i64 = (1 << 32) - 1;

fn set_bit(words: &mut Words<'_>) -> Parse {
    let (key, offset) = (words.next()?, bit_offset(words)?);
    on(
        key,
        StringAct::SetBit { offset, bit: bit(&words.next()?, "ERR bit is not an integer or out of range")? },
    )
}

fn bit_offset(words: &mut Words<'_>) -> Result<u64, Refused> {
    let offset = parse_exact(&words.next()?).filter(|offset| (0..=BIT_OFFSET_MAX).contains(offset));
    offset.map(|offset| offset as u64).ok_or("ERR bit offset is not an integer or out of range".into())
}

fn bit_fields(words: &mut Words<'_>, is_read_only: bool) -> Result<StringAct, Refused> {
    let (mut acts, mut overflow) = (Vec::new(), Overflow::Wrap);
    while words.left() > 0 {
        if words.left() > 2 && words.takes("get") {
            acts.push(BitFieldAct::Get(bit_field(words)?));
        } else if words.left() > 1 && words.takes("overflow") {
            overflow = overflow_of(words)?;
        } else {
            let has_room = words.left() > 3;
            let is_set = has_room && words.takes("set");
            let is_known = is_set || has_room && words.takes("incrby");
            if !is_known {
                return Err(SYNTAX);
            }
            let (field, number) = (bit_field(words)?, words.integer()?);
            acts.push(if is_set {
                BitFieldAct::Set(field, number, overflow)
            } else {
                BitFieldAct::Increment(field, number, overflow)
            });
        }
    }
    if is_read_only && acts.iter().any(|act| act.field().0) {
        return Err("ERR BITFIELD_RO only supports the GET subcommand".into());
    }
    Ok(StringAct::BitFields { acts })
}

fn overflow_of(words: &mut Words<'_>) -> Result<Overflow, Refused> {
    let all = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
    let found = all.into_iter().find(|(word, _)| words.takes(word)).map(|(_, overflow)| overflow);
    found.ok_or("ERR Invalid OVERFLOW type specified".into())
}

/// Parses a type such as `u8` and an offset. The offset is in bits, or in multiples of the type's width if it
/// starts with `#`.
fn bit_field(words: &mut Words<'_>) -> Result<BitField, Refused> {
    let (kind, place) = (words.next()?, words.next()?);
    let is_signed = kind.first() == Some(&b'i');
    let is_known = is_signed || kind.first() == Some(&b'u');
    let bits_max = if is_signed { 64 } else { 63 };
    let bits = kind.get(1..).and_then(parse_exact).filter(|bits| is_known && (1..=bits_max).contains(bits));
    let bits = bits.ok_or(
        "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
    )?;
    let (number, unit) = match place.strip_prefix(b"#") {
        Some(number) => (number, bits),
        None => (&place[..], 1),
    };
    let offset = parse_exact(number).and_then(|number| number.checked_mul(unit));
    let offset = offset.filter(|offset| (0..=BIT_OFFSET_MAX).contains(offset));
    let offset = offset.ok_or("ERR bit offset is not an integer or out of range")?;
    Ok(BitField { is_signed, bits: bits as u8, offset: offset as u64 })
}

fn bit(word: &Bytes, otherwise: &'static str) -> Result<bool, Refused> {
    match &word[..] {
        b"0" => Ok(false),
        b"1" => Ok(true),
        _ => Err(otherwise.into()),
    }
}

/// Parses an optional final `BYTE` or `BIT`. Returns true for `BIT`.
fn unit(words: &mut Words<'_>) -> Result<bool, Refused> {
    let in_bits = words.takes("bit");
    if !in_bits {
        words.takes("byte");
    }
    words.end()?;
    Ok(in_bits)
}

fn bit_count(words: &mut Words<'_>) -> Result<StringAct, Refused> {
    match words.left() {
        0 => Ok(StringAct::BitCount { span: None, in_bits: false }),
        2 | 3 => {
            let span = words.span()?;
            Ok(StringAct::BitCount { span: Some(span), in_bits: unit(words)? })
        }
        _ => Err(SYNTAX),
    }
}

fn bit_position(words: &mut Words<'_>) -> Result<StringAct, Refused> {
    let wanted = parse_exact(&words.next()?).ok_or(NOT_AN_INTEGER)?;
    if !(0..=1).contains(&wanted) {
        return Err("ERR The bit argument must be 1 or 0.".into());
    }
    let start = if words.left() > 0 { Some(words.integer()?) } else { None };
    let end = if words.left() > 0 { Some(words.integer()?) } else { None };
    Ok(StringAct::BitPosition { bit: wanted == 1, start, end, in_bits: unit(words)? })
}

fn bit_operation(words: &mut Words<'_>) -> Parse {
    let all = [
        ("and", BitOperator::And),
        ("or", BitOperator::Or),
        ("xor", BitOperator::Xor),
        ("not", BitOperator::Not),
    ];
    let operator = all.into_iter().find(|(word, _)| words.takes(word)).ok_or(SYNTAX)?.1;
    let key = words.next()?;
    let sources = words.rest();
    if operator == BitOperator::Not && sources.len() != 1 {
        return Err("ERR BITOP NOT must be called with a single source key.".into());
    }
    on(key, StringAct::BitOperation { operator, sources })
}
