//! Provides the checks of arguments and sizes for the Lua libraries that are written in Rust.

use dkc_kv::OPERATIONS_MAX_BYTES;

use crate::error::{Error, Result};
use crate::lua::{Item, Slot, Stack};

/// The maximum nesting of tables that are encoded or decoded, which bounds the recursion.
pub(crate) const DEPTH_MAX: usize = 128;

/// Arguments are counted from 1, as in Lua.
impl<'s> Stack<'s> {
    pub(crate) fn text(&mut self, place: usize) -> Result<&'s [u8]> {
        self.argument_as_text(place).ok_or_else(|| self.bad(place, "string expected"))
    }

    pub(crate) fn number(&self, place: usize) -> Result<f64> {
        self.argument_as_number(place).ok_or_else(|| self.bad(place, "number expected"))
    }

    pub(crate) fn number_or(&self, place: usize, default: f64) -> Result<f64> {
        if self.argument(place) == Item::Nil { Ok(default) } else { self.number(place) }
    }

    pub(crate) fn bad(&self, place: usize, reason: &str) -> Error {
        Error::Message(format!("bad argument #{place} to '{}' ({reason})", self.name).into())
    }

    /// Returns the number of keys in a table, and the greatest key if all keys are positive integers.
    pub(crate) fn shape(&mut self, table: Slot) -> Result<(usize, Option<usize>)> {
        // A size limit does not help here: a large table that was emptied takes long to walk, but adds
        // nothing to the output.
        self.watch().check()?;
        let (mut count, mut greatest) = (0, Some(0));
        self.for_each(table, |stack, key, _| {
            count += 1;
            greatest = match stack.get(key) {
                Item::Number(index) if index >= 1.0 && index.fract() == 0.0 => {
                    greatest.map(|greatest| greatest.max(index as usize))
                }
                _ => None,
            };
            Ok(())
        })?;
        Ok((count, greatest))
    }

    /// Calls `visit` with the slot of each element of a list, up to the first nil.
    pub(crate) fn for_each_element(
        &mut self,
        table: Slot,
        mut visit: impl FnMut(&mut Self, Slot) -> Result<()>,
    ) -> Result<()> {
        for place in 1.. {
            let element = self.push_element(table, place)?;
            if self.get(element) == Item::Nil {
                break;
            }
            visit(self, element)?;
            self.pop(self.top() + 1 - element);
        }
        self.pop(1);
        Ok(())
    }

    /// Pushes a list, with one value from `push` for each element.
    pub(crate) fn push_list<T>(
        &mut self,
        all: impl ExactSizeIterator<Item = T>,
        mut push: impl FnMut(&mut Self, T) -> Result<()>,
    ) -> Result<()> {
        let list = self.push_table(all.len())?;
        (1..).zip(all).try_for_each(|(place, element)| {
            push(self, element)?;
            self.set_element(list, place)
        })
    }
}

/// Fails if a buffer would be too large. Lua's memory limit does not cover buffers that Rust builds, and a
/// table may refer to one large string many times. The limit fits a command with the largest value.
pub(crate) fn check_size(bytes: usize) -> Result<()> {
    if bytes > OPERATIONS_MAX_BYTES { Err(Error::NoMemory) } else { Ok(()) }
}

/// Appends bytes if the result stays within the limit of `check_size`.
pub(crate) fn append(out: &mut Vec<u8>, bytes: &[u8]) -> Result<()> {
    check_size(out.len() + bytes.len())?;
    out.extend_from_slice(bytes);
    Ok(())
}
