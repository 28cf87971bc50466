//! Holds the Redis commands that `dkc serve` has disabled for `rename-command NAME ""`.
//!
//! *Invariant:* no user can run such a command, not even from a script.

use std::sync::OnceLock;

use bytes::Bytes;
use dkc_resp::acl::User;

static DISABLED: OnceLock<Disabled> = OnceLock::new();

struct Disabled {
    names: Vec<String>,
    /// The rights of the scripts of the user `default`.
    default_rights: String,
}

/// Disables these Redis commands on all pairs of this process. Only the first call with names has an effect.
pub fn disable_commands(names: &[String]) {
    if !names.is_empty() {
        let default_rights = User::of_pair(false).without_commands(names).rights();
        let _ = DISABLED.set(Disabled { names: names.to_vec(), default_rights });
    }
}

/// Returns the error for a command that is disabled.
pub(crate) fn check(args: &[Bytes]) -> Result<(), String> {
    let (Some(disabled), Some(command)) = (DISABLED.get(), args.first()) else { return Ok(()) };
    match disabled.names.iter().find(|name| command.eq_ignore_ascii_case(name.as_bytes())) {
        Some(name) => Err(format!("ERR unknown command '{name}', because rename-command has disabled it")),
        None => Ok(()),
    }
}

/// Returns the rights with which a script of this user runs, or `None` if it may do everything.
pub(crate) fn script_rights(user: Option<&User>) -> Option<String> {
    match (DISABLED.get(), user) {
        (None, _) => user.map(User::rights),
        (Some(disabled), None) => Some(disabled.default_rights.clone()),
        (Some(disabled), Some(user)) => Some(user.clone().without_commands(&disabled.names).rights()),
    }
}
