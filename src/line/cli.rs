//! Defines the grammar of `dkc`. [`CommandLine`] parses the program's arguments, and [`Line`] parses one line
//! of the prompt or of a batch. Both contain a [`Verb`].
//!
//! The table in `verbs` lists the verbs. The arguments and the help text of each verb are in its own file
//! under `commands/`. Completions, man pages and `help` are generated from those definitions.

mod joined;
mod serve;
mod verbs;

use std::path::PathBuf;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory, FromArgMatches, Parser, ValueEnum};

pub(crate) use self::serve::{is_in_image, own_options_first};
pub use self::verbs::Verb;
use crate::commands::help;
use crate::ui::Format;
use crate::words::arguments::{GLOBAL_OPTIONS_HEADING, Mentions, Settings};
use crate::words::complete::with_stored_names;

/// Admin shell for an elastic, replicated key-value ring on plain hosts.
///
/// Without a command, dkc opens a prompt on a terminal. If standard input is not a terminal, it runs commands
/// from there and stops at the first failure.
#[derive(Debug, Parser)]
#[command(name = "dkc", version = env!("DKC_VERSION"), subcommand_required = false, disable_help_subcommand = true)]
pub struct CommandLine {
    /// Inventory directory (default: dkc in your configuration directory)
    #[arg(long, value_name = "PATH", env = "DKC_INVENTORY", hide_env_values = true, global = true, help_heading = GLOBAL_OPTIONS_HEADING)]
    pub inventory: Option<PathBuf>,
    /// Disable colour, like NO_COLOR
    #[arg(long, global = true, help_heading = GLOBAL_OPTIONS_HEADING)]
    pub no_color: bool,
    /// Run commands from a file (- for standard input)
    #[arg(short = 'f', long = "file", value_name = "FILE", conflicts_with = "commands")]
    pub file: Option<PathBuf>,
    /// Run these commands, separated by ';'
    #[arg(short = 'c', long = "command", value_name = "COMMANDS")]
    pub commands: Option<String>,
    #[command(flatten)]
    pub settings: Settings,
    #[command(subcommand)]
    pub command: Option<Verb>,
    #[arg(skip)]
    pub mentions: Mentions,
}

/// One line of the prompt or of a batch: a verb and its words, without the program's name.
#[derive(Debug, Parser)]
#[command(name = "dkc", no_binary_name = true, disable_help_subcommand = true, disable_version_flag = true)]
pub struct Line {
    #[command(flatten)]
    pub settings: Settings,
    #[command(subcommand)]
    pub command: Verb,
    #[arg(skip)]
    pub mentions: Mentions,
}

/// Returns the parser for the program's arguments, including the sections that every help page has.
pub fn program() -> clap::Command {
    help::with_tasks(help::with_sections(with_stored_names(program_without_help()), verbs::exit_statuses_of))
}

/// Like [`program`], without those sections and the completions, which a valid command does not need.
pub(crate) fn program_without_help() -> clap::Command {
    serve::with_secrets(without_empty_variables(CommandLine::command()))
}

/// Returns the value of an argument's environment variable. An empty one counts as not set, because Compose
/// and Helm write an empty value for a setting that was left out.
fn variable_of(argument: &clap::Arg) -> Option<std::ffi::OsString> {
    std::env::var_os(argument.get_env()?).filter(|value| !value.is_empty())
}

/// Detaches the arguments from their variables where these are empty. clap would take the empty value.
fn without_empty_variables(command: clap::Command) -> clap::Command {
    let detach = |argument: clap::Arg| {
        let is_set = argument.get_env().is_some_and(|name| std::env::var_os(name).is_some());
        if is_set && variable_of(&argument).is_none() { argument.env(None::<&str>) } else { argument }
    };
    command.mut_args(detach).mut_subcommands(without_empty_variables)
}

/// Names the variable from which an invalid value came. clap names only the option, which was not typed.
fn with_variable(mut error: clap::Error) -> clap::Error {
    let (Some(ContextValue::String(option)), Some(ContextValue::String(value))) =
        (error.get(ContextKind::InvalidArg), error.get(ContextKind::InvalidValue))
    else {
        return error;
    };
    let program = CommandLine::command();
    let commands = std::iter::once(&program).chain(program.get_subcommands());
    let source = commands.flat_map(clap::Command::get_arguments).find(|argument| {
        argument.get_long().is_some_and(|long| option.starts_with(&format!("--{long} ")))
            && variable_of(argument).is_some_and(|given| given == value.as_str())
    });
    if let Some(name) = source.and_then(clap::Arg::get_env) {
        let named = format!("{option} (from {})", name.to_string_lossy());
        error.insert(ContextKind::InvalidArg, ContextValue::String(named));
    }
    error
}

/// Returns the parser for one line of the prompt or of a batch.
pub fn line() -> clap::Command {
    let parser = Line::command();
    help::with_sections(with_stored_names(serve::with_secrets(parser)), verbs::exit_statuses_of)
}

/// Returns one shared copy of that parser, in which the global options have reached every command.
pub(crate) fn built_line() -> &'static clap::Command {
    static ROOT: std::sync::LazyLock<clap::Command> = std::sync::LazyLock::new(|| {
        let mut root = line();
        root.build();
        root
    });
    &ROOT
}

/// Calls `action` with the parser for one line. Building the parser is slow, so each thread keeps one.
pub(crate) fn with_line_parser<T>(action: impl FnOnce(&mut clap::Command) -> T) -> T {
    thread_local!(static PARSER: std::cell::RefCell<clap::Command> = line().into());
    PARSER.with_borrow_mut(action)
}

/// Parses the words of one line.
pub fn parse_line(words: &[String]) -> Result<Line, clap::Error> {
    let mut matches = with_line_parser(|parser| parser.try_get_matches_from_mut(words))?;
    Ok(Line { mentions: Mentions::of(&matches), ..Line::from_arg_matches_mut(&mut matches)? })
}

/// Parses the program's arguments. The first argument is the program's name.
pub(crate) fn parse_program(
    parser: &mut clap::Command,
    arguments: Vec<std::ffi::OsString>,
) -> Result<CommandLine, clap::Error> {
    let mut matches = parser.try_get_matches_from_mut(arguments).map_err(with_variable)?;
    Ok(CommandLine { mentions: Mentions::of(&matches), ..CommandLine::from_arg_matches_mut(&mut matches)? })
}

/// Returns the values given for an option, without using the parser. It also works on an invalid line.
fn option_values<'w>(words: &'w [String], long: &str, short: Option<&str>) -> Vec<&'w str> {
    let mut words = words.iter().map(String::as_str).take_while(|word| *word != "--");
    let mut found = Vec::new();
    while let Some(word) = words.next() {
        found.extend(if word == long || Some(word) == short {
            words.next()
        } else {
            match word.strip_prefix(long) {
                Some(rest) => rest.strip_prefix('='),
                None => short.and_then(|short| word.strip_prefix(short)),
            }
        });
    }
    found
}

/// Returns the output format given with `-o`, so that a syntax error can be printed in that format too.
pub(crate) fn asked_output(words: &[String]) -> Option<Format> {
    let names = option_values(words, "--output", Some("-o")).into_iter().rev();
    names
        .map(|name| name.strip_prefix('=').unwrap_or(name))
        .find_map(|name| Format::from_str(name, false).ok())
}

/// Returns whether the line has `--strict`, which applies before the line is read.
pub(crate) fn asks_for_strict(words: &[String]) -> bool {
    words.iter().take_while(|word| *word != "--").any(|word| word == "--strict")
}

/// Returns whether `DKC_STRICT` is on. A value that is neither on nor off counts as on, which is safer.
pub(crate) fn is_strict_by_variable() -> bool {
    let value = std::env::var_os("DKC_STRICT").filter(|value| !value.is_empty());
    value.is_some_and(|value| crate::words::arguments::parse_switch(&value.to_string_lossy()) != Ok(false))
}

/// Returns the directory given with `--inventory`, even if the line is invalid.
pub(crate) fn asked_inventory(words: &[String]) -> Option<&str> {
    option_values(words, "--inventory", None).pop()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_definitions_pass_the_assertions_of_clap() {
        program().debug_assert();
        line().debug_assert();
    }

    /// clap stores one value per id, so a global argument and another argument with the same id would
    /// collide.
    #[test]
    fn no_argument_has_the_id_of_a_global_one_above_it() {
        fn walk(command: &clap::Command, above: &[clap::Id]) {
            let takes_values = |arg: &&clap::Arg| arg.get_action().takes_values();
            let mut below = above.to_vec();
            for arg in command.get_arguments().filter(takes_values) {
                assert!(!above.contains(arg.get_id()), "{} of {}", arg.get_id(), command.get_name());
                below.extend(arg.is_global_set().then(|| arg.get_id().clone()));
            }
            command.get_subcommands().for_each(|sub| walk(sub, &below));
        }
        walk(&line(), &[]);
    }

    /// A narrow terminal would wrap a hand-wrapped paragraph a second time. Example commands are exempt,
    /// because each has its own line.
    #[test]
    fn paragraphs_of_help_are_wrapped_by_the_terminal() {
        const LONG: usize = 70;
        fn walk(command: &clap::Command, found: &mut usize) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for part in help.split("\n\n").filter(|part| !part.starts_with("EXAMPLES")) {
                let broken = part.lines().rev().skip(1).find(|line| line.len() >= LONG);
                assert_eq!(broken, None, "help of {}", command.get_name());
                *found += usize::from(part.len() > LONG);
            }
            command.get_subcommands().for_each(|command| walk(command, found));
        }
        let mut found = 0;
        walk(&line(), &mut found);
        assert!(found > 10, "{found} paragraphs");
    }

    /// `-n` names a cluster, with the same long name and aliases in every command. There are two exceptions.
    /// In commands about configuration groups it names a group. `backup create` uses `--name` for the backup.
    #[test]
    fn every_command_spells_the_cluster_option_the_same_way() {
        fn walk(command: &clap::Command, found: &mut usize) {
            for arg in command.get_arguments().filter(|arg| arg.get_short() == Some('n')) {
                let name = command.get_name();
                if arg.get_id() == crate::words::arguments::CONFIG {
                    assert_eq!((name, arg.get_long()), ("config", Some("name")));
                    continue;
                }
                assert_eq!(arg.get_id(), crate::words::arguments::CLUSTER, "{name}");
                let (long, aliases) = match name {
                    "create" if command.get_arguments().any(|arg| arg.get_id() == "backup") => {
                        ("cluster", vec!["css"])
                    }
                    _ => ("name", vec!["cluster", "css"]),
                };
                assert_eq!((arg.get_long(), arg.get_all_aliases()), (Some(long), Some(aliases)), "{name}");
                *found += 1;
            }
            command.get_subcommands().for_each(|command| walk(command, found));
        }
        let mut found = 0;
        walk(&program(), &mut found);
        assert!(found > 20, "only {found} commands have -n");
    }
}
