//! Parses the most common record, a string as an export writes it, in one pass. The general parser must
//! buffer a record's fields, because the type may follow the value. It handles everything that fails here.

use serde::Deserialize;

use super::{Blob, ExportedContent, ExportedRecord};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PlainRecord<'j> {
    key: Blob,
    r#type: &'j str,
    value: Blob,
    #[serde(default)]
    flags: u32,
    expires_at_ms: Option<u64>,
}

impl PlainRecord<'_> {
    pub fn into_record(self) -> Option<ExportedRecord> {
        let PlainRecord { key, r#type: "string", value, flags, expires_at_ms } = self else { return None };
        let (content, recache) = (ExportedContent::String(value), Default::default());
        Some(ExportedRecord { key, content, flags, expires_at_ms, continues: false, recache })
    }
}

impl ExportedRecord {
    /// Returns the plain string record at the start of a JSON text and its length, if there is one.
    pub fn parse_plain(json: &[u8]) -> Option<(ExportedRecord, usize)> {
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
