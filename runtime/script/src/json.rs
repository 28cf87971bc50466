//! Implements the encoder and the decoder of `cjson.lua`. serde_json does not fit, because Lua strings may
//! hold any bytes, and applications compare the output byte for byte.

use dkc_kv::decimal::float_text;

use crate::arguments::{DEPTH_MAX, check_size};
use crate::error::{Result, fail};
use crate::lua::{Item, Native, Slot, Stack};

/// Each takes a value, and a table of settings or nil.
pub(crate) const NATIVES: &[Native] = &[("encode", encode), ("decode", decode)];

/// The bytes that have a short escape, each with the letter that follows the backslash.
const ESCAPES: [(u8, u8); 8] = [
    (b'"', b'"'),
    (b'\\', b'\\'),
    (b'/', b'/'),
    (8, b'b'),
    (12, b'f'),
    (b'\n', b'n'),
    (b'\r', b'r'),
    (b'\t', b't'),
];

/// The room that the encoder starts with.
const TYPICAL_BYTES: usize = 256;

/// The settings that a script can change.
struct Settings {
    digits: i32,
    /// An array is too sparse if it is longer than `sparse_safe`, and than `sparse_ratio` times its elements.
    sparse_ratio: usize,
    sparse_safe: usize,
    /// Whether such an array becomes an object instead of an error.
    converts_sparse: bool,
    encode_depth: usize,
    decode_depth: usize,
    encodes_invalid: InvalidNumbers,
    decodes_invalid: bool,
}

/// How NaN and the infinities are encoded.
enum InvalidNumbers {
    Refused,
    Named,
    Null,
}

impl Settings {
    fn of(stack: &mut Stack<'_>) -> Result<Settings> {
        let mut settings = Settings {
            digits: 14,
            sparse_ratio: 2,
            sparse_safe: 10,
            converts_sparse: false,
            encode_depth: DEPTH_MAX,
            decode_depth: DEPTH_MAX,
            encodes_invalid: InvalidNumbers::Refused,
            decodes_invalid: true,
        };
        if stack.argument(2) == Item::Table {
            stack.for_each(2, |stack, name, value| {
                settings.change(stack.get(name), stack.get(value));
                Ok(())
            })?;
        }
        Ok(settings)
    }

    /// `cjson.lua` has checked the value.
    fn change(&mut self, name: Item<'_>, value: Item<'_>) {
        let Item::Text(name) = name else { return };
        match (name, value) {
            (b"digits", Item::Number(digits)) => self.digits = digits as i32,
            (b"sparse_ratio", Item::Number(ratio)) => self.sparse_ratio = ratio as usize,
            (b"sparse_safe", Item::Number(length)) => self.sparse_safe = length as usize,
            (b"converts_sparse", Item::Boolean(is)) => self.converts_sparse = is,
            (b"encode_depth", Item::Number(depth)) => self.encode_depth = DEPTH_MAX.min(depth as usize),
            (b"decode_depth", Item::Number(depth)) => self.decode_depth = DEPTH_MAX.min(depth as usize),
            (b"encodes_invalid", Item::Boolean(true)) => self.encodes_invalid = InvalidNumbers::Named,
            (b"encodes_invalid", Item::Text(_)) => self.encodes_invalid = InvalidNumbers::Null,
            (b"decodes_invalid", Item::Boolean(is)) => self.decodes_invalid = is,
            _ => {}
        }
    }

    fn number(&self, number: f64) -> Result<String> {
        match self.encodes_invalid {
            _ if number.is_finite() => Ok(float_text(number, self.digits)),
            InvalidNumbers::Refused => fail("Cannot serialise number: must not be NaN or Inf"),
            InvalidNumbers::Named => Ok(number.to_string().to_ascii_lowercase()),
            InvalidNumbers::Null => Ok("null".into()),
        }
    }
}

fn encode(stack: &mut Stack<'_>) -> Result<()> {
    let (settings, mut out) = (Settings::of(stack)?, Vec::with_capacity(TYPICAL_BYTES));
    put(stack, &settings, 1, 1, &mut out)?;
    stack.push_text(&out)
}

fn put(
    stack: &mut Stack<'_>,
    settings: &Settings,
    slot: Slot,
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<()> {
    match stack.get(slot) {
        Item::Number(number) => out.extend_from_slice(settings.number(number)?.as_bytes()),
        Item::Nil | Item::Null => out.extend_from_slice(b"null"),
        Item::Boolean(is) => out.extend_from_slice(if is { b"true" } else { b"false" }),
        Item::Text(text) => put_text(text, out)?,
        Item::Table if depth > settings.encode_depth => {
            return fail(format_args!("Cannot serialise, excessive nesting ({depth})"));
        }
        Item::Table => put_table(stack, settings, slot, depth + 1, out)?,
        Item::Other(name) => return fail(format_args!("Cannot serialise {name}: type not supported")),
    }
    check_size(out.len())
}

fn put_table(
    stack: &mut Stack<'_>,
    settings: &Settings,
    table: Slot,
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<()> {
    let (count, length) = stack.shape(table)?;
    let is_sparse = settings.sparse_ratio > 0
        && length > Some(settings.sparse_safe.max(settings.sparse_ratio.saturating_mul(count)));
    if is_sparse && !settings.converts_sparse {
        return fail("Cannot serialise table: excessively sparse array");
    }
    if let Some(length @ 1..) = length.filter(|_| !is_sparse) {
        for place in 1..=length {
            out.push(if place == 1 { b'[' } else { b',' });
            let element = stack.push_element(table, place)?;
            put(stack, settings, element, depth, out)?;
            stack.pop(1);
        }
        out.push(b']');
        return Ok(());
    }
    out.push(b'{');
    stack.for_each(table, |stack, name, value| {
        let bad_key =
            |kind| fail(format_args!("Cannot serialise {kind}: table key must be a number or string"));
        match stack.get(name) {
            Item::Text(name) => put_text(name, out),
            Item::Number(number) => put_text(settings.number(number)?.as_bytes(), out),
            Item::Boolean(_) => bad_key("boolean"),
            Item::Table => bad_key("table"),
            Item::Nil | Item::Null => bad_key("userdata"),
            Item::Other(kind) => bad_key(kind),
        }?;
        out.push(b':');
        put(stack, settings, value, depth, out)?;
        out.push(b',');
        Ok(())
    })?;
    out.pop_if(|last| *last == b',');
    out.push(b'}');
    Ok(())
}

fn put_text(text: &[u8], out: &mut Vec<u8>) -> Result<()> {
    check_size(out.len() + text.len())?;
    out.push(b'"');
    let mut rest = text;
    while let Some(at) = rest.iter().position(|byte| matches!(byte, ..b' ' | 0x7f | b'"' | b'\\' | b'/')) {
        let byte = rest[at];
        out.extend_from_slice(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some((_, letter)) = ESCAPES.iter().find(|(escaped, _)| *escaped == byte) {
            out.extend([b'\\', *letter]);
        } else {
            out.extend(format!("\\u{byte:04x}").bytes());
        }
        check_size(out.len() + rest.len())?;
    }
    out.extend_from_slice(rest);
    out.push(b'"');
    Ok(())
}

fn decode(stack: &mut Stack<'_>) -> Result<()> {
    let text = stack.text(1)?;
    let mut parser = Parser { rest: text, length: text.len(), settings: Settings::of(stack)? };
    parser.push_value(stack, 1)?;
    if parser.rest.trim_ascii().is_empty() { Ok(()) } else { parser.fail_expecting("the end") }
}

struct Parser<'a> {
    rest: &'a [u8],
    length: usize,
    settings: Settings,
}

impl Parser<'_> {
    fn fail_expecting<T>(&self, expected: &str) -> Result<T> {
        fail(format_args!(
            "Expected {expected} but found invalid token at character {}",
            self.length - self.rest.len() + 1
        ))
    }

    fn consume(&mut self, word: &str) -> bool {
        self.rest = self.rest.trim_ascii_start();
        self.rest.strip_prefix(word.as_bytes()).map(|rest| self.rest = rest).is_some()
    }

    fn push_value(&mut self, stack: &mut Stack<'_>, depth: usize) -> Result<()> {
        if self.consume("\"") {
            return self.push_text(stack);
        }
        for (begin, end) in [("[", "]"), ("{", "}")] {
            if self.consume(begin) {
                return self.push_table(stack, end, depth);
            }
        }
        for (word, is) in [("true", true), ("false", false)] {
            if self.consume(word) {
                return stack.push_boolean(is);
            }
        }
        if self.consume("null") {
            return stack.push_null();
        }
        let length =
            self.rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)).count();
        let (digits, rest) = self.rest.split_at(length);
        let Some(number) = self.number(digits) else { return self.fail_expecting("value") };
        self.rest = rest;
        stack.push_number(number)
    }

    /// Parses a number. By default that includes forms which JSON lacks, such as `nan` and `0x10`.
    fn number(&self, word: &[u8]) -> Option<f64> {
        let word = std::str::from_utf8(word).ok()?;
        let (sign, digits) = word.strip_prefix('-').map_or((1.0, word), |digits| (-1.0, digits));
        let is_json =
            matches!(digits.as_bytes(), [b'0'] | [b'0', b'.' | b'e' | b'E', ..] | [b'1'..=b'9', ..]);
        match digits.strip_prefix("0x").or_else(|| digits.strip_prefix("0X")) {
            _ if !is_json && !self.settings.decodes_invalid => None,
            Some(hex) => u64::from_str_radix(hex, 16).ok().map(|number| sign * number as f64),
            None => word.parse().ok(),
        }
    }

    fn push_table(&mut self, stack: &mut Stack<'_>, end: &str, depth: usize) -> Result<()> {
        if depth > self.settings.decode_depth {
            return fail(format_args!("Found too many nested data structures ({depth})"));
        }
        let (table, mut count) = (stack.push_table(0)?, 0);
        while !self.consume(end) {
            if count > 0 && !self.consume(",") {
                return self.fail_expecting("comma or end");
            }
            count += 1;
            if end == "]" {
                self.push_value(stack, depth + 1)?;
                stack.set_element(table, count)?;
            } else {
                self.push_name(stack)?;
                self.push_value(stack, depth + 1)?;
                stack.set_field(table)?;
            }
        }
        Ok(())
    }

    fn push_name(&mut self, stack: &mut Stack<'_>) -> Result<()> {
        if !self.consume("\"") {
            return self.fail_expecting("object key string");
        }
        self.push_text(stack)?;
        if self.consume(":") { Ok(()) } else { self.fail_expecting("colon") }
    }

    fn push_text(&mut self, stack: &mut Stack<'_>) -> Result<()> {
        let mut text = Vec::new();
        loop {
            let plain_bytes = memchr::memchr2(b'"', b'\\', self.rest).unwrap_or(self.rest.len());
            let plain;
            (plain, self.rest) = self.rest.split_at(plain_bytes);
            match self.rest.split_off_first() {
                Some(b'"') if text.is_empty() => return stack.push_text(plain),
                Some(b'"') => {
                    text.extend_from_slice(plain);
                    return stack.push_text(&text);
                }
                Some(_) => {
                    let Some(letter) = self.parse_escape() else { return self.fail_expecting("escape code") };
                    text.extend_from_slice(plain);
                    text.extend(letter.encode_utf8(&mut [0; 4]).bytes());
                }
                None => return self.fail_expecting("end of string"),
            }
        }
    }

    fn parse_escape(&mut self) -> Option<char> {
        let letter = *self.rest.split_off_first()?;
        if letter != b'u' {
            return ESCAPES.iter().find(|(_, known)| *known == letter).map(|(byte, _)| char::from(*byte));
        }
        let first = self.utf16_unit()?;
        char::from_u32(first.into()).or_else(|| {
            self.rest = self.rest.strip_prefix(b"\\u")?;
            char::decode_utf16([first, self.utf16_unit()?]).next()?.ok()
        })
    }

    fn utf16_unit(&mut self) -> Option<u16> {
        u16::from_str_radix(std::str::from_utf8(self.rest.split_off(..4)?).ok()?, 16).ok()
    }
}
