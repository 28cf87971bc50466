//! Derives from a command's arguments which targets it takes.

use clap::{Arg, ArgAction, Command};

use crate::words::arguments::CLUSTER;
use crate::words::spellings::has;

/// Finds an option by its long name, an alias or its letter.
pub(crate) fn option(command: &'static Command, name: &str) -> Option<&'static Arg> {
    command.get_arguments().find(|arg| {
        arg.get_long() == Some(name)
            || arg.get_all_aliases().is_some_and(|aliases| aliases.contains(&name))
            || arg.get_short().is_some_and(|letter| name.chars().eq([letter]))
    })
}

pub(crate) fn takes_value(arg: &Arg) -> bool {
    arg.get_action().takes_values() && !arg.is_require_equals_set()
}

pub(crate) fn takes_hosts(arg: &Arg) -> bool {
    has("HOST HOST:PORT SELECTOR", value_name(arg))
}

pub(crate) fn is_repeatable(arg: &Arg) -> bool {
    matches!(arg.get_action(), ArgAction::Append)
}

pub(crate) fn value_name(arg: &Arg) -> &str {
    arg.get_value_names().and_then(<[_]>::first).map_or("", |name| name.as_str())
}

/// The places in which a command takes targets.
pub(crate) struct Slots {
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
pub(crate) enum Positional {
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
    pub(crate) fn for_command(command: &'static Command) -> Slots {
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
