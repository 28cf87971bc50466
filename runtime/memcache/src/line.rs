//! Splits a line of the text protocol into words. As in memcached, only spaces separate words, and a NUL ends
//! the line's text.

use std::ops::Range;

use memchr::memchr;

/// The number of words of the longest classic command other than a get: `cas key flags exptime bytes version
/// noreply`.
pub(super) const WORDS_MAX: usize = 7;

/// A complete line, as ranges and offsets in the buffer.
pub(super) struct Line {
    pub words: [Range<usize>; WORDS_MAX],
    /// The number of words, including any beyond `WORDS_MAX`.
    pub count: usize,
    pub last: Range<usize>,
    pub noreply: bool,
    /// The end of the words, which is the line ending or the first NUL.
    pub text_end: usize,
    /// The offset after the newline.
    pub end: usize,
}

impl Line {
    /// Splits the line in `buffer[..end]`, whose last byte is the newline.
    pub(crate) fn split(buffer: &[u8], end: usize) -> Line {
        let mut text = &buffer[..end - 1];
        text = text.strip_suffix(b"\r").unwrap_or(text);
        text = &text[..memchr(0, text).unwrap_or(text.len())];
        let mut words: [Range<usize>; WORDS_MAX] = Default::default();
        let (mut count, mut at, mut last) = (0, 0, 0..0);
        while let Some(word) = next_word(text, at) {
            at = word.end;
            if count < WORDS_MAX {
                words[count] = word.clone();
            }
            last = word;
            count += 1;
        }
        let can_be_quiet = match &text[words[0].clone()] {
            b"get" | b"gets" | b"gat" | b"gats" | b"bget" => false,
            b"mg" | b"ms" | b"md" | b"ma" | b"me" => false, // these have a flag for it
            b"delete" => count > 2,                         // `delete noreply` is about a key of that name
            _ => count > 1,
        };
        let noreply = can_be_quiet && &text[last.clone()] == b"noreply";
        let text_end = text.len();
        Line { words, count, last, noreply, text_end, end }
    }
}

/// Returns the first word at or after `from`.
pub(super) fn next_word(text: &[u8], from: usize) -> Option<Range<usize>> {
    let start = from + text[from..].iter().position(|byte| *byte != b' ')?;
    let end = memchr(b' ', &text[start..]).map_or(text.len(), |length| start + length);
    Some(start..end)
}
