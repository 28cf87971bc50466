//! Converts between Redis replies and Lua values, following the rules of Redis's "Lua API reference".

use bytes::Bytes;
use dkc_kv::decimal::score_text;
use dkc_kv::{SCRIPT_DEPTH_MAX, Score, VALUE_MAX_BYTES_LIMIT, Value};
use dkc_tablet::double_answer_max_bytes;

use crate::error::{Result, fail};
use crate::lua::{Item, Slot, Stack};

/// Pushes a table with one field, such as `{ok = "OK"}`.
fn push_marked<'s>(
    stack: &mut Stack<'s>,
    mark: &[u8],
    push: impl FnOnce(&mut Stack<'s>) -> Result<()>,
) -> Result<()> {
    let table = stack.push_table(0)?;
    stack.push_text(mark)?;
    push(stack)?;
    stack.set_field(table)
}

/// Pushes a table with these keys and values.
fn push_map<'v>(stack: &mut Stack<'_>, mut all: impl Iterator<Item = [&'v Value; 2]>) -> Result<()> {
    let table = stack.push_table(0)?;
    all.try_for_each(|pair| {
        pair.into_iter().try_for_each(|half| push_reply(stack, half, true))?;
        stack.set_field(table)
    })
}

pub(crate) fn push_reply(stack: &mut Stack<'_>, reply: &Value, is_resp3: bool) -> Result<()> {
    let push_list = |stack: &mut Stack<'_>, all: &[Value]| {
        stack.push_list(all.iter(), |stack, element| push_reply(stack, element, is_resp3))
    };
    match reply {
        Value::Text(text) => stack.push_text(text),
        Value::Integer(number) => stack.push_number(*number as f64),
        Value::Nil | Value::NilArray if is_resp3 => stack.push_nil(),
        Value::Nil | Value::NilArray => stack.push_boolean(false),
        Value::Boolean(is) => stack.push_boolean(*is),
        Value::Remaining { .. } => fail("the host returns TTLs as numbers"),
        Value::Word(word) => push_marked(stack, b"ok", |stack| stack.push_text(word)),
        Value::Error(text) => push_marked(stack, b"err", |stack| stack.push_text(text)),
        Value::Fault(fault) => {
            push_marked(stack, b"err", |stack| stack.push_text(fault.to_string().as_bytes()))
        }
        Value::Double(score) if is_resp3 => push_marked(stack, b"double", |stack| stack.push_number(score.0)),
        Value::Double(score) => stack.push_text(score_text(score.0).as_bytes()),
        Value::Set(all) if is_resp3 => push_marked(stack, b"set", |stack| {
            push_map(stack, all.iter().map(|it| [it, &Value::Boolean(true)]))
        }),
        Value::Map(all) | Value::Keyed(all) if is_resp3 => push_marked(stack, b"map", |stack| {
            push_map(stack, all.as_chunks().0.iter().map(<[_; 2]>::each_ref))
        }),
        Value::Pairs(all) if is_resp3 => stack.push_list(all.chunks(2), push_list),
        Value::Keyed(all) => stack.push_list(all.chunks(2), push_list),
        Value::Array(all) | Value::Set(all) | Value::Map(all) | Value::Pairs(all) => push_list(stack, all),
    }
}

/// Converts a script's return value.
pub(crate) fn reply_of(stack: &mut Stack<'_>, slot: Slot, is_resp3: bool) -> Result<Value> {
    ReturnConverter { is_resp3, bytes: 0 }.value(stack, slot, SCRIPT_DEPTH_MAX)
}

/// Limits the size of the reply.
struct ReturnConverter {
    is_resp3: bool,
    bytes: usize,
}

impl ReturnConverter {
    fn reserve(&mut self, bytes: usize) -> Result<()> {
        self.bytes += bytes;
        // The tablet then applies the limit of the cluster's `value_max_bytes`.
        if self.bytes > double_answer_max_bytes(VALUE_MAX_BYTES_LIMIT) {
            fail("its answer is too large")
        } else {
            Ok(())
        }
    }

    fn value(&mut self, stack: &mut Stack<'_>, slot: Slot, depth: u8) -> Result<Value> {
        self.reserve(size_of::<Value>())?;
        Ok(match stack.get(slot) {
            Item::Boolean(is) if self.is_resp3 => Value::Boolean(is),
            Item::Boolean(true) => Value::Integer(1),
            Item::Number(number) => Value::Integer(number as i64),
            Item::Text(text) => Value::Text(self.text(text)?),
            Item::Table if depth == 0 => Value::Error("ERR reached lua stack limit".into()),
            Item::Table => {
                let top = stack.top();
                let value = self.table(stack, slot, depth - 1)?;
                stack.pop(stack.top() - top);
                value
            }
            _ => Value::Nil,
        })
    }

    fn text(&mut self, text: &[u8]) -> Result<Bytes> {
        self.reserve(text.len())?;
        Ok(Bytes::copy_from_slice(text))
    }

    fn line(&mut self, text: &[u8]) -> Result<Bytes> {
        self.reserve(text.len())?;
        Ok(text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }).collect())
    }

    fn table(&mut self, stack: &mut Stack<'_>, table: Slot, depth: u8) -> Result<Value> {
        stack.watch().check()?;
        if let Item::Text(text) = field(stack, table, b"err")? {
            return Ok(Value::Error(self.text(text)?));
        }
        if let Item::Text(text) = field(stack, table, b"ok")? {
            return Ok(Value::Word(self.line(text)?));
        }
        if let Item::Number(number) = field(stack, table, b"double")? {
            return Ok(Value::Double(Score(number)));
        }
        if let Item::Text(digits) = field(stack, table, b"big_number")? {
            return Ok(Value::Text(self.line(digits)?));
        }
        if let Some(verbatim) = inner_table(stack, table, b"verbatim_string")?
            && let Item::Text(_) = field(stack, verbatim, b"format")?
            && let Item::Text(text) = field(stack, verbatim, b"string")?
        {
            return Ok(Value::Text(self.text(text)?));
        }
        let mut all = Vec::new();
        let mut add =
            |stack: &mut Stack<'_>, slot| self.value(stack, slot, depth).map(|value| all.push(value));
        if let Some(map) = inner_table(stack, table, b"map")? {
            stack.for_each(map, |stack, name, value| add(stack, name).and_then(|()| add(stack, value)))?;
            return Ok(Value::Map(all));
        }
        if let Some(set) = inner_table(stack, table, b"set")? {
            stack.for_each(set, |stack, member, _| add(stack, member))?;
            return Ok(Value::Set(all));
        }
        stack.for_each_element(table, add)?;
        Ok(Value::Array(all))
    }
}

/// Pushes a field, and returns it.
fn field<'a>(stack: &'a mut Stack<'_>, table: Slot, name: &[u8]) -> Result<Item<'a>> {
    let slot = stack.push_field(table, name)?;
    Ok(stack.get(slot))
}

/// Pushes a field, and returns its slot if it is a table.
fn inner_table(stack: &mut Stack<'_>, table: Slot, name: &[u8]) -> Result<Option<Slot>> {
    Ok((field(stack, table, name)? == Item::Table).then(|| stack.top()))
}
