//! Packs the strings in a page of a backup or an export, so that neither the server nor the shell builds a
//! record for each.
//!
//! A plus sign before the cursor of `CutPage` allows the server to replace consecutive strings by one *run*.
//! `CutPageOf` has the field `allows_runs` for that.
//!
//! A run travels as a string record with `continues`, which a snapshot otherwise sets only for collections.
//! For each string, its value holds a header in postcard's format, then the key, and then the value.

use base64::Engine as _;
use dkc_base::ids::TabletId;
use dkc_kv::Recache;
use dkc_kv::change::Attributes;
use serde::Serialize;

use super::blob::{BASE64, as_compact_text, as_text};
use super::{Blob, ExportedContent, ExportedRecord};

const CURSOR_SIGN: char = '+';

/// The lengths of the key and of the value, and the attributes.
type Header = (usize, usize, Attributes);
const HEADER_MAX_BYTES: usize = 48;

/// Returns a cursor that allows runs. `next` comes from the previous page, and is `None` for the first page.
pub fn cursor(tablet: TabletId, next: Option<&str>) -> String {
    match next {
        Some(next) => format!("{CURSOR_SIGN}{next}"),
        None => format!("{CURSOR_SIGN}0/{tablet}:"),
    }
}

/// Returns whether the sender of this cursor can read runs.
pub fn allows_runs(cursor: &str) -> bool {
    cursor.starts_with(CURSOR_SIGN)
}

/// Wraps a run for a page. An empty run needs no record.
pub fn record_of_run(run: &[u8]) -> Option<ExportedRecord> {
    (!run.is_empty()).then(|| {
        let content = ExportedContent::String(Blob::Base64(BASE64.encode(run)));
        ExportedRecord::new(Blob::Text(String::new()), content, Attributes::default(), true)
    })
}

/// Returns the run in a record of a page, or `None` for an ordinary record.
pub fn run_in(record: &ExportedRecord) -> Option<&Blob> {
    match &record.content {
        ExportedContent::String(run) if record.continues => Some(run),
        _ => None,
    }
}

/// One string of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackedString<'a> {
    /// The key, without its namespace.
    pub key: &'a [u8],
    /// The whole value.
    pub value: &'a [u8],
    /// The flags, the expiry time and the state of memcached's meta commands.
    pub attributes: Attributes,
}

impl<'a> PackedString<'a> {
    /// Appends the string to a run.
    pub fn pack(&self, run: &mut Vec<u8>) {
        let header: Header = (self.key.len(), self.value.len(), self.attributes);
        let mut buffer = [0; HEADER_MAX_BYTES];
        run.extend_from_slice(postcard::to_slice(&header, &mut buffer).expect("every header fits"));
        run.extend_from_slice(self.key);
        run.extend_from_slice(self.value);
    }

    /// Removes the first string from a run. Returns `None` and leaves the run unchanged if it is empty or
    /// malformed.
    pub fn unpack(run: &mut &'a [u8]) -> Option<PackedString<'a>> {
        let whole: &'a [u8] = run;
        let ((key_bytes, value_bytes, attributes), rest) = postcard::take_from_bytes::<Header>(whole).ok()?;
        let (key, rest) = rest.split_at_checked(key_bytes)?;
        let (value, rest) = rest.split_at_checked(value_bytes)?;
        *run = rest;
        Some(PackedString { key, value, attributes })
    }

    /// Returns the string's ordinary record.
    pub fn to_record(&self) -> ExportedRecord {
        let content = ExportedContent::String(Blob::compact(self.value));
        ExportedRecord::new(Blob::from_bytes(self.key), content, self.attributes, false)
    }

    /// Appends the string's line in an export. It must equal the JSON of the ordinary record, because an
    /// incremental backup recognises unchanged records by their text.
    pub fn write_line(&self, out: &mut Vec<u8>) {
        let Attributes { flags, expires_at_ms, recache } = self.attributes;
        out.extend_from_slice(br#"{"key":"#);
        write_blob(self.key, as_text(self.key), out);
        out.extend_from_slice(br#","type":"string","value":"#);
        write_blob(self.value, as_compact_text(self.value), out);
        if flags != 0 {
            write_field(r#","flags":"#, flags, out);
        }
        if let Some(at_ms) = expires_at_ms {
            write_field(r#","expires_at_ms":"#, at_ms, out);
        }
        if recache != Recache::default() {
            write_field(r#","recache":"#, recache, out);
        }
        out.extend_from_slice(b"}\n");
    }
}

fn write_field(prefix: &str, value: impl Serialize, out: &mut Vec<u8>) {
    out.extend_from_slice(prefix.as_bytes());
    serde_json::to_writer(out, &value).expect("a field is plain data");
}

fn write_blob(bytes: &[u8], text: Option<&str>, out: &mut Vec<u8>) {
    if let Some(text) = text {
        write_field(r#"{"text":"#, text, out);
    } else {
        out.extend_from_slice(br#"{"base64":""#);
        let start = out.len();
        out.resize(start + bytes.len().div_ceil(3) * 4, 0);
        BASE64.encode_slice(bytes, &mut out[start..]).expect("the room was just made");
        out.push(b'"');
    }
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn any_bytes() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![
            vec(any::<u8>(), 0..300),
            vec(0..40_u8, 250..260),
            "[a-zé]{0,20}".prop_map(String::into_bytes),
            ".{0,100}".prop_map(String::into_bytes),
        ]
    }

    proptest! {
        #[test]
        fn a_packed_string_gives_the_line_of_its_ordinary_record(
            key in any_bytes(),
            value in any_bytes(),
            flags in any::<Option<u32>>(),
            expires_at_ms in any::<Option<u64>>(),
            bits in 0..12_u8,
        ) {
            let recache = Recache::of_bits(bits).unwrap_or_default();
            let attributes = Attributes { flags: flags.unwrap_or(0), expires_at_ms, recache };
            let (string, mut run) = (PackedString { key: &key, value: &value, attributes }, Vec::new());
            string.pack(&mut run);
            prop_assert_eq!(PackedString::unpack(&mut &run[..run.len() - 1]), None);
            string.pack(&mut run);
            let received = run_in(&record_of_run(&run).unwrap()).unwrap().to_bytes().unwrap();
            let mut rest = &received[..];
            prop_assert_eq!([(); 3].map(|()| PackedString::unpack(&mut rest)), [Some(string), Some(string), None]);

            let record = string.to_record();
            let mut line = Vec::new();
            string.write_line(&mut line);
            prop_assert_eq!(&line, &(serde_json::to_string(&record).unwrap() + "\n").into_bytes());
            prop_assert_eq!(run_in(&record), None);
            let parsed = (recache == Recache::default()).then_some((record, line.len() - 1));
            prop_assert_eq!(ExportedRecord::parse_plain(&line), parsed);
        }
    }
}
