//! Tests configuration groups: which value takes precedence, what is refused, and how a change to a group
//! affects its clusters.

use dkc_cluster::config::{NodeConfig, Vocabulary};
use dkc_inventory::edit::{self, Change, EditError, ModifyCluster, ModifyConfig, RegisterConfig};
use dkc_inventory::model::Inventory;
use dkc_inventory::{render, yaml};

use crate::lab::{fitted, three_servers};

fn overrides(assignments: &str) -> dkc_inventory::model::Overrides {
    let pair = |word: &str| {
        let (name, value) = word.split_once('=').unwrap();
        (name.to_owned(), value.parse().unwrap())
    };
    assignments.split_whitespace().map(pair).collect()
}

fn register(inventory: &Inventory, name: &str, set: &str) -> Result<Inventory, EditError> {
    let request = RegisterConfig { name: name.parse().unwrap(), set: overrides(set) };
    edit::register_config(inventory, &request).map(|edited| edited.inventory)
}

fn modify(inventory: &Inventory, name: &str, set: &str, unset: &[&str]) -> Result<Inventory, EditError> {
    let unset = unset.iter().map(|name| (*name).to_owned()).collect();
    let request = ModifyConfig { name: name.parse().unwrap(), set: overrides(set), unset };
    edit::modify_config(inventory, &request).map(|edited| edited.inventory)
}

fn cluster(inventory: &Inventory, config: Change<&str>, set: &str) -> Result<Inventory, EditError> {
    let config = match config {
        Change::Keep => Change::Keep,
        Change::Reset => Change::Reset,
        Change::Set(name) => Change::Set(name.parse().unwrap()),
    };
    let (name, set) = ("c0".parse().unwrap(), overrides(set));
    let request = ModifyCluster { name, replicas: None, tablets: None, config, set, unset: Vec::new() };
    edit::modify_cluster(inventory, &request).map(|edited| edited.inventory)
}

fn attached() -> Inventory {
    let inventory = register(&three_servers(), "prod", "heartbeat_ms=60 log_level=warn").unwrap();
    cluster(&inventory, Change::Set("prod"), "log_level=debug").unwrap()
}

#[track_caller]
fn assert_refused(result: Result<Inventory, EditError>, want: &str) {
    let problem = result.expect_err(want).problem();
    let text = format!("{} {} {}", problem.code, problem.what, problem.cause.join(" "));
    assert!(text.contains(want), "{text}");
}

#[test]
fn cluster_parameters_override_the_group_and_the_group_overrides_the_default() {
    let inventory = attached();
    let shown = |parameters: Vec<dkc_inventory::parameters::ResolvedParameter>, name: &str| {
        let found = parameters.into_iter().find(|resolved| resolved.parameter.name == name).unwrap();
        format!("{} ({})", found.value, found.origin)
    };
    let of_cluster = |name| shown(inventory.resolved_of_cluster(&"c0".parse().unwrap()), name);
    let of_config = |name| shown(inventory.resolved_of_config(&"prod".parse().unwrap()), name);
    assert_eq!(of_cluster("heartbeat_ms"), "60 (config prod)");
    assert_eq!(of_cluster("log_level"), "debug (cluster c0)");
    assert_eq!(of_cluster("read"), "index (default)");
    assert_eq!(of_config("log_level"), "warn (config prod)");
    assert_eq!(of_config("read"), "index (default)");
    for node in inventory.node_names() {
        let parameters = render::node_config(&inventory, &node).unwrap().parameters;
        assert_eq!((parameters.heartbeat_ms, parameters.log_level.as_str()), (60, "debug"), "{node}");
    }
    let detached = cluster(&inventory, Change::Reset, "").unwrap();
    let node = &detached.node_names()[0];
    assert_eq!(render::node_config(&detached, node).unwrap().parameters.heartbeat_ms, 75);
}

#[test]
fn a_group_round_trips_and_an_unknown_one_is_refused_with_its_position() {
    let inventory = attached();
    let text = yaml::to_text(&inventory);
    assert!(text.contains("configs:\n  prod:\n    heartbeat_ms: 60\n    log_level: warn\n"), "{text}");
    assert_eq!(yaml::parse(&text, "f").unwrap(), inventory);
    let check = |from: &str, to: &str, want: &str| {
        let error = yaml::parse(&text.replacen(from, to, 1), "f").expect_err(want);
        assert!(error.to_string().contains(want), "{error}");
    };
    check(
        "    config: prod\n",
        "    config: test\n",
        "cluster c0: configuration group test is not registered",
    );
    check(
        "heartbeat_ms: 60",
        "heartbeat_ms: 6",
        "configuration group prod: invalid parameter: heartbeat_ms is a time from 10ms",
    );
    let retired = text.replacen("    heartbeat_ms: 60\n", "    cache_bytes: 5\n    heartbeat_ms: 60\n", 1);
    assert_eq!(yaml::parse(&retired, "f").unwrap(), inventory);
    // An earlier release accepted this value. The inventory must still be readable and editable.
    let old = yaml::parse(&text.replacen("log_level: warn", "log_level: warning", 1), "f").unwrap();
    modify(&old, "prod", "log_level=warn", &[]).unwrap();
}

#[test]
fn parameters_that_are_invalid_in_a_group_or_for_its_cluster_are_refused_with_the_reason() {
    let inventory = attached();
    assert_refused(
        register(&inventory, "test", "heartbeat_ms=9000"),
        "DKC-E0210 invalid parameter: heartbeat_ms is a time from 10ms to 5s, not 9s",
    );
    assert_refused(register(&inventory, "test", "hartbeat=9"), "'hartbeat' is not a parameter");
    let levels = "DKC-E0210 invalid parameter: log_level is off or error or warn";
    assert_refused(register(&inventory, "test", "log_level=warning"), levels);
    assert_refused(modify(&inventory, "prod", "log_level=warning", &[]), levels);
    assert_refused(cluster(&inventory, Change::Keep, "log_level=warning"), levels);
    assert_refused(
        register(&inventory, "c0", ""),
        "a cluster has this name; its own parameters: modify config -c c0",
    );
    assert_refused(
        register(&inventory, "prod", "heartbeat_ms=61"),
        "DKC-E0401 configuration group prod is already registered with different values heartbeat_ms differs",
    );
    assert_eq!(register(&inventory, "prod", "heartbeat_ms=60").unwrap(), inventory, "the same again");
    assert_refused(
        modify(&inventory, "prod", "", &["hartbeat"]),
        "invalid parameter 'hartbeat': known parameters",
    );
    assert_refused(
        modify(&inventory, "test", "", &[]),
        "DKC-E0306 configuration group test is not registered",
    );
    assert_refused(
        cluster(&inventory, Change::Set("test"), ""),
        "DKC-E0306 configuration group test is not registered",
    );
    // The value is valid for the group, but not for a cluster with a different heartbeat.
    let slow = cluster(&inventory, Change::Keep, "heartbeat_ms=80").unwrap();
    let assignments = "election_timeout_min_ms=230";
    modify(&inventory, "prod", assignments, &[]).unwrap();
    assert_refused(
        modify(&slow, "prod", assignments, &[]),
        "invalid parameter of cluster c0: election_timeout_min_ms is 230, but must be at least 3 heartbeats (240 ms)",
    );
}

#[test]
fn an_attached_group_cannot_be_removed_or_lower_the_value_limit_of_a_bootstrapped_cluster() {
    let inventory = attached();
    let prod = "prod".parse().unwrap();
    assert_refused(
        edit::unregister_config(&inventory, &prod).map(|e| e.inventory),
        "DKC-E0402 configuration group prod is in use used by cluster c0",
    );
    let limit = "value_max_bytes=524288";
    modify(&inventory, "prod", limit, &[]).unwrap();
    let bootstrapped = edit::record_founded(&inventory, &"c0".parse().unwrap()).inventory;
    assert_refused(
        modify(&bootstrapped, "prod", limit, &[]),
        "DKC-E0407 value_max_bytes of c0 can no longer be lowered",
    );
    let small = register(&bootstrapped, "small", limit).unwrap();
    assert_refused(
        cluster(&small, Change::Set("small"), ""),
        "DKC-E0407 value_max_bytes of c0 can no longer be lowered",
    );
    let detached = cluster(&inventory, Change::Reset, "").unwrap();
    let gone = edit::unregister_config(&detached, &prod).unwrap().inventory;
    assert!(gone.configs.is_empty());
    assert_refused(edit::unregister_config(&gone, &prod).map(|e| e.inventory), "DKC-E0306");
}

#[test]
fn fitted_values_give_way_to_a_group_and_to_other_hosts_until_the_operator_sets_them() {
    let own = |inventory: &Inventory| inventory.clusters.values().next().unwrap().parameters.clone();
    let large = fitted(&attached(), 16);
    assert_eq!(own(&fitted(&large, 1)), own(&attached()));
    let rest = "log_level=debug connections_max=20000 fitted_parameters=connections_max";
    let set_group =
        |inventory: &Inventory| modify(inventory, "prod", "memory_bytes=1073741824", &[]).unwrap();
    assert_eq!(own(&set_group(&large)), overrides(rest));
    for mib in [513_u64, 4096] {
        let memory = format!("memory_bytes={}", mib << 20);
        let chosen = cluster(&large, Change::Keep, &memory).unwrap();
        assert_eq!(own(&fitted(&set_group(&chosen), 64)), overrides(&format!("{rest} {memory}")));
    }
    assert_refused(cluster(&large, Change::Keep, "fitted_parameters=quotas"), "not quotas");
}

#[test]
fn the_record_of_fitted_values_reaches_the_files() {
    let large = fitted(&three_servers(), 16);
    assert_eq!(yaml::parse(&yaml::to_text(&large), "").unwrap(), large);
    let file = render::node_config(&large, &large.node_names()[0]).unwrap();
    let read = |vocabulary| {
        NodeConfig::parse(&render::config_text_for(&file, vocabulary, None).unwrap(), "").unwrap()
    };
    for vocabulary in [Vocabulary::PREVIOUS, Vocabulary::NEWEST] {
        let parameters = read(vocabulary).parameters;
        assert_eq!(parameters.fitted_parameters, "connections_max,memory_bytes");
        assert_eq!(parameters.memory_bytes, 4 << 30);
    }
}

/// Returns `three_servers` as a command registers it, with the limits of a new cluster.
fn new_cluster() -> Inventory {
    let inventory = three_servers();
    let before = Inventory { clusters: Default::default(), ..inventory.clone() };
    edit::with_initial_limits(edit::EditOutcome { before, inventory, is_changed: true, lines: Vec::new() })
        .inventory
}

/// Returns the largest values of Redis pairs and of memcached pairs, in MiB.
fn limits_mib(inventory: &Inventory) -> (u64, usize) {
    let file = render::node_config(inventory, &inventory.node_names()[0]).unwrap();
    (file.parameters.value_max_bytes >> 20, file.parameters.memcached_value_max_bytes() >> 20)
}

#[test]
fn a_new_cluster_gets_64_mib_until_the_operator_chooses_otherwise() {
    let new = new_cluster();
    assert_eq!(limits_mib(&new), (64, 1));
    let text = render::config_text(&render::node_config(&new, &new.node_names()[0]).unwrap());
    assert!(Vocabulary::PREVIOUS.reads(&text), "0.5.0 reads the files");
    let after = |set: &str| limits_mib(&cluster(&new, Change::Keep, set).unwrap());
    assert_eq!(after("log_level=debug"), (64, 1));
    assert_eq!(after("value_max_bytes=8388608"), (8, 8));
    assert_eq!(after("log_segment_bytes=8388608"), (1, 1));
    let with_group = register(&new, "small", "value_max_bytes=2097152").unwrap();
    assert_eq!(limits_mib(&cluster(&with_group, Change::Set("small"), "").unwrap()), (2, 2));
}

#[test]
fn a_script_that_raises_the_limit_of_1_mib_works_with_a_new_cluster() {
    let raise = "value_max_bytes=8388608";
    let with_group = register(&new_cluster(), "prod", "log_level=debug").unwrap();
    let with_group = cluster(&with_group, Change::Set("prod"), "").unwrap();
    assert_eq!(limits_mib(&modify(&with_group, "prod", raise, &[]).unwrap()), (8, 8));

    let started = edit::record_founded(&with_group, &"c0".parse().unwrap()).inventory;
    assert_eq!(limits_mib(&modify(&started, "prod", raise, &[]).unwrap()), (64, 8));
    assert_eq!(limits_mib(&cluster(&started, Change::Keep, raise).unwrap()), (64, 8));
    assert_eq!(limits_mib(&cluster(&started, Change::Keep, "log_segment_bytes=8388608").unwrap()), (64, 1));
    assert_refused(cluster(&started, Change::Keep, "value_max_bytes=524288"), "can no longer be lowered");
}

#[test]
fn an_existing_cluster_keeps_its_limit_and_a_raise_keeps_that_of_memcached() {
    let existing = edit::record_founded(&three_servers(), &"c0".parse().unwrap());
    let existing = edit::with_initial_limits(existing).inventory;
    assert_eq!(limits_mib(&existing), (1, 1));
    let highest = "value_max_bytes=67108864 log_segment_bytes=68157440";
    assert_eq!(limits_mib(&cluster(&existing, Change::Keep, highest).unwrap()), (64, 1));
    let without_segments = cluster(&existing, Change::Keep, "value_max_bytes=67108864").unwrap();
    assert_eq!(without_segments.clusters, cluster(&existing, Change::Keep, highest).unwrap().clusters);
    let chosen = cluster(&existing, Change::Keep, "value_max_bytes=8388608").unwrap();
    assert_eq!(limits_mib(&cluster(&chosen, Change::Keep, highest).unwrap()), (64, 8));
}

#[test]
fn a_raise_keeps_the_limit_that_memcached_has_from_a_group() {
    let highest = "value_max_bytes=67108864 log_segment_bytes=68157440";
    let existing = edit::record_founded(&three_servers(), &"c0".parse().unwrap()).inventory;
    let groups = register(&existing, "small", "value_max_bytes=8388608").unwrap();
    let groups = register(&groups, "large", highest).unwrap();
    let small = cluster(&groups, Change::Set("small"), "").unwrap();
    assert_eq!(limits_mib(&cluster(&small, Change::Keep, highest).unwrap()), (64, 8));
    assert_eq!(limits_mib(&cluster(&small, Change::Set("large"), "").unwrap()), (64, 8));
    assert_eq!(limits_mib(&modify(&small, "small", highest, &[]).unwrap()), (64, 8));
}

#[test]
fn a_choice_of_64_mib_for_a_new_cluster_applies_to_memcached() {
    let highest = "value_max_bytes=67108864 log_segment_bytes=68157440";
    assert_eq!(limits_mib(&cluster(&new_cluster(), Change::Keep, highest).unwrap()), (64, 64));
    let mut inventory = three_servers();
    inventory.clusters.values_mut().for_each(|cluster| cluster.parameters = overrides(highest));
    let before = Inventory { clusters: Default::default(), ..inventory.clone() };
    let registered = edit::EditOutcome { before, inventory, is_changed: true, lines: Vec::new() };
    assert_eq!(limits_mib(&edit::with_initial_limits(registered).inventory), (64, 64));
}

#[test]
fn check_advises_larger_values_for_redis_pairs_unless_the_limit_was_chosen() {
    let mut existing = three_servers();
    for pair in existing.slaves.values_mut().flat_map(|slave| &mut slave.pairs) {
        pair.protocol = dkc_cluster::config::Protocol::Redis;
    }
    let advice =
        |inventory: &Inventory| dkc_inventory::check::value_limit(inventory, &"c0".parse().unwrap())?.advice;
    assert_eq!(
        advice(&existing).as_deref(),
        Some("modify config -c c0 log_segment_bytes=65MiB value_max_bytes=64MiB, then apply config -c c0")
    );
    assert_eq!(advice(&cluster(&existing, Change::Keep, "value_max_bytes=1048576").unwrap()), None);
}
