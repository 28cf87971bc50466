//! The state directory (expendable data: the prompt's history), and the user and machine names.

use std::path::{Path, PathBuf};

use directories::ProjectDirs;
use dkcd::names;
pub(super) use dkcd::names::user_name;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// One of the user's directories for dkc. `below_home`: where it is for somebody whose home only a module of
/// the name service knows.
fn user_dir(of: impl Fn(&ProjectDirs) -> Option<&Path>, below_home: &str) -> Option<PathBuf> {
    match ProjectDirs::from("", "", "dkc") {
        Some(directories) => of(&directories).map(Path::to_owned),
        None => Some(names::home()?.join(below_home).join("dkc")),
    }
}

/// Where the inventory is unless a directory is given.
pub(super) fn config_dir() -> Option<PathBuf> {
    user_dir(|directories| Some(directories.config_dir()), ".config")
}

/// The history of the prompt.
pub fn history_file() -> Option<PathBuf> {
    Some(user_dir(ProjectDirs::state_dir, ".local/state")?.join("history"))
}

pub(super) fn machine_name() -> String {
    nix::unistd::gethostname()
        .map(|name| name.to_string_lossy().into_owned())
        .unwrap_or_else(|_| "unknown".into())
}

/// Who changes something, and from where: `ann@admin1`.
pub fn holder() -> String {
    format!("{}@{}", user_name(), machine_name())
}

/// Now, to the second, in universal time.
pub fn now_text() -> String {
    let now = OffsetDateTime::now_utc();
    now.replace_nanosecond(0).unwrap_or(now).format(&Rfc3339).unwrap_or_default()
}
