//! Parses the requests of the text protocol incrementally. A request is removed from the buffer once it is
//! complete. Its keys and value are slices of the input.
//!
//! *Invariant:* each call consumes input or asks for more. No input causes a panic, and an unfinished line
//! cannot grow without bound. The results do not depend on how the input is split into packets.

use std::ops::RangeInclusive;

use bytes::{Buf, Bytes, BytesMut};
use dkc_base::ids::Namespace;
use dkc_kv::{Command, Expiry, Key, StoreMode, Write, number};
use memchr::memchr;

use crate::expiry::{expiry, expiry_of};
use crate::line::{Line, WORDS_MAX};
use crate::meta::{MetaLine, SetHead, Verb};
use crate::{
    BAD_FORMAT, ERROR, ForeignProtocol, KEY_MAX_BYTES, Keys, MemcacheParseOutcome, RequestKind, admin,
    request,
};

/// The maximum length of an unfinished line, except for gets. As in memcached, a longer line closes the
/// connection.
pub const LINE_MAX_BYTES: usize = 2048;
/// The maximum length of a `get`, `gets`, `gat` or `gats` line. It allows more than a hundred thousand keys
/// of the maximum length.
pub const MULTIGET_LINE_MAX_BYTES: usize = 32 * 1024 * 1024;
/// The maximum number of leading spaces with which a long unfinished line still counts as a get.
const LEADING_SPACES_MAX: usize = 100;
const BAD_DELETE: &[u8] = b"CLIENT_ERROR bad command line format.  Usage: delete <key> [noreply]\r\n";
const BAD_CHUNK: &[u8] = b"CLIENT_ERROR bad data chunk\r\n";
const BAD_DELTA: &[u8] = b"CLIENT_ERROR invalid numeric delta argument\r\n";
const BAD_EXPTIME: &[u8] = b"CLIENT_ERROR invalid exptime argument\r\n";
const TOO_LARGE: &[u8] = b"SERVER_ERROR object too large for cache\r\n";
const OUT_OF_MEMORY: &[u8] = b"SERVER_ERROR out of memory storing object\r\n";
const OK: &[u8] = b"OK\r\n";

/// An incremental parser for one connection that uses the text protocol.
#[derive(Debug)]
pub struct Parser {
    namespace: Namespace,
    value_max_bytes: usize,
    /// The number of bytes of a refused value that must still be discarded.
    swallow_bytes: usize,
    /// The number of bytes at the start of the buffer that are known to contain no newline.
    searched_bytes: usize,
    /// Whether no byte has arrived yet.
    is_new: bool,
    /// Whether parsing has ended, because further data could be mistaken for commands.
    is_over: bool,
}

/// The reason why a line is not a valid request.
enum RequestLineError {
    /// The error to send. `noreply` suppresses it, unless it is the plain `ERROR`.
    Reply(&'static [u8]),
    /// The first word is unknown.
    Unknown,
}

/// The result of parsing the command on one line.
type LineResult = Result<MemcacheParseOutcome, RequestLineError>;

/// The parsed line of a storage command, without its key and value.
struct StoreHead {
    mode: StoreMode,
    flags: u32,
    expiry: Expiry,
    value_bytes: usize,
}

impl Parser {
    /// Creates a parser whose keys belong to `namespace`. Values larger than `value_max_bytes` are refused
    /// without being buffered.
    pub fn new(namespace: Namespace, value_max_bytes: usize) -> Parser {
        Parser {
            namespace,
            value_max_bytes,
            swallow_bytes: 0,
            searched_bytes: 0,
            is_new: true,
            is_over: false,
        }
    }

    /// Changes the namespace of the keys in later requests.
    pub fn set_namespace(&mut self, namespace: Namespace) {
        self.namespace = namespace;
    }

    /// Returns whether a new parser could continue with the unconsumed input.
    pub fn is_replaceable(&self) -> bool {
        self.swallow_bytes == 0 && !self.is_over
    }

    /// Removes the next request from the buffer and returns it.
    pub fn next(&mut self, buffer: &mut BytesMut) -> MemcacheParseOutcome {
        if self.is_over {
            return MemcacheParseOutcome::Close;
        }
        if self.is_new && !buffer.is_empty() {
            self.is_new = false;
            if let Some(protocol) = ForeignProtocol::of_first_byte(buffer[0]) {
                return self.close(buffer, MemcacheParseOutcome::Foreign(protocol));
            }
        }
        loop {
            if !self.discard_value(buffer) {
                return MemcacheParseOutcome::NeedMore { bytes_min: self.swallow_bytes.min(LINE_MAX_BYTES) };
            }
            let Some(length) = memchr(b'\n', &buffer[self.searched_bytes..]) else {
                self.searched_bytes = buffer.len();
                return incomplete_line(buffer);
            };
            let end = self.searched_bytes + length + 1;
            if let Some(parsed) = self.line(buffer, end) {
                return parsed;
            }
        }
    }

    /// Refuses a partly received value, because the caller has no memory for it. Returns `None` if the
    /// unfinished request has no value.
    pub fn refuse_value(&mut self, buffer: &mut BytesMut) -> Option<MemcacheParseOutcome> {
        let end = memchr(b'\n', buffer)? + 1;
        let line = Line::split(buffer, end);
        let mode = store_mode(&buffer[line.words[0].clone()]);
        let value_bytes = match mode {
            Some(mode) => store_head(buffer, &line, mode).ok()?.value_bytes,
            None => meta_value_bytes(buffer, &line)?,
        };
        self.searched_bytes = 0;
        Some(match self.refuse_store(buffer, &line, mode, value_bytes, OUT_OF_MEMORY) {
            Ok(parsed) => parsed,
            Err(RequestLineError::Reply(answer)) if !line.noreply => MemcacheParseOutcome::Answer(answer),
            Err(_) => MemcacheParseOutcome::Answer(b""),
        })
    }

    /// Consumes the line of a refused store, and discards its value as it arrives. `mode` is `None` for `ms`.
    /// `set` and every mode of `ms` delete the old value, but the other storage commands do not.
    fn refuse_store(
        &mut self,
        buffer: &mut BytesMut,
        line: &Line,
        mode: Option<StoreMode>,
        value_bytes: usize,
        why: &'static [u8],
    ) -> LineResult {
        let taken = buffer.split_to(line.end).freeze();
        self.swallow_bytes = value_bytes + 2;
        let key = match mode {
            Some(StoreMode::Set) => self.key(taken.slice(line.words[1].clone()))?,
            Some(_) => return Err(RequestLineError::Reply(why)),
            None => {
                meta_line(&taken, line, Verb::Set).set(&self.namespace).map_err(RequestLineError::Reply)?.key
            }
        };
        Ok(request(RequestKind::Unstored { key, why }, line.noreply))
    }

    /// Clears the buffer and ends parsing. Later calls of `next` return `Close`.
    fn close(&mut self, buffer: &mut BytesMut, last: MemcacheParseOutcome) -> MemcacheParseOutcome {
        buffer.clear();
        self.is_over = true;
        last
    }

    /// Discards the buffered part of a refused value. Returns false if more of it is still to come.
    fn discard_value(&mut self, buffer: &mut BytesMut) -> bool {
        let bytes = self.swallow_bytes.min(buffer.len());
        buffer.advance(bytes);
        self.swallow_bytes -= bytes;
        self.swallow_bytes == 0
    }

    /// Parses the line that ends at `end`. Returns `None` if the line was consumed and `noreply` suppresses
    /// its fixed reply.
    fn line(&mut self, buffer: &mut BytesMut, end: usize) -> Option<MemcacheParseOutcome> {
        let line = Line::split(buffer, end);
        let noreply = line.noreply;
        let parsed = self.command(buffer, &line);
        if !matches!(parsed, Ok(MemcacheParseOutcome::NeedMore { .. })) {
            self.searched_bytes = 0;
        }
        match parsed {
            Ok(MemcacheParseOutcome::Answer(OK)) if noreply => None,
            // memcached checks the number of words before `noreply`, so a plain `ERROR` is always sent.
            Err(RequestLineError::Reply(answer)) if noreply && answer != ERROR => None,
            Ok(parsed) => Some(parsed),
            Err(RequestLineError::Reply(answer)) => Some(MemcacheParseOutcome::Answer(answer)),
            Err(RequestLineError::Unknown) => Some(MemcacheParseOutcome::Answer(ERROR)),
        }
    }

    /// Parses the command on a complete line. Every result except `NeedMore` consumes at least that line.
    fn command(&mut self, buffer: &mut BytesMut, line: &Line) -> LineResult {
        let mode = match &buffer[line.words[0].clone()] {
            b"get" | b"bget" => return self.get(buffer, line, false),
            b"gets" => return self.get(buffer, line, true),
            b"gat" => return self.get_and_touch(buffer, line, false),
            b"gats" => return self.get_and_touch(buffer, line, true),
            b"ms" => return self.meta_set(buffer, line),
            word => store_mode(word),
        };
        if let Some(mode) = mode {
            return self.store(buffer, line, mode);
        }
        let taken = buffer.split_to(line.end).freeze();
        match self.parse_without_data_block(&taken, line) {
            Err(RequestLineError::Unknown) => Ok(self.unknown(buffer, &taken, line)),
            parsed => parsed,
        }
    }

    fn store(&mut self, buffer: &mut BytesMut, line: &Line, mode: StoreMode) -> LineResult {
        let words_min = if matches!(mode, StoreMode::Cas(_)) { 6 } else { 5 };
        let head = line.expect(words_min..=words_min + 1).and_then(|()| store_head(buffer, line, mode));
        let head = match head {
            Ok(head) => head,
            Err(refused) => {
                buffer.advance(line.end);
                return Err(refused);
            }
        };
        let total_bytes = head.value_bytes + 2;
        if head.value_bytes > self.value_max_bytes {
            return self.refuse_store(buffer, line, Some(mode), head.value_bytes, TOO_LARGE);
        }
        let total = line.end + total_bytes;
        if buffer.len() < total {
            // The next call then finds the newline without searching the line again.
            self.searched_bytes = line.end - 1;
            return Ok(MemcacheParseOutcome::NeedMore { bytes_min: total - buffer.len() });
        }
        let taken = buffer.split_to(total).freeze();
        let value_end = line.end + head.value_bytes;
        if &taken[value_end..] != b"\r\n" {
            return Err(RequestLineError::Reply(BAD_CHUNK));
        }
        let key = self.key(taken.slice(line.words[1].clone()))?;
        let StoreHead { mode, flags, expiry, .. } = head;
        let value = taken.slice(line.end..value_end);
        Ok(line.write(Write::Store { key, mode, flags, expiry, value }))
    }

    fn meta_set(&mut self, buffer: &mut BytesMut, line: &Line) -> LineResult {
        let Some(value_bytes) = meta_value_bytes(buffer, line) else {
            let answer = if line.count < 2 { ERROR } else { BAD_FORMAT };
            buffer.advance(line.end);
            return if line.count < 3 {
                Err(RequestLineError::Reply(answer))
            } else {
                // The end of the data block is unknown, so the connection cannot continue.
                Ok(self.close(buffer, MemcacheParseOutcome::Answer(answer)))
            };
        };
        if value_bytes > self.value_max_bytes {
            return self.refuse_store(buffer, line, None, value_bytes, TOO_LARGE);
        }
        let total = line.end + value_bytes + 2;
        if buffer.len() < total {
            self.searched_bytes = line.end - 1;
            return Ok(MemcacheParseOutcome::NeedMore { bytes_min: total - buffer.len() });
        }
        let taken = buffer.split_to(total).freeze();
        let head =
            meta_line(&taken, line, Verb::Set).set(&self.namespace).map_err(RequestLineError::Reply)?;
        if &taken[total - 2..] != b"\r\n" {
            return Err(RequestLineError::Reply(BAD_CHUNK));
        }
        let SetHead { key, mode, flags, expiry, meta } = head;
        let value = taken.slice(line.end..total - 2);
        let command = Command::Write(Write::Store { key, mode, flags, expiry, value });
        Ok(request(RequestKind::Meta { command, meta }, false))
    }

    fn get(&self, buffer: &mut BytesMut, line: &Line, with_version: bool) -> LineResult {
        let taken = get_line(buffer, line)?;
        let keys = self.keys(taken.slice(line.words[0].end..line.text_end))?;
        Ok(request(RequestKind::Get { keys, with_version }, false))
    }

    fn get_and_touch(&self, buffer: &mut BytesMut, line: &Line, with_version: bool) -> LineResult {
        let taken = get_line(buffer, line)?;
        let expiry = expiry(&taken[line.words[1].clone()]).ok_or(RequestLineError::Reply(BAD_EXPTIME))?;
        let keys = self.keys(taken.slice(line.words[1].end..line.text_end))?;
        Ok(request(RequestKind::GetAndTouch { keys, expiry, with_version }, false))
    }

    fn keys(&self, words: Bytes) -> Result<Keys, RequestLineError> {
        Keys::new(&self.namespace, words).ok_or(RequestLineError::Reply(BAD_FORMAT))
    }

    fn key(&self, bytes: Bytes) -> Result<Key, RequestLineError> {
        if bytes.len() > KEY_MAX_BYTES {
            return Err(RequestLineError::Reply(BAD_FORMAT));
        }
        Ok(Key { namespace: self.namespace.clone(), bytes })
    }

    /// Parses a command without a data block. Its line has already been removed from the buffer.
    fn parse_without_data_block(&self, taken: &Bytes, line: &Line) -> LineResult {
        let word = |n: usize| &taken[line.words[n].clone()];
        let key = || self.key(taken.slice(line.words[1].clone()));
        match word(0) {
            b"delete" => {
                line.expect(2..=4)?;
                let key = key()?;
                let is_zero = line.count > 2 && word(2) == b"0";
                let is_right = match line.count {
                    2 => true,
                    3 => is_zero || line.noreply,
                    _ => is_zero && line.noreply,
                };
                if !is_right {
                    return Err(RequestLineError::Reply(BAD_DELETE));
                }
                Ok(line.write(Write::Delete { key, version: None }))
            }
            command @ (b"incr" | b"decr") => {
                line.expect(3..=4)?;
                let key = key()?;
                let by = number::parse(word(2)).ok_or(RequestLineError::Reply(BAD_DELTA))?;
                Ok(line.write(Write::Increment { key, by, is_decrement: command == b"decr" }))
            }
            b"touch" => {
                line.expect(3..=4)?;
                let key = key()?;
                let expiry = expiry(word(2)).ok_or(RequestLineError::Reply(BAD_EXPTIME))?;
                Ok(line.write(Write::Touch { key, expiry }))
            }
            b"flush_all" => {
                line.expect(1..=3)?;
                let has_delay = line.count > if line.noreply { 2 } else { 1 };
                let seconds = if has_delay { number::parse_signed(word(1)) } else { Some(0) };
                let seconds = seconds.ok_or(RequestLineError::Reply(BAD_EXPTIME))?;
                let when = match expiry_of(seconds) {
                    Expiry::Never => Expiry::After(0),
                    when => when,
                };
                Ok(request(RequestKind::FlushAll { when }, line.noreply))
            }
            b"verbosity" => {
                line.expect(2..=3)?;
                let is_level = number::parse(word(1)).is_some();
                if is_level {
                    Ok(MemcacheParseOutcome::Answer(OK))
                } else {
                    Err(RequestLineError::Reply(BAD_FORMAT))
                }
            }
            b"stats" => Ok(admin::stats(taken, line)),
            b"version" => Ok(request(RequestKind::Version, false)),
            b"mn" => Ok(MemcacheParseOutcome::Answer(b"MN\r\n")),
            command @ (b"mg" | b"md" | b"ma" | b"me") => {
                let verb = Verb::parse(command).ok_or(RequestLineError::Unknown)?;
                if line.count < 2 {
                    return Err(RequestLineError::Reply(if verb == Verb::Debug {
                        BAD_FORMAT
                    } else {
                        ERROR
                    }));
                }
                let read = meta_line(taken, line, verb).command(&self.namespace);
                let (command, meta) = read.map_err(RequestLineError::Reply)?;
                Ok(request(RequestKind::Meta { command, meta }, false))
            }
            b"quit" => Ok(MemcacheParseOutcome::Close),
            _ => admin::command(taken, line).ok_or(RequestLineError::Unknown),
        }
    }

    /// Handles an unknown command. It closes the connection if the line is HTTP or seems to announce a data
    /// block.
    fn unknown(&mut self, buffer: &mut BytesMut, taken: &[u8], line: &Line) -> MemcacheParseOutcome {
        match ForeignProtocol::of_line(taken, line) {
            Some(protocol) => self.close(buffer, MemcacheParseOutcome::Foreign(protocol)),
            None if announces_data(taken, line) => self.close(buffer, MemcacheParseOutcome::Answer(ERROR)),
            None => MemcacheParseOutcome::Answer(ERROR),
        }
    }
}

impl Line {
    fn expect(&self, counts: RangeInclusive<usize>) -> Result<(), RequestLineError> {
        if counts.contains(&self.count) { Ok(()) } else { Err(RequestLineError::Reply(ERROR)) }
    }

    fn write(&self, write: Write) -> MemcacheParseOutcome {
        request(RequestKind::Write(write), self.noreply)
    }
}

/// Returns the mode of a storage command. For `cas` the version is a placeholder, which [`store_head`] fills
/// in.
fn store_mode(command: &[u8]) -> Option<StoreMode> {
    Some(match command {
        b"set" => StoreMode::Set,
        b"add" => StoreMode::Add,
        b"replace" => StoreMode::Replace,
        b"append" => StoreMode::Append,
        b"prepend" => StoreMode::Prepend,
        b"cas" => StoreMode::Cas(0),
        _ => return None,
    })
}

/// Returns the declared length of the value, if the line is an `ms` with a valid length.
fn meta_value_bytes(buffer: &[u8], line: &Line) -> Option<usize> {
    let is_set = line.count > 2 && &buffer[line.words[0].clone()] == b"ms";
    is_set.then(|| value_bytes(&buffer[line.words[2].clone()]))?
}

/// Splits a meta command into its key and its flags. In `ms`, the flags follow the length.
fn meta_line(taken: &Bytes, line: &Line, verb: Verb) -> MetaLine {
    let first_flag = if verb == Verb::Set { 3 } else { 2 };
    let flags_start = if line.count > first_flag { line.words[first_flag].start } else { line.text_end };
    MetaLine { verb, key: taken.slice(line.words[1].clone()), flags: taken.slice(flags_start..line.text_end) }
}

/// Consumes the line of a get, which must have at least one word after the command.
fn get_line(buffer: &mut BytesMut, line: &Line) -> Result<Bytes, RequestLineError> {
    let taken = buffer.split_to(line.end).freeze();
    if line.count < 2 { Err(RequestLineError::Reply(ERROR)) } else { Ok(taken) }
}

/// Returns whether an unknown line looks like `set` or `ms`. The data block that follows such a line would be
/// mistaken for commands.
fn announces_data(taken: &[u8], line: &Line) -> bool {
    let is_number = |n: &usize| number::parse_signed(&taken[line.words[*n].clone()]).is_some();
    let is_store = (5..=WORDS_MAX).contains(&line.count) && [2, 3, 4].iter().all(is_number);
    let is_meta = line.count > 2 && line.words[0].len() == 2 && taken[line.words[0].start] == b'm';
    is_store || (is_meta && is_number(&2))
}

/// Handles an unfinished line. It asks for more input, or closes the connection if the line is too long.
fn incomplete_line(buffer: &BytesMut) -> MemcacheParseOutcome {
    if buffer.len() > LINE_MAX_BYTES {
        let spaces = buffer.iter().take_while(|byte| **byte == b' ').count();
        let text = &buffer[spaces..];
        let is_get = [&b"get "[..], b"gets ", b"gat ", b"gats "].iter().any(|get| text.starts_with(get));
        if spaces > LEADING_SPACES_MAX || !is_get || buffer.len() > MULTIGET_LINE_MAX_BYTES {
            return MemcacheParseOutcome::Close;
        }
    }
    MemcacheParseOutcome::NeedMore { bytes_min: 1 }
}

fn store_head(buffer: &[u8], line: &Line, mode: StoreMode) -> Result<StoreHead, RequestLineError> {
    let word = |n: usize| &buffer[line.words[n].clone()];
    if line.words[1].len() > KEY_MAX_BYTES {
        return Err(RequestLineError::Reply(BAD_FORMAT));
    }
    let head = || {
        Some(StoreHead {
            flags: u32::try_from(number::parse(word(2))?).ok()?,
            expiry: expiry(word(3))?,
            value_bytes: value_bytes(word(4))?,
            mode: match mode {
                StoreMode::Cas(_) => StoreMode::Cas(number::parse(word(5))?),
                other => other,
            },
        })
    };
    head().ok_or(RequestLineError::Reply(BAD_FORMAT))
}

/// Parses the length of a value. As in memcached, the length plus CRLF must fit into an i32.
fn value_bytes(word: &[u8]) -> Option<usize> {
    let bytes = usize::try_from(number::parse_signed(word)?).ok()?;
    (bytes <= i32::MAX as usize - 2).then_some(bytes)
}
