//! Implements the encoder and the decoder of `cjson.lua`. serde_json does not fit, because Lua strings may
//! hold any bytes, and applications compare the output byte for byte.

use dkc_kv::decimal::float_text;
use mlua::{Lua, Result, Table, Value};

use crate::arguments::{Arguments, DEPTH_MAX, Native, build_values, check_size, fail, number_of, shape};

pub(crate) const NATIVES: &[(&str, Native)] = &[("encode", encode), ("decode", decode)];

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
    /// A boolean, or the text that replaces NaN and the infinities.
    encodes_invalid: Value,
    decodes_invalid: bool,
}

impl Settings {
    fn of(all: &Arguments) -> Result<Settings> {
        let Value::Table(changed) = all.value(2)? else {
            return Ok(Settings {
                digits: 14,
                sparse_ratio: 2,
                sparse_safe: 10,
                converts_sparse: false,
                encode_depth: DEPTH_MAX,
                decode_depth: DEPTH_MAX,
                encodes_invalid: Value::Boolean(false),
                decodes_invalid: true,
            });
        };
        Ok(Settings {
            digits: changed.get("digits")?,
            sparse_ratio: changed.get("sparse_ratio")?,
            sparse_safe: changed.get("sparse_safe")?,
            converts_sparse: changed.get("converts_sparse")?,
            encode_depth: DEPTH_MAX.min(changed.get("encode_depth")?),
            decode_depth: DEPTH_MAX.min(changed.get("decode_depth")?),
            encodes_invalid: changed.get("encodes_invalid")?,
            decodes_invalid: changed.get("decodes_invalid")?,
        })
    }

    fn number(&self, number: f64) -> Result<String> {
        match self.encodes_invalid {
            _ if number.is_finite() => Ok(float_text(number, self.digits)),
            Value::Boolean(false) => fail("Cannot serialise number: must not be NaN or Inf"),
            Value::Boolean(true) => Ok(number.to_string().to_ascii_lowercase()),
            _ => Ok("null".into()),
        }
    }
}

fn encode(lua: &Lua, all: &Arguments) -> Result<Value> {
    let mut out = Vec::new();
    put(lua, &Settings::of(all)?, &all.value(1)?, 1, &mut out)?;
    lua.create_string(out).map(Value::String)
}

fn put(lua: &Lua, settings: &Settings, value: &Value, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    match (value, number_of(value)) {
        (_, Some(number)) => out.extend(settings.number(number)?.bytes()),
        (Value::Nil | Value::LightUserData(_), _) => out.extend(b"null"),
        (Value::Boolean(is), _) => out.extend(is.to_string().bytes()),
        (Value::String(text), _) => put_text(&text.as_bytes(), out)?,
        (Value::Table(_), _) if depth > settings.encode_depth => {
            return fail(format_args!("Cannot serialise, excessive nesting ({depth})"));
        }
        (Value::Table(table), _) => put_table(lua, settings, table, depth + 1, out)?,
        _ => return fail(format_args!("Cannot serialise {}: type not supported", value.type_name())),
    }
    check_size(out.len())
}

fn put_table(lua: &Lua, settings: &Settings, table: &Table, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    let (count, length) = shape(lua, table)?;
    let is_sparse = settings.sparse_ratio > 0
        && length > Some(settings.sparse_safe.max(settings.sparse_ratio.saturating_mul(count)));
    if is_sparse && !settings.converts_sparse {
        return fail("Cannot serialise table: excessively sparse array");
    }
    if let Some(length @ 1..) = length.filter(|_| !is_sparse) {
        for index in 1..=length {
            out.push(if index == 1 { b'[' } else { b',' });
            put(lua, settings, &table.raw_get(index)?, depth, out)?;
        }
        out.push(b']');
        return Ok(());
    }
    out.push(b'{');
    table.for_each(|name: Value, value: Value| {
        match (&name, number_of(&name)) {
            (Value::String(name), _) => put_text(&name.as_bytes(), out)?,
            (_, Some(number)) => put_text(settings.number(number)?.as_bytes(), out)?,
            _ => {
                return fail(format_args!(
                    "Cannot serialise {}: table key must be a number or string",
                    name.type_name()
                ));
            }
        }
        out.push(b':');
        put(lua, settings, &value, depth, out)?;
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

fn decode(lua: &Lua, all: &Arguments) -> Result<Value> {
    let text = all.text(1)?;
    let text = text.as_bytes();
    let mut parser = Parser { lua, rest: &text, length: text.len(), settings: Settings::of(all)? };
    let value = build_values(lua, text.len(), || parser.value(1))?;
    if parser.rest.trim_ascii().is_empty() { Ok(value) } else { parser.fail_expecting("the end") }
}

struct Parser<'a> {
    lua: &'a Lua,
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

    fn value(&mut self, depth: usize) -> Result<Value> {
        if self.consume("\"") {
            return self.text();
        }
        for (begin, end) in [("[", "]"), ("{", "}")] {
            if self.consume(begin) {
                return self.table(end, depth).map(Value::Table);
            }
        }
        for (word, value) in
            [("null", Value::NULL), ("true", Value::Boolean(true)), ("false", Value::Boolean(false))]
        {
            if self.consume(word) {
                return Ok(value);
            }
        }
        let length =
            self.rest.iter().take_while(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(byte)).count();
        let (digits, rest) = self.rest.split_at(length);
        let Some(number) = self.number(digits) else { return self.fail_expecting("value") };
        self.rest = rest;
        Ok(Value::Number(number))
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

    fn table(&mut self, end: &str, depth: usize) -> Result<Table> {
        if depth > self.settings.decode_depth {
            return fail(format_args!("Found too many nested data structures ({depth})"));
        }
        let (table, mut count) = (self.lua.create_table()?, 0);
        while !self.consume(end) {
            if count > 0 && !self.consume(",") {
                return self.fail_expecting("comma or end");
            }
            count += 1;
            let name = if end == "]" { Value::Integer(count) } else { self.name()? };
            table.raw_set(name, self.value(depth + 1)?)?;
        }
        Ok(table)
    }

    fn name(&mut self) -> Result<Value> {
        if !self.consume("\"") {
            return self.fail_expecting("object key string");
        }
        let name = self.text()?;
        if self.consume(":") { Ok(name) } else { self.fail_expecting("colon") }
    }

    fn text(&mut self) -> Result<Value> {
        let mut text = Vec::new();
        loop {
            let plain_bytes = memchr::memchr2(b'"', b'\\', self.rest).unwrap_or(self.rest.len());
            let plain;
            (plain, self.rest) = self.rest.split_at(plain_bytes);
            match self.rest.split_off_first() {
                Some(b'"') if text.is_empty() => return self.lua.create_string(plain).map(Value::String),
                Some(b'"') => {
                    text.extend_from_slice(plain);
                    return self.lua.create_string(text).map(Value::String);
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
