//! Recognises secrets in places where no command expects one, by their form or by the word before them.

use std::path::Path;

use dkc_platform::secrets;

/// The endings of the options that name the file of a secret that has no recognisable form.
const SECRET_FILE_OPTIONS: [&str; 2] = ["password-file", "passphrase-file"];
/// The endings of the words after which people type a password.
const PASSWORD_NAMES: [&str; 6] = ["password", "passwd", "passphrase", "requirepass", "masterauth", "-pass"];
/// A word `NAME=VALUE` is secret if its name contains one of these.
const SECRET_NAME_PARTS: [&str; 5] = ["pass", "pwd", "auth", "secret", "token"];

/// Returns the indexes of the words that may be secrets. `subject` is the command's first positional value,
/// which may follow a flag, as in `data user set --password shop`.
pub(crate) fn indexes(words: &[String], subject: Option<&str>) -> Vec<usize> {
    let is_secret = |at: &usize| {
        let (before, word) = (at.checked_sub(1).map_or("", |at| words[at].as_str()), words[*at].as_str());
        let (name, value) = word.split_once('=').unwrap_or_default();
        let is_subject = before.starts_with("--") && subject == Some(word);
        secrets::PREFIXES.iter().any(|prefix| word.contains(prefix))
            || is_url_with_password(word)
            || is_password_name(before) && !word.starts_with('-') && !is_subject
            || is_secret_name(name)
            || is_in_place_of_file(before, word)
            || is_in_place_of_file(name, value)
    };
    (0..words.len()).filter(is_secret).collect()
}

fn is_password_name(word: &str) -> bool {
    let word = word.to_ascii_lowercase();
    // `/etc/passwd` is a file.
    !word.contains('/') && PASSWORD_NAMES.iter().any(|name| word.ends_with(name))
}

fn is_secret_name(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    // An option such as `--token` names a file.
    is_password_name(&name)
        || !name.starts_with('-') && SECRET_NAME_PARTS.iter().any(|part| name.contains(part))
}

fn is_url_with_password(word: &str) -> bool {
    let login = word.split_once("://").and_then(|(_, rest)| rest.rsplit_once('@'));
    login.is_some_and(|(login, _)| login.contains(':'))
}

/// Returns whether the value should name the file of a password or passphrase, but may be that secret itself.
fn is_in_place_of_file(option: &str, value: &str) -> bool {
    // The files of an upstream are on the slave's host.
    let is_remote_path = option.starts_with("--upstream-") && value.starts_with('/');
    let is_of_secret =
        option.starts_with("--") && SECRET_FILE_OPTIONS.iter().any(|end| option.ends_with(end));
    is_of_secret && !is_remote_path && !secrets::is_path(Path::new(value))
}
