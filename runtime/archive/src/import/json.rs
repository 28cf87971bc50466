//! Reads JSON records as people and other programs write them: one on each line, spread over several lines,
//! or in an array. Only one record is in memory at a time.

use std::collections::BTreeMap;
use std::fmt;
use std::io::BufRead;

use dkc_base::ids::Namespace;
use dkc_cluster::control::ExportedRecord;
use serde::de::{Deserializer as _, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;

use super::input::read_failure;
use super::json_record::{self, Fields};
use crate::lines::{Header, LINE_MAX_BYTES, Lines};

const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// Maximum number of distinct ignored fields that warnings name.
const IGNORED_FIELDS_MAX: usize = 20;

/// Whether the reader is inside a top-level array.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    OutsideArray,
    InsideArray,
}

pub(crate) struct JsonRecord {
    pub line: u64,
    pub database: u64,
    pub record: ExportedRecord,
}

pub(crate) struct JsonRecords<'r> {
    from: &'r mut dyn BufRead,
    /// The line of the next unread byte.
    line: u64,
    position: Position,
    lines: Lines,
    /// An object that `namespace` has read ahead, with its line.
    peeked: Option<(u64, Fields)>,
    /// The line on which each ignored field first appears.
    ignored: BTreeMap<String, u64>,
}

impl<'r> JsonRecords<'r> {
    pub(crate) fn new(from: &'r mut dyn BufRead) -> JsonRecords<'r> {
        JsonRecords {
            from,
            line: 1,
            position: Position::OutsideArray,
            lines: Lines::default(),
            peeked: None,
            ignored: BTreeMap::new(),
        }
    }

    /// Returns the namespace in the header, if the file begins with one.
    pub(crate) fn namespace(&mut self) -> Result<Option<Namespace>, String> {
        self.peeked = self.object()?;
        let header = self.peeked.as_ref().and_then(|(_, fields)| fields.get("dkc_export"));
        Ok(header.and_then(|header| header["namespace"].as_str()?.parse().ok()))
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.ignored
            .iter()
            .map(|(field, line)| format!("line {line}: the field \"{field}\" is ignored"))
            .collect()
    }

    /// Returns whether the header says that the file has only one namespace.
    pub(crate) fn lacks_databases(&self) -> bool {
        self.lines.header().is_some_and(|header| !header.has_databases())
    }

    /// Returns the next record, or `None` at the end of a complete file.
    pub(crate) fn next(&mut self) -> Result<Option<JsonRecord>, String> {
        if self.peeked.is_none()
            && self.skip_to_object()?
            && let Some(record) = self.plain_record()
        {
            self.lines.check_open(self.line)?;
            self.lines.count_record();
            return Ok(Some(JsonRecord { line: self.line, database: 0, record }));
        }
        while let Some((line, mut fields)) = self.object()? {
            let in_line = |reason: String| format!("line {line}: {reason}");
            self.lines.check_open(line)?;
            if let Some(header) = fields.remove("dkc_export") {
                self.lines.take_header(line, header_of(header).map_err(in_line)?)?;
            } else if let Some(end) = fields.get("end").filter(|_| !fields.contains_key("key")) {
                self.lines
                    .take_end(line, json_record::integer(&end["records"], "records").map_err(in_line)?)?;
            } else {
                self.lines.count_record();
                let named = fields.remove("database").filter(|number| !number.is_null());
                let database = named.map_or(Ok(0), |number| json_record::integer(&number, "database"));
                let database = database.map_err(in_line)?;
                let record = json_record::take_record(&mut fields).map_err(in_line)?;
                for field in fields.into_keys() {
                    if self.ignored.len() < IGNORED_FIELDS_MAX {
                        self.ignored.entry(field).or_insert(line);
                    }
                }
                if let Some(record) = record {
                    return Ok(Some(JsonRecord { line, database, record }));
                }
            }
        }
        self.lines.end().map(|_| None)
    }

    /// Takes the next record if it is a valid string on one line, and wholly in the buffer.
    fn plain_record(&mut self) -> Option<ExportedRecord> {
        let buffer = self.from.fill_buf().ok()?;
        let (record, length) = ExportedRecord::parse_plain(buffer)?;
        (json_record::is_valid_string(&record) && !buffer[..length].contains(&b'\n')).then(|| {
            self.from.consume(length);
            record
        })
    }

    fn object(&mut self) -> Result<Option<(u64, Fields)>, String> {
        if self.peeked.is_some() {
            return Ok(self.peeked.take());
        }
        if !self.skip_to_object()? {
            return Ok(None);
        }
        let line = self.line;
        let text = self.object_text()?;
        let syntax = |error: serde_json::Error| {
            let message = error.to_string();
            let reason = message.split(" at line ").next().unwrap_or(&message);
            let reason = match reason {
                _ if error.is_eof() => "it is cut short",
                "invalid unicode code point" => {
                    "the text is not UTF-8; write other bytes as {\"base64\":\"…\"}"
                }
                reason => reason,
            };
            format!(
                "line {}, column {}: {reason}",
                line + error.line().saturating_sub(1) as u64,
                error.column()
            )
        };
        serde_json::from_slice::<IgnoredAny>(&text).map_err(syntax)?;
        let text = with_quoted_numbers(&text);
        let fields =
            serde_json::Deserializer::from_slice(&text).deserialize_map(UniqueFields).map_err(syntax)?;
        Ok(Some((line, fields)))
    }

    /// Skips separators up to the next opening brace. Returns false at the end of the file.
    fn skip_to_object(&mut self) -> Result<bool, String> {
        loop {
            let next = self.from.fill_buf().map_err(|error| read_failure(&error))?.first().copied();
            match (next, self.position) {
                (Some(b'{'), _) => return Ok(true),
                (None, Position::OutsideArray) => return Ok(false),
                (None, Position::InsideArray) => {
                    return Err("it is cut short: the array is not closed".into());
                }
                (Some(b'\n'), _) => self.line += 1,
                (Some(b'['), Position::OutsideArray) => self.position = Position::InsideArray,
                (Some(b']'), Position::InsideArray) => self.position = Position::OutsideArray,
                (Some(b' ' | b'\t' | b'\r' | b','), _) => {}
                (Some(byte), _) if BYTE_ORDER_MARK.contains(&byte) => {}
                _ => {
                    return Err(format!(
                        "line {}: expected a JSON object; the file must be an export, an RDB file or an append-only file",
                        self.line
                    ));
                }
            }
            self.from.consume(1);
        }
    }

    /// Reads the bytes up to the brace that closes the object. For an invalid object, it may stop earlier.
    fn object_text(&mut self) -> Result<Vec<u8>, String> {
        let (line, mut text, mut strings, mut depth) =
            (self.line, Vec::new(), StringTracker::default(), 0_u64);
        loop {
            let buffer = self.from.fill_buf().map_err(|error| read_failure(&error))?;
            let end = buffer.iter().position(|&byte| {
                let is_in_string = strings.contains(byte);
                match byte {
                    b'{' if !is_in_string => depth += 1,
                    b'}' if !is_in_string => depth -= 1,
                    b'\n' => self.line += 1,
                    _ => {}
                }
                depth == 0 || is_in_string && byte == b'\n'
            });
            let bytes = end.map_or(buffer.len(), |end| end + 1);
            text.extend_from_slice(&buffer[..bytes]);
            self.from.consume(bytes);
            if end.is_some() || bytes == 0 {
                return Ok(text);
            }
            if text.len() as u64 > LINE_MAX_BYTES {
                return Err(format!(
                    "line {line}: the record is longer than {LINE_MAX_BYTES} bytes, or is not closed"
                ));
            }
        }
    }
}

fn header_of(mut header: Value) -> Result<Header, String> {
    let format = json_record::integer(&header["format"], "format")?;
    if let Some(field) = header.get_mut("format") {
        *field = format.into();
    }
    serde_json::from_value(header).map_err(|error| format!("invalid header: {error}"))
}

/// Tracks, byte by byte, whether a position in a JSON text is inside a string.
#[derive(Default)]
struct StringTracker {
    is_open: bool,
    is_escaped: bool,
}

impl StringTracker {
    /// Consumes the next byte, and returns whether it belongs to a string, including the quotes.
    fn contains(&mut self, byte: u8) -> bool {
        let was_open = self.is_open;
        self.is_open ^= byte == b'"' && !self.is_escaped;
        self.is_escaped = was_open && byte == b'\\' && !self.is_escaped;
        was_open || self.is_open
    }
}

/// Turns each number of a valid JSON text into a string. This keeps its digits, which the JSON library would
/// round, and makes `12` and `"12"` the same.
fn with_quoted_numbers(text: &[u8]) -> Vec<u8> {
    let (mut out, mut strings, mut was_number) =
        (Vec::with_capacity(text.len()), StringTracker::default(), false);
    for &byte in text {
        let is_number = !strings.contains(byte)
            && (matches!(byte, b'0'..=b'9' | b'-')
                || was_number && matches!(byte, b'.' | b'e' | b'E' | b'+'));
        if is_number != was_number {
            out.push(b'"');
        }
        out.push(byte);
        was_number = is_number;
    }
    out
}

/// Refuses an object with a duplicate field, one of whose values would be lost.
struct UniqueFields;

impl<'de> Visitor<'de> for UniqueFields {
    type Value = Fields;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Fields, A::Error> {
        let mut fields = Fields::new();
        while let Some((name, value)) = map.next_entry::<String, Value>()? {
            if fields.contains_key(&name) {
                return Err(serde::de::Error::custom(format!("duplicate field \"{name}\"")));
            }
            fields.insert(name, value);
        }
        Ok(fields)
    }
}
