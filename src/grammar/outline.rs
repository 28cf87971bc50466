//! Separates a line into its command, its options and its bare words.

use clap::{Arg, Command, ValueEnum as _};

use super::tree::{self, Slots};
use super::{Context, Words, path};
use crate::error::CommandError;
use crate::spellings::{IMPLIED_OPTIONS, OPTIONS, TARGET_OPTIONS, has, rows};
use crate::target::Kind;
use crate::ui::Format;

/// The commands that require a cluster's name although their plan loses nothing. The only cluster is their
/// default.
const SAFE_WITH_ONLY_CLUSTER: &str = "upgrade, shrink, detach, standby create, backup schedule remove";
/// The commands whose cluster does not exist yet.
const CLUSTER_CREATING_COMMANDS: &str = "launch cluster, register cluster";

/// A line whose options have dkc's own names.
#[derive(Clone, Default)]
pub struct Outline {
    /// The commands from the verb down.
    pub commands: Vec<&'static Command>,
    /// How many of them the line names. The others are defaults.
    pub named: usize,
    /// The noun among the command's words, which says what the bare words are.
    pub kind: Option<Kind>,
    /// Whether the line says `servers` or the like, which means all of them if no name follows.
    pub is_plural: bool,
    pub options: Vec<(&'static Arg, Words)>,
    /// The options that the command does not have, each with the word after it unless that is an option.
    pub unknown: Vec<(String, Option<String>)>,
    pub bare: Words,
    /// The program of a command such as `exec`, with its arguments.
    pub program: Words,
    /// The option at the end of the line whose value is missing.
    pub awaited: Option<&'static Arg>,
    /// The words after the command's name.
    pub rest: Words,
}

impl Outline {
    pub fn parse(words: &[String], context: &Context) -> Result<Outline, CommandError> {
        path::find(words, context).map(|path| Outline::from_path(path, words, context))
    }

    /// Like [`Outline::parse`], but faster for a caller that needs no error.
    pub fn recognise(words: &[String], context: &Context) -> Option<Outline> {
        path::recognise(words, context).map(|path| Outline::from_path(path, words, context))
    }

    fn from_path(path: path::Path, words: &[String], context: &Context) -> Outline {
        let path::Path { commands, named, kind, rest } = path;
        let is_plural =
            words.iter().any(|item| item.ends_with('s') && Kind::from_noun(item) == Some(Kind::Server));
        Outline { named, kind, is_plural, ..Outline::from_arguments(commands, rest, context) }
    }

    /// Reads the words as the arguments of the last of `commands`.
    pub fn from_arguments(commands: Vec<&'static Command>, rest: Words, context: &Context) -> Outline {
        let mut outline =
            Outline { named: commands.len(), commands, rest: rest.clone(), ..Outline::default() };
        let takes_program = outline.command().get_positionals().any(Arg::is_last_set);
        let is_target = |word: &String| {
            !context
                .resolver()
                .mentions(std::slice::from_ref(word), None)
                .0
                .iter()
                .any(|item| item.meanings.is_empty())
        };
        let has_separator = rest.iter().any(|word| word == "--");
        let mut words = rest.into_iter().peekable();
        while let Some(word) = words.next() {
            if word == "--" {
                if takes_program { &mut outline.program } else { &mut outline.bare }.extend(words.by_ref());
            } else if is_option(&word) {
                outline.take_option(&word, &mut words);
            } else if takes_program && !has_separator && !outline.bare.is_empty() && !is_target(&word) {
                // `exec h2 df -h`
                outline.program = std::iter::once(word).chain(words.by_ref()).collect();
            } else {
                outline.bare.push(word);
            }
        }
        outline
    }

    fn take_option(&mut self, word: &str, words: &mut std::iter::Peekable<std::vec::IntoIter<String>>) {
        let command = self.command();
        let (name, mut value) = match word.strip_prefix("--") {
            Some(long) => {
                long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value.to_owned())))
            }
            None if word.len() > 2 && tree::option(command, &word[1..]).is_some() => (&word[1..], None),
            None => {
                let (letter, value) = word[1..].split_at(word[1..].chars().next().map_or(0, char::len_utf8));
                (letter, Some(value.trim_start_matches('=').to_owned()).filter(|value| !value.is_empty()))
            }
        };
        let mut others = rows(OPTIONS, name).flat_map(|names| names.split(' '));
        let known =
            tree::option(command, name).or_else(|| others.find_map(|item| tree::option(command, item)));
        if let Some(arg) = known {
            if !arg.get_action().takes_values() && !word.starts_with("--") {
                self.options.push((arg, Vec::new()));
                // `-fy` is two flags.
                return value.into_iter().for_each(|more| self.take_option(&format!("-{more}"), words));
            }
            let mut values = Vec::from_iter(value);
            if values.is_empty() && tree::takes_value(arg) {
                let most = arg.get_num_args().map_or(1, |range| range.max_values());
                let is_value = |word: &String| !is_option(word) || arg.is_allow_hyphen_values_set();
                values.extend(std::iter::from_fn(|| words.next_if(is_value)).take(most));
                self.awaited = Some(arg).filter(|_| values.is_empty() && words.peek().is_none());
            }
            self.options.push((arg, values));
        } else if Format::from_str(name, false).is_ok() {
            self.set("output", name);
        } else if !rows(IMPLIED_OPTIONS, name).any(|verbs| has(verbs, self.verb())) {
            value = value.or_else(|| words.next_if(|word| !is_option(word)));
            match (rows(TARGET_OPTIONS, name).next(), value) {
                (Some(noun), Some(value))
                    if self.verb() != "data" && (self.verb(), name) != ("register", "address") =>
                {
                    // `grow --servers 2` is a count, which `special` reads.
                    if (self.verb(), name) == ("grow", "servers") && value.parse::<u32>().is_ok() {
                        return self.unknown.push((word.to_owned(), Some(value)));
                    }
                    let is_number = value.parse::<u32>().is_ok();
                    self.bare.extend((is_number && !noun.is_empty()).then(|| noun.to_owned()));
                    let is_group = noun == "group" && !value.starts_with('@');
                    self.bare.push(if is_group { format!("@{value}") } else { value });
                }
                (_, value) => self.unknown.push((word.split('=').next().unwrap_or(word).to_owned(), value)),
            }
        }
    }

    pub fn command(&self) -> &'static Command {
        self.commands.last().expect("a verb")
    }

    pub fn verb(&self) -> &'static str {
        self.commands[0].get_name()
    }

    pub fn slots(&self) -> Slots {
        Slots::for_command(self.command())
    }

    pub fn path(&self) -> Words {
        self.commands.iter().map(|command| command.get_name().to_owned()).collect()
    }

    /// Returns the command's full name, such as `backup create`.
    pub fn name(&self) -> String {
        self.path().join(" ")
    }

    /// Returns whether the command is among the names, which are separated by commas.
    pub fn is_among(&self, names: &str) -> bool {
        names.split(", ").any(|name| name == self.name())
    }

    pub fn creates_cluster(&self) -> bool {
        self.is_among(CLUSTER_CREATING_COMMANDS)
    }

    pub fn defaults_to_only_cluster(&self) -> bool {
        self.is_among(SAFE_WITH_ONLY_CLUSTER)
    }

    pub fn has_program(&self) -> bool {
        !self.program.is_empty()
    }

    pub fn has(&self, long: &str) -> bool {
        self.options.iter().any(|(arg, _)| arg.get_long() == Some(long))
    }

    /// Returns whether the line gives this option.
    pub fn has_option(&self, wanted: &Arg) -> bool {
        self.options.iter().any(|(arg, _)| arg.get_id() == wanted.get_id())
    }

    pub fn value(&self, wanted: &Arg) -> Option<&String> {
        self.options.iter().find(|(arg, _)| arg.get_id() == wanted.get_id())?.1.first()
    }

    /// Adds an option, if the command has it.
    pub fn set(&mut self, long: &str, value: impl ToString) {
        self.options.extend(tree::option(self.command(), long).map(|arg| (arg, vec![value.to_string()])));
    }

    /// Removes an option that the command does not have, and returns its value.
    pub fn take_unknown(&mut self, names: &str) -> Option<String> {
        let at = self.unknown.iter().position(|(name, value)| has(names, name) && value.is_some())?;
        self.unknown.remove(at).1
    }

    /// Writes the line, with the options that name targets before the bare words.
    pub fn to_words(&self) -> Words {
        let Slots { cluster, server, slave, keyword, .. } = self.slots();
        let (mut first, mut last, mut bare) = (self.path(), Vec::new(), self.bare.clone());
        first.extend(bare.drain(..usize::from(keyword.is_some()).min(bare.len())));
        for (arg, values) in &self.options {
            let is_target =
                [cluster, server, slave].into_iter().flatten().any(|item| item.get_id() == arg.get_id());
            let words = if is_target { &mut first } else { &mut last };
            let name = match (arg.get_short(), arg.get_long()) {
                (Some(letter @ ('n' | 'c' | 'o')), _) | (Some(letter), None) => format!("-{letter}"),
                (_, long) => format!("--{}", long.unwrap_or_default()),
            };
            match &values[..] {
                [value] if !tree::takes_value(arg) || is_option(value) => {
                    words.push(format!("{name}={value}"))
                }
                _ => words.extend(std::iter::once(name).chain(values.iter().cloned())),
            }
        }
        // An option with several values would swallow bare words after it, unless `--` precedes them.
        let separator = vec!["--".to_owned()];
        if self.bare.iter().any(|word| word.starts_with('-') && word != "-") {
            return [first, last, separator, bare].concat();
        }
        let program =
            if self.has_program() { [separator, self.program.clone()].concat() } else { Vec::new() };
        [first, bare, last, program].concat()
    }
}

/// A negative number and `-` are values.
pub fn is_option(word: &str) -> bool {
    word.strip_prefix('-').is_some_and(|rest| rest.starts_with(|c: char| c == '-' || c.is_alphabetic()))
}
