//! Translates plain English and the wordings of other tools into lines of dkc, which the other stages read.
//!
//! *Invariant:* in a script or a transaction, a valid Redis command keeps its meaning.
//!
//! *Invariant:* a question runs only a command that changes nothing.

use clap::Command;

use super::redis::Call;
use super::{
    Context, Reading, Words, application, is_final, is_full_form, join_words, path, read_literally, split,
    tree,
};
use crate::errors::{CommandError, codes};
use crate::line::cli::with_line_parser;
use crate::words::spellings::{
    self, ARTICLES, FILLERS, OTHER_TOOLS, QUESTION_WORDS, READ_ONLY_VERBS, has, is_one_of,
};
use crate::words::syntax::flag::is_option;
use crate::words::syntax::idiom::{Idiom, Match};
use crate::words::syntax::{Mark, Owner, Syntax, Topic};
use crate::words::target::Kind;

/// A longer line is neither an idiom nor a question.
const WORDS_MAX: usize = 32;

/// Reads a line as an idiom, or else literally. A line that is refused may still be a question.
pub(crate) fn read(words: &[String], context: &Context) -> Result<Reading, CommandError> {
    if words.is_empty() || words.len() > WORDS_MAX || context.is_in_transaction {
        return read_literally(words, context);
    }
    let read = |words: &[String]| {
        let words = &without_articles(words, context);
        read_idiom(words, context).unwrap_or_else(|| {
            read_literally(words, context).or_else(|error| {
                question(words, context).and_then(|line| read_literally(&line, context).ok()).ok_or(error)
            })
        })
    };
    let with_application = |words: &[String], error| {
        let reading = application::read(words, context, |line| read(line).ok());
        reading.ok_or_else(|| {
            let about_name = application::unknown(words, context);
            let about_name = about_name.or_else(|| application::ambiguous(words, context));
            about_name.or_else(|| application::other_mistake(words, context, &error)).unwrap_or(error)
        })
    };
    read(words)
        .or_else(|error| respelt(words, context).and_then(|line| read(&line).ok()).ok_or(error))
        .or_else(|error| match application::with_verb_first(words).filter(|_| !context.is_script) {
            Some(line) => match read(&line).or_else(|error| with_application(&line, error)) {
                // `app del shop` must not become Redis's `del app shop`.
                Ok(reading) if reading.lines.iter().any(|line| is_about_keys(line)) => Err(error),
                result => result,
            },
            None => with_application(words, error),
        })
}

fn is_about_keys(line: &[String]) -> bool {
    line[0] == super::redis::verb_and_sender().0.get_name()
}

/// Returns whether the line is an idiom or a question, even if its arguments are wrong.
pub(crate) fn recognises(words: &[String], context: &Context) -> bool {
    (1..=WORDS_MAX).contains(&words.len()) && {
        let words = &without_articles(words, context);
        best_idiom(words, context).is_some() || question(words, context).is_some()
    }
}

/// Removes the articles before nouns, unless the words may be keys, values or a program's arguments.
fn without_articles(words: &[String], context: &Context) -> Words {
    let is_article = |word: &String| has(ARTICLES, word) && !context.resolver().is_name(word);
    let first = 1 + words.iter().skip(1).take_while(|word| is_article(word)).count();
    let is_noun = |at: usize| words.get(at).is_some_and(|word| spellings::noun(word).is_some());
    // Later in a line, `a` and `new` may be new names.
    let is_left_out = |at: usize| {
        (1..first).contains(&at) && is_noun(first)
            || at > 0
                && words[at] == "the"
                && is_article(&words[at])
                && !is_option(&words[at - 1])
                && is_noun(at + 1)
    };
    let shorter: Words =
        (0..words.len()).filter(|at| !is_left_out(*at)).map(|at| words[at].clone()).collect();
    let is_literal = shorter.len() == words.len()
        || is_full_form(words)
        || Call::parse(words).is_some()
        || path::recognise(words, context).is_some_and(|it| it.is(Mark::TakesText) || it.has_program());
    if is_literal { words.to_vec() } else { shorter }
}

/// Returns the idiom with the most fixed words that matches the line, and the name of its command.
fn best_idiom(words: &[String], context: &Context) -> Option<(&'static str, &'static Idiom, Match)> {
    let of_command = |(name, command): (&'static str, &'static Command)| {
        let idioms = Syntax::of(command).idioms.iter().filter(|it| !(it.is_for_prompt && context.is_script));
        idioms.filter_map(move |idiom| Some((name, idiom, idiom.find(words, context)?)))
    };
    // A command on keys would take a target for a key.
    let (keys, _) = super::redis::verb_and_sender();
    let fits = |(name, idiom, found): &(&str, &Idiom, Match)| {
        !name.starts_with(keys.get_name())
            || idiom.refusal.is_some()
            || found.rest.first().is_none_or(|word| is_option(word))
    };
    tree::commands()
        .flat_map(of_command)
        .filter(fits)
        .min_by_key(|(.., found)| std::cmp::Reverse(found.fixed))
}

fn read_idiom(words: &[String], context: &Context) -> Option<Result<Reading, CommandError>> {
    let (name, idiom, found) = best_idiom(words, context)?;
    if with_line_parser(|parser| is_final(parser, words)) {
        return None;
    }
    let line = [split(name), found.fill(idiom.template), found.rest.clone()].concat();
    let call =
        Call::parse(words).filter(|call| call.is_valid() && call.owner(false, context) == Owner::Redis);
    if let Some(call) = call.as_ref().filter(|_| !idiom.is_for_prompt) {
        let is_noted = !context.is_script && idiom.refusal.is_none() && call.takes_key();
        let note =
            format!("this is Redis's {}; you may mean {}", call.words[0].to_uppercase(), join_words(&line));
        let notes = Vec::from_iter(is_noted.then_some(note));
        return Some(read_literally(words, context).map(|reading| Reading { notes, ..reading }));
    }
    let result = match idiom.refusal {
        Some(message) => {
            let advice: Words = idiom.template.lines().map(|line| join_words(&found.fill(line))).collect();
            Err(CommandError::new(&codes::UNKNOWN_COMMAND, message).next(advice.join("\n")))
        }
        // The line may parse as it stands, and still need the command's own forms.
        None => match path::recognise(&line, context).filter(|outline| !outline.is(Mark::TakesText)) {
            Some(outline) => super::full_form_lines(outline, &line, context),
            None => read_literally(&line, context),
        }
        .or_else(|error| {
            let names_app = has(idiom.template, "APP");
            if !names_app {
                return Err(error);
            }
            application::read(&line, context, |_| None)
                .ok_or_else(|| application::ambiguous(&line, context).unwrap_or(error))
        }),
    };
    let Some(call) = call else { return Some(result) };
    Some(result.map_err(|error| call.with_advice(error)).map(|mut reading| {
        reading.notes.extend(call.note());
        reading
    }))
}

/// Returns the line that answers a question such as `is c0 healthy`. Its topic must cover every word.
fn question(words: &[String], context: &Context) -> Option<Words> {
    let resolver = context.resolver();
    let is_neutral =
        |word: &str| [QUESTION_WORDS, READ_ONLY_VERBS, FILLERS].iter().any(|known| has(known, word));
    let (bare, options) =
        words.split_at(words.iter().position(|word| is_option(word)).unwrap_or(words.len()));
    let bare: Vec<&str> = bare.iter().map(|word| word.trim_end_matches('?')).collect();
    // A verb keeps its own error. In a script, an unknown word after it is probably a wrong name.
    let verb = bare.iter().find(|word| !context.is_subject(word)).filter(|word| tree::is_any_verb(word));
    if verb.is_some_and(|verb| !is_neutral(verb) || context.is_script && tree::is_verb(verb)) {
        return None;
    }
    let is_target = |at: usize| bare.get(at).is_some_and(|word| !resolver.meanings(word).is_empty());
    let (mut targets, mut nouns, mut wanted) = (Words::new(), Vec::new(), Vec::new());
    for (at, word) in bare.iter().copied().enumerate() {
        let is_noun = Kind::from_noun(word).is_some();
        if is_target(at) || is_noun && is_target(at + 1) {
            targets.push(word.to_owned());
        } else if is_noun {
            nouns.push(word);
        } else if !is_neutral(word) {
            wanted.push(word);
        }
    }
    if wanted.is_empty() {
        // `how many servers`, or else `what is the status`
        wanted = if nouns.is_empty() {
            bare.iter().copied().filter(|word| is_neutral(word)).collect()
        } else {
            nouns
        };
        if verb.is_some() && !(targets.is_empty() && options.is_empty()) {
            return None;
        }
    }
    let is_in = |known: &str, word: &str| {
        [word, word.strip_suffix('s').unwrap_or(word)].iter().any(|form| is_one_of(known.split(' '), form))
    };
    let covers = |topic: &&Topic| {
        wanted.iter().any(|word| is_in(topic.subjects, word))
            && wanted
                .iter()
                .all(|word| is_in(topic.subjects, word) || is_in(topic.details, word) || is_neutral(word))
    };
    let (name, topic) = tree::commands()
        .find_map(|(name, command)| Some((name, Syntax::of(command).topics.iter().find(covers)?)))?;
    Some([split(name), split(topic.arguments), targets, options.to_vec()].concat())
}

/// Returns the line without another tool's name, and with `cluster-info` or `cluster/c0` as two words.
fn respelt(words: &[String], context: &Context) -> Option<Words> {
    if context.is_script || Call::parse(words).is_some_and(|call| call.words[0] != Kind::Cluster.noun()) {
        return None;
    }
    let resolver = context.resolver();
    let mut rest = words;
    // Another tool may delete something else: `etcdctl del a b` keeps the key `b`.
    if let [tool, verb, ..] = rest
        && has(OTHER_TOOLS, tool)
        && !has(spellings::REMOVE_VERBS, verb)
        && !resolver.is_name(tool)
    {
        rest = &rest[1..];
    }
    // TiUP begins every command with this noun.
    if let [noun, later @ ..] = rest
        && noun == Kind::Cluster.noun()
        && !resolver.is_name(noun)
        && later.first().is_some_and(|word| word.contains('-') || best_idiom(later, context).is_some())
    {
        rest = later;
    }
    if rest.len() == words.len() && path::recognise(words, context).is_some_and(|it| it.is(Mark::TakesText)) {
        return None;
    }
    let parts = |(at, word): (usize, &String)| match word.split_once('/') {
        Some((noun, name)) if Kind::from_noun(noun).is_some() && resolver.is_name(name) => {
            vec![noun.to_owned(), name.to_owned()]
        }
        None if at == 0
            && word.starts_with(char::is_lowercase)
            && !tree::is_any_verb(word)
            && !resolver.is_name(word) =>
        {
            word.split('-').map(str::to_owned).collect()
        }
        _ => vec![word.clone()],
    };
    let line: Words = rest.iter().enumerate().flat_map(parts).collect();
    // The second half of `set-context` is no key or name.
    let is_known = |word: &String| spellings::noun(word).is_some() || tree::is_any_verb(word);
    let is_sound = line[0] == rest[0]
        || Call::parse(&line).is_none_or(|call| call.owner(false, context) == Owner::Dkc)
            && (line.get(1).is_some_and(is_known) || recognises(&line, context));
    (line != words && is_sound).then_some(line)
}
