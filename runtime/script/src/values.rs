//! Converts between Redis replies and Lua values, following the rules of Redis's "Lua API reference".

use bytes::Bytes;
use dkc_kv::decimal::score_text;
use dkc_kv::{SCRIPT_DEPTH_MAX, Score, VALUE_MAX_BYTES_LIMIT, Value as Answer};
use dkc_tablet::double_answer_max_bytes;
use mlua::{Either, Lua, LuaString, Result, Table, Value};

use crate::arguments::{Arguments, build_values, check_size, fail, number_of};
use crate::watch::check_time;

fn bytes_of(text: &LuaString) -> Bytes {
    Bytes::copy_from_slice(&text.as_bytes())
}

pub(crate) fn texts(lua: &Lua, all: &[Bytes]) -> Result<Table> {
    build_values(lua, all.iter().map(|text| 1 + text.len()).sum(), || {
        // mlua pushes a `str` directly, but makes a reference for any other kind of string.
        let texts = all
            .iter()
            .map(|text| str::from_utf8(text).map_or(Either::Right(LuaString::wrap(text)), Either::Left));
        lua.create_sequence_from(texts)
    })
}

fn list(lua: &Lua, all: impl ExactSizeIterator<Item = Result<Value>>) -> Result<Table> {
    let table = lua.create_table_with_capacity(all.len(), 0)?;
    for (index, value) in (1..).zip(all) {
        table.raw_seti(index, value?)?;
    }
    Ok(table)
}

/// Formats a number that a script passes to a command, as Redis 7.4 does. An integer up to 2^62 keeps all its
/// digits. Any other number gets the fewest digits that identify it, in the layout of `fpconv_dtoa`.
fn argument_text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() <= (1_u64 << 62) as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return score_text(number) };
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let decimals = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32 - 1 - exponent;
    let is_plain = if decimals <= 0 { decimals > -8 } else { decimals < 7 || exponent.abs() < 4 };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// Converts the arguments of `redis.call` into a command. The inner error is the reply for invalid arguments.
pub(crate) fn command(arguments: &Arguments) -> Result<std::result::Result<Vec<Bytes>, &'static str>> {
    let (mut parts, mut bytes) = (Vec::with_capacity(arguments.count), 0);
    for place in 1..=arguments.count {
        let value = arguments.value(place)?;
        check_size(bytes + value.as_string().map_or(0, |text| text.as_bytes().len()))?;
        let Some(word) =
            value.as_string().map(bytes_of).or_else(|| Some(argument_text(number_of(&value)?).into()))
        else {
            return Ok(Err("ERR Lua redis lib command arguments must be strings or integers"));
        };
        bytes += word.len();
        parts.push(word);
    }
    Ok(if parts.is_empty() {
        Err("ERR Please specify at least one argument for this redis lib call")
    } else {
        Ok(parts)
    })
}

pub(crate) fn to_lua(lua: &Lua, answer: Answer, is_resp3: bool) -> Result<Value> {
    match answer {
        Answer::Nil | Answer::Integer(_) => build_reply(lua, answer, is_resp3),
        _ => build_values(lua, answer.size_bytes(), || build_reply(lua, answer, is_resp3)),
    }
}

fn build_reply(lua: &Lua, answer: Answer, is_resp3: bool) -> Result<Value> {
    let text = |text: &[u8]| lua.create_string(text).map(Value::String);
    let marked = |mark: &str, value| lua.create_table_from([(mark, value)]).map(Value::Table);
    let each = |answer| build_reply(lua, answer, is_resp3);
    let in_pairs = |all: Vec<Answer>| {
        list(lua, all.chunks(2).map(|pair| each(Answer::Array(pair.to_vec())))).map(Value::Table)
    };
    match answer {
        Answer::Nil | Answer::NilArray => Ok(if is_resp3 { Value::Nil } else { Value::Boolean(false) }),
        Answer::Boolean(is) => Ok(Value::Boolean(is)),
        Answer::Integer(number) => Ok(Value::Number(number as f64)),
        Answer::Remaining { .. } => fail("the host returns TTLs as numbers"),
        Answer::Text(bytes) => text(&bytes),
        Answer::Word(word) => marked("ok", text(&word)?),
        Answer::Error(parts) => marked("err", text(&parts)?),
        Answer::Fault(fault) => marked("err", text(fault.to_string().as_bytes())?),
        Answer::Double(score) if is_resp3 => marked("double", Value::Number(score.0)),
        Answer::Double(score) => text(score_text(score.0).as_bytes()),
        Answer::Set(all) if is_resp3 => {
            let set = lua.create_table()?;
            all.into_iter().try_for_each(|member| set.raw_set(each(member)?, true))?;
            marked("set", Value::Table(set))
        }
        Answer::Map(all) | Answer::Keyed(all) if is_resp3 => {
            let map = lua.create_table()?;
            all.as_chunks::<2>()
                .0
                .iter()
                .try_for_each(|pair| map.raw_set(each(pair[0].clone())?, each(pair[1].clone())?))?;
            marked("map", Value::Table(map))
        }
        Answer::Pairs(all) if is_resp3 => in_pairs(all),
        Answer::Keyed(all) => in_pairs(all),
        Answer::Array(all) | Answer::Set(all) | Answer::Map(all) | Answer::Pairs(all) => {
            list(lua, all.into_iter().map(each)).map(Value::Table)
        }
    }
}

pub(crate) fn from_lua(lua: &Lua, value: Value, is_resp3: bool) -> Result<Answer> {
    // The only new Lua values are the names of a few fields.
    build_values(lua, 0, || ReturnConverter { lua, is_resp3, bytes: 0 }.answer(value, SCRIPT_DEPTH_MAX))
}

/// Converts a script's return value, and limits the size of the reply.
struct ReturnConverter<'a> {
    lua: &'a Lua,
    is_resp3: bool,
    bytes: usize,
}

impl ReturnConverter<'_> {
    fn reserve(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        // The tablet then applies the limit of the cluster's `value_max_bytes`.
        if self.bytes > double_answer_max_bytes(VALUE_MAX_BYTES_LIMIT) {
            fail("its answer is too large")
        } else {
            Ok(())
        }
    }

    fn answer(&mut self, value: Value, depth: u8) -> Result<Answer> {
        self.reserve(size_of::<Answer>())?;
        Ok(match value {
            Value::Boolean(is) if self.is_resp3 => Answer::Boolean(is),
            Value::Boolean(true) => Answer::Integer(1),
            Value::String(text) => Answer::Text(self.text(&text)?),
            Value::Table(_) if depth == 0 => Answer::Error("ERR reached lua stack limit".into()),
            Value::Table(table) => self.table(&table, depth - 1)?,
            other => number_of(&other).map_or(Answer::Nil, |number| Answer::Integer(number as i64)),
        })
    }

    fn text(&mut self, text: &LuaString) -> Result<Bytes> {
        self.reserve(text.as_bytes().len())?;
        Ok(bytes_of(text))
    }

    fn line(&mut self, text: &LuaString) -> Result<Bytes> {
        let in_one_line = |byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte };
        Ok(self.text(text)?.into_iter().map(in_one_line).collect())
    }

    fn table(&mut self, table: &Table, depth: u8) -> Result<Answer> {
        check_time(self.lua)?;
        if let Value::String(parts) = table.raw_get("err")? {
            return Ok(Answer::Error(self.text(&parts)?));
        }
        if let Value::String(parts) = table.raw_get("ok")? {
            return Ok(Answer::Word(self.line(&parts)?));
        }
        if let Some(number) = number_of(&table.raw_get("double")?) {
            return Ok(Answer::Double(Score(number)));
        }
        if let Value::String(digits) = table.raw_get("big_number")? {
            return Ok(Answer::Text(self.line(&digits)?));
        }
        if let Value::Table(verbatim) = table.raw_get("verbatim_string")?
            && let (Value::String(_), Value::String(text)) =
                (verbatim.raw_get("format")?, verbatim.raw_get("string")?)
        {
            return Ok(Answer::Text(self.text(&text)?));
        }
        let mut all = Vec::new();
        let mut add = |value| self.answer(value, depth).map(|answer| all.push(answer));
        if let Value::Table(map) = table.raw_get("map")? {
            map.for_each(|name, value| add(name).and_then(|()| add(value)))?;
            return Ok(Answer::Map(all));
        }
        if let Value::Table(set) = table.raw_get("set")? {
            set.for_each(|member, _: Value| add(member))?;
            return Ok(Answer::Set(all));
        }
        table.sequence_values().try_for_each(|value| add(value?))?;
        Ok(Answer::Array(all))
    }
}
