//! Registers, modifies and unregisters pairs. A pair is a slave's listen address together with its protocol,
//! its namespace and, during a migration, its upstream store.

use std::net::SocketAddr;

use dkc_base::ids::{ClusterName, Namespace, NodeAddress, SlaveId};
use dkc_cluster::config::{
    Emulation, Pair, PairCache, PairCertificate, PasswordHash, Protocol, SocketAccess, Upstream,
    UpstreamAccess, UpstreamWrites,
};

use super::next_command::NextCommand;
use super::{Change, EditError, EditOutcome, check_listen, check_not_evicted, known_slave};
use crate::wanted::model::{Inventory, Slave};
use crate::wanted::protection::is_protected;
use crate::wanted::siblings::{adopt_password, share_password, siblings};
use crate::wanted::socket_users::socket_users;

/// `register pair --id N [--listen ADDRESS:PORT] [--password] [--protocol memcache|redis] [--namespace NS]
/// [--upstream HOST:PORT]`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegisterPair {
    /// The slave that will listen.
    pub id: SlaveId,
    /// An address and port, or a Unix socket path. `None` selects the protocol's usual port on 127.0.0.1.
    pub listen: Option<String>,
    /// The protocol that applications use. `None` selects memcached's protocol.
    pub protocol: Option<Protocol>,
    /// The namespace of the pair's keys. `None` selects `default`.
    pub namespace: Option<Namespace>,
    /// An existing memcached or Redis server from which missing keys are fetched.
    pub upstream: Option<NodeAddress>,
    /// Whether writes also go to the upstream. With `None`, they go only to the cluster.
    pub upstream_writes: Option<UpstreamWrites>,
    /// The settings for connecting to the upstream, such as its password.
    pub upstream_access: UpstreamAccess,
    /// If set, any replica may answer reads, with data that is at most this many milliseconds out of date.
    pub staleness_max_ms: Option<u32>,
    /// If set, the slave caches read results in memory.
    pub cache: Option<PairCache>,
    /// The hash of a new password. If the pair already exists with a password, it keeps the old one.
    pub password: Option<PasswordHash>,
    /// Whether the pair may lack a password although all other pairs of its namespace have one.
    pub may_be_open: bool,
    /// The kind of Redis deployment that the pair presents to its clients.
    pub emulate: Option<Emulation>,
    /// Whether the pair is [atomic](Pair::atomic).
    pub is_atomic: bool,
    /// The group whose members may connect to a Unix socket. Without one, only the slave's user may.
    pub socket_group: Option<String>,
    /// The operator's own certificate.
    pub certificate: Option<PairCertificate>,
}

/// `modify pair`. `None` keeps a value. Takes effect with the next deploy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ModifyPair {
    /// The slave that has the pair.
    pub id: SlaveId,
    /// The pair's current listen address. `None` selects the slave's only pair.
    pub listen: Option<String>,
    /// The new address and port, or Unix socket path.
    pub new_listen: Option<String>,
    /// The protocol that applications use.
    pub protocol: Option<Protocol>,
    /// The namespace of the pair's keys. The old namespace keeps its data.
    pub namespace: Option<Namespace>,
    /// An existing memcached or Redis server from which missing keys are fetched.
    pub upstream: Change<NodeAddress>,
    /// Whether writes also go to the upstream. It is refused if the pair has no upstream.
    pub upstream_writes: Option<UpstreamWrites>,
    /// The settings for connecting to the upstream, such as its password.
    pub upstream_access: UpstreamAccess,
    /// The staleness limit for reads from any replica. After a reset, only the leader answers reads.
    pub staleness_max_ms: Change<u32>,
    /// The slave's read cache. A reset turns it off.
    pub cache: Change<PairCache>,
    /// The hash of a new password. A reset turns off both the password and TLS.
    pub password: Change<PasswordHash>,
    /// Whether the pair may lack a password although all other pairs of its new namespace have one.
    pub may_be_open: bool,
    /// The step of a password rotation.
    pub old_password: OldPassword,
    /// The kind of Redis deployment that the pair presents to its clients.
    pub emulate: Change<Emulation>,
    /// Whether the pair is [atomic](Pair::atomic).
    pub is_atomic: Option<bool>,
    /// The group whose members may connect to a Unix socket. After a reset, only the slave's user may.
    pub socket_group: Change<String>,
    /// The operator's own certificate. After a reset, the pair presents the slave's.
    pub certificate: Change<PairCertificate>,
}

/// `unregister pair`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnregisterPair {
    /// The slave that has the pair.
    pub id: SlaveId,
    /// The pair's listen address. `None` selects the slave's only pair.
    pub listen: Option<String>,
}

/// Adds a pair. It is refused if another pair on the same host listens on an overlapping address. A pair that
/// has siblings gets their password instead of the new one.
pub fn register_pair(inventory: &Inventory, request: &RegisterPair) -> Result<EditOutcome, EditError> {
    let slave = known_slave(inventory, request.id)?;
    if !inventory.proxies_of(&slave.cluster).contains(&request.id) {
        let rule = "a backup node can have no pair; register another slave".into();
        return Err(EditError::BadValue { what: format!("slave {}", request.id), rule });
    }
    let protocol = request.protocol.unwrap_or(Protocol::Memcache);
    let listen = request.listen.clone().unwrap_or_else(|| protocol.default_listen().into());
    let mut pair = Pair::new(listen, protocol, request.namespace.clone().unwrap_or_default());
    pair.upstream = upstream_setting(request.upstream.clone(), request.upstream_writes)?;
    pair.upstream_access = request.upstream_access.clone().if_any();
    pair.staleness_max_ms = request.staleness_max_ms;
    pair.atomic = request.is_atomic;
    pair.cache = request.cache.clone();
    pair.password_sha256 = request.password;
    pair.emulate = request.emulate.clone();
    pair.socket_access = SocketAccess::of_new_pair(&pair.listen, request.socket_group.clone());
    pair.certificate = request.certificate.clone().map(Box::new);
    let named = pair.namespace.clone();
    inventory.follow_pair(&slave.cluster, &mut pair);
    if let Some(present) = slave.pairs.iter().find(|p| is_same_listener(&p.listen, &pair.listen)) {
        if pair.password_sha256.is_some() && present.password_sha256.is_some() {
            (pair.password_sha256, pair.old_password_sha256) =
                (present.password_sha256, present.old_password_sha256);
        }
        keep_open_socket(present, &mut pair);
        return require_same_pair(inventory, request.id, present, &pair);
    }
    check_listen(&pair)?;
    check_free(inventory, request.id, &pair.listen)?;
    if !request.may_be_open {
        check_protection(inventory, &slave.cluster, &pair)?;
    }
    check_not_evicted(inventory, &slave.cluster, &pair.namespace)?;
    let shared_with = adopt_password(inventory, &slave.cluster, request.id, &mut pair);
    let (mut after, mut lines) = (inventory.clone(), deploy_note(slave, request.id));
    lines.extend(database_notes(inventory, slave, &pair));
    lines.extend(needless_atomic_note(&pair));
    lines.extend(closed_socket_note(request.id, &pair));
    lines.extend(partial_upstream_note(inventory, slave, request.id, &pair));
    if named != pair.namespace {
        lines.push(format!("note: {named} has moved to {}, so the pair uses that name", pair.namespace));
    }
    let pairs = &mut after.slaves.get_mut(&request.id).expect("looked up above").pairs;
    pairs.push(pair);
    validate_pairs(&after.slaves[&request.id], request.id)?;
    lines.extend(shared_with.map(|other| {
        format!(
            "the pair has the password of its sibling on slave {other}, so that clients can move between them"
        )
    }));
    Ok(EditOutcome::from(inventory, after, lines))
}

/// Refuses a pair without a password if its keys need one so far.
pub(super) fn check_protection(
    inventory: &Inventory,
    cluster: &ClusterName,
    pair: &Pair,
) -> Result<(), EditError> {
    let namespace = inventory.serving_namespace(cluster, &pair.namespace);
    if pair.password_sha256.is_none() && is_protected(inventory.pairs_of(cluster), &namespace) {
        Err(EditError::OpenPair { namespace, is_socket: pair.listen.starts_with('/') })
    } else {
        Ok(())
    }
}

/// Returns a note if only some of the pairs for a namespace and protocol have an upstream. The others would
/// not find a key that is still there.
fn partial_upstream_note(inventory: &Inventory, slave: &Slave, id: SlaveId, pair: &Pair) -> Option<String> {
    let differs = |other_id: SlaveId, other: &Pair| {
        (other_id != id || other.listen != pair.listen)
            && (&other.namespace, other.protocol) == (&pair.namespace, pair.protocol)
            && other.upstream.is_some() != pair.upstream.is_some()
    };
    let mut slaves = inventory.slaves.iter().filter(|(_, other)| other.cluster == slave.cluster);
    let (other_id, Pair { listen, namespace, .. }) =
        slaves.find_map(|(id, other)| Some((id, other.pairs.iter().find(|it| differs(*id, it))?)))?;
    let (has, result) = match pair.upstream {
        Some(_) => ("no upstream", "its clients miss"),
        None => ("an upstream", "only its clients find"),
    };
    Some(format!(
        "note: the pair {listen} of slave {other_id} has {has} for {namespace}, so {result} the keys that are not \
         copied yet"
    ))
}

/// Keeps a socket open to all users if it is so now, and the request names no group.
pub(crate) fn keep_open_socket(present: &Pair, wanted: &mut Pair) {
    if present.socket_access.is_none() && wanted.socket_group().is_none() {
        wanted.socket_access = None;
    }
}

fn closed_socket_note(id: SlaveId, pair: &Pair) -> Option<String> {
    (pair.socket_access.is_some() && pair.socket_group().is_none()).then(|| {
        format!(
            "note: only the slave's user can connect to the socket. To admit a group: modify pair --id {id} \
             --listen {} --socket-group GROUP",
            pair.listen
        )
    })
}

fn needless_atomic_note(pair: &Pair) -> Option<String> {
    (pair.atomic && (pair.namespace.tag().is_some() || pair.cache.is_none()))
        .then(|| "note: --atomic changes nothing here, because the pair's commands are atomic anyway".into())
}

/// Names the other deployed slaves that may have the namespace of a new pair as one of their databases.
pub(super) fn database_notes(inventory: &Inventory, own: &Slave, pair: &Pair) -> Vec<String> {
    let reaches = |slave: &Slave| {
        slave.deployed.is_some()
            && slave.cluster == own.cluster
            && !std::ptr::eq(slave, own)
            && slave.pairs.iter().flat_map(Pair::other_databases).any(|database| database == pair.namespace)
    };
    let note =
        |id| format!("slave {id}: deploy it too, because {} is one of its Redis databases", pair.namespace);
    inventory.slaves.iter().filter(|(_, slave)| reaches(slave)).map(|(id, _)| note(id)).collect()
}

/// Builds a pair's upstream setting. A write mode without an upstream address is refused.
fn upstream_setting(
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
    Vec::from_iter(NextCommand::of_slave(slave, id).map(|next| next.note()))
}

fn require_same_pair(
    inventory: &Inventory,
    id: SlaveId,
    present: &Pair,
    wanted: &Pair,
) -> Result<EditOutcome, EditError> {
    if present == wanted {
        let lines = vec![format!("pair {} of slave {id}: already registered", wanted.listen)];
        return Ok(EditOutcome::from(inventory, inventory.clone(), lines));
    }
    let mut differences = Vec::new();
    if present.protocol != wanted.protocol {
        differences.push(format!("current protocol: {}", present.protocol.name()));
    }
    if present.namespace != wanted.namespace {
        differences.push(format!("current namespace: {}", present.namespace));
    }
    if (&present.upstream, &present.upstream_access) != (&wanted.upstream, &wanted.upstream_access) {
        let current = present.upstream.as_ref().map_or("none".into(), upstream_text);
        differences.push(format!("current upstream: {current}"));
    }
    if (present.staleness_max_ms, &present.cache) != (wanted.staleness_max_ms, &wanted.cache) {
        let current = describe_read_options(present).join("; ");
        differences
            .push(format!("currently: {}", if current.is_empty() { "read by the leader" } else { &current }));
    }
    if present.password_sha256 != wanted.password_sha256 {
        let current = if present.password_sha256.is_some() { "a" } else { "no" };
        differences.push(format!("currently: {current} password"));
    }
    if present.atomic != wanted.atomic {
        differences.push(format!("currently: {}", if present.atomic { "--atomic" } else { "no --atomic" }));
    }
    if present.socket_access != wanted.socket_access {
        differences.push(format!("currently: {}", socket_users(present).unwrap_or("no socket".into())));
    }
    if present.certificate != wanted.certificate {
        let current = present.certificate.as_ref().map_or("the slave's", |files| &files.cert_file);
        differences.push(format!("current certificate: {current}"));
    }
    if present.emulate != wanted.emulate {
        let current = present.emulate.as_ref().map_or("none".into(), Emulation::to_string);
        differences.push(format!("current emulation: {current}"));
    }
    Err(EditError::Different {
        what: format!("pair {} of slave {id}", present.listen),
        differences,
        modify: format!("modify pair --id {id} --listen {} …", present.listen),
    })
}

/// Describes an upstream, for example as `10.0.0.9:11211, writes to both`.
pub(crate) fn upstream_text(upstream: &Upstream) -> String {
    let writes = match upstream.writes {
        UpstreamWrites::Cluster => "",
        UpstreamWrites::Both => ", writes to both",
    };
    format!("{}{writes}", upstream.address)
}

/// The label shown for a pair that has a password.
pub(crate) const TLS_LABEL: &str = "TLS and a password";

/// Describes a pair's read options: stale reads and the cache. The list is empty if it uses neither.
pub(crate) fn describe_read_options(pair: &Pair) -> Vec<String> {
    let any = pair.staleness_max_ms.map(|ms| format!("read any, {ms} ms stale at most"));
    let cache =
        pair.cache.as_ref().map(|cache| format!("cache {} bytes for {} ms", cache.bytes, cache.ttl_ms));
    any.into_iter().chain(cache).collect()
}

/// The label shown for a pair that is in the middle of a rotation.
pub(crate) const ROTATION_LABEL: &str = "also accepts its old password";

/// The treatment of a pair's previous password.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OldPassword {
    /// The pair keeps an old password that it has, unless its password changes.
    #[default]
    Unchanged,
    /// The pair goes on accepting its present password beside the new one.
    Keep,
    /// The pair stops accepting its old password.
    Drop,
}

/// Returns the old password that a pair accepts after `request`.
fn old_password(pair: &Pair, request: &ModifyPair) -> Result<Option<PasswordHash>, EditError> {
    let refuse =
        |rule: &str| Err(EditError::BadValue { what: "--keep-old-password".into(), rule: rule.into() });
    match request.old_password {
        OldPassword::Keep if pair.password_sha256.is_none() => refuse("the pair has no password to keep"),
        OldPassword::Keep if pair.old_password_sha256.is_some() => {
            refuse("the pair already has an old password; drop it first with --reset old-password")
        }
        OldPassword::Keep => Ok(pair.password_sha256),
        OldPassword::Unchanged if request.password == Change::Keep => Ok(pair.old_password_sha256),
        OldPassword::Unchanged | OldPassword::Drop => Ok(None),
    }
}

/// Changes the pair that has the given listen address. A change of the passwords also applies to the pair's
/// siblings.
pub fn modify_pair(inventory: &Inventory, request: &ModifyPair) -> Result<EditOutcome, EditError> {
    let present = known_slave(inventory, request.id)?;
    let index = find_pair_index(present, request.id, request.listen.as_deref())?;
    let mut after = inventory.clone();
    let mut pair = present.pairs[index].clone();
    pair.listen = request.new_listen.clone().unwrap_or(pair.listen);
    pair.old_password_sha256 = old_password(&pair, request)?;
    request.password.apply_optional(&mut pair.password_sha256);
    check_listen(&pair)?;
    pair.protocol = request.protocol.unwrap_or(pair.protocol);
    pair.namespace = request.namespace.clone().unwrap_or(pair.namespace);
    if pair.namespace != present.pairs[index].namespace && !request.may_be_open {
        check_protection(inventory, &present.cluster, &pair)?;
    }
    check_not_evicted(inventory, &present.cluster, &pair.namespace)?;
    let mut address = pair.upstream.as_ref().map(|upstream| upstream.address.clone());
    request.upstream.apply_optional(&mut address);
    // Drop the old credentials if the upstream changes, so that a password is never sent to another server.
    let is_same = address.as_ref() == pair.upstream.as_ref().map(|upstream| &upstream.address);
    pair.upstream_access = request
        .upstream_access
        .clone()
        .over(*pair.upstream_access.filter(|_| is_same).unwrap_or_default())
        .if_any();
    let before = pair.upstream.filter(|_| address.is_some()).map(|upstream| upstream.writes);
    pair.upstream = upstream_setting(address, request.upstream_writes.or(before))?;
    pair.atomic = request.is_atomic.unwrap_or(pair.atomic);
    request.staleness_max_ms.apply_optional(&mut pair.staleness_max_ms);
    request.cache.apply_optional(&mut pair.cache);
    request.emulate.apply_optional(&mut pair.emulate);
    let mut certificate = pair.certificate.filter(|_| request.password != Change::Reset).map(|files| *files);
    request.certificate.apply_optional(&mut certificate);
    pair.certificate = certificate.map(Box::new);
    if request.socket_group != Change::Keep || pair.listen != present.pairs[index].listen {
        let mut group = pair.socket_group().filter(|_| pair.is_on_socket()).map(str::to_owned);
        request.socket_group.apply_optional(&mut group);
        pair.socket_access = SocketAccess::of_new_pair(&pair.listen, group);
    }
    let has_new_passwords = !pair.passwords().eq(present.pairs[index].passwords());
    let sibling_notes = sibling_notes(&mut after, present, request.id, &pair, has_new_passwords);
    let changed = after.slaves.get_mut(&request.id).expect("looked up above");
    let listen = pair.listen.clone();
    let atomic_note =
        needless_atomic_note(&pair).filter(|_| needless_atomic_note(&present.pairs[index]).is_none());
    let former = &present.pairs[index];
    let upstream_note = partial_upstream_note(inventory, present, request.id, &pair).filter(|_| {
        former.upstream.is_some() != pair.upstream.is_some() || former.namespace != pair.namespace
    });
    let socket_note = closed_socket_note(request.id, &pair).filter(|_| former.listen != pair.listen);
    changed.pairs[index] = pair;
    validate_pairs(changed, request.id)?;
    check_free(&after, request.id, &listen)?;
    let mut lines = deploy_note(present, request.id);
    lines.extend(sibling_notes);
    lines.extend(atomic_note);
    lines.extend(upstream_note);
    lines.extend(socket_note);
    if request.old_password == OldPassword::Keep {
        let (id, next) = (request.id, "once all applications use the new password");
        lines.push(format!("{next}: modify pair --id {id} --listen {listen} --reset old-password"));
    }
    Ok(EditOutcome::from(inventory, after, lines))
}

/// Gives a pair's new passwords to its siblings, or warns about siblings that have another password.
fn sibling_notes(
    inventory: &mut Inventory,
    slave: &Slave,
    id: SlaveId,
    pair: &Pair,
    shares: bool,
) -> Vec<String> {
    if shares {
        let changed = share_password(inventory, &slave.cluster, id, pair).into_iter();
        return changed
            .map(|other| format!("slave {other}: its sibling pair gets the same passwords"))
            .collect();
    }
    let mut all = siblings(inventory, &slave.cluster, id, pair);
    let differing = all.find(|(_, sibling)| sibling.password_sha256 != pair.password_sha256);
    Vec::from_iter(differing.map(|(other, _)| {
        format!(
            "note: clients cannot move to slave {other}, whose pair has another password. To give both one: \
             modify pair --id {id} --listen {} --password",
            pair.listen
        )
    }))
}

/// Removes a pair. The slave keeps listening on it until the next deploy.
pub fn unregister_pair(inventory: &Inventory, request: &UnregisterPair) -> Result<EditOutcome, EditError> {
    let present = known_slave(inventory, request.id)?;
    let index = find_pair_index(present, request.id, request.listen.as_deref())?;
    let mut after = inventory.clone();
    after.slaves.get_mut(&request.id).expect("looked up above").pairs.remove(index);
    Ok(EditOutcome::from(inventory, after, deploy_note(present, request.id)))
}

fn find_pair_index(slave: &Slave, id: SlaveId, listen: Option<&str>) -> Result<usize, EditError> {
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

pub(crate) fn is_same_listener(a: &str, b: &str) -> bool {
    match (a.parse::<SocketAddr>(), b.parse::<SocketAddr>()) {
        (Ok(a), Ok(b)) => a == b,
        _ => a == b,
    }
}

/// Returns whether two listen addresses conflict. `0.0.0.0` covers all IPv4 addresses, and `[::]` covers both
/// IPv4 and IPv6.
fn addresses_conflict(a: &str, b: &str) -> bool {
    let (Ok(first), Ok(second)) = (a.parse::<SocketAddr>(), b.parse::<SocketAddr>()) else { return a == b };
    let covers = |one: &SocketAddr, other: &SocketAddr| {
        one.ip().is_unspecified() && (one.is_ipv6() || other.is_ipv4())
    };
    let is_same_place = first.ip() == second.ip() || covers(&first, &second) || covers(&second, &first);
    first.port() == second.port() && is_same_place
}

/// Checks that no other slave on the same host listens on an address that overlaps `listen`.
pub(crate) fn check_free(inventory: &Inventory, id: SlaveId, listen: &str) -> Result<(), EditError> {
    let host = inventory.slaves.get(&id).map(|s| &s.host);
    let listens = |slave: &Slave| slave.pairs.iter().any(|pair| addresses_conflict(&pair.listen, listen));
    let mut others = inventory.slaves.iter().filter(|(other, s)| **other != id && Some(&s.host) == host);
    match others.find(|(_, slave)| listens(slave)) {
        Some((owner, _)) => Err(EditError::ListenTaken { listen: listen.into(), by: *owner }),
        None => Ok(()),
    }
}

/// Validates one slave's pairs. Their options must be valid, and their listen addresses must not overlap. No
/// upstream may be one of the slave's own listeners, or the slave would forward requests to itself.
pub(crate) fn validate_pairs(slave: &Slave, id: SlaveId) -> Result<(), EditError> {
    for (index, pair) in slave.pairs.iter().enumerate() {
        if let Some((what, rule)) = pair.fault() {
            return Err(EditError::BadValue { what, rule });
        }
        if slave.pairs[..index].iter().any(|earlier| addresses_conflict(&earlier.listen, &pair.listen)) {
            return Err(EditError::ListenTaken { listen: pair.listen.clone(), by: id });
        }
        let Some(upstream) = pair.upstream.as_ref().map(|upstream| upstream.address.to_string()) else {
            continue;
        };
        let is_on_loopback = upstream.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback());
        let is_own = |own: &str| {
            if is_on_loopback { addresses_conflict(own, &upstream) } else { is_same_listener(own, &upstream) }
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
