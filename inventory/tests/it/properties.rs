//! Tests properties that hold for every inventory and every sequence of edits.

use std::collections::BTreeMap;

use dkc_base::ids::{MemberNo, SlaveId};
use dkc_cluster::config::{Pair, PasswordHash, Protocol, Setting};
use dkc_inventory::edit::{self, Change, EditError, EditOutcome};
use dkc_inventory::model::Inventory;
use dkc_inventory::planning::{self, DestroyRequest, DestroyTarget, StartRequest, StopRequest, Target};
use dkc_inventory::yaml;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::Config;
use uuid::Uuid;

use crate::lab;
use crate::symbolic_executor::{apply, apply_some, record};

/// The number of accepted cases that each property must pass.
const CASES: u32 = 192;
/// A property fails if it rejects this many cases for each required one, because it then tests too little.
const REJECTS_PER_CASE: u32 = 20;

/// The names deliberately include some that YAML parsers would read as another type.
const NAMES: [&str; 6] = ["c0", "no", "1e3", "0x1f", "123", "2024-01-31"];
const HOSTS: [&str; 6] = ["10.0.0.1", "10.0.0.2", "on", "::1", "db1.example", "localhost"];
const TRICKY_STRINGS: [&str; 5] = ["dkc", "yes", "12:30", "null", "rack-1"];
const LISTENERS: [&str; 4] = ["127.0.0.1:11211", "[::1]:11211", "127.0.0.1:6379", "/run/app.sock"];

/// One command line. The numbers index the short lists above, so that commands often refer to the same
/// objects.
#[derive(Debug, Clone)]
enum Line {
    Host { host: usize, user: usize, group: usize, local: bool },
    Cluster { name: usize, servers: Vec<(usize, u16)>, replicas: Option<u32> },
    Slave { cluster: usize, host: Option<usize> },
    Pair { id: u32, listen: usize, resp: bool },
    ModifyHost { host: usize, zone: usize },
    ModifyCluster { name: usize, heartbeat_ms: u64 },
    ModifySlave { id: u32, host: Option<usize>, cluster: usize },
    DropHost { host: usize },
    DropCluster { name: usize },
    DropSlave { id: u32 },
    DropPair { id: u32, listen: usize },
    Deployed,
    Bootstrapped { name: usize },
}

fn line() -> impl Strategy<Value = Line> {
    let name = 0..NAMES.len();
    let host = 0..HOSTS.len();
    let word = 0..TRICKY_STRINGS.len();
    let listen = 0..LISTENERS.len();
    prop_oneof![
        3 => (host.clone(), word.clone(), word.clone(), any::<bool>())
            .prop_map(|(host, user, group, local)| Line::Host { host, user, group, local }),
        3 => (name.clone(), vec((host.clone(), 8020_u16..8023), 1..5), proptest::option::of(0_u32..5))
            .prop_map(|(name, servers, replicas)| Line::Cluster { name, servers, replicas }),
        3 => (name.clone(), proptest::option::of(host.clone()))
            .prop_map(|(cluster, host)| Line::Slave { cluster, host }),
        3 => (0_u32..4, listen.clone(), any::<bool>()).prop_map(|(id, listen, resp)| Line::Pair { id, listen, resp }),
        1 => (host.clone(), word).prop_map(|(host, zone)| Line::ModifyHost { host, zone }),
        1 => (name.clone(), 1_u64..200).prop_map(|(name, heartbeat_ms)| Line::ModifyCluster { name, heartbeat_ms }),
        1 => (0_u32..4, proptest::option::of(host.clone()), name.clone())
            .prop_map(|(id, host, cluster)| Line::ModifySlave { id, host, cluster }),
        1 => host.prop_map(|host| Line::DropHost { host }),
        1 => name.clone().prop_map(|name| Line::DropCluster { name }),
        1 => (0_u32..4).prop_map(|id| Line::DropSlave { id }),
        1 => (0_u32..4, listen).prop_map(|(id, listen)| Line::DropPair { id, listen }),
        1 => Just(Line::Deployed),
        1 => name.prop_map(|name| Line::Bootstrapped { name }),
    ]
}

fn carry_out(
    inventory: &Inventory,
    line: &Line,
    fresh: &mut dyn FnMut() -> Uuid,
) -> Result<EditOutcome, EditError> {
    let cluster = |index: usize| NAMES[index].parse().unwrap();
    let host = |index: usize| lab::host(HOSTS[index]);
    match line {
        Line::Host { host: index, user, group, local } => edit::register_hosts(
            inventory,
            &edit::RegisterHosts {
                hosts: vec![host(*index)],
                user: (!local).then(|| TRICKY_STRINGS[*user].into()),
                group: vec![TRICKY_STRINGS[*group].into()],
                local: *local,
                ..Default::default()
            },
        ),
        Line::Cluster { name, servers, replicas } => {
            let addresses: Vec<String> = servers
                .iter()
                .map(|(index, port)| {
                    if HOSTS[*index].contains(':') {
                        format!("[{}]:{port}", HOSTS[*index])
                    } else {
                        format!("{}:{port}", HOSTS[*index])
                    }
                })
                .collect();
            let request = lab::cluster_request(NAMES[*name], &addresses.join(" "));
            edit::register_cluster(
                inventory,
                &edit::RegisterCluster { replicas: *replicas, ..request },
                fresh,
            )
        }
        Line::Slave { cluster: name, host: index } => {
            let request = lab::slave_request(NAMES[*name], index.map(|index| HOSTS[index]));
            edit::register_slave(inventory, &request, fresh)
        }
        Line::Pair { id, listen, resp } => edit::register_pair(
            inventory,
            &edit::RegisterPair {
                listen: Some(LISTENERS[*listen].into()),
                protocol: resp.then_some(Protocol::Redis),
                ..lab::pair_request(*id)
            },
        ),
        Line::ModifyHost { host: index, zone } => edit::modify_host(
            inventory,
            &edit::ModifyHost {
                hosts: vec![host(*index)],
                zone: Change::Set(TRICKY_STRINGS[*zone].into()),
                ..Default::default()
            },
        ),
        Line::ModifyCluster { name, heartbeat_ms } => edit::modify_cluster(
            inventory,
            &edit::ModifyCluster {
                name: cluster(*name),
                replicas: None,
                tablets: None,
                config: edit::Change::Keep,
                set: BTreeMap::from([("heartbeat_ms".into(), (*heartbeat_ms).into())]),
                unset: Vec::new(),
            },
        ),
        Line::ModifySlave { id, host: index, cluster: name } => edit::modify_slave(
            inventory,
            &edit::ModifySlave {
                id: SlaveId(*id),
                cluster: Some(cluster(*name)),
                host: index.map_or(Change::Reset, |index| Change::Set(host(index))),
            },
        ),
        Line::DropHost { host: index } => edit::unregister_hosts(inventory, &[host(*index)]),
        Line::DropCluster { name } => edit::unregister_cluster(
            inventory,
            &edit::UnregisterCluster { name: cluster(*name), forget: false },
        ),
        Line::DropSlave { id } => {
            edit::unregister_slave(inventory, &edit::UnregisterSlave { id: SlaveId(*id), forget: false })
        }
        Line::DropPair { id, listen } => edit::unregister_pair(
            inventory,
            &edit::UnregisterPair { id: SlaveId(*id), listen: Some(LISTENERS[*listen].into()) },
        ),
        Line::Deployed => Ok(edit::record_deployed(inventory, &inventory.node_names())),
        Line::Bootstrapped { name } => Ok(edit::record_founded(inventory, &cluster(*name))),
    }
}

/// Returns the inventory after these commands. A refused command changes nothing.
fn after(lines: &[Line]) -> Inventory {
    let mut fresh = lab::counter();
    let mut inventory = Inventory::empty();
    for line in lines {
        if let Ok(edited) = carry_out(&inventory, line, &mut fresh) {
            assert_eq!(
                edited.inventory.generation,
                inventory.generation.next_if(edited.is_changed),
                "{line:?}"
            );
            inventory = edited.inventory;
        }
    }
    inventory
}

proptest! {
    #![proptest_config(Config {
        cases: CASES,
        max_global_rejects: REJECTS_PER_CASE * CASES,
        failure_persistence: None,
        ..Config::default()
    })]

    /// Parsing also checks that every reference is valid, so this shows that edits preserve referential
    /// integrity.
    #[test]
    fn any_edits_leave_an_inventory_that_reads_back_as_it_was(lines in vec(line(), 0..25)) {
        let inventory = after(&lines);
        let text = yaml::to_text(&inventory);
        prop_assert_eq!(yaml::parse(&text, "inventory.yaml"), Ok(inventory), "{}", text);
    }

    /// The order of pairs and the text of parameters count too, because they are in the nodes' files.
    #[test]
    fn the_records_of_applications_keep_every_pair_and_quota(
        pairs in vec((0_u32..3, 6380_u16..6386, 0_usize..6, any::<bool>(), 0_u8..3), 0..14),
        [own, of_group] in [0_usize..7, 0_usize..7],
        plain in proptest::sample::select(&["", "none", "a", "a,b", "b, a", "a,gone"][..]),
    ) {
        let names = ["a", "{a}", "{a}-1", "b", "default", "123"];
        let quotas = ["", "none", "a:1GiB:lru", "a:1GiB:lru,{a}:2GiB:ttl:all", "b:1024MiB:lru", "b:1GiB:lru,a:1GiB:lru", "a:1GiB:lru,x:1GiB:lru"];
        let mut lines = vec![Line::Cluster { name: 0, servers: vec![(0, 8020), (1, 8020), (4, 8020)], replicas: None }];
        lines.extend([0, 1, 4].map(|host| Line::Slave { cluster: 0, host: Some(host) }));
        let mut inventory = after(&lines);
        for (id, port, name, is_redis, password) in pairs {
            let protocol = if is_redis { Protocol::Redis } else { Protocol::Memcache };
            let mut pair = Pair::new(format!("127.0.0.1:{port}"), protocol, names[name].parse().unwrap());
            pair.password_sha256 = (password > 0).then(|| PasswordHash::of(&[password]));
            let all = &mut inventory.slaves.get_mut(&SlaveId(id)).unwrap().pairs;
            all.retain(|other| other.listen != pair.listen);
            all.push(pair);
        }
        let set = |name: &str, text: &str| (!text.is_empty()).then(|| (name.to_owned(), Setting::Text(text.into())));
        inventory.configs.insert("group".parse().unwrap(), set("quotas", quotas[of_group]).into_iter().collect());
        let cluster = inventory.clusters.values_mut().next().unwrap();
        cluster.config = "group".parse().ok();
        cluster.parameters.extend(set("quotas", quotas[own]).into_iter().chain(set("apps_without_tls", plain)));
        let old = yaml::parse(&yaml::to_text_after(&inventory, yaml::FileVersion::One, ""), "f").unwrap();
        let text = yaml::to_text(&old);
        prop_assert_eq!(yaml::parse(&text, "f"), Ok(old), "{}", text);
    }

    #[test]
    fn a_repeated_registration_changes_nothing(lines in vec(line(), 0..15), last in line()) {
        let mut fresh = lab::counter();
        let before = after(&lines);
        let is_register = matches!(last, Line::Host { .. } | Line::Cluster { .. } | Line::Pair { .. });
        if let (true, Ok(once)) = (is_register, carry_out(&before, &last, &mut fresh)) {
            let twice = carry_out(&once.inventory, &last, &mut fresh);
            prop_assert!(twice.is_ok_and(|twice| !twice.is_changed), "{last:?}");
        }
    }

    #[test]
    fn after_a_deploy_there_is_nothing_to_deploy(lines in vec(line(), 0..25), cut in 0_usize..100) {
        let inventory = after(&lines);
        let observed = lab::bare_hosts(&inventory);
        // A symbolic deploy writes the text `anchors` to the hosts as the trust anchors.
        let authorities = inventory.clusters.keys().map(|name| (name.clone(), lab::authority())).collect();
        let request = changed!(lab::deploy_request(), authorities);
        // The deploy is refused if the inventory records a deployed and bootstrapped cluster whose hosts are
        // empty. Other tests cover that case.
        let Ok(plan) = planning::deploy(&inventory, &observed, &request) else {
            return Err(TestCaseError::reject("the deploy is refused"));
        };
        // If the command is killed after any step, running it again does the rest.
        let half = apply_some(&observed, &plan, plan.steps.len() * cut / 100);
        let rest = planning::deploy(&inventory, &half, &request).expect("a resumed deploy is not refused");
        let done = apply(&half, &rest);
        prop_assert_eq!(&done, &apply(&observed, &plan));
        let inventory = record(&inventory, &plan);
        let again = planning::deploy(&inventory, &done, &request).unwrap();
        prop_assert!(again.is_empty(), "{}", again.text());
        prop_assert_eq!(again.base, again.target);
        prop_assert!(!inventory.is_dirty());
        // An empty plan is checked too, but does not count as a case.
        prop_assume!(!plan.is_empty());
    }

    #[test]
    fn plans_work_from_deploy_to_destroy(servers in 1_u32..6, slaves in 0_u32..3, cut in 0_usize..100) {
        let inventory = inventory_of_size(servers, slaves);
        let observed = lab::bare_hosts(&inventory);
        let deploy = planning::deploy(&inventory, &observed, &lab::deploy_request()).unwrap();
        let (observed, inventory) = (apply(&observed, &deploy), record(&inventory, &deploy));

        let request = StartRequest { operation: lab::operation("start"), target: lab::servers(&[]) };
        let start = planning::start(&inventory, &observed, &request, &Default::default()).unwrap();
        let half = apply_some(&observed, &start, start.steps.len() * cut / 100);
        let rest = planning::start(&inventory, &half, &request, &Default::default()).unwrap();
        let (observed, inventory) = (apply(&half, &rest), record(&inventory, &start));
        prop_assert!(planning::start(&inventory, &lab::answering(&inventory, &observed), &request, &Default::default()).unwrap().is_empty());

        let request = StartRequest { operation: lab::operation("start"), target: Target::Slaves { ids: Vec::new() } };
        let observed = apply(&observed, &planning::start(&inventory, &observed, &request, &Default::default()).unwrap());
        let stop = |target| StopRequest {
            operation: lab::operation("stop"), target, allow_silent: false, allow_no_quorum: false,
        };
        let refused = planning::stop(&inventory, &observed, &stop(lab::servers(&[]))).is_err();
        prop_assert_eq!(refused, slaves > 0);

        let stop_slaves = planning::stop(&inventory, &observed, &stop(Target::Slaves { ids: Vec::new() })).unwrap();
        let observed = apply(&observed, &stop_slaves);
        let observed = apply(&observed, &planning::stop(&inventory, &observed, &stop(lab::servers(&[]))).unwrap());
        prop_assert!(planning::stop(&inventory, &observed, &stop(lab::servers(&[]))).unwrap().is_empty());

        let request = DestroyRequest {
            operation: lab::operation("destroy"),
            target: DestroyTarget::Cluster { name: "c0".parse().unwrap(), with_slaves: true },
            with_roots: true,
        };
        let observed = apply(&observed, &planning::destroy(&inventory, &observed, &request, false).unwrap());
        prop_assert!(planning::destroy(&inventory, &observed, &request, false).unwrap().is_empty());
    }

    #[test]
    fn no_text_makes_the_reader_panic(text in "(?s).{0,200}", tail in "[a-z0-9:\\-{}\\[\\] \n\"'&*!|>%@]{0,200}") {
        let _ = yaml::parse(&text, "f");
        let _ = yaml::parse(&format!("version: 1\ngeneration: 1\n{tail}"), "f");
    }
}

fn inventory_of_size(servers: u32, slaves: u32) -> Inventory {
    let mut fresh = lab::counter();
    let addresses: Vec<String> = (0..servers).map(|n| format!("10.0.0.{}:8020", n + 1)).collect();
    let request = lab::cluster_request("c0", &addresses.join(" "));
    let mut inventory = edit::register_cluster(&Inventory::empty(), &request, &mut fresh).unwrap().inventory;
    assert!(inventory.server(&request.name, MemberNo(0)).is_some());
    for id in 0..slaves {
        let address = format!("10.0.1.{}", id + 1);
        inventory = lab::register_hosts(&inventory, &address).unwrap().inventory;
        let slave = lab::slave_request("c0", Some(&address));
        inventory = edit::register_slave(&inventory, &slave, &mut fresh).unwrap().inventory;
        inventory = edit::register_pair(&inventory, &lab::pair_request(id)).unwrap().inventory;
    }
    inventory
}
