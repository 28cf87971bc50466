//! Decides whether a line is a Redis command, and gives it to the command that sends it.
//!
//! Some names are commands of both dkc and Redis. In capitals and in a transaction they are Redis's.
//! Otherwise they are dkc's, unless its command declares which lines it leaves to Redis.
//!
//! *Invariant:* the owner of a line is decided before dkc reads its arguments, so a command that dkc refuses
//! never becomes a Redis command.

use bytes::Bytes;
use clap::Command;

use super::{Context, Words, join_words, path, split, tree};
use crate::commands::data;
use crate::errors::{CommandError, codes};
use crate::line::cli::parse_line;
use crate::words::spellings::{self, has};
use crate::words::syntax::flag::Flag;
use crate::words::syntax::{Mark, Owner, Syntax, slots};

/// A line as a Redis command.
pub(crate) struct Call {
    /// The options that select the keys, and the global ones.
    options: Words,
    pub words: Words,
    place: Place,
}

/// The position of the Redis command's name in the line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Place {
    Start,
    /// The verb for keys, which has subcommands of its own.
    AfterVerb,
    /// The whole name of the command that sends Redis commands.
    AfterSender,
}

/// Returns the verb that works on keys, and its subcommand that sends Redis commands.
pub(crate) fn verb_and_sender() -> (&'static Command, &'static Command) {
    let (name, sender) = tree::marked(Mark::TakesRedisCommand);
    (tree::root().find_subcommand(&split(name)[0]).expect("a name begins with a verb"), sender)
}

impl Call {
    /// Returns `None` unless the line names a Redis command, at its start or after the verb for keys.
    pub(crate) fn parse(line: &[String]) -> Option<Call> {
        // In `rpush list a -y b`, the flag is a value.
        let with_flags = Call::read(line, true).filter(|call| call.refusal().is_none());
        with_flags.or_else(|| Call::read(line, false))
    }

    /// With `keeps_flags`, a one-letter flag after the command's name is one of its arguments.
    fn read(line: &[String], keeps_flags: bool) -> Option<Call> {
        let (verb, _) = verb_and_sender();
        let mut call = Call { options: Vec::new(), words: Vec::new(), place: Place::Start };
        let mut rest = line.iter();
        while let Some(word) = rest.next().filter(|word| *word != "--") {
            let Some(flag) = Flag::parse(word) else {
                call.push(word);
                continue;
            };
            // After the first argument, `-name` is a value, as in `ACL SETUSER ann -name`.
            let is_early = call.words.len() + usize::from(call.place != Place::Start) < 2;
            let is_value = |arg| match flag.value {
                Some(_) => !is_early,
                None => keeps_flags && !call.words.is_empty() && !slots::takes_value(arg),
            };
            match slots::option(verb, flag.name).filter(|arg| flag.is_long || !is_value(arg)) {
                Some(arg) => {
                    call.options.push(word.clone());
                    call.options.extend(flag.takes_next_word(arg).then(|| rest.next().cloned()).flatten());
                }
                // dkc's own options make the line dkc's command.
                None if flag.is_long => return None,
                None => call.push(word),
            }
        }
        rest.for_each(|word| call.push(word));
        dkc_resp::find(call.words.first()?)?;
        Some(call)
    }

    fn push(&mut self, word: &str) {
        if !self.words.is_empty() {
            return self.words.push(word.to_owned());
        }
        let (verb, sender) = verb_and_sender();
        match self.place {
            Place::Start if word == verb.get_name() => self.place = Place::AfterVerb,
            Place::Start if Syntax::of(sender).forms.iter().any(|form| has(form.verbs, word)) => {
                self.place = Place::AfterSender;
            }
            Place::AfterVerb if word == sender.get_name() => self.place = Place::AfterSender,
            _ => self.words.push(word.to_owned()),
        }
    }

    fn refusal(&self) -> Option<String> {
        let words: Vec<Bytes> = self.words.iter().cloned().map(Bytes::from).collect();
        dkc_resp::request(&words, 0).err().map(|reason| reason.into_owned())
    }

    pub(crate) fn is_valid(&self) -> bool {
        self.refusal().is_none()
    }

    /// Returns whether the line would be Redis's if a transaction were open.
    pub(crate) fn fits_transaction(&self, is_full_form: bool) -> bool {
        self.refusal().is_none() && (!is_full_form || self.place == Place::AfterVerb)
    }

    pub(crate) fn owner(&self, is_full_form: bool, context: &Context) -> Owner {
        let (name, arguments) = (self.words[0].to_lowercase(), &self.words[1..]);
        if context.is_in_transaction && self.fits_transaction(is_full_form) {
            return Owner::Redis;
        }
        if is_full_form {
            return Owner::Dkc;
        }
        if self.place == Place::AfterSender {
            return Owner::Redis;
        }
        if self.words[0].chars().all(|c| !c.is_lowercase()) {
            // CHMPX's commands are in capitals too.
            let is_alone = self.place == Place::Start && arguments.is_empty();
            return Owner::redis_if(!(is_alone && self.refusal().is_some() && tree::is_keyword(&name)));
        }
        let arbitrate = |command: &Command| {
            let (names, arbiter) = Syntax::of(command).shares?;
            has(names, &name).then(|| arbiter(&name, arguments, context))
        };
        if self.place == Place::AfterVerb {
            let Some(command) = path::subcommand(verb_and_sender().0, &name) else { return Owner::Redis };
            return arbitrate(command).unwrap_or(Owner::Dkc);
        }
        if let Some(owner) = tree::root().get_subcommands().find_map(arbitrate) {
            return owner;
        }
        let is_about_inventory = arguments.first().is_some_and(|word| {
            context.resolver().is_full_name(word) || spellings::noun(word) == Some("cluster")
        });
        let is_own_word = tree::is_any_verb(&name) || spellings::noun(&name).is_some();
        let is_own = is_own_word && (path::has_verb(&self.words, context) || self.refusal().is_some())
            || context.resolver().is_full_name(&name) && path::has_verb(&self.words, context)
            || is_about_inventory && tree::unsupported(&name).is_some();
        Owner::redis_if(!is_own)
    }

    /// Returns the line in full form.
    pub(crate) fn line(self) -> Result<Words, CommandError> {
        if let Some(reason) = self.refusal() {
            return Err(data::syntax_error(&self.words, &reason));
        }
        let (sender, _) = tree::marked(Mark::TakesRedisCommand);
        let separator = self.words.iter().any(|word| word.starts_with('-')).then(|| "--".to_owned());
        let line = [split(sender), self.options, separator.into_iter().collect(), self.words].concat();
        match parse_line(&line) {
            Err(error) if error.use_stderr() => {
                Err(super::usage_error(&error).next(format!("help {sender}")))
            }
            _ => Ok(line),
        }
    }

    /// Returns whether the command's first argument is a key.
    pub(crate) fn takes_key(&self) -> bool {
        data::syntax(&self.words[..1]).is_some_and(|form| form.starts_with("key"))
    }

    /// Returns the line in capitals, if it is a valid Redis command on a key.
    pub(crate) fn in_capitals(&self) -> Option<String> {
        let name = vec![self.words[0].to_uppercase()];
        let line = [name, self.words[1..].to_vec(), self.options.clone()].concat();
        (self.takes_key() && self.refusal().is_none()).then(|| join_words(&line))
    }

    /// Returns the note for a line such as `get leader`, which dkc reads although it could mean a key.
    pub(crate) fn note(&self) -> Option<String> {
        let line = self.in_capitals().filter(|_| self.place == Place::Start)?;
        Some(format!("if you mean the key, type {line}"))
    }

    /// Adds the Redis command to the advice for a line that dkc refuses.
    pub(crate) fn with_advice(&self, error: CommandError) -> CommandError {
        let Some(line) = self.in_capitals() else { return error };
        let meaning = if self.place == Place::Start { "the key" } else { "Redis's command" };
        error.also(format!("{line}     (if you mean {meaning})"))
    }

    /// Returns the error for a line that could as well mean `own`, dkc's reading of it.
    pub(crate) fn unclear(&self, own: &[String]) -> CommandError {
        let message = format!("'{}' is ambiguous: a word of dkc, or a key", self.words[1]);
        self.with_advice(CommandError::unchanged(&codes::AMBIGUOUS, message).next(join_words(own)))
    }
}
