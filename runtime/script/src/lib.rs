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
//!  sandbox.lua ──▶ the client's code ──▶ redis.call ──▶ commands.rs ──▶ Host (the tablet)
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
//! - *Invariant:* Lua's memory limit does not cover memory that Rust allocates for a script, so Rust checks
//!   the size before each such allocation.
//!
//! # Where to start reading
//!
//! 1. [`Interpreter::run()`] is the entry point, and connects a script to its host.
//! 2. `sandbox.lua` defines everything that a script can see and call.
//! 3. `lua.rs` is the only way to Lua's stack, and explains why that is safe.
//! 4. `commands.rs` implements `redis.call`, and `values.rs` converts between Redis replies and Lua values.
//! 5. `watch.rs` shows how a script is aborted.

mod arguments;
mod bit;
mod caller;
mod commands;
mod error;
mod json;
mod library;
mod lua;
mod msgpack;
mod packing;
mod publishing;
mod small_blocks;
#[cfg(test)]
mod tests;
mod values;
mod watch;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use bytes::Bytes;
use caller::Caller;
use dkc_kv::Value;
use dkc_kv::operation::Script;
use dkc_tablet::evaluation::{Host, ScriptAbort};
use error::Error;
pub use library::library;
use lua::{CHUNK_NAME, Item, Lua, Native, Slot, Stack};
pub use publishing::may_publish;
pub use watch::too_slow;

/// The stack size for a thread that runs scripts. Lua nests up to 200 C calls with a buffer each, and pattern
/// matching and JSON recurse on top of that.
pub const STACK_BYTES: usize = 8 * 1024 * 1024;
/// The memory limit of one interpreter, including uncollected garbage.
const MEMORY_MAX_BYTES: usize = 128 * 1024 * 1024;
/// An interpreter that uses more memory than this after a script is discarded.
const REUSE_MAX_BYTES: usize = 8 * 1024 * 1024;
/// The size of the state of `math.random`.
const RANDOM_STATE_BITS: u32 = 48;
/// The flags that a line `#!lua flags=…` may have. Only the first two have an effect. The others concern
/// Redis states that dkc does not have.
const FLAGS: [&str; 5] = ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// The slots of the values that an interpreter keeps. `sandbox.lua` returns the first three.
const ENVIRONMENT: Slot = 1;
const RUN: Slot = 2;
const REGISTER: Slot = 3;
/// The compiled scripts and libraries, by their digests.
const COMPILED: Slot = 4;

const LIBRARIES: [(&str, &[Native]); 6] = [
    ("redis", commands::NATIVES),
    ("os", &[("clock", push_clock)]),
    ("cjson", json::NATIVES),
    ("cmsgpack", msgpack::NATIVES),
    ("struct", packing::NATIVES),
    ("bit", bit::NATIVES),
];
/// The functions that only `sandbox.lua` calls. Every native function checks the time before it starts.
const HELPERS: &[Native] = &[
    ("check_time", |_| Ok(())),
    ("line", |stack| stack.line().map_or(Ok(()), |line| stack.push_number(line.into()))),
];

/// The slot of a function, or the error for the client.
type Found = Result<Slot, String>;

/// Returns a script's SHA-1 digest in hexadecimal, which `EVALSHA` uses as its name.
pub fn digest(source: &[u8]) -> Bytes {
    sha1_smol::Sha1::from(source).digest().to_string().into()
}

/// Checks that a script compiles. The error is the text for the client.
pub fn check(source: &[u8]) -> Result<(), String> {
    compile(&mut Lua::new(MEMORY_MAX_BYTES).stack(), split_header(source)?.1, None).map(drop)
}

/// A sandboxed Lua state with a cache of compiled scripts. Different namespaces must never share an
/// interpreter.
pub struct Interpreter {
    lua: Lua,
}

impl Interpreter {
    /// Creates a Lua state and installs the sandbox and the libraries.
    pub fn new() -> Result<Interpreter, ScriptAbort> {
        let mut lua = Lua::new(MEMORY_MAX_BYTES);
        push_sandbox(&mut lua.stack()).map_err(failure)?;
        lua.keep_values();
        Ok(Interpreter { lua })
    }

    /// Whether the interpreter uses little enough memory to be kept for the next script.
    pub fn is_worth_keeping(&self) -> bool {
        self.lua.used_bytes() <= REUSE_MAX_BYTES
    }

    /// Runs a script or function, and returns its result. An error that the script raises is returned as an
    /// error value. `Err` means that the script was aborted, for example by the timeout.
    pub fn run(
        &mut self,
        script: &Script,
        timeout: Duration,
        host: &mut dyn Host,
    ) -> Result<Value, ScriptAbort> {
        with_limits(&mut self.lua.stack(), timeout, |stack| call_script(stack, script, host))
    }
}

/// Pushes the values that an interpreter keeps.
fn push_sandbox(stack: &mut Stack<'_>) -> error::Result<()> {
    let load = |stack: &mut Stack<'_>, source: &str| stack.load(source.as_bytes(), c"=sandbox", None);
    stack.open_libraries()?;
    load(stack, include_str!("sandbox.lua"))?;
    let libraries = stack.push_table(0)?;
    for (name, natives) in LIBRARIES {
        stack.push_text(name.as_bytes())?;
        let library = stack.push_table(0)?;
        for native in natives {
            stack.push_text(native.0.as_bytes())?;
            stack.push_native(native)?;
            stack.set_field(library)?;
        }
        stack.set_field(libraries)?;
    }
    stack.push_null()?;
    HELPERS.iter().try_for_each(|native| stack.push_native(native))?;
    load(stack, include_str!("cjson.lua"))?;
    load(stack, include_str!("random.lua"))?;
    stack.call(stack.top() - 1, 3)?;
    stack.push_table(0).map(drop)
}

fn push_clock(stack: &mut Stack<'_>) -> error::Result<()> {
    static STARTED: LazyLock<Instant> = LazyLock::new(Instant::now);
    stack.push_number(STARTED.elapsed().as_secs_f64())
}

fn with_limits<T>(
    stack: &mut Stack<'_>,
    timeout: Duration,
    work: impl FnOnce(&mut Stack<'_>) -> error::Result<T>,
) -> Result<T, ScriptAbort> {
    stack.memory_limit().set(MEMORY_MAX_BYTES);
    stack.watch().start(timeout);
    let returned = work(stack);
    stack.watch().stop().map_or_else(|| returned.map_err(failure), Err)
}

/// Pushes the value that is cached under a digest. If there is none, `make` pushes it.
fn cached(
    stack: &mut Stack<'_>,
    digest: &[u8],
    make: impl FnOnce(&mut Stack<'_>) -> error::Result<Found>,
) -> error::Result<Found> {
    let known = stack.push_field(COMPILED, digest)?;
    if stack.get(known) != Item::Nil {
        return Ok(Ok(known));
    }
    let made = make(stack)?;
    if let Ok(slot) = made {
        stack.push_text(digest)?;
        stack.push_copy(slot)?;
        stack.set_field(COMPILED)?;
    }
    Ok(made)
}

fn push_script(stack: &mut Stack<'_>, script: &Script, host: &mut dyn Host) -> error::Result<Found> {
    let (flags, code) = match split_header(&script.source) {
        Ok(parts) => parts,
        Err(reason) => return Ok(Err(reason)),
    };
    flags.iter().for_each(|flag| pass_flag_to_host(flag.as_bytes(), host));
    cached(stack, &script.digest, |stack| Ok(compile(stack, code, Some(ENVIRONMENT))))
}

fn call_script(stack: &mut Stack<'_>, script: &Script, host: &mut dyn Host) -> error::Result<Value> {
    let (function, name) = match &script.caller.function {
        Some(name) => (library::push_function(stack, script, name, host)?, name.as_bytes()),
        None => (push_script(stack, script, host)?, &script.digest[..]),
    };
    let function = match function {
        Ok(function) => function,
        Err(reason) => return Ok(Value::error(reason)),
    };
    stack.push_copy(RUN)?;
    let run = stack.top();
    stack.push_copy(function)?;
    stack.push_text(name)?;
    for texts in [&script.keys, &script.arguments] {
        stack.push_list(texts.iter(), |stack, text| stack.push_text(text))?;
    }
    stack.push_boolean(script.caller.function.is_some())?;
    stack.push_number((script.seed % (1 << RANDOM_STATE_BITS)) as f64)?;
    let mut caller = Caller { host, is_resp3: false, words: Vec::new() };
    stack.call_for(&mut caller, stack.top() - run)?;
    values::reply_of(stack, run, caller.is_resp3)
}

fn compile(stack: &mut Stack<'_>, code: &[u8], environment: Option<Slot>) -> Found {
    match stack.load(code, CHUNK_NAME, environment) {
        Ok(()) => Ok(stack.top()),
        Err(error) => Err(format!("ERR Error compiling script (new function): {}", error.text())),
    }
}

/// Passes a flag of the script or function that is about to run to the host. Only `no-writes` and `allow-oom`
/// have an effect.
fn pass_flag_to_host(flag: &[u8], host: &mut dyn Host) {
    match flag {
        b"no-writes" => host.forbid_writes(),
        b"allow-oom" => host.allow_oom(),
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

fn failure(error: Error) -> ScriptAbort {
    match error {
        Error::NoMemory => {
            ScriptAbort::because(format_args!("needs more than {MEMORY_MAX_BYTES} bytes of memory"))
        }
        _ => {
            ScriptAbort::because(format_args!("failed: {}", error.text().lines().next().unwrap_or_default()))
        }
    }
}
