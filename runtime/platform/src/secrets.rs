//! Reads the small files that hold secrets. It also keeps a secret out of messages when somebody has put it
//! where the name of its file belongs.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use dkc_base::saved_text;
use zeroize::Zeroizing;

/// The prefixes of the secrets that can be recognised: tokens, and the private keys of backups.
pub const PREFIXES: [&str; 2] = [dkc_cluster::token::PREFIX, "AGE-SECRET-KEY-"];
const HIDDEN_NAME: &str = "the given file (its name is hidden, because it may be the secret itself)";

/// Reads a token or a key as an editor shows it (see [`saved_text::decode_lossy`]). It reads a bounded
/// amount. The result is longer than `max_bytes` only if the text is.
pub fn read_text(from: impl Read, max_bytes: usize) -> io::Result<String> {
    // UTF-16 doubles a text, and CRLF can double it again. The rest is for the mark and one more character.
    let limit = 4 * max_bytes + 8;
    // A vector that grows would leave copies of the secret in freed memory.
    let mut bytes = Zeroizing::new(Vec::with_capacity(limit));
    from.take(limit as u64).read_to_end(&mut bytes)?;
    Ok(saved_text::decode_lossy(&bytes))
}

/// Opens a file and reads it with [`read_text`].
pub fn read_file(path: &Path, max_bytes: usize) -> io::Result<String> {
    read_text(File::open(path)?, max_bytes)
}

/// Reads a password, which is the first line of a file.
pub fn read_first_line(path: &Path, max_bytes: usize) -> io::Result<String> {
    let text = Zeroizing::new(read_file(path, max_bytes)?);
    match text.lines().next().unwrap_or_default() {
        line if line.contains(char::REPLACEMENT_CHARACTER) => Err(io::Error::other("line 1: not UTF-8 text")),
        line => Ok(line.to_owned()),
    }
}

/// Returns true if the value is evidently a path: the file exists, or one of the directories that it names.
/// The root does not count, because a random password may begin with a slash.
pub fn is_path(value: &Path) -> bool {
    value.ancestors().any(|part| part.parent().is_some() && part.symlink_metadata().is_ok())
}

/// Returns how a message names the file of a secret.
pub fn file_name(value: &Path) -> String {
    if is_path(value) { mask(&value.display().to_string()) } else { HIDDEN_NAME.into() }
}

/// Replaces what follows each of the [`PREFIXES`] in a message with `…`.
pub fn mask(text: &str) -> String {
    let is_of_secret = |letter: char| letter.is_ascii_alphanumeric() || "-_".contains(letter);
    PREFIXES.iter().fold(text.to_owned(), |text, prefix| {
        let mut parts = text.split(*prefix);
        let mut out = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let rest = part.trim_start_matches(is_of_secret);
            out.extend([*prefix, if rest.len() < part.len() { "…" } else { "" }, rest]);
        }
        out
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_hidden_as_a_possible_secret_unless_it_or_its_directory_exists() {
        let directory = tempfile::tempdir().unwrap();
        for path in [directory.path().join("missing/token"), "./missing".into()] {
            assert_eq!(file_name(&path), path.display().to_string());
        }
        for secret in ["correct horse", "/3q2+7w==", "3q2/7w==", "dkc-token-1.AAAA", "", &"A".repeat(5000)] {
            assert_eq!(file_name(Path::new(secret)), HIDDEN_NAME);
        }
    }

    #[test]
    fn a_secret_is_read_from_any_encoding_and_an_endless_file_is_truncated() {
        let utf16: Vec<u8> = "\u{feff}secret\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in ["\u{feff}secret\r\n".as_bytes(), &utf16[..]] {
            assert_eq!(read_text(saved, 7).unwrap(), "secret\n");
        }
        assert!((8..100).contains(&read_text(io::repeat(b'x'), 7).unwrap().len()));
    }

    #[test]
    fn only_the_first_line_of_a_password_file_must_be_text() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |saved: &[u8]| {
            std::fs::write(&file, saved).unwrap();
            read_first_line(file.path(), 100).map_err(|error| error.to_string())
        };
        assert_eq!(read(b"secret\r\ncaf\xe9"), Ok("secret".into()));
        assert_eq!(read(b"caf\xe9\n"), Err("line 1: not UTF-8 text".into()));
    }

    #[test]
    fn tokens_and_keys_are_masked_and_a_bare_prefix_is_kept() {
        let text = "'dkc-token-1.a-B_9', AGE-SECRET-KEY-1AB: dkc-token-1.x";
        assert_eq!(mask(text), "'dkc-token-1.…', AGE-SECRET-KEY-…: dkc-token-1.…");
        assert_eq!(mask("it does not begin with dkc-token-1.\n"), "it does not begin with dkc-token-1.\n");
    }
}
