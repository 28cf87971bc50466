//! Fuzzes the Lua libraries `cjson`, `cmsgpack` and `struct`, and the calls between Lua and Rust. Any input
//! must either decode or raise a Lua error, and the interpreter must stay usable. A decoded JSON string must
//! survive a round trip through both encoders and through a command.

#![no_main]

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::operation::Script;
use dkc_script::{Interpreter, digest};
use dkc_tablet::evaluation::{Host, ScriptAbort};
use libfuzzer_sys::fuzz_target;

const SOURCE: &[u8] = b"
    local text, format = ARGV[1], ARGV[2]
    pcall(struct.unpack, format, text)
    local is_packed, packed = pcall(cmsgpack.unpack, text)
    for _, call in pairs(redis) do
        if is_packed and type(call) == 'function' and call ~= redis.log then
            pcall(call, packed)
            if type(packed) == 'table' then pcall(call, unpack(packed)) end
        end
    end
    if ARGV[3] then return packed end
    redis.setresp(2)
    local is_json, value = pcall(cjson.decode, text)
    if is_json and type(value) == 'string' then
        return cjson.decode(cjson.encode(value)) == value and cmsgpack.unpack(cmsgpack.pack(value)) == value
            and redis.call('echo', value)[2] == value
    end
    if is_json then pcall(cjson.encode, value) pcall(cmsgpack.pack, value) end
    return true";
const FORMAT_BYTES: usize = 4;

/// Answers a command with its words.
struct Echo;

impl Host for Echo {
    fn may_call(&self, _: &[Bytes]) -> Value {
        Value::Boolean(false)
    }

    fn call(&mut self, words: &[Bytes]) -> Result<Value, ScriptAbort> {
        Ok(Value::Array(words.iter().cloned().map(Value::Text).collect()))
    }

    fn forbid_writes(&mut self) {}
}

thread_local! {
    static INTERPRETER: RefCell<Interpreter> = RefCell::new(Interpreter::new().expect("memory"));
}

fuzz_target!(|data: &[u8]| dkc_fuzz::run(data, check));

fn check(data: &[u8]) {
    let Some((text, format)) = data.split_last_chunk::<FORMAT_BYTES>() else { return };
    let run = |words: &[&[u8]]| {
        let arguments = words.iter().copied().map(Bytes::copy_from_slice).collect();
        let script = Script { source: SOURCE.into(), digest: digest(SOURCE), arguments, ..Script::default() };
        INTERPRETER.with_borrow_mut(|lua| lua.run(&script, Duration::from_secs(60), &mut Echo))
    };
    // Any Lua value becomes a reply or an error.
    let _ = run(&[text, format, b"return it"]);
    let answer = run(&[text, format]);
    assert_eq!(answer, Ok(Value::Integer(1)));
}
