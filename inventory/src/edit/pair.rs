//! Pairs: the address a slave listens on for applications, their namespace, and the store that they move away
//! from.

use std::net::SocketAddr;

use dkc_core::config::{Pair, PairCache, PasswordHash, Protocol, Upstream, UpstreamAccess, UpstreamWrites};
use dkc_core::ids::{Namespace, NodeAddress, SlaveId};

use super::unknown::unknown_slave;
use super::{Change, EditError, Edited, check_listen};
use crate::model::{Inventory, Slave};

/// `register pair --id N [--listen ADDRESS:PORT] [--password] [--protocol memcache|redis] [--namespace NS]
/// [--upstream HOST:PORT]`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegisterPair {
    /// The slave that will listen.
    pub id: SlaveId,
    /// Address and port, or the path of a Unix socket; `None`: the protocol's usual port on 127.0.0.1.
    pub listen: Option<String>,
    /// `None`: memcache.
    pub protocol: Option<Protocol>,
    /// `None`: `default`.
    pub namespace: Option<Namespace>,
    /// An existing memcached or Redis.
    pub upstream: Option<NodeAddress>,
    /// `None`: to the cluster only.
    pub upstream_writes: Option<UpstreamWrites>,
    /// How the upstream is reached.
    pub upstream_access: UpstreamAccess,
    /// Any replica answers reads, with what is older than this.
    pub staleness_max_ms: Option<u32>,
    /// What was read is answered again from memory.
    pub cache: Option<PairCache>,
    /// Of a new password. A pair that has one keeps it.
    pub password: Option<PasswordHash>,
}

/// `modify pair`. `None` keeps a value. Takes effect with the next deploy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ModifyPair {
    /// The slave of the pair.
    pub id: SlaveId,
    /// The pair's listen address; None = the only pair.
    pub listen: Option<String>,
    /// Address and port, or the path of a Unix socket.
    pub new_listen: Option<String>,
    /// What applications speak.
    pub protocol: Option<Protocol>,
    /// Where the keys of the pair live; the old namespace keeps its data.
    pub namespace: Option<Namespace>,
    /// An existing memcached or Redis.
    pub upstream: Change<NodeAddress>,
    /// Refused without an upstream.
    pub upstream_writes: Option<UpstreamWrites>,
    /// How the upstream is reached.
    pub upstream_access: UpstreamAccess,
    /// Reset: the leader answers reads.
    pub staleness_max_ms: Change<u32>,
    /// Reset: nothing is cached.
    pub cache: Change<PairCache>,
    /// Of a new password. Reset: none, and no TLS.
    pub password: Change<PasswordHash>,
}

/// `unregister pair`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnregisterPair {
    /// The slave of the pair.
    pub id: SlaveId,
    /// The pair's listen address; None = the only pair.
    pub listen: Option<String>,
}

/// Adds a pair. Refused where another slave of the same host listens.
pub fn register_pair(inventory: &Inventory, request: &RegisterPair) -> Result<Edited, EditError> {
    let slave = slave(inventory, request.id)?;
    let protocol = request.protocol.unwrap_or(Protocol::Memcache);
    let listen = request.listen.clone().unwrap_or_else(|| protocol.default_listen().into());
    let mut pair = Pair::new(listen, protocol, request.namespace.clone().unwrap_or_default());
    pair.upstream = upstream(request.upstream.clone(), request.upstream_writes)?;
    pair.upstream_access = request.upstream_access.clone().if_any();
    pair.staleness_max_ms = request.staleness_max_ms;
    pair.cache = request.cache.clone();
    pair.password_sha256 = request.password;
    if let Some(present) = slave.pairs.iter().find(|p| is_same_listener(&p.listen, &pair.listen)) {
        if pair.password_sha256.is_some() && present.password_sha256.is_some() {
            pair.password_sha256 = present.password_sha256;
        }
        return same_or_different(inventory, request.id, present, &pair);
    }
    check_listen(&pair)?;
    check_free(inventory, request.id, &pair.listen)?;
    let mut after = inventory.clone();
    let pairs = &mut after.slaves.get_mut(&request.id).expect("looked up above").pairs;
    pairs.push(pair);
    check_own(&after.slaves[&request.id], request.id)?;
    let lines = deploy_note(slave, request.id);
    Ok(Edited::from(inventory, after, lines))
}

/// Who is notified of writes is an upstream.
fn upstream(
    address: Option<NodeAddress>,
    writes: Option<UpstreamWrites>,
) -> Result<Option<Upstream>, EditError> {
    match (address, writes) {
        (Some(address), writes) => Ok(Some(Upstream { address, writes: writes.unwrap_or_default() })),
        (None, None) => Ok(None),
        (None, Some(writes)) => Err(EditError::BadValue {
            what: format!("upstream writes '{}'", writes.name()),
            rule: "the pair has no upstream; name it with --upstream HOST:PORT".into(),
        }),
    }
}

fn deploy_note(slave: &Slave, id: SlaveId) -> Vec<String> {
    match slave.deployed {
        Some(_) => vec![format!("slave {id}: run deploy to apply the change")],
        None => Vec::new(),
    }
}

fn same_or_different(
    inventory: &Inventory,
    id: SlaveId,
    present: &Pair,
    wanted: &Pair,
) -> Result<Edited, EditError> {
    if present == wanted {
        let lines = vec![format!("pair {} of slave {id}: already registered", wanted.listen)];
        return Ok(Edited::from(inventory, inventory.clone(), lines));
    }
    let mut differences = Vec::new();
    if present.protocol != wanted.protocol {
        differences.push(format!("current protocol: {}", present.protocol.name()));
    }
    if present.namespace != wanted.namespace {
        differences.push(format!("current namespace: {}", present.namespace));
    }
    if (&present.upstream, &present.upstream_access) != (&wanted.upstream, &wanted.upstream_access) {
        let current = present.upstream.as_ref().map_or("none".into(), upstream_word);
        differences.push(format!("current upstream: {current}"));
    }
    if (present.staleness_max_ms, &present.cache) != (wanted.staleness_max_ms, &wanted.cache) {
        let current = near_words(present).join("; ");
        differences
            .push(format!("currently: {}", if current.is_empty() { "read by the leader" } else { &current }));
    }
    if present.password_sha256 != wanted.password_sha256 {
        let current = if present.password_sha256.is_some() { "a" } else { "no" };
        differences.push(format!("currently: {current} password"));
    }
    Err(EditError::Different {
        what: format!("pair {} of slave {id}", present.listen),
        differences,
        modify: format!("modify pair --id {id} --listen {} …", present.listen),
    })
}

/// `10.0.0.9:11211, writes to both`
pub(crate) fn upstream_word(upstream: &Upstream) -> String {
    let writes = match upstream.writes {
        UpstreamWrites::Cluster => "",
        UpstreamWrites::Both => ", writes to both",
    };
    format!("{}{writes}", upstream.address)
}

/// The word for a pair that has a password.
pub(crate) const PROTECTED: &str = "TLS and a password";

/// How a pair reads, unless it is as usual.
pub(crate) fn near_words(pair: &Pair) -> Vec<String> {
    let any = pair.staleness_max_ms.map(|ms| format!("read any, {ms} ms stale at most"));
    let cache =
        pair.cache.as_ref().map(|cache| format!("cache {} bytes for {} ms", cache.bytes, cache.ttl_ms));
    any.into_iter().chain(cache).collect()
}

/// Changes a pair; its listen address identifies it.
pub fn modify_pair(inventory: &Inventory, request: &ModifyPair) -> Result<Edited, EditError> {
    let present = slave(inventory, request.id)?;
    let index = find(present, request.id, request.listen.as_deref())?;
    let mut after = inventory.clone();
    let mut pair = present.pairs[index].clone();
    pair.listen = request.new_listen.clone().unwrap_or(pair.listen);
    request.password.apply_optional(&mut pair.password_sha256);
    check_listen(&pair)?;
    pair.protocol = request.protocol.unwrap_or(pair.protocol);
    pair.namespace = request.namespace.clone().unwrap_or(pair.namespace);
    let mut address = pair.upstream.as_ref().map(|upstream| upstream.address.clone());
    request.upstream.apply_optional(&mut address);
    // A password is never shown to another server than the one that it was given for.
    let is_same = address.as_ref() == pair.upstream.as_ref().map(|upstream| &upstream.address);
    pair.upstream_access = request
        .upstream_access
        .clone()
        .over(*pair.upstream_access.filter(|_| is_same).unwrap_or_default())
        .if_any();
    let before = pair.upstream.filter(|_| address.is_some()).map(|upstream| upstream.writes);
    pair.upstream = upstream(address, request.upstream_writes.or(before))?;
    request.staleness_max_ms.apply_optional(&mut pair.staleness_max_ms);
    request.cache.apply_optional(&mut pair.cache);
    let changed = after.slaves.get_mut(&request.id).expect("looked up above");
    let listen = pair.listen.clone();
    changed.pairs[index] = pair;
    check_own(changed, request.id)?;
    check_free(&after, request.id, &listen)?;
    Ok(Edited::from(inventory, after, deploy_note(present, request.id)))
}

/// Removes a pair; the slave listens until the next deploy.
pub fn unregister_pair(inventory: &Inventory, request: &UnregisterPair) -> Result<Edited, EditError> {
    let present = slave(inventory, request.id)?;
    let index = find(present, request.id, request.listen.as_deref())?;
    let mut after = inventory.clone();
    after.slaves.get_mut(&request.id).expect("looked up above").pairs.remove(index);
    Ok(Edited::from(inventory, after, deploy_note(present, request.id)))
}

fn slave(inventory: &Inventory, id: SlaveId) -> Result<&Slave, EditError> {
    inventory.slaves.get(&id).ok_or_else(|| unknown_slave(inventory, id))
}

fn find(slave: &Slave, id: SlaveId, listen: Option<&str>) -> Result<usize, EditError> {
    let found = match listen {
        Some(listen) => slave.pairs.iter().position(|p| is_same_listener(&p.listen, listen)),
        None if slave.pairs.len() == 1 => Some(0),
        None => None,
    };
    found.ok_or_else(|| EditError::UnknownPair {
        id,
        listen: listen.map(str::to_owned),
        known: slave.pairs.iter().map(|p| p.listen.clone()).collect(),
    })
}

fn is_same_listener(a: &str, b: &str) -> bool {
    match (a.parse::<SocketAddr>(), b.parse::<SocketAddr>()) {
        (Ok(a), Ok(b)) => a == b,
        _ => a == b,
    }
}

/// Whether one of them keeps the other from listening. `0.0.0.0` is every address of IPv4, `[::]` of both.
fn overlap(a: &str, b: &str) -> bool {
    let (Ok(first), Ok(second)) = (a.parse::<SocketAddr>(), b.parse::<SocketAddr>()) else { return a == b };
    let covers = |one: &SocketAddr, other: &SocketAddr| {
        one.ip().is_unspecified() && (one.is_ipv6() || other.is_ipv4())
    };
    let is_same_place = first.ip() == second.ip() || covers(&first, &second) || covers(&second, &first);
    first.port() == second.port() && is_same_place
}

/// Two slaves on one host cannot listen on the same address.
pub(crate) fn check_free(inventory: &Inventory, id: SlaveId, listen: &str) -> Result<(), EditError> {
    let host = inventory.slaves.get(&id).map(|s| &s.host);
    let listens = |slave: &Slave| slave.pairs.iter().any(|pair| overlap(&pair.listen, listen));
    let mut others = inventory.slaves.iter().filter(|(other, s)| **other != id && Some(&s.host) == host);
    match others.find(|(_, slave)| listens(slave)) {
        Some((by, _)) => Err(EditError::ListenTaken { listen: listen.into(), by: *by }),
        None => Ok(()),
    }
}

/// The options of each pair are possible, the listeners of one slave differ from each other, and none is the
/// upstream of a pair: it would ask itself.
pub(crate) fn check_own(slave: &Slave, id: SlaveId) -> Result<(), EditError> {
    for (index, pair) in slave.pairs.iter().enumerate() {
        if let Some((what, rule)) = pair.fault() {
            return Err(EditError::BadValue { what, rule });
        }
        if slave.pairs[..index].iter().any(|earlier| overlap(&earlier.listen, &pair.listen)) {
            return Err(EditError::ListenTaken { listen: pair.listen.clone(), by: id });
        }
        let Some(upstream) = pair.upstream.as_ref().map(|upstream| upstream.address.to_string()) else {
            continue;
        };
        let is_on_loopback = upstream.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
        let is_own = |own: &str| {
            if is_on_loopback { overlap(own, &upstream) } else { is_same_listener(own, &upstream) }
        };
        if slave.pairs.iter().any(|own| is_own(&own.listen)) {
            return Err(EditError::BadValue {
                what: format!("upstream {upstream}"),
                rule: format!(
                    "slave {id} itself listens there; name the memcached or Redis to move away from"
                ),
            });
        }
    }
    Ok(())
}
