//! Reads text files as editors save them: in UTF-8, or in UTF-16 with a byte-order mark, and with any line
//! ends.

use std::borrow::Cow;

use encoding_rs::Encoding;

/// The place of the first bytes that are not text. Both numbers count from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: not UTF-8 text")]
pub struct NotText {
    /// The number of the line.
    pub line: usize,
    /// The offset in the line.
    pub byte: usize,
}

/// Returns the text with `\n` line ends and without a byte-order mark.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed { Err(first_malformed(bytes)) } else { Ok(with_line_feeds(text)) }
}

fn first_malformed(bytes: &[u8]) -> NotText {
    let mut decoder = encoding_rs::UTF_8.new_decoder();
    let room = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
    let mut valid = String::with_capacity(room.unwrap_or_default());
    let _ = decoder.decode_to_string_without_replacement(bytes, &mut valid, true);
    let valid = with_line_feeds(valid.into());
    let last_line = valid.rsplit('\n').next().unwrap_or_default();
    NotText { line: 1 + valid.matches('\n').count(), byte: 1 + last_line.len() }
}

/// Like [`decode`], but replaces invalid bytes with U+FFFD. Use it if only a part of the file matters, as in
/// a log or a certificate with comments.
pub fn decode_lossy(bytes: &[u8]) -> String {
    with_line_feeds(encoding_rs::UTF_8.decode(bytes).0)
}

/// Returns the bytes after UTF-8's byte-order mark, for a file that may also hold bytes which are not text.
pub fn without_mark(bytes: &[u8]) -> &[u8] {
    match Encoding::for_bom(bytes) {
        Some((encoding, length)) if encoding == encoding_rs::UTF_8 => &bytes[length..],
        _ => bytes,
    }
}

/// Returns whether the bytes begin with the byte-order mark of UTF-16.
pub fn is_utf16(bytes: &[u8]) -> bool {
    Encoding::for_bom(bytes).is_some_and(|(encoding, _)| encoding != encoding_rs::UTF_8)
}

fn with_line_feeds(text: Cow<'_, str>) -> String {
    if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text.into_owned() }
}

/// Returns whether a character is a Unicode space that looks like an ASCII space. Web pages, word processors
/// and Japanese keyboards produce these.
pub fn is_like_space(c: char) -> bool {
    matches!(c, '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' | '\u{205f}' | '\u{3000}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_decodes_the_same_in_every_saved_encoding() {
        let text = "list host\nüse c0\n";
        let utf16 = |unit: fn(u16) -> [u8; 2], mark: [u8; 2]| -> Vec<u8> {
            mark.into_iter().chain(text.encode_utf16().flat_map(unit)).collect()
        };
        let saved = [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            text.replace('\n', "\r\n").into_bytes(),
            text.replace('\n', "\r").into_bytes(),
            utf16(u16::to_le_bytes, [0xff, 0xfe]),
            utf16(u16::to_be_bytes, [0xfe, 0xff]),
        ];
        for bytes in saved {
            assert_eq!((decode(&bytes).as_deref(), &*decode_lossy(&bytes)), (Ok(text), text), "{bytes:?}");
        }
    }

    #[test]
    fn invalid_bytes_are_located_or_replaced() {
        assert_eq!(decode(&[0xff, 0xfe, 0x00]), Err(NotText { line: 1, byte: 1 }), "half a character");
        assert_eq!(decode(b"\xef\xbf\xbd\r\na\xff"), Err(NotText { line: 2, byte: 2 }), "a valid U+FFFD");
        assert_eq!(decode(b"a\rb\r\ncaf\xe9\n"), Err(NotText { line: 3, byte: 4 }));
        assert_eq!(decode_lossy(b"caf\xe9\r\n"), "caf\u{fffd}\n");
        assert_eq!(decode("\u{fffd}".as_bytes()).as_deref(), Ok("\u{fffd}"));
    }
}
