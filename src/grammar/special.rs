//! Reads the forms that only one command has, such as `USER@HOST` and the syntax of dkc's predecessors.

use dkc_base::ids::NodeAddress;
use dkc_inventory::edit::spare_hosts;
use dkc_inventory::model::NodeName;

use super::outline::Outline;
use super::path::is_parameter;
use super::{Context, Words, mistake, tree};
use crate::error::CommandError;
use crate::spellings::has;
use crate::target::{Entity, Kind};

/// The default port of a pair's upstream. The legacy `--server-address` flag did not require a port.
const MEMCACHED_PORT: u16 = 11211;

/// Removes the `dkc` or `try:` that comes along when a line is pasted from advice or from a manual.
pub fn without_decoration(words: &[String], is_valid: bool) -> Words {
    if is_valid {
        return words.to_vec();
    }
    let start = words.iter().take_while(|word| has("dkc (dkc) try: → $", word)).count();
    words[start.min(words.len().saturating_sub(1))..].to_vec()
}

/// Returns whether the line is `logs -n 100`, as for journalctl and tail.
pub fn has_line_count(outline: &Outline, context: &Context) -> bool {
    let cluster = outline.slots().cluster.and_then(|arg| outline.value(arg));
    let is_count = |word: &String| {
        word.parse::<u32>().is_ok() && !context.inventory.clusters.keys().any(|name| name.as_str() == word)
    };
    outline.verb() == "logs" && cluster.is_some_and(is_count)
}

/// Returns the outlines of the commands that a line stands for.
pub fn outlines(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    if has_line_count(&outline, context) {
        let count = outline.options.extract_if(.., |(arg, _)| arg.get_short() == Some('n')).last();
        outline.set("lines", count.map(|(_, values)| values.concat()).unwrap_or_default());
    }
    match (outline.verb(), outline.command().get_name()) {
        ("start" | "stop" | "restart" | "metrics", _) => return by_cluster(outline, context),
        ("register", "slave") => return Ok(with_pair(outline, context)),
        ("register" | "modify", "host") => with_login(&mut outline),
        ("register", "pair") => {
            if let Some(address) = outline.take_unknown("--server-address") {
                let port = if address.contains(':') { String::new() } else { format!(":{MEMCACHED_PORT}") };
                outline.set("upstream", address + &port);
            }
            with_protocol(&mut outline);
        }
        ("show" | "list", "config") => outline.bare.retain(|word| !is_parameter(word)),
        ("modify" | "register", "config" | "cluster") => with_joined_settings(&mut outline.bare),
        ("grow", _) => with_count(&mut outline, context)?,
        ("replace", _) => without_second_port(&mut outline),
        ("prometheus", _) => outline.bare.retain(|word| word != "config"),
        ("restore", _) => outline.bare.retain(|word| word != "backup"),
        ("push" | "pull", _) => with_scp_paths(&mut outline, context),
        ("ring", _) if outline.bare.iter().any(|word| word == "split") => {
            let tablet = outline.bare.extract_if(.., |word| word.parse::<u16>().is_ok()).last();
            tablet.into_iter().for_each(|tablet| outline.set("tablet", tablet));
        }
        ("data", "keys") => {
            let prefix = outline.bare.last().and_then(|word| word.strip_suffix('*')).map(str::to_owned);
            if let Some(prefix) = prefix.filter(|prefix| !prefix.contains(['*', '?', '[', '\\'])) {
                outline.bare.pop();
                outline.set("prefix", prefix);
            }
        }
        _ => {}
    }
    Ok(vec![outline])
}

/// Splits a command whose targets are both servers and slaves, or servers of several clusters. The servers
/// come first, because only their plan can be refused.
fn by_cluster(outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let (inventory, resolver) = (&context.inventory, context.resolver());
    let (mentions, _) = resolver.mentions(&outline.bare, outline.kind);
    let entities: Vec<&Entity> =
        mentions.iter().filter(|item| item.meanings.len() == 1).flat_map(|item| &item.meanings).collect();
    let has_noun =
        outline.commands.len() > 1 && outline.named > 1 || mentions.iter().any(|item| item.kind.is_some());
    let mut nodes: Vec<NodeName> = entities
        .iter()
        .filter(|item| item.kind() != Kind::Cluster)
        .flat_map(|item| item.nodes(inventory))
        .collect();
    let clusters: Vec<&Entity> =
        entities.iter().copied().filter(|item| item.kind() == Kind::Cluster).collect();
    let named = outline.slots().cluster.and_then(|arg| outline.value(arg));
    let mut given = clusters.iter().map(ToString::to_string).chain(named.cloned());
    if let Some(given) = given.next().filter(|_| entities.iter().any(|entity| entity.is_place())) {
        nodes.retain(|node| node.cluster().as_str() == given);
    }
    if has_noun || nodes.is_empty() || entities.len() < mentions.len() || clusters.len() > 1 {
        return Ok(vec![outline]);
    }
    nodes.sort();
    nodes.dedup();
    let is_together = |a: &NodeName, b: &NodeName| {
        a.is_server() == b.is_server() && (!a.is_server() || a.cluster() == b.cluster())
    };
    let part = |nodes: &[NodeName]| {
        let mut part = outline.clone();
        if let Some(noun) =
            outline.commands[0].find_subcommand(if nodes[0].is_server() { "cluster" } else { "slave" })
        {
            part = Outline::from_arguments(vec![outline.commands[0], noun], outline.rest.clone(), context);
            // An option such as `--rolling` concerns only the servers.
            let is_of_servers = |name: &str| {
                let servers = outline.commands[0].find_subcommand("cluster");
                servers.is_some_and(|item| tree::option(item, name.trim_start_matches('-')).is_some())
            };
            part.unknown.retain(|(name, _)| !is_of_servers(name));
        }
        part.bare = nodes.iter().map(|node| Entity::Node(node.clone()).to_string()).collect();
        part
    };
    if let Some(unknown) = clusters
        .first()
        .and_then(|cluster| nodes.iter().find(|item| item.cluster().as_str() != cluster.to_string()))
    {
        return Err(mistake::two_clusters(&outline, &unknown.to_string()));
    }
    Ok(nodes.chunk_by(is_together).map(part).collect())
}

/// Reads `register slave --redis 6379` as a slave and its pair.
fn with_pair(mut slave: Outline, context: &Context) -> Vec<Outline> {
    let Some(pair) = slave.commands[0].find_subcommand("pair") else { return vec![slave] };
    let mut pair = Outline::from_arguments(vec![slave.commands[0], pair], Vec::new(), context);
    pair.unknown =
        slave.unknown.extract_if(.., |(name, _)| has("--redis --memcached --listen", name)).collect();
    if pair.unknown.is_empty() {
        return vec![slave];
    }
    pair.take_unknown("--listen").into_iter().for_each(|address| pair.set("listen", address));
    with_protocol(&mut pair);
    let next = context.inventory.slaves.keys().filter(|id| **id < dkc_cluster::meta::ENROLLED_ID_FIRST).max();
    let given = slave.slots().slave.and_then(|arg| slave.value(arg)).cloned();
    let id = given.unwrap_or_else(|| {
        let id = next.map_or(0, |id| id.0 + 1).to_string();
        slave.set("id", &id);
        id
    });
    pair.set("id", id);
    // A dry run registers no slave that could take the pair.
    if slave.has("dry-run") { vec![slave] } else { vec![slave, pair] }
}

/// Reads `--redis PORT` and `--memcached PORT` as `launch` does.
fn with_protocol(pair: &mut Outline) {
    for (option, flags) in [("--redis", "redis"), ("--memcached", "memcache")] {
        let Some(address) = pair.take_unknown(option) else { continue };
        let is_port = address.parse::<u16>().is_ok();
        pair.set("listen", if is_port { format!("127.0.0.1:{address}") } else { address });
        pair.set("protocol", flags);
        let one_slot =
            tree::option(pair.command(), "one-slot").filter(|_| flags == "redis" && !pair.has("spread"));
        pair.options.extend(one_slot.filter(|arg| !pair.has_option(arg)).map(|arg| (arg, Vec::new())));
    }
}

/// Reads `USER@HOST`, if all hosts name the same user.
fn with_login(outline: &mut Outline) {
    let user_of = |word: &String| Some(word.split_once('@')?.0.to_owned()).filter(|user| !user.is_empty());
    let Some(user) = outline.bare.first().and_then(user_of) else { return };
    if outline.bare.iter().all(|word| user_of(word).as_ref() == Some(&user)) {
        outline.bare.iter_mut().for_each(|word| drop(word.drain(..=user.len())));
        outline.set("user", user);
    }
}

/// Reads `log_level debug` as `log_level=debug`.
fn with_joined_settings(words: &mut Words) {
    while let Some(at) = words.windows(2).position(|two| is_parameter(&two[0]) && !two[0].contains('=')) {
        let value = words.remove(at + 1);
        words[at] += &format!("={value}");
    }
}

/// Reads `grow --count 2 @GROUP` as that many free hosts.
fn with_count(outline: &mut Outline, context: &Context) -> Result<(), CommandError> {
    let Some(count) =
        outline.take_unknown("--count --servers --by").and_then(|item| item.parse::<usize>().ok())
    else {
        return Ok(());
    };
    let (inventory, resolver) = (&context.inventory, context.resolver());
    let (clusters, mut pool): (Vec<Entity>, Vec<Entity>) =
        resolver.all(&outline.bare, None)?.into_iter().partition(|entity| entity.kind() == Kind::Cluster);
    if pool.is_empty() {
        pool = resolver.all_of_kind(Kind::Host);
    }
    let hosts = pool.iter().flat_map(|entity| entity.hosts(inventory)).collect();
    let named = clusters
        .first()
        .map(ToString::to_string)
        .or_else(|| outline.value(outline.slots().cluster?).cloned());
    let cluster = named.and_then(|name| name.parse().ok()).or_else(|| context.likely_cluster().cloned());
    let spares = cluster.map(|name| spare_hosts(inventory, &name, &hosts)).unwrap_or_default();
    if spares.len() < count {
        return Err(mistake::too_few_spares(count, spares.len()));
    }
    let chosen = spares.iter().take(count).map(ToString::to_string);
    outline.bare = clusters.iter().map(ToString::to_string).chain(chosen).collect();
    Ok(())
}

/// Drops the second address in `replace --address 192.168.1.109:24222 192.168.1.109:24223`. The PAXOS shell
/// used it for UDP.
fn without_second_port(outline: &mut Outline) {
    let host =
        |word: &String| word.parse::<NodeAddress>().ok().filter(|_| word.contains(':')).map(|item| item.host);
    let given = tree::option(outline.command(), "address").and_then(|arg| outline.value(arg)).and_then(host);
    if given.is_some() && outline.has("no") {
        outline.bare.retain(|word| host(word) != given);
    }
}

/// Reads `push FILE HOST:PATH` and `pull HOST:PATH DIR`, as scp does.
fn with_scp_paths(outline: &mut Outline, context: &Context) {
    let remote = |word: &String| {
        word.split_once(':')
            .filter(|(name, _)| context.resolver().is_name(name))
            .map(|(a, b)| (a.into(), b.into()))
    };
    outline.bare = match (outline.verb(), &outline.bare[..]) {
        ("push", [file, to]) => remote(to).map(|(host, path)| vec![host, file.clone(), path]),
        ("pull", [from, dir]) => remote(from).map(|(host, path)| vec![host, path, dir.clone()]),
        _ => None,
    }
    .unwrap_or_else(|| outline.bare.clone());
}
