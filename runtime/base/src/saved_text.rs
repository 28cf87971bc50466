//! Normalises text files that editors saved with a byte-order mark, in UTF-16, or with CR or CRLF line ends.

/// Converts a text to UTF-8 with `\n` line ends and no byte-order mark. Invalid encodings are passed through
/// for the caller to reject.
pub fn plain(bytes: Vec<u8>) -> Vec<u8> {
    let bytes = match &bytes[..] {
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes).unwrap_or(bytes),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes).unwrap_or(bytes),
        [0xef, 0xbb, 0xbf, text @ ..] => text.to_vec(),
        _ => bytes,
    };
    if bytes.contains(&b'\r') { with_line_feeds(&bytes) } else { bytes }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<Vec<u8>> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let text: Option<String> =
        char::decode_utf16(pairs.iter().map(|pair| unit(*pair))).map(Result::ok).collect();
    text.filter(|_| rest.is_empty()).map(String::into_bytes)
}

fn with_line_feeds(bytes: &[u8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(bytes.len());
    for (at, byte) in bytes.iter().enumerate() {
        match byte {
            b'\r' if bytes.get(at + 1) == Some(&b'\n') => {}
            b'\r' => text.push(b'\n'),
            byte => text.push(*byte),
        }
    }
    text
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
            assert_eq!(String::from_utf8(plain(bytes.clone())).as_deref(), Ok(text), "{bytes:?}");
        }
        assert_eq!(plain(vec![0xff, 0xfe, 0x00]), [0xff, 0xfe, 0x00], "half a character");
        assert_eq!(plain(b"\xff\n".to_vec()), b"\xff\n");
    }
}
