//! Reads a line that names an application, if the line has no other meaning. The name stands for the
//! application's namespace if the command takes one. A command that only reads also takes its slaves or its
//! cluster.
//!
//! *Invariant:* a key or a value never becomes an application.

use dkc_inventory::edit::App;

use super::{Context, Reading, Words, path, read_literally, split, tree};
use crate::errors::{CommandError, codes};
use crate::words::applications;
use crate::words::spellings::{VERBS_WITH_KEY, has};
use crate::words::syntax::Mark;
use crate::words::target::Entity;

/// Returns `app show shop` as `show app shop`.
pub(crate) fn with_verb_first(words: &[String]) -> Option<Words> {
    let [noun, verb, rest @ ..] = words else { return None };
    is_noun(noun).then(|| [&[verb.clone(), "app".into()], rest].concat())
}

pub(crate) fn is_noun(word: &str) -> bool {
    has("app apps application applications", word)
}

/// Returns whether the word may precede the name.
fn is_introduction(word: &str) -> bool {
    is_noun(word) || word == "--app"
}

/// Returns the error for `--app NAME` in a line that would be right if that application existed.
pub(crate) fn unknown(words: &[String], context: &Context) -> Option<CommandError> {
    let at = words.iter().position(|word| word == "--app")?;
    let name =
        words.get(at + 1).filter(|name| applications::named(&context.inventory, None, name).is_empty())?;
    read_literally(&[&words[..at], &["--namespace".into()], &words[at + 1..]].concat(), context).ok()?;
    let error = CommandError::unchanged(&codes::UNKNOWN_NAME, format!("there is no application {name}"));
    Some(error.next(applications::LISTING))
}

/// Returns the error for a line that would be right if only one cluster had an application of its name.
pub(crate) fn ambiguous(words: &[String], context: &Context) -> Option<CommandError> {
    words.iter().skip(1).take_while(|word| *word != "--").find_map(|word| {
        let found = applications::named(&context.inventory, context.cluster.as_ref(), word);
        let error = applications::check_one_cluster(word, &found).err()?;
        let in_first = Context { cluster: Some(found[0].cluster.clone()), ..context.clone() };
        read(words, &in_first, |line| read_literally(line, &in_first).ok()).map(|_| error)
    })
}

/// Returns the error of a line such as `data shop export --wrong`, whose mistake is not the name that `error`
/// takes for an unknown command.
pub(crate) fn other_mistake(
    words: &[String],
    context: &Context,
    error: &CommandError,
) -> Option<CommandError> {
    let [verb, name, rest @ ..] = words else { return None };
    let app = applications::named(&context.inventory, context.cluster.as_ref(), name).pop()?;
    let scope = split(&format!("-n {} --namespace {}", app.cluster, app.namespace));
    let other = read_literally(&[std::slice::from_ref(verb), &scope, rest].concat(), context).err()?;
    (error.code == &codes::UNKNOWN_COMMAND && other.code == &codes::USAGE).then_some(other)
}

/// Returns the line with the application's name replaced. `read` reads a line with all its short forms.
pub(crate) fn read(
    words: &[String],
    context: &Context,
    read: impl Fn(&[String]) -> Option<Reading>,
) -> Option<Reading> {
    let own = &words[..words.iter().position(|word| word == "--").unwrap_or(words.len())];
    let resolver = context.resolver();
    let named_cluster = own.iter().find(|word| resolver.is_cluster(word)).and_then(|word| word.parse().ok());
    let cluster = named_cluster.as_ref().or(context.cluster.as_ref());
    let (at, app) = own.iter().enumerate().skip(1).find_map(|(at, word)| {
        let is_introduced = is_introduction(&own[at - 1]);
        let is_free = !resolver.is_name(word) && !own[at - 1].starts_with('-');
        let [app] = <[App; 1]>::try_from(applications::named(&context.inventory, cluster, word)).ok()?;
        (is_introduced || is_free).then_some((at, app))
    })?;
    let start = at - usize::from(at > 1 && is_introduction(&words[at - 1]));
    let (before, after) = (&words[..start], &words[at + 1..]);
    let with = |replacement: Words| [before, &replacement, after].concat();
    let outline = path::recognise(before, context);
    let takes_text =
        outline.as_ref().is_none_or(|outline| outline.is(Mark::TakesText)) || has(VERBS_WITH_KEY, &before[0]);
    // In `data set shop some text`, the word may be a key.
    let is_verb_alone = matches!(before, [verb] if tree::is_verb(verb) && !has(VERBS_WITH_KEY, verb));
    if takes_text && start == at && !is_verb_alone {
        return None;
    }
    // Elsewhere, the word `app` would become a host or a name.
    let is_about_app = |reading: &Reading| {
        let is_own = |line: &Words| {
            tree::root().find_subcommand(&line[0]).is_some_and(|verb| verb.find_subcommand("app").is_some())
                && line.get(1).is_some_and(|word| word == "app")
        };
        reading.lines.iter().all(|line| is_own(line) || line.iter().all(|word| word != "app"))
    };
    let as_noun = (start == 1).then(|| read(&with(vec!["app".into(), words[at].clone()]))).flatten();
    let namespace = vec!["--namespace".to_owned(), app.namespace.to_string()];
    let of_cluster = if named_cluster.is_some() { Vec::new() } else { split(&format!("-n {}", app.cluster)) };
    let slaves = applications::slaves_of(&context.inventory, &app)
        .into_iter()
        .map(|node| Entity::Node(node).to_string());
    let literal = |replacement: Words| read_literally(&with(replacement), context).ok();
    let only_reads = |reading: &Reading| reading.lines.iter().all(|line| tree::only_reads(line));
    as_noun
        .filter(is_about_app)
        .or_else(|| literal([of_cluster.clone(), namespace].concat()))
        .or_else(|| literal(slaves.collect()).filter(|it| only_reads(it) && it.notes.is_empty()))
        .or_else(|| {
            let mut reading = literal(of_cluster).filter(only_reads)?;
            reading.notes.push(format!("this shows all of {}, the cluster of {}", app.cluster, words[at]));
            Some(reading)
        })
}
