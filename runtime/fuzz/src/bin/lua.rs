//! Fuzzes the Lua libraries `cjson`, `cmsgpack` and `struct`. Any input must either decode or raise a Lua
//! error. A decoded JSON string must survive a round trip through both encoders.

#![no_main]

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
    pcall(cmsgpack.unpack, text)
    local is_json, value = pcall(cjson.decode, text)
    if is_json and type(value) == 'string' then
        return cjson.decode(cjson.encode(value)) == value and cmsgpack.unpack(cmsgpack.pack(value)) == value
    end
    if is_json then pcall(cjson.encode, value) pcall(cmsgpack.pack, value) end
    return true";
const FORMAT_BYTES: usize = 4;

struct NoCommands;

impl Host for NoCommands {
    fn may_call(&self, _: &[Bytes]) -> Value {
        Value::Boolean(false)
    }

    fn call(&mut self, _: &[Bytes]) -> Result<Value, ScriptAbort> {
        unreachable!("the script calls none")
    }

    fn forbid_writes(&mut self) {}
}

thread_local! {
    static INTERPRETER: Interpreter = Interpreter::new().expect("memory");
}

fuzz_target!(|data: &[u8]| dkc_fuzz::run(data, check));

fn check(data: &[u8]) {
    let Some((text, format)) = data.split_last_chunk::<FORMAT_BYTES>() else { return };
    let arguments = vec![Bytes::copy_from_slice(text), Bytes::copy_from_slice(format)];
    let script = Script { source: SOURCE.into(), digest: digest(SOURCE), arguments, ..Script::default() };
    let answer = INTERPRETER.with(|lua| lua.run(&script, Duration::from_secs(60), &mut NoCommands));
    assert_eq!(answer, Ok(Value::Integer(1)));
}
