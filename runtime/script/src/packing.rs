//! Implements `struct`, which packs and unpacks C structures with the type sizes of 64-bit Linux.

use crate::arguments::{append, check_size};
use crate::error::{Result, fail};
use crate::lua::{Item, Native, Stack};

pub(crate) const NATIVES: &[Native] = &[("pack", pack), ("unpack", unpack), ("size", size)];

const NUMBER_MAX_BYTES: usize = 8;
/// Lua passes no more values than this in one call.
const FIELDS_MAX: usize = 8000;

struct Field {
    letter: u8,
    /// The field's size, or 0 if the data determines it.
    bytes: usize,
    alignment: usize,
    is_big_endian: bool,
}

fn fields(stack: &mut Stack<'_>) -> Result<Vec<Field>> {
    let (mut rest, mut fields, mut alignment_max, mut is_big_endian) = (stack.text(1)?, Vec::new(), 1, false);
    while let Some(&letter) = rest.split_off_first() {
        let mut counted = |default: usize| {
            let digits = rest
                .split_off(..rest.iter().take_while(|byte| byte.is_ascii_digit()).count())
                .unwrap_or_default();
            if digits.is_empty() {
                Ok(default)
            } else {
                String::from_utf8_lossy(digits)
                    .parse::<u32>()
                    .map(|count| count as usize)
                    .or_else(|_| fail("integral size overflow"))
            }
        };
        let bytes = match letter {
            b' ' => continue,
            b'<' | b'>' => {
                is_big_endian = letter == b'>';
                continue;
            }
            b'!' => {
                alignment_max = counted(NUMBER_MAX_BYTES)?;
                continue;
            }
            b's' => 0,
            b'x' | b'b' | b'B' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'c' => counted(1)?,
            b'i' | b'I' => match counted(4)? {
                bytes @ 1..=NUMBER_MAX_BYTES => bytes,
                bytes => {
                    return fail(format_args!("integral size {bytes} is not from 1 to {NUMBER_MAX_BYTES}"));
                }
            },
            _ => return Err(stack.bad(1, &format!("invalid format option '{}'", char::from(letter)))),
        };
        if fields.len() == FIELDS_MAX {
            return Err(stack.bad(1, "too many fields"));
        }
        let alignment = if letter == b'c' { 1 } else { bytes.min(alignment_max).max(1) };
        fields.push(Field { letter, bytes, alignment, is_big_endian });
    }
    Ok(fields)
}

fn pack(stack: &mut Stack<'_>) -> Result<()> {
    let (mut out, mut place) = (Vec::new(), 1);
    for Field { letter, bytes, alignment, is_big_endian } in fields(stack)? {
        let at = out.len().next_multiple_of(alignment);
        check_size(at)?;
        out.resize(at, 0);
        place += usize::from(letter != b'x');
        let bits = match letter {
            b'c' | b's' => {
                let text = stack.text(place)?;
                let text = if bytes == 0 {
                    text
                } else {
                    text.get(..bytes).ok_or_else(|| stack.bad(place, "string too short"))?
                };
                append(&mut out, text)?;
                out.extend((letter == b's').then_some(0));
                continue;
            }
            b'x' => 0,
            b'f' => (stack.number(place)? as f32).to_bits().into(),
            b'd' => stack.number(place)?.to_bits(),
            _ => stack.number(place)? as i128 as u64,
        };
        out.extend(&bits.to_le_bytes()[..bytes]);
        if is_big_endian {
            out[at..].reverse();
        }
    }
    stack.push_text(&out)
}

fn unpack(stack: &mut Stack<'_>) -> Result<()> {
    let text = stack.text(2)?;
    let too_short = |stack: &Stack<'_>| stack.bad(2, "data string too short");
    let mut at = (stack.number_or(3, 1.0)? as u32)
        .checked_sub(1)
        .ok_or_else(|| stack.bad(3, "offset must be 1 or greater"))? as usize;
    for field in fields(stack)? {
        at = at.next_multiple_of(field.alignment);
        let rest = text.get(at..).ok_or_else(|| too_short(stack))?;
        let length = match (field.letter, field.bytes) {
            (b's', _) => memchr::memchr(0, rest).map_or_else(|| fail("unfinished string in data"), Ok)?,
            (_, 0) => match stack.get(stack.top()) {
                Item::Number(length) if stack.top() > stack.argument_count() => {
                    stack.pop(1);
                    length as usize
                }
                _ => return fail("format 'c0' needs a previous size"),
            },
            (_, bytes) => bytes,
        };
        let bytes = rest.get(..length).ok_or_else(|| too_short(stack))?;
        at += length + usize::from(field.letter == b's');
        match field.letter {
            b'x' => {}
            b'c' | b's' => stack.push_text(bytes)?,
            _ => stack.push_number(number(&field, bytes))?,
        }
    }
    stack.push_number((at + 1) as f64)
}

fn number(field: &Field, bytes: &[u8]) -> f64 {
    let append = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
    let bits = if field.is_big_endian { bytes.iter().fold(0, append) } else { bytes.iter().rfold(0, append) };
    let unused = 8 * (NUMBER_MAX_BYTES - bytes.len());
    match field.letter {
        b'f' => f32::from_bits(bits as u32).into(),
        b'd' => f64::from_bits(bits),
        b'a'..=b'z' => ((bits << unused) as i64 >> unused) as f64,
        _ => bits as f64,
    }
}

fn size(stack: &mut Stack<'_>) -> Result<()> {
    let fields = fields(stack)?;
    let add = |at: usize, field: &Field| match field.bytes {
        0 => Err(stack.bad(1, "options 's' and 'c0' have no fixed size")),
        bytes => Ok(at.next_multiple_of(field.alignment) + bytes),
    };
    let size = fields.iter().try_fold(0, add)?;
    stack.push_number(size as f64)
}
