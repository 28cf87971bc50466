//! Reads a line as people type it, and rewrites it into the full form that the parser in `cli` accepts. For
//! example, `replace h2 h5` becomes `replace -n c0 --no 1 --address h5`.
//!
//! ```text
//! words ─▶ path ─▶ outline ─▶ fill ─▶ full lines
//!          verb    options    targets and remaining words
//! ```
//!
//! The stages follow the command tree, so a new command needs no code here. `spellings` has the synonyms, and
//! `target` resolves names. Completion and hints (`assist`) and errors (`misspelling`, `mistake`, `advice`)
//! use the same stages.
//!
//! *Invariant:* a line that parses is rewritten only if it has a registered name in a place where the command
//! could not use it, as in `grow c0 h5`.
//!
//! *Invariant:* a rewrite never adds `--yes`, `--confirm` or an `--allow` flag, and never widens a part of a
//! cluster to the whole for a command that changes something.

pub mod advice;
pub mod assist;
mod fill;
mod guess;
mod misspelling;
mod mistake;
mod outline;
mod path;
mod redis;
mod special;
#[cfg(test)]
mod tests;
mod tree;

use std::cell::Cell;

use dkc_base::ids::ClusterName;
use dkc_inventory::model::Inventory;

pub use self::fill::is_final;
use self::outline::Outline;
pub use self::tree::root;
use crate::cli::{parse_line, with_line_parser};
use crate::error::{CommandError, codes};
use crate::session::Session;
use crate::target::{Kind, Resolver};

pub type Words = Vec<String>;

/// Everything besides its words on which the meaning of a line depends.
#[derive(Debug, Clone, Default)]
pub struct Context {
    pub inventory: Inventory,
    /// The cluster that was chosen with `use`.
    pub cluster: Option<ClusterName>,
    /// Whether a person reads the output on a terminal.
    pub is_terminal: bool,
    /// Whether a Redis transaction is open, so that `set` and `exec` belong to it.
    pub is_in_transaction: bool,
}

impl Context {
    /// An unreadable inventory counts as empty. The command reports it.
    pub fn from_session(session: &Session) -> Context {
        Context {
            inventory: session.store.load().unwrap_or_default(),
            cluster: session.current_cluster.clone(),
            is_terminal: session.is_interactive && session.ui.columns().is_some(),
            is_in_transaction: session.console.is_in_transaction,
        }
    }

    fn resolver(&self) -> Resolver<'_> {
        Resolver::new(&self.inventory, self.cluster.as_ref())
    }

    /// Returns the cluster that was chosen with `use`, or else the first registered one.
    fn likely_cluster(&self) -> Option<&ClusterName> {
        self.cluster.as_ref().or(self.inventory.clusters.keys().next())
    }

    /// Returns whether the word is the name of a registered configuration.
    fn is_config(&self, word: &str) -> bool {
        self.inventory.configs.keys().any(|name| name.as_str() == word)
    }

    /// Returns whether the word is a noun or a target, either of which may precede the verb.
    fn is_subject(&self, word: &str) -> bool {
        Kind::from_noun(word).is_some() || !self.resolver().meanings(word).is_empty()
    }
}

/// Returns the full form of a line. A line such as `stop HOST` may need several commands.
pub fn read(words: &[String], context: &Context) -> Result<Vec<Words>, CommandError> {
    rewrite(words, context).map_err(|error| advice::complete_advice(error, words, context))
}

/// Returns the error of a line that is wrong whatever the inventory contains. A batch is checked before it
/// runs, so its earlier lines may still register names.
pub fn syntax_error(words: &[String], context: &Context) -> Option<CommandError> {
    let error = read(words, context).err()?;
    let is_end_of_transaction = matches!(words, [word] if word == "exec");
    ([&codes::USAGE, &codes::UNKNOWN_COMMAND].contains(&error.code) && !is_end_of_transaction)
        .then_some(error)
}

/// Converts an error of the parser about the program's own options.
pub fn usage_error(error: &clap::Error) -> CommandError {
    CommandError::usage(tree::message(error)).next("help")
}

/// Separates the options that only the program has, such as `--inventory`, from the words of its command.
pub fn program_options(arguments: &[String]) -> (Words, Words) {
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
pub fn has_no_verb(line: &[String]) -> bool {
    path::bare_positions(tree::root(), line).next().is_none() || line[0] == "--help" || line[0] == "-h"
}

/// Returns whether the line names a command of dkc or Redis, and no bare word in the place of a subcommand is
/// left over.
pub fn has_command(words: &[String], context: &Context) -> bool {
    let is_complete =
        |outline: Outline| outline.named == outline.commands.len() || rewrite(words, context).is_ok();
    Outline::parse(words, context).is_ok_and(is_complete) || redis::Call::parse(words).is_some()
}

/// Returns whether the line begins with a Redis command whose name dkc does not use in the same way.
pub fn begins_with_redis_command(words: &[String]) -> bool {
    let is_own = match words {
        [verb, key, ..] if verb == "set" => ["output", "timeout"].contains(&key.as_str()),
        [verb, ..] => tree::root().find_subcommand(verb).is_some(),
        [] => true,
    };
    !is_own && dkc_resp::find(&words[0].to_lowercase()).is_some()
}

/// Returns whether the line is valid and changes nothing.
pub fn only_reads(words: &[String], context: &Context) -> bool {
    rewrite(words, context).is_ok_and(|lines| lines.iter().all(|line| tree::only_reads(line)))
}

/// Returns whether the words are a valid line in full form.
pub fn is_full_form(words: &[String]) -> bool {
    parse_line(words).is_ok()
}

/// Reads a line that an error wants to offer. The errors of such a line offer nothing in turn, because that
/// search would not end.
fn read_suggested_line(words: &[String], context: &Context) -> Option<Vec<Words>> {
    thread_local!(static IS_IN_TRIAL: Cell<bool> = const { Cell::new(false) });
    if IS_IN_TRIAL.replace(true) {
        return None;
    }
    let lines = rewrite(words, context).ok();
    IS_IN_TRIAL.set(false);
    lines
}

fn rewrite(words: &[String], context: &Context) -> Result<Vec<Words>, CommandError> {
    let parsed = parse_line(words);
    let words = &special::without_decoration(words, parsed.is_ok());
    if let Some(line) = redis::overriding_command(words, parsed.is_ok(), context) {
        return line.map(|line| vec![line]);
    }
    if let Some(error) = mistake::menu_label_error(words, context) {
        return Err(error);
    }
    if parsed.is_ok() && with_line_parser(|parser| is_final(parser, words)) {
        return Ok(vec![words.to_vec()]);
    }
    let outline = Outline::parse(words, context);
    if parsed.is_ok() && !outline.as_ref().is_ok_and(|outline| fill::has_misplaced_name(outline, context)) {
        return Ok(vec![words.to_vec()]);
    }
    if matches!(&parsed, Err(error) if !error.use_stderr())
        && !outline.as_ref().is_ok_and(|item| item.has_program())
    {
        return Ok(vec![words.to_vec()]);
    }
    outline.and_then(|outline| full_form_lines(outline, words, context)).or_else(|error| {
        match redis::fallback_command(words, context) {
            Some(line) => line.map(|line| vec![line]),
            None if words.iter().any(|word| word == "|" || word == ">") => Err(mistake::pipe_error(words)),
            None => Err(redis::with_advice(mistake::with_legacy_advice(error, words, context), words)),
        }
    })
}

fn full_form_lines(
    outline: Outline,
    words: &[String],
    context: &Context,
) -> Result<Vec<Words>, CommandError> {
    if outline.has("help") {
        return Ok(vec![[outline.path(), vec!["--help".into()]].concat()]);
    }
    let mut lines = Vec::new();
    for outline in special::outlines(outline, context)? {
        if let Some(option) = outline.unknown.first() {
            return Err(mistake::unknown_option(&outline, option, words, context));
        }
        let filled = fill::fill(outline, context)?;
        let line = filled.to_words();
        parse_line(&line).map_err(|error| mistake::parser_error(&error, &filled, context))?;
        lines.push(line);
    }
    Ok(lines)
}

/// Joins words into a line that can be typed, with quotes where they are needed.
pub fn join_words(words: &[String]) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "_-./:@=,+%…".contains(c);
    let quoted = |word: &String| match word {
        word if !word.is_empty() && word.chars().all(is_plain) => word.clone(),
        word => shlex::try_quote(word).unwrap_or_default().into_owned(),
    };
    words.iter().map(quoted).collect::<Words>().join(" ")
}

/// Splits a text of the tables in `spellings` into words.
fn split(text: &str) -> Words {
    text.split_whitespace().map(str::to_owned).collect()
}
