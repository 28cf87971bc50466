//! Runs the Lua scripts and functions of Redis clients in a sandbox.
//!
//! Scripts see the environment of Redis 7.0: Lua 5.1 with `redis`, `cjson`, `cmsgpack`, `struct` and `bit`. A
//! tablet's leader runs them through `dkc-services`. Slaves use [`check`], [`digest`] and [`library()`] to
//! validate code when a client loads it. The crate knows nothing about data or replication. It passes each
//! `redis.call` to a [`Host`], and [`dkc_tablet::evaluation`] executes the command and records its effects.
//! The caller provides the thread and the timeout.
//!
//! ```text
//!  Script (source, KEYS, ARGV)
//!     │
//!     ▼
//!  Interpreter::run ──▶ compile, or reuse by SHA-1
//!     │
//!     ▼
//!  sandbox.lua ──▶ the client's code ──▶ redis.call ──▶ values.rs ──▶ Host (the tablet)
//!     │                │          └────▶ cjson, cmsgpack, struct, bit (written in Rust)
//!     │                └─ every 1,000 instructions ──▶ watch.rs (time limit)
//!     ▼
//!  Ok(Value): the result, or the script's own error
//!  Err(ScriptAbort): aborted by a limit or by the host
//! ```
//!
//! # Invariants
//!
//! - *Invariant:* a script cannot access files, load bytecode or catch its own abort. The host discards the
//!   effects of an aborted script (S1).
//! - *Invariant:* Rust holds a bounded number of Lua values at a time, because mlua panics at 8,000. Lists
//!   therefore cross the boundary as tables.
//! - *Invariant:* Lua's memory limit does not cover memory that Rust allocates for a script, so Rust checks
//!   the size before each such allocation.
//!
//! # Where to start reading
//!
//! 1. [`Interpreter::run()`] is the entry point, and connects a script to its host.
//! 2. `sandbox.lua` defines everything that a script can see and call.
//! 3. `values.rs` converts between Redis replies and Lua values.
//! 4. `watch.rs` shows how a script is aborted.
//! 5. `arguments.rs` has the calling convention and size checks of the libraries written in Rust.

mod arguments;
mod bit;
mod json;
mod library;
mod msgpack;
mod packing;
mod plain_command;
mod publishing;
#[cfg(test)]
mod tests;
mod values;
mod watch;

use std::cell::{Cell, RefCell};
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use arguments::{Arguments, Native};
use bytes::Bytes;
use dkc_kv::Value;
use dkc_kv::operation::Script;
use dkc_tablet::evaluation::{Host, ScriptAbort};
pub use library::library;
use mlua::chunk::ChunkMode;
use mlua::{Function, HookTriggers, Lua, LuaOptions, LuaString, StdLib, Table, VmState};
pub use publishing::may_publish;
pub use watch::too_slow;
use watch::{Watch, check_time, end};

/// The stack size for a thread that runs scripts. Lua nests up to 200 C calls with a buffer each, and pattern
/// matching and JSON recurse on top of that.
pub const STACK_BYTES: usize = 8 * 1024 * 1024;
/// The memory limit of one interpreter, including uncollected garbage.
const MEMORY_MAX_BYTES: usize = 128 * 1024 * 1024;
/// A script that gets a larger string from a command may exceed that limit by twice the string's size. Job
/// queues decode a job and encode it again, which takes three copies.
const LARGE_TEXT_BYTES: usize = MEMORY_MAX_BYTES / 8;
/// An interpreter that uses more memory than this after a script is discarded.
const REUSE_MAX_BYTES: usize = 8 * 1024 * 1024;
const INSTRUCTIONS_PER_CHECK: u32 = 1000;
/// The number of stack frames that are searched for the line of an error.
const FRAMES_MAX: usize = 16;
/// The size of the state of `math.random`.
const RANDOM_STATE_BITS: u32 = 48;
const CHUNK_NAME: &str = "@user_script";
/// The text of Lua's own out-of-memory error.
const NO_MEMORY: &str = "not enough memory";
/// The flags that a line `#!lua flags=…` may have. Only the first two have an effect. The others concern
/// Redis states that dkc does not have.
const FLAGS: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// Returns a script's SHA-1 digest in hexadecimal, which `EVALSHA` uses as its name.
pub fn digest(source: &[u8]) -> Bytes {
    sha1_smol::Sha1::from(source).digest().to_string().into()
}

/// Checks that a script compiles. The error is the text for the client.
pub fn check(source: &[u8]) -> Result<(), String> {
    let lua = limited_lua(StdLib::NONE).map_err(|error| format!("ERR {error}"))?;
    compile(&lua, split_header(source)?.1, lua.globals()).map(drop)
}

/// A sandboxed Lua state with a cache of compiled scripts. Different namespaces must never share an
/// interpreter.
pub struct Interpreter {
    lua: Lua,
    environment: Table,
    run: Function,
    register: Function,
    compiled: Table,
}

impl Interpreter {
    /// Creates a Lua state and installs the sandbox and the libraries.
    pub fn new() -> Result<Interpreter, ScriptAbort> {
        Interpreter::with_sandbox().map_err(failure)
    }

    fn with_sandbox() -> mlua::Result<Interpreter> {
        let lua = limited_lua(StdLib::TABLE | StdLib::STRING | StdLib::MATH)?;
        let given = lua.create_table()?;
        let sha1: &[(&str, Native)] = &[("sha1hex", |lua, all| {
            if all.count != 1 {
                return arguments::fail("wrong number of arguments");
            }
            // Any other value, such as the `false` of an absent key, counts as the empty string.
            let digest = all.text(1).map_or_else(|_| digest(b""), |text| digest(&text.as_bytes()));
            Ok(mlua::Value::String(lua.create_string(digest)?))
        })];
        static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
        let os: &[(&str, Native)] =
            &[("clock", |_, _| Ok(mlua::Value::Number(STARTED.elapsed().as_secs_f64())))];
        for (library, natives) in [
            ("redis", sha1),
            ("os", os),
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
        let parts = lua.create_function(|_, error: mlua::Value| Ok(error.as_error().map(error_message)))?;
        let line = lua.create_function(|lua, ()| Ok(line(lua)))?;
        let chunk = |source: &'static str| lua.load(source).set_name("=sandbox");
        let (environment, run, register) = chunk(include_str!("sandbox.lua")).call((
            given,
            mlua::Value::NULL,
            check_time,
            parts,
            line,
            plain_command::staging_function(&lua)?,
            chunk(include_str!("cjson.lua")).into_function()?,
            chunk(include_str!("random.lua")).into_function()?,
        ))?;
        lua.set_global_hook(HookTriggers::new().every_nth_instruction(INSTRUCTIONS_PER_CHECK), |lua, _| {
            self::check_time(lua).map(|()| VmState::Continue)
        })?;
        Ok(Interpreter { environment, run, register, compiled: lua.create_table()?, lua })
    }

    /// Whether the interpreter uses little enough memory to be kept for the next script.
    pub fn is_worth_keeping(&self) -> bool {
        self.lua.used_memory() <= REUSE_MAX_BYTES
    }

    /// Runs a script or function, and returns its result. An error that the script raises is returned as an
    /// error value. `Err` means that the script was aborted, for example by the timeout.
    pub fn run(&self, script: &Script, timeout: Duration, host: &mut dyn Host) -> Result<Value, ScriptAbort> {
        self.with_timeout(timeout, || self.call_script(script, host))
    }

    fn with_timeout<T>(
        &self,
        timeout: Duration,
        work: impl FnOnce() -> mlua::Result<T>,
    ) -> Result<T, ScriptAbort> {
        self.lua.set_app_data(Watch::start(timeout));
        let returned = work();
        match self.lua.remove_app_data::<Watch>().and_then(|watch| watch.ended) {
            Some(ended) => Err(ended),
            None => returned.map_err(failure),
        }
    }

    fn script(&self, script: &Script, host: &mut dyn Host) -> mlua::Result<Result<Function, String>> {
        let digest = self.lua.create_string(&script.digest)?;
        let (flags, code) = match split_header(&script.source) {
            Ok(parts) => parts,
            Err(reason) => return Ok(Err(reason)),
        };
        flags.iter().for_each(|flag| pass_flag_to_host(flag, host));
        if let Some(function) = self.compiled.raw_get(&digest)? {
            return Ok(Ok(function));
        }
        let function = compile(&self.lua, code, self.environment.clone());
        if let Ok(function) = &function {
            self.compiled.raw_set(&digest, function)?;
        }
        Ok(function)
    }

    fn call_script(&self, script: &Script, host: &mut dyn Host) -> mlua::Result<Value> {
        let lua = &self.lua;
        let (function, name) = match &script.caller.function {
            Some(name) => (self.function(script, name, host)?, name.as_bytes()),
            None => (self.script(script, host)?, &script.digest[..]),
        };
        let function = match function {
            Ok(function) => function,
            Err(reason) => return Ok(Value::error(reason)),
        };
        let (keys, arguments) = (values::texts(lua, &script.keys)?, values::texts(lua, &script.arguments)?);
        let (host, largest_text_bytes) = (RefCell::new(host), Cell::new(LARGE_TEXT_BYTES));
        let result: mlua::Result<(mlua::Value, bool)> = lua.scope(|scope| {
            let call = scope.create_function(|lua, (is_resp3, all, count, is_permission_check)| {
                check_time(lua)?;
                let command = match (all, count) {
                    (Some(all), Some(count)) => values::command(&Arguments { name: "call", all, count }),
                    _ => Ok(Ok(plain_command::staged())),
                };
                let answer = match command {
                    Ok(Ok(parts)) if is_permission_check => host.borrow().may_call(&parts),
                    Ok(Ok(parts)) => host.borrow_mut().call(&parts).map_err(|ended| end(lua, ended))?,
                    Ok(Err(reason)) => Value::error(reason),
                    Err(error) => return raised_by_lua(lua, Err(error)),
                };
                if let Value::Text(text) = &answer
                    && text.len() > largest_text_bytes.get()
                {
                    largest_text_bytes.set(text.len());
                    lua.set_memory_limit(MEMORY_MAX_BYTES + 2 * text.len())?;
                }
                raised_by_lua(lua, values::to_lua(lua, answer, is_resp3))
            })?;
            self.run.call((
                function,
                lua.create_string(name)?,
                keys,
                arguments,
                call,
                script.caller.function.is_some(),
                (script.seed % (1 << RANDOM_STATE_BITS)) as f64,
            ))
        });
        let answer = result.and_then(|(returned, is_resp3)| values::from_lua(lua, returned, is_resp3));
        lua.set_memory_limit(MEMORY_MAX_BYTES)?;
        answer
    }
}

fn limited_lua(libraries: StdLib) -> mlua::Result<Lua> {
    let lua = Lua::new_with(libraries, LuaOptions::new())?;
    lua.set_memory_limit(MEMORY_MAX_BYTES)?;
    Ok(lua)
}

fn compile(lua: &Lua, code: &[u8], environment: Table) -> Result<Function, String> {
    // The parser of Lua 5.1 does not protect the chunk's name from the garbage collector, so this holds a
    // reference to the name while the code is compiled.
    let _name: Option<LuaString> = lua.create_string(CHUNK_NAME).ok();
    let chunk = lua.load(code).set_name(CHUNK_NAME).set_mode(ChunkMode::Text).set_environment(environment);
    chunk
        .into_function()
        .map_err(|error| format!("ERR Error compiling script (new function): {}", error_message(&error)))
}

/// Passes a flag of the script or function that is about to run to the host. Only `no-writes` and `allow-oom`
/// have an effect.
fn pass_flag_to_host(flag: &str, host: &mut dyn Host) {
    match flag {
        "no-writes" => host.forbid_writes(),
        "allow-oom" => host.allow_oom(),
        _ => {}
    }
}

/// Returns the flags in an optional first line `#!lua`, and the code after that line.
fn split_header(source: &[u8]) -> Result<(Vec<&'static str>, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Ok((Vec::new(), source));
    }
    let (header, code) =
        source.split_at(source.iter().position(|byte| *byte == b'\n').ok_or("ERR Invalid script shebang")?);
    let header = String::from_utf8_lossy(header);
    let mut parts = header.split_whitespace();
    if let Some(engine) = parts.next().filter(|engine| *engine != "#!lua") {
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut given = Vec::new();
    for word in parts {
        let flags =
            word.strip_prefix("flags=").ok_or_else(|| format!("ERR Unknown lua shebang option: {word}"))?;
        for flag in flags.split_terminator(',') {
            let known = FLAGS.into_iter().find(|known| *known == flag);
            given.push(known.ok_or_else(|| format!("ERR Unexpected flag in script shebang: {flag}"))?);
        }
    }
    Ok((given, code))
}

/// Returns an error's text, with the script's line, as a second result for `sandbox.lua` to raise. An error
/// that mlua raises would keep a traceback in Rust's memory, outside Lua's limit, until Lua collects it. A
/// script can make both the size and the delay large.
fn raised_by_lua(
    lua: &Lua,
    result: mlua::Result<mlua::Value>,
) -> mlua::Result<(mlua::Value, Option<String>)> {
    let error = match result {
        Ok(value) => return Ok((value, None)),
        Err(error) => error_message(&error),
    };
    let error = match line(lua) {
        Some(line) if error != NO_MEMORY => format!("user_script:{line}: {error}"),
        _ => error,
    };
    Ok((mlua::Value::Nil, Some(error)))
}

fn failure(error: mlua::Error) -> ScriptAbort {
    match error_message(&error) {
        parts if parts.starts_with(NO_MEMORY) => {
            ScriptAbort::because(format_args!("needs more than {MEMORY_MAX_BYTES} bytes of memory"))
        }
        parts => ScriptAbort::because(format_args!("failed: {}", parts.lines().next().unwrap_or_default())),
    }
}

/// Returns an error's message without mlua's wrapping and traceback.
fn error_message(error: &mlua::Error) -> String {
    match error {
        mlua::Error::CallbackError { cause, .. } => error_message(cause),
        mlua::Error::RuntimeError(message) | mlua::Error::SyntaxError { message, .. } => message.clone(),
        mlua::Error::MemoryError(_) => NO_MEMORY.to_owned(),
        other => other.to_string(),
    }
}

/// Returns the script's current line. A tail call can make it unknown.
fn line(lua: &Lua) -> Option<usize> {
    (1..FRAMES_MAX).find_map(|level| {
        lua.inspect_stack(level, |frame| {
            frame.current_line().filter(|_| frame.source().source.as_deref() == Some(CHUNK_NAME))
        })?
    })
}
