//! Loads the libraries of `FUNCTION LOAD`. A library's code runs once in each interpreter to register its
//! functions, and cannot call commands while it does so.

use std::time::Duration;

use dkc_kv::operation::Script;
use dkc_resp::settings;
use dkc_resp::settings::Library;
use dkc_tablet::evaluation::Host;

use super::error::{self, fail};
use super::lua::{Item, Slot, Stack};
use super::{
    ENVIRONMENT, FLAGS, Found, Interpreter, REGISTER, cached, compile, digest, pass_flag_to_host, with_limits,
};

/// The time limit for a library's top-level code, which is the same as in Redis.
const LOAD_TIMEOUT: Duration = Duration::from_millis(500);
/// The limit on the total size of the names, descriptions and flags of one library.
const DESCRIBED_MAX_BYTES: usize = 4 * 1024 * 1024;
/// The places in the list that describes a registered function.
const NAME: usize = 1;
const CALLBACK: usize = 2;
const DESCRIPTION: usize = 3;
const FLAG_LIST: usize = 4;
const NOT_FOUND: &str = "ERR Function not found";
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
fn describe_function(
    stack: &mut Stack<'_>,
    function: Slot,
    bytes: &mut usize,
) -> error::Result<settings::Function> {
    let mut copy = |stack: &Stack<'_>, slot| {
        let text = match stack.get(slot) {
            Item::Text(text) => str::from_utf8(text).or_else(fail)?.to_owned(),
            Item::Number(number) => number.to_string(),
            _ => return fail("not a string"),
        };
        *bytes += size_of::<String>() + text.len();
        if *bytes > DESCRIBED_MAX_BYTES { fail("too large") } else { Ok(text) }
    };
    let (name, description) =
        (stack.push_element(function, NAME)?, stack.push_element(function, DESCRIPTION)?);
    let mut described = settings::Function {
        name: copy(stack, name)?,
        description: (stack.get(description) != Item::Nil).then(|| copy(stack, description)).transpose()?,
        flags: Vec::new(),
    };
    for_each_flag(stack, function, |stack, flag| copy(stack, flag).map(|flag| described.flags.push(flag)))?;
    Ok(described)
}

fn for_each_flag<'s>(
    stack: &mut Stack<'s>,
    function: Slot,
    visit: impl FnMut(&mut Stack<'s>, Slot) -> error::Result<()>,
) -> error::Result<()> {
    let flags = stack.push_element(function, FLAG_LIST)?;
    if stack.get(flags) == Item::Table { stack.for_each_element(flags, visit) } else { fail("not a list") }
}

/// Runs a library's code, and returns its name and the functions that it registers. The error is the text for
/// the client.
pub fn library(source: &[u8]) -> Result<(String, Library), String> {
    let name = split_header(source)?.0.to_owned();
    let mut interpreter = Interpreter::new().map_err(|ended| ended.0)?;
    let stack = &mut interpreter.lua.stack();
    let registered = with_limits(stack, LOAD_TIMEOUT, |stack| register_functions(stack, source))
        .map_err(|_| "ERR FUNCTION LOAD timeout")??;
    let (mut bytes, mut all) = (0, Vec::new());
    let functions = stack
        .for_each_element(registered, |stack, function| {
            describe_function(stack, function, &mut bytes).map(|described| all.push(described))
        })
        .map(|()| all);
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

/// Runs a library's code, and pushes a table of its functions, indexed both by position and by lowercase
/// name.
fn register_functions(stack: &mut Stack<'_>, source: &[u8]) -> error::Result<Found> {
    stack.push_copy(REGISTER)?;
    let registered = stack.top();
    let compiled =
        split_header(source).and_then(|(_, code)| compile(stack, code.as_bytes(), Some(ENVIRONMENT)));
    if let Err(reason) = compiled {
        return Ok(Err(reason.replacen("script (new function)", "function", 1)));
    }
    stack.call(1, 2)?;
    Ok(match (stack.get(registered), stack.get(registered + 1)) {
        (Item::Table, _) => Ok(registered),
        (_, Item::Text(reason)) => {
            Err(format!("ERR Error registering functions: ERR {}", String::from_utf8_lossy(reason)))
        }
        _ => Err("ERR Error registering functions: ERR unknown error".into()),
    })
}

/// Pushes the callback of a function, and passes its flags to the host.
pub(super) fn push_function(
    stack: &mut Stack<'_>,
    script: &Script,
    name: &str,
    host: &mut dyn Host,
) -> error::Result<Found> {
    let registered = match cached(stack, &script.digest, |stack| register_functions(stack, &script.source))? {
        Ok(registered) => registered,
        Err(reason) => return Ok(Err(reason)),
    };
    let function = stack.push_field(registered, name.to_ascii_lowercase().as_bytes())?;
    if stack.get(function) != Item::Table {
        return Ok(Err(NOT_FOUND.into()));
    }
    for_each_flag(stack, function, |stack, flag| {
        if let Item::Text(flag) = stack.get(flag) {
            pass_flag_to_host(flag, host);
        }
        Ok(())
    })?;
    stack.push_element(function, CALLBACK).map(Ok)
}
