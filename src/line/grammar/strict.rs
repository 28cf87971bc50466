//! Applies the rules for scripts, in which an empty variable can remove a word from a line.
//!
//! *Invariant:* in strict mode, a command that changes something runs only as it was typed, and only on
//! targets that the script has named.

use clap::Arg;

use super::{Context, Reading, Words, guess, join_words, path, tree};
use crate::errors::{CommandError, codes};
use crate::line::cli::{asks_for_strict, parse_line};
use crate::words::arguments::CONFIG;
use crate::words::behaviour::Effect;
use crate::words::spellings::has;
use crate::words::syntax::{Mark, Outline, Positional, Syntax, slots};
use crate::words::target::{Entity, Kind};

/// Refuses a guessed change in strict mode. A disruptive command needs its target in any mode, unless the
/// operator is asked. `typed` are the words of the line.
pub(crate) fn check(reading: Reading, typed: &[String], context: &Context) -> Result<Reading, CommandError> {
    let is_strict = context.is_strict || asks_for_strict(typed);
    let skips_question = |line: &[String]| {
        let settings = parse_line(line).map(|line| line.settings).unwrap_or_default();
        (context.is_script || context.is_confirmed || settings.yes)
            && !settings.dry_run
            && !context.is_dry_run
    };
    let has_clusters = !context.inventory.clusters.is_empty();
    let is_checked = |line: &&Words| is_strict || has_clusters && is_disruptive(line) && skips_question(line);
    let is_change = |line: &&Words| {
        parse_line(line).is_ok_and(|line| matches!(line.command.kind(), Effect::Local | Effect::Remote))
    };
    let changes = reading.lines.iter().filter(is_checked).filter(is_change);
    let changes: Vec<Outline> = changes.filter_map(|line| path::recognise(line, context)).collect();
    if let Some(outline) = changes.iter().find(|outline| !has_target(outline, context)) {
        let when = if is_strict { "in strict mode" } else { "in a script and with --yes" };
        return Err(missing_target(outline, context, when));
    }
    let exact: Vec<Outline> = changes.iter().map(|outline| with_exact_names(outline, context)).collect();
    let has_exact_names = exact.iter().zip(&changes).all(|(exact, read)| exact.bare == read.bare);
    if !is_strict || changes.is_empty() || reading.lines == [typed] && has_exact_names {
        return Ok(reading);
    }
    let lines = if has_exact_names { reading.lines } else { exact.iter().map(Outline::to_words).collect() };
    let lines: Words = lines.iter().map(|line| join_words(line)).collect();
    let message = format!("{} needs its full form in strict mode", changes[0].name());
    Err(CommandError::unchanged(&codes::NOT_STRICT, message).next(lines.join("\n")))
}

fn is_disruptive(line: &[String]) -> bool {
    let verb = path::bare_positions(tree::root(), line)
        .next()
        .and_then(|at| tree::root().find_subcommand(&line[at]));
    verb.is_some_and(|verb| Syntax::of(verb).marks.contains(&Mark::Disruptive))
}

/// Returns the range of the bare words that are selectors. Files may follow them.
fn selectors(outline: &Outline) -> std::ops::Range<usize> {
    let placeholders = outline.command().get_positionals().map(slots::value_name);
    let files: usize = placeholders.map(|names| names.matches(' ').count()).sum();
    let end = outline.bare.len().saturating_sub(files);
    let slots = outline.slots();
    if slots.positional == Positional::Selectors {
        usize::from(slots.keyword.is_some()).min(end)..end
    } else {
        0..0
    }
}

/// Returns whether a command in full form names what it works on, or has no choice.
fn has_target(outline: &Outline, context: &Context) -> bool {
    let slots = outline.slots();
    if let Some(last) = outline.bare[selectors(outline)].last() {
        // `exec host $HOST`
        return Kind::from_noun(last).is_none() || last.ends_with('s') || context.resolver().is_name(last);
    }
    let slave = slots.slave.filter(|_| !outline.is(Mark::NewSlave) && !outline.is(Mark::ClusterOfSlave));
    let is_target = |arg: &Arg| {
        [slots.cluster, slave].contains(&Some(arg))
            || arg.get_id() == CONFIG && arg.get_short() == Some('n')
            || arg.get_long().is_some_and(|long| has("group cluster-id", long))
    };
    // A command that takes selectors ignores `use`, and a disruptive one must not depend on it.
    let follows_use = slots.positional != Positional::Selectors && !outline.is(Mark::Disruptive);
    let has_server = slots.server.is_some_and(|arg| outline.has_option(arg));
    !outline.command().get_arguments().any(is_target)
        || outline.options.iter().any(|(arg, _)| is_target(arg))
        || slots.positional == Positional::Hosts && !outline.bare.is_empty()
        || slots.cluster.is_some() && context.cluster.is_some() && (follows_use || has_server)
        || has_server && !context.is_strict && !outline.has("strict")
}

/// Replaces the selectors that dkc would have to guess, such as a number or a short host name.
fn with_exact_names(outline: &Outline, context: &Context) -> Outline {
    let (mut exact, range) = (outline.clone(), selectors(outline));
    let words = &outline.bare[range.clone()];
    let (mentions, _) = context.resolver().mentions(words, None);
    let is_exact = |word: &str, entity: &Entity| {
        word == entity.to_string() || matches!(entity, Entity::Node(node) if word == node.to_string())
    };
    let is_guessed =
        mentions.iter().any(|mention| mention.meanings.iter().any(|entity| !is_exact(&mention.word, entity)));
    // The command itself reports a name that is unknown or ambiguous.
    if is_guessed && let Ok(entities) = context.resolver().all(words, None) {
        exact.bare.splice(range, entities.iter().map(Entity::to_string));
    }
    exact
}

fn missing_target(outline: &Outline, context: &Context, when: &str) -> CommandError {
    let mut named = outline.clone();
    let cluster = outline.slots().cluster.zip(context.likely_cluster());
    named.options.extend(cluster.map(|(arg, name)| (arg, vec![name.to_string()])));
    let guess = cluster.and_then(|_| guess::as_dry_run(named.to_words(), context));
    let lines: Words = guess.into_iter().chain([format!("help {}", outline.name())]).collect();
    let error =
        CommandError::unchanged(&codes::NOT_STRICT, format!("{} needs its target {when}", outline.name()));
    let letter = outline.slots().cluster.and_then(Arg::get_short);
    error.causes(letter.map(|letter| format!("the line has no -{letter} CLUSTER"))).next(lines.join("\n"))
}
