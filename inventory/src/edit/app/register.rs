//! Gives an application a pair on each of its hosts, for `register app`.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use dkc_base::ids::{ClusterName, HostAddress, SlaveId};
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Emulation, Pair, PairCertificate, PasswordHash, Protocol};
use dkc_cluster::feed::ClusterRole;
use dkc_kv::quota::Limit;

use super::App;
use crate::deployment::listeners::listeners;
use crate::edit::pair::{check_free, check_protection, database_notes, is_same_listener, validate_pairs};
use crate::edit::slave::{RegisterSlave, register_slave};
use crate::edit::{EditError, EditOutcome, UuidSource, check_listen};
use crate::facts::observed::ObservedState;
use crate::facts::ring_facts::RingFacts;
use crate::wanted::model::Inventory;
use crate::wanted::protection::has_database;

/// The arguments of `register app`. An option that is not given takes its value from the application's
/// present pairs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterApp {
    /// The application, which may already have pairs.
    pub app: App,
    /// Registered hosts that each need a pair.
    pub hosts: BTreeSet<HostAddress>,
    /// The address of the pairs. A new application gets a free port on 127.0.0.1 by default.
    pub listen: Option<SocketAddr>,
    /// The protocol of the pairs.
    pub protocol: Protocol,
    /// The kind of Redis deployment that the pairs present.
    pub emulate: Option<Emulation>,
    /// The password that the operator asks for.
    pub password: AppPassword,
    /// Whether clients must use TLS. `None` keeps the present setting, and means no for a new application.
    pub needs_tls: Option<bool>,
    /// The operator's own certificate.
    pub certificate: Option<PairCertificate>,
}

/// The operator's wish for an application's password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppPassword {
    /// A new Redis application gets this generated one. A new one for memcached gets none, because many of
    /// those clients cannot log in.
    Usual(PasswordHash),
    /// The application must have a password. A new one gets this generated one.
    Any(PasswordHash),
    /// The application must accept this password.
    Given(PasswordHash),
    /// The application must have no password.
    Declined,
}

impl App {
    fn differs(&self, difference: String, modify: String) -> EditError {
        let what = format!("application {}", self.namespace);
        EditError::Different { what, differences: vec![difference], modify }
    }
}

/// Registers a slave without pairs on each host that has no slave of the cluster.
pub fn register_app_slaves(
    inventory: &Inventory,
    request: &RegisterApp,
    fresh: UuidSource<'_>,
) -> Result<EditOutcome, EditError> {
    let mut after = inventory.clone();
    for host in request.hosts.iter().filter(|host| request.app.slave_on(inventory, host).is_none()) {
        let slave =
            RegisterSlave { cluster: request.app.cluster.clone(), id: None, host: Some(host.clone()) };
        after = register_slave(&after, &slave, fresh)?.inventory;
    }
    Ok(EditOutcome::from(inventory, after, Vec::new()))
}

/// Gives each host a pair, after [`register_app_slaves`]. The two edits are separate because the choice of a
/// port needs the facts of the hosts, and a host is asked only about its registered nodes.
pub fn register_app_pairs(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RegisterApp,
) -> Result<EditOutcome, EditError> {
    let (app, pair) = (&request.app, new_pair(inventory, observed, request)?);
    let (present, mut after, mut lines) = (app.pairs(inventory), inventory.clone(), Vec::new());
    for host in &request.hosts {
        let own = Vec::from_iter(present.iter().filter(|(id, _)| app.is_on(inventory, *id, host)));
        if let Some((id, Pair { listen, .. })) = own.first() {
            if request.listen.is_none()
                || own.iter().any(|(_, it)| is_same_listener(&it.listen, &pair.listen))
            {
                continue;
            }
            let modify = format!("modify pair --id {id} --listen {listen} --new-listen {}", pair.listen);
            return Err(app.differs(format!("current address on {host}: {listen}"), modify));
        }
        check_address(&pair, &app.pairs(&after))?;
        let id = app.slave_on(inventory, host).ok_or(EditError::Nothing { noun: "slave" })?;
        check_free(&after, id, &pair.listen)?;
        lines.extend(database_notes(inventory, &inventory.slaves[&id], &pair));
        let slave = after.slaves.get_mut(&id).expect("looked up above");
        slave.pairs.push(pair.clone());
        validate_pairs(slave, id)?;
        lines.push(format!("slave {id} on {host} serves {} at {}", app.namespace, pair.listen));
    }
    if !lines.is_empty() && !present.is_empty() && pair.is_sibling_of(&pair) {
        lines.push("run deploy afterwards, so that the siblings announce the new pairs".into());
    }
    let is_first_password = present.is_empty() && pair.password_sha256.is_some();
    if let Some(needs_tls) = request.needs_tls.or(is_first_password.then_some(false)) {
        set_tls(&mut after, app, needs_tls)?;
    }
    Ok(EditOutcome::from(inventory, after, lines))
}

/// Lets the application's pairs accept their password without TLS, or only with it.
pub(super) fn set_tls(inventory: &mut Inventory, app: &App, needs_tls: bool) -> Result<(), EditError> {
    for pair in Vec::from_iter(app.pairs(inventory).into_iter().map(|(_, pair)| pair.clone())) {
        if !needs_tls && pair.app_on_loopback().is_none() {
            let rule = "other hosts could reach it, so it needs --tls".into();
            return Err(EditError::BadValue { what: format!("address {}", pair.listen), rule });
        }
        inventory.set_without_tls(&app.cluster, &pair, !needs_tls);
    }
    Ok(())
}

/// Returns the pair for a host that has none. It has the settings and the passwords of the application's
/// first pair, so that the application finds the same service on every host.
fn new_pair(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RegisterApp,
) -> Result<Pair, EditError> {
    let (app, listen) = (&request.app, request.listen.map(|address| address.to_string()));
    if let Some(&(id, first)) = app.pairs(inventory).first() {
        check_same_service(request, id, first)?;
        return Ok(Pair { listen: listen.unwrap_or_else(|| first.listen.clone()), ..first.clone() });
    }
    let protocol = request.protocol;
    let free = || free_address(inventory, observed, &request.hosts, protocol).to_string();
    let pair = Pair {
        password_sha256: match request.password {
            AppPassword::Usual(hash) => (protocol == Protocol::Redis).then_some(hash),
            AppPassword::Any(hash) | AppPassword::Given(hash) => Some(hash),
            AppPassword::Declined => None,
        },
        emulate: request.emulate.clone(),
        certificate: request.certificate.clone().map(Box::new),
        ..Pair::new(listen.unwrap_or_else(free), protocol, app.namespace.clone())
    };
    let ring = RingFacts::of(inventory, observed, &app.cluster);
    let partner = ring.as_ref().and_then(|ring| ring.partner(inventory));
    let is_fenced =
        ring.as_ref().and_then(RingFacts::standby).is_some_and(|it| it.role == ClusterRole::Fenced);
    if let Some(primary) = partner.filter(|_| is_fenced) {
        let rule = format!("{primary} has replaced it, so register a new application with -n {primary}");
        return Err(EditError::BadValue { what: format!("cluster {}", app.cluster), rule });
    }
    // A standby has the same keys as its primary.
    for cluster in [&app.cluster].into_iter().chain(partner) {
        check_own_keys(inventory, cluster, &pair)?;
        check_protection(inventory, cluster, &pair)?;
    }
    Ok(pair)
}

/// Refuses a request that contradicts the application's first pair, which is on slave `id`.
fn check_same_service(request: &RegisterApp, id: SlaveId, first: &Pair) -> Result<(), EditError> {
    let (app, modify_pair) = (&request.app, format!("modify pair --id {id} --listen {}", first.listen));
    let (difference, modify) = match (request.password, first.password_sha256) {
        _ if request.protocol != first.protocol => {
            let advice =
                if first.protocol == Protocol::Redis { "omit --memcached" } else { "add --memcached" };
            let advice = format!("{advice}, or add a pair for the other protocol: help register pair");
            (format!("current protocol: {}", first.protocol.name()), advice)
        }
        (AppPassword::Any(_) | AppPassword::Given(_), None) => {
            ("currently: no password".into(), app.modify_command() + " --password")
        }
        (AppPassword::Given(hash), _) if first.passwords().all(|own| own != hash) => {
            ("currently: another password".into(), app.modify_command() + " --password-file FILE")
        }
        (AppPassword::Declined, Some(_)) => {
            ("currently: a password".into(), modify_pair + " --reset password")
        }
        _ if request.emulate.is_some() && request.emulate != first.emulate => {
            let current = first.emulate.as_ref().map_or("none".into(), Emulation::to_string);
            (format!("current emulation: {current}"), modify_pair + " --emulate KIND")
        }
        _ if request.certificate.is_some()
            && request.certificate.as_ref() != first.certificate.as_deref() =>
        {
            ("currently: another certificate".into(), modify_pair + " --cert-file PATH --key-file PATH")
        }
        _ => return Ok(()),
    };
    Err(app.differs(difference, modify))
}

/// Refuses the first pair of an application if another pair has its namespace as a database, or serves one of
/// its databases. Also refuses a namespace that shares the quota of another one.
pub(crate) fn check_own_keys(
    inventory: &Inventory,
    cluster: &ClusterName,
    new: &Pair,
) -> Result<(), EditError> {
    let mut both_ways = inventory.pairs_of(cluster).flat_map(|other| [(other, new), (new, other)]);
    match both_ways.find(|(owner, user)| has_database(owner, &user.namespace)) {
        Some((owner, user)) => {
            Err(EditError::SharedKeys { database: user.namespace.clone(), owner: owner.namespace.clone() })
        }
        // The quota outlasts an application that is unregistered, as its keys do.
        None => match Limit::of(&new.namespace, &inventory.quotas_of(cluster)) {
            Some(limit) if *limit.name() != new.namespace => {
                Err(EditError::SharedKeys { database: new.namespace.clone(), owner: limit.name().clone() })
            }
            _ => Ok(()),
        },
    }
}

/// Checks the address of a new pair. `others` are the application's pairs on other hosts.
fn check_address(pair: &Pair, others: &[(SlaveId, &Pair)]) -> Result<(), EditError> {
    let refuse =
        |rule: &str| EditError::BadValue { what: format!("address {}", pair.listen), rule: rule.into() };
    check_listen(pair).map_err(|error| match error {
        EditError::NotLoopback { .. } => refuse("other hosts could reach it, so it needs --tls"),
        other => other,
    })?;
    let is_of_one_host =
        pair.listen.parse::<SocketAddr>().is_ok_and(|at| !at.ip().is_loopback() && !at.ip().is_unspecified());
    if is_of_one_host && others.iter().any(|(_, other)| is_same_listener(&other.listen, &pair.listen)) {
        return Err(refuse("it belongs to one host; give each host its own --listen, or use 0.0.0.0"));
    }
    Ok(())
}

/// Returns a loopback address that is free on the hosts. It also avoids the ports of all other registered
/// nodes, so that the application can later get the same address on their hosts.
fn free_address(
    inventory: &Inventory,
    observed: &ObservedState,
    hosts: &BTreeSet<HostAddress>,
    protocol: Protocol,
) -> SocketAddr {
    // The protocol's usual port is left to the default pair.
    let first = if protocol == Protocol::Redis { 6380 } else { 11212 };
    let nodes = inventory.clusters.keys().flat_map(|name| inventory.nodes_of(name));
    let registered: BTreeSet<u16> =
        nodes.flat_map(|node| listeners(inventory, &node)).map(|(_, port)| port).gather();
    let is_free = |port: &u16| {
        let mut facts = hosts.iter().filter_map(|host| observed.facts(host));
        !registered.contains(port) && facts.all(|facts| facts.listener_on("127.0.0.1", *port).is_none())
    };
    (Ipv4Addr::LOCALHOST, (first..=u16::MAX).find(is_free).unwrap_or(first)).into()
}
