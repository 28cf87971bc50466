//! Parses the most common record, a string as an export writes it, in one pass. The general parser must
//! buffer a record's fields, because the type may follow the value. It handles everything that fails here.

use serde::Deserialize;

use super::{Blob, ExportedContent, ExportedRecord};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct PlainRecord<'j> {
    key: Blob,
    r#type: &'j str,
    value: Blob,
    #[serde(default)]
    flags: u32,
    expires_at_ms: Option<u64>,
}

impl PlainRecord<'_> {
    pub(crate) fn into_record(self) -> Option<ExportedRecord> {
        let PlainRecord { key, r#type: "string", value, flags, expires_at_ms } = self else { return None };
        let (content, recache) = (ExportedContent::String(value), Default::default());
        Some(ExportedRecord { key, content, flags, expires_at_ms, continues: false, recache })
    }
}

/// Parses a record without escapes and spaces, whose fields have the order of an export.
fn parse_unescaped(json: &[u8]) -> Option<(ExportedRecord, usize)> {
    let (key, rest) = split_blob(json.strip_prefix(br#"{"key":"#)?)?;
    let (value, rest) = split_blob(rest.strip_prefix(br#","type":"string","value":"#)?)?;
    let (flags, rest) = split_number(rest, br#","flags":"#)?;
    let (expires_at_ms, rest) = split_number(rest, br#","expires_at_ms":"#)?;
    let flags = u32::try_from(flags.unwrap_or(0)).ok()?;
    let record = PlainRecord { key, r#type: "string", value, flags, expires_at_ms }.into_record()?;
    Some((record, json.len() - rest.strip_prefix(b"}")?.len()))
}

fn split_blob(json: &[u8]) -> Option<(Blob, &[u8])> {
    let after_text = json.strip_prefix(br#"{"text":""#);
    let rest = after_text.or_else(|| json.strip_prefix(br#"{"base64":""#))?;
    let (text, rest) = rest.split_at(memchr::memchr2(b'"', b'\\', rest)?);
    let rest = rest.strip_prefix(br#""}"#)?;
    // JSON forbids control characters. A loop without an early exit compiles to vector instructions.
    if text.iter().copied().fold(u8::MAX, u8::min) < b' ' {
        return None;
    }
    let text = std::str::from_utf8(text).ok()?.to_owned();
    Some((if after_text.is_some() { Blob::Text(text) } else { Blob::Base64(text) }, rest))
}

/// Splits off an optional field with a positive number.
fn split_number<'j>(json: &'j [u8], prefix: &[u8]) -> Option<(Option<u64>, &'j [u8])> {
    let Some(rest) = json.strip_prefix(prefix) else { return Some((None, json)) };
    let (digits, rest) = rest.split_at(rest.iter().position(|byte| !byte.is_ascii_digit())?);
    let number = std::str::from_utf8(digits).ok()?.parse::<u64>().ok()?;
    (!digits.starts_with(b"0")).then_some((Some(number), rest))
}

impl ExportedRecord {
    /// Returns the plain string record at the start of a JSON text and its length, if there is one.
    pub fn parse_plain(json: &[u8]) -> Option<(ExportedRecord, usize)> {
        if let Some(parsed) = parse_unescaped(json) {
            return Some(parsed);
        }
        json.strip_prefix(b"{\"key\":{")?;
        let mut records = serde_json::Deserializer::from_slice(json).into_iter::<PlainRecord<'_>>();
        Some((records.next()?.ok()?.into_record()?, records.byte_offset()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::ControlRequest;

    const LINE: &str =
        r#"{"key":{"text":"k\n"},"type":"string","value":{"base64":"AA=="},"flags":7,"expires_at_ms":9}"#;

    #[test]
    fn the_parser_of_unescaped_records_agrees_with_serde_after_any_changed_byte() {
        let line = LINE.replace("\\n", "é").replace(":7", ":4294967295").into_bytes();
        assert_eq!(parse_unescaped(&line).unwrap().1, line.len());
        for (at, byte) in (0..line.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            for rest in [&line[at..], &line[at + 1..]] {
                let changed = [&line[..at], &[byte][..], rest].concat();
                if let Some((record, length)) = parse_unescaped(&changed) {
                    assert_eq!(serde_json::from_slice(&changed[..length]).ok(), Some(record));
                }
            }
        }
    }

    #[test]
    fn the_fast_record_parser_agrees_with_serde_or_declines() {
        assert_eq!(ExportedRecord::parse_plain(format!("{LINE}\n{LINE}").as_bytes()).unwrap().1, LINE.len());
        for (at, letter) in
            (0..LINE.len()).flat_map(|at| ["", "x", "1", " ", "\"", "}"].map(|letter| (at, letter)))
        {
            let line = [&LINE[..at], letter, &LINE[at + 1..]].concat();
            if let Some((record, length)) = ExportedRecord::parse_plain(line.as_bytes()) {
                assert_eq!(serde_json::from_str(&line[..length]).ok(), Some(record));
            }
            let request =
                format!(r#"{{"do":"import","namespace":"n","records":[{line}],"keeps_existing":true}}"#);
            assert_eq!(ControlRequest::from_json(&request).ok(), serde_json::from_str(&request).ok());
        }
    }
}
