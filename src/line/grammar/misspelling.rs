//! Builds the errors for unknown verbs and subcommands, with the lines that were probably meant.
//!
//! *Invariant:* a misspelling leads to a command that can lose data only if one letter is wrong.

use clap::Command;
use clap::error::ErrorKind;
use dkc_inventory::names::nearest;

use super::guess::{self, is_harmless};
use super::tree::{self, message};
use super::{Context, Words, join_words, read_suggested_line, split};
use crate::commands::help;
use crate::errors::{CommandError, codes};
use crate::line::cli::parse_line;
use crate::words::spellings::{self, FILLERS, OTHER_TOOLS, QUESTION_WORDS, has};
use crate::words::syntax::{Mark, Syntax};
use crate::words::target::Kind;

/// Returns the known words that are most similar to a misspelt one.
pub(crate) fn similar(word: &str, known: impl IntoIterator<Item = String>) -> Words {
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

pub(crate) fn no_command(line: &[String]) -> CommandError {
    let text = match parse_line(line) {
        Err(error) if !line.is_empty() && error.kind() != ErrorKind::MissingSubcommand => message(&error),
        _ => "a command is missing".into(),
    };
    CommandError::usage(text).next("help")
}

/// `command_of` returns the name of the command that some words stand for.
pub(crate) fn unknown_verb(
    line: &[String],
    mut at: usize,
    context: &Context,
    command_of: impl Fn(&[String]) -> Option<String>,
) -> CommandError {
    let is_question = line.len() > at + 1 && has(QUESTION_WORDS, &line[at]);
    let is_passed = |word: &str| {
        context.is_subject(word)
            || !tree::is_any_verb(word) && (spellings::noun(word).is_some() || has(OTHER_TOOLS, word))
    };
    if is_question {
        let topic: Words = line[at..].iter().filter(|word| !has(QUESTION_WORDS, word)).cloned().collect();
        let mut lines = match command_of(&topic) {
            Some(name) => vec![format!("help {name}")],
            None => related_help(&topic, &[], context),
        };
        lines.push("help     (lists all commands)".into());
        return CommandError::new(&codes::UNKNOWN_COMMAND, "dkc does not understand this question")
            .next(lines.join("\n"));
    }
    // In `cluster stpo c0`, the noun is right.
    while at + 1 < line.len() && is_passed(&line[at]) {
        at += 1;
    }
    let word = &line[at];
    if let Some((what, closest)) = tree::unsupported(&word.to_lowercase()) {
        let error = CommandError::new(&codes::UNKNOWN_COMMAND, format!("dkc cannot {what}"));
        let lines = [vec![format!("help {closest}")], related_help(&line[at + 1..], &[], context)].concat();
        return error.next(lines.join("\n"));
    }
    if tree::is_any_verb(&word.to_lowercase()) {
        let mut helps = related_help(&line[at + 1..], &line[at..=at], context);
        for (_, command) in tree::forms().filter(|(form, _)| has(form.verbs, &word.to_lowercase())) {
            let help = format!("help {}", command.split(" --").next().unwrap_or(command));
            helps.extend(Some(help).filter(|help| !helps.contains(help)));
        }
        let error = CommandError::usage(format!("{word} needs a noun, such as host or server"));
        return error.next(if helps.is_empty() { "help".into() } else { helps.join("\n") });
    }
    let verbs = crate::words::complete::subcommand_names(tree::root()).map(str::to_owned);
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
    let corrected = corrections(line, at, &similar_words, "", context);
    let mut lines = Vec::new();
    if corrected.is_empty() || help::is_declared(tree::root(), word) {
        lines = related_help(&line[at..=at], &[&line[..at], &line[at + 1..]].concat(), context);
    }
    lines.extend(corrected);
    let mut error = CommandError::new(&codes::UNKNOWN_COMMAND, format!("unknown command '{word}'"));
    if lines.is_empty() {
        error = error.cause("dkc cannot do that under this name, and no help page has the word");
        lines = related_help(&[&line[..at], &line[at + 1..]].concat(), &[], context);
        lines.push("help     (lists all commands)".into());
    }
    error.next(lines.join("\n"))
}

/// Returns advice with the help pages that best match the English words among `wanted`, and then `others`.
pub(crate) fn related_help(wanted: &[String], others: &[String], context: &Context) -> Words {
    let english = |words: &[String]| -> Words {
        let words = words.iter().filter(|word| is_english(word) && !context.is_subject(word));
        words.flat_map(|word| word.split('-')).filter(|part| !part.is_empty()).map(str::to_owned).collect()
    };
    help::best_matches(tree::root(), &english(wanted), &english(others))
}

/// Returns whether the word has no digits or punctuation, which most names and values have.
pub(crate) fn is_english(word: &str) -> bool {
    !word.is_empty() && word.chars().all(|c| c.is_ascii_alphabetic() || c == '-' || c == '_')
}

/// Returns whether the word is a misspelling of a cluster, a host or a noun.
pub(crate) fn resembles_target(word: &str, context: &Context) -> bool {
    let names = [Kind::Cluster, Kind::Host].into_iter().flat_map(|kind| context.resolver().all_of_kind(kind));
    let nouns = Kind::ALL.map(|kind| kind.noun().to_owned());
    !nearest(word, names.map(|entity| entity.to_string()).chain(nouns)).is_empty()
}

/// Returns the error for a word in the place of a subcommand. It is `None` if the command has a default and
/// the word may be an argument of that.
pub(crate) fn unknown_subcommand(
    commands: &[&'static Command],
    word: &str,
    has_default: bool,
    line: &[String],
    context: &Context,
) -> Option<CommandError> {
    let command = commands[commands.len() - 1];
    let names = || crate::words::complete::subcommand_names(command).map(str::to_owned);
    // A word such as `app1` is a host, and not a misspelling of a subcommand that is also a common name.
    // Nor may a subcommand take the names after a cluster that were valid before it existed.
    let follows_cluster =
        line.iter().take_while(|typed| *typed != word).any(|it| context.resolver().is_cluster(it));
    let is_distinct = |name: &String| {
        command.find_subcommand(name).map(Syntax::of).is_none_or(|next| {
            next.told_by.is_empty() && !(follows_cluster && next.marks.contains(&Mark::YieldsToCluster))
        })
    };
    let similar_words = similar(word, names().filter(is_distinct));
    let is_new_name =
        Syntax::of(command).marks.iter().any(|mark| matches!(mark, Mark::Registers | Mark::NewCluster))
            && word.len() < 4;
    let may_be_argument = !tree::has_actions(command)
        || !Syntax::of(command).main.is_empty()
        || !is_english(word)
        || has(FILLERS, word)
        || word == "all"
        || Kind::from_noun(word).is_some()
        || resembles_target(word, context)
        || line.iter().any(|word| word.contains('/') || context.resolver().is_cluster(word))
            && Syntax::of(command).implies.is_some();
    if has_default && (similar_words.is_empty() && may_be_argument || is_new_name) {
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
        let page = format!("help {above}");
        let related = related_help(&line[at..=at], &split(&above), context);
        lines.push(page.clone());
        // The subcommands say more than a page that merely mentions the word.
        let is_useful = |other: &String| {
            !other.starts_with(&format!("{page}  ")) && help::is_declared(tree::root(), word)
        };
        lines.extend(related.into_iter().filter(is_useful));
    }
    Some(error.next(lines.join("\n")))
}
