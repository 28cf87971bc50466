//! Implements `bit`: operations on signed 32-bit integers, as Lua BitOp defines them.

use mlua::{Lua, Result, Value};

use crate::arguments::{Arguments, Native};

pub(crate) const NATIVES: &[(&str, Native)] = &[
    ("tobit", |_, all| number(bits(all, 1)?)),
    ("bnot", |_, all| number(!bits(all, 1)?)),
    ("bswap", |_, all| number(bits(all, 1)?.swap_bytes())),
    ("band", |_, all| fold(all, |one, other| one & other)),
    ("bor", |_, all| fold(all, |one, other| one | other)),
    ("bxor", |_, all| fold(all, |one, other| one ^ other)),
    ("lshift", |_, all| shift(all, u32::wrapping_shl)),
    ("rshift", |_, all| shift(all, u32::wrapping_shr)),
    ("arshift", |_, all| shift(all, |bits, by| (bits as i32).wrapping_shr(by) as u32)),
    ("rol", |_, all| shift(all, u32::rotate_left)),
    ("ror", |_, all| shift(all, u32::rotate_right)),
    ("tohex", hex),
];

fn bits(all: &Arguments, place: usize) -> Result<u32> {
    all.number(place).map(low_bits)
}

/// Rounds a number as LuaBitOp does, by adding 2^52 + 2^51. That matters for numbers beyond 2^51.
fn low_bits(number: f64) -> u32 {
    (number + 6_755_399_441_055_744.0).to_bits() as u32
}

fn number(bits: u32) -> Result<Value> {
    Ok(Value::Number((bits as i32).into()))
}

fn fold(all: &Arguments, join: fn(u32, u32) -> u32) -> Result<Value> {
    number(
        (2..=all.count).try_fold(bits(all, 1)?, |sum, place| bits(all, place).map(|next| join(sum, next)))?,
    )
}

fn shift(all: &Arguments, shift: fn(u32, u32) -> u32) -> Result<Value> {
    number(shift(bits(all, 1)?, bits(all, 2)?))
}

fn hex(lua: &Lua, all: &Arguments) -> Result<Value> {
    let (bits, digits) = (bits(all, 1)?, low_bits(all.number_or(2, 8.0)?) as i32);
    let text = if digits < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    lua.create_string(&text[8 - (digits.unsigned_abs() as usize).min(8)..]).map(Value::String)
}
