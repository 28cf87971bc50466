//! Loads the libraries of `FUNCTION LOAD`. A library's code runs once in each interpreter to register its
//! functions, and cannot call commands while it does so.

use std::time::Duration;

use dkc_kv::operation::Script;
use dkc_resp::settings;
use dkc_resp::settings::Library;
use dkc_tablet::evaluation::Host;
use mlua::{Function, LuaString, Table};

use super::arguments::fail;
use super::{FLAGS, Interpreter, compile, digest, pass_flag_to_host};

/// The time limit for a library's top-level code, which is the same as in Redis.
const LOAD_TIMEOUT: Duration = Duration::from_millis(500);
/// The limit on the total size of the names, descriptions and flags of one library.
const DESCRIBED_MAX_BYTES: usize = 4 * 1024 * 1024;
const BAD_NAME: &str = "Library names can only contain letters, numbers, or underscores(_) and must be at least one character long";

fn is_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Returns the library's name from the first line, and the code after that line.
fn split_header(source: &[u8]) -> Result<(&str, &str), String> {
    let source = std::str::from_utf8(source).map_err(|_| "ERR the code of a library is UTF-8")?;
    let source = source.strip_prefix("#!").ok_or("ERR Missing library metadata")?;
    let (header, code) = source.split_at(source.find('\n').ok_or("ERR Invalid library metadata")?);
    let (mut parts, mut name) = (header.split_whitespace(), None);
    let engine = parts.next().unwrap_or_default();
    for word in parts {
        let (_, given) = word
            .split_once('=')
            .filter(|(key, _)| key.eq_ignore_ascii_case("name"))
            .ok_or_else(|| format!("ERR Invalid metadata value given: {word}"))?;
        if name.replace(given.trim_matches('"')).is_some() {
            return Err("ERR Invalid metadata value, name argument was given multiple times".into());
        }
    }
    match name.ok_or("ERR Library name was not given")? {
        name if !is_name(name) => Err(format!("ERR {BAD_NAME}")),
        _ if !engine.eq_ignore_ascii_case("lua") => Err(format!("ERR Engine '{engine}' not found")),
        name => Ok((name, code)),
    }
}

/// Copies the name, description and flags of one registered function out of Lua, and adds their size to
/// `bytes`. Fails if that exceeds `DESCRIBED_MAX_BYTES`. Lua stores a string only once, however many
/// functions or flags refer to it, so Lua's memory limit does not bound the copies.
fn describe_function(function: &Table, bytes: &mut usize) -> mlua::Result<settings::Function> {
    let mut copy = |text: LuaString| {
        *bytes += size_of::<String>() + text.as_bytes().len();
        if *bytes > DESCRIBED_MAX_BYTES { fail("too large") } else { Ok(text.to_str()?.to_owned()) }
    };
    let flags: Table = function.raw_get(4)?;
    Ok(settings::Function {
        name: copy(function.raw_get(1)?)?,
        description: function.raw_get::<Option<LuaString>>(3)?.map(&mut copy).transpose()?,
        flags: flags.sequence_values().map(|flag| copy(flag?)).collect::<mlua::Result<_>>()?,
    })
}

/// Runs a library's code, and returns its name and the functions that it registers. The error is the text for
/// the client.
pub fn library(source: &[u8]) -> Result<(String, Library), String> {
    let name = split_header(source)?.0.to_owned();
    let interpreter = Interpreter::new().map_err(|ended| ended.0)?;
    let registered = interpreter
        .with_timeout(LOAD_TIMEOUT, || interpreter.register_functions(source))
        .map_err(|_| "ERR FUNCTION LOAD timeout")??;
    let mut bytes = 0;
    let functions: mlua::Result<Vec<_>> =
        registered.sequence_values().map(|function| describe_function(&function?, &mut bytes)).collect();
    let refused = |reason: &str| Err(format!("ERR Error registering functions: ERR {reason}"));
    match functions {
        Err(_) if bytes > DESCRIBED_MAX_BYTES => {
            refused(&format!("names, descriptions and flags have more than {DESCRIBED_MAX_BYTES} bytes"))
        }
        Err(_) => refused("description and flags must be strings"),
        Ok(all) if all.is_empty() => Err("ERR No functions registered".into()),
        Ok(all) if !all.iter().all(|function| is_name(&function.name)) => refused(BAD_NAME),
        Ok(all)
            if !all
                .iter()
                .flat_map(|function| &function.flags)
                .all(|flag| FLAGS.contains(&flag.as_str())) =>
        {
            refused("unknown flag given")
        }
        Ok(functions) => {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            Ok((name, Library { source: text(source), digest: text(&digest(source)), functions }))
        }
    }
}

impl Interpreter {
    /// Runs a library's code, and returns a table of its functions, indexed both by position and by lowercase
    /// name. Each function is a list of name, callback, description and flags.
    fn register_functions(&self, source: &[u8]) -> mlua::Result<Result<Table, String>> {
        let code = match split_header(source)
            .and_then(|(_, code)| compile(&self.lua, code.as_bytes(), self.environment.clone()))
        {
            Ok(code) => code,
            Err(reason) => return Ok(Err(reason.replacen("script (new function)", "function", 1))),
        };
        let (registered, reason): (Option<Table>, LuaString) = self.register.call(code)?;
        Ok(registered
            .ok_or_else(|| format!("ERR Error registering functions: ERR {}", reason.to_string_lossy())))
    }

    pub(super) fn function(
        &self,
        script: &Script,
        name: &str,
        host: &mut dyn Host,
    ) -> mlua::Result<Result<Function, String>> {
        let digest = self.lua.create_string(&script.digest)?;
        let registered = match self
            .compiled
            .raw_get(&digest)
            .map(Ok)
            .or_else(|_| self.register_functions(&script.source))?
        {
            Ok(registered) => registered,
            Err(reason) => return Ok(Err(reason)),
        };
        self.compiled.raw_set(digest, &registered)?;
        let Ok(function) = registered.raw_get::<Table>(name.to_ascii_lowercase()) else {
            return Ok(Err("ERR Function not found".into()));
        };
        function.raw_get::<Vec<String>>(4)?.iter().for_each(|flag| pass_flag_to_host(flag, host));
        function.raw_get(2).map(Ok)
    }
}
