//! Resolves the words that name clusters, servers, slaves, hosts and groups. Parsing, completion, hints and
//! errors all use this module, so they accept the same forms.
//!
//! | thing | forms |
//! |---|---|
//! | cluster | `c0` |
//! | server | `1`, `No.1`, `server 1`, `c0 1`, `c0-1`, `c0/1`, `h2:8020` |
//! | slave | `0`, `slave 0`, `slave0`, `c0-slave0`, `c0/slave0` |
//! | host | `h2.example.org`, `h2`, its alias in `~/.ssh/config` |
//! | group | `@rack1`, `rack1` |
//! | backup node | `backup-node`, and the forms of a slave |
//!
//! An application's name stands for its slaves, but only where the word would otherwise be an error.
//!
//! Commas separate several words, `h[1-3]` is a range of hosts, and `all` means every host.
//!
//! *Invariant:* the operator's names come before dkc's forms. Among them, the order is cluster, host, group
//! and short host name. The one exception is a group whose name is the number of a node.

use std::collections::BTreeSet;
use std::fmt;

use dkc_base::ids::{ClusterName, HostAddress, MemberNo, NodeAddress, SlaveId};
use dkc_base::ordering::Gather;
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::names::nearest;

use crate::errors::{CommandError, codes, remedy};
use crate::words::host_range::HostRange;
use crate::words::{applications, spellings};

/// The command that lists the nodes with their hosts.
pub(crate) const LIST_NODES: &str = "show instance";

/// The name of a cluster's backup node.
const BACKUP_NODE: &str = "backup-node";

/// Something that a command can act on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Entity {
    Cluster(ClusterName),
    Node(NodeName),
    Host(HostAddress),
    Group(String),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Cluster,
    Server,
    Slave,
    Host,
    Group,
}

impl Kind {
    pub(crate) const ALL: [Kind; 5] = [Kind::Cluster, Kind::Server, Kind::Slave, Kind::Host, Kind::Group];

    pub(crate) fn noun(self) -> &'static str {
        match self {
            Kind::Cluster => "cluster",
            Kind::Server => "server",
            Kind::Slave => "slave",
            Kind::Host => "host",
            Kind::Group => "group",
        }
    }

    /// Returns the kind that a noun names, in any of its spellings.
    pub(crate) fn from_noun(word: &str) -> Option<Kind> {
        let noun = spellings::noun(word)?;
        Kind::ALL.into_iter().find(|kind| kind.noun() == noun)
    }

    pub(crate) fn of_node(node: &NodeName) -> Kind {
        if node.is_server() { Kind::Server } else { Kind::Slave }
    }
}

impl Entity {
    pub(crate) fn kind(&self) -> Kind {
        match self {
            Entity::Cluster(_) => Kind::Cluster,
            Entity::Node(node) => Kind::of_node(node),
            Entity::Host(_) => Kind::Host,
            Entity::Group(_) => Kind::Group,
        }
    }

    /// Returns whether this is a host or a group of hosts.
    pub(crate) fn is_place(&self) -> bool {
        matches!(self, Entity::Host(_) | Entity::Group(_))
    }

    /// Returns the servers and slaves that belong to this thing or run on it.
    pub(crate) fn nodes(&self, inventory: &Inventory) -> Vec<NodeName> {
        match self {
            Entity::Cluster(name) => inventory.nodes_of(name),
            Entity::Node(node) => vec![node.clone()],
            Entity::Host(_) | Entity::Group(_) => {
                self.hosts(inventory).iter().flat_map(|host| inventory.nodes_on(host)).collect()
            }
        }
    }

    /// Returns the hosts that this thing consists of or runs on.
    pub(crate) fn hosts(&self, inventory: &Inventory) -> BTreeSet<HostAddress> {
        match self {
            Entity::Host(host) => [host.clone()].into(),
            Entity::Group(group) => {
                let members = inventory.hosts.iter().filter(|(_, host)| host.group.contains(group));
                members.map(|(address, _)| address.clone()).gather()
            }
            Entity::Cluster(_) | Entity::Node(_) => inventory.hosts_of(self.nodes(inventory)),
        }
    }
}

/// Writes the form that has no other meaning.
impl fmt::Display for Entity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Entity::Cluster(name) => write!(f, "{name}"),
            Entity::Node(NodeName::Server(cluster, number)) => write!(f, "{cluster}/{number}"),
            Entity::Node(NodeName::Slave(cluster, id)) => write!(f, "{cluster}/slave{id}"),
            Entity::Host(host) => write!(f, "{host}"),
            Entity::Group(group) => write!(f, "@{group}"),
        }
    }
}

/// One word of a line, with everything that it can mean.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mention {
    pub word: String,
    /// The noun before the word, as in `slave 0`.
    pub kind: Option<Kind>,
    /// It is empty if the word names nothing, and has several entries if the word is ambiguous.
    pub meanings: Vec<Entity>,
}

impl Mention {
    pub(crate) fn is_number(&self) -> bool {
        self.word.parse::<u32>().is_ok()
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Resolver<'a> {
    pub inventory: &'a Inventory,
    /// The cluster whose servers a number names. Without it, a number names a server of each cluster.
    pub cluster: Option<&'a ClusterName>,
}

impl<'a> Resolver<'a> {
    pub(crate) fn new(inventory: &'a Inventory, cluster: Option<&'a ClusterName>) -> Resolver<'a> {
        Resolver { inventory, cluster }
    }

    /// Returns everything that one word can name.
    pub(crate) fn meanings(&self, word: &str) -> Vec<Entity> {
        if let Some(entity) = self.registered(word) {
            return vec![entity];
        }
        let hosts = self.hosts_with_short_name(word);
        if hosts.is_empty() { self.nodes_named(word).into_iter().map(Entity::Node).collect() } else { hosts }
    }

    /// Returns the cluster, host or group that is registered under this name.
    fn registered(&self, word: &str) -> Option<Entity> {
        if let Some(group) = word.strip_prefix('@') {
            return self.group(group);
        }
        let cluster = self.cluster_named(word).cloned().map(Entity::Cluster);
        // A number must not widen a command from one server to a group, which `@2` names.
        let is_node = || word.parse::<u32>().is_ok() && !self.nodes_named(word).is_empty();
        cluster.or_else(|| self.host(word)).or_else(|| self.group(word).filter(|_| !is_node()))
    }

    /// Returns the hosts whose domain name begins with the word, as `h2.example.org` does with `h2`.
    fn hosts_with_short_name(&self, word: &str) -> Vec<Entity> {
        let start = format!("{}.", word.to_lowercase());
        let is_label = word.contains(|c: char| c.is_ascii_alphabetic());
        let hosts = self.inventory.hosts.keys().filter(|host| is_label && host.as_str().starts_with(&start));
        hosts.cloned().map(Entity::Host).collect()
    }

    /// Returns whether the operator numbers hosts with this prefix. With the hosts `node1` to `node3`, the
    /// word `node0` is a mistake, and not server 0.
    fn numbers_hosts(&self, prefix: &str) -> bool {
        let names = self.inventory.hosts.iter().flat_map(|(name, host)| host.ssh_alias.iter().chain([name]));
        let mut endings = names.filter_map(|name| name.as_str().strip_prefix(prefix));
        endings.any(|ending| ending.trim_start_matches('-').starts_with(|c: char| c.is_ascii_digit()))
    }

    /// Returns the nodes that a word names in one of dkc's forms.
    fn nodes_named(&self, word: &str) -> Vec<NodeName> {
        let prefix = word.trim_end_matches(|c: char| c.is_ascii_digit() || c == '-').to_lowercase();
        if Kind::from_noun(&prefix).is_some() && self.numbers_hosts(&prefix) {
            return Vec::new();
        }
        let mut nodes = self.nodes_by_number(self.cluster, word);
        if let Some((cluster, rest)) = word.split_once(['/', ':']).or_else(|| word.rsplit_once('-'))
            && let Some(cluster) = self.cluster_named(cluster)
        {
            nodes = self.nodes_by_number(Some(cluster), rest);
            nodes.retain(|node| {
                node.cluster() == cluster && (node.is_server() || rest.parse::<u32>().is_err())
            });
        }
        nodes.extend(self.server_at(word));
        if word == BACKUP_NODE {
            let clusters =
                self.inventory.clusters.keys().filter(|it| self.cluster.is_none_or(|own| own == *it));
            nodes.extend(clusters.filter_map(|name| Some(self.inventory.backup_node_of(name)?.node())));
        }
        nodes
    }

    /// Returns whether the word is a registered name. A bare number is not, because it may be any value.
    pub(crate) fn is_name(&self, word: &str) -> bool {
        word.parse::<u32>().is_err() && word.split(',').any(|part| !self.meanings(part).is_empty())
            || self.hosts_in_range(word).is_some()
    }

    /// Expands a range whose first host is registered.
    fn hosts_in_range(&self, word: &str) -> Option<Vec<String>> {
        let hosts = HostRange::parse(word)?.hosts().ok()?;
        matches!(self.meanings(&hosts[0])[..], [Entity::Host(_), ..]).then_some(hosts)
    }

    /// Like [`Resolver::is_name`], without short host names. Such a name is often also a key or a new name.
    pub(crate) fn is_full_name(&self, word: &str) -> bool {
        self.is_name(word)
            && HostRange::parse(word).is_none()
            && (self.registered(word).is_some() || self.hosts_with_short_name(word).is_empty())
    }

    /// Returns whether the word is the name of a registered cluster.
    pub(crate) fn is_cluster(&self, word: &str) -> bool {
        self.cluster_named(word).is_some()
    }

    fn cluster_named(&self, word: &str) -> Option<&'a ClusterName> {
        self.inventory.clusters.keys().find(|name| name.as_str() == word)
    }

    /// Returns the host that has this address or alias.
    pub(crate) fn host(&self, word: &str) -> Option<Entity> {
        let address = word.parse::<HostAddress>().ok()?;
        if self.inventory.host(&address).is_some() {
            return Some(Entity::Host(address));
        }
        let mut hosts = self.inventory.hosts.iter();
        hosts
            .find(|(_, host)| host.ssh_alias.as_ref() == Some(&address))
            .map(|(item, _)| Entity::Host(item.clone()))
    }

    fn group(&self, name: &str) -> Option<Entity> {
        let exists = self.inventory.hosts.values().any(|host| host.group.iter().any(|group| group == name));
        exists.then(|| Entity::Group(name.to_owned()))
    }

    fn server_at(&self, word: &str) -> Option<NodeName> {
        let mut address = word.parse::<NodeAddress>().ok().filter(|_| word.contains(':'))?;
        if let Some(Entity::Host(host)) = self.host(address.host.as_str()) {
            address.host = host;
        }
        self.inventory.clusters.iter().find_map(|(name, cluster)| {
            let server = cluster.servers.iter().find(|server| server.address == address)?;
            Some(NodeName::Server(name.clone(), server.number))
        })
    }

    /// Returns the nodes that a number names, with or without a prefix such as `No.` or `slave`.
    fn nodes_by_number(&self, cluster: Option<&ClusterName>, word: &str) -> Vec<NodeName> {
        let prefix = word.trim_end_matches(|c: char| c.is_ascii_digit());
        let Ok(number) = word[prefix.len()..].parse::<u32>() else { return Vec::new() };
        let kind = match prefix.trim_end_matches(['.', '-', '/', ':']).to_lowercase().as_str() {
            "" if prefix.is_empty() => None,
            "no" => Some(Kind::Server),
            noun => match Kind::from_noun(noun) {
                kind @ Some(Kind::Server | Kind::Slave) => kind,
                _ => return Vec::new(),
            },
        };
        let clusters = self.inventory.clusters.keys().filter(|name| cluster.is_none_or(|own| own == *name));
        let servers = clusters.filter(|name| self.inventory.server(name, MemberNo(number)).is_some());
        let servers = servers.map(|name| NodeName::Server(name.clone(), MemberNo(number)));
        let nodes = servers.chain(self.inventory.slave_node(SlaveId(number)));
        nodes.filter(|node| kind.is_none_or(|kind| Kind::of_node(node) == kind)).collect()
    }

    /// Resolves the words of a line together, because a noun or a cluster narrows the number after it. `kind`
    /// is a noun that precedes the words. Also returns a last noun that no name follows.
    pub(crate) fn mentions(&self, words: &[String], mut kind: Option<Kind>) -> (Vec<Mention>, Option<Kind>) {
        let (mut found, mut resolver, mut unused) = (Vec::new(), *self, kind);
        let (mut is_after_cluster, mut typed_noun) = (false, None);
        let parts = |word: &'_ String| {
            if let Some(hosts) = self.hosts_in_range(word) {
                return hosts;
            }
            let is_list = self.is_name(word) || word.split(',').all(|item| item.parse::<u32>().is_ok());
            let parts = word.split(|c| is_list && c == ',').filter(|part| !is_list || !part.is_empty());
            parts.map(str::to_owned).collect::<Vec<_>>()
        };
        for word in words.iter().flat_map(parts) {
            let mut meanings = resolver.meanings(&word);
            if let Some(noun) = Kind::from_noun(&word).filter(|_| meanings.is_empty()) {
                (kind, unused, typed_noun) = (Some(noun), Some(noun), Some(noun));
                continue;
            }
            if word == "all" && meanings.is_empty() {
                let mention =
                    |entity: Entity| Mention { word: entity.to_string(), kind, meanings: vec![entity] };
                found.extend(self.all_of_kind(Kind::Host).into_iter().map(mention));
                continue;
            }
            let is_number = word.parse::<u32>().is_ok();
            // A noun tells things of the same name apart.
            match typed_noun.or(kind.filter(|_| is_number)) {
                Some(Kind::Host) => meanings = resolver.host(&word).map_or(meanings, |host| vec![host]),
                Some(Kind::Server | Kind::Slave) if is_number => {
                    meanings = resolver.nodes_named(&word).into_iter().map(Entity::Node).collect();
                }
                _ => {}
            }
            let wanted = match kind {
                Some(Kind::Server | Kind::Slave) => kind,
                Some(Kind::Cluster) => Some(Kind::Server),
                _ => is_after_cluster.then_some(Kind::Server),
            };
            if let Some(wanted) = wanted.filter(|_| is_number) {
                meanings.retain(|entity| entity.kind() == wanted || !matches!(entity, Entity::Node(_)));
            }
            if let [Entity::Cluster(name)] = &meanings[..] {
                resolver.cluster = self.cluster_named(name.as_str());
                is_after_cluster = true;
            }
            // `servers c0` still means the servers.
            unused = unused
                .filter(|_| matches!(meanings[..], [Entity::Cluster(_)]) && kind != Some(Kind::Cluster));
            found.push(Mention { word, kind, meanings });
        }
        (found, unused)
    }

    /// Returns all registered things of a kind.
    pub(crate) fn all_of_kind(&self, kind: Kind) -> Vec<Entity> {
        let inventory = self.inventory;
        match kind {
            Kind::Cluster => inventory.clusters.keys().cloned().map(Entity::Cluster).collect(),
            Kind::Host => inventory.hosts.keys().cloned().map(Entity::Host).collect(),
            Kind::Group => {
                let groups: BTreeSet<&String> =
                    inventory.hosts.values().flat_map(|host| &host.group).gather();
                groups.into_iter().cloned().map(Entity::Group).collect()
            }
            Kind::Server | Kind::Slave => {
                let nodes = inventory.node_names().into_iter().filter(|node| Kind::of_node(node) == kind);
                nodes.map(Entity::Node).collect()
            }
        }
    }

    /// Resolves words that must all name something.
    pub(crate) fn all(&self, words: &[String], kind: Option<Kind>) -> Result<Vec<Entity>, CommandError> {
        let (mentions, unused) = self.mentions(words, kind);
        let mut entities: Vec<Entity> = Vec::new();
        for mention in &mentions {
            let entity = match &mention.meanings[..] {
                [] => {
                    let apps = applications::named(self.inventory, self.cluster, &mention.word);
                    applications::check_one_cluster(&mention.word, &apps)?;
                    let [app] = &apps[..] else { return Err(self.unknown(mention)) };
                    entities
                        .extend(applications::slaves_of(self.inventory, app).into_iter().map(Entity::Node));
                    continue;
                }
                [entity] => entity,
                several => return Err(ambiguous(&mention.word, several)),
            };
            // `c0 1` means one server, and not the cluster as well.
            if let Entity::Node(node) = entity
                && mention.is_number()
            {
                entities.retain(|earlier| *earlier != Entity::Cluster(node.cluster().clone()));
            }
            match (mention.kind.filter(|typed| Some(*typed) != kind), entity) {
                (Some(wanted @ (Kind::Server | Kind::Slave)), _) => {
                    let nodes = entity.nodes(self.inventory).into_iter();
                    entities.extend(nodes.filter(|node| Kind::of_node(node) == wanted).map(Entity::Node));
                }
                _ => entities.push(entity.clone()),
            }
        }
        match unused.filter(|_| unused != kind) {
            Some(kind) if mentions.is_empty() => entities = self.all_of_kind(kind),
            // `c0 slaves`
            Some(kind @ (Kind::Server | Kind::Slave)) => {
                let nodes = entities.iter().flat_map(|entity| entity.nodes(self.inventory));
                entities = nodes.filter(|node| Kind::of_node(node) == kind).map(Entity::Node).collect();
            }
            _ => {}
        }
        Ok(entities)
    }

    /// Returns the error for a word that names nothing, with the most similar names.
    pub(crate) fn unknown(&self, Mention { word, kind, .. }: &Mention) -> CommandError {
        let (message, name, kinds, noun): (_, _, &[Kind], _) = match (word.strip_prefix('@'), kind) {
            (Some(group), _) => ("group", group, &[Kind::Group], "host"),
            (None, Some(Kind::Slave)) => ("slave", word.as_str(), &[Kind::Slave], "slave"),
            (None, Some(Kind::Cluster)) => ("cluster", word, &[Kind::Cluster], "cluster"),
            _ if word.contains('/') || word.parse::<u32>().is_ok() => {
                ("member", word, &[Kind::Server, Kind::Slave], "instance")
            }
            _ => ("host", word, &[Kind::Host, Kind::Cluster], "host"),
        };
        let known = kinds.iter().flat_map(|kind| self.all_of_kind(*kind)).map(|entity| entity.to_string());
        let is_open = message == "host" && kind.is_none();
        let nouns = Kind::ALL.into_iter().filter(|_| is_open).map(|kind| kind.noun().to_owned());
        if let [noun] = &nearest(word, nouns)[..] {
            let error =
                CommandError::new(&codes::UNKNOWN_NAME, format!("'{word}' is not a noun or registered name"));
            return error.now_unchanged().next(remedy::replace(word, [noun]));
        }
        let (message, more) = if is_open { ("host or cluster", "list cluster") } else { (message, "") };
        CommandError::unchanged(&codes::UNKNOWN_NAME, format!("{message} {name} is not registered"))
            .next(remedy::similar_names(word, known, noun))
            .also(more)
    }
}

/// Returns the error for a word with several meanings. The runner turns each choice into a whole line.
pub(crate) fn ambiguous(word: &str, meanings: &[Entity]) -> CommandError {
    let descriptions = meanings.iter().map(|entity| match entity {
        Entity::Node(node) => node.spoken(),
        other => format!("{} {other}", other.kind().noun()),
    });
    let message = format!("'{word}' is ambiguous: {}", descriptions.collect::<Vec<_>>().join(", "));
    CommandError::unchanged(&codes::AMBIGUOUS, message).next(remedy::replace(word, meanings))
}

/// The hosts and nodes that a list of words names. `nodes` does not include the nodes of a selected host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct SelectorMatches {
    pub hosts: BTreeSet<HostAddress>,
    pub nodes: BTreeSet<NodeName>,
}

impl SelectorMatches {
    /// `kind` is the noun that precedes the words, if the command has one.
    pub(crate) fn parse(
        resolver: Resolver<'_>,
        words: &[String],
        kind: Option<Kind>,
    ) -> Result<Self, CommandError> {
        let mut selected = SelectorMatches::default();
        for entity in resolver.all(words, kind)? {
            match entity {
                Entity::Host(_) | Entity::Group(_) => selected.hosts.extend(entity.hosts(resolver.inventory)),
                Entity::Cluster(_) | Entity::Node(_) => {
                    selected.nodes.extend(entity.nodes(resolver.inventory))
                }
            }
        }
        Ok(selected)
    }

    /// Returns whether the node is selected, either directly or through its host.
    pub(crate) fn means(&self, inventory: &Inventory, node: &NodeName) -> bool {
        self.nodes.contains(node) || inventory.host_of(node).is_some_and(|host| self.hosts.contains(&host))
    }

    /// Returns the selected hosts and the hosts of the selected nodes.
    pub(crate) fn all_hosts(&self, inventory: &Inventory) -> BTreeSet<HostAddress> {
        let of_nodes = self.nodes.iter().filter_map(|node| inventory.host_of(node));
        self.hosts.iter().cloned().chain(of_nodes).gather()
    }
}
