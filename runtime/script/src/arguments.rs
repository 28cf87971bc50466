//! Provides the arguments, results and size checks for the Lua libraries that are written in Rust.

use dkc_kv::OPERATIONS_MAX_BYTES;
use mlua::{Error, FromLua, IntoLua, Lua, LuaString, Result, Table, Value};

use crate::MEMORY_MAX_BYTES;
use crate::watch::check_time;

/// The maximum nesting of tables that are encoded or decoded. Each level counts as a C call, and Lua nests at
/// most 200.
pub(crate) const DEPTH_MAX: usize = 128;

/// The largest input that `build_values` converts without Lua's memory limit. Even if each of its bytes
/// becomes a table, the result is far below half of the limit.
const UNCHECKED_INPUT_MAX_BYTES: usize = 64 * 1024;

/// A library function that is written in Rust. If its Lua name begins with `unpack`, it must return
/// [`Results`], which `sandbox.lua` turns into multiple values.
pub(crate) type Native = fn(&Lua, &Arguments) -> Result<Value>;

/// The arguments of a library call. They are counted from 1, as in Lua.
pub(crate) struct Arguments {
    pub name: &'static str,
    pub all: Table,
    pub count: usize,
}

impl Arguments {
    pub(crate) fn value(&self, place: usize) -> Result<Value> {
        self.all.raw_get(place)
    }

    pub(crate) fn text(&self, place: usize) -> Result<LuaString> {
        self.get_as(place, "string expected")
    }

    pub(crate) fn number(&self, place: usize) -> Result<f64> {
        self.get_as(place, "number expected")
    }

    pub(crate) fn number_or(&self, place: usize, default: f64) -> Result<f64> {
        Ok(self.get_as::<Option<f64>>(place, "number expected")?.unwrap_or(default))
    }

    fn get_as<T: FromLua>(&self, place: usize, reason: &str) -> Result<T> {
        self.all.raw_get(place).map_err(|_| self.bad(place, reason))
    }

    pub(crate) fn bad(&self, place: usize, reason: &str) -> Error {
        Error::runtime(format!("bad argument #{place} to '{}' ({reason})", self.name))
    }
}

/// Multiple return values, some of which may be nil.
pub(crate) struct Results {
    pub all: Table,
    pub count: usize,
}

impl Results {
    pub(crate) fn new(lua: &Lua) -> Result<Results> {
        Ok(Results { all: lua.create_table()?, count: 0 })
    }

    pub(crate) fn push(&mut self, value: impl IntoLua) -> Result<()> {
        self.count += 1;
        self.all.raw_set(self.count, value)
    }

    pub(crate) fn end(self) -> Result<Value> {
        self.all.raw_set("n", self.count)?;
        Ok(Value::Table(self.all))
    }
}

/// Returns a value as a number. Lua 5.1 has one number type, which mlua splits into integers and floats.
pub(crate) fn number_of(value: &Value) -> Option<f64> {
    match *value {
        Value::Integer(number) => Some(number as f64),
        Value::Number(number) => Some(number),
        _ => None,
    }
}

/// Returns the number of keys in a table, and the greatest key if all keys are positive integers.
pub(crate) fn shape(lua: &Lua, table: &Table) -> Result<(usize, Option<usize>)> {
    // Check the time limit, because a size limit does not help here: a large table that was emptied takes
    // long to walk but adds nothing to the output.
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

/// Runs `build`, which makes Lua values from `input_bytes` of data and must not call Lua code. Lifts the
/// memory limit meanwhile if the values certainly fit. Under a limit, mlua makes a protected call for every
/// string and table field, which costs several times as much as the value.
pub(crate) fn build_values<T>(lua: &Lua, input_bytes: usize, build: impl FnOnce() -> Result<T>) -> Result<T> {
    if input_bytes > UNCHECKED_INPUT_MAX_BYTES || lua.used_memory() > MEMORY_MAX_BYTES / 2 {
        return build();
    }
    let _lifted = LiftedLimit { lua, bytes: lua.set_memory_limit(0)? };
    build()
}

/// Restores the memory limit when it is dropped, also after a panic.
struct LiftedLimit<'l> {
    lua: &'l Lua,
    bytes: usize,
}

impl Drop for LiftedLimit<'_> {
    fn drop(&mut self) {
        // This cannot fail, because the same call has lifted the limit.
        let _ = self.lua.set_memory_limit(self.bytes);
    }
}

/// Fails if a buffer would be too large. Lua's memory limit does not cover buffers that Rust builds, and a
/// table may refer to one large string many times. The limit fits a command with the largest value.
pub(crate) fn check_size(bytes: usize) -> Result<()> {
    if bytes > OPERATIONS_MAX_BYTES { Err(Error::MemoryError(String::new())) } else { Ok(()) }
}

/// Appends bytes if the result stays within the limit of `check_size`.
pub(crate) fn append(out: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
    check_size(out.len() + bytes.len())?;
    out.extend_from_slice(bytes);
    Ok(())
}

pub(crate) fn fail<T>(message: impl std::fmt::Display) -> Result<T> {
    Err(Error::runtime(message))
}
