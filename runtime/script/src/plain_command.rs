//! Copies the arguments of a typical `redis.call` straight from Lua's stack. Through mlua, they would need a
//! table, a reference for each string, and a Lua string for each number.
//!
//! *Invariant:* `stage` calls only functions of Lua that neither allocate nor raise an error, so Lua never
//! jumps across its frame.

#![expect(unsafe_code, reason = "mlua has no safe access to Lua's stack")]

use std::cell::RefCell;
use std::ffi::c_int;

use bytes::Bytes;
use dkc_kv::number::decimal;
use mlua::{Function, Lua, ffi};

/// A larger command takes the general path, which checks its size.
const COMMAND_MAX_BYTES: usize = 16 * 1024;
/// A larger integer takes the general path.
const INTEGER_MAX: f64 = 1e14;

/// The arguments of a command, one after the other.
struct StagedCommand {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

thread_local! {
    static STAGED: RefCell<StagedCommand> =
        const { RefCell::new(StagedCommand { bytes: Vec::new(), ends: Vec::new() }) };
}

impl StagedCommand {
    fn push_text(&mut self, text: &[u8]) -> bool {
        let fits = self.bytes.len() + self.ends.len() + text.len() <= COMMAND_MAX_BYTES;
        if fits {
            self.bytes.extend_from_slice(text);
            self.ends.push(self.bytes.len());
        }
        fits
    }

    fn push_integer(&mut self, number: f64) -> bool {
        let magnitude = number.abs() as u64;
        if number < 0.0 {
            self.bytes.push(b'-');
        }
        let (digits, start) = decimal(magnitude);
        magnitude as f64 == number.abs() && number.abs() < INTEGER_MAX && self.push_text(&digits[start..])
    }
}

/// Returns a Lua function that stages its arguments for [`staged`]. It returns false unless they are strings
/// and integers, and small.
pub(crate) fn staging_function(lua: &Lua) -> mlua::Result<Function> {
    // SAFETY: `stage` follows Lua's calling convention.
    unsafe { lua.create_c_function(stage) }
}

unsafe extern "C-unwind" fn stage(state: *mut ffi::lua_State) -> c_int {
    // SAFETY: Lua passes a valid state with room for the result. Every index refers to an argument, and a
    // string lives as long as it is on the stack.
    STAGED.with_borrow_mut(|staged| unsafe {
        staged.bytes.clear();
        staged.ends.clear();
        let is_plain = (1..=ffi::lua_gettop(state)).all(|index| match ffi::lua_type(state, index) {
            ffi::LUA_TSTRING => {
                let mut length = 0;
                let text = ffi::lua_tolstring(state, index, &raw mut length);
                staged.push_text(std::slice::from_raw_parts(text.cast(), length))
            }
            ffi::LUA_TNUMBER => staged.push_integer(ffi::lua_tonumber(state, index)),
            _ => false,
        });
        ffi::lua_pushboolean(state, (is_plain && !staged.ends.is_empty()).into());
    });
    1
}

/// Returns the command that this thread has staged last.
pub(crate) fn staged() -> Vec<Bytes> {
    STAGED.with_borrow(|staged| {
        let (all, mut start) = (Bytes::copy_from_slice(&staged.bytes), 0);
        staged.ends.iter().map(|&end| all.slice(std::mem::replace(&mut start, end)..end)).collect()
    })
}
