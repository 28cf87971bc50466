//! Implements `cmsgpack` for the MessagePack types that Lua can represent. Each value is written in its
//! shortest form.

use mlua::{Error, Lua, Result, Value};

use crate::arguments::{
    Arguments, DEPTH_MAX, Native, Results, append, build_values, check_size, fail, number_of, shape,
};

pub(crate) const NATIVES: &[(&str, Native)] = &[
    ("pack", pack),
    ("unpack", |lua, all| unpack(lua, all, None)),
    ("unpack_one", |lua, all| unpack(lua, all, Some((1.0, all.number_or(2, 0.0)?)))),
    ("unpack_limit", |lua, all| unpack(lua, all, Some((all.number(2)?, all.number_or(3, 0.0)?)))),
];

/// Deeper tables are written as nil.
const PACKED_DEPTH_MAX: usize = 16;

fn pack(lua: &Lua, all: &Arguments) -> Result<Value> {
    if all.count == 0 {
        return Err(all.bad(0, "MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    (1..=all.count).try_for_each(|place| put(lua, &all.value(place)?, 0, &mut out))?;
    lua.create_string(out).map(Value::String)
}

fn put(lua: &Lua, value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    match (value, number_of(value)) {
        (_, Some(number)) => put_number(number, out),
        (Value::Boolean(is), _) => out.push(0xc2 + u8::from(*is)),
        (Value::String(text), _) => {
            let text = text.as_bytes();
            match text.len() {
                length @ ..32 => out.push(0xa0 | length as u8),
                length => put_unsigned(0xd9, 0, length as u64, out),
            }
            append(out, &text)?;
        }
        (Value::Table(table), _) if depth < PACKED_DEPTH_MAX => {
            let (count, greatest) = shape(lua, table)?;
            let is_array = greatest == Some(count);
            let (short, long) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
            if count < 16 {
                out.push(short | count as u8);
            } else {
                put_unsigned(long, 1, count as u64, out);
            }
            let mut put = |value: Value| put(lua, &value, depth + 1, out);
            if is_array {
                table.sequence_values().try_for_each(|value| put(value?))?;
            } else {
                table.for_each(|name, value| put(name).and_then(|()| put(value)))?;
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

/// Decodes values. `part` is an optional count and offset. With it, the first result is the next offset, or
/// -1 at the end of the input.
fn unpack(lua: &Lua, all: &Arguments, part: Option<(f64, f64)>) -> Result<Value> {
    let text = all.text(1)?;
    let text = text.as_bytes();
    let (count, offset) = part.unwrap_or((f64::MAX, 0.0));
    let Some(rest) = text.get(offset as usize..).filter(|_| count >= 0.0 && offset >= 0.0) else {
        return fail(format_args!("Invalid request to unpack with offset of {offset} and limit of {count}."));
    };
    let mut parser = Parser { lua, rest };
    build_values(lua, rest.len(), || {
        let mut results = Results { count: usize::from(part.is_some()), ..Results::new(lua)? };
        while !parser.rest.is_empty() && results.count as f64 <= count {
            results.push(parser.value(0)?)?;
        }
        if part.is_some() {
            results.all.raw_set(
                1,
                if parser.rest.is_empty() { -1 } else { (text.len() - parser.rest.len()) as i64 },
            )?;
        }
        results.end()
    })
}

struct Parser<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
}

impl<'a> Parser<'a> {
    fn take(&mut self, length: u64) -> Result<&'a [u8]> {
        self.rest.split_off(..length as usize).ok_or_else(|| Error::runtime("Missing bytes in input."))
    }

    fn read_unsigned(&mut self, power: u8) -> Result<u64> {
        Ok(self.take(1 << power)?.iter().fold(0, |number, byte| number << 8 | u64::from(*byte)))
    }

    fn value(&mut self, depth: usize) -> Result<Value> {
        let mark = self.take(1)?[0];
        Ok(match mark {
            ..0x80 | 0xe0.. => Value::Number((mark as i8).into()),
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(mark == 0xc3),
            0xca => Value::Number(f32::from_bits(self.read_unsigned(2)? as u32).into()),
            0xcb => Value::Number(f64::from_bits(self.read_unsigned(3)?)),
            0xcc..=0xcf => Value::Number(self.read_unsigned(mark - 0xcc)?.cast_signed() as f64),
            0xd0..=0xd3 => {
                let unused = 64 - (8 << (mark - 0xd0));
                Value::Number(((self.read_unsigned(mark - 0xd0)? << unused) as i64 >> unused) as f64)
            }
            0xa0..=0xbf | 0xd9..=0xdb => {
                let length =
                    if mark < 0xc0 { (mark & 0x1f).into() } else { self.read_unsigned(mark - 0xd9)? };
                Value::String(self.lua.create_string(self.take(length)?)?)
            }
            0x80..=0x9f | 0xdc..=0xdf if depth < DEPTH_MAX => {
                let count =
                    if mark < 0xc0 { (mark & 0x0f).into() } else { self.read_unsigned(1 + (mark & 1))? };
                let table = self.lua.create_table()?;
                for index in 1..=count {
                    let name = if matches!(mark, 0x90..=0xdd) {
                        Value::Number(index as f64)
                    } else {
                        self.value(depth + 1)?
                    };
                    table.raw_set(name, self.value(depth + 1)?)?;
                }
                Value::Table(table)
            }
            _ => return fail("Bad data format in input."),
        })
    }
}
