//! Gives each bare word its place: a target goes to the option that takes its kind, and a remaining word to
//! the command's main option.

use std::ffi::OsStr;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use dkc_base::ids::{ClusterName, HostAddress};
use dkc_inventory::edit::spare_hosts;
use dkc_inventory::model::NodeName;

use super::{Context, Words, mistake, tree};
use crate::errors::CommandError;
use crate::words::host_range::HostRange;
use crate::words::spellings::{self, FILLERS, READ_ONLY_VERBS, has};
use crate::words::syntax::{Mark, Outline, Positional, Shape, Slots, Syntax, slots};
use crate::words::target::{self, Entity, Kind, Mention, Resolver};

/// Returns the main options that can still take a word.
pub(crate) fn unfilled_main_options(outline: &Outline) -> Vec<(&'static Arg, Shape)> {
    let (command, all) = (outline.command(), outline.syntax().main.iter());
    let all = all.filter_map(|(long, shape)| Some((slots::option(command, long)?, *shape)));
    let excludes = |one: &Arg, other: &Arg| command.get_arg_conflicts_with(one).contains(&other);
    let is_excluded = |arg: &Arg| {
        let mut given =
            outline.options.iter().map(|(given, _)| *given).filter(|given| !given.is_global_set());
        given.any(|given| excludes(arg, given) || excludes(given, arg))
    };
    all.filter(|(arg, _)| (slots::is_repeatable(arg) || !outline.has_option(arg)) && !is_excluded(arg))
        .collect()
}

impl Shape {
    fn fits(self, word: &str) -> bool {
        let is_path = word.contains('/') || word.starts_with(['.', '~']);
        match self {
            Shape::Any => true,
            Shape::Path => is_path,
            Shape::File => is_path || std::path::Path::new(word).is_file(),
            Shape::Setting => word.contains('='),
            Shape::Name => {
                !is_path && !word.contains(['=', ':', '@', ',']) && word.parse::<std::net::IpAddr>().is_err()
            }
        }
    }
}

/// The marks of the commands whose bare words are never misplaced names.
const LITERAL: [Mark; 2] = [Mark::Registers, Mark::TakesText];

/// Returns whether a line that parses has a name where its command would take it for something else.
pub(crate) fn has_misplaced_name(outline: &Outline, context: &Context) -> bool {
    let (slots, resolver) = (outline.slots(), context.resolver());
    let takes_cluster = slots.cluster.is_none_or(|arg| !outline.has_option(arg));
    let is_misplaced = |(at, word): (usize, &String)| match (slots.positional, &resolver.meanings(word)[..]) {
        (Positional::Hosts | Positional::Addresses, _) if is_registered_host(word, context) => false,
        (Positional::Hosts | Positional::Addresses, [Entity::Cluster(_)]) => takes_cluster,
        (_, [Entity::Node(_), ..]) if may_be_new_host(outline, word) => false,
        (Positional::Hosts | Positional::Addresses, [Entity::Node(_), ..]) => !word.contains(':'),
        (Positional::Hosts, [Entity::Group(_)]) => !outline.is(Mark::AnyHosts),
        (Positional::Hosts | Positional::Addresses, [Entity::Host(_), ..]) => true,
        (Positional::Hosts, []) if word == "all" => !outline.is(Mark::AnyHosts),
        (Positional::Hosts | Positional::Addresses, []) => {
            Kind::from_noun(word).is_some() && at + 1 < outline.bare.len()
        }
        (Positional::Absent, [Entity::Node(_) | Entity::Host(_), ..]) => slots.keyword.is_none(),
        (Positional::Text(_), [Entity::Cluster(_)]) => outline.is(Mark::ClusterBeforeText) && takes_cluster,
        _ => false,
    };
    outline.has_host_range()
        || Syntax::of(outline.commands[0]).misplaced.is_some_and(|check| check(outline, context))
        || !LITERAL.iter().any(|mark| outline.is(*mark)) && outline.bare.iter().enumerate().any(is_misplaced)
}

/// Returns whether a word such as `node1` is a new host, because the command has no place for a node.
fn may_be_new_host(outline: &Outline, word: &str) -> bool {
    let slots = outline.slots();
    let prefix = word.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-');
    // `grow -n db db-2`
    let is_after_cluster = slots
        .cluster
        .and_then(|arg| outline.value(arg))
        .is_some_and(|cluster| word.starts_with(&format!("{cluster}-")));
    slots.positional == Positional::Addresses
        && slots.server.is_none()
        && (Kind::from_noun(prefix).is_some() || is_after_cluster)
}

fn is_registered_host(word: &str, context: &Context) -> bool {
    word.parse::<HostAddress>().is_ok_and(|address| context.inventory.host(&address).is_some())
}

/// Returns whether the line is valid and needs no further check. Unlike [`has_misplaced_name`], this
/// does not build the whole command tree, which would take much of the time of a short command.
pub(crate) fn is_final(parser: &mut Command, words: &[impl AsRef<OsStr>]) -> bool {
    fn has_bare_word(command: &Command, matches: &ArgMatches) -> bool {
        let is_typed =
            |arg: &Arg| matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine);
        let below =
            matches.subcommand().and_then(|(name, below)| Some((command.find_subcommand(name)?, below)));
        command.get_positionals().any(is_typed)
            || below.is_some_and(|(command, below)| has_bare_word(command, below))
    }
    if words.iter().any(|word| word.as_ref().to_str().and_then(HostRange::parse).is_some()) {
        return false;
    }
    let Ok(line) = parser.try_get_matches_from_mut(words) else { return false };
    let Some(verb) = line.subcommand_name().and_then(|name| parser.find_subcommand(name)) else {
        return true;
    };
    let Syntax { misplaced, marks, .. } = Syntax::of(verb);
    let below = line.subcommand().and_then(|(_, below)| verb.find_subcommand(below.subcommand_name()?));
    misplaced.is_none()
        && below.is_none_or(|below| {
            !Syntax::of(below)
                .marks
                .iter()
                .any(|mark| matches!(mark, Mark::YieldsToCluster | Mark::YieldsToName))
        })
        && !marks.contains(&Mark::Disruptive)
        && (LITERAL.iter().any(|mark| marks.contains(mark)) || !has_bare_word(parser, &line))
}

/// Returns the line with every bare word in its place.
pub(crate) fn fill(mut outline: Outline, context: &Context) -> Result<Outline, CommandError> {
    let slots = outline.slots();
    let mut words = std::mem::take(&mut outline.bare);
    let resolver = context.resolver();
    // A server or slave may also be named in any form after its option.
    for slot in [slots.server, slots.slave].into_iter().flatten() {
        let is_name = |(arg, values): &mut (&Arg, Words)| {
            arg.get_id() == slot.get_id()
                && values.iter().any(|item| resolver.is_name(item) || item.contains(','))
        };
        let noun = if Some(slot) == slots.server { Kind::Server } else { Kind::Slave }.noun();
        let values = outline.options.extract_if(.., is_name).flat_map(|(_, values)| values);
        words.extend(values.flat_map(|value| [noun.to_owned(), value]));
    }
    let keyword =
        slots.keyword.and_then(|arg| take_keyword(arg, &mut words, outline.begins_with_name, resolver));
    if let Some(error) = slots
        .keyword
        .filter(|_| keyword.is_none())
        .and_then(|arg| mistake::misspelt_keyword(arg, &words, context))
    {
        return Err(error);
    }
    let named = slots.cluster.and_then(|arg| outline.value(arg)?.parse::<ClusterName>().ok());
    let mut filler = Filler {
        outline,
        slots,
        context,
        widened: Vec::new(),
        viewing: None,
        unnamed: None,
        kinds: Vec::new(),
    };
    filler.take_all(words, Resolver::new(&context.inventory, named.as_ref().or(context.cluster.as_ref())))?;
    filler.finish(keyword)
}

/// Removes the word that is one of the argument's fixed values, and returns that value.
fn take_keyword(
    arg: &Arg,
    words: &mut Words,
    begins_with_name: bool,
    resolver: Resolver<'_>,
) -> Option<String> {
    let value_of = |word: &String| {
        let noun = spellings::noun(word).filter(|_| !resolver.is_name(word)).unwrap_or(word);
        let mut values = arg.get_possible_values().into_iter();
        values.find(|value| value.matches(word, true) || value.matches(noun, true))
    };
    let mut candidates = words
        .iter()
        .enumerate()
        .filter(|(at, word)| *at == 0 && !begins_with_name || !resolver.is_name(word));
    let (at, value) = candidates.find_map(|(at, word)| Some((at, value_of(word)?)))?;
    // A noun also says what the names after it are.
    if Kind::from_noun(&words[at]).is_none() || resolver.is_name(&words[at]) {
        words.remove(at);
    }
    Some(value.get_name().to_owned())
}

struct Filler<'c> {
    outline: Outline,
    slots: Slots,
    context: &'c Context,
    /// The targets that the command has no place for, so that it shows more than was asked.
    widened: Vec<Mention>,
    /// A word such as `show`, which adds nothing to a command that only reads.
    viewing: Option<Mention>,
    /// A noun that no name follows.
    unnamed: Option<Kind>,
    /// The kinds of the targets so far.
    kinds: Vec<Kind>,
}

impl Filler<'_> {
    fn take_all(&mut self, mut words: Words, resolver: Resolver<'_>) -> Result<(), CommandError> {
        let is_text = matches!(self.slots.positional, Positional::Text(_));
        if self.outline.is(Mark::TakesText) {
            // Keys and values are never names, except for a first word that is one too many.
            let most = if let Positional::Text(most) = self.slots.positional { most } else { 0 };
            if words.len() > most
                && let [Entity::Cluster(name)] = &resolver.meanings(&words[0])[..]
                && self.set_cluster(name)
            {
                words.remove(0);
            }
            return words.into_iter().try_for_each(|word| self.take_remaining(plain_mention(word)));
        }
        if let Some(count) = self.count_among(&words, resolver) {
            return Err(mistake::count_for_name(&self.outline, count));
        }
        if !is_text || self.outline.is(Mark::AnswersNoun) {
            // In `restart on $HOST`, the last word shows that a name is missing.
            let last = words.pop();
            words.retain(|word| !has(FILLERS, word) || resolver.is_name(word));
            words.extend(last);
        }
        let (mut mentions, unused) = resolver.mentions(&words, self.outline.kind);
        self.kinds.extend(unused);
        self.unnamed = unused;
        let is_own_resolver = self.slots.positional == Positional::Selectors && self.slots.keyword.is_none();
        if self.outline.is(Mark::NewCluster) || self.outline.is(Mark::NewHosts) {
            let words = words.iter().flat_map(|word| word.split(|c| c == ',' && !word.contains('=')));
            let is_listed = |host: &HostAddress| words.clone().any(|word| word == host.as_str());
            let is_new = self.outline.is(Mark::NewHosts);
            // In `launch web web.example.org`, the short name is the cluster's.
            let full_name = |word: &str| match &resolver.meanings(word)[..] {
                [Entity::Host(host)] if !is_new && !resolver.is_full_name(word) && !is_listed(host) => {
                    host.to_string()
                }
                _ => word.to_owned(),
            };
            return words
                .clone()
                .map(|word| plain_mention(full_name(word)))
                .try_for_each(|word| self.take_remaining(word));
        } else if is_own_resolver {
            self.outline.bare = words;
            return Ok(());
        }
        // In `stop slave c0 0`, the cluster only says where the slave is.
        let is_slave =
            |item: &Mention| matches!(&item.meanings[..], [Entity::Node(node)] if !node.is_server());
        if self.slots.cluster.is_none() && mentions.iter().any(is_slave) {
            let own: Vec<Entity> = mentions
                .iter()
                .filter(|item| is_slave(item))
                .flat_map(|item| item.meanings[0].nodes(&self.context.inventory))
                .map(|node| Entity::Cluster(node.cluster().clone()))
                .collect();
            mentions.retain(|item| !matches!(&item.meanings[..], [thing] if own.contains(thing)));
        }
        mentions.into_iter().try_for_each(|mention| self.take(mention))
    }

    /// Returns a number that counts nodes, as in `by 2` or `2 servers`, if it would otherwise select a node.
    fn count_among<'w>(&self, words: &'w [String], resolver: Resolver<'_>) -> Option<&'w String> {
        let is_risky = self.outline.is(Mark::Dangerous) || self.outline.is(Mark::Disruptive);
        self.slots.server.or(self.slots.slave).filter(|_| is_risky)?;
        let is_number = |word: &str| word.parse::<u32>().is_ok() && !resolver.is_cluster(word);
        let is_plural =
            |word: &str| word.ends_with('s') && Kind::from_noun(word).is_some() && !resolver.is_name(word);
        (0..words.len()).filter(|at| is_number(&words[*at])).find_map(|at| {
            let follows_preposition =
                words[..at].last().is_some_and(|word| has("by to", word) && !resolver.is_name(word));
            // In `servers 1 slaves 0`, the noun belongs to the next number.
            let precedes_plural = words.get(at + 1).is_some_and(|word| is_plural(word))
                && !words.get(at + 2).is_some_and(|word| is_number(word));
            (follows_preposition || precedes_plural).then_some(&words[at])
        })
    }

    fn take(&mut self, mut mention: Mention) -> Result<(), CommandError> {
        let Slots { server, slave, positional, .. } = self.slots;
        if may_be_new_host(&self.outline, &mention.word) {
            mention.meanings.retain(|entity| !matches!(entity, Entity::Node(_)));
        }
        let has_cluster = self.slots.cluster.is_none_or(|arg| self.outline.has_option(arg));
        if has_cluster
            && let Some(host) = self
                .context
                .resolver()
                .host(&mention.word)
                .filter(|_| matches!(positional, Positional::Hosts | Positional::Addresses))
        {
            // A cluster of the same name is not meant.
            mention.meanings = vec![host];
        }
        if mention.is_number() && mention.meanings.iter().all(|entity| matches!(entity, Entity::Node(_))) {
            // Where the noun was only implied, the number may as well name the other kind.
            let is_open = self.outline.named < self.outline.commands.len() && mention.kind.is_none();
            let takes_any = is_open || matches!(positional, Positional::Hosts | Positional::Selectors);
            let has_slot = |kind| if kind == Kind::Server { server.is_some() } else { slave.is_some() };
            let is_wanted = takes_any || mention.kind.is_some_and(|kind| kind != Kind::Cluster);
            let fitting: Vec<Entity> =
                mention.meanings.iter().filter(|item| takes_any || has_slot(item.kind())).cloned().collect();
            if !fitting.is_empty()
                || !is_wanted
                    && (!unfilled_main_options(&self.outline).is_empty() || positional != Positional::Absent)
            {
                mention.meanings = fitting;
            }
        }
        let entity = match &mention.meanings[..] {
            [] => return self.take_remaining(mention),
            [entity] => entity.clone(),
            several => return Err(target::ambiguous(&mention.word, several)),
        };
        self.kinds.push(entity.kind());
        if let Entity::Cluster(name) = &entity
            && self.set_cluster(name)
        {
            // `stop slaves c0`
            return if self.requires_slave() && mention.kind == Some(Kind::Slave) {
                self.take_nodes(&entity, mention)
            } else {
                Ok(())
            };
        }
        self.take_nodes(&entity, mention)
    }

    fn requires_slave(&self) -> bool {
        self.slots.slave.is_some_and(|arg| {
            arg.is_required_set() && (slots::is_repeatable(arg) || !self.outline.has_option(arg))
        })
    }

    /// Places a target that is not the command's cluster.
    fn take_nodes(&mut self, entity: &Entity, mention: Mention) -> Result<(), CommandError> {
        let (inventory, Slots { server, slave, host, positional, .. }) =
            (&self.context.inventory, &self.slots);
        let (server, slave, host, positional) = (*server, *slave, *host, *positional);
        let is_place = entity.is_place();
        let hosts = || entity.hosts(inventory).into_iter().map(|host| host.to_string());
        if positional == Positional::Hosts {
            if mention.kind == Some(Kind::Slave) && entity.nodes(inventory).iter().all(NodeName::is_server) {
                return Err(mistake::no_slave(&mention.word));
            }
            self.outline.bare.extend(hosts());
            return Ok(());
        }
        if is_place
            && positional != Positional::Selectors
            && host.is_some_and(|arg| !self.outline.has_option(arg))
            && !self.requires_slave()
        {
            hosts().for_each(|host| self.outline.set("host", host));
            return Ok(());
        }
        let is_new_slave = self.outline.is(Mark::NewSlave);
        let slot_of =
            |node: &NodeName| if node.is_server() { server } else { slave.filter(|_| !is_new_slave) };
        let named = self.slots.cluster.and_then(|arg| self.outline.value(arg));
        let mut nodes = entity.nodes(inventory);
        nodes.retain(|node| {
            slot_of(node).is_some_and(|arg| slots::is_repeatable(arg) || !self.outline.has_option(arg))
                && mention.kind.is_none_or(|kind| {
                    !matches!(kind, Kind::Server | Kind::Slave) || kind == Kind::of_node(node)
                })
                && (!is_place || named.is_none_or(|named| named == node.cluster().as_str()))
        });
        if positional == Positional::Selectors && (nodes.is_empty() || !matches!(entity, Entity::Node(_))) {
            self.outline.bare.push(entity.to_string());
            return Ok(());
        }
        let is_one_slot = |node: &NodeName| match node {
            NodeName::Server(cluster, _) => nodes[0].is_server() && nodes[0].cluster() == cluster,
            NodeName::Slave(..) => !nodes[0].is_server(),
        };
        if nodes.len() > 1
            && !nodes.iter().all(|item| is_one_slot(item) && slot_of(item).is_some_and(slots::is_repeatable))
        {
            return Err(target::ambiguous(
                &mention.word,
                &Vec::from_iter(nodes.into_iter().map(Entity::Node)),
            ));
        }
        if nodes.is_empty() {
            return self.take_unplaced(entity, mention);
        }
        for node in nodes {
            if node.is_server() && !self.set_cluster(node.cluster()) {
                return Err(self.outline.two_clusters(&mention.word));
            }
            if self.outline.is(Mark::ClusterOfSlave) {
                self.set_cluster(node.cluster());
            }
            let (arg, number) = match node {
                NodeName::Server(_, number) => (server, number.0),
                NodeName::Slave(_, id) => (slave, id.0),
            };
            let option = arg.map(|arg| (arg, vec![number.to_string()]));
            self.outline.options.extend(option.filter(|option| !self.outline.options.contains(option)));
        }
        Ok(())
    }

    /// Places a target that has no option for its kind.
    fn take_unplaced(&mut self, entity: &Entity, mention: Mention) -> Result<(), CommandError> {
        let inventory = &self.context.inventory;
        let is_place = entity.is_place();
        let main = unfilled_main_options(&self.outline).into_iter().find(|(arg, _)| slots::takes_hosts(arg));
        // In `replace OLD NEW`, a host before the server would swap the two.
        let lacks_server = self.slots.server.is_some_and(|arg| self.outline.lacks_required(arg));
        if is_place && main.is_some() && lacks_server {
            return Err(mistake::no_server(&mention.word));
        }
        if is_place && (main.is_some() || self.slots.positional == Positional::Addresses) {
            let words: Words = match (entity, main) {
                (Entity::Group(_), Some((arg, _))) if slots::is_repeatable(arg) => vec![entity.to_string()],
                (Entity::Group(_), _) => {
                    let spares = self.spares(entity).into_iter().map(|host| host.to_string());
                    spares.take(if main.is_some() { 1 } else { usize::MAX }).collect()
                }
                _ => vec![entity.to_string()],
            };
            if words.is_empty() {
                return Err(mistake::no_free_host(&mention.word));
            }
            match main {
                Some((arg, _)) => self.outline.options.push((arg, words)),
                None => self.outline.bare.extend(words),
            }
            return Ok(());
        }
        let mut clusters: Vec<ClusterName> =
            entity.nodes(inventory).iter().map(|item| item.cluster().clone()).collect();
        clusters.dedup();
        match &clusters[..] {
            // A number is more likely a count than a server.
            _ if self.slots.cluster.is_none() && mention.is_number() && mention.kind.is_none() => {
                Err(mistake::unexpected_word(&self.outline, &mention, self.context))
            }
            [cluster] if self.slots.cluster.is_none() || self.set_cluster(cluster) => {
                let is_everything = entity.kind() == Kind::Cluster && inventory.clusters.len() == 1;
                if !(is_everything && self.outline.is(Mark::AllClusters)) {
                    self.widened.push(mention);
                }
                Ok(())
            }
            [_] => Err(self.outline.two_clusters(&mention.word)),
            _ => Err(mistake::wrong_target(&self.outline, &mention, self.context)),
        }
    }

    fn spares(&self, group: &Entity) -> Vec<HostAddress> {
        let inventory = &self.context.inventory;
        let named = self.slots.cluster.and_then(|arg| self.outline.value(arg)?.parse().ok());
        let cluster = named.or_else(|| self.context.likely_cluster().cloned());
        cluster.map(|name| spare_hosts(inventory, &name, &group.hosts(inventory))).unwrap_or_default()
    }

    /// Sets the command's cluster. Returns false if it takes none, or already has another.
    fn set_cluster(&mut self, name: &ClusterName) -> bool {
        let Some(arg) = self.slots.cluster else { return false };
        let given = if arg.is_positional() { self.outline.bare.first() } else { self.outline.value(arg) };
        match given {
            Some(given) => return given == name.as_str(),
            None if arg.is_positional() => self.outline.bare.push(name.to_string()),
            None => self.outline.options.insert(0, (arg, vec![name.to_string()])),
        }
        true
    }

    /// Places a word that names nothing.
    fn take_remaining(&mut self, mention: Mention) -> Result<(), CommandError> {
        let Slots { server, slave, positional, cluster, .. } = self.slots;
        let word = mention.word.clone();
        let numbered = if mention.kind == Some(Kind::Slave) { slave } else { server.or(slave) };
        let main = unfilled_main_options(&self.outline).into_iter().find(|(_, shape)| {
            // `launch h1 h2 h3` lacks the cluster's name.
            let resolver = self.context.resolver();
            let is_host = resolver.is_full_name(&word)
                && resolver.meanings(&word).iter().any(|item| item.kind() != Kind::Cluster);
            shape.fits(&word) && !(*shape == Shape::Name && is_host)
        });
        let is_config = self.context.is_config(&word);
        let config =
            self.outline.command().get_opts().find(|arg| arg.get_id() == crate::words::arguments::CONFIG);
        let has_room = match positional {
            Positional::Absent => cluster.is_some_and(Arg::is_positional) && self.outline.bare.is_empty(),
            Positional::Text(most) => self.outline.bare.len() < most,
            Positional::Addresses => !mention.is_number(),
            Positional::Hosts | Positional::Selectors => true,
        };
        if let Some(arg) = config.filter(|arg| is_config && !self.outline.has_option(arg)) {
            self.outline.options.push((arg, vec![word]));
        } else if let Some(arg) = numbered.filter(|_| mention.is_number()) {
            // The command checks the number, because a slave that joined with a token is not in the
            // inventory.
            self.outline.options.push((arg, vec![word]));
        } else if let Some((arg, _)) = main {
            self.outline.options.push((arg, vec![word]));
        } else if has_room && (self.slots.keyword.is_none() || positional != Positional::Selectors) {
            self.outline.bare.push(word);
        } else if self.outline.is(Mark::AnyHosts) && looks_like_host(&mention) {
            self.kinds.push(Kind::Host);
            self.outline.bare.push(word);
        } else if (has(READ_ONLY_VERBS, &word) || word == "all")
            && (has(READ_ONLY_VERBS, self.outline.verb()) || self.outline.syntax().default.is_some())
        {
            self.viewing = Some(mention);
        } else {
            return Err(mistake::unexpected_word(&self.outline, &mention, self.context));
        }
        Ok(())
    }

    fn finish(mut self, keyword: Option<String>) -> Result<Outline, CommandError> {
        let mut clusters = self.context.inventory.clusters.keys();
        if let (Some(only), None) = (clusters.next(), clusters.next())
            && self.outline.is(Mark::OnlyClusterByDefault)
        {
            self.set_cluster(only);
        }
        let keyword = if self.slots.keyword.is_some_and(|arg| slots::value_name(arg) == "NOUN") {
            keyword.filter(|noun| noun != "cluster").or_else(|| self.implied_noun())
        } else {
            keyword.or_else(|| self.slots.keyword.and(self.outline.syntax().default).map(str::to_owned))
        };
        self.outline.bare.splice(..0, keyword);
        if self.widened.is_empty() && self.viewing.is_none() && self.unnamed.is_none() {
            return Ok(self.outline);
        }
        if self.outline.is(Mark::ExactTarget) || !tree::only_reads(&self.outline.to_words()) {
            self.check_every_word_counts()?;
        }
        let name = self.outline.name();
        let notes =
            self.widened.iter().map(|mention| format!("{name} cannot be limited to {}", mention.word));
        self.outline.notes.extend(notes);
        Ok(self.outline)
    }

    /// Fails if the line has a word without an effect, which a command that changes something must not have.
    fn check_every_word_counts(&self) -> Result<(), CommandError> {
        let (outline, Slots { server, slave, positional, .. }) = (&self.outline, &self.slots);
        // `stop server` must not stop them all, and `destroy c0 slaves` not the cluster.
        let is_for_all = server.is_some_and(|arg| !arg.is_required_set() && !outline.has_option(arg));
        let is_for_cluster = server.is_none()
            && slave.is_none()
            && (outline.is(Mark::Dangerous) || outline.is(Mark::Disruptive));
        if let Some(kind) = self.unnamed.filter(|kind| *kind != Kind::Cluster)
            && *positional == Positional::Absent
        {
            if is_for_all && !outline.is_plural {
                return Err(mistake::missing_name(outline, kind, self.context));
            } else if is_for_cluster {
                return Err(mistake::whole_cluster_only(outline, kind));
            }
        }
        match self.widened.first().or(self.viewing.as_ref()) {
            Some(mention) => Err(mistake::wrong_target(outline, mention, self.context)),
            None => Ok(()),
        }
    }

    /// Returns the noun that the targets imply, for a command whose first argument is one.
    fn implied_noun(&self) -> Option<String> {
        let noun = match self.kinds.iter().max().unwrap_or(&Kind::Cluster) {
            Kind::Cluster | Kind::Server => "cluster",
            Kind::Slave => "slave",
            Kind::Host | Kind::Group => "host",
        };
        let has_form = ["output", "long", "short", "quiet"].iter().any(|option| self.outline.has(option));
        let is_table = self.outline.is(Mark::Table) && self.context.is_terminal && !has_form;
        (!is_table && !self.kinds.is_empty() || !self.outline.bare.is_empty()).then(|| noun.to_owned())
    }
}

/// Returns whether a word that is not registered is more likely a host than an English word.
fn looks_like_host(mention: &Mention) -> bool {
    let word = &mention.word;
    let has_address_part = word.contains(|c: char| c.is_ascii_digit() || ".@".contains(c));
    let is_other_form = mention.is_number() || word.starts_with('@') || word.contains('/');
    !is_other_form && mention.kind.map_or(has_address_part, |kind| kind == Kind::Host)
}

fn plain_mention(word: String) -> Mention {
    Mention { word, kind: None, meanings: Vec::new() }
}
