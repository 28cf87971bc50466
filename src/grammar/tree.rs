//! Keeps one built copy of the command tree, and says which targets each command takes.

use std::sync::LazyLock;

use clap::{Arg, ArgAction, Command};

use crate::arguments::CLUSTER;
use crate::behaviour::Effect;
use crate::cli::parse_line;
use crate::spellings::{VERBS, VERBS_WITH_NOUN, has, rows};

static ROOT: LazyLock<Command> = LazyLock::new(|| {
    let mut root = crate::cli::line();
    root.build();
    root
});

pub fn root() -> &'static Command {
    &ROOT
}

/// Returns whether the line is valid and changes nothing.
pub fn only_reads(words: &[String]) -> bool {
    parse_line(words).is_ok_and(|line| matches!(line.command.kind(), Effect::Read | Effect::Nested))
}

/// Finds an option by its long name, an alias or its letter.
pub fn option(command: &'static Command, name: &str) -> Option<&'static Arg> {
    command.get_arguments().find(|arg| {
        arg.get_long() == Some(name)
            || arg.get_all_aliases().is_some_and(|aliases| aliases.contains(&name))
            || arg.get_short().is_some_and(|letter| name.chars().eq([letter]))
    })
}

pub fn takes_value(arg: &Arg) -> bool {
    arg.get_action().takes_values() && !arg.is_require_equals_set()
}

pub fn takes_hosts(arg: &Arg) -> bool {
    has("HOST HOST:PORT SELECTOR", value_name(arg))
}

pub fn is_repeatable(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Append)
}

pub fn value_name(arg: &Arg) -> &str {
    arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
}

/// The places in which a command takes targets.
pub struct Slots {
    pub cluster: Option<&'static Arg>,
    pub server: Option<&'static Arg>,
    pub slave: Option<&'static Arg>,
    pub host: Option<&'static Arg>,
    pub positional: Positional,
    /// A first positional argument with fixed values, as in `status host` and `ring dump`.
    pub keyword: Option<&'static Arg>,
}

/// The kind of positional arguments that a command's parser accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Positional {
    Absent,
    /// Targets of any kind, which the command resolves itself.
    Selectors,
    /// Registered hosts.
    Hosts,
    /// The addresses of new servers.
    Addresses,
    /// Up to this many other words, such as keys or files.
    Text(usize),
}

impl Slots {
    pub fn for_command(command: &'static Command) -> Slots {
        let keyword = command.get_positionals().next().filter(|arg| !arg.get_possible_values().is_empty());
        let is_named_cluster = |arg: &&Arg| command.get_name() == "cluster" && value_name(arg) == "NAME";
        let bare: Vec<&Arg> = command
            .get_positionals()
            .filter(|arg| Some(*arg) != keyword && !arg.is_last_set() && !is_named_cluster(arg))
            .collect();
        let positional = match bare.first().map(|arg| value_name(arg)) {
            None => Positional::Absent,
            Some("HOST") => Positional::Hosts,
            Some("HOST:PORT") => Positional::Addresses,
            Some(name) if name.starts_with("SELECTOR") => Positional::Selectors,
            Some(_) if bare.iter().any(|arg| is_repeatable(arg)) => Positional::Text(usize::MAX),
            Some(_) => Positional::Text(bare.len()),
        };
        let long = |name| command.get_arguments().find(|arg| arg.get_long() == Some(name));
        let cluster = command.get_opts().find(|arg| arg.get_id() == CLUSTER).or_else(|| long("cluster"));
        Slots {
            cluster: cluster.or_else(|| command.get_positionals().find(is_named_cluster)),
            server: long("no"),
            slave: long("id").or_else(|| long("slave")),
            host: long("host"),
            positional,
            keyword,
        }
    }
}

/// Returns the first paragraph of the parser's message, in plainer words than the standard library's.
pub fn message(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let first = text.trim().split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
    let line = first.lines().map(str::trim).collect::<Vec<_>>().join(" ");
    line.replace("invalid digit found in string", "expected a whole number")
        .replace("cannot parse integer from empty string", "expected a whole number")
        .replace("number too large to fit in target type", "the number is too large")
}

pub fn is_verb(word: &str) -> bool {
    root().find_subcommand(word).is_some()
}

/// Returns whether the word is a verb in any spelling.
pub fn is_any_verb(word: &str) -> bool {
    is_verb(word)
        || rows(VERBS, word).next().is_some()
        || VERBS_WITH_NOUN.iter().any(|(verbs, ..)| has(verbs, word))
}
