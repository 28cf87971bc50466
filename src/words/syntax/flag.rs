//! Splits a word such as `--name=c0` or `-nc0` into an option and its value, for all stages of the grammar.

use clap::{Arg, Command};

use super::slots;
use crate::words::spellings::{OPTIONS, rows};

/// A word that is an option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Flag<'w> {
    /// The name or letter, without dashes.
    pub name: &'w str,
    /// The rest of the word. After a letter that takes no value, these are more letters.
    pub value: Option<&'w str>,
    pub is_long: bool,
}

impl<'w> Flag<'w> {
    /// Returns `None` for a bare word. `--` is a long option without a name.
    pub(crate) fn parse(word: &'w str) -> Option<Flag<'w>> {
        if let Some(long) = word.strip_prefix("--") {
            let (name, value) =
                long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)));
            return Some(Flag { name, value, is_long: true });
        }
        let letters = word.strip_prefix('-')?;
        let letter = letters.chars().next().filter(|letter| letter.is_alphabetic())?;
        let (name, rest) = letters.split_at(letter.len_utf8());
        let value = Some(rest.strip_prefix('=').unwrap_or(rest)).filter(|value| !value.is_empty());
        Some(Flag { name, value, is_long: false })
    }

    /// Finds the command's option by its own name or by a synonym.
    pub(crate) fn find(&self, command: &'static Command) -> Option<&'static Arg> {
        let others = rows(OPTIONS, self.name).flat_map(|names| names.split(' '));
        std::iter::once(self.name).chain(others).find_map(|name| slots::option(command, name))
    }

    /// Returns whether the next word is the value of this option.
    pub(crate) fn takes_next_word(&self, arg: &Arg) -> bool {
        slots::takes_value(arg) && self.value.is_none()
    }
}

/// A negative number and `-` are values.
pub(crate) fn is_option(word: &str) -> bool {
    Flag::parse(word).is_some()
}
