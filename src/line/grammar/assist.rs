//! Completes, hints and classifies a line that is still being typed, with the stages that read a whole line.

use clap::Arg;

use super::redis::{self, Call};
use super::{Context, Words, fill, guess, path, tree};
use crate::commands::data;
use crate::commands::help::TOPICS;
use crate::words::complete::{self, Sources, Suggestion};
use crate::words::syntax::flag::is_option;
use crate::words::syntax::slots::{self, takes_hosts};
use crate::words::syntax::{Mark, Outline, Owner, Positional, Shape};
use crate::words::target::{Entity, Kind};

/// Returns the candidates for `last`, the word being typed. `words` are the words before it.
pub(crate) fn complete(
    words: &[String],
    last: &str,
    context: &Context,
    sources: &Sources,
) -> Vec<Suggestion> {
    let engine = |words: &[String]| complete::line(sources.attach_to(crate::line::cli::line()), words, last);
    let mut found = if let Some(call) = redis_call(words, context) {
        complete_redis(&call.words, last, sources)
    } else if let Some(outline) = path::recognise(words, context) {
        complete_arguments(outline, last, context, sources)
    } else {
        // A noun may come first, as in `cluster stop`.
        let is_start = words.iter().all(|word| Kind::from_noun(word).is_some());
        engine(if is_start { &[] } else { words })
    };
    if found.is_empty() && (words.is_empty() || words == [redis::verb_and_sender().0.get_name()]) {
        let synonyms = tree::forms().filter(|(form, _)| words.is_empty() && form.noun.is_none());
        let synonyms = synonyms.flat_map(|(form, meaning)| {
            form.verbs.split(' ').map(move |word| Suggestion::new(word, meaning))
        });
        found.extend(synonyms.chain(complete_redis(&[], last, sources)));
    }
    let mut seen = std::collections::BTreeSet::new();
    found.retain(|item| item.word.starts_with(last) && seen.insert(item.word.clone()));
    found
}

/// Returns the line as a Redis command, if it is one or becomes one with a key and a value.
fn redis_call(words: &[String], context: &Context) -> Option<Call> {
    let call = Call::parse(words)?;
    let missing = if call.words.len() == 1 && call.takes_key() { 2 } else { usize::from(call.takes_key()) };
    let is_redis = |count: usize| {
        let longer = [words, &vec!["…".to_owned(); count]].concat();
        Call::parse(&longer).is_some_and(|call| call.owner(false, context) == Owner::Redis)
    };
    let is_own_operation = path::recognise(words, context)
        .is_some_and(|outline| outline.named > 1 && !outline.is(Mark::TakesRedisCommand));
    (is_redis(0) || !is_own_operation && (1..=missing).any(is_redis)).then_some(call)
}

fn complete_redis(words: &[String], last: &str, sources: &Sources) -> Vec<Suggestion> {
    let cased = |word: &str| {
        if last.starts_with(char::is_uppercase) { word.to_uppercase() } else { word.to_lowercase() }
    };
    let Some(command) = words.first().and_then(|name| dkc_resp::find(name)) else {
        let names = dkc_resp::COMMANDS.iter().map(|row| row.name);
        return names
            .map(|name| Suggestion::new(cased(name), data::syntax(&[name.into()]).unwrap_or("")))
            .collect();
    };
    if words.len() == 1 && !command.subcommands.is_empty() {
        let names = command.subcommands.iter().filter_map(|item| item.command.name.split_once('|'));
        return names.map(|(_, name)| Suggestion::new(cased(name), "")).collect();
    }
    let rest = data::remaining_syntax(words).unwrap_or_default();
    if rest.trim_start_matches('[').starts_with("key") {
        return sources.keys_with_prefix(last).into_iter().map(|key| Suggestion::new(key, "")).collect();
    }
    let keywords =
        rest.split(|c: char| !c.is_alphanumeric()).filter(|item| item.starts_with(char::is_uppercase));
    keywords.map(|word| Suggestion::new(cased(word), "")).collect()
}

fn complete_arguments(outline: Outline, last: &str, context: &Context, sources: &Sources) -> Vec<Suggestion> {
    let engine = |words: Words| complete::line(sources.attach_to(crate::line::cli::line()), &words, last);
    let after =
        |arg: &Arg| [outline.path(), vec![format!("--{}", arg.get_long().unwrap_or_default())]].concat();
    if let Some(arg) = outline.awaited {
        return engine(after(arg));
    }
    if outline.has_program() {
        return Vec::new();
    }
    if last.starts_with('-') {
        return engine(outline.path());
    }
    if outline.is(Mark::TakesCommands) {
        let topics =
            TOPICS.iter().filter(|_| outline.bare.is_empty()).filter_map(|item| item.0.split(' ').next());
        return topics.map(|topic| Suggestion::new(topic, "")).chain(engine(outline.bare.clone())).collect();
    }
    let mut found = Vec::new();
    let has_subcommands = outline.commands[outline.named - 1].has_subcommands();
    if has_subcommands && outline.bare.len() <= 1 {
        found = engine(outline.path()[..outline.named].to_vec());
        found.retain(|item| {
            !item.word.starts_with('-')
                && (outline.bare.is_empty()
                    || tree::has_actions(outline.commands[outline.named - 1])
                        && outline.is(Mark::AllClusters))
        });
    }
    found.extend(target_suggestions(&outline, last, context));
    if !last.is_empty() && !outline.is(Mark::TakesText) {
        found.extend(application_suggestions(&outline, last, context));
    }
    if let Some(filled) =
        fill_outline(&outline, context).filter(|_| !has_subcommands || !outline.bare.is_empty())
    {
        let slots = filled.slots();
        if matches!(slots.positional, Positional::Text(_))
            || slots.keyword.is_some() && outline.bare.is_empty()
        {
            let bare = if slots.keyword.is_some() { Vec::new() } else { filled.bare.clone() };
            found.extend(engine([filled.path(), bare].concat()));
        }
        // The many parameters would hide the hosts.
        let is_offered = |shape: &Shape| *shape != Shape::Setting || !last.is_empty();
        let main = fill::unfilled_main_options(&filled)
            .into_iter()
            .filter(|(arg, shape)| !takes_hosts(arg) && is_offered(shape));
        found.extend(main.flat_map(|(arg, _)| engine(after(arg))));
    }
    found.retain(|item| !item.word.starts_with('-'));
    if found.is_empty() && last.is_empty() { engine(outline.path()) } else { found }
}

/// Returns the applications whose names give the line a meaning that another word would not.
fn application_suggestions(outline: &Outline, last: &str, context: &Context) -> Vec<Suggestion> {
    let line = |word: &str| [&outline.path()[..outline.named], &outline.rest, &[word.to_owned()]].concat();
    let read = |word: &str| super::rewrite(&line(word), context).ok();
    let is_understood = |name: &str| {
        outline.slots().positional == Positional::Selectors
            || read(name).is_some_and(|reading| reading.lines.concat().iter().all(|word| word != name))
    };
    let all = complete::list_applications(&context.inventory).into_iter();
    let fitting = all.filter(|(name, _)| name.starts_with(last) && is_understood(name));
    fitting.map(|(name, help)| Suggestion::new(name, &help)).collect()
}

fn fill_outline(outline: &Outline, context: &Context) -> Option<Outline> {
    fill::fill(outline.clone().prepared(context).ok()?.remove(0), context).ok()
}

/// Returns the names that the line can take next. Each candidate is tried in the line, so completion accepts
/// what the parser accepts. Other forms of a name are offered only once their start is typed.
fn target_suggestions(outline: &Outline, last: &str, context: &Context) -> Vec<Suggestion> {
    let (inventory, resolver) = (&context.inventory, context.resolver());
    if matches!(outline.slots().positional, Positional::Text(_)) && !outline.is(Mark::ClusterBeforeText) {
        return Vec::new();
    }
    let line = [outline.path()[..outline.named].to_vec(), outline.rest.clone()].concat();
    let noun = outline
        .bare
        .last()
        .and_then(|word| Kind::from_noun(word))
        .or(outline.kind.filter(|_| outline.bare.is_empty()));
    let mut found = Vec::new();
    for kind in Kind::ALL {
        let mut verdicts = std::collections::BTreeMap::new();
        for entity in resolver.all_of_kind(kind) {
            // A cluster's servers are also in a group with its name.
            if matches!(&entity, Entity::Group(name) if !last.starts_with('@') && !resolver.meanings(name).contains(&entity))
            {
                continue;
            }
            let (mut forms, text) = name_forms(&entity, context);
            forms.retain(|form| form.starts_with(last) && !outline.bare.contains(form));
            let is_number = |form: &&String| noun == Some(kind) && form.parse::<u32>().is_ok();
            let Some(form) = forms.iter().find(is_number).or(forms.first()) else { continue };
            // Things with the same kinds of nodes get the same verdict, so a large inventory costs little.
            let mut profile: Vec<_> = entity
                .nodes(inventory)
                .iter()
                .map(|item| (item.cluster().clone(), item.is_server()))
                .collect();
            profile.dedup();
            let is_free = profile.is_empty()
                && !matches!(&entity, Entity::Host(host) if guess::has_had_server(inventory, host));
            let is_accepted = *verdicts
                .entry((profile, is_free))
                .or_insert_with(|| line_accepts_entity(&line, outline, &entity, is_free, context));
            if is_accepted && noun.is_none_or(|noun| noun == kind || !last.is_empty()) {
                found.push(Suggestion::new(form, &text));
            }
        }
    }
    found
}

/// Returns whether the thing has a place of its own in the line.
fn line_accepts_entity(
    line: &[String],
    before: &Outline,
    entity: &Entity,
    is_free: bool,
    context: &Context,
) -> bool {
    let line = [line, &[entity.to_string()]].concat();
    let Some(after) = path::recognise(&line, context).and_then(|outline| fill_outline(&outline, context))
    else {
        return false;
    };
    let slots = after.slots();
    let is_new = |arg: Option<&Arg>| arg.is_some_and(|arg| after.has_option(arg));
    let needs_free_host = slots.positional == Positional::Addresses || after.is(Mark::NewCluster);
    let earlier = fill_outline(before, context);
    let is_first =
        earlier.as_ref().is_none_or(|before| slots.cluster.is_none_or(|arg| !before.has_option(arg)));
    match entity.kind() {
        _ if after.is(Mark::NewHosts) => false,
        Kind::Cluster => {
            !after.is(Mark::NewCluster)
                && (slots.cluster.is_some() && is_first || slots.positional == Positional::Selectors)
        }
        _ if after.is(Mark::NewCluster) => is_free && !is_first,
        Kind::Host | Kind::Group if needs_free_host => is_free,
        Kind::Host | Kind::Group => {
            let main = fill::unfilled_main_options(before).iter().any(|(arg, _)| takes_hosts(arg));
            matches!(slots.positional, Positional::Hosts | Positional::Selectors)
                || main && is_free
                || !is_free
                    && [slots.server, slots.slave, slots.host].into_iter().any(is_new)
                    && after.options.len() > earlier.as_ref().map_or(0, |item| item.options.len())
                    && !(main && earlier.is_some_and(|item| item.has("no")))
        }
        Kind::Server => is_new(slots.server) || slots.positional == Positional::Selectors,
        Kind::Slave => is_new(slots.slave) || slots.positional == Positional::Selectors,
    }
}

/// Returns the forms of a name with the usual one first, and its description.
fn name_forms(entity: &Entity, context: &Context) -> (Words, String) {
    let inventory = &context.inventory;
    let listed = |names: Words| if names.is_empty() { "free".to_owned() } else { names.join(", ") };
    match entity {
        Entity::Cluster(name) => (
            vec![name.to_string()],
            format!("cluster of {}", crate::ui::numbers::count(inventory.servers_of(name).len(), "server")),
        ),
        Entity::Host(host) => {
            let alias = inventory.hosts.get(host).and_then(|item| item.ssh_alias.as_ref());
            let mut nodes: Words = inventory.nodes_on(host).iter().map(ToString::to_string).collect();
            if nodes.is_empty() && guess::has_had_server(inventory, host) {
                nodes.push("its server was removed".into());
            }
            (
                [host].into_iter().chain(alias).map(ToString::to_string).collect(),
                format!("host: {}", listed(nodes)),
            )
        }
        Entity::Group(name) => (
            vec![entity.to_string(), name.clone()],
            crate::ui::numbers::count(entity.hosts(inventory).len(), "host"),
        ),
        Entity::Node(node) => {
            let host = inventory.host_of(node).map(|host| host.to_string()).unwrap_or_default();
            let mut forms = vec![node.to_string(), entity.to_string()];
            forms.extend(match node {
                dkc_inventory::model::NodeName::Server(_, number) => {
                    [number.to_string(), format!("No.{number}")]
                }
                dkc_inventory::model::NodeName::Slave(_, id) => [id.to_string(), format!("slave{id}")],
            });
            forms.retain(|form| context.resolver().meanings(form).contains(entity));
            (forms, format!("{} on {host}", Kind::of_node(node).noun()))
        }
    }
}

/// Returns what may follow the words: the missing arguments, and then the options that are still unused.
pub(crate) fn hint(words: &[String], context: &Context) -> Option<String> {
    if let Some(call) = redis_call(words, context) {
        return data::remaining_syntax(&call.words).filter(|rest| !rest.is_empty());
    }
    let outline =
        path::recognise(words, context).filter(|item| item.unknown.is_empty() && !item.has_program())?;
    if let Some(arg) = outline.awaited {
        return Some(placeholder(arg));
    }
    let named = outline.commands[outline.named - 1];
    if named.has_subcommands() && outline.rest.is_empty() && !outline.is(Mark::NewCluster) {
        let names: Vec<&str> =
            named.get_subcommands().filter(|item| !item.is_hide_set()).map(|item| item.get_name()).collect();
        let takes_target =
            names.contains(&"cluster") && names.contains(&"slave") && !outline.is(Mark::Registers);
        let target = takes_target.then_some("|TARGET");
        return Some(names.join("|") + target.unwrap_or(""));
    }
    let filled = fill_outline(&outline, context)?;
    let slots = filled.slots();
    let open = |arg: &&Arg| !filled.has_option(arg) && !arg.is_positional();
    let bracketed = |text: String, is_required: bool| if is_required { text } else { format!("[{text}]") };
    let mut parts = Vec::new();
    if slots.positional != Positional::Selectors && !filled.is(Mark::TakesText) || filled.is(Mark::NewCluster)
    {
        for (slot, noun) in [(slots.cluster, "CLUSTER"), (slots.server, "SERVER"), (slots.slave, "SLAVE")] {
            parts.extend(slot.filter(open).map(|arg| bracketed(noun.into(), arg.is_required_set())));
        }
    }
    let main = fill::unfilled_main_options(&filled).into_iter().filter(|(_, shape)| *shape != Shape::Setting);
    let main: Vec<&Arg> = main.map(|(arg, _)| arg).collect();
    let is_target = |arg: &Arg| [slots.cluster, slots.server, slots.slave].contains(&Some(arg));
    parts.extend(
        main.iter()
            .filter(|arg| !is_target(arg))
            .map(|arg| bracketed(placeholder(arg), arg.is_required_set())),
    );
    let typed = if slots.keyword.is_some() { outline.bare.len() } else { filled.bare.len() };
    for (at, arg) in filled.command().get_positionals().enumerate() {
        let dots = if slots::is_repeatable(arg) { "..." } else { "" };
        let text = format!("{}{}{dots}", if arg.is_last_set() { "-- " } else { "" }, placeholder(arg));
        if at >= typed || slots::is_repeatable(arg) {
            parts.push(bracketed(text, arg.is_required_set() && (at >= typed || arg.is_last_set())));
        }
    }
    let options = filled.command().get_arguments().filter(open).filter(|arg| {
        !arg.is_global_set()
            && !arg.is_hide_set()
            && arg.get_id() != "help"
            && !is_target(arg)
            && !main.contains(arg)
    });
    let (required, optional): (Vec<&Arg>, Vec<&Arg>) = options.partition(|arg| arg.is_required_set());
    for arg in required.into_iter().chain(optional) {
        let value = if slots::takes_value(arg) { format!(" {}", placeholder(arg)) } else { String::new() };
        parts.push(bracketed(
            format!("--{}{value}", arg.get_long().unwrap_or_default()),
            arg.is_required_set(),
        ));
    }
    (!parts.is_empty()).then(|| parts.join(" "))
}

fn placeholder(arg: &Arg) -> String {
    let values: Words = arg.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
    if values.is_empty() { slots::value_name(arg).to_owned() } else { values.join("|") }
}

/// The role of a word, for highlighting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Command,
    Option,
    Name,
    /// An unknown command or option.
    Unknown,
    Other,
}

/// Returns the role of each word.
pub(crate) fn roles(words: &[String], context: &Context) -> Vec<Role> {
    let (call, outline) = (redis_call(words, context), path::recognise(words, context));
    let is_data = call.is_some() || outline.as_ref().is_some_and(|outline| outline.is(Mark::TakesText));
    let after_name = match (&call, &outline) {
        (Some(call), _) => call.words[1..].to_vec(),
        (None, Some(outline)) => outline.rest.clone(),
        (None, None) => words.iter().skip(1).cloned().collect(),
    };
    let mut rest = std::collections::HashMap::<&str, usize>::new();
    after_name.iter().for_each(|word| *rest.entry(word).or_default() += 1);
    let is_known = call.is_some()
        || outline.is_some()
        || super::everyday::recognises(words, context)
        || words.first().is_some_and(|item| tree::is_any_verb(item));
    let arguments = outline.as_ref().map_or(0, |outline| outline.program.len());
    let role = |(at, word): (usize, &String)| {
        let is_unknown =
            |item: &Outline| item.unknown.iter().any(|(name, _)| word.split('=').next() == Some(name));
        match rest.get_mut(word.as_str()).filter(|count| **count > 0).map(|count| *count -= 1) {
            _ if at + arguments >= words.len() => Role::Other,
            _ if is_option(word) && call.is_none() => {
                if outline.as_ref().is_some_and(is_unknown) {
                    Role::Unknown
                } else {
                    Role::Option
                }
            }
            None if is_known => Role::Command,
            None => Role::Unknown,
            Some(_) if !is_data && context.resolver().is_name(word) => Role::Name,
            Some(_) => Role::Other,
        }
    };
    let mut roles: Vec<Role> = words.iter().enumerate().rev().map(role).collect();
    roles.reverse();
    roles
}
