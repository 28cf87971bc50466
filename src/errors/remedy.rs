//! Makes advice with a [`Remedy`], which `grammar::advice` applies to the operator's line.
//!
//! *Invariant:* a remedy never depends on the wording of its advice. A line without one is printed unchanged.

use dkc_base::ids::ClusterName;
use dkc_inventory::names::unknown_name_advice;
use dkc_inventory::remedy::{self, Remedy};

use super::{Advice, CommandError, Exit, codes};

/// Declares [`Remedy::Repeat`].
pub(crate) fn repeat(text: impl Into<String>) -> Advice {
    Remedy::Repeat.described(text).into()
}

/// Declares [`Remedy::Add`].
pub(crate) fn add(words: &[&str], text: impl Into<String>) -> Advice {
    Remedy::Add(words.iter().map(ToString::to_string).collect()).described(text).into()
}

/// Declares [`Remedy::Set`].
pub(crate) fn set(option: &'static str, value: impl ToString, text: impl Into<String>) -> Advice {
    Remedy::Set(option, value.to_string()).described(text).into()
}

/// Declares [`Remedy::Omit`].
pub(crate) fn omit(flag: &'static str, text: impl Into<String>) -> Advice {
    Remedy::Omit(flag).described(text).into()
}

/// Declares [`Remedy::Replace`].
pub(crate) fn replace(word: &str, candidates: impl IntoIterator<Item = impl ToString>) -> Advice {
    remedy::Advice::did_you_mean(word, candidates.into_iter().map(|name| name.to_string()).collect()).into()
}

/// Declares [`Remedy::Run`].
pub(crate) fn run(command: impl Into<String>, text: impl Into<String>) -> Advice {
    Remedy::Run(command.into()).described(text).into()
}

/// Declares [`Remedy::OnSpareHost`].
pub(crate) fn on_spare_host(command: impl Into<String>) -> Advice {
    Remedy::OnSpareHost.described(command).into()
}

/// Declares [`Remedy::InBackupLocation`].
pub(crate) fn in_backup_location(text: impl Into<String>) -> Advice {
    Remedy::InBackupLocation.described(text).into()
}

/// Applies [`Remedy::InBackupLocation`]. `option` is empty, or has the form ` --from PLACE`. The command must
/// supply it, because the option for the location has several names.
pub(crate) fn with_backup_location(mut error: CommandError, option: &str) -> CommandError {
    let complete = |line: remedy::Advice| match line.remedy {
        Some(Remedy::InBackupLocation) if !option.is_empty() => (line.text + option).into(),
        _ => line,
    };
    error.next = error.next.into_lines().into_iter().map(complete).collect();
    error
}

/// Offers the known names that resemble an unknown one, and the command that lists them all.
pub(crate) fn similar_names(word: &str, known: impl IntoIterator<Item = String>, noun: &str) -> Advice {
    unknown_name_advice(word, known, noun).into_iter().collect()
}

/// Returns a command that helps with any error of this kind. `command` names the failed command.
pub(crate) fn fallback(
    error: &CommandError,
    command: Option<String>,
    cluster: Option<&ClusterName>,
) -> String {
    match (command, cluster) {
        (Some(_), Some(cluster)) if error.code == &codes::NO_CLUSTER_NAMED => {
            format!("use cluster {cluster}")
        }
        (Some(name), _) if error.exit == Exit::Usage => format!("help {name}"),
        _ => format!("explain {}", error.code),
    }
}
