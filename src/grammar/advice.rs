//! Turns the advice of an error into lines that can be typed as they stand.
//!
//! Commands and planners do not know the operator's line, so they write advice such as "add --yes" or "did
//! you mean c0?". This module applies it to the line.
//!
//! *Invariant:* the advice of every failure has at least one line that is a valid command.

use dkc_inventory::names::nearest;

use super::guess::{DANGEROUS, as_dry_run, spare_host};
use super::{Context, Words, join_words, read_suggested_line, split, tree};
use crate::cli::parse_line;
use crate::error::{CommandError, codes};
use crate::spellings::has;

/// Like [`complete_advice`], for a redacted line in full form, which may begin with options of the program.
pub fn complete_advice_for_line(error: CommandError, line: &str, context: &Context) -> CommandError {
    // A line whose secrets are left out cannot be typed again.
    let words = shlex::split(line).filter(|_| !line.contains('…')).unwrap_or_default();
    complete_advice(error, &super::program_options(&words).1, context)
}

/// Returns the error with advice that can be typed. `line` is the command that failed.
pub fn complete_advice(mut error: CommandError, line: &[String], context: &Context) -> CommandError {
    if error.is_silent || error.is_operator_abort() {
        return error;
    }
    let advice = error.next.take().unwrap_or_default();
    let mut lines: Words = Vec::new();
    for text in advice.lines() {
        let corrected = corrections(text, &error.what, line, context);
        lines.extend(if corrected.is_empty() { vec![with_spare_host(text, context)] } else { corrected });
    }
    if !lines.iter().any(|text| is_command(text, context)) {
        match lines.iter().enumerate().find_map(|(at, text)| Some((at, apply_advice(text, line, context)?))) {
            Some((at, command)) => lines.insert(at + 1, command),
            None => lines.push(fallback_command(&error, line, context)),
        }
    }
    error.next(lines.join("\n"))
}

/// Returns whether a line of advice is a valid command without placeholders, apart from its remark.
pub fn is_command(text: &str, context: &Context) -> bool {
    let Some(words) = shlex::split(text.split("   ").next().unwrap_or(text)) else { return false };
    let is_placeholder = |word: &String| {
        let has_capitals = word.split(|c: char| !c.is_ascii_uppercase()).any(|capitals| capitals.len() > 1);
        has_capitals && !has("explain help data", &words[0])
            || word.contains('…')
            || word.ends_with([',', ';', ':'])
    };
    let is_prose = |word: &String| has("or then and the it with", word);
    let verb = words.iter().find(|word| !context.is_subject(word));
    // Prose often begins with one of these three.
    let is_own = verb.is_some_and(|verb| tree::is_any_verb(verb) && !has("add remove run", verb));
    is_own
        && !words.iter().any(|word| is_placeholder(word) || is_prose(word))
        && read_suggested_line(&words, context).is_some()
}

/// Applies "did you mean A, B?" to the line, by replacing the word that the error names.
fn corrections(text: &str, message: &str, line: &[String], context: &Context) -> Words {
    let Some(names) = text.strip_prefix("did you mean ").and_then(|rest| rest.strip_suffix('?')) else {
        return Vec::new();
    };
    let blamed: Vec<&str> =
        message.split([' ', '\'', '"']).map(|word| word.trim_end_matches([':', ','])).collect();
    let correct = |name: &str| {
        let key = |word: &'_ String| word.split('=').next().unwrap_or_default().to_owned();
        let is_blamed = |word: &String| {
            blamed.contains(&key(word).trim_start_matches('@')) || blamed.contains(&word.as_str())
        };
        let is_near = |word: &String| !nearest(&key(word), [name.to_owned()]).is_empty();
        let is_ambiguous = |word: &String| message.starts_with(&format!("'{word}' is ambiguous"));
        let at = line.iter().rposition(|word| is_ambiguous(word) || is_blamed(word) && is_near(word))?;
        let mut line = line.to_vec();
        line[at] = line[at].replacen(&key(&line[at]), name, 1);
        let is_dangerous =
            read_suggested_line(&line, context)?.concat().iter().any(|word| has(DANGEROUS, word));
        if is_dangerous { as_dry_run(line, context) } else { Some(join_words(&line)) }
    };
    names.split(", ").filter_map(correct).collect()
}

/// Applies advice such as "add --yes", "omit --spread" or "run the command again" to the line.
fn apply_advice(text: &str, line: &[String], context: &Context) -> Option<String> {
    let option_after = |verb: &str| {
        let rest = &text[text.find(&format!("{verb} -"))? + verb.len()..];
        let words = split(rest.split([',', ':']).next()?);
        // Any other value is a placeholder or prose.
        let has_value = words
            .get(1)
            .is_some_and(|word| has("--confirm --user", &words[0]) || word.parse::<u32>().is_ok());
        Some(words[..1 + usize::from(has_value)].to_vec()).filter(|words| !words[0].starts_with("--allow"))
    };
    if let Some((_, command)) = text.rsplit_once("then: ") {
        return is_command(command, context).then(|| command.to_owned());
    }
    let mut changed = line.to_vec();
    if let Some(added) = option_after("add") {
        if let Some(at) = changed.iter().position(|word| *word == added[0]) {
            changed.drain(at..(at + added.len()).min(line.len()));
        }
        let end = changed.iter().position(|word| word == "--").unwrap_or(changed.len());
        changed.splice(end..end, added);
    } else if let Some(omitted) = option_after("omit").filter(|words| words[0] != "--dry-run") {
        changed.retain(|word| *word != omitted[0]);
    } else if !["command again", "repeat the", "export again"].iter().any(|words| text.contains(words)) {
        return None;
    }
    parse_line(&changed).is_ok().then(|| join_words(&changed))
}

/// Returns a command that helps with any error of this kind.
fn fallback_command(error: &CommandError, line: &[String], context: &Context) -> String {
    let command = super::Outline::parse(line, context).ok().map(|outline| outline.name());
    match (command, context.inventory.clusters.keys().next()) {
        (Some(_), Some(cluster)) if error.code == &codes::NO_CLUSTER_NAMED => {
            format!("use cluster {cluster}")
        }
        (Some(name), _) if error.exit == crate::error::Exit::Usage => format!("help {name}"),
        _ => format!("explain {}", error.code),
    }
}

/// Names a free host in advice that needs the address of a new server.
fn with_spare_host(text: &str, context: &Context) -> String {
    let needs_one = text.contains("HOST:PORT") && (text.starts_with("grow ") || text.starts_with("replace "));
    match needs_one.then(|| spare_host(context)).flatten() {
        Some(host) => text.replacen("HOST:PORT", &host, 1),
        None => text.to_owned(),
    }
}
