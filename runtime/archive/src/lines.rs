//! Defines the export format, which consists of JSON lines: a header, one line per record, and a trailer with
//! the record count. The trailer exposes a truncated file. A file without a header is accepted too, so that
//! other programs can produce records.

use dkc_base::ids::{ClusterName, Namespace};
use dkc_cluster::control::ExportedRecord;
use serde::{Deserialize, Serialize};

/// Maximum length of a line. A longer record would not fit into a request to a server.
pub const LINE_MAX_BYTES: u64 = 95 * 1024 * 1024;

/// The format of one namespace.
const FORMAT: u32 = 1;
/// The format in which a record can name its Redis database. A reader of format 1 would merge the databases.
const FORMAT_WITH_DATABASES: u32 = 2;

/// The first line of an export.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    pub format: u32,
    pub cluster: ClusterName,
    pub namespace: Namespace,
}

#[derive(Serialize, Deserialize)]
struct HeaderLine {
    dkc_export: Header,
}

/// The last line of an export.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct EndLine {
    end: End,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct End {
    records: u64,
}

impl Header {
    pub(crate) fn has_databases(&self) -> bool {
        self.format >= FORMAT_WITH_DATABASES
    }
}

pub fn header_line(cluster: &ClusterName, namespace: &Namespace, has_databases: bool) -> String {
    let format = if has_databases { FORMAT_WITH_DATABASES } else { FORMAT };
    let header = Header { format, cluster: cluster.clone(), namespace: namespace.clone() };
    json_line(&HeaderLine { dkc_export: header })
}

pub fn end_line(records: u64) -> String {
    json_line(&EndLine { end: End { records } })
}

fn json_line(value: &impl Serialize) -> String {
    // Serialising these types cannot fail.
    serde_json::to_string(value).unwrap_or_default() + "\n"
}

/// Parses an export line by line, and checks its header and trailer.
#[derive(Debug, Default)]
pub struct Lines {
    header: Option<Header>,
    has_end: bool,
    records: u64,
}

impl Lines {
    /// Parses one line. Returns `None` for the header, the trailer and empty lines. `number` counts from 1.
    pub fn take(&mut self, number: u64, line: &[u8]) -> Result<Option<ExportedRecord>, String> {
        // An editor may have added a byte-order mark.
        let line = if number == 1 { dkc_base::saved_text::without_mark(line) } else { line };
        let line = line.trim_ascii();
        if line.is_empty() {
            return Ok(None);
        }
        self.check_open(number)?;
        let bad = |error: serde_json::Error| {
            // Drop the position from serde's message, because it always says line 1.
            let text = error.to_string();
            let reason = text.split(" at line ").next().unwrap_or(&text);
            format!("line {number}, column {}: {reason}", error.column())
        };
        if line.starts_with(b"{\"dkc_export\"") {
            let HeaderLine { dkc_export } = serde_json::from_slice(line).map_err(bad)?;
            return self.take_header(number, dkc_export).map(|()| None);
        }
        if line.starts_with(b"{\"end\"") {
            let EndLine { end: End { records } } = serde_json::from_slice(line).map_err(bad)?;
            return self.take_end(number, records).map(|()| None);
        }
        self.count_record();
        match ExportedRecord::parse_plain(line) {
            Some((record, length)) if length == line.len() => Ok(Some(record)),
            _ => serde_json::from_slice(line).map(Some).map_err(bad),
        }
    }

    /// Fails if the export has ended before line `number`.
    pub(crate) fn check_open(&self, number: u64) -> Result<(), String> {
        if self.has_end {
            Err(format!("line {number}: something follows the end of the export"))
        } else {
            Ok(())
        }
    }

    /// Counts a record that the caller has parsed.
    pub(crate) fn count_record(&mut self) {
        self.records += 1;
    }

    /// Checks the number of records that the last line states.
    pub(crate) fn take_end(&mut self, number: u64, records: u64) -> Result<(), String> {
        if records != self.records {
            let found = self.records;
            return Err(format!("line {number}: the export has {records} records, but {found} are here"));
        }
        self.has_end = true;
        Ok(())
    }

    /// Checks that the header comes first and that this release reads its format.
    pub(crate) fn take_header(&mut self, number: u64, header: Header) -> Result<(), String> {
        let format = header.format;
        if format > FORMAT_WITH_DATABASES {
            return Err(format!(
                "format {format} comes from a newer release; this release reads up to {FORMAT_WITH_DATABASES}"
            ));
        }
        if self.header.is_some() || self.records > 0 {
            return Err(format!("line {number}: a second export begins"));
        }
        self.header = Some(header);
        Ok(())
    }

    pub fn header(&self) -> Option<&Header> {
        self.header.as_ref()
    }

    /// Checks at the end of input that the export is complete, and returns its record count.
    pub fn end(&self) -> Result<u64, String> {
        match (&self.header, self.has_end) {
            (Some(_), false) => {
                Err(format!("cut short after {} records: its last line is missing", self.records))
            }
            (None, _) if self.records == 0 => {
                Err("it contains neither a record nor the header of an export".into())
            }
            _ => Ok(self.records),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORD: &str = r#"{"key":{"text":"k"},"type":"string","value":{"text":"v"}}"#;

    fn read(text: &str) -> Result<u64, String> {
        let mut lines = Lines::default();
        for (number, line) in (1..).zip(text.lines()) {
            lines.take(number, line.as_bytes())?;
        }
        lines.end()
    }

    fn header() -> String {
        header_line(&"c0".parse().unwrap(), &"default".parse().unwrap(), false)
    }

    #[test]
    fn complete_exports_and_bare_records_are_read() {
        let check = |text: String, records: u64| assert_eq!(read(&text), Ok(records), "{text}");
        check(format!("{}{RECORD}\n{RECORD}\n{}", header(), end_line(2)), 2);
        check(format!("{}{}", header(), end_line(0)), 0);
        check(format!("\n{RECORD}\n\n{RECORD}"), 2);
        check(format!("\u{feff}{}{RECORD}\r\n{}", header(), end_line(1)), 1);
    }

    #[test]
    fn truncated_foreign_or_newer_exports_are_refused() {
        let check = |text: String, reason: &str| {
            let refused = read(&text).unwrap_err();
            assert!(refused.contains(reason), "{text}: {refused}");
        };
        check(format!("{}{RECORD}\n", header()), "cut short after 1 records");
        check(String::new(), "neither a record nor");
        check("\n\r\n".into(), "neither a record nor");
        check(format!("{}{RECORD}\n{}", header(), end_line(2)), "has 2 records, but 1");
        check(format!("{}{}", header(), &RECORD[..20]), "line 2");
        check(format!("{}{}{RECORD}", header(), end_line(0)), "follows the end");
        check(format!("{RECORD}\n{}", header()), "a second export");
        check(header().replace("\"format\":1", "\"format\":3"), "newer release");
        check("set k 0 0 1".into(), "line 1");
    }
}
