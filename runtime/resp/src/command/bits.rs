//! Defines and parses the bitmap commands.

use bytes::Bytes;
use dkc_kv::number::parse_exact;
use dkc_kv::operation::{BitField, BitFieldAct, BitOperator, BitSelection, CompoundAct, Overflow, StringAct};

use super::args::Args;
use super::row::*;
use super::{ErrorMessage, NOT_AN_INTEGER, Parse, SYNTAX, on_key};

#[rustfmt::skip]
pub(crate) const ROWS: &[CommandInfo] = &group("bitmap", [
    row("bitcount", -2, Reads, Linear, Basic, one(READ), BITMAP | SLOW,
        |args| on_key(args.next()?, bit_count(args)?)),
    row("bitfield", -2, Grows, PerItem, Basic, one(READ_UPDATE), BITMAP | SLOW,
        |args| on_key(args.next()?, bit_fields(args, false)?)),
    row("bitfield_ro", -2, Reads, PerItem, Basic, one(READ), BITMAP | FAST,
        |args| on_key(args.next()?, bit_fields(args, true)?)),
    row("bitop", -4, Grows, Linear, Basic, at((2, -1, 1), REPLACE, READ), BITMAP | SLOW, bit_operation),
    row("bitpos", -3, Reads, Linear, Basic, one(READ), BITMAP | SLOW,
        |args| on_key(args.next()?, bit_position(args)?)),
    row("getbit", 3, Reads, Constant, Basic, one(READ), BITMAP | FAST,
        |args| on_key(args.next()?, StringAct::GetBit { offset: bit_offset(args)? })),
    row("setbit", 4, Grows, Constant, Basic, one(READ_UPDATE), BITMAP | SLOW, set_bit),
]);

/// The largest bit offset, as in Redis.
const BIT_OFFSET_MAX: i64 = (1 << 32) - 1;

fn set_bit(args: &mut Args<'_>) -> Parse {
    let (key, offset) = (args.next()?, bit_offset(args)?);
    on_key(
        key,
        StringAct::SetBit { offset, bit: bit(&args.next()?, "ERR bit is not an integer or out of range")? },
    )
}

fn bit_offset(args: &mut Args<'_>) -> Result<u64, ErrorMessage> {
    let offset = parse_exact(&args.next()?).filter(|offset| (0..=BIT_OFFSET_MAX).contains(offset));
    offset.map(|offset| offset as u64).ok_or("ERR bit offset is not an integer or out of range".into())
}

fn bit_fields(args: &mut Args<'_>, is_read_only: bool) -> Result<StringAct, ErrorMessage> {
    let (mut acts, mut overflow) = (Vec::new(), Overflow::Wrap);
    while args.left() > 0 {
        if args.left() > 2 && args.takes("get") {
            acts.push(BitFieldAct::Get(bit_field(args)?));
        } else if args.left() > 1 && args.takes("overflow") {
            overflow = overflow_of(args)?;
        } else {
            let has_room = args.left() > 3;
            let is_set = has_room && args.takes("set");
            let is_known = is_set || has_room && args.takes("incrby");
            if !is_known {
                return Err(SYNTAX);
            }
            let (field, number) = (bit_field(args)?, args.integer()?);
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

fn overflow_of(args: &mut Args<'_>) -> Result<Overflow, ErrorMessage> {
    let all = [("wrap", Overflow::Wrap), ("sat", Overflow::Saturate), ("fail", Overflow::Fail)];
    args.takes_choice(all).ok_or("ERR Invalid OVERFLOW type specified".into())
}

/// Parses a type such as `u8` and an offset. The offset is in bits, or in multiples of the type's width if it
/// starts with `#`.
fn bit_field(args: &mut Args<'_>) -> Result<BitField, ErrorMessage> {
    let (kind, place) = (args.next()?, args.next()?);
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

fn bit(word: &Bytes, error_message: &'static str) -> Result<bool, ErrorMessage> {
    match &word[..] {
        b"0" => Ok(false),
        b"1" => Ok(true),
        _ => Err(error_message.into()),
    }
}

/// Parses an optional final `BYTE` or `BIT`. Returns true for `BIT`.
fn parse_is_bit_unit(args: &mut Args<'_>) -> Result<bool, ErrorMessage> {
    let in_bits = args.takes("bit");
    if !in_bits {
        args.takes("byte");
    }
    args.end()?;
    Ok(in_bits)
}

fn bit_count(args: &mut Args<'_>) -> Result<StringAct, ErrorMessage> {
    match args.left() {
        0 => Ok(StringAct::BitCount { span: None, in_bits: false }),
        2 | 3 => {
            let span = args.span()?;
            Ok(StringAct::BitCount { span: Some(span), in_bits: parse_is_bit_unit(args)? })
        }
        _ => Err(SYNTAX),
    }
}

fn bit_position(args: &mut Args<'_>) -> Result<StringAct, ErrorMessage> {
    let wanted = parse_exact(&args.next()?).ok_or(NOT_AN_INTEGER)?;
    if !(0..=1).contains(&wanted) {
        return Err("ERR The bit argument must be 1 or 0.".into());
    }
    let start = if args.left() > 0 { Some(args.integer()?) } else { None };
    let end = if args.left() > 0 { Some(args.integer()?) } else { None };
    Ok(StringAct::BitPosition { bit: wanted == 1, start, end, in_bits: parse_is_bit_unit(args)? })
}

fn bit_operation(args: &mut Args<'_>) -> Parse {
    let selections = [
        ("diff", (BitSelection::OnlyInFirst, "DIFF")),
        ("diff1", (BitSelection::OnlyInOthers, "DIFF1")),
        ("andor", (BitSelection::InFirstAndOthers, "ANDOR")),
        ("one", (BitSelection::InExactlyOne, "ONE")),
    ];
    if let Some((selection, name)) = args.takes_choice(selections) {
        let (key, sources) = (args.next()?, args.rest());
        if selection != BitSelection::InExactlyOne && sources.len() < 2 {
            return Err(format!("ERR BITOP {name} must be called with at least two source keys.").into());
        }
        return on_key(key, CompoundAct::SelectBits { selection, sources });
    }
    let all = [
        ("and", BitOperator::And),
        ("or", BitOperator::Or),
        ("xor", BitOperator::Xor),
        ("not", BitOperator::Not),
    ];
    let operator = args.takes_choice(all).ok_or(SYNTAX)?;
    let key = args.next()?;
    let sources = args.rest();
    if operator == BitOperator::Not && sources.len() != 1 {
        return Err("ERR BITOP NOT must be called with a single source key.".into());
    }
    on_key(key, StringAct::BitOperation { operator, sources })
}
