//! Finds the command that a line names, in whatever order and spelling its verb and nouns are typed.

use clap::Command;
use dkc_base::ids::SlaveId;

use super::tree::{self, is_any_verb, is_verb};
use super::{Context, Words, misspelling, split};
use crate::errors::CommandError;
use crate::words::spellings::{self, ADD_VERBS, READ_ONLY_VERBS, SUBCOMMANDS, TARGET_OPTIONS, has, rows};
use crate::words::syntax::flag::Flag;
use crate::words::syntax::{Clues, Implied, Mark, Outline, Syntax, is_parameter, slots};
use crate::words::target::{Entity, Kind};

/// A command, and the words of the line that do not belong to its name.
struct Path {
    /// The commands from the verb down.
    commands: Vec<&'static Command>,
    /// How many of them the line names. The others are defaults.
    named: usize,
    /// The noun among the command's words, which says what the following names are.
    kind: Option<Kind>,
    rest: Words,
}

/// Returns the line's command with its options and bare words.
pub(crate) fn find(words: &[String], context: &Context) -> Result<Outline, CommandError> {
    let mut path =
        find_verb(words, context).ok_or_else(|| match bare_positions(tree::root(), words).next() {
            Some(start) => misspelling::unknown_verb(words, start, context, |topic| {
                Some(recognise(topic, context)?.name())
            }),
            None => misspelling::no_command(words),
        })?;
    while path.descend(words, context)? {}
    Ok(path.into_outline(words, context))
}

/// Like [`find`], but does not search the help for advice about an unknown verb.
pub(crate) fn recognise(words: &[String], context: &Context) -> Option<Outline> {
    let mut path = find_verb(words, context)?;
    while path.descend(words, context).ok()? {}
    Some(path.into_outline(words, context))
}

/// Returns whether the first words of the line name one of dkc's verbs.
pub(crate) fn has_verb(words: &[String], context: &Context) -> bool {
    find_verb(words, context).is_some()
}

fn find_verb(words: &[String], context: &Context) -> Option<Path> {
    let mut rest = words.to_vec();
    let start = bare_positions(tree::root(), words).next()?;
    // Options before the verb are global, so they can follow the command's name.
    let options: Words = rest.drain(..start).collect();
    let (mut rest, kind) = with_dkc_verb_first(rest, context)?;
    let verb = tree::root().find_subcommand(rest.remove(0)).expect("a form begins with a verb");
    let end = rest.iter().position(|word| word == "--").unwrap_or(rest.len());
    rest.splice(end..end, options);
    Some(Path { commands: vec![verb], named: 1, kind, rest })
}

/// Returns the indexes of the bare words before the first option that the command does not know.
pub(crate) fn bare_positions<'w>(
    command: &'static Command,
    words: &'w [String],
) -> impl Iterator<Item = usize> + 'w {
    let mut at = 0;
    std::iter::from_fn(move || {
        loop {
            let word = words.get(at)?;
            at += 1;
            let Some(flag) = Flag::parse(word) else { return Some(at - 1) };
            at += usize::from(flag.takes_next_word(slots::option(command, flag.name)?));
        }
    })
}

/// Rewrites the first words so that the line begins with one of dkc's verbs. Also returns a consumed noun.
fn with_dkc_verb_first(mut words: Words, context: &Context) -> Option<(Words, Option<Kind>)> {
    let resolver = context.resolver();
    let noun_at = |words: &Words, at: usize| {
        words.get(at).filter(|word| !resolver.is_name(word)).and_then(|word| spellings::noun(word))
    };
    let is_object = |words: &Words| noun_at(words, 0).is_some_and(|noun| tree::manager(noun).is_some());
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
                words[0] = tree::marked(Mark::AnswersNoun).0.into()
            }
            _ => {
                let mark = if noun_at(&words, 0).is_some() { Mark::AnswersNoun } else { Mark::AnswersName };
                words.insert(0, tree::marked(mark).0.into())
            }
        }
    }
    let verb = words[0].to_lowercase();
    let line = |command: &str, skipped: usize| [split(command), words[skipped..].to_vec()].concat();
    let with_noun = |noun: &str| tree::form(&verb, Some(noun));
    if let Some(noun) = noun_at(&words, 1) {
        if let Some(command) = with_noun(noun) {
            return Some((line(command, 2), Kind::from_noun(noun).filter(|kind| *kind == Kind::Server)));
        }
        // `list backups`, `rotate certs`
        if let Some((object, command)) = tree::manager(noun).filter(|(object, _)| *object != verb) {
            match subcommand(command, &verb) {
                // In `where key`, the noun is the key.
                Some(own)
                    if words.len() == 2
                        && own.get_positionals().any(clap::Arg::is_required_set)
                        && tree::form(&verb, None).is_some_and(|form| form.starts_with(object)) => {}
                Some(own) => return Some((line(&format!("{object} {}", own.get_name()), 2), None)),
                None if has(READ_ONLY_VERBS, &verb) => return Some((line(object, 2), None)),
                None => {}
            }
        }
    }
    let is_about_parameters = with_noun("config").is_some() && words.iter().any(|word| is_parameter(word));
    if is_verb(&verb) && !is_about_parameters {
        return Some((line(&verb, 1), None));
    }
    if let Some(command) = implied_noun(&verb, &words[1..], context).and_then(with_noun) {
        return Some((line(command, 1), None));
    }
    let command = tree::form(&verb, None).or_else(|| Some(tree::manager(noun_at(&words, 0)?)?.0))?;
    Some((line(command, 1), None))
}

/// Collects the words that may choose among the candidates. The value of an ordinary option or of a parameter
/// is left out, so that `stop --timeout 5` is not about slave 5.
fn clues(candidates: &[&'static Command], words: &[String], context: &Context) -> Clues {
    let (mut clues, mut filters) = (Clues::default(), Vec::new());
    let mut words = words.iter().peekable();
    while let Some(word) = words.next().filter(|word| *word != "--") {
        let Some(flag) = Flag::parse(word) else {
            clues.bare.push(word.clone());
            clues.targets.push(word.clone());
            if is_parameter(word) && !word.contains('=') && !context.resolver().is_name(word) {
                words.next_if(|value| Flag::parse(value).is_none() && !context.resolver().is_cluster(value));
            }
            continue;
        };
        clues.options.push(flag.name.to_owned());
        let known = candidates.iter().find_map(|command| flag.find(command));
        let noun = rows(TARGET_OPTIONS, flag.name).next();
        let takes_next =
            known.map_or(noun.is_some() && flag.value.is_none(), |arg| flag.takes_next_word(arg));
        let value = flag.value.map(str::to_owned).or_else(|| words.next_if(|_| takes_next).cloned());
        match noun {
            Some("cluster") => clues.targets.extend(value),
            Some(noun @ ("server" | "slave")) => {
                clues.targets.extend([noun.to_owned()].into_iter().chain(value))
            }
            Some(_) if known.is_none() => clues.targets.extend(value),
            Some(_) => filters.extend(value),
            None => filters.extend(value.filter(|value| is_parameter(value))),
        }
    }
    // `show --group spare` is about hosts, but `add h8 --group spare` is not about the group.
    if clues.bare.iter().all(|word| context.resolver().is_cluster(word)) {
        clues.targets.extend(filters);
    }
    let (mentions, _) = context.resolver().mentions(&clues.targets, None);
    // A number that names both a server and a slave is reported as ambiguous later.
    clues.kind = mentions.iter().filter_map(|mention| mention.meanings.first().map(Entity::kind)).max();
    clues
}

/// Returns the noun that the targets imply for a verb such as `add` or `remove`.
fn implied_noun(verb: &str, words: &[String], context: &Context) -> Option<&'static str> {
    let has_phrase = |command: &&Command| {
        Syntax::of(command).forms.iter().any(|form| form.noun.is_some() && has(form.verbs, verb))
    };
    let candidates: Vec<&Command> = tree::commands().map(|(_, command)| command).filter(has_phrase).collect();
    let targets = (!candidates.is_empty()).then(|| clues(&candidates, words, context).targets)?;
    if targets.iter().any(|word| is_parameter(word) && !context.resolver().is_name(word)) {
        return Some("config");
    }
    let (mentions, _) = context.resolver().mentions(&targets, None);
    let entities: Vec<&Entity> = mentions.iter().filter_map(|mention| mention.meanings.first()).collect();
    let has_cluster = entities.iter().any(|entity| entity.kind() == Kind::Cluster);
    let Some(part) = entities.iter().find(|entity| entity.kind() != Kind::Cluster) else {
        let is_new = words.first().is_some_and(|word| !word.starts_with('-'));
        return match verb {
            "add" => is_new.then_some(if has_cluster { "server" } else { "host" }),
            _ if has(ADD_VERBS, verb) => is_new.then_some("cluster"),
            _ => has_cluster.then_some("cluster"),
        };
    };
    let nodes = part.nodes(&context.inventory);
    Some(match nodes.first() {
        _ if verb == "add" => "server",
        _ if has(ADD_VERBS, verb) => "cluster",
        Some(node) => Kind::of_node(node).noun(),
        None => "host",
    })
}

/// Finds a subcommand by any of its spellings.
pub(crate) fn subcommand(command: &'static Command, word: &str) -> Option<&'static Command> {
    let word = word.to_lowercase();
    let noun = spellings::noun(&word).unwrap_or(&word);
    let others = rows(SUBCOMMANDS, &word).chain(rows(SUBCOMMANDS, noun)).flat_map(|names| names.split(' '));
    let found =
        [word.as_str(), noun].into_iter().chain(others).find_map(|name| command.find_subcommand(name));
    let is_synonym = |next: &&Command| [&word, noun].iter().any(|name| has(Syntax::of(next).synonyms, name));
    found.or_else(|| command.get_subcommands().find(is_synonym))
}

/// Returns whether the line uses a subcommand's name as an ordinary name (see [`Syntax::told_by`]).
fn is_taken_for_name(verb: &Command, command: &Command, line: &[String], context: &Context) -> bool {
    let name = command.get_name();
    let may_be_new = context.is_script && Syntax::of(verb).marks.contains(&Mark::Registers);
    may_be_name(command, line) && (may_be_new || context.resolver().is_name(name) || context.is_config(name))
}

/// Returns whether the line would mean something else if the subcommand's name were registered.
pub(crate) fn may_be_name(command: &Command, line: &[String]) -> bool {
    let options = Syntax::of(command).told_by;
    let is_own_option = |word: &String| Flag::parse(word).is_some_and(|flag| has(options, flag.name));
    !options.is_empty() && !line.iter().any(is_own_option) && !super::is_full_form(line)
}

/// Returns whether the word after the verb is a cluster, although a subcommand has the same name (see
/// [`Mark::YieldsToCluster`]).
pub(crate) fn cluster_hides_subcommand(line: &[String], context: &Context) -> bool {
    let mut bare = bare_positions(tree::root(), line).map(|at| &line[at]);
    let verb = bare.next().and_then(|word| tree::root().find_subcommand(word));
    let next = verb.zip(bare.next()).and_then(|(verb, word)| verb.find_subcommand(word));
    next.is_some_and(|next| yields_to_cluster(next, line, context))
}

fn yields_to_cluster(command: &Command, line: &[String], context: &Context) -> bool {
    let name = command.get_name();
    let has_mark = |mark| Syntax::of(command).marks.contains(&mark);
    (has_mark(Mark::YieldsToCluster) && context.resolver().is_cluster(name)
        || has_mark(Mark::YieldsToName) && (context.resolver().is_name(name) || context.is_config(name)))
        // As the first word, the name is a verb.
        && bare_positions(tree::root(), line).next().is_some_and(|at| !line[at].eq_ignore_ascii_case(name))
        && !line.iter().any(|word| Flag::parse(word).is_some_and(|flag| flag.name == "n"))
}

impl Path {
    fn into_outline(self, words: &[String], context: &Context) -> Outline {
        let Path { commands, named, kind, rest } = self;
        let is_plural =
            words.iter().any(|item| item.ends_with('s') && Kind::from_noun(item) == Some(Kind::Server));
        let begins_with_name = !is_any_verb(&words[0]) && context.resolver().is_name(&words[0]);
        Outline {
            named,
            kind,
            is_plural,
            begins_with_name,
            ..Outline::from_arguments(commands, rest, context)
        }
    }

    /// Adds the next subcommand, and returns false if there is none.
    fn descend(&mut self, line: &[String], context: &Context) -> Result<bool, CommandError> {
        let command = *self.commands.last().expect("a verb");
        if !command.has_subcommands() {
            return Ok(false);
        }
        let resolver = context.resolver();
        let is_meant = |next: &Command| {
            !is_taken_for_name(command, next, line, context) && !yields_to_cluster(next, line, context)
        };
        // A cluster may precede the subcommand, as in `backup c0 list`.
        let mut positions = bare_positions(command, &self.rest);
        let first = positions.find(|at| {
            command.find_subcommand(&self.rest[*at]).is_some_and(is_meant)
                || !context.resolver().is_cluster(&self.rest[*at])
        });
        drop(positions);
        let is_free = |word: &str| command.find_subcommand(word).is_some() || !resolver.is_name(word);
        if let Some(at) = first.filter(|at| is_free(&self.rest[*at]))
            && let Some(next) = subcommand(command, &self.rest[at])
            && is_meant(next)
        {
            self.kind = Kind::from_noun(&self.rest.remove(at)).or(self.kind);
            self.commands.push(next);
            self.named = self.commands.len();
            return Ok(true);
        }
        let unknown = first
            .map(|at| &self.rest[at])
            .filter(|word| resolver.meanings(word).is_empty() && !resolver.is_name(word));
        let name = self.implied_subcommand(command, unknown.is_some(), context);
        let takes_words = command.get_positionals().next().is_some() && !command.is_subcommand_required_set();
        let has_place = name.is_some() || !Syntax::of(command).main.is_empty();
        if let Some(word) = unknown.filter(|_| !takes_words)
            && let Some(error) =
                misspelling::unknown_subcommand(&self.commands, word, has_place, line, context)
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
        let candidates: Vec<&Command> = [command].into_iter().chain(command.get_subcommands()).collect();
        let clues = Clues { has_unknown, ..clues(&candidates, &self.rest, context) };
        let syntax = Syntax::of(command);
        match syntax.implies.map_or(Implied::ByTargets, |choose| choose(&clues, context)) {
            Implied::Subcommand(name) => return Some(name),
            Implied::NoSubcommand => return None,
            Implied::ByTargets => {}
        }
        let is_joined = |word: &String| {
            word.parse::<SlaveId>().is_ok_and(|id| id >= dkc_cluster::meta::ENROLLED_ID_FIRST)
        };
        let nouns = match clues.kind {
            _ if clues.has_option("id slave") || clues.targets.iter().any(is_joined) => "slave",
            None if clues.targets.iter().any(|word| context.is_config(word) || is_parameter(word)) => {
                "config"
            }
            Some(Kind::Cluster) => "cluster",
            Some(Kind::Server) => "instance cluster",
            Some(Kind::Slave) => "slave",
            Some(Kind::Host | Kind::Group) => "host cluster",
            None if clues.has_option("n name cluster") => "cluster",
            None => "",
        };
        nouns.split(' ').chain(syntax.default).find(|name| command.find_subcommand(name).is_some())
    }
}
