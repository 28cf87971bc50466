//! Declares the [`Remedy`] of a line of advice, which `grammar::advice` applies to the operator's line.
//!
//! [`CommandError`] is released and has no field for remedies. So the functions here return the text for
//! [`CommandError::next`], and remember its remedy under that whole text. An error whose advice is replaced
//! thus loses the remedy too. Remedies are kept per thread, because a command runs and reports its error on
//! one thread, and each job of the web page has its own.
//!
//! *Invariant:* a remedy never depends on the wording of its advice. A line without one is printed unchanged.

use std::cell::RefCell;
use std::collections::VecDeque;

use dkc_base::ids::ClusterName;
use dkc_inventory::names::unknown_name_advice;
use dkc_inventory::remedy::{Advice, Remedy};

use super::{CommandError, Exit, codes};

/// The number of remedies that a thread remembers. An error can have one for each host.
const REMEMBERED_MAX: usize = 4096;

thread_local! {
    /// The advice that has a remedy, newest first.
    static DECLARED: RefCell<VecDeque<Advice>> = const { RefCell::new(VecDeque::new()) };
}

/// Remembers the remedies of these lines, and returns their text.
pub fn declare(lines: impl IntoIterator<Item = Advice>) -> String {
    let mut texts = Vec::new();
    for line in lines {
        texts.push(line.text.clone());
        if line.remedy.is_some() {
            DECLARED.with_borrow_mut(|declared| {
                declared.push_front(line);
                declared.truncate(REMEMBERED_MAX);
            });
        }
    }
    texts.join("\n")
}

/// Returns the remedy that was last declared for a line of advice.
pub fn of(text: &str) -> Option<Remedy> {
    DECLARED.with_borrow(|declared| declared.iter().find(|line| line.text == text)?.remedy.clone())
}

/// Declares [`Remedy::Repeat`].
pub fn repeat(text: impl Into<String>) -> String {
    declare([Remedy::Repeat.described(text)])
}

/// Declares [`Remedy::Add`].
pub fn add(words: &[&str], text: impl Into<String>) -> String {
    declare([Remedy::Add(words.iter().map(ToString::to_string).collect()).described(text)])
}

/// Declares [`Remedy::Set`].
pub fn set(option: &'static str, value: impl ToString, text: impl Into<String>) -> String {
    declare([Remedy::Set(option, value.to_string()).described(text)])
}

/// Declares [`Remedy::Omit`].
pub fn omit(flag: &'static str, text: impl Into<String>) -> String {
    declare([Remedy::Omit(flag).described(text)])
}

/// Declares [`Remedy::Replace`].
pub fn replace(word: &str, candidates: impl IntoIterator<Item = impl ToString>) -> String {
    declare([Advice::did_you_mean(word, candidates.into_iter().map(|name| name.to_string()).collect())])
}

/// Declares [`Remedy::Run`].
pub fn run(command: impl Into<String>, text: impl Into<String>) -> String {
    declare([Remedy::Run(command.into()).described(text)])
}

/// Declares [`Remedy::OnSpareHost`].
pub fn on_spare_host(command: impl Into<String>) -> String {
    declare([Remedy::OnSpareHost.described(command)])
}

/// Declares [`Remedy::InBackupLocation`].
pub(crate) fn in_backup_location(text: impl Into<String>) -> String {
    declare([Remedy::InBackupLocation.described(text)])
}

/// Applies [`Remedy::InBackupLocation`]. `option` is empty, or has the form ` --from PLACE`. The command must
/// supply it, because the option for the location has several names.
pub(crate) fn with_backup_location(mut error: CommandError, option: &str) -> CommandError {
    let complete = |text: &str| match of(text) {
        Some(Remedy::InBackupLocation) => format!("{text}{option}"),
        _ => text.to_owned(),
    };
    error.next = error.next.take().map(|advice| advice.lines().map(complete).collect::<Vec<_>>().join("\n"));
    error
}

/// Offers the known names that resemble an unknown one, and the command that lists them all.
pub fn similar_names(word: &str, known: impl IntoIterator<Item = String>, noun: &str) -> String {
    declare(unknown_name_advice(word, known, noun))
}

/// Returns a command that helps with any error of this kind. `command` names the failed command.
pub fn fallback(error: &CommandError, command: Option<String>, cluster: Option<&ClusterName>) -> String {
    match (command, cluster) {
        (Some(_), Some(cluster)) if error.code == &codes::NO_CLUSTER_NAMED => {
            format!("use cluster {cluster}")
        }
        (Some(name), _) if error.exit == Exit::Usage => format!("help {name}"),
        _ => format!("explain {}", error.code),
    }
}
