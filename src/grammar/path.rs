//! Finds the command that a line names, in whatever order and spelling its verb and nouns are typed.

use clap::{Command, ValueEnum as _};
use dkc_base::ids::SlaveId;
use dkc_cluster::config::Parameter;

use super::tree::{self, is_any_verb, is_verb};
use super::{Context, Words, misspelling, split};
use crate::commands::ring;
use crate::error::CommandError;
use crate::spellings::{
    self, DEFAULTS, OBJECTS, READ_ONLY_VERBS, SUBCOMMANDS, VERBS, VERBS_WITH_NOUN, has, rows,
};
use crate::target::{Entity, Kind};

/// A command, and the words of the line that do not belong to its name.
pub struct Path {
    /// The commands from the verb down.
    pub commands: Vec<&'static Command>,
    /// How many of them the line names. The others are defaults.
    pub named: usize,
    /// The noun among the command's words, which says what the following names are.
    pub kind: Option<Kind>,
    pub rest: Words,
}

pub fn find(words: &[String], context: &Context) -> Result<Path, CommandError> {
    let mut path =
        find_verb(words, context).ok_or_else(|| match bare_positions(tree::root(), words).next() {
            Some(start) => misspelling::unknown_verb(words, start, context),
            None => misspelling::no_command(words),
        })?;
    while path.descend(words, context)? {}
    Ok(path)
}

/// Like [`find`], but does not search the help for advice about an unknown verb.
pub fn recognise(words: &[String], context: &Context) -> Option<Path> {
    let mut path = find_verb(words, context)?;
    while path.descend(words, context).ok()? {}
    Some(path)
}

fn find_verb(words: &[String], context: &Context) -> Option<Path> {
    let mut rest = words.to_vec();
    let start = bare_positions(tree::root(), words).next()?;
    // Options before the verb are global, so they can follow the command's name.
    let options: Words = rest.drain(..start).collect();
    let (mut rest, kind) = with_dkc_verb_first(rest, context)?;
    let verb = tree::root().find_subcommand(rest.remove(0)).expect("the spellings name verbs");
    let end = rest.iter().position(|word| word == "--").unwrap_or(rest.len());
    rest.splice(end..end, options);
    Some(Path { commands: vec![verb], named: 1, kind, rest })
}

/// Returns the indexes of the bare words before the first option that the command does not know.
pub fn bare_positions<'w>(
    command: &'static Command,
    words: &'w [String],
) -> impl Iterator<Item = usize> + 'w {
    let mut at = 0;
    std::iter::from_fn(move || {
        loop {
            let word = words.get(at)?;
            at += 1;
            let (name, has_value) = match word.strip_prefix("--") {
                Some(long) => long.split_once('=').map_or((long, false), |(name, _)| (name, true)),
                None if word.starts_with('-') => (word.get(1..2)?, word.len() > 2),
                None => return Some(at - 1),
            };
            at += usize::from(tree::takes_value(tree::option(command, name)?) && !has_value);
        }
    })
}

/// Rewrites the first words so that the line begins with one of dkc's verbs. Also returns a consumed noun.
fn with_dkc_verb_first(mut words: Words, context: &Context) -> Option<(Words, Option<Kind>)> {
    let resolver = context.resolver();
    let noun_at = |words: &Words, at: usize| {
        words.get(at).filter(|word| !resolver.is_name(word)).and_then(|word| spellings::noun(word))
    };
    let is_object =
        |words: &Words| noun_at(words, 0).is_some_and(|noun| rows(OBJECTS, noun).next().is_some());
    if !is_any_verb(&words[0].to_lowercase()) && !is_object(&words) {
        // `cluster stop c0`, `c0 status`, `server 1 stop`, `cluster nodes`
        let is_subject =
            |at: usize| noun_at(&words, at).is_some() || !resolver.meanings(&words[at]).is_empty();
        let subjects = (0..words.len()).take_while(|at| is_subject(*at) && !is_any_verb(&words[*at])).count();
        match words.get(subjects).map(|word| word.to_lowercase()) {
            _ if subjects == 0 => {}
            Some(verb) if is_any_verb(&verb) => words[..=subjects].rotate_right(1),
            Some(word) if !word.starts_with('-') => return None,
            _ if noun_at(&words, 0) == Some("cluster") && noun_at(&words, 1).is_some() => {
                words[0] = "show".into()
            }
            _ => words.insert(0, if noun_at(&words, 0).is_some() { "show" } else { "status" }.into()),
        }
    }
    let verb = words[0].to_lowercase();
    let line = |command: &str, skipped: usize| [split(command), words[skipped..].to_vec()].concat();
    let with_noun = |noun: &str| {
        VERBS_WITH_NOUN.iter().find(|(verbs, own, _)| *own == noun && has(verbs, &verb)).map(|row| row.2)
    };
    if let Some(noun) = noun_at(&words, 1) {
        if let Some(command) = with_noun(noun) {
            return Some((line(command, 2), Kind::from_noun(noun).filter(|kind| *kind == Kind::Server)));
        }
        // `list backups`, `rotate certs`
        let object = rows(OBJECTS, noun).next().filter(|object| *object != verb && verb != "help");
        if let Some(object) = object {
            let command =
                split(object).iter().try_fold(tree::root(), |item, name| item.find_subcommand(name))?;
            match subcommand(command, &verb) {
                Some(own) => return Some((line(&format!("{object} {}", own.get_name()), 2), None)),
                None if has(READ_ONLY_VERBS, &verb) => return Some((line(object, 2), None)),
                None => {}
            }
        }
    }
    if is_verb(&verb) && (verb != "set" || !words.iter().any(|word| is_parameter(word))) {
        return Some((line(&verb, 1), None));
    }
    if let Some(command) = implied_noun(&verb, &words[1..], context).and_then(with_noun) {
        return Some((line(command, 1), None));
    }
    // CHMPX's control commands need no `ring` before them.
    if ring::Word::from_str(&verb, true).is_ok_and(|word| word != ring::Word::Split) {
        return Some((line(&format!("ring {verb}"), 1), None));
    }
    let command = rows(VERBS, &verb).next().or_else(|| rows(OBJECTS, noun_at(&words, 0)?).next())?;
    Some((line(command, 1), None))
}

/// Returns the noun that the targets imply for a verb such as `add` or `remove`.
fn implied_noun(verb: &str, words: &[String], context: &Context) -> Option<&'static str> {
    if words.iter().any(|word| is_parameter(word)) {
        return Some("config");
    }
    let (mentions, _) = context.resolver().mentions(words, None);
    let entities: Vec<&Entity> = mentions.iter().filter_map(|mention| mention.meanings.first()).collect();
    let has_cluster = entities.iter().any(|entity| entity.kind() == Kind::Cluster);
    let Some(part) = entities.iter().find(|entity| entity.kind() != Kind::Cluster) else {
        let is_new = words.first().is_some_and(|word| !word.starts_with('-'));
        return match verb {
            "add" => is_new.then_some(if has_cluster { "server" } else { "host" }),
            _ if has("create new", verb) => is_new.then_some("cluster"),
            _ => (has_cluster && verb != "set").then_some("cluster"),
        };
    };
    let nodes = part.nodes(&context.inventory);
    Some(match nodes.first() {
        _ if has("create new", verb) => "cluster",
        _ if verb == "add" => "server",
        Some(node) => Kind::of_node(node).noun(),
        None => "host",
    })
}

/// Finds a subcommand by any of its spellings.
pub fn subcommand(command: &'static Command, word: &str) -> Option<&'static Command> {
    let word = word.to_lowercase();
    let noun = spellings::noun(&word).unwrap_or(&word);
    let others = rows(SUBCOMMANDS, &word).chain(rows(SUBCOMMANDS, noun)).flat_map(|names| names.split(' '));
    [word.as_str(), noun].into_iter().chain(others).find_map(|name| command.find_subcommand(name))
}

impl Path {
    /// Adds the next subcommand, and returns false if there is none.
    fn descend(&mut self, line: &[String], context: &Context) -> Result<bool, CommandError> {
        let command = *self.commands.last().expect("a verb");
        if !command.has_subcommands() {
            return Ok(false);
        }
        let resolver = context.resolver();
        // A cluster may precede the subcommand, as in `backup c0 list`.
        let is_cluster = |word: &str| matches!(resolver.meanings(word)[..], [Entity::Cluster(_)]);
        let mut positions = bare_positions(command, &self.rest);
        let first = positions
            .find(|at| command.find_subcommand(&self.rest[*at]).is_some() || !is_cluster(&self.rest[*at]));
        drop(positions);
        let is_free = |word: &str| command.find_subcommand(word).is_some() || !resolver.is_name(word);
        if let Some(at) = first.filter(|at| is_free(&self.rest[*at]))
            && let Some(next) = subcommand(command, &self.rest[at])
        {
            self.kind = Kind::from_noun(&self.rest.remove(at)).or(self.kind);
            self.commands.push(next);
            self.named = self.commands.len();
            return Ok(true);
        }
        let unknown = first.map(|at| &self.rest[at]).filter(|word| resolver.meanings(word).is_empty());
        let name = self.implied_subcommand(command, unknown.is_some(), context);
        let is_required = command.is_subcommand_required_set();
        if let Some(word) = unknown.filter(|_| is_required || command.get_positionals().next().is_none())
            && let Some(error) =
                misspelling::unknown_subcommand(&self.commands, word, name.is_some(), line, context)
        {
            return Err(error);
        }
        let Some(next) = name.and_then(|name| command.find_subcommand(name)) else { return Ok(false) };
        self.commands.push(next);
        Ok(true)
    }

    /// Returns the subcommand that the targets and options imply, or the default.
    fn implied_subcommand(
        &self,
        command: &'static Command,
        has_unknown: bool,
        context: &Context,
    ) -> Option<&'static str> {
        let name = command.get_name();
        let (mentions, _) = context.resolver().mentions(&self.rest, None);
        let named = mentions.iter().filter(|mention| !mention.meanings.is_empty());
        // A number that names both a server and a slave is reported as ambiguous later.
        let kind = named.filter_map(|mention| mention.meanings.first().map(Entity::kind)).max();
        let has_word =
            |words: &str| self.rest.iter().any(|word| has(words, word.split('=').next().unwrap_or("")));
        let is_config = |word: &String| context.is_config(word);
        let is_joined = |word: &String| {
            word.parse::<SlaveId>().is_ok_and(|id| id >= dkc_cluster::meta::ENROLLED_ID_FIRST)
        };
        let candidates = match (name, kind) {
            ("backup", _) if has_word("--every") => "schedule",
            ("backup", _)
                if kind.is_some()
                    || has_word("-n --to")
                    || self.rest.iter().any(|item| item.contains('/')) =>
            {
                "create"
            }
            ("backup", _) if has_unknown => return None,
            ("apply", _) if self.rest.iter().any(|word| std::path::Path::new(word).is_file()) => return None,
            ("apply", None)
                if !self.rest.iter().any(is_config)
                    && bare_positions(command, &self.rest).next().is_some() =>
            {
                return None;
            }
            ("apply", _) if has_word("-f --file --filename") => return None,
            ("apply", _) => "config",
            ("use", None) if has_unknown && !context.inventory.clusters.is_empty() => {
                if self.rest.iter().any(|word| is_namespace(word, context)) { "namespace" } else { "cluster" }
            }
            ("launch", _) => "cluster",
            ("register", _) if has_word("--listen --protocol") => "pair",
            ("register", _) if kind == Some(Kind::Cluster) || !has_unknown => return None,
            ("register", _) => "host",
            _ if has_word("--id --slave") || self.rest.iter().any(is_joined) => "slave",
            (_, None) if self.rest.iter().any(is_config) => "config",
            ("modify" | "show", None) if self.rest.iter().any(|item| is_parameter(item)) => "config",
            (_, Some(Kind::Cluster)) => "cluster",
            (_, Some(Kind::Server)) if has("modify unregister", name) => "cluster",
            (_, Some(Kind::Server)) => "instance cluster",
            (_, Some(Kind::Slave)) => "slave",
            (_, Some(Kind::Host | Kind::Group)) => "host cluster",
            (_, None) if has_word("-n --name --cluster") => "cluster",
            (_, None) => "",
        };
        let mut candidates = candidates.split(' ').chain(rows(DEFAULTS, name));
        candidates.find(|candidate| command.find_subcommand(candidate).is_some())
    }
}

/// Returns whether the word is a parameter's name, with or without `=VALUE`.
pub fn is_parameter(word: &str) -> bool {
    word.split('=').next().is_some_and(|name| Parameter::named(name).is_some())
}

/// Returns whether the word is the namespace of a registered pair.
fn is_namespace(word: &str, context: &Context) -> bool {
    let mut pairs = context.inventory.slaves.values().flat_map(|slave| &slave.pairs);
    word == "default" || pairs.any(|pair| pair.namespace.as_str() == word)
}
