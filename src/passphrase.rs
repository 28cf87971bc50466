//! Passphrases of operators: typed at a terminal, or in a file. *Invariant:* never in an argument, the
//! environment, a log or a journal.

use std::path::Path;

use zeroize::Zeroizing;

use crate::error::{CommandError, codes};
use crate::saved_text;
use crate::session::Session;
use crate::world::Secret;

/// Of the first line of a file.
const PASSPHRASE_MAX_BYTES: usize = 4096;

/// Of a passphrase that protects a file which may be taken away and tried at leisure. What NIST SP 800-63B-4
/// wants of a password that is the only protection; a guess at a copy of an authority takes about a second of
/// one processor.
const LENGTH_MIN: usize = 15;

/// Refuses a new passphrase that is too short to protect a key.
pub fn check_length(secret: &Secret) -> Result<(), CommandError> {
    match secret.reveal().chars().count() {
        LENGTH_MIN.. => Ok(()),
        length => {
            let what = format!("the passphrase is too short: {length} of at least {LENGTH_MIN} characters");
            Err(CommandError::new(&codes::BAD_VALUE, what)
                .now("nothing changed")
                .next("several words, such as a sentence; or a key instead: --encrypt-to"))
        }
    }
}

/// One that nothing is sealed with yet: from a file, or typed twice.
pub fn new(session: &Session, file: Option<&Path>) -> Result<Secret, CommandError> {
    file.map_or_else(|| ask(session, true), from_file)
}

/// One that something was sealed with: what the file may stand for, or what is typed.
pub fn known(session: &Session, file: Option<&Path>) -> Result<Vec<Secret>, CommandError> {
    file.map_or_else(|| Ok(vec![ask(session, false)?]), from_file_to_open)
}

/// Asks without echo; twice for a new one.
fn ask(session: &Session, is_new: bool) -> Result<Secret, CommandError> {
    let missing = || {
        CommandError::new(&codes::CONFIRMATION_NEEDED, "no passphrase was given")
            .now("nothing changed")
            .next("without a terminal: --passphrase-file FILE")
    };
    let asked = session.ui.ask_secret("Passphrase: ").ok_or_else(missing)?;
    if asked.reveal().is_empty() {
        return Err(missing());
    }
    if is_new && session.ui.ask_secret("The same passphrase again: ").ok_or_else(missing)? != asked {
        return Err(CommandError::new(&codes::BAD_VALUE, "the two passphrases differ").now("nothing changed"));
    }
    Ok(asked)
}

/// The first line of a file, as it reads in an editor.
fn from_file(file: &Path) -> Result<Secret, CommandError> {
    let text = read(file)?;
    let plain = Zeroizing::new(saved_text::plain(text.to_vec()));
    let why = format!("its first line must be text of 1 to {PASSPHRASE_MAX_BYTES} bytes");
    first_line(&plain).ok_or_else(|| cannot(file, why))
}

/// What the file may stand for where something was sealed with it before: earlier releases took a byte-order
/// mark for a part of the passphrase.
fn from_file_to_open(file: &Path) -> Result<Vec<Secret>, CommandError> {
    let mut secrets = vec![from_file(file)?];
    secrets.extend(first_line(&read(file)?).filter(|earlier| *earlier != secrets[0]));
    Ok(secrets)
}

fn cannot(file: &Path, cause: String) -> CommandError {
    let what = format!("cannot read a passphrase from {}", file.display());
    CommandError::new(&codes::FILE_UNREADABLE, what).cause(cause).now("nothing changed")
}

fn read(file: &Path) -> Result<Zeroizing<Vec<u8>>, CommandError> {
    std::fs::read(file).map(Zeroizing::new).map_err(|error| cannot(file, error.to_string()))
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
    fn a_passphrase_is_what_the_editor_shows_and_what_was_sealed_before_still_opens() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("passphrase");
        let words = |secrets: Vec<Secret>| -> Vec<String> {
            secrets.iter().map(|secret| secret.reveal().to_owned()).collect()
        };
        for saved in
            ["correct horse battery", "correct horse battery\r\nnot this\r\n", "correct horse battery\n"]
        {
            std::fs::write(&file, saved).unwrap();
            assert_eq!(words(from_file_to_open(&file).unwrap()), ["correct horse battery"]);
        }
        std::fs::write(&file, "\u{feff}correct horse battery\r\n").unwrap();
        assert_eq!(from_file(&file).unwrap().reveal(), "correct horse battery");
        assert_eq!(
            words(from_file_to_open(&file).unwrap()),
            ["correct horse battery", "\u{feff}correct horse battery"]
        );
        std::fs::write(&file, "\n").unwrap();
        assert!(from_file(&file).is_err());
    }
}
