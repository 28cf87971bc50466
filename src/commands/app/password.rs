//! Reads the password that an operator gives an application, from a file or a variable.
//!
//! *Invariant:* no message repeats the password, or a name that may be the password.

use std::path::{Path, PathBuf};

use dkc_platform::secrets;

use crate::commands::register::NewPassword;
use crate::errors::{CommandError, codes};

/// The inventory stores a fast digest, which protects only a password that cannot be guessed.
const CHARACTERS_MIN: usize = 16;
/// A client may send only a little before it has logged in.
const BYTES_MAX: usize = 256;

// The places from which a password can come.
#[derive(Debug, clap::Args)]
pub(super) struct GivenPasswordArgs {
    /// Use the password in the first line of this file. It needs 16 characters or more
    #[arg(long, value_name = "FILE", group = "password_source")]
    password_file: Option<PathBuf>,
    /// Use the password in this environment variable
    #[arg(long, value_name = "VARIABLE", group = "password_source")]
    #[arg(add = crate::words::arguments::Secret::If(may_be_password))]
    password_env: Option<String>,
}

/// `--password-env $NAME` passes the password itself.
fn may_be_password(word: &str) -> bool {
    word.is_empty() || word.contains(['=', '\0']) || std::env::var_os(word).is_none()
}

impl GivenPasswordArgs {
    pub(super) fn read(&self) -> Result<Option<NewPassword>, CommandError> {
        let Some(name) = &self.password_env else {
            return self.password_file.as_deref().map(from_file).transpose();
        };
        let unset = || {
            CommandError::usage("the variable of --password-env is empty or not set")
                .cause("the option takes the variable's name, without $")
        };
        from_variable(name)?.ok_or_else(unset).map(Some)
    }
}

pub(crate) fn from_file(path: &Path) -> Result<NewPassword, CommandError> {
    let name = secrets::file_name(path);
    let line = secrets::read_first_line(path, BYTES_MAX).map_err(|error| {
        CommandError::unchanged(&codes::FILE_UNREADABLE, format!("cannot read {name}"))
            .cause(error.to_string())
    })?;
    checked(&line, &name)
}

/// Returns `None` if the variable is not set, or is empty, as CI systems leave a missing secret.
pub(crate) fn from_variable(name: &str) -> Result<Option<NewPassword>, CommandError> {
    let value =
        (!may_be_password(name)).then(|| std::env::var_os(name)).flatten().filter(|it| !it.is_empty());
    value.map(|value| checked(&value.to_string_lossy(), &format!("the variable {name}"))).transpose()
}

/// Returns whether the text is a line of a `.env` file. Base64 has `=` only at its end.
fn is_assignment(text: &str) -> bool {
    let is_name =
        |name: &str| name.chars().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit() || it == '_');
    text.trim_end_matches('=').split_once('=').is_some_and(|(name, _)| name.len() > 3 && is_name(name))
}

fn checked(text: &str, source: &str) -> Result<NewPassword, CommandError> {
    let password = text.trim();
    let is_unusable = |letter: char| letter.is_whitespace() || letter.is_control() || letter == '\u{fffd}';
    let rule = if password.chars().count() < CHARACTERS_MIN {
        format!("it has fewer than {CHARACTERS_MIN} characters, so it could be guessed")
    } else if password.len() > BYTES_MAX {
        format!("it has more than {BYTES_MAX} bytes")
    } else if is_assignment(password) {
        "it looks like NAME=VALUE; save only the password".into()
    } else if password.contains(is_unusable) {
        "it has a space, a control character or bytes that are no text".into()
    } else {
        return Ok(NewPassword(password.into()));
    };
    Err(CommandError::unchanged(&codes::USAGE, format!("the password in {source} cannot be used"))
        .cause(rule))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_as_an_editor_saves_it_and_no_error_shows_the_password() {
        const PASSWORD: &str = "correct/horse@battery";
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            from_file(file.path()).map(|NewPassword(text)| text).map_err(|error| format!("{error:?}"))
        };
        let saved = format!("\u{feff}{PASSWORD} \r\n\r\n");
        let utf16 = Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [PASSWORD.as_bytes(), saved.as_bytes(), &utf16] {
            assert_eq!(read(bytes).as_deref(), Ok(PASSWORD));
        }
        for (text, rule) in [
            ("horse", "fewer"),
            (&"horse".repeat(60), "more"),
            ("correct horse battery", "space"),
            ("SHOP_PASSWORD=horse-horse", "NAME=VALUE"),
        ] {
            let error = read(text.as_bytes()).unwrap_err();
            assert!(error.contains(rule) && !error.contains("horse"), "{error}");
        }
        assert!(!format!("{:?}", from_file(Path::new("horse")).err()).contains("horse"));
    }
}
