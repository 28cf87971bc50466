//! Runs scripts as Redis 7.0 does: Lua 5.1 with `redis`, `cjson`, `cmsgpack`, `struct` and `bit`. What a
//! script's commands do is its `Host`'s matter.
//!
//! *Invariant:* a script reaches no file, loads no code, and cannot catch its own end.
//! *Invariant:* Rust holds a bounded number of Lua's values at once, because mlua panics at 8,000: lists
//! cross as tables.
//! *Invariant:* memory that Rust allocates for a script is outside Lua's limit, so its size is checked before
//! the allocation.

mod arguments;
mod bit;
mod json;
mod library;
mod msgpack;
mod packing;
#[cfg(test)]
mod tests;
mod values;
mod watch;

use std::cell::RefCell;
use std::time::Duration;

use arguments::{Arguments, Native};
use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::operation::Script;
use dkc_tablet::evaluation::{Ended, Host};
pub use library::library;
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, VmState};
pub use watch::too_slow;
use watch::{Watch, check_time, end};

/// The stack of a thread that runs scripts: Lua nests 200 calls of C with a buffer each, and patterns and
/// JSON nest on top.
pub const STACK_BYTES: usize = 8 * 1024 * 1024;
/// Of one interpreter, garbage included.
const MEMORY_MAX_BYTES: usize = 128 * 1024 * 1024;
/// An interpreter that holds more after a script is not worth keeping.
const KEPT_MAX_BYTES: usize = 8 * 1024 * 1024;
const INSTRUCTIONS_PER_CHECK: u32 = 1000;
/// Frames that are searched for the line of an error.
const FRAMES_MAX: usize = 16;
const CHUNK_NAME: &str = "@user_script";
/// Lua's own words.
const NO_MEMORY: &str = "not enough memory";
/// Of the line `#!lua flags=…`. The others are about states that a cluster does not have.
const FLAGS: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The name of a script.
pub fn digest(source: &[u8]) -> Bytes {
    sha1_smol::Sha1::from(source).digest().to_string().into()
}

/// Whether it compiles; if not, what its client is told.
pub fn check(source: &[u8]) -> Result<(), String> {
    let lua = limited(StdLib::NONE).map_err(|error| format!("ERR {error}"))?;
    compile(&lua, split_header(source)?.1, lua.globals()).map(drop)
}

/// Keeps the scripts that it has compiled. Those of different namespaces never share one.
pub struct Interpreter {
    lua: Lua,
    environment: Table,
    run: Function,
    register: Function,
    compiled: Table,
}

impl Interpreter {
    pub fn new() -> Result<Interpreter, Ended> {
        Interpreter::with_sandbox().map_err(failure)
    }

    fn with_sandbox() -> mlua::Result<Interpreter> {
        let lua = limited(StdLib::TABLE | StdLib::STRING | StdLib::MATH)?;
        let given = lua.create_table()?;
        let sha1: &[(&str, Native)] = &[("sha1hex", |lua, all| {
            Ok(mlua::Value::String(lua.create_string(digest(&all.text(1)?.as_bytes()))?))
        })];
        for (library, natives) in [
            ("redis", sha1),
            ("cjson", json::NATIVES),
            ("cmsgpack", msgpack::NATIVES),
            ("struct", packing::NATIVES),
            ("bit", bit::NATIVES),
        ] {
            let table = lua.create_table()?;
            for &(name, native) in natives {
                table.set(
                    name,
                    lua.create_function(move |lua, (all, count)| {
                        check_time(lua)?;
                        raised_by_lua(lua, native(lua, &Arguments { name, all, count }))
                    })?,
                )?;
            }
            given.set(library, table)?;
        }
        let check_time = lua.create_function(|lua, ()| check_time(lua))?;
        let words = lua.create_function(|_, error: mlua::Value| Ok(error.as_error().map(words_of)))?;
        let line = lua.create_function(|lua, ()| Ok(line(lua)))?;
        let sandbox = lua.load(include_str!("sandbox.lua")).set_name("=sandbox");
        let (environment, run, register) =
            sandbox.call((given, mlua::Value::NULL, check_time, words, line))?;
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK), |lua, _| {
            self::check_time(lua).map(|()| VmState::Continue)
        })?;
        Ok(Interpreter { environment, run, register, compiled: lua.create_table()?, lua })
    }

    pub fn is_worth_keeping(&self) -> bool {
        self.lua.used_memory() <= KEPT_MAX_BYTES
    }

    /// What a script returns; an error of its own is a value, too.
    pub fn run(&self, script: &Script, timeout: Duration, host: &mut dyn Host) -> Result<Value, Ended> {
        self.watched(timeout, || self.run_watched(script, host))
    }

    fn watched<T>(&self, timeout: Duration, work: impl FnOnce() -> mlua::Result<T>) -> Result<T, Ended> {
        self.lua.set_app_data(Watch::start(timeout));
        let returned = work();
        match self.lua.remove_app_data::<Watch>().and_then(|watch| watch.ended) {
            Some(ended) => Err(ended),
            None => returned.map_err(failure),
        }
    }

    fn script(&self, script: &Script, host: &mut dyn Host) -> mlua::Result<Result<Function, String>> {
        let digest = self.lua.create_string(&script.digest)?;
        let function = split_header(&script.source).and_then(|(flags, code)| {
            flags.iter().for_each(|flag| declare(flag, host));
            self.compiled.raw_get(&digest).or_else(|_| compile(&self.lua, code, self.environment.clone()))
        });
        if let Ok(function) = &function {
            self.compiled.raw_set(&digest, function)?;
        }
        Ok(function)
    }

    fn run_watched(&self, script: &Script, host: &mut dyn Host) -> mlua::Result<Value> {
        let lua = &self.lua;
        let (function, name) = match &script.caller.function {
            Some(name) => (self.function(script, name, host)?, name.as_bytes()),
            None => (self.script(script, host)?, &script.digest[..]),
        };
        let function = match function {
            Ok(function) => function,
            Err(why) => return Ok(Value::error(why)),
        };
        let (keys, arguments) = (values::texts(lua, &script.keys)?, values::texts(lua, &script.arguments)?);
        let host = RefCell::new(host);
        let (returned, is_resp3): (mlua::Value, bool) = lua.scope(|scope| {
            let call = scope.create_function(|lua, (all, count, is_resp3, only_asks)| {
                check_time(lua)?;
                let answer = match values::command(&Arguments { name: "call", all, count }) {
                    Ok(Ok(words)) if only_asks => host.borrow().may_call(&words),
                    Ok(Ok(words)) => host.borrow_mut().call(&words).map_err(|ended| end(lua, ended))?,
                    Ok(Err(why)) => Value::error(why),
                    Err(error) => return raised_by_lua(lua, Err(error)),
                };
                raised_by_lua(lua, values::to_lua(lua, answer, is_resp3))
            })?;
            self.run.call((
                function,
                lua.create_string(name)?,
                keys,
                arguments,
                call,
                script.caller.function.is_some(),
            ))
        })?;
        values::from_lua(lua, returned, is_resp3)
    }
}

fn limited(libraries: StdLib) -> mlua::Result<Lua> {
    let lua = Lua::new_with(libraries, LuaOptions::new())?;
    lua.set_memory_limit(MEMORY_MAX_BYTES)?;
    Ok(lua)
}

fn compile(lua: &Lua, code: &[u8], environment: Table) -> Result<Function, String> {
    // The parser of Lua 5.1 does not anchor the chunk's name while it works.
    let _name: Option<LuaString> = lua.create_string(CHUNK_NAME).ok();
    let chunk = lua.load(code).set_name(CHUNK_NAME).set_mode(ChunkMode::Text).set_environment(environment);
    chunk
        .into_function()
        .map_err(|error| format!("ERR Error compiling script (new function): {}", words_of(&error)))
}

/// Tells the host about a flag of the script or function that is about to run.
fn declare(flag: &str, host: &mut dyn Host) {
    match flag {
        "no-writes" => host.forbid_writes(),
        "allow-oom" => host.allow_oom(),
        _ => {}
    }
}

/// The flags in a first line `#!lua`, and the code behind it.
fn split_header(source: &[u8]) -> Result<(Vec<&'static str>, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Ok((Vec::new(), source));
    }
    let (header, code) =
        source.split_at(source.iter().position(|byte| *byte == b'\n').ok_or("ERR Invalid script shebang")?);
    let header = String::from_utf8_lossy(header);
    let mut words = header.split_whitespace();
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut given = Vec::new();
    for word in words {
        let flags =
            word.strip_prefix("flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
        for flag in flags.split_terminator(',') {
            let known = FLAGS.into_iter().find(|known| *known == flag);
            given.push(known.ok_or_else(|| format!("ERR Unexpected flag in script shebang: {flag}"))?);
        }
    }
    Ok((given, code))
}

/// Returns an error as a second result, for `sandbox.lua` to raise. An error that mlua raises keeps a
/// traceback in Rust's memory until Lua collects it, and a script can make both the size and the delay large.
fn raised_by_lua(
    lua: &Lua,
    result: mlua::Result<mlua::Value>,
) -> mlua::Result<(mlua::Value, Option<String>)> {
    let error = match result {
        Ok(value) => return Ok((value, None)),
        Err(error) => words_of(&error),
    };
    let error = match line(lua) {
        Some(line) if error != NO_MEMORY => format!("user_script:{line}: {error}"),
        _ => error,
    };
    Ok((mlua::Value::Nil, Some(error)))
}

fn failure(error: mlua::Error) -> Ended {
    match words_of(&error) {
        words if words.starts_with(NO_MEMORY) => {
            Ended::because(format_args!("needs more than {MEMORY_MAX_BYTES} bytes of memory"))
        }
        words => Ended::because(format_args!("failed: {}", words.lines().next().unwrap_or_default())),
    }
}

fn words_of(error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, .. } => words_of(cause),
        mlua::Error::RuntimeError(message) | mlua::Error::SyntaxError { message, .. } => message.clone(),
        mlua::Error::MemoryError(_) => NO_MEMORY.to_owned(),
        other => other.to_string(),
    }
}

/// Where the script is; unknown behind a tail call.
fn line(lua: &Lua) -> Option<usize> {
    (1..FRAMES_MAX).find_map(|level| {
        lua.inspect_stack(level, |frame| {
            frame.current_line().filter(|_| frame.source().source.as_deref() == Some(CHUNK_NAME))
        })?
    })
}
