//! Collects the commands of each ACL category from the command table.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use crate::command::{CATEGORIES, rows};

pub(crate) type Names = BTreeSet<&'static str>;

/// Returns the name without its subcommand, such as `client` for `client|id`.
pub(crate) fn command_of(name: &str) -> &str {
    name.split('|').next().unwrap_or(name)
}

/// Returns the commands and subcommands in a category, which may be `all`. Returns `None` for an unknown
/// category.
pub fn commands_in(category: &str) -> Option<&'static Names> {
    static ALL: LazyLock<BTreeMap<&str, Names>> = LazyLock::new(|| {
        let mut all: BTreeMap<&str, Names> = CATEGORIES.split(' ').map(|name| (name, Names::new())).collect();
        for command in rows() {
            for category in command.categories().chain(["all"]) {
                all.entry(category).or_default().insert(command.name);
            }
        }
        all
    });
    ALL.get(category)
}
