//! Reads an operator's passphrase from the terminal or from a file.
//!
//! *Invariant:* a passphrase never appears in an argument, the environment, a log or a journal.

use std::io::Read;
use std::path::Path;

use zeroize::Zeroizing;

use crate::errors::{CommandError, codes};
use crate::execution::session::Session;
use crate::hosts::fleet::Secret;

/// Maximum length of the first line of a passphrase file.
const PASSPHRASE_MAX_BYTES: usize = 4096;

/// Minimum length, in characters, of a passphrase that must resist offline guessing. NIST SP 800-63B-4
/// requires this length for a password that is the only factor. One guess at an exported authority takes
/// about a second of CPU time.
const LENGTH_MIN: usize = 15;

/// Refuses a new passphrase that is too short to protect a key.
pub(crate) fn check_length(secret: &Secret) -> Result<(), CommandError> {
    match secret.reveal().chars().count() {
        LENGTH_MIN.. => Ok(()),
        length => {
            let message =
                format!("the passphrase is too short: {length} of at least {LENGTH_MIN} characters");
            Err(CommandError::unchanged(&codes::BAD_VALUE, message)
                .next("several words, such as a sentence; or a key instead: --encrypt-to"))
        }
    }
}

/// Reads a new passphrase for encryption, from the file or by asking twice.
pub(crate) fn new(session: &Session, file: Option<&Path>) -> Result<Secret, CommandError> {
    file.map_or_else(|| prompt(session, true), from_file)
}

/// Reads a passphrase for decryption, from the file or by asking. Returns all candidates to try, because a
/// file can have two interpretations (see [`from_file_to_open`]).
pub(crate) fn known(session: &Session, file: Option<&Path>) -> Result<Vec<Secret>, CommandError> {
    file.map_or_else(|| Ok(vec![prompt(session, false)?]), from_file_to_open)
}

/// Asks for a passphrase without echo. A new passphrase must be typed twice.
fn prompt(session: &Session, is_new: bool) -> Result<Secret, CommandError> {
    let missing = || {
        CommandError::unchanged(&codes::CONFIRMATION_NEEDED, "no passphrase was given")
            .next("without a terminal: --passphrase-file FILE")
    };
    let typed = session.ui.ask_secret("Passphrase: ").ok_or_else(missing)?;
    if typed.reveal().is_empty() {
        return Err(missing());
    }
    if is_new && session.ui.ask_secret("The same passphrase again: ").ok_or_else(missing)? != typed {
        return Err(CommandError::unchanged(&codes::BAD_VALUE, "the two passphrases differ"));
    }
    Ok(typed)
}

/// Returns the first line of a file as an editor would show it, without a byte-order mark.
fn from_file(file: &Path) -> Result<Secret, CommandError> {
    let read = dkc_platform::secrets::read_file(file, PASSPHRASE_MAX_BYTES);
    let plain = Zeroizing::new(read.map_err(|error| file_error(file, error.to_string()))?);
    let reason = format!("its first line must be text of 1 to {PASSPHRASE_MAX_BYTES} bytes");
    let line =
        first_line(plain.as_bytes()).filter(|line| !line.reveal().contains(char::REPLACEMENT_CHARACTER));
    line.ok_or_else(|| file_error(file, reason))
}

/// Returns the passphrase in a file, and also the raw first line if that differs. Earlier releases treated a
/// byte-order mark as part of the passphrase.
fn from_file_to_open(file: &Path) -> Result<Vec<Secret>, CommandError> {
    match (from_file(file), first_line(&read(file)?)) {
        (Ok(shown), Some(raw)) if raw != shown => Ok(vec![shown, raw]),
        (Ok(only), _) | (Err(_), Some(only)) => Ok(vec![only]),
        (Err(error), None) => Err(error),
    }
}

fn file_error(file: &Path, cause: String) -> CommandError {
    let message = format!("cannot read a passphrase from {}", dkc_platform::secrets::file_name(file));
    CommandError::unchanged(&codes::FILE_UNREADABLE, message).cause(cause)
}

/// Reads the start of a file, which has its first line unless that is too long.
fn read(file: &Path) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    let (mut bytes, limit) = (Zeroizing::new(Vec::new()), (PASSPHRASE_MAX_BYTES + "\r\n".len()) as u64);
    let read = std::fs::File::open(file).and_then(|opened| opened.take(limit).read_to_end(&mut bytes));
    read.map(|_| bytes).map_err(|error| file_error(file, error.to_string()))
}

fn first_line(text: &[u8]) -> Option<Secret> {
    let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let line = std::str::from_utf8(line.strip_suffix(b"\r").unwrap_or(line)).ok()?;
    (1..=PASSPHRASE_MAX_BYTES).contains(&line.len()).then(|| Secret::new(line.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_passphrase_is_read_as_an_editor_shows_it_and_older_sealed_data_still_opens() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("passphrase");
        let texts = |secrets: Vec<Secret>| -> Vec<String> {
            secrets.iter().map(|secret| secret.reveal().to_owned()).collect()
        };
        for saved in
            ["correct horse battery", "correct horse battery\r\nnot this\r\n", "correct horse battery\n"]
        {
            std::fs::write(&file, saved).unwrap();
            assert_eq!(texts(from_file_to_open(&file).unwrap()), ["correct horse battery"]);
        }
        std::fs::write(&file, "\u{feff}correct horse battery\r\n").unwrap();
        assert_eq!(from_file(&file).unwrap().reveal(), "correct horse battery");
        assert_eq!(
            texts(from_file_to_open(&file).unwrap()),
            ["correct horse battery", "\u{feff}correct horse battery"]
        );
        std::fs::write(&file, "\n").unwrap();
        assert!(from_file(&file).is_err());
        assert!(from_file_to_open(Path::new("/dev/zero")).is_err());
        let misplaced = from_file(Path::new("correct horse battery")).expect_err("no such file");
        assert!(!misplaced.to_string().contains("horse"), "{misplaced}");
    }
}
