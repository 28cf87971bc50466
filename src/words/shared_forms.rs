//! Reads the short forms that several commands have. Each names its function in its declaration.

use dkc_base::ordering::Order;
use dkc_inventory::model::NodeName;

use crate::errors::CommandError;
use crate::words::syntax::{Context, Mark, Outline, Owner, is_parameter, slots};
use crate::words::target::{Entity, Kind, Mention};

/// Splits a command whose targets are both servers and slaves, or servers of several clusters. The servers
/// come first, because only their plan can be refused.
pub(crate) fn by_cluster(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    // Slaves have no `--rolling`, so the target after such a flag was taken for its value.
    let servers = outline.commands[0].find_subcommand("cluster");
    for (name, value) in &mut outline.unknown {
        let option = servers.and_then(|command| slots::option(command, name.trim_start_matches('-')));
        if option.is_some_and(|option| !slots::takes_value(option)) {
            outline.bare.extend(value.take());
        }
    }
    let (inventory, resolver) = (&context.inventory, context.resolver());
    let (mentions, last_noun) = resolver.mentions(&outline.bare, outline.kind);
    let entities: Vec<&Entity> =
        mentions.iter().filter(|item| item.meanings.len() == 1).flat_map(|item| &item.meanings).collect();
    let has_noun = outline.commands.len() > 1 && outline.named > 1
        || last_noun.is_some()
        || mentions.iter().any(|item| item.kind.is_some());
    let mut nodes: Vec<NodeName> = entities
        .iter()
        .filter(|item| item.kind() != Kind::Cluster)
        .flat_map(|item| item.nodes(inventory))
        .collect();
    let clusters: Vec<&Entity> =
        entities.iter().copied().filter(|item| item.kind() == Kind::Cluster).collect();
    let named = outline.slots().cluster.and_then(|arg| outline.value(arg));
    let mut given = clusters.iter().map(ToString::to_string).chain(named.cloned());
    if let Some(given) = given.next() {
        nodes.retain(|node| {
            node.cluster().as_str() == given || entities.contains(&&Entity::Node(node.clone()))
        });
    }
    let has_number = outline.has("no") || outline.has("id");
    if has_noun || has_number || nodes.is_empty() || entities.len() < mentions.len() || clusters.len() > 1 {
        return Ok(vec![outline]);
    }
    nodes.order();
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
                servers.is_some_and(|item| slots::option(item, name.trim_start_matches('-')).is_some())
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
        return Err(outline.two_clusters(&unknown.to_string()));
    }
    let mut parts: Vec<Outline> = nodes.chunk_by(is_together).map(part).collect();
    let is_idle = |place: &&&Entity| {
        place.is_place() && !place.nodes(inventory).iter().any(|node| nodes.contains(node))
    };
    let idle = entities.iter().filter(is_idle).filter(|_| !outline.bare.iter().any(|word| word == "all"));
    parts[0].notes.extend(idle.map(|place| format!("{place} has no node that this command works on")));
    Ok(parts)
}

/// Reads `USER@HOST`, if all hosts name the same user.
pub(crate) fn with_login(mut outline: Outline, _: &Context) -> Result<Vec<Outline>, CommandError> {
    let user_of = |word: &String| Some(word.split_once('@')?.0.to_owned()).filter(|user| !user.is_empty());
    if let Some(user) = outline.bare.first().and_then(user_of)
        && outline.bare.iter().all(|word| user_of(word).as_ref() == Some(&user))
    {
        outline.bare.iter_mut().for_each(|word| drop(word.drain(..=user.len())));
        outline.set("user", user);
    }
    Ok(vec![outline])
}

/// Reads `log_level debug` as `log_level=debug`. A setting of Redis becomes the parameter that does the
/// same. If there is none, the command names the closest equivalent.
pub(crate) fn with_parameters(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let is_foreign = |word: &str| super::foreign_settings::explanation(word, &context.inventory).is_some();
    let takes_foreign = !outline.is(Mark::Registers);
    outline.join_settings(|word| {
        (is_parameter(&word.replace('-', "_")) || takes_foreign && is_foreign(word))
            && !context.resolver().is_full_name(word)
            && !context.is_config(word)
    });
    for word in &mut outline.bare {
        let Some((name, value)) = word.split_once('=') else { continue };
        let own = name.replace('-', "_");
        if is_parameter(&own) {
            *word = format!("{own}={value}");
        } else if let Some(assignment) = super::foreign_settings::as_parameter(name, value) {
            *word = assignment;
        }
    }
    Ok(vec![outline])
}

/// Leaves a line such as `ping` or `info memory` to Redis, unless it names a target.
pub(crate) fn redis_without_target(_: &str, arguments: &[String], context: &Context) -> Owner {
    let (mentions, _) = context.resolver().mentions(arguments, None);
    let is_target =
        |first: &Mention| !first.meanings.is_empty() && (first.kind.is_some() || !first.is_number());
    Owner::redis_if(!mentions.first().is_some_and(is_target))
}
