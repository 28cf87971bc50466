//! Reads the short forms of `register`.

use crate::error::CommandError;
use crate::spellings::has;
use crate::syntax::{Clues, Context, Implied, Outline, slots};
use crate::target::Kind;

/// The default port of a pair's upstream. The legacy `--server-address` flag did not require a port.
const MEMCACHED_PORT: u16 = 11211;

pub fn implied_noun(clues: &Clues, context: &Context) -> Implied {
    if clues.has_option("listen protocol") {
        Implied::Subcommand("pair")
    } else if matches!(&clues.bare[..], [name, _, ..] if context.resolver().is_cluster(name)) {
        Implied::Subcommand("cluster")
    } else if clues.kind == Some(Kind::Cluster) || !clues.has_unknown {
        Implied::NoSubcommand
    } else {
        Implied::Subcommand("host")
    }
}

pub fn pair(mut outline: Outline, _: &Context) -> Result<Vec<Outline>, CommandError> {
    if let Some(address) = outline.take_unknown("--server-address") {
        let port = if address.contains(':') { String::new() } else { format!(":{MEMCACHED_PORT}") };
        outline.set("upstream", address + &port);
    }
    with_protocol(&mut outline);
    Ok(vec![outline])
}

/// Reads `register slave --redis 6379` as a slave and its pair.
pub fn slave_with_pair(mut slave: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let Some(pair) = slave.commands[0].find_subcommand("pair") else { return Ok(vec![slave]) };
    let mut pair = Outline::from_arguments(vec![slave.commands[0], pair], Vec::new(), context);
    if let Some(at) = slave.bare.windows(2).position(|two| two[0] == "port" && two[1].parse::<u16>().is_ok())
    {
        let port = slave.bare.drain(at..at + 2).nth(1);
        slave.unknown.push(("--port".into(), port));
    }
    if let Some(port) = slave.take_unknown("--port -p --redis-port") {
        let protocol = slave.take_unknown("--protocol");
        let usual = if port == MEMCACHED_PORT.to_string() { "memcached" } else { "redis" };
        let protocol =
            protocol.as_deref().map_or(usual, |name| if name == "memcache" { "memcached" } else { name });
        slave.unknown.push((format!("--{protocol}"), Some(port)));
    }
    pair.unknown =
        slave.unknown.extract_if(.., |(name, _)| has("--redis --memcached --listen", name)).collect();
    if pair.unknown.is_empty() {
        return Ok(vec![slave]);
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
    if slave.has("dry-run") {
        slave.notes.push("a dry run cannot check the pair, because its slave is not registered".into());
        return Ok(vec![slave]);
    }
    Ok(vec![slave, pair])
}

/// Reads `--redis PORT` and `--memcached PORT` as `launch` does.
fn with_protocol(pair: &mut Outline) {
    for (option, flags) in [("--redis", "redis"), ("--memcached", "memcache")] {
        let Some(address) = pair.take_unknown(option) else { continue };
        let is_port = address.parse::<u16>().is_ok();
        pair.set("listen", if is_port { format!("127.0.0.1:{address}") } else { address });
        pair.set("protocol", flags);
        let one_slot =
            slots::option(pair.command(), "one-slot").filter(|_| flags == "redis" && !pair.has("spread"));
        pair.options.extend(one_slot.filter(|arg| !pair.has_option(arg)).map(|arg| (arg, Vec::new())));
    }
}
