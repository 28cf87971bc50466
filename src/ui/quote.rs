//! Quotes users' text for the lines that the shell offers to paste.

use dkc_base::text::{for_terminal, in_one_line};

/// Quotes a key, a name or a path as one word, for the prompt and for an OS shell. Control characters are
/// shown as escapes, so that a line break cannot begin another line of advice.
pub(crate) fn word(text: &str) -> String {
    let shown = if is_printable(text) { text.to_owned() } else { in_one_line(text.as_bytes()) };
    shlex::try_quote(&shown).unwrap_or_default().into_owned()
}

/// Returns whether a terminal can show the text on one line without escapes.
pub(crate) fn is_printable(text: &str) -> bool {
    !text.contains(['\n', '\t']) && for_terminal(text) == text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_becomes_one_word_on_one_line() {
        assert_eq!(word("s3://bucket/a-b_c.d"), "s3://bucket/a-b_c.d");
        assert_eq!(word("my backups; $(id)"), "'my backups; $(id)'");
        assert_eq!(shlex::split(&word("a\nflushall\0")).unwrap(), [r"a\nflushall\u{0}"]);
    }
}
