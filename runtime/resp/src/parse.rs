//! Splits a connection's input into commands, which are arrays of bulk strings or inline commands. The parser
//! remembers its progress, so it does not rescan the earlier arguments of a command that arrives in pieces.
//!
//! *Invariant:* a declared length allocates no memory, and the buffered input never exceeds the limits. An
//! argument that is too long is discarded as it arrives, and its command is refused.
//!
//! *Invariant:* no part of an HTTP request is executed. A web page can make a browser send a request whose
//! body contains commands.

use std::ops::Range;

use bytes::{Buf, Bytes, BytesMut};
use dkc_kv::{OPERATIONS_ROOM_BYTES, RESTORE_MAX_BYTES};

use crate::inline;
use crate::refusal::TOO_LARGE;

/// The maximum number of words in one command.
pub const ARGUMENTS_MAX: usize = 1024 * 1024;
/// The maximum length of an inline command, and of the header line of an array or bulk string.
const LINE_MAX_BYTES: usize = 64 * 1024;
/// The most arguments for which a parser keeps room between commands.
const SPARE_RANGES_MAX: usize = 16;
/// The maximum size of a whole command, without `OPERATIONS_ROOM_BYTES` for its name, key and options. It is
/// small enough to fit into one frame to a server.
pub const COMMAND_MAX_BYTES: usize = 64 * 1024 * 1024;

/// The result of [`Parser::next`]. For every variant except `NeedMore`, the parser has consumed the
/// corresponding input.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RespParseOutcome {
    /// The input does not contain a complete command yet.
    NeedMore {
        /// The minimum number of missing bytes, as a hint for reserving memory. It is at least 1.
        bytes_min: usize,
    },
    /// The words of a complete command. There is at least one.
    Command(Vec<Bytes>),
    /// A command was discarded because it exceeds a size limit. [`Parser::too_large_error`] has the message.
    TooLarge,
    /// A command was discarded after [`Parser::refuse`], for lack of memory.
    NoRoom,
    /// A protocol error. The caller sends this message and closes the connection.
    Broken(String),
    /// The client sent HTTP, or the parser has failed before. The caller closes the connection without a
    /// reply.
    Foreign,
}

/// An incremental parser for the input of one connection.
#[derive(Debug)]
pub struct Parser {
    value_max_bytes: usize,
    state: State,
    /// Whether anything other than empty lines has arrived.
    has_started: bool,
    /// The limit that caused the latest `RespParseOutcome::TooLarge`.
    exceeded: Limit,
    /// The ranges of the complete arguments of a partly parsed command, which are still in the input.
    found: Vec<Range<usize>>,
}

#[derive(Debug, Clone, Copy)]
enum Limit {
    Value,
    Payload,
    Command,
    Arguments,
}

#[derive(Debug)]
enum State {
    Start,
    /// A command is partly parsed, and its next argument begins at `at`.
    Strings {
        missing: usize,
        at: usize,
    },
    /// The rest of a refused command is being discarded.
    Swallowing {
        missing: usize,
        bytes: usize,
        outcome: RespParseOutcome,
    },
    Broken,
}

/// The reason why the end of a line was not found.
enum LineError {
    Missing,
    TooLong,
}

impl Parser {
    /// Creates a parser that refuses arguments longer than `value_max_bytes`, the cluster's parameter.
    pub fn new(value_max_bytes: usize) -> Parser {
        Parser {
            value_max_bytes,
            state: State::Start,
            has_started: false,
            exceeded: Limit::Value,
            found: Vec::new(),
        }
    }

    /// Returns the error message for the latest [`RespParseOutcome::TooLarge`]. It names the limit that the
    /// command exceeded.
    pub fn too_large_error(&self) -> String {
        let (subject, limit, parameter) = match self.exceeded {
            Limit::Value => ("value", self.value_max_bytes, " (value_max_bytes)"),
            Limit::Payload => ("payload of RESTORE", RESTORE_MAX_BYTES, ""),
            Limit::Command => ("command", COMMAND_MAX_BYTES, ""),
            Limit::Arguments => return format!("{TOO_LARGE}a command has at most {ARGUMENTS_MAX} arguments"),
        };
        format!("{TOO_LARGE}the {subject} is too large; the limit is {limit} bytes{parameter}")
    }

    /// Returns whether a new parser could continue with [`Self::consumed_start`] and the unconsumed input.
    pub fn is_replaceable(&self) -> bool {
        matches!(self.state, State::Start | State::Strings { .. })
    }

    /// Returns the part of an incomplete command that the parser has removed from the input.
    pub fn consumed_start(&self) -> Vec<u8> {
        let State::Strings { missing, .. } = &self.state else { return Vec::new() };
        format!("*{}\r\n", self.found.len() + missing).into_bytes()
    }

    /// Removes the next command from the input and returns it.
    pub fn next(&mut self, input: &mut BytesMut) -> RespParseOutcome {
        loop {
            let step = match &mut self.state {
                State::Broken => Some(RespParseOutcome::Foreign),
                State::Start => self.start(input),
                &mut State::Strings { missing, at } => self.strings(input, missing, at),
                State::Swallowing { .. } => self.discard_input(input),
            };
            if let Some(parsed) = step {
                if matches!(parsed, RespParseOutcome::Broken(_) | RespParseOutcome::Foreign) {
                    self.state = State::Broken;
                }
                return parsed;
            }
        }
    }

    /// Discards the partly received command, because the caller has no memory for the rest of it. Returns
    /// false if the parser is not inside an array, and so cannot find the end of the command.
    pub fn refuse(&mut self, input: &mut BytesMut) -> bool {
        let State::Strings { missing, at } = &self.state else { return false };
        let (missing, at) = (*missing, *at);
        input.advance(at.min(input.len()));
        self.start_discarding(missing, 0, RespParseOutcome::NoRoom);
        true
    }

    fn start(&mut self, input: &mut BytesMut) -> Option<RespParseOutcome> {
        match input.first() {
            None => Some(RespParseOutcome::NeedMore { bytes_min: 1 }),
            Some(b'*') => self.array(input),
            Some(_) => self.inline(input),
        }
    }

    fn inline(&mut self, input: &mut BytesMut) -> Option<RespParseOutcome> {
        let Some(end) = memchr::memchr(b'\n', &input[..input.len().min(LINE_MAX_BYTES)]) else {
            return Some(if input.len() < LINE_MAX_BYTES {
                RespParseOutcome::NeedMore { bytes_min: 1 }
            } else {
                protocol_error("too big inline request")
            });
        };
        let line = input.split_to(end + 1).freeze();
        let line = line[..end].strip_suffix(b"\r").unwrap_or(&line[..end]);
        let Some(args) = inline::words(line) else {
            return Some(protocol_error("unbalanced quotes in request"));
        };
        let first = args.first()?;
        // Redis only checks for `POST` and `Host:`. That misses other methods in HTTP/1.0, which needs no
        // `Host` header, so the first line is also checked for a request line.
        let is_http = !std::mem::replace(&mut self.has_started, true) && is_http_request_line(&args)
            || first.eq_ignore_ascii_case(b"post")
            || first.eq_ignore_ascii_case(b"host:");
        Some(if is_http { RespParseOutcome::Foreign } else { RespParseOutcome::Command(args) })
    }

    fn array(&mut self, input: &mut BytesMut) -> Option<RespParseOutcome> {
        let (count, end) = match parse_number_line(input, 1) {
            Err(LineError::Missing) => return Some(RespParseOutcome::NeedMore { bytes_min: 1 }),
            Err(LineError::TooLong) => return Some(protocol_error("too big mbulk count string")),
            Ok(found) => found,
        };
        let Some(count) = count.filter(|count| *count <= ARRAY_LENGTH_MAX) else {
            return Some(protocol_error("invalid multibulk length"));
        };
        input.advance(end);
        self.has_started = true;
        if count > ARGUMENTS_MAX as i64 {
            self.exceeded = Limit::Arguments;
            self.start_discarding(count as usize, 0, RespParseOutcome::TooLarge);
        } else if count > 0 {
            self.found.clear();
            return self.strings(input, count as usize, 0);
        }
        None
    }

    fn strings(
        &mut self,
        input: &mut BytesMut,
        mut missing: usize,
        mut at: usize,
    ) -> Option<RespParseOutcome> {
        let bytes = &input[..];
        while missing > 0 {
            let (length, begin) = match string_head(bytes, at) {
                Ok(head) => head,
                Err(parsed) => {
                    self.state = State::Strings { missing, at };
                    return Some(parsed);
                }
            };
            let (string, end) = (begin..begin + length, begin + length + 2);
            if let Some(limit) = exceeded_limit(bytes, &self.found, string.clone(), self.value_max_bytes) {
                input.advance(begin);
                self.exceeded = limit;
                self.start_discarding(missing - 1, length + 2, RespParseOutcome::TooLarge);
                return None;
            }
            if bytes.len() < end {
                self.state = State::Strings { missing, at };
                return Some(RespParseOutcome::NeedMore { bytes_min: end - bytes.len() });
            }
            self.found.push(string);
            (missing, at) = (missing - 1, end);
        }
        let frame = input.split_to(at).freeze();
        let args = self.found.iter().map(|range| frame.slice(range.clone())).collect();
        if self.found.capacity() > SPARE_RANGES_MAX {
            self.found = Vec::new();
        }
        self.state = State::Start;
        Some(RespParseOutcome::Command(args))
    }

    /// Discards the next `bytes` of the input and `missing` further strings, and then returns `outcome`.
    fn start_discarding(&mut self, missing: usize, bytes: usize, outcome: RespParseOutcome) {
        (self.state, self.found) = (State::Swallowing { missing, bytes, outcome }, Vec::new());
    }

    fn discard_input(&mut self, input: &mut BytesMut) -> Option<RespParseOutcome> {
        let State::Swallowing { missing, bytes, outcome } = &mut self.state else { return None };
        loop {
            let now = (*bytes).min(input.len());
            input.advance(now);
            *bytes -= now;
            if *bytes > 0 {
                return Some(RespParseOutcome::NeedMore { bytes_min: 1 });
            }
            if *missing == 0 {
                let outcome = outcome.clone();
                self.state = State::Start;
                return Some(outcome);
            }
            let (length, begin) = match string_head(input, 0) {
                Ok(head) => head,
                Err(parsed) => return Some(parsed),
            };
            input.advance(begin);
            *missing -= 1;
            *bytes = length + 2;
        }
    }
}

/// Checks the next string of a command, whose earlier strings are at `found`. The payload of `RESTORE` holds
/// a whole collection, so it has its own limit.
#[inline]
fn exceeded_limit(
    input: &[u8],
    found: &[Range<usize>],
    next: Range<usize>,
    value_max_bytes: usize,
) -> Option<Limit> {
    if next.len() <= value_max_bytes && next.end <= COMMAND_MAX_BYTES {
        return None;
    }
    let is_restore = found.first().is_some_and(|name| input[name.clone()].eq_ignore_ascii_case(b"restore"));
    let (limit, max_bytes) = match found.len() {
        3 if is_restore => (Limit::Payload, RESTORE_MAX_BYTES),
        _ => (Limit::Value, value_max_bytes),
    };
    if next.len() > max_bytes {
        Some(limit)
    } else {
        (next.end > COMMAND_MAX_BYTES + OPERATIONS_ROOM_BYTES).then_some(Limit::Command)
    }
}

/// Returns whether the words form an HTTP request line, such as `PUT /path HTTP/1.0`.
fn is_http_request_line(args: &[Bytes]) -> bool {
    let version = args.get(2..).and_then(<[Bytes]>::last).and_then(|last| last.strip_prefix(b"HTTP/1."));
    version.is_some_and(|minor| minor.len() == 1 && minor[0].is_ascii_digit())
}

fn protocol_error(reason: &str) -> RespParseOutcome {
    RespParseOutcome::Broken(format!("ERR Protocol error: {reason}"))
}

/// Parses the header of the bulk string at `at`. Returns the string's length and the offset of its first
/// byte.
#[inline(always)]
fn string_head(input: &[u8], at: usize) -> Result<(usize, usize), RespParseOutcome> {
    match input.get(at) {
        None => return Err(RespParseOutcome::NeedMore { bytes_min: 1 }),
        Some(b'$') => {}
        Some(other) => return Err(protocol_error(&format!("expected '$', got '{}'", other.escape_ascii()))),
    }
    match parse_number_line(input, at + 1) {
        Err(LineError::Missing) => Err(RespParseOutcome::NeedMore { bytes_min: 1 }),
        Err(LineError::TooLong) => Err(protocol_error("too big bulk count string")),
        Ok((Some(length), end)) if (0..=BULK_MAX_BYTES).contains(&length) => Ok((length as usize, end)),
        Ok(_) => Err(protocol_error("invalid bulk length")),
    }
}

/// Redis's limit for the words of a command. A greater number is a protocol error.
const ARRAY_LENGTH_MAX: i64 = i32::MAX as i64;
/// Redis's limit for a bulk string. A greater length is a protocol error.
pub(crate) const BULK_MAX_BYTES: i64 = 512 * 1024 * 1024;

/// Parses the line that starts at `at`. Returns its number, if it is valid, and the offset of the next line.
#[inline(always)]
fn parse_number_line(input: &[u8], at: usize) -> Result<(Option<i64>, usize), LineError> {
    let digit = |byte: u8| i64::from(byte - b'0');
    // Most counts and lengths are this short.
    match input[at..] {
        [only @ b'0'..=b'9', b'\r', _, ..] => Ok((Some(digit(only)), at + 3)),
        [tens @ b'1'..=b'9', ones @ b'0'..=b'9', b'\r', _, ..] => {
            Ok((Some(10 * digit(tens) + digit(ones)), at + 4))
        }
        [hundreds @ b'1'..=b'9', tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', _, ..] => {
            Ok((Some(100 * digit(hundreds) + 10 * digit(tens) + digit(ones)), at + 5))
        }
        _ => parse_long_number_line(input, at),
    }
}

#[inline(never)]
fn parse_long_number_line(input: &[u8], at: usize) -> Result<(Option<i64>, usize), LineError> {
    let rest = &input[at..];
    let Some(end) = memchr::memchr(b'\r', &rest[..rest.len().min(LINE_MAX_BYTES)]) else {
        return Err(if rest.len() < LINE_MAX_BYTES { LineError::Missing } else { LineError::TooLong });
    };
    if rest.len() < end + 2 {
        return Err(LineError::Missing);
    }
    Ok((dkc_kv::number::parse_exact(&rest[..end]), at + end + 2))
}
