//! Removes the carriage returns and spaces that editors leave around the values in an environment file.
//!
//! The parser, the daemon and several libraries read variables. So the environment is corrected once, before
//! any of them runs.
//!
//! *Invariant:* trimming changes no password, and never leads away from a file or directory that exists.

use std::ffi::{OsStr, OsString};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The prefixes of the variables that dkc reads.
const PREFIXES: [&str; 4] = ["DKC_", "AWS_", "XDG_", "LC_"];
const NAMES: [&str; 5] = ["LANG", "NO_COLOR", "PAGER", "TMPDIR", "TZ"];
/// Clients often get the password from the same file, with the same line end.
const PASSWORDS: [&str; 3] = ["DKC_PASSWORD", "REDISCLI_AUTH", "VALKEYCLI_AUTH"];

/// Restarts the program in this process if a variable needs trimming. Changing the environment in place
/// would be unsafe. If the restart fails, the program continues with the variables as they are.
pub(crate) fn trim_variables() {
    let changes: Vec<(OsString, String)> = std::env::vars_os()
        .filter_map(|(name, value)| trimmed(&name, &value).map(|value| (name, value.to_owned())))
        .collect();
    let mut arguments = std::env::args_os();
    if !changes.is_empty()
        && let (Ok(program), Some(name)) = (std::env::current_exe(), arguments.next())
    {
        let _ = Command::new(program).arg0(name).args(arguments).envs(changes).exec();
    }
}

/// Returns `None` if the value stays as it is.
fn trimmed<'v>(name: &OsStr, value: &'v OsStr) -> Option<&'v str> {
    let (name, value) = (name.to_str()?, value.to_str()?);
    let is_read = PREFIXES.iter().any(|prefix| name.starts_with(prefix)) || NAMES.contains(&name);
    let plain = value.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    // Earlier releases created stores and inventories under the untrimmed name.
    (is_read && !PASSWORDS.contains(&name) && plain != value && !Path::new(value).exists()).then_some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_trimmed_except_for_the_password_and_existing_paths() {
        let check = |name: &str, value: &str, want: Option<&str>| {
            assert_eq!(trimmed(name.as_ref(), value.as_ref()), want, "{name}={value:?}");
        };
        check("DKC_DIR", "/my data\r", Some("/my data"));
        check("AWS_SECRET_ACCESS_KEY", "\u{feff}key \r\n", Some("key"));
        check("NO_COLOR", "\r", Some(""));
        check("DKC_DIR", "/data", None);
        check("DKC_PASSWORD", "word\n", None);
        check("PS1", "$ ", None);
        let store = tempfile::Builder::new().suffix("\r").tempdir().unwrap();
        check("DKC_DIR", store.path().to_str().unwrap(), None);
    }
}
