//! Reads the commands of an append-only file.
//!
//! *Invariant:* memory grows with the bytes that were read, never with a length that the file claims.
//!
//! *Invariant:* the commands of a transaction are returned only once its `EXEC` has been read.

use std::collections::VecDeque;
use std::io::{BufRead, Read as _};

use bytes::Bytes;

use super::input::read_failure;

/// Line length limit, longer than any valid line with a count, a length or an annotation.
const LINE_MAX_BYTES: u64 = 1024;
/// Argument size limit: twice the default of Redis's `proto-max-bulk-len`.
const ARGUMENT_MAX_BYTES: u64 = 1024 * 1024 * 1024;
/// Length of the hexadecimal marker that `redis-cli --rdb -` writes after the snapshot.
const END_MARKER_BYTES: usize = 40;

/// The name of a command, and its arguments.
pub(crate) type Command = Vec<Bytes>;

pub(crate) struct Commands<R> {
    from: R,
    /// The offset of the next unread byte.
    at: u64,
    /// The offset just after the last complete command or transaction.
    complete_at: u64,
    ready: VecDeque<Command>,
}

impl<R: BufRead> Commands<R> {
    /// `at` is the offset of the first command in the file.
    pub(crate) fn new(from: R, at: u64) -> Commands<R> {
        Commands { from, at, complete_at: at, ready: VecDeque::new() }
    }

    /// Returns the next command, or `None` at the end of the file.
    pub(crate) fn next(&mut self) -> Result<Option<Command>, String> {
        let mut transaction: Option<VecDeque<Command>> = None;
        while self.ready.is_empty() {
            let Some(command) = self.command(transaction.is_some())? else { return Ok(None) };
            let is = |name: &str| command[0].eq_ignore_ascii_case(name.as_bytes());
            if is("multi") {
                transaction.get_or_insert_default();
            } else if is("exec") {
                self.ready = transaction.take().unwrap_or_default();
            } else if is("discard") {
                transaction = None;
            } else {
                transaction.as_mut().unwrap_or(&mut self.ready).push_back(command);
            }
            if transaction.is_none() {
                self.complete_at = self.at;
            }
        }
        Ok(self.ready.pop_front())
    }

    /// Returns the offset just after the last command or transaction from which a command was returned.
    pub(crate) fn position(&self) -> u64 {
        self.complete_at
    }

    /// Returns whether the next command belongs to the same transaction as the last one.
    pub(crate) fn is_in_transaction(&self) -> bool {
        !self.ready.is_empty()
    }

    pub(crate) fn input(&mut self) -> &mut R {
        &mut self.from
    }

    /// Describes the unfinished command or transaction that ends the file, if any. Call this after the last
    /// command.
    pub(crate) fn truncation(&self) -> Option<String> {
        let (at, bytes) = (self.complete_at, self.at - self.complete_at);
        (bytes > 0).then(|| format!("it is cut short: the last {bytes} bytes, from byte {at}, are an unfinished command or transaction"))
    }

    /// Reads one command. Returns `None` if the file ends before the command does.
    fn command(&mut self, is_in_transaction: bool) -> Result<Option<Command>, String> {
        let count = loop {
            let line = self.line()?;
            let is_marker = line.len() == END_MARKER_BYTES && line.iter().all(u8::is_ascii_hexdigit);
            if line.is_empty() {
                return Ok(None);
            } else if !(is_marker || line.starts_with(b"#") || line.trim_ascii().is_empty()) {
                break self.number(b'*', &line, 1..=u64::from(u32::MAX))?;
            } else if !is_in_transaction {
                self.complete_at = self.at;
            }
        };
        let Some(count) = count else { return Ok(None) };
        let mut command = Vec::new();
        for _ in 0..count {
            let line = self.line()?;
            let Some(length) = self.number(b'$', &line, 0..=ARGUMENT_MAX_BYTES)? else { return Ok(None) };
            let mut argument = Vec::new();
            let read = self.from.by_ref().take(length + 2).read_to_end(&mut argument);
            self.at += read.map_err(|error| read_failure(&error))? as u64;
            if (argument.len() as u64) < length + 2 {
                return Ok(None);
            }
            if argument.split_off(length as usize) != b"\r\n" {
                return Err(damage_message(self.at - 2));
            }
            command.push(argument.into());
        }
        Ok(Some(command))
    }

    /// Reads one line, including its line feed. Only the last line of the file may lack one.
    fn line(&mut self) -> Result<Vec<u8>, String> {
        let mut line = Vec::new();
        let read = self.from.by_ref().take(LINE_MAX_BYTES).read_until(b'\n', &mut line);
        let bytes = read.map_err(|error| read_failure(&error))? as u64;
        if bytes == LINE_MAX_BYTES {
            return Err(damage_message(self.at));
        }
        self.at += bytes;
        Ok(line)
    }

    /// Parses the number after `mark` in the line that was just read. Returns `None` if the file ends inside
    /// the line.
    fn number(
        &self,
        mark: u8,
        line: &[u8],
        valid: std::ops::RangeInclusive<u64>,
    ) -> Result<Option<u64>, String> {
        let Some((first, rest)) = line.split_first() else { return Ok(None) };
        let digits = rest.trim_ascii_end();
        let is_number = *first == mark && digits.iter().all(u8::is_ascii_digit);
        if is_number && !line.ends_with(b"\n") {
            return Ok(None);
        }
        let number = std::str::from_utf8(digits).ok().and_then(|digits| digits.parse().ok());
        match number.filter(|number| is_number && valid.contains(number)) {
            Some(number) => Ok(Some(number)),
            None => Err(damage_message(self.at - line.len() as u64)),
        }
    }
}

fn damage_message(at: u64) -> String {
    format!(
        "byte {at}: expected a command of an append-only file; if Redis wrote the file, redis-check-aof can repair it"
    )
}
