//! Keeps one built copy of the command tree, and finds commands by their synonyms, nouns and marks.

use std::sync::LazyLock;

use clap::Command;

use crate::line::cli::parse_line;
use crate::words::behaviour::Effect;
use crate::words::spellings::has;
use crate::words::syntax::{self, Form, Mark, Slots, Syntax};

pub(crate) fn root() -> &'static Command {
    crate::line::cli::built_line()
}

/// Returns whether the line is valid and changes nothing.
pub(crate) fn only_reads(words: &[String]) -> bool {
    parse_line(words).is_ok_and(|line| matches!(line.command.kind(), Effect::Read | Effect::Nested))
}

/// Returns every command with its full name.
pub(crate) fn commands() -> impl Iterator<Item = (&'static str, &'static Command)> {
    static ALL: LazyLock<Vec<(String, &'static Command)>> = LazyLock::new(|| syntax::commands_below(root()));
    ALL.iter().map(|(name, command)| (name.as_str(), *command))
}

/// Returns the command with a mark that exactly one command has.
pub(crate) fn marked(mark: Mark) -> (&'static str, &'static Command) {
    commands().find(|(_, command)| Syntax::of(command).marks.contains(&mark)).expect("a marked command")
}

/// Returns every declared form, with the words that it stands for.
pub(crate) fn forms() -> impl Iterator<Item = (&'static Form, &'static str)> {
    static ALL: LazyLock<Vec<(Form, String)>> = LazyLock::new(|| {
        let of_command = |(name, command): (&'static str, &'static Command)| {
            let forms = Syntax::of(command).forms.iter();
            forms.map(move |form| (*form, format!("{name} {}", form.adds).trim_end().to_owned()))
        };
        commands().flat_map(of_command).collect()
    });
    ALL.iter().map(|(form, words)| (form, words.as_str()))
}

/// Returns the words that a verb stands for, alone or with a noun.
pub(crate) fn form(verb: &str, noun: Option<&str>) -> Option<&'static str> {
    forms().find(|(form, _)| form.noun == noun && has(form.verbs, verb)).map(|(_, words)| words)
}

/// Returns the command that manages the things of a noun.
pub(crate) fn manager(noun: &str) -> Option<(&'static str, &'static Command)> {
    commands().find(|(_, command)| has(Syntax::of(command).nouns, noun))
}

/// Returns what dkc cannot do if the verb asks for it, and the command that comes closest.
pub(crate) fn unsupported(verb: &str) -> Option<(&'static str, &'static str)> {
    commands().find_map(|(name, command)| {
        Syntax::of(command).cannot.iter().find(|(verbs, _)| has(verbs, verb)).map(|(_, what)| (*what, name))
    })
}

/// Returns whether the word is a fixed value of some verb's first argument.
pub(crate) fn is_keyword(word: &str) -> bool {
    let keywords = root().get_subcommands().filter_map(|verb| Slots::for_command(verb).keyword);
    keywords.flat_map(clap::Arg::get_possible_values).any(|value| value.matches(word, true))
}

/// Returns whether the subcommands are actions, as for `backup`, and not nouns, as for `stop`.
pub(crate) fn has_actions(command: &Command) -> bool {
    let first = command.get_subcommands().next().map(Command::get_name);
    first.is_some_and(|name| !has("host cluster slave config", name))
}

/// Returns the first paragraph of the parser's message, in plainer words than the standard library's.
pub(crate) fn message(error: &clap::Error) -> String {
    let text = error.render().to_string();
    let first = text.trim().split("\n\n").next().unwrap_or_default().trim_start_matches("error: ");
    let line = first.lines().map(str::trim).collect::<Vec<_>>().join(" ");
    line.replace("invalid digit found in string", "expected a whole number")
        .replace("cannot parse integer from empty string", "expected a whole number")
        .replace("number too large to fit in target type", "the number is too large")
}

pub(crate) fn is_verb(word: &str) -> bool {
    root().find_subcommand(word).is_some()
}

/// Returns whether the word is a verb in any spelling.
pub(crate) fn is_any_verb(word: &str) -> bool {
    is_verb(word) || forms().any(|(form, _)| has(form.verbs, word))
}
