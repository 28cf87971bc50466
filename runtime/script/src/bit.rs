//! Implements `bit`: operations on signed 32-bit integers, as Lua BitOp defines them.

use crate::error::Result;
use crate::lua::{Native, Stack};

pub(crate) const NATIVES: &[Native] = &[
    ("tobit", |stack| map(stack, |bits| bits)),
    ("bnot", |stack| map(stack, |bits| !bits)),
    ("bswap", |stack| map(stack, u32::swap_bytes)),
    ("band", |stack| fold(stack, |one, other| one & other)),
    ("bor", |stack| fold(stack, |one, other| one | other)),
    ("bxor", |stack| fold(stack, |one, other| one ^ other)),
    ("lshift", |stack| shift(stack, u32::wrapping_shl)),
    ("rshift", |stack| shift(stack, u32::wrapping_shr)),
    ("arshift", |stack| shift(stack, |bits, by| (bits as i32).wrapping_shr(by) as u32)),
    ("rol", |stack| shift(stack, u32::rotate_left)),
    ("ror", |stack| shift(stack, u32::rotate_right)),
    ("tohex", hex),
];

fn bits(stack: &Stack<'_>, place: usize) -> Result<u32> {
    stack.number(place).map(low_bits)
}

/// Rounds a number as LuaBitOp does, by adding 2^52 + 2^51. That matters for numbers beyond 2^51.
fn low_bits(number: f64) -> u32 {
    (number + 6_755_399_441_055_744.0).to_bits() as u32
}

fn push(stack: &mut Stack<'_>, bits: u32) -> Result<()> {
    stack.push_number((bits as i32).into())
}

fn map(stack: &mut Stack<'_>, change: fn(u32) -> u32) -> Result<()> {
    let changed = change(bits(stack, 1)?);
    push(stack, changed)
}

fn fold(stack: &mut Stack<'_>, join: fn(u32, u32) -> u32) -> Result<()> {
    let add = |sum, place| bits(stack, place).map(|next| join(sum, next));
    let sum = (2..=stack.argument_count()).try_fold(bits(stack, 1)?, add)?;
    push(stack, sum)
}

fn shift(stack: &mut Stack<'_>, shift: fn(u32, u32) -> u32) -> Result<()> {
    let shifted = shift(bits(stack, 1)?, bits(stack, 2)?);
    push(stack, shifted)
}

fn hex(stack: &mut Stack<'_>) -> Result<()> {
    let (bits, digits) = (bits(stack, 1)?, low_bits(stack.number_or(2, 8.0)?) as i32);
    let text = if digits < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    stack.push_text(&text.as_bytes()[8 - (digits.unsigned_abs() as usize).min(8)..])
}
