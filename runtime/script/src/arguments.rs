//! What the libraries' functions have in common: their arguments, their results, and the size of what they
//! build.

use dkc_kv::VALUE_MAX_BYTES_LIMIT;
use mlua::{Error, FromLua, IntoLua, Lua, LuaString, Result, Table, Value};

use crate::watch::check_time;

/// Tables inside of tables that are encoded or decoded. Each is a call of C, of which Lua nests 200.
pub const DEPTH_MAX: usize = 128;

/// A function of a library. One whose name begins with `unpack` answers with `Results`.
pub type Native = fn(&Lua, &Arguments) -> Result<Value>;

/// Counted from 1, as in Lua.
pub struct Arguments {
    pub name: &'static str,
    pub all: Table,
    pub count: usize,
}

impl Arguments {
    pub fn value(&self, place: usize) -> Result<Value> {
        self.all.raw_get(place)
    }

    pub fn text(&self, place: usize) -> Result<LuaString> {
        self.typed(place, "string expected")
    }

    pub fn number(&self, place: usize) -> Result<f64> {
        self.typed(place, "number expected")
    }

    pub fn number_or(&self, place: usize, default: f64) -> Result<f64> {
        Ok(self.typed::<Option<f64>>(place, "number expected")?.unwrap_or(default))
    }

    fn typed<T: FromLua>(&self, place: usize, why: &str) -> Result<T> {
        self.all.raw_get(place).map_err(|_| self.bad(place, why))
    }

    pub fn bad(&self, place: usize, why: &str) -> Error {
        Error::runtime(format!("bad argument #{place} to '{}' ({why})", self.name))
    }
}

/// Several results, of which some may be nil.
pub struct Results {
    pub all: Table,
    pub count: usize,
}

impl Results {
    pub fn new(lua: &Lua) -> Result<Results> {
        Ok(Results { all: lua.create_table()?, count: 0 })
    }

    pub fn push(&mut self, value: impl IntoLua) -> Result<()> {
        self.count += 1;
        self.all.raw_set(self.count, value)
    }

    pub fn end(self) -> Result<Value> {
        self.all.raw_set("n", self.count)?;
        Ok(Value::Table(self.all))
    }
}

/// Lua 5.1 has one type of numbers; mlua makes two of it.
pub fn number_of(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// How many keys a table has, and the greatest if all of them are whole numbers from 1 on.
pub fn shape(lua: &Lua, table: &Table) -> Result<(usize, Option<usize>)> {
    // A table that was emptied takes long to walk but adds nothing to the output, so no size limit helps.
    check_time(lua)?;
    let (mut count, mut greatest) = (0, Some(0));
    table.for_each(|key: Value, _: Value| {
        let index = number_of(&key).filter(|index| *index >= 1.0 && index.fract() == 0.0);
        count += 1;
        greatest = greatest.zip(index).map(|(greatest, index)| greatest.max(index as usize));
        Ok(())
    })?;
    Ok((count, greatest))
}

/// What Rust builds does not count for Lua's memory, and a table may hold one large string many times.
pub fn check_size(bytes: usize) -> Result<()> {
    if bytes > VALUE_MAX_BYTES_LIMIT { Err(Error::MemoryError(String::new())) } else { Ok(()) }
}

/// Appends bytes if the result stays within the limit of `check_size`.
pub fn append(out: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
    check_size(out.len() + bytes.len())?;
    out.extend_from_slice(bytes);
    Ok(())
}

pub fn fail<T>(words: impl std::fmt::Display) -> Result<T> {
    Err(Error::runtime(words))
}
