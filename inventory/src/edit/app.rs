//! Edits all pairs of an application together.
//!
//! *Invariant:* the inventory has no entry for an application. An application is a namespace with its Redis
//! pairs, so `fetch`, `apply` and earlier releases handle it like any other pairs.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use dkc_base::ids::{ClusterName, HostAddress, Namespace, SlaveId};
use dkc_base::ordering::Gather;
use dkc_cluster::config::{Pair, PasswordHash, Protocol};
use dkc_kv::quota::Quota;

use super::pair::{
    ModifyPair, OldPassword, check_free, check_protection, database_notes, is_same_listener, modify_pair,
    validate_pairs,
};
use super::slave::{RegisterSlave, register_slave};
use super::{Change, EditError, EditOutcome, UuidSource, check_listen};
use crate::deployment::listeners::listeners;
use crate::facts::observed::ObservedState;
use crate::wanted::model::{Inventory, NodeName};

/// The lowest port that an application gets by default. 6379 is left to the default Redis pair.
const PORT_FIRST: u16 = 6380;

/// Identifies an application.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct App {
    /// The cluster that stores the application's keys.
    pub cluster: ClusterName,
    /// The namespace of the application's keys.
    pub namespace: Namespace,
}

/// `register app NAME --on HOST … [--tls] [--listen ADDRESS]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RegisterApp {
    /// The application, which may already have pairs.
    pub app: App,
    /// Registered hosts that each need a pair.
    pub hosts: BTreeSet<HostAddress>,
    /// The address of the pairs. `None` selects the application's address, or a free port on 127.0.0.1.
    pub listen: Option<SocketAddr>,
    /// The hash of a new password. An application that has a password keeps it.
    pub password: Option<PasswordHash>,
}

impl App {
    /// Returns the Redis pairs of the namespace that have a TCP port, each with its slave. If any of them has
    /// a password, the open pairs serve other clients and are left out.
    pub fn pairs<'i>(&self, inventory: &'i Inventory) -> Vec<(SlaveId, &'i Pair)> {
        let slaves = inventory.slaves.iter().filter(|(_, slave)| slave.cluster == self.cluster);
        let all = slaves.flat_map(|(id, slave)| slave.pairs.iter().map(move |pair| (*id, pair)));
        let (protected, open): (Vec<_>, Vec<_>) = all
            .filter(|(_, pair)| pair.protocol == Protocol::Redis && pair.namespace == self.namespace)
            .filter(|(_, pair)| !pair.listen.starts_with('/'))
            .partition(|(_, pair)| pair.password_sha256.is_some());
        if protected.is_empty() { open } else { protected }
    }

    /// Returns the node name of one of the application's slaves.
    pub fn slave(&self, id: SlaveId) -> NodeName {
        NodeName::Slave(self.cluster.clone(), id)
    }

    /// Returns the `modify app` command for exactly this application, to which advice adds options.
    pub fn modify_command(&self) -> String {
        let App { cluster, namespace } = self;
        match namespace.tag() {
            Some(_) => format!("modify app '{namespace}' -n {cluster}"),
            None => format!("modify app {namespace} -n {cluster} --spread"),
        }
    }

    fn is_on(&self, inventory: &Inventory, id: SlaveId, host: &HostAddress) -> bool {
        inventory.host_of(&self.slave(id)).as_ref() == Some(host)
    }

    fn slave_on(&self, inventory: &Inventory, host: &HostAddress) -> Option<SlaveId> {
        inventory.proxies_of(&self.cluster).into_iter().find(|id| self.is_on(inventory, *id, host))
    }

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
    if !lines.is_empty() && pair.emulate.is_some() {
        lines.push("run deploy afterwards, so that the siblings announce the new pairs".into());
    }
    Ok(EditOutcome::from(inventory, after, lines))
}

/// Lets the application's pairs accept their password without TLS, or only with it. Call it after
/// [`register_app_pairs`].
pub fn set_app_tls(inventory: &Inventory, app: &App, needs_tls: bool) -> Result<EditOutcome, EditError> {
    let mut after = inventory.clone();
    for (_, pair) in app.pairs(inventory) {
        if !needs_tls && pair.app_on_loopback().is_none() {
            let rule = "other hosts could reach it, so it needs --tls".into();
            return Err(EditError::BadValue { what: format!("address {}", pair.listen), rule });
        }
        after.set_without_tls(&app.cluster, pair, !needs_tls);
    }
    Ok(EditOutcome::from(inventory, after, Vec::new()))
}

/// Returns the pair for a host that has none. It has the settings and the passwords of the application's
/// first pair, so that the application finds the same service on every host.
fn new_pair(
    inventory: &Inventory,
    observed: &ObservedState,
    request: &RegisterApp,
) -> Result<Pair, EditError> {
    let (app, listen) = (&request.app, request.listen.map(|address| address.to_string()));
    let Some((_, first)) = app.pairs(inventory).first().copied() else {
        let listen = listen.unwrap_or_else(|| free_address(inventory, observed, &request.hosts).to_string());
        let pair = Pair::new(listen, Protocol::Redis, app.namespace.clone());
        let pair = Pair { password_sha256: request.password, ..pair };
        check_own_keys(inventory, &app.cluster, &pair)?;
        check_protection(inventory, &app.cluster, &pair)?;
        return Ok(pair);
    };
    if request.password.is_some() && first.password_sha256.is_none() {
        return Err(app.differs("currently: no password".into(), app.modify_command() + " --password"));
    }
    Ok(Pair { listen: listen.unwrap_or_else(|| first.listen.clone()), ..first.clone() })
}

/// Refuses the first pair of an application if another pair has its namespace as a database, or serves one of
/// its databases.
fn check_own_keys(inventory: &Inventory, cluster: &ClusterName, new: &Pair) -> Result<(), EditError> {
    let mut both_ways = inventory.pairs_of(cluster).flat_map(|other| [(other, new), (new, other)]);
    match both_ways.find(|(owner, user)| owner.other_databases().any(|name| name == user.namespace)) {
        Some((owner, user)) => {
            Err(EditError::SharedKeys { database: user.namespace.clone(), owner: owner.namespace.clone() })
        }
        None => Ok(()),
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
) -> SocketAddr {
    let nodes = inventory.clusters.keys().flat_map(|name| inventory.nodes_of(name));
    let registered: BTreeSet<u16> =
        nodes.flat_map(|node| listeners(inventory, &node)).map(|(_, port)| port).gather();
    let is_free = |port: &u16| {
        let mut facts = hosts.iter().filter_map(|host| observed.facts(host));
        !registered.contains(port) && facts.all(|facts| facts.listener_on("127.0.0.1", *port).is_none())
    };
    (Ipv4Addr::LOCALHOST, (PORT_FIRST..=u16::MAX).find(is_free).unwrap_or(PORT_FIRST)).into()
}

/// Removes the application's pairs. Also returns the slaves that have no others. These keep their pairs until
/// a plan has removed them.
pub fn unregister_app(inventory: &Inventory, app: &App) -> (EditOutcome, Vec<SlaveId>) {
    let (own, mut after, mut emptied) = (app.pairs(inventory), inventory.clone(), Vec::new());
    for (id, slave) in after.slaves.iter_mut().filter(|(id, _)| own.iter().any(|(with, _)| with == *id)) {
        let kept = Vec::from_iter(slave.pairs.iter().filter(|pair| !own.contains(&(*id, pair))).cloned());
        if kept.is_empty() {
            emptied.push(*id);
        } else {
            slave.pairs = kept;
        }
    }
    (EditOutcome::from(inventory, after, Vec::new()), emptied)
}

/// Sets or removes the quota of the application's namespace, and keeps the cluster's other quotas.
pub fn set_app_quota(inventory: &Inventory, app: &App, quota: Option<Quota>) -> EditOutcome {
    let mut after = inventory.clone();
    after.change_quotas(&app.cluster, |quotas| {
        quotas.remove(&app.namespace);
        quotas.extend(quota.map(|quota| (app.namespace.clone(), quota)));
    });
    EditOutcome::from(inventory, after, Vec::new())
}

/// Changes the passwords of all the application's pairs, in one generation.
pub fn modify_app(
    inventory: &Inventory,
    app: &App,
    password: Option<PasswordHash>,
    old: OldPassword,
) -> Result<EditOutcome, EditError> {
    let mut after = inventory.clone();
    for (id, pair) in app.pairs(inventory) {
        // The edit of a sibling has already changed this pair.
        if !after.slaves[&id].pairs.contains(pair) {
            continue;
        }
        let request = ModifyPair {
            id,
            listen: Some(pair.listen.clone()),
            password: password.map_or(Change::Keep, Change::Set),
            old_password: old,
            ..ModifyPair::default()
        };
        after = modify_pair(&after, &request)?.inventory;
    }
    Ok(EditOutcome::from(inventory, after, Vec::new()))
}

#[cfg(test)]
mod tests {
    use dkc_cluster::config::Emulation;
    use uuid::Uuid;

    use super::*;
    use crate::edit::{RegisterCluster, register_cluster};
    use crate::facts::observed::{HostFacts, HostView};

    fn cluster() -> Inventory {
        let request = RegisterCluster {
            name: "c0".parse().unwrap(),
            servers: ["a", "b", "c"].iter().map(|host| host.parse().unwrap()).collect(),
            replicas: None,
            tablets: None,
            config: None,
            parameters: Default::default(),
        };
        register_cluster(&Inventory::empty(), &request, &mut Uuid::nil).unwrap().inventory
    }

    fn hash(password: &str) -> Option<PasswordHash> {
        (!password.is_empty()).then(|| PasswordHash::of(password.as_bytes()))
    }

    fn app(name: &str) -> App {
        App { cluster: "c0".parse().unwrap(), namespace: name.parse().unwrap() }
    }

    /// Makes both edits. Another program has port 6380 on host `b`.
    fn register(
        before: &Inventory,
        [name, hosts, password, listen]: [&str; 4],
    ) -> Result<Inventory, EditError> {
        let hosts = hosts.split(' ').map(|host| host.parse().unwrap()).collect();
        let request =
            RegisterApp { app: app(name), hosts, listen: listen.parse().ok(), password: hash(password) };
        let facts = HostFacts { listening: ["0.0.0.0:6380".to_owned()].into(), ..HostFacts::default() };
        let mut observed = ObservedState::default();
        observed.hosts.insert("b".parse().unwrap(), HostView::Facts(Box::new(facts)));
        let with_slaves = register_app_slaves(before, &request, &mut Uuid::nil)?.inventory;
        Ok(register_app_pairs(&with_slaves, &observed, &request)?.inventory)
    }

    fn passwords(inventory: &Inventory, name: &str) -> Vec<[Option<PasswordHash>; 2]> {
        let pairs = app(name).pairs(inventory).into_iter();
        pairs.map(|(_, pair)| [pair.password_sha256, pair.old_password_sha256]).collect()
    }

    #[test]
    fn applications_share_slaves_and_each_has_one_free_port_and_one_password() {
        let first = register(&cluster(), ["shop", "a b", "one", ""]).unwrap();
        assert_eq!(register(&first, ["shop", "a b", "two", ""]).unwrap(), first);
        let second = register(&first, ["blog", "b c", "", ""]).unwrap();
        let grown = register(&second, ["shop", "c", "", ""]).unwrap();
        let addresses =
            |name: &str| Vec::from_iter(app(name).pairs(&grown).iter().map(|it| it.1.listen.clone()));
        assert_eq!(grown.slaves.len(), 3);
        assert_eq!(addresses("shop"), ["127.0.0.1:6381"; 3]);
        assert_eq!(addresses("blog"), ["127.0.0.1:6382"; 2]);
        assert_eq!(passwords(&grown, "shop"), [[hash("one"), None]; 3]);
    }

    #[test]
    fn an_application_does_not_open_the_keys_of_a_protected_memcached_pair() {
        let mut before = register(&cluster(), ["pages", "a", "one", ""]).unwrap();
        before.slaves.values_mut().for_each(|slave| slave.pairs[0].protocol = Protocol::Memcache);
        assert!(matches!(register(&before, ["pages", "b", "", ""]), Err(EditError::OpenPair { .. })));
        assert!(register(&before, ["pages", "b", "two", ""]).is_ok());
    }

    #[test]
    fn no_application_is_a_database_of_another() {
        for (first, second, is_shared) in [
            ("site", "site-2", true),
            ("site-15", "site", true),
            ("{site}", "{site}-1", true),
            ("site", "site-16", false),
            ("site", "site-02", false),
            ("{site}", "{site-2}", false),
        ] {
            let with_first = register(&cluster(), [first, "a", "", ""]).unwrap();
            let refusal = register(&with_first, [second, "b", "", ""]).err();
            assert_eq!(
                refusal.map(|error| error.code()),
                is_shared.then_some("DKC-E0411"),
                "{first}, {second}"
            );
        }
    }

    #[test]
    fn only_the_slaves_of_an_application_on_loopback_accept_its_password_without_tls() {
        let both =
            register(&register(&cluster(), ["{shop}", "a", "one", ""]).unwrap(), ["blog", "b", "two", ""]);
        let plain = set_app_tls(&both.unwrap(), &app("{shop}"), false).unwrap().inventory;
        let nodes = plain.nodes_of(&app("blog").cluster);
        let listed =
            nodes.iter().map(|node| plain.parameters_of_node(node).unwrap().apps_without_tls.clone());
        assert_eq!(Vec::from_iter(listed), ["none", "none", "none", "shop", "none"]);
        let strict = set_app_tls(&plain, &app("{shop}"), true).unwrap().inventory;
        assert!(strict.clusters.values().all(|cluster| cluster.parameters.is_empty()));
        let public = register(&cluster(), ["api", "a", "one", "0.0.0.0:7000"]).unwrap();
        assert!(set_app_tls(&public, &app("api"), false).unwrap_err().to_string().contains("needs --tls"));
    }

    #[test]
    fn a_registration_never_changes_or_exposes_a_pair() {
        let open = register(&cluster(), ["shop", "a", "", ""]).unwrap();
        for (request, reason) in [
            (["shop", "b", "one", ""], "different values"),
            (["shop", "a", "", "127.0.0.1:7000"], "different values"),
            (["blog", "a", "", "127.0.0.1:6380"], "already listens"),
            (["blog", "a", "", "0.0.0.0:7000"], "needs --tls"),
            (["blog", "a b", "one", "10.0.0.1:7000"], "belongs to one host"),
        ] {
            let error = register(&open, request).unwrap_err().to_string();
            assert!(error.contains(reason), "{request:?}: {error}");
        }
    }

    #[test]
    fn a_rotation_covers_siblings_and_later_hosts_and_no_other_application() {
        for emulate in [None, Some(Emulation::Cluster)] {
            let mut before = register(&cluster(), ["shop", "a b", "one", "0.0.0.0:7000"]).unwrap();
            before.slaves.values_mut().for_each(|slave| slave.pairs[0].emulate.clone_from(&emulate));
            let before = register(&before, ["blog", "a", "other", ""]).unwrap();
            let begun = modify_app(&before, &app("shop"), hash("two"), OldPassword::Keep).unwrap().inventory;
            assert_eq!(begun.generation, before.generation.next());
            let grown = register(&begun, ["shop", "c", "three", ""]).unwrap();
            assert_eq!(passwords(&grown, "shop"), [[hash("two"), hash("one")]; 3]);
            assert!(modify_app(&grown, &app("shop"), hash("three"), OldPassword::Keep).is_err());
            let ended = modify_app(&grown, &app("shop"), None, OldPassword::Drop).unwrap().inventory;
            assert_eq!(passwords(&ended, "shop"), [[hash("two"), None]; 3]);
            assert_eq!(passwords(&ended, "blog"), [[hash("other"), None]]);
        }
    }
}
