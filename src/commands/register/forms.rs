//! Reads the short forms of `register`.

use crate::errors::CommandError;
use crate::words::shared_forms;
use crate::words::spellings::{self, has};
use crate::words::syntax::{Clues, Context, Implied, Outline, slots};
use crate::words::target::Kind;

/// The default port of a pair's upstream. The legacy `--server-address` flag did not require a port.
const MEMCACHED_PORT: u16 = 11211;

const PROTOCOLS: &str = "redis memcached memcache";

pub(crate) fn implied_noun(clues: &Clues, context: &Context) -> Implied {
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

/// Refuses to take a noun or a protocol for a new host. The full form keeps its meaning. A script
/// may rely on one such name, but a protocol with a noun, as in `add memcached proxy`, describes a pair.
pub(crate) fn host(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let is_own = |word: &str| {
        (spellings::noun(word).is_some() || has(PROTOCOLS, &word.to_lowercase()))
            && !context.resolver().is_name(word)
    };
    let is_protocol = |word: &str| has(PROTOCOLS, &word.to_lowercase());
    let describes_pair = outline
        .bare
        .windows(2)
        .any(|two| is_protocol(&two[0]) && !is_protocol(&two[1]) && two.iter().all(|word| is_own(word)));
    if (!context.is_script || describes_pair)
        && let Some(word) = outline.bare.iter().find(|word| is_own(word.as_str()))
    {
        let message = format!("'{word}' has a meaning in dkc; if it is a host, type register host {word}");
        return Err(
            CommandError::usage(message).next("help register slave\nhelp register pair\nhelp register host")
        );
    }
    if let [noun, name] = &outline.bare[..]
        && noun == "app"
    {
        outline.notes.push(format!("app and {name} are hosts here; an application needs --on HOST"));
    }
    shared_forms::with_login(outline, context)
}

pub(crate) fn pair(mut outline: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    // In `add pair 0 redis 6382`, the last number is a port, because the slave is already named.
    if let [before @ .., protocol, port] = &outline.bare[..]
        && (!before.is_empty() || outline.has("id"))
        && has(PROTOCOLS, protocol)
        && !context.resolver().is_name(protocol)
        && port.parse::<u16>().is_ok()
    {
        let option = if protocol == "redis" { "--redis" } else { "--memcached" };
        let (kept, port) = (before.len(), port.clone());
        outline.bare.truncate(kept);
        outline.unknown.push((option.into(), Some(port)));
    }
    with_bare_port(&mut outline, context)?;
    if let Some(address) = outline.take_unknown("--server-address") {
        let port = if address.contains(':') { String::new() } else { format!(":{MEMCACHED_PORT}") };
        outline.set("upstream", address + &port);
    }
    with_protocol(&mut outline);
    Ok(vec![outline])
}

/// Reads a number after the slave's id as the port. It needs a protocol, because memcached's, the default,
/// would be a surprise in `add pair 0 6382`.
fn with_bare_port(pair: &mut Outline, context: &Context) -> Result<(), CommandError> {
    let is_number = |word: &str| word.parse::<u32>().is_ok() && !context.resolver().is_cluster(word);
    let mut numbers = Vec::from_iter(pair.slots().slave.and_then(|arg| pair.value(arg)));
    numbers.extend(pair.bare.iter().filter(|word| is_number(word.as_str())));
    let [id, port] = numbers[..] else { return Ok(()) };
    if id == port || port.parse::<u16>().is_err() || pair.has("listen") || !pair.unknown.is_empty() {
        return Ok(());
    }
    if !pair.has("protocol") {
        let message = format!(
            "port {port} needs a protocol before it: add pair {id} redis {port}, or add pair {id} memcached {port}"
        );
        return Err(CommandError::usage(message).next("help register pair"));
    }
    let port = port.clone();
    pair.bare.retain(|word| *word != port);
    pair.set("listen", format!("127.0.0.1:{port}"));
    Ok(())
}

/// Reads `register slave --redis 6379` as a slave and its pair.
pub(crate) fn slave_with_pair(mut slave: Outline, context: &Context) -> Result<Vec<Outline>, CommandError> {
    let Some(pair) = slave.commands[0].find_subcommand("pair") else { return Ok(vec![slave]) };
    let mut pair = Outline::from_arguments(vec![slave.commands[0], pair], Vec::new(), context);
    if let Some(at) = slave.bare.windows(2).position(|two| two[0] == "port" && two[1].parse::<u16>().is_ok())
    {
        let port = slave.bare.drain(at..at + 2).nth(1);
        slave.unknown.push(("--port".into(), port));
    }
    let named = slave.bare.iter().position(|word| has(PROTOCOLS, word) && !context.resolver().is_name(word));
    // In a script, an earlier line may still register a host of this name.
    if let Some(at) = named.filter(|_| !context.is_script) {
        if !slave.unknown.iter().any(|(name, _)| has("--port -p", name)) {
            let message =
                format!("{} is a protocol and needs a port, as in add slave redis port 6380", slave.bare[at]);
            return Err(CommandError::usage(message).next("help register slave\nhelp register pair"));
        }
        let protocol = slave.bare.remove(at);
        slave.unknown.push(("--protocol".into(), Some(protocol)));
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
