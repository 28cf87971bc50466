//! Separates a line into its command, its options and its bare words.

use std::iter::Peekable;
use std::vec::IntoIter;

use clap::{Arg, Command, ValueEnum as _};

use super::flag::{Flag, is_option};
use super::slots::{self, Slots};
use super::{Context, Mark, Syntax, Words};
use crate::errors::{CommandError, codes};
use crate::ui::Format;
use crate::words::host_range::{self, HostRange};
use crate::words::spellings::{TARGET_OPTIONS, has, rows};
use crate::words::target::{Entity, Kind};

/// The most flags in one word, as in `-fy`.
const LETTERS_MAX: usize = 16;

/// A line whose options have dkc's own names.
#[derive(Clone, Default)]
pub(crate) struct Outline {
    /// The commands from the verb down.
    pub commands: Vec<&'static Command>,
    /// How many of them the line names. The others are defaults.
    pub named: usize,
    /// The noun among the command's words, which says what the bare words are.
    pub kind: Option<Kind>,
    /// Whether the line says `servers` or the like, which means all of them if no name follows.
    pub is_plural: bool,
    /// Whether a name precedes the verb. It is then a target, even if it equals a keyword.
    pub begins_with_name: bool,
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
    /// Remarks for the operator about words that have no effect.
    pub notes: Vec<String>,
}

impl Outline {
    /// Reads the words as the arguments of the last of `commands`.
    pub(crate) fn from_arguments(commands: Vec<&'static Command>, rest: Words, context: &Context) -> Outline {
        let mut outline =
            Outline { named: commands.len(), commands, rest: rest.clone(), ..Outline::default() };
        let takes_program = outline.command().get_positionals().any(Arg::is_last_set);
        let resolver = context.resolver();
        let is_name = |word: &String| {
            let (mentions, _) = resolver.mentions(std::slice::from_ref(word), None);
            !mentions.is_empty() && mentions.iter().all(|item| !item.meanings.is_empty())
        };
        // A noun may also be a program, as in `exec h2 node app.js`.
        let is_target = |before: &String, word: &String, after: Option<&String>| {
            let is_part = matches!(Kind::from_noun(word), Some(Kind::Server | Kind::Slave))
                && word.ends_with('s')
                && !matches!(resolver.meanings(before)[..], [Entity::Node(_)]);
            is_name(word) || is_part || Kind::from_noun(word).is_some() && after.is_some_and(is_name)
        };
        let has_separator = rest.iter().any(|word| word == "--");
        let mut words = rest.into_iter().peekable();
        while let Some(word) = words.next() {
            if word == "--" {
                if takes_program { &mut outline.program } else { &mut outline.bare }.extend(words.by_ref());
            } else if is_option(&word) {
                outline.take_option(&word, &mut words, 1);
                outline.refuse_password(&word, &mut words, context);
            } else if takes_program
                && !has_separator
                && outline.bare.last().is_some_and(|before| !is_target(before, &word, words.peek()))
            {
                // `exec h2 df -h`
                outline.program = std::iter::once(word).chain(words.by_ref()).collect();
            } else {
                outline.bare.push(word);
            }
        }
        outline
    }

    /// A flag such as `--sudo-password` takes no value. A word after it may be the password, and must not
    /// become one more host, which the audit log would record.
    fn refuse_password(&mut self, flag: &str, words: &mut Peekable<IntoIter<String>>, context: &Context) {
        let is_switch = self
            .options
            .last()
            .is_some_and(|(arg, _)| arg.get_long() == flag.strip_prefix("--") && !slots::takes_value(arg));
        let has_hosts = self.bare.len() > usize::from(self.is(Mark::NewCluster) && !self.has("name"));
        let is_unknown = |word: &String| !is_option(word) && !context.resolver().is_name(word);
        if flag.ends_with("password")
            && is_switch
            && has_hosts
            && self.takes_bare_hosts()
            && words.next_if(is_unknown).is_some()
        {
            self.unknown.push((format!("{flag} VALUE"), None));
        }
    }

    /// `letters` counts the flags that the typed word has up to this one.
    fn take_option(&mut self, word: &str, words: &mut Peekable<IntoIter<String>>, letters: usize) {
        let command = self.command();
        let Some(mut flag) = Flag::parse(word) else { return self.unknown.push((word.to_owned(), None)) };
        if word.len() > 2 && slots::option(command, &word[1..]).is_some() {
            flag = Flag { name: &word[1..], value: None, is_long: true };
        }
        // etcdctl chooses the format with `-w`.
        if word == "-w" && words.peek().is_some_and(|next| Format::from_str(next, false).is_ok()) {
            flag.name = "output";
        }
        let (name, mut value) = (flag.name, flag.value.map(str::to_owned));
        if let Some(arg) = flag.find(command) {
            if !arg.get_action().takes_values() && !flag.is_long {
                self.options.push((arg, Vec::new()));
                // `-fy` is two flags.
                return match value {
                    Some(more) if letters < LETTERS_MAX => {
                        self.take_option(&format!("-{more}"), words, letters + 1)
                    }
                    Some(_) => self.unknown.push((format!("-{name}…"), None)),
                    None => {}
                };
            }
            let mut values = Vec::from_iter(value);
            if values.is_empty() && slots::takes_value(arg) {
                let most = arg.get_num_args().map_or(1, |range| range.max_values());
                let is_value = |word: &String| !is_option(word) || arg.is_allow_hyphen_values_set();
                values.extend(std::iter::from_fn(|| words.next_if(is_value)).take(most));
                self.awaited = (values.is_empty() && words.peek().is_none()).then_some(arg);
            }
            if arg.get_long() == Some("output") && values == ["wide"] {
                values = vec!["table".into()];
                self.options.extend(slots::option(command, "long").map(|long| (long, Vec::new())));
            }
            self.options.push((arg, values));
        } else if value.is_none() && Format::from_str(name, false).is_ok() {
            self.set("output", name);
        } else if value.is_some() || !self.syntaxes().any(|syntax| has(syntax.implied_options, name)) {
            let is_own =
                self.is(Mark::TakesText) || self.syntaxes().any(|syntax| has(syntax.own_options, name));
            value = value.or_else(|| words.next_if(|word| !is_option(word)));
            match (rows(TARGET_OPTIONS, name).next(), value) {
                (Some(noun), Some(value)) if !is_own => {
                    let is_number = value.parse::<u32>().is_ok();
                    self.bare.extend((is_number && !noun.is_empty()).then(|| noun.to_owned()));
                    let is_group = noun == "group" && !value.starts_with('@');
                    self.bare.push(if is_group { format!("@{value}") } else { value });
                }
                (_, value) => self.unknown.push((word.split('=').next().unwrap_or(word).to_owned(), value)),
            }
        }
    }

    pub(crate) fn command(&self) -> &'static Command {
        self.commands.last().expect("a verb")
    }

    pub(crate) fn verb(&self) -> &'static str {
        self.commands[0].get_name()
    }

    pub(crate) fn slots(&self) -> Slots {
        Slots::for_command(self.command())
    }

    pub(crate) fn path(&self) -> Words {
        self.commands.iter().map(|command| command.get_name().to_owned()).collect()
    }

    /// Returns the command's full name, such as `backup create`.
    pub(crate) fn name(&self) -> String {
        self.path().join(" ")
    }

    /// Returns the command's own declaration.
    pub(crate) fn syntax(&self) -> &'static Syntax {
        Syntax::of(self.command())
    }

    /// Returns the declarations of the command and of those above it, nearest first.
    pub(crate) fn syntaxes(&self) -> impl Iterator<Item = &'static Syntax> + '_ {
        self.commands.iter().rev().map(|command| Syntax::of(command))
    }

    pub(crate) fn is(&self, mark: Mark) -> bool {
        self.syntaxes().any(|syntax| syntax.marks.contains(&mark))
    }

    fn takes_bare_hosts(&self) -> bool {
        self.command().get_positionals().any(slots::takes_hosts)
    }

    /// Returns whether a range stands where the command takes hosts.
    pub(crate) fn has_host_range(&self) -> bool {
        let values =
            self.options.iter().filter(|(arg, _)| slots::takes_hosts(arg)).flat_map(|(_, values)| values);
        let bare = if self.takes_bare_hosts() { &self.bare[..] } else { &[] };
        values.chain(bare).any(|word| HostRange::parse(word).is_some())
    }

    /// Expands ranges and applies the command's own forms. Returns the commands that the line stands for.
    pub(crate) fn prepared(mut self, context: &Context) -> Result<Vec<Outline>, CommandError> {
        if self.takes_bare_hosts() {
            self.bare = host_range::expand(&self.bare)?;
        }
        for (_, values) in self.options.iter_mut().filter(|(arg, _)| slots::takes_hosts(arg)) {
            *values = host_range::expand(values)?;
        }
        let prepare = self.syntaxes().find_map(|syntax| syntax.prepare);
        match prepare {
            Some(prepare) => prepare(self, context),
            None => Ok(vec![self]),
        }
    }

    /// Returns the error for a target that belongs to another cluster than the rest of the line.
    pub(crate) fn two_clusters(&self, word: &str) -> CommandError {
        let message = format!("{} works on one cluster, and {word} belongs to another", self.name());
        CommandError::unchanged(&codes::AMBIGUOUS, message).next(crate::words::target::LIST_NODES)
    }

    pub(crate) fn has_program(&self) -> bool {
        !self.program.is_empty()
    }

    pub(crate) fn has(&self, long: &str) -> bool {
        self.options.iter().any(|(arg, _)| arg.get_long() == Some(long))
    }

    /// Returns whether the line gives this option.
    pub(crate) fn has_option(&self, wanted: &Arg) -> bool {
        self.options.iter().any(|(arg, _)| arg.get_id() == wanted.get_id())
    }

    /// Returns whether a required option is missing. It is not missing if the line has a conflicting option.
    pub(crate) fn lacks_required(&self, wanted: &Arg) -> bool {
        let mut choices = self.command().get_arg_conflicts_with(wanted).into_iter().chain([wanted]);
        wanted.is_required_set() && !choices.any(|arg| self.has_option(arg))
    }

    pub(crate) fn value(&self, wanted: &Arg) -> Option<&String> {
        self.options.iter().find(|(arg, _)| arg.get_id() == wanted.get_id())?.1.first()
    }

    /// Adds an option, if the command has it.
    pub(crate) fn set(&mut self, long: &str, value: impl ToString) {
        self.options.extend(slots::option(self.command(), long).map(|arg| (arg, vec![value.to_string()])));
    }

    /// Removes an option that the command does not have, and returns its value.
    pub(crate) fn take_unknown(&mut self, names: &str) -> Option<String> {
        let at = self.unknown.iter().position(|(name, value)| has(names, name) && value.is_some())?;
        self.unknown.remove(at).1
    }

    /// Removes a noun that only repeats what the command works on, as in `restore c1 from backup nightly`.
    pub(crate) fn without_noun(mut self, noun: &str, context: &Context) -> Outline {
        self.bare.retain(|word| word != noun || context.resolver().is_full_name(word));
        self
    }

    /// Reads `KEY VALUE` as `KEY=VALUE`, for the bare words that `is_key` accepts.
    pub(crate) fn join_settings(&mut self, is_key: impl Fn(&str) -> bool) {
        let mut words = std::mem::take(&mut self.bare).into_iter();
        while let Some(word) = words.next() {
            let value = (!word.contains('=') && is_key(&word)).then(|| words.next()).flatten();
            self.bare.push(value.map(|value| format!("{word}={value}")).unwrap_or(word));
        }
    }

    /// Writes the line, with the options that name targets before the bare words.
    pub(crate) fn to_words(&self) -> Words {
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
                [value] if !slots::takes_value(arg) || is_option(value) => {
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
