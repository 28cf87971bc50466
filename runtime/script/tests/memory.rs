//! Measures the memory that a script holds outside Lua's limit. It is a program of its own because it reads
//! the peak memory of the whole process.

use std::time::Duration;

use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::operation::Script;
use dkc_script::Interpreter;
use dkc_tablet::evaluation::{Host, ScriptAbort};

struct NoCommands;

impl Host for NoCommands {
    fn may_call(&self, _: &[Bytes]) -> Value {
        Value::Boolean(false)
    }

    fn call(&mut self, _: &[Bytes]) -> Result<Value, ScriptAbort> {
        Err(ScriptAbort::because("called a command"))
    }

    fn forbid_writes(&mut self) {}
}

fn peak_kib() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    line.trim_end_matches("kB").trim().parse().unwrap()
}

/// A traceback repeats the name of each function on the stack.
#[test]
fn caught_errors_keep_no_memory_outside_of_lua() {
    let name = "f".repeat(20_000);
    let source = format!(
        "local function {name}(depth) if depth == 0 then cjson.decode('x') else {name}(depth - 1) end end
        collectgarbage('stop')
        for _ = 1, 1000 do pcall({name}, 10) end
        return 1"
    );
    let script = Script { source: source.into(), ..Script::default() };
    let (mut interpreter, before) = (Interpreter::new().unwrap(), peak_kib());
    assert_eq!(interpreter.run(&script, Duration::from_secs(120), &mut NoCommands), Ok(Value::Integer(1)));
    let grown = peak_kib() - before;
    assert!(grown < 32 * 1024, "the process grew by {grown} KiB");
}
