//! Turns the advice of an error into lines that can be typed as they stand.
//!
//! Commands and planners do not know the operator's line, so they declare a [`Remedy`] beside advice such as
//! "add --yes". This module applies it to the line.
//!
//! *Invariant:* the advice of every failure has at least one line that is a valid command.

#[cfg(test)]
mod tests;

use dkc_inventory::names::nearest;
use dkc_inventory::remedy::{Advice, Remedy};

use super::guess::{as_dry_run, is_dangerous, spare_host};
use super::{Context, Words, join_words, read_suggested_line, tree};
use crate::errors::{CommandError, codes, remedy};
use crate::line::cli::parse_line;

/// Like [`complete_advice`], for a redacted line in full form, which may begin with options of the program.
pub(crate) fn complete_advice_for_line(error: CommandError, line: &str, context: &Context) -> CommandError {
    let words = shlex::split(line).unwrap_or_default();
    complete_advice(error, &super::program_options(&words).1, context)
}

/// Returns the error with advice that can be typed. `line` is the command that failed.
pub(crate) fn complete_advice(mut error: CommandError, line: &[String], context: &Context) -> CommandError {
    if error.is_silent || error.is_operator_abort() {
        return error;
    }
    // A line whose secrets are left out cannot be typed again, but it still names its command.
    let typable = if line.iter().any(|word| word == "…") { &[] } else { line };
    let mut lines = Vec::new();
    for Advice { text, remedy } in std::mem::take(&mut error.next).into_lines() {
        let commands = match &remedy {
            Some(Remedy::Replace(word, candidates)) => {
                corrections(&error, word, candidates, typable, context)
            }
            Some(Remedy::OnSpareHost) => {
                vec![spare_host(context).map_or(text.clone(), |host| text.replacen("HOST:PORT", &host, 1))]
            }
            Some(Remedy::InBackupLocation) => vec![text.clone()],
            _ => Vec::new(),
        };
        if commands.is_empty() {
            lines.push((text, remedy));
        }
        lines.extend(commands.into_iter().map(|command| (command, None)));
    }
    if !lines.iter().any(|(text, remedy)| remedy.is_none() && is_command(text, context)) {
        let mut remedies = lines.iter().map(|(_, remedy)| remedy.as_ref()).enumerate();
        match remedies.find_map(|(at, remedy)| Some((at, apply(remedy?, typable, context)?))) {
            Some((at, command)) => lines.insert(at + 1, (command, None)),
            None => {
                let name = super::path::recognise(line, context).map(|outline| outline.name());
                lines.push((remedy::fallback(&error, name, context.inventory.clusters.keys().next()), None));
            }
        }
    }
    error.next(lines.into_iter().map(|(text, _)| text).collect::<Words>().join("\n"))
}

/// Returns whether a line of advice is a valid command without placeholders, apart from its remark.
pub(crate) fn is_command(text: &str, context: &Context) -> bool {
    let Some(words) = shlex::split(text.split("   ").next().unwrap_or(text)) else { return false };
    words.iter().find(|word| !context.is_subject(word)).is_some_and(|verb| tree::is_any_verb(verb))
        && !words.iter().any(|word| word.contains('…') || word.ends_with([',', ';', ':']))
        && !words.windows(2).any(|two| is_placeholder(&two[0], &two[1]))
        && read_suggested_line(&words, context).is_some()
}

/// Returns whether a part of the word is in capitals, as in `HOST:8020`. The ids of errors and the names of
/// Redis commands are meant literally, unless they follow an option.
fn is_placeholder(previous: &str, word: &str) -> bool {
    let is_capitals = |part: &str| part.len() > 1 && part.bytes().all(|byte| byte.is_ascii_uppercase());
    let is_name = codes::find(word).is_some() || dkc_resp::find(word).is_some();
    word.split(|c: char| !c.is_alphanumeric()).any(is_capitals) && (!is_name || previous.starts_with('-'))
}

/// Returns the valid lines that have one of the candidates in the place of `word`.
fn corrections(
    error: &CommandError,
    word: &str,
    candidates: &[String],
    line: &[String],
    context: &Context,
) -> Words {
    let correct = |name: &String| {
        let replaced = |typed: &String| match typed.split_once('=') {
            Some((key, value)) if key == word => Some(format!("{name}={value}")),
            Some((key, value)) if value == word => Some(format!("{key}={name}")),
            _ => (typed == word).then(|| name.clone()),
        };
        let (at, corrected) = line.iter().enumerate().rev().find_map(|(at, it)| Some((at, replaced(it)?)))?;
        let mut line = line.to_vec();
        line[at] = corrected;
        let is_dangerous =
            read_suggested_line(&line, context)?.concat().iter().any(|word| is_dangerous(word));
        // A guessed host or cluster may be the wrong one, so pasting the line must not change it.
        if is_dangerous || (error.code != &codes::AMBIGUOUS && context.resolver().is_name(name)) {
            as_dry_run(line, context)
        } else {
            Some(join_words(&line))
        }
    };
    // A distant candidate for a wrong word is too weak a guess to offer as a whole line.
    let is_likely =
        |name: &&String| error.code == &codes::AMBIGUOUS || !nearest(word, [String::clone(name)]).is_empty();
    candidates.iter().filter(is_likely).filter_map(correct).collect()
}

/// Returns the command to print below the advice that has this remedy.
fn apply(remedy: &Remedy, line: &[String], context: &Context) -> Option<String> {
    let (own, rest) = line.split_at(line.iter().position(|word| word == "--").unwrap_or(line.len()));
    let mut changed = own.to_vec();
    match remedy {
        Remedy::Repeat => {}
        Remedy::Add(words) if (0..own.len()).any(|at| own[at..].starts_with(words)) => {}
        Remedy::Add(words) => changed.extend_from_slice(words),
        Remedy::Set(option, value) => {
            if let Some(at) = own.iter().position(|word| word == option) {
                changed.drain(at..own.len().min(at + 2));
            }
            changed.retain(|word| word.split_once('=').is_none_or(|(name, _)| name != *option));
            changed.extend([option.to_string(), value.clone()]);
        }
        Remedy::Omit(flag) => changed.retain(|word| word != flag),
        Remedy::Run(command) => return is_command(command, context).then(|| command.clone()),
        // These replace their advice.
        Remedy::Replace(..) | Remedy::OnSpareHost | Remedy::InBackupLocation => return None,
    }
    changed.extend_from_slice(rest);
    parse_line(&changed).is_ok().then(|| join_words(&changed))
}
