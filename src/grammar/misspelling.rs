//! Builds the errors for unknown verbs and subcommands, with the lines that were probably meant.
//!
//! *Invariant:* a misspelling leads to a command that can lose data only if one letter is wrong.

use clap::Command;
use clap::error::ErrorKind;
use dkc_inventory::names::nearest;

use super::guess::{self, is_harmless};
use super::tree::{self, message};
use super::{Context, Words, join_words, read_suggested_line, split};
use crate::cli::parse_line;
use crate::error::{CommandError, codes};
use crate::spellings::has;
use crate::syntax::{Mark, Syntax};

/// Returns the known words that are most similar to a misspelt one.
pub fn similar(word: &str, known: impl IntoIterator<Item = String>) -> Words {
    let word = word.to_lowercase();
    let is_offered = |name: &String| is_harmless(name) || dkc_inventory::names::is_one_edit(&word, name);
    nearest(&word, known.into_iter().filter(is_offered))
}

/// Returns the line with one word replaced by each candidate, or the candidate's help if that is no valid
/// line.
fn corrections(line: &[String], at: usize, candidates: &[String], above: &str, context: &Context) -> Words {
    let correct = |candidate: &String| {
        let mut line = line.to_vec();
        line[at].clone_from(candidate);
        let is_valid = read_suggested_line(&line, context).is_some();
        if is_valid { join_words(&line) } else { format!("help {above} {candidate}").replace("  ", " ") }
    };
    candidates.iter().map(correct).collect()
}

pub fn no_command(line: &[String]) -> CommandError {
    let text = match parse_line(line) {
        Err(error) if !line.is_empty() && error.kind() != ErrorKind::MissingSubcommand => message(&error),
        _ => "a command is missing".into(),
    };
    CommandError::usage(text).next("help")
}

pub fn unknown_verb(line: &[String], mut at: usize, context: &Context) -> CommandError {
    // In `cluster stpo c0`, the noun is right.
    while at + 1 < line.len() && context.is_subject(&line[at]) {
        at += 1;
    }
    let word = &line[at];
    if let Some((what, closest)) = tree::unsupported(&word.to_lowercase()) {
        let error = CommandError::new(&codes::UNKNOWN_COMMAND, format!("dkc cannot {what}"));
        return error.next(format!("help {closest}"));
    }
    if tree::is_any_verb(&word.to_lowercase()) {
        let mut helps: Words = Vec::new();
        for (_, command) in tree::forms().filter(|(form, _)| has(form.verbs, &word.to_lowercase())) {
            let help = format!("help {}", command.split(" --").next().unwrap_or(command));
            helps.extend(Some(help).filter(|help| !helps.contains(help)));
        }
        let error = CommandError::usage(format!("{word} needs a noun, such as host or server"));
        return error.next(if helps.is_empty() { "help".into() } else { helps.join("\n") });
    }
    let verbs = crate::complete::subcommand_names(tree::root()).map(str::to_owned);
    let mut similar_words = similar(word, verbs);
    if similar_words.is_empty() {
        let synonyms = tree::forms().filter(|(form, _)| form.noun.is_none());
        similar_words =
            similar(word, synonyms.flat_map(|(form, _)| split(form.verbs)).filter(|item| item.len() > 3));
    }
    if similar_words.is_empty() {
        // A misspelling must not lead to a command that writes.
        let reading = dkc_resp::COMMANDS.iter().filter(|row| !row.is_write && row.name.len() > 3);
        similar_words = similar(word, reading.map(|row| row.name.to_owned()));
    }
    let mut lines = corrections(line, at, &similar_words, "", context);
    if lines.is_empty() {
        let is_found = crate::commands::help::is_mentioned(tree::root(), word);
        lines.push(if is_found { format!("help {word}") } else { "help     (lists all commands)".into() });
    }
    CommandError::new(&codes::UNKNOWN_COMMAND, format!("unknown command '{word}'")).next(lines.join("\n"))
}

/// Returns the error for a word in the place of a subcommand. It is `None` if the command has a default and
/// the word resembles no subcommand, because the word may then be a name.
pub fn unknown_subcommand(
    commands: &[&'static Command],
    word: &str,
    has_default: bool,
    line: &[String],
    context: &Context,
) -> Option<CommandError> {
    let command = commands[commands.len() - 1];
    let names = || crate::complete::subcommand_names(command).map(str::to_owned);
    let similar_words = similar(word, names());
    let is_new_name =
        Syntax::of(command).marks.iter().any(|mark| matches!(mark, Mark::Registers | Mark::NewCluster))
            && word.len() < 4;
    if has_default && (similar_words.is_empty() || is_new_name) {
        return None;
    }
    let above = commands.iter().map(|command| command.get_name()).collect::<Vec<_>>().join(" ");
    let at = line.iter().rposition(|typed| typed == word)?;
    let mut lines = corrections(line, at, &similar_words, &above, context);
    let mut error = CommandError::new(&codes::UNKNOWN_COMMAND, format!("unknown command '{word}'"));
    if lines.is_empty() {
        error = error.cause(format!("{above} has {}", names().collect::<Vec<_>>().join(", ")));
        // A batch may register the name before this line runs.
        if !tree::has_actions(command) || Syntax::of(command).default.is_some() {
            error.code = &codes::UNKNOWN_NAME;
            error.what = format!("'{word}' is neither a command of {above} nor a registered name");
        }
        let for_new_name = Syntax::of(command).instead.iter().filter(|(kinds, _)| kinds.is_empty());
        let with_word = |line: &str| split(line).iter().map(|part| part.replace("{}", word)).collect();
        lines.extend(for_new_name.filter_map(|(_, line)| guess::as_dry_run(with_word(line), context)));
        lines.push(format!("help {above}"));
    }
    Some(error.next(lines.join("\n")))
}
