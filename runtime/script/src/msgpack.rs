//! Implements `cmsgpack` for the MessagePack types that Lua can represent. Each value is written in its
//! shortest form.

use crate::arguments::{DEPTH_MAX, append, check_size};
use crate::error::{Result, fail};
use crate::lua::{Item, Native, Slot, Stack};

pub(crate) const NATIVES: &[Native] = &[
    ("pack", pack),
    ("unpack", |stack| unpack(stack, f64::MAX, 0.0).map(drop)),
    ("unpack_one", |stack| unpack_part(stack, 1.0, 2)),
    ("unpack_limit", |stack| stack.number(2).and_then(|count| unpack_part(stack, count, 3))),
];

/// Deeper tables are written as nil.
const PACKED_DEPTH_MAX: usize = 16;

fn pack(stack: &mut Stack<'_>) -> Result<()> {
    if stack.argument_count() == 0 {
        return Err(stack.bad(0, "MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    (1..=stack.argument_count()).try_for_each(|place| put(stack, place, 0, &mut out))?;
    stack.push_text(&out)
}

fn put(stack: &mut Stack<'_>, slot: Slot, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    match stack.get(slot) {
        Item::Number(number) => put_number(number, out),
        Item::Boolean(is) => out.push(0xc2 + u8::from(is)),
        Item::Text(text) => {
            match text.len() {
                length @ ..32 => out.push(0xa0 | length as u8),
                length => put_unsigned(0xd9, 0, length as u64, out),
            }
            append(out, text)?;
        }
        Item::Table if depth < PACKED_DEPTH_MAX => {
            let (count, greatest) = stack.shape(slot)?;
            let is_array = greatest == Some(count);
            let (short, long) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
            if count < 16 {
                out.push(short | count as u8);
            } else {
                put_unsigned(long, 1, count as u64, out);
            }
            let mut put = |stack: &mut Stack<'_>, slot| put(stack, slot, depth + 1, out);
            if is_array {
                stack.for_each_element(slot, put)?;
            } else {
                stack
                    .for_each(slot, |stack, name, value| put(stack, name).and_then(|()| put(stack, value)))?;
            }
        }
        _ => out.push(0xc0),
    }
    check_size(out.len())
}

fn put_number(number: f64, out: &mut Vec<u8>) {
    let is_integer = number.fract() == 0.0 && (i64::MIN as f64..i64::MAX as f64).contains(&number);
    match number as i64 {
        _ if !is_integer && f64::from(number as f32) == number => {
            put_marked(0xca, 2, (number as f32).to_bits().into(), out)
        }
        _ if !is_integer => put_marked(0xcb, 3, number.to_bits(), out),
        small @ -32..128 => out.push(small as u8),
        positive @ 0.. => put_unsigned(0xcc, 0, positive as u64, out),
        negative => {
            let power = byte_width_log2((!negative as u64) << 1);
            put_marked(0xd0 + power, power, negative as u64, out);
        }
    }
}

/// Returns the smallest `power` such that the number fits into `2^power` bytes.
fn byte_width_log2(number: u64) -> u8 {
    (0..3).find(|power| number >> (8 << power) == 0).unwrap_or(3)
}

/// Writes a number in its shortest form. `mark` is the type byte for `2^power_min` bytes, and each following
/// type byte doubles the width.
fn put_unsigned(mark: u8, power_min: u8, number: u64, out: &mut Vec<u8>) {
    let power = byte_width_log2(number).max(power_min);
    put_marked(mark + power - power_min, power, number, out);
}

fn put_marked(mark: u8, power: u8, number: u64, out: &mut Vec<u8>) {
    out.push(mark);
    out.extend(&number.to_be_bytes()[8 - (1 << power)..]);
}

/// Decodes at most `count` values, from the offset in the argument at `offset_place`. The first result is the
/// next offset, or -1 at the end of the input.
fn unpack_part(stack: &mut Stack<'_>, count: f64, offset_place: usize) -> Result<()> {
    let offset = stack.number_or(offset_place, 0.0)?;
    stack.push_nil()?;
    let next = unpack(stack, count, offset)?;
    stack.replace_with_number(stack.argument_count() + 1, next.map_or(-1.0, |next| next as f64))
}

/// Pushes at most `count` values, and returns the next offset unless the input has ended.
fn unpack(stack: &mut Stack<'_>, count: f64, offset: f64) -> Result<Option<usize>> {
    let text = stack.text(1)?;
    let Some(rest) = text.get(offset as usize..).filter(|_| count >= 0.0 && offset >= 0.0) else {
        return fail(format_args!("Invalid request to unpack with offset of {offset} and limit of {count}."));
    };
    let mut parser = Parser { rest };
    for _ in 0..count as usize {
        if parser.rest.is_empty() {
            break;
        }
        parser.push_value(stack, 0)?;
    }
    Ok((!parser.rest.is_empty()).then_some(text.len() - parser.rest.len()))
}

struct Parser<'a> {
    rest: &'a [u8],
}

impl<'a> Parser<'a> {
    fn take(&mut self, length: u64) -> Result<&'a [u8]> {
        self.rest.split_off(..length as usize).map_or_else(|| fail("Missing bytes in input."), Ok)
    }

    fn read_unsigned(&mut self, power: u8) -> Result<u64> {
        Ok(self.take(1 << power)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn push_value(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<()> {
        let mark = self.take(1)?[0];
        match mark {
            ..0x80 | 0xe0.. => stack.push_number((mark as i8).into()),
            0xc0 => stack.push_nil(),
            0xc2 | 0xc3 => stack.push_boolean(mark == 0xc3),
            0xca => stack.push_number(f32::from_bits(self.read_unsigned(2)? as u32).into()),
            0xcb => stack.push_number(f64::from_bits(self.read_unsigned(3)?)),
            0xcc..=0xcf => stack.push_number(self.read_unsigned(mark - 0xcc)?.cast_signed() as f64),
            0xd0..=0xd3 => {
                let unused = 64 - (8 << (mark - 0xd0));
                stack.push_number(((self.read_unsigned(mark - 0xd0)? << unused) as i64 >> unused) as f64)
            }
            0xa0..=0xbf | 0xd9..=0xdb => {
                let length =
                    if mark < 0xc0 { (mark & 0x1f).into() } else { self.read_unsigned(mark - 0xd9)? };
                stack.push_text(self.take(length)?)
            }
            0x80..=0x9f | 0xdc..=0xdf if depth < DEPTH_MAX => {
                let count =
                    if mark < 0xc0 { (mark & 0x0f).into() } else { self.read_unsigned(1 + (mark & 1))? };
                let table = stack.push_table(0)?;
                (1..=count as usize).try_for_each(|place| {
                    self.push_value(stack, depth + 1)?;
                    if matches!(mark, 0x90..=0xdd) {
                        return stack.set_element(table, place);
                    }
                    self.push_value(stack, depth + 1)?;
                    stack.set_field(table)
                })
            }
            _ => fail("Bad data format in input."),
        }
    }
}
