//! Tests the edits of applications.

use dkc_cluster::config::{Emulation, PasswordHash};
use uuid::Uuid;

use super::*;
use crate::edit::{EditError, OldPassword, RegisterCluster, register_cluster};
use crate::facts::observed::{HostFacts, HostView, ObservedState};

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

fn request([name, hosts, password, listen]: [&str; 4]) -> RegisterApp {
    RegisterApp {
        app: app(name),
        hosts: hosts.split(' ').map(|host| host.parse().unwrap()).collect(),
        listen: listen.parse().ok(),
        protocol: Protocol::Redis,
        emulate: None,
        password: hash(password).map_or(AppPassword::Declined, AppPassword::Any),
        needs_tls: hash(password).map(|_| true),
        certificate: None,
    }
}

/// Registers with a password and TLS, or with neither.
fn register(before: &Inventory, words: [&str; 4]) -> Result<Inventory, EditError> {
    edit(before, request(words))
}

/// Registers without any option about the password.
fn usual(name: &str, hosts: &str) -> RegisterApp {
    let password = AppPassword::Usual(PasswordHash::of(b"generated"));
    RegisterApp { password, ..request([name, hosts, "", ""]) }
}

/// Makes both edits. Another program has port 6380 on host `b`.
fn edit(before: &Inventory, request: RegisterApp) -> Result<Inventory, EditError> {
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
    let grown = edit(&second, usual("shop", "c")).unwrap();
    let addresses = |name: &str| Vec::from_iter(app(name).pairs(&grown).iter().map(|it| it.1.listen.clone()));
    assert_eq!(grown.slaves.len(), 3);
    assert_eq!(addresses("shop"), ["127.0.0.1:6381"; 3]);
    assert_eq!(addresses("blog"), ["127.0.0.1:6382"; 2]);
    assert_eq!(passwords(&grown, "shop"), [[hash("one"), None]; 3]);
}

#[test]
fn only_a_new_redis_application_gets_a_password_by_default() {
    let shop = edit(&cluster(), usual("shop", "a")).unwrap();
    assert_eq!(passwords(&shop, "shop"), [[hash("generated"), None]]);
    assert!(app("shop").pairs(&shop).iter().all(|(id, pair)| shop.allows_no_tls(*id, pair)));
    let open = register(&cluster(), ["blog", "a", "", ""]).unwrap();
    assert_eq!(passwords(&edit(&open, usual("blog", "b")).unwrap(), "blog"), [[None, None]; 2]);
    let memcached = |host| RegisterApp { protocol: Protocol::Memcache, ..usual("wiki", host) };
    let wiki = edit(&cluster(), memcached("a")).unwrap();
    assert!(matches!(edit(&wiki, usual("wiki", "b")), Err(EditError::Different { .. })));
    let grown = edit(&wiki, memcached("b")).unwrap();
    let pair = Pair::new("127.0.0.1:11212", Protocol::Memcache, app("wiki").namespace);
    assert_eq!(app("wiki").pairs(&grown), [(SlaveId(0), &pair), (SlaveId(1), &pair)]);
}

#[test]
fn a_later_host_neither_opens_nor_changes_the_keys_of_a_protected_application() {
    for protocol in [Protocol::Redis, Protocol::Memcache] {
        let first = RegisterApp { protocol, ..request(["pages", "a", "one", ""]) };
        let before = edit(&cluster(), first).unwrap();
        let with = |password| edit(&before, RegisterApp { password, protocol, ..usual("pages", "b") });
        for password in [AppPassword::Declined, AppPassword::Given(hash("two").unwrap())] {
            assert!(matches!(with(password), Err(EditError::Different { .. })), "{password:?}");
        }
        for password in [AppPassword::Given(hash("one").unwrap()), AppPassword::Any(hash("two").unwrap())] {
            assert_eq!(passwords(&with(password).unwrap(), "pages"), [[hash("one"), None]; 2]);
        }
    }
}

#[test]
fn an_application_is_removed_with_its_open_pairs() {
    let mut before = register(&cluster(), ["shop", "a b", "one", ""]).unwrap();
    let open = |name| Pair::new("127.0.0.1:11211", Protocol::Memcache, app(name).namespace);
    for (slave, name) in before.slaves.values_mut().zip(["shop", "default"]) {
        slave.pairs.push(open(name));
    }
    let (edited, emptied) = unregister_app(&before, &app("shop"));
    assert_eq!(emptied, [SlaveId(0)]);
    assert_eq!(edited.inventory.slaves[&SlaveId(1)].pairs, [open("default")]);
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
        assert_eq!(refusal.map(|error| error.code()), is_shared.then_some("DKC-E0411"), "{first}, {second}");
    }
}

#[test]
fn only_the_slaves_of_an_application_on_loopback_accept_its_password_without_tls() {
    let both = register(&register(&cluster(), ["{shop}", "a", "one", ""]).unwrap(), ["blog", "b", "two", ""]);
    let set_tls = |before: &Inventory, name, needs_tls| {
        edit(before, RegisterApp { needs_tls: Some(needs_tls), ..usual(name, "a") })
    };
    let plain = set_tls(&both.unwrap(), "{shop}", false).unwrap();
    let nodes = plain.nodes_of(&app("blog").cluster);
    let listed = nodes.iter().map(|node| plain.parameters_of_node(node).unwrap().apps_without_tls.clone());
    assert_eq!(Vec::from_iter(listed), ["none", "none", "none", "shop", "none"]);
    let strict = set_tls(&plain, "{shop}", true).unwrap();
    assert!(strict.clusters.values().all(|cluster| cluster.parameters.is_empty()));
    let public = register(&cluster(), ["api", "a", "one", "0.0.0.0:7000"]).unwrap();
    assert!(set_tls(&public, "api", false).unwrap_err().to_string().contains("needs --tls"));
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
        assert_eq!(
            modify_app(&grown, &app("shop"), hash("two"), OldPassword::Drop).unwrap().inventory,
            ended
        );
        assert_eq!(passwords(&ended, "blog"), [[hash("other"), None]]);
    }
}
