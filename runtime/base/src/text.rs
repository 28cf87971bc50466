//! Prepares text for messages. Untrusted bytes from hosts, files and stored values may contain sequences that
//! move the cursor of a terminal, answer questions or hide earlier output.
//!
//! *Invariant:* escaped text contains no control characters except line breaks and tabs, and nothing that
//! changes the text direction.

use std::borrow::Cow;
use std::fmt::Display;

/// Escapes control characters, for example as `\u{1b}`.
pub fn for_terminal(text: &str) -> Cow<'_, str> {
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        if needs_escape(letter) { out.extend(letter.escape_default()) } else { out.push(letter) }
    }
    Cow::Owned(out)
}

/// Like [`for_terminal`], but also escapes bytes that are not valid UTF-8.
pub fn bytes_for_terminal(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        out.push_str(&for_terminal(chunk.valid()));
        chunk.invalid().iter().for_each(|byte| out.push_str(&format!("\\x{byte:02x}")));
    }
    out
}

/// Escapes a value so that it fits on one line. Line breaks, tabs and backslashes are escaped too.
pub fn in_one_line(bytes: &[u8]) -> String {
    let mut out = String::new();
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            if letter.is_control() || needs_escape(letter) || letter == '\\' {
                out.extend(letter.escape_default())
            } else {
                out.push(letter)
            }
        }
        chunk.invalid().iter().for_each(|byte| out.push_str(&format!("\\x{byte:02x}")));
    }
    out
}

/// Returns the bytes in double quotes, with control characters escaped.
pub fn quoted(bytes: &[u8]) -> String {
    format!("\"{}\"", in_one_line(bytes).replace('"', "\\\""))
}

/// Formats a count with its noun, as in `1 file`, `2 files` or `3 entries`.
pub fn count<N: Display + PartialEq + From<u8>>(count: N, noun: &str) -> String {
    match noun.strip_suffix("ry") {
        _ if count == N::from(1) => format!("1 {noun}"),
        Some(stem) => format!("{count} {stem}ries"),
        None => format!("{count} {noun}s"),
    }
}

/// Formats the items with `separator` between them.
pub fn join(items: impl IntoIterator<Item = impl Display>, separator: &str) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(separator)
}

/// Returns whether a character must be escaped: a control character (C0, DEL, C1) other than newline and tab,
/// or a Unicode bidirectional control.
fn needs_escape(letter: char) -> bool {
    match letter {
        '\n' | '\t' => false,
        '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => true,
        letter => letter.is_control(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn terminal_control_characters_are_escaped() {
        let check = |text: &str, want: &str| assert_eq!(for_terminal(text), want);
        check("plain\ttext\n日本\n", "plain\ttext\n日本\n");
        check("\x1b[2Jgone\r\x07", "\\u{1b}[2Jgone\\r\\u{7}");
        check("\u{9b}31m\u{7f}", "\\u{9b}31m\\u{7f}");
        check("a\u{202e}b", "a\\u{202e}b");
        assert_eq!(bytes_for_terminal(b"a\xff\x1b\n"), "a\\xff\\u{1b}\n");
        assert_eq!(in_one_line(b"a\\\n\t\xff"), "a\\\\\\n\\t\\xff");
    }

    proptest! {
        #[test]
        fn escaped_text_has_no_characters_that_are_unsafe_for_a_terminal(bytes in prop::collection::vec(any::<u8>(), 0..200), text in any::<String>()) {
            let is_quiet = |text: &str| !text.contains(needs_escape);
            prop_assert!(is_quiet(&bytes_for_terminal(&bytes)));
            prop_assert!(is_quiet(&for_terminal(&text)));
            prop_assert!(!in_one_line(&bytes).contains(|c: char| c.is_control() || needs_escape(c)));
        }
    }
}
