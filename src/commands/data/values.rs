//! Reads values from arguments, files or standard input, and prints them quoted, raw or as a hex dump.

use std::fmt::Write as _;
use std::io::Read as _;
use std::path::PathBuf;

use dkc_cluster::control::Blob;

use super::quoted;
use super::sealed::{Opener, is_sealed};
use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::ui::Listing;
use crate::words::arguments::SecretText;

/// Largest value read from standard input or a file: the upper bound of `value_max_bytes`.
const VALUE_MAX_BYTES: u64 = 64 * 1024 * 1024;
const HEX_LINE_BYTES: usize = 16;

#[derive(Debug, clap::Args)]
pub struct ValueArgs {
    /// The value; - reads it from standard input
    #[arg(allow_hyphen_values = true, required_unless_present = "file", conflicts_with = "file")]
    pub value: Option<SecretText>,
    /// Read the value from a file
    #[arg(long, value_name = "FILE")]
    pub file: Option<PathBuf>,
}

impl ValueArgs {
    pub(crate) fn read(&self, session: &Session) -> Result<Vec<u8>, CommandError> {
        match (&self.value, &self.file) {
            (Some(value), _) => from_argument(session, value),
            (None, Some(file)) => {
                let opened =
                    std::fs::File::open(file).map_err(|error| unreadable_value_error(error.to_string()))?;
                read_all(opened)
            }
            (None, None) => Err(CommandError::bug("the parser requires a value")),
        }
    }
}

/// Returns the value that a command-line argument gives. `-` reads standard input.
pub(crate) fn from_argument(session: &Session, word: &SecretText) -> Result<Vec<u8>, CommandError> {
    match &**word {
        "-" if session.ui.is_typed() => {
            let typed =
                session.ui.ask_text("Type the value. Ctrl-D on an empty line ends it.", VALUE_MAX_BYTES);
            read_all(&typed.ok_or_else(|| CommandError::unchanged(&codes::INTERRUPTED, "interrupted"))?[..])
        }
        "-" => read_all(std::io::stdin().lock()),
        word => Ok(word.into()),
    }
}

fn read_all(from: impl std::io::Read) -> Result<Vec<u8>, CommandError> {
    let mut bytes = Vec::new();
    from.take(VALUE_MAX_BYTES + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| unreadable_value_error(error.to_string()))?;
    if bytes.len() as u64 > VALUE_MAX_BYTES {
        Err(unreadable_value_error(format!("larger than {VALUE_MAX_BYTES} bytes")))
    } else {
        Ok(bytes)
    }
}

fn unreadable_value_error(cause: String) -> CommandError {
    CommandError::unchanged(&codes::FILE_UNREADABLE, "cannot read the value").cause(cause)
}

// The options that choose how values are printed.
#[derive(Debug, Clone, Copy, Default, clap::Args)]
pub struct Style {
    /// Print the raw bytes only (control characters are escaped on a terminal)
    #[arg(long)]
    pub raw: bool,
    /// Print bytes as a hex dump
    #[arg(long, conflicts_with = "raw")]
    pub hex: bool,
}

/// Formats a value for the text after `=>`.
pub(crate) fn shown(value: &[u8], style: Style) -> String {
    match style.hex {
        _ if is_sealed(value) && !style.hex => {
            format!("encrypted value of {} bytes (--decrypt)", value.len())
        }
        true => format!("{} bytes\n{}", value.len(), hex_dump(value).trim_end()),
        false => quoted(value),
    }
}

/// Formats bytes like `hexdump -C`.
fn hex_dump(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (line, chunk) in bytes.chunks(HEX_LINE_BYTES).enumerate() {
        let hex: String = chunk.iter().map(|byte| format!("{byte:02x} ")).collect();
        let plain = |byte: &u8| if (b' '..=b'~').contains(byte) { char::from(*byte) } else { '.' };
        let plain: String = chunk.iter().map(plain).collect();
        // Writing to a string cannot fail.
        let _ = writeln!(text, "  {:08x}  {hex:<48} |{plain}|", line * HEX_LINE_BYTES);
    }
    text
}

/// Converts a key or value for JSON and YAML output. Text becomes a string, and other bytes become
/// `{"base64": "…"}`.
pub(crate) fn document(bytes: &[u8]) -> serde_json::Value {
    match Blob::from_bytes(bytes) {
        Blob::Text(text) => text.into(),
        Blob::Base64(text) => serde_json::json!({ "base64": text }),
    }
}

/// Prints the elements of a queue. Each has a value, and in a key-queue also a key.
pub(crate) fn print_elements(
    session: &Session,
    name: &str,
    elements: Vec<(Option<Vec<u8>>, Vec<u8>)>,
    style: Style,
    opener: &mut Option<Opener>,
) -> Result<(), CommandError> {
    let has_keys = elements.iter().any(|(key, _)| key.is_some());
    let mut listing = Listing::new(if has_keys { &["key", "value"] } else { &["value"] });
    for (key, value) in elements {
        let value = match opener {
            Some(opener) => opener.decrypt(value)?,
            None => value,
        };
        match (session.settings.output, style.raw) {
            (Some(_), _) => {
                let mut row: Vec<String> = key.iter().map(|key| crate::ui::in_one_line(key)).collect();
                row.push(crate::ui::in_one_line(&value));
                let rendered = document(&value);
                let element = match &key {
                    Some(key) => serde_json::json!({ "name": name, "key": document(key), "value": rendered }),
                    None => serde_json::json!({ "name": name, "value": rendered }),
                };
                listing.push(row, element);
            }
            (None, true) => session.ui.data_bytes(&[&value[..], b"\n"].concat()),
            (None, false) => {
                let name = quoted(key.as_deref().unwrap_or(name.as_bytes()));
                session.ui.data_line(&format!("{name} => {}", shown(&value, style)));
            }
        }
    }
    session.show_if_requested(&listing);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_values_in_a_document_are_distinguished_from_similar_text() {
        assert_eq!(document(b"/wA="), serde_json::json!("/wA="));
        assert_eq!(document(b"\xff\x00"), serde_json::json!({ "base64": "/wA=" }));
    }

    #[test]
    fn a_hex_dump_has_offsets_bytes_and_characters() {
        let want = concat!(
            "  00000000  00 01 41 42 43 44 45 46 47 48 49 4a 4b 4c 4d 4e  |..ABCDEFGHIJKLMN|\n",
            "  00000010  ff                                               |.|\n",
        );
        let bytes: Vec<u8> = [0, 1].into_iter().chain(b'A'..=b'N').chain([0xff]).collect();
        assert_eq!(hex_dump(&bytes), want);
    }
}
