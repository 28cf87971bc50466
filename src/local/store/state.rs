//! Locates the user's configuration and state directories, and provides the user name, machine name and time
//! for records. The state directory holds only the prompt's history.

use std::path::{Path, PathBuf};

use directories::ProjectDirs;
use dkc_platform::names;
pub(super) use dkc_platform::names::user_name;

/// Returns one of the user's directories for dkc. `below_home` is the fallback path, relative to the home
/// directory, for a user whose home only an NSS module can resolve.
fn user_dir(select: impl Fn(&ProjectDirs) -> Option<&Path>, below_home: &str) -> Option<PathBuf> {
    match ProjectDirs::from("", "", "dkc") {
        Some(directories) => select(&directories).map(Path::to_owned),
        None => Some(names::home()?.join(below_home).join("dkc")),
    }
}

/// Returns the default inventory directory.
pub(super) fn config_dir() -> Option<PathBuf> {
    user_dir(|directories| Some(directories.config_dir()), ".config")
}

/// Returns the path of the prompt's history file.
pub(crate) fn history_file() -> Option<PathBuf> {
    Some(user_dir(ProjectDirs::state_dir, ".local/state")?.join("history"))
}

pub(super) fn machine_name() -> String {
    nix::unistd::gethostname()
        .map(|name| name.to_string_lossy().into_owned())
        .unwrap_or_else(|_| "unknown".into())
}

/// Returns the operator's user and machine, as in `ann@admin1`.
pub fn holder() -> String {
    format!("{}@{}", user_name(), machine_name())
}

/// Returns the current UTC time in RFC 3339 format, to the second.
pub(crate) fn now_text() -> String {
    dkc_inventory::calendar::to_the_second(dkc_platform::clock::now_ms())
}
