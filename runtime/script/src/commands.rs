//! Implements the functions of the library `redis` that reach the host, such as `redis.call`.

use bytes::{Bytes, BytesMut};
use dkc_kv::Value;
use dkc_kv::decimal::score_text;
use dkc_kv::number::decimal;

use crate::arguments::check_size;
use crate::error::{Error, Result};
use crate::lua::{Item, Native, Stack};
use crate::values::push_reply;
use crate::{MEMORY_MAX_BYTES, digest};

pub(crate) const NATIVES: &[Native] = &[
    ("call", |stack| call(stack, Call::Raising)),
    ("pcall", |stack| call(stack, Call::Protected)),
    ("acl_check_cmd", |stack| call(stack, Call::PermissionCheck)),
    ("setresp", set_version),
    ("sha1hex", sha1),
];

/// A script that gets a larger string from a command may exceed the memory limit by twice the string's size.
/// Job queues decode a job and encode it again, which takes three copies.
const LARGE_TEXT_BYTES: usize = MEMORY_MAX_BYTES / 8;
/// The words of a command share one buffer up to this size. Beyond it, a key would keep a value in memory.
const SHARED_MAX_BYTES: usize = 16 * 1024;
/// The room for the digits of most numbers.
const NUMBER_BYTES: usize = 20;

#[derive(PartialEq)]
enum Call {
    Raising,
    /// An error is the result.
    Protected,
    PermissionCheck,
}

fn call(stack: &mut Stack<'_>, kind: Call) -> Result<()> {
    stack.with_caller(|stack, caller| {
        caller.words.clear();
        let answer = match copy_words(stack, &mut caller.words)? {
            Some(reason) => Value::error(reason),
            None if kind == Call::PermissionCheck => caller.host.may_call(&caller.words),
            None => caller.host.call(&caller.words).map_err(|reason| stack.watch().abort(reason))?,
        };
        if let Value::Text(text) = &answer
            && text.len() > LARGE_TEXT_BYTES
        {
            stack.memory_limit().update(|limit| limit.max(MEMORY_MAX_BYTES + 2 * text.len()));
        }
        push_reply(stack, &answer, caller.is_resp3)?;
        let is_error = matches!(answer, Value::Error(_) | Value::Fault(_));
        if is_error && kind != Call::Protected { Err(Error::Pushed) } else { Ok(()) }
    })
}

/// Converts the arguments into a command. Returns the error for the script if they are invalid.
fn copy_words(stack: &Stack<'_>, words: &mut Vec<Bytes>) -> Result<Option<&'static str>> {
    let arguments = Vec::from_iter((0..stack.argument_count()).map(|place| stack.argument(place + 1)));
    let mut bytes = 0;
    for argument in &arguments {
        bytes += match argument {
            Item::Text(text) => text.len(),
            Item::Number(_) => NUMBER_BYTES,
            _ => return Ok(Some("ERR Lua redis lib command arguments must be strings or integers")),
        };
    }
    check_size(bytes)?;
    let mut shared = (bytes <= SHARED_MAX_BYTES).then(|| BytesMut::with_capacity(bytes));
    for argument in arguments {
        let mut own = BytesMut::new();
        let out = shared.as_mut().unwrap_or(&mut own);
        match argument {
            Item::Number(number) => put_number(number, out),
            Item::Text(text) => out.extend_from_slice(text),
            _ => unreachable!("the first loop has refused it"),
        }
        words.push(shared.as_mut().map_or(own, BytesMut::split).freeze());
    }
    Ok(words.is_empty().then_some("ERR Please specify at least one argument for this redis lib call"))
}

/// Formats a number that a script passes to a command, as Redis 7.4 does. An integer up to 2^62 keeps all its
/// digits.
fn put_number(number: f64, out: &mut BytesMut) {
    let magnitude = number.abs() as u64;
    if magnitude as f64 != number.abs() || magnitude > 1 << 62 {
        return out.extend_from_slice(shortest_text(number).as_bytes());
    }
    if number < 0.0 {
        out.extend_from_slice(b"-");
    }
    let (digits, start) = decimal(magnitude);
    out.extend_from_slice(&digits[start..]);
}

/// Returns the fewest digits that identify a number, in the layout of `fpconv_dtoa`.
fn shortest_text(number: f64) -> String {
    let scientific = format!("{number:e}");
    let Some((mantissa, exponent)) = scientific.split_once('e') else { return score_text(number) };
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let decimals = mantissa.bytes().filter(u8::is_ascii_digit).count() as i32 - 1 - exponent;
    let is_plain = if decimals <= 0 { decimals > -8 } else { decimals < 7 || exponent.abs() < 4 };
    if is_plain { number.to_string() } else { format!("{mantissa}e{exponent:+}") }
}

/// Raises an error as a failed command does.
fn raise(stack: &mut Stack<'_>, error: &str) -> Result<()> {
    push_reply(stack, &Value::error(error), false).and(Err(Error::Pushed))
}

fn set_version(stack: &mut Stack<'_>) -> Result<()> {
    stack.with_caller(|stack, caller| {
        caller.is_resp3 = match stack.argument_as_number(1) {
            Some(2.0) => false,
            Some(3.0) => true,
            _ => return raise(stack, "ERR RESP version must be 2 or 3."),
        };
        Ok(())
    })
}

fn sha1(stack: &mut Stack<'_>) -> Result<()> {
    if stack.argument_count() != 1 {
        return raise(stack, "ERR wrong number of arguments");
    }
    // Any other value, such as the `false` of an absent key, counts as the empty string.
    let text = stack.argument_as_text(1).unwrap_or_default();
    stack.push_text(&digest(text))
}
