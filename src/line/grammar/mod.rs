//! Reads a line as people type it, and rewrites it into the full form that the parser in `cli` accepts. For
//! example, `replace h2 h5` becomes `replace -n c0 --no 1 --address h5`.
//!
//! ```text
//! words ─▶ everyday ─▶ redis ─▶ path ─▶ outline ─▶ fill ─▶ full lines
//!          idioms      owner    verb    options    targets and remaining words
//! ```
//!
//! The stages name no command. They follow the command tree and what each command declares (see `syntax`),
//! and `target` resolves names. Completion and hints (`assist`) and errors (`misspelling`, `mistake`,
//! `advice`) use the same stages.
//!
//! The property tests in `bounds` hold these invariants:
//!
//! - A full form whose names exist is never rewritten.
//! - No word is dropped. A target without an effect gets an error or a note.
//! - A value never decides which command runs, and a refused command never becomes a Redis command.
//! - A rewrite never adds `--yes`, `--confirm` or an `--allow` flag, and never widens a part of a cluster to
//!   the whole for a command that changes something.

pub(crate) mod advice;
mod application;
pub(crate) mod assist;
#[cfg(test)]
mod bounds;
#[cfg(test)]
mod collisions;
mod everyday;
mod fill;
mod guess;
mod misspelling;
mod mistake;
mod path;
mod redis;
mod strict;
#[cfg(test)]
mod tests;
mod tree;

pub(crate) use self::fill::is_final;
pub(crate) use self::tree::root;
use crate::commands::help;
use crate::errors::{CommandError, codes};
use crate::line::cli::{Line, parse_line, with_line_parser};
use crate::words::spellings::has;
pub(crate) use crate::words::syntax::{Context, Words};
use crate::words::syntax::{Mark, Outline, Owner};

/// The meaning of a line.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    /// The commands in full form. A line such as `stop HOST` may need several.
    pub lines: Vec<Words>,
    /// Remarks for the operator, such as another possible meaning.
    pub notes: Vec<String>,
    pub warnings: Vec<String>,
}

impl From<Words> for Reading {
    fn from(line: Words) -> Reading {
        Reading { lines: vec![line], ..Reading::default() }
    }
}

impl Reading {
    /// Returns the typed commands, each with its full form. An error is a request for a help page.
    pub(crate) fn commands(&self) -> impl Iterator<Item = (&Words, Result<Line, clap::Error>)> {
        self.lines.iter().map(|words| (words, parse_line(words)))
    }
}

/// Reads a line that is about to run, and applies the rules for scripts.
pub(crate) fn interpret(words: &[String], context: &Context) -> Result<Reading, CommandError> {
    let reading = rewrite(words, context).and_then(|reading| strict::check(reading, words, context));
    reading.map_err(|error| advice::complete_advice(error, words, context))
}

/// Returns only the full form of a line.
pub(crate) fn read(words: &[String], context: &Context) -> Result<Vec<Words>, CommandError> {
    let reading = rewrite(words, context).map_err(|error| advice::complete_advice(error, words, context))?;
    Ok(reading.lines)
}

/// Returns the error of a line that is wrong whatever the inventory contains. A batch is checked before it
/// runs, so its earlier lines may still register names.
pub(crate) fn syntax_error(words: &[String], context: &Context) -> Option<CommandError> {
    let error = read(words, context).err()?;
    let may_be_name =
        |outline: Outline| outline.is(Mark::YieldsToName) || path::may_be_name(outline.command(), words);
    if path::recognise(words, context).is_some_and(may_be_name) {
        return None;
    }
    // An earlier line may also open a transaction, which this one ends.
    let is_end_of_transaction =
        words.len() == 1 && redis::Call::parse(words).is_some_and(|call| call.fits_transaction(false));
    ([&codes::USAGE, &codes::UNKNOWN_COMMAND].contains(&error.code) && !is_end_of_transaction)
        .then_some(error)
}

/// Converts an error of the parser about the program's own options.
pub(crate) fn usage_error(error: &clap::Error) -> CommandError {
    CommandError::usage(tree::message(error)).next("help")
}

/// Separates the options that only the program has, such as `--inventory`, from the words of its command.
pub(crate) fn program_options(arguments: &[String]) -> (Words, Words) {
    let (mut own, mut line) = (Vec::new(), Vec::new());
    let mut words = arguments.iter().cloned();
    while let Some(word) = words.next() {
        match word.as_str() {
            "--" => line.extend(std::iter::once(word).chain(words.by_ref())),
            "--inventory" => own.extend(std::iter::once(word).chain(words.next())),
            _ if word == "--no-color" || word.starts_with("--inventory=") => own.push(word),
            _ => line.push(word),
        }
    }
    (own, line)
}

/// Returns whether the line lacks a verb, or an option of the program such as `-c` or `--help` comes first.
pub(crate) fn has_no_verb(line: &[String]) -> bool {
    path::bare_positions(tree::root(), line).next().is_none() || line[0] == "--help" || line[0] == "-h"
}

/// Returns whether the line names a command of dkc or Redis, and no bare word in the place of a subcommand is
/// left over.
pub(crate) fn has_command(words: &[String], context: &Context) -> bool {
    let is_complete =
        |outline: Outline| outline.named == outline.commands.len() || rewrite(words, context).is_ok();
    let is_noun = |word: &String| !tree::is_verb(word) && crate::words::spellings::noun(word).is_some();
    path::find(words, context).is_ok_and(is_complete)
        || redis::Call::parse(words).is_some()
        || words.first().is_some_and(|word| is_noun(word) || application::is_noun(word))
        || everyday::recognises(words, context)
}

/// Returns whether the line begins with a Redis command whose name dkc does not use in the same way.
pub(crate) fn begins_with_redis_command(words: &[String]) -> bool {
    let Some(name) = words.first().filter(|name| dkc_resp::find(name).is_some()) else {
        return false;
    };
    !tree::is_verb(name)
        || redis::Call::parse(words)
            .is_some_and(|call| call.owner(false, &Context::default()) == Owner::Redis)
}

/// Returns whether the line is valid and changes nothing.
pub(crate) fn only_reads(words: &[String], context: &Context) -> bool {
    rewrite(words, context).is_ok_and(|reading| reading.lines.iter().all(|line| tree::only_reads(line)))
}

/// Returns whether the words are a valid line in full form.
pub(crate) fn is_full_form(words: &[String]) -> bool {
    parse_line(words).is_ok()
}

/// Reads a line that an error wants to offer. The errors of such a line offer nothing in turn, because that
/// search would not end.
fn read_suggested_line(words: &[String], context: &Context) -> Option<Vec<Words>> {
    if context.is_suggestion {
        return None;
    }
    let context = Context { is_suggestion: true, ..context.clone() };
    read_literally(without_decoration(words), &context).ok().map(|reading| reading.lines)
}

fn rewrite(words: &[String], context: &Context) -> Result<Reading, CommandError> {
    everyday::read(without_decoration(words), context)
}

/// Reads a line that is in the words of dkc or Redis.
fn read_literally(words: &[String], context: &Context) -> Result<Reading, CommandError> {
    let parsed = parse_line(words).map(drop);
    let call = (parsed.is_err() || context.is_in_transaction).then(|| redis::Call::parse(words)).flatten();
    let Some(call) = call else { return read_own_command(words, &parsed, context) };
    let owner = call.owner(parsed.is_ok(), context);
    if owner == Owner::Redis {
        return call.line().map(Reading::from);
    }
    let mut reading = read_own_command(words, &parsed, context).map_err(|error| call.with_advice(error))?;
    if owner == Owner::Unclear {
        return Err(call.unclear(&reading.lines[0]));
    }
    reading.notes.extend(call.note());
    Ok(reading)
}

/// Removes the `dkc` or `try:` that comes along when a line is pasted from advice or from a manual.
fn without_decoration(words: &[String]) -> &[String] {
    let start = words.iter().take_while(|word| has("dkc (dkc) try: → $", word)).count();
    &words[start.min(words.len().saturating_sub(1))..]
}

/// Reads a line that is no Redis command. `parsed` says whether it is valid as it stands.
fn read_own_command(
    words: &[String],
    parsed: &Result<(), clap::Error>,
    context: &Context,
) -> Result<Reading, CommandError> {
    if let Some(error) = mistake::menu_label_error(words, context) {
        return Err(error);
    }
    if parsed.is_ok() && with_line_parser(|parser| is_final(parser, words)) {
        return Ok(words.to_vec().into());
    }
    let outline = path::find(words, context);
    let stays = match parsed {
        Ok(()) if path::cluster_hides_subcommand(words, context) => false,
        Ok(()) => !outline.as_ref().is_ok_and(|outline| fill::has_misplaced_name(outline, context)),
        // In `exec h2 df -h`, the flag does not ask for help.
        Err(error) => {
            let is_implied = |it: &Outline| it.named == 1 && help::only_subcommand(it.commands[0]).is_some();
            !error.use_stderr() && !outline.as_ref().is_ok_and(|it| it.has_program() || is_implied(it))
        }
    };
    if stays {
        return Ok(words.to_vec().into());
    }
    outline.and_then(|outline| full_form_lines(outline, words, context)).map_err(|error| {
        if words.iter().any(|word| word == "|" || word == ">") {
            mistake::pipe_error(words)
        } else {
            mistake::with_legacy_advice(error, words, context)
        }
    })
}

fn full_form_lines(outline: Outline, words: &[String], context: &Context) -> Result<Reading, CommandError> {
    if outline.has("help") {
        return Ok([outline.path(), vec!["--help".into()]].concat().into());
    }
    let mut reading = Reading::default();
    for outline in outline.prepared(context)? {
        if let Some(error) = mistake::stray_noun(&outline, words, context) {
            return Err(error);
        }
        if let Some(option) = outline.unknown.first() {
            return Err(mistake::unknown_option(&outline, option, words, context));
        }
        let filled = fill::fill(outline, context)?;
        let line = filled.to_words();
        parse_line(&line).map_err(|error| mistake::parser_error(&error, &filled, context))?;
        reading.lines.push(line);
        reading.notes.extend(filled.notes);
    }
    Ok(reading)
}

/// Joins words into a line that can be typed, with quotes where they are needed.
pub(crate) fn join_words(words: &[String]) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "_-./:@=,+%…".contains(c);
    let quoted = |word: &String| match word {
        word if !word.is_empty() && word.chars().all(is_plain) => word.clone(),
        word => shlex::try_quote(word).unwrap_or_default().into_owned(),
    };
    words.iter().map(quoted).collect::<Words>().join(" ")
}

/// Splits a text of a declaration into words.
fn split(text: &str) -> Words {
    text.split_whitespace().map(str::to_owned).collect()
}
