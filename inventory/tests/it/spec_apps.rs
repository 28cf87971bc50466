//! Tests the applications of a description, and their move to another host.

use dkc_cluster::config::{Pair, PasswordHash};
use dkc_inventory::edit::{self, App, OldPassword};
use dkc_inventory::model::Inventory;
use dkc_inventory::spec;

use crate::lab;
use crate::spec::{described, matched, parse};

const WISH: &str = r#"cluster: c0
servers: [a]
apps:
  shop: {hosts: [web1, web2], quota: 2GiB, password: {env: SHOP_PASSWORD}}
  wiki: {hosts: [web1], protocol: memcached, quota: "4GiB:lru"}
  jobs: {hosts: [web1, web2], sentinel: mymaster, password: {env: JOBS_PASSWORD}}
"#;

fn applied(before: &Inventory, text: &str) -> Inventory {
    matched(before, text).outcome.inventory
}

fn app(namespace: &str) -> App {
    App { cluster: "c0".parse().unwrap(), namespace: namespace.parse().unwrap() }
}

fn pairs(inventory: &Inventory, namespace: &str) -> Vec<Pair> {
    app(namespace).pairs(inventory).into_iter().map(|(_, pair)| pair.clone()).collect()
}

fn refusal(before: &Inventory, text: &str) -> String {
    let result =
        spec::match_spec(before, &parse(text), &mut lab::counter(), &mut |_, _| PasswordHash::of(b""));
    result.unwrap_err().to_string()
}

#[test]
fn the_urls_follow_from_the_description_whatever_its_history() {
    let first = applied(&Inventory::empty(), WISH);
    let shop = pairs(&first, "{shop}");
    assert_eq!((shop.len(), shop[0].password_sha256), (2, Some(PasswordHash::of(b"SHOP_PASSWORD"))));
    assert!(
        shop[0] == shop[1] && app("{shop}").pairs(&first).iter().all(|(id, it)| first.allows_no_tls(*id, it))
    );
    // These ports are in the configurations of users' applications, so they must never change.
    let listens = ["{shop}", "wiki", "{jobs}"].map(|name| pairs(&first, name).remove(0).listen);
    assert_eq!(listens, ["127.0.0.1:23229", "127.0.0.1:22184", "127.0.0.1:21078"]);
    let quotas = first.clusters[&app("wiki").cluster].parameters["quotas"].to_string();
    assert_eq!(quotas, "{shop}:2GiB:refuse:all,wiki:4GiB:lru");

    let later =
        format!("{WISH}  api: {{hosts: web2, password: no}}\n").replace("web2], quota", "web2, web3], quota");
    let (grown, rebuilt) = (applied(&first, &later), applied(&Inventory::empty(), &later));
    assert_eq!(pairs(&grown, "{shop}"), [&shop[..], &shop[..1]].concat());
    let text = described(&grown).replace("DKC_APP_", "");
    for name in ["{shop}", "wiki", "{jobs}", "{api}"] {
        assert_eq!(pairs(&rebuilt, name), pairs(&grown, name));
        assert_eq!(pairs(&applied(&Inventory::empty(), &text), name), pairs(&grown, name));
    }
    assert!(!text.contains("slaves") && !text.contains("apps_without_tls"), "{text}");
    assert!(!matched(&grown, &text).outcome.is_changed && !matched(&grown, &later).outcome.is_changed);
}

#[test]
fn a_quota_counts_the_databases_unless_it_is_older_or_another_pair_names_one() {
    let quotas =
        |inventory: &Inventory| inventory.clusters[&app("a").cluster].parameters["quotas"].to_string();
    let limited = |before: &Inventory, name: &str, typed: &str| {
        edit::set_app_quota(
            before,
            &Default::default(),
            &app(name),
            None,
            Some(edit::parse_app_quota(typed).unwrap()),
            false,
        )
        .inventory
    };
    let plain = "cluster: c0\nservers: [a]\napps: {shop: {hosts: b, password: no}}\n";
    assert_eq!(
        quotas(&limited(&applied(&Inventory::empty(), plain), "{shop}", "1GiB")),
        "{shop}:1GiB:refuse:all"
    );
    let older =
        applied(&Inventory::empty(), &format!("{plain}quotas: {{'{{shop}}': {{size: 1GiB, policy: lru}}}}"));
    assert_eq!(quotas(&limited(&older, "{shop}", "2GiB:lru")), "{shop}:2GiB:lru");
    assert_eq!(quotas(&limited(&older, "{shop}", "2GiB:lru:all")), "{shop}:2GiB:lru:all");
    assert_eq!(quotas(&limited(&older, "{shop}", "2GiB:all")), "{shop}:2GiB:refuse:all");
    let queue = format!("{plain}quotas: {{'{{shop}}-1': {{size: 1GiB, policy: refuse}}}}");
    let beside = queue.replace("apps: {", "apps: {shop-1: {hosts: b, password: no}, ");
    assert!(
        !matched(&applied(&Inventory::empty(), &queue), &beside)
            .outcome
            .lines
            .concat()
            .contains("correct it")
    );
    let pairs = "{protocol: redis, listen: 1, namespace: site}, {listen: 2, namespace: site-2}";
    let text = format!("cluster: c0\nservers: [a]\nslaves: [{{host: b, pairs: [{pairs}]}}]\n");
    assert_eq!(quotas(&limited(&applied(&Inventory::empty(), &text), "site", "1GiB:lru")), "site:1GiB:lru");
    let chosen = applied(
        &Inventory::empty(),
        &(text + "quotas: {site: {size: 1GiB, policy: lru, all_databases: true}}"),
    );
    assert_eq!(quotas(&chosen), "site:1GiB:lru:all");
    let cache = "cluster: c0\nservers: [a]\nquotas: {site: {size: 1GiB, policy: lru, all_databases: true}}\n";
    let cached = applied(&Inventory::empty(), cache);
    let tenant = format!("{cache}apps: {{site-2: {{hosts: b, protocol: memcached}}}}");
    assert!(refusal(&cached, &tenant).contains("site-2 is a Redis database of site"));
    let pair = format!("{cache}slaves: [{{host: b, pairs: [{{namespace: site-2}}]}}]");
    assert!(matched(&cached, &pair).outcome.messages().concat().contains("can evict the keys of site-2"));
    let request = edit::RegisterPair {
        listen: Some("127.0.0.1:7001".into()),
        namespace: "site-2".parse().ok(),
        ..lab::pair_request(0)
    };
    let cached = applied(&cached, &format!("{cache}apps: {{wiki: {{hosts: b, protocol: memcached}}}}"));
    assert!(edit::register_pair(&cached, &request).unwrap_err().to_string().contains("would evict its keys"));
    for inventory in [older, chosen] {
        assert!(!matched(&inventory, &described(&inventory)).outcome.is_changed);
    }
}

#[test]
fn a_password_changes_only_if_its_source_has_a_new_one() {
    let with = |source: &str| WISH.replace("{env: SHOP_PASSWORD}", source);
    let first = applied(&Inventory::empty(), WISH);
    assert!(refusal(&Inventory::empty(), &with("{env: UNSET}")).contains("UNSET is empty or not set"));
    assert!(!spec::PasswordSpec::unset_variable("hunter2hunter2").contains("hunter"));
    let next = Some(PasswordHash::of(b"NEXT"));
    let rotating = edit::modify_app(&first, &app("{shop}"), next, OldPassword::Keep).unwrap().inventory;
    for source in ["{env: UNSET}", "true", "{env: SHOP_PASSWORD}", "{env: NEXT}"] {
        assert!(!matched(&rotating, &with(source)).outcome.is_changed, "{source}");
    }
    let replaced = pairs(&applied(&rotating, &with("{env: OTHER}")), "{shop}");
    assert!(replaced.iter().all(|pair| pair.passwords().eq([PasswordHash::of(b"OTHER")])));

    let (mut count, generated) = (0_u8, parse(&with("true")));
    let mut generate = |_, _: &str| {
        count += 1;
        PasswordHash::of(&[count])
    };
    spec::match_spec(&Inventory::empty(), &generated, &mut lab::counter(), &mut generate).unwrap();
    assert_eq!(count, 1, "all hosts share one generated password");
}

#[test]
fn a_description_neither_moves_an_application_nor_hides_its_keys_by_omission() {
    let of = |entry: &str| {
        format!("cluster: c0\nservers: [a]\napps:\n  pages: {{hosts: b, password: no, {entry}}}\n")
    };
    let before = applied(&Inventory::empty(), &of("layout: spread, listen: 6380"));
    assert!(refusal(&before, &of("layout: spread")).contains(r#"listen: "127.0.0.1:6380""#));
    assert!(refusal(&before, &of("listen: 6380")).contains("layout: spread"));
    let second =
        |entry: &str| of("layout: spread, listen: 6380") + &format!("  {entry}, hosts: b, password: no}}");
    assert!(refusal(&before, &second("pages-2: {layout: spread")).contains("share their keys"));
    assert!(refusal(&before, &second("shop: {listen: 6380")).contains("another listen"));
}

#[test]
fn a_mistake_in_an_application_is_named_with_its_line() {
    for (entry, cause) in [
        ("{hosts: b}", "needs the field password"),
        ("{hosts: b, password: hunter2-hunter2-hunter2}", "holds no password"),
        ("{hosts: b, password: {env: $hunter}}", "without $"),
        ("{hosts: [], password: no}", "needs a host"),
        ("{hosts: b, password: yes, listen: '0.0.0.0:1'}", "needs tls"),
        ("{hosts: b, password: no, tls: true}", "needs a password"),
        ("{hosts: b, password: no, quota: lots}", "size of a quota"),
    ] {
        let text = format!("cluster: c0\nservers: [a]\napps:\n  shop: {entry}\n");
        let problem = format!("{:?}", spec::parse(&text, "c.yaml", &mut |_| None).unwrap_err());
        assert!(
            problem.contains("c.yaml:4:") && problem.contains(cause) && !problem.contains("hunter"),
            "{problem}"
        );
    }
}

#[test]
fn a_pair_that_is_added_beside_equal_ones_gets_their_password() {
    let of = |hosts: &str| {
        format!(
            "cluster: c0\nservers: [a]\nslaves: [{{hosts: [{hosts}], pairs: [{{namespace: app, password: yes}}]}}]"
        )
    };
    let before = applied(&Inventory::empty(), &of("b"));
    let mut never = |_, _: &str| panic!("a second password");
    let after = spec::match_spec(&before, &parse(&of("b, c")), &mut lab::counter(), &mut never).unwrap();
    assert_eq!(
        pairs(&after.outcome.inventory, "app"),
        [pairs(&before, "app"), pairs(&before, "app")].concat()
    );
}

#[test]
fn a_printed_description_has_a_variable_for_each_password_and_rebuilds_pairs_that_share_keys() {
    let pair = |port: u16, name: &str| {
        format!("{{protocol: redis, listen: {port}, namespace: {name}, password: yes}}")
    };
    let pairs = [pair(1, "my-app"), pair(2, "my_app"), pair(3, "site"), pair(4, "site-1")].join(", ");
    let text = format!("cluster: c0\nservers: [a]\nslaves: [{{host: b, pairs: [{pairs}]}}]");
    let printed = described(&applied(&Inventory::empty(), &text));
    let rebuilt = applied(&Inventory::empty(), &printed);
    assert_ne!(
        self::pairs(&rebuilt, "my-app")[0].password_sha256,
        self::pairs(&rebuilt, "my_app")[0].password_sha256
    );
    assert_eq!(described(&rebuilt), printed);
}

#[test]
fn hosts_with_different_passwords_do_not_get_the_first_one_by_omission() {
    let mut before = applied(&Inventory::empty(), WISH);
    let mut own = before.slaves.values_mut().flat_map(|slave| &mut slave.pairs);
    own.rfind(|pair| pair.namespace.as_str() == "{shop}").unwrap().password_sha256 =
        Some(PasswordHash::of(b"2"));
    assert!(refusal(&before, &WISH.replace("SHOP_PASSWORD", "UNSET")).contains("different passwords"));
    assert_eq!(
        pairs(&applied(&before, WISH), "{shop}")[1].password_sha256,
        Some(PasswordHash::of(b"SHOP_PASSWORD"))
    );
}

#[test]
fn a_socket_that_is_open_to_all_stays_so_until_it_gets_a_group() {
    let of = |fields: &str| {
        format!("cluster: c0\nservers: [a]\nslaves: [{{host: b, pairs: [{{listen: /run/a/s{fields}}}]}}]")
    };
    let is_open = |inventory: &Inventory| inventory.slaves.values().all(|slave| slave.pairs[0].is_open());
    let mut before = applied(&Inventory::empty(), &of(""));
    assert!(!is_open(&before));
    before.slaves.values_mut().for_each(|slave| slave.pairs[0].socket_access = None);
    assert!(is_open(&applied(&before, &described(&before))));
    let closed = applied(&before, &of(", socket_group: www"));
    assert!(!is_open(&closed) && !matched(&closed, &described(&closed)).outcome.is_changed);
}

#[test]
fn pairs_move_to_another_host_with_their_urls() {
    let text =
        format!("{WISH}  api: {{hosts: 10.0.0.1, listen: '10.0.0.1:7000', tls: true, password: true}}\n");
    let before = applied(&Inventory::empty(), &text.replace("web1", "10.0.0.1").replace("web2", "10.0.0.2"));
    let (c0, [from, to]) = (app("wiki").cluster, ["10.0.0.1", "10.0.0.2"].map(|host| host.parse().unwrap()));
    let moved = edit::move_pairs(&before, &c0, (&from, &to), &mut lab::counter()).unwrap();
    let after = &moved.outcome.inventory;
    for name in ["{shop}", "wiki", "{jobs}"] {
        assert_eq!(pairs(after, name), pairs(&before, name)[..1], "the new host has each pair once");
    }
    assert_eq!(pairs(after, "{api}")[0].listen, "10.0.0.2:7000");
    let again = edit::move_pairs(after, &c0, (&from, &to), &mut lab::counter()).unwrap();
    assert_eq!(
        (again.outcome.is_changed, again.changed, again.retired),
        (false, moved.changed, moved.retired)
    );
}
