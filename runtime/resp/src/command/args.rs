//! Provides the cursor with which parsers consume the words of a command.

use bytes::Bytes;
use dkc_kv::Expiry;
use dkc_kv::decimal::parse_float;
use dkc_kv::number::parse_exact;
use dkc_kv::operation::Span;

use super::{ErrorMessage, NOT_AN_INTEGER, NOT_POSITIVE, SYNTAX, arity_error};

/// Units of time, in milliseconds.
pub(crate) const SECONDS: i64 = 1000;
pub(crate) const MILLISECONDS: i64 = 1;

/// A cursor over the words of one command. `at` is the index of the next word.
pub(crate) struct Args<'a> {
    /// The name in the command's row, for error messages and for the slave. Parsers do not branch on it. A
    /// parser that serves several rows gets their differences as arguments.
    pub name: &'static str,
    pub all: &'a [Bytes],
    pub at: usize,
    pub seed: u64,
}

impl Args<'_> {
    /// Returns the name without its subcommand.
    pub(crate) fn command(&self) -> &'static str {
        self.name.split_once('|').map_or(self.name, |(command, _)| command)
    }

    pub(crate) fn left(&self) -> usize {
        self.all.len() - self.at
    }

    pub(crate) fn next(&mut self) -> Result<Bytes, ErrorMessage> {
        let word = self.all.get(self.at).cloned().ok_or(SYNTAX)?;
        self.at += 1;
        Ok(word)
    }

    /// Consumes all remaining words.
    pub(crate) fn rest(&mut self) -> Vec<Bytes> {
        let rest = self.all[self.at..].to_vec();
        self.at = self.all.len();
        rest
    }

    /// Consumes all remaining words as pairs. An odd number of words is an error.
    pub(crate) fn pairs(&mut self) -> Result<Vec<(Bytes, Bytes)>, ErrorMessage> {
        let (pairs, []) = self.all[self.at..].as_chunks() else { return Err(arity_error(self.name)) };
        self.at = self.all.len();
        Ok(pairs.iter().map(|[name, value]| (name.clone(), value.clone())).collect())
    }

    /// Consumes the next word if it equals `word`, ignoring case.
    pub(crate) fn takes(&mut self, word: &str) -> bool {
        let is_match = self.all.get(self.at).is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes()));
        self.at += usize::from(is_match);
        is_match
    }

    /// Consumes and returns the next word if it is one of `keywords`, ignoring case.
    pub(crate) fn takes_any(&mut self, keywords: &[&'static str]) -> Option<&'static str> {
        keywords.iter().copied().find(|word| self.takes(word))
    }

    /// Like [`Self::takes_any`], but returns the value that `choices` pairs with the keyword.
    pub(crate) fn takes_choice<T, const N: usize>(&mut self, choices: [(&str, T); N]) -> Option<T> {
        choices.into_iter().find(|(word, _)| self.takes(word)).map(|(_, value)| value)
    }

    pub(crate) fn integer(&mut self) -> Result<i64, ErrorMessage> {
        parse_exact(&self.next()?).ok_or(NOT_AN_INTEGER)
    }

    /// Parses a number of elements. Despite the function's name, 0 is allowed.
    pub(crate) fn positive(&mut self) -> Result<u64, ErrorMessage> {
        let number = parse_exact(&self.next()?).ok_or(NOT_POSITIVE)?;
        u64::try_from(number).map_err(|_| NOT_POSITIVE)
    }

    pub(crate) fn float(&mut self) -> Result<f64, ErrorMessage> {
        let number = parse_float(&self.next()?);
        number.ok_or("ERR value is not a valid float".into())
    }

    pub(crate) fn span(&mut self) -> Result<Span, ErrorMessage> {
        Ok(Span { start: self.integer()?, end: self.integer()? })
    }

    /// Checks that no words remain.
    pub(crate) fn end(&self) -> Result<(), ErrorMessage> {
        if self.left() == 0 { Ok(()) } else { Err(SYNTAX) }
    }

    /// Parses a count, followed by that many keys.
    pub(crate) fn counted_keys(&mut self) -> Result<Vec<Bytes>, ErrorMessage> {
        let count = parse_exact(&self.next()?).filter(|count| *count > 0);
        let count = count.ok_or("ERR numkeys should be greater than 0")? as usize;
        if count > self.left() {
            return Err(SYNTAX);
        }
        let keys = self.all[self.at..self.at + count].to_vec();
        self.at += count;
        Ok(keys)
    }

    pub(crate) fn bad_expiry(&self) -> ErrorMessage {
        format!("ERR invalid expire time in '{}' command", self.name).into()
    }

    /// Parses an expiry whose number must be greater than 0.
    pub(crate) fn expiry(&mut self, unit_ms: i64, is_absolute: bool) -> Result<Expiry, ErrorMessage> {
        let number = self.integer()?;
        if number <= 0 {
            return Err(self.bad_expiry());
        }
        self.expiry_of(number, unit_ms, is_absolute)
    }

    /// Parses an expiry whose number may be 0 or negative.
    pub(crate) fn any_expiry(&mut self, unit_ms: i64, is_absolute: bool) -> Result<Expiry, ErrorMessage> {
        let number = self.integer()?;
        self.expiry_of(number, unit_ms, is_absolute)
    }

    fn expiry_of(&self, number: i64, unit_ms: i64, is_absolute: bool) -> Result<Expiry, ErrorMessage> {
        let ms = number.checked_mul(unit_ms).ok_or_else(|| self.bad_expiry())?;
        // The sum with the current time must still fit into an i64.
        if !is_absolute && ms > i64::MAX / 2 {
            return Err(self.bad_expiry());
        }
        Ok(match u64::try_from(ms) {
            // A negative time is in the past. Use 1, because a stored time of 0 means "never".
            Err(_) => Expiry::At(1),
            Ok(ms) if is_absolute => Expiry::At(ms.max(1)),
            Ok(ms) => Expiry::After(ms),
        })
    }
}
