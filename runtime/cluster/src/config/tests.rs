//! Tests parsing, validating and comparing node configurations.

use std::collections::BTreeMap;

use super::*;

const SERVER: &str = "\
version: 1
cluster: c0
cluster_id: 11111111-1111-4111-8111-111111111111
node_uuid: 22222222-2222-4222-8222-222222222221
role:
  server:
    number: 1
    node_id: 1
    listen: 10.77.0.11:8020
    zone: east
    tablets: 12
    replicas: 3
    is_founder: true
servers:
- number: 1
  node_id: 1
  node_uuid: 22222222-2222-4222-8222-222222222221
  address: 10.77.0.11:8020
  zone: east
- number: 2
  node_id: 2
  node_uuid: 22222222-2222-4222-8222-222222222222
  address: 10.77.0.12:8020
- number: 3
  node_id: 3
  node_uuid: 22222222-2222-4222-8222-222222222223
  address: 10.77.0.13:8020
parameters:
  heartbeat_ms: 75
  election_timeout_min_ms: 250
  election_timeout_max_ms: 450
  round_trip_ms: 0
  leader_zone: none
  read: lease
  request_deadline_ms: 10000
  value_max_bytes: 1048576
  connections_max: 4096
  slave_memory_bytes: 268435456
  client_idle_timeout_ms: 86400000
  client_stall_timeout_ms: 60000
  script_timeout_ms: 10000
  quotas: none
  tablet_queue_max: 16384
  log_segment_bytes: 67108864
  memory_bytes: 268435456
  persist_interval_ms: 60000
  automerge: on
  serviceout_after_ms: 0
  merge_bytes_per_s: 33554432
  merge_incoming_max: 2
  split_operations_per_s: 2000
  split_after_ms: 60000
  metrics_port: 0
  slave_metrics_port: 0
  before_start_units: none
  before_start_pid_file: none
  before_start_pid_file_pause_s: 0
  before_start_pause_s: 0
  before_start_command: none
  restart_pause_s: 2
  stop_max_s: 60
  log_level: info
  log_format: text
";

const SLAVE: &str = "\
version: 1
cluster: c0
cluster_id: 11111111-1111-4111-8111-111111111111
node_uuid: 33333333-3333-4333-8333-333333333331
role:
  slave:
    id: 0
    pairs:
    - listen: 127.0.0.1:11211
      protocol: memcache
      namespace: default
    - listen: /run/dkc/app.sock
      protocol: memcache
      namespace: app
servers:
- number: 1
  node_id: 1
  node_uuid: 22222222-2222-4222-8222-222222222221
  address: 10.77.0.11:8020
parameters: {}
";

fn parse(text: &str) -> Result<NodeConfig, String> {
    NodeConfig::parse(text, "node.yaml").map_err(|error| error.to_string())
}

/// Checks that `valid` is refused with this message after the first `old` is replaced by `new`.
fn assert_refused(valid: &str, old: &str, new: &str, want: &str) {
    assert!(valid.contains(old), "{old}");
    let got = parse(&valid.replacen(old, new, 1)).expect_err(new);
    assert_eq!(got, want, "{old} → {new}");
}

#[test]
fn a_rendered_file_is_read_back_as_it_was() {
    for text in [SERVER, SLAVE] {
        let config = parse(text).unwrap();
        assert_eq!(parse(&config.to_yaml()).unwrap(), config);
        assert_eq!(config.warnings(), Vec::<String>::new());
    }
    assert_eq!(parse(SERVER).unwrap().to_yaml(), SERVER);
}

/// A node whose program alone was upgraded can read its old file.
#[test]
fn a_retired_parameter_is_read_with_a_warning_and_not_written() {
    let before = SERVER.replacen("  memory_bytes: 268435456", "  cache_bytes: 16777216", 1);
    let config = parse(&before).unwrap();
    assert_eq!(config.parameters.memory_bytes, Parameters::default().memory_bytes);
    let [warning] = &config.warnings()[..] else { panic!("{:?}", config.warnings()) };
    assert!(warning.contains("cache_bytes") && warning.contains("memory_bytes"), "{warning}");
    assert_eq!(config.to_yaml(), SERVER);
    for retired in &super::parameters::RETIRED {
        assert!(Parameter::named(retired.name).is_none() && Parameter::named(retired.instead).is_some());
        let typed = BTreeMap::from([(retired.name.to_owned(), Setting::Number(16_777_216))]);
        let reason = Parameters::with_overrides(&typed).unwrap_err();
        assert!(reason.contains("not a parameter any more") && reason.contains(retired.instead), "{reason}");
    }
}

#[test]
fn a_malformed_file_is_refused_with_the_error_position() {
    assert_refused(
        SERVER,
        "version: 1",
        "version: 2",
        "node.yaml:1:1: version 2 is unknown; this program reads 1",
    );
    assert_refused(
        SERVER,
        "    replicas: 3",
        "    replicas: many",
        "node.yaml:12:15: role.server.replicas: invalid type: string \"many\", expected u32",
    );
    assert_refused(
        SERVER,
        "read: lease",
        "read: guess",
        "node.yaml:34:9: parameters.read: unknown variant `guess`, expected `lease` or `index`",
    );
    assert_refused(
        SERVER,
        "is_founder: true",
        "founder: true",
        "node.yaml:13:5: role.server: unknown field `founder`, expected one of `number`, `node_id`, `listen`, \
         `zone`, `tablets`, `replicas`, `is_founder`",
    );
    assert_refused(
        SERVER,
        "cluster: c0",
        "cluster: c 0",
        "node.yaml:1:1: 'c 0' is not a cluster name: letters, digits, '_' and '-', beginning with a letter or digit",
    );
    assert_refused(
        SERVER,
        "parameters:",
        "parameters: [",
        "node.yaml:28:13: parameters: invalid type: sequence, expected struct Parameters",
    );
    assert_eq!(parse("").unwrap_err(), "node.yaml:1:1: missing field `version`");
    assert_eq!(parse("\u{0}\u{1}").unwrap_err(), "node.yaml:1:1: control characters are not allowed");
}

#[test]
fn a_semantically_invalid_file_is_refused_with_the_error_position() {
    assert_refused(
        SERVER,
        "node_id: 2",
        "node_id: 1",
        "node.yaml:21:3: node_id 1 is used by server 1 earlier in this list",
    );
    assert_refused(
        SERVER,
        "address: 10.77.0.13:8020",
        "address: 10.77.0.12:8020",
        "node.yaml:27:3: address 10.77.0.12:8020 is used by server 2 earlier in this list",
    );
    assert_refused(
        SERVER,
        "    number: 1",
        "    number: 2",
        "node.yaml:7:5: number is 2, but servers says 1",
    );
    assert_refused(
        SERVER,
        "tablets: 12",
        "tablets: 0",
        "node.yaml:11:5: tablets is 0: 1 to 16384 are possible",
    );
    assert_refused(
        SERVER,
        "replicas: 3",
        "replicas: 9",
        "node.yaml:12:5: replicas is 9: 1 to 7 are possible",
    );
    assert_refused(
        SERVER,
        "222222222221\nrole",
        "222222222229\nrole",
        "node.yaml:13:5: an initial server's node_uuid must be listed in servers",
    );
    assert_refused(
        SERVER,
        "heartbeat_ms: 75",
        "heartbeat_ms: 200",
        "node.yaml:30:3: election_timeout_min_ms is 250, but must be at least 3 heartbeats (600 ms), or one late \
         packet replaces a leader",
    );
    assert_refused(
        SERVER,
        "election_timeout_max_ms: 450",
        "election_timeout_max_ms: 200",
        "node.yaml:31:3: election_timeout_max_ms is 200, but must be more than election_timeout_min_ms (250), or \
         elections collide",
    );
    assert_refused(
        SERVER,
        "value_max_bytes: 1048576",
        "value_max_bytes: 99999999",
        "node.yaml:36:3: value_max_bytes is a size from 1KiB to 64MiB, not 99999999B",
    );
}

#[test]
fn a_pair_without_a_password_listens_only_on_local_addresses() {
    let at = |listen: &str, want: &str| {
        assert_refused(SLAVE, "127.0.0.1:11211", listen, &format!("node.yaml:9:7: {want}"))
    };
    let allowed = "ADDRESS:PORT on loopback (as in 127.0.0.1:11211), or the absolute path of a Unix socket";
    for listen in ["0.0.0.0:11211", "10.77.0.21:11211"] {
        let reached = "can be reached from other hosts; without a password, use";
        at(listen, &format!("{listen} {reached} {allowed}"));
    }
    at("localhost", &format!("localhost is not {allowed}"));
    at("app.sock", &format!("app.sock is not {allowed}"));
    at("127.0.0.1:0", "127.0.0.1:0 has port 0; applications need a fixed port");
    assert_refused(
        SLAVE,
        "listen: /run/dkc/app.sock",
        "listen: 127.0.0.1:11211",
        "node.yaml:12:7: 127.0.0.1:11211 is used by pair 1 earlier in this list",
    );
    for valid in ["127.0.0.2:1", "'[::1]:11211'", "/x"] {
        parse(&SLAVE.replacen("127.0.0.1:11211", valid, 1)).expect(valid);
    }
}

#[test]
fn a_pair_with_a_password_listens_anywhere_but_on_a_unix_socket() {
    let digest = PasswordHash::of(b"secret");
    let protected = |pair: &str| {
        SLAVE.replacen(pair, &format!("{pair}\n      password_sha256: {}", String::from(digest)), 1)
    };
    let tcp = protected("namespace: default");
    for listen in ["127.0.0.1:11211", "0.0.0.0:11211", "10.77.0.21:11211", "'[::]:11211'"] {
        let config = parse(&tcp.replacen("127.0.0.1:11211", listen, 1)).expect(listen);
        assert_eq!(parse(&config.to_yaml()), Ok(config.clone()));
        let Role::Slave(slave) = config.role else { panic!("not a slave") };
        assert_eq!((slave.pairs[0].password_sha256, slave.pairs[1].password_sha256), (Some(digest), None));
    }
    assert!(!parse(SLAVE).unwrap().to_yaml().contains("password"), "the release before reads it");
    assert_refused(
        &protected("namespace: app"),
        "id: 0",
        "id: 1",
        "node.yaml:12:7: password: a Unix socket has none; its group controls access",
    );
    let short = tcp.replacen("password_sha256: ", "password_sha256: x", 1);
    assert!(parse(&short).unwrap_err().contains("not a SHA-256: 64 hex digits"));
}

#[test]
fn more_replicas_than_servers_is_only_a_warning() {
    let config = parse(&SERVER.replacen("replicas: 3", "replicas: 5", 1)).unwrap();
    let want = "replicas is 5, but there are only 3 servers: every server holds all data";
    assert_eq!(config.warnings(), [want]);
}

/// A value that an earlier release accepted is still read, but can no longer be set.
#[test]
fn an_invalid_log_level_is_refused_when_it_is_set() {
    let check = |value: &str, want: Result<(), &str>| {
        let set = BTreeMap::from([("log_level".to_owned(), value.parse().unwrap())]);
        let want = want.map_err(|word| {
            format!(
                "log_level is off or error or warn or info or debug or trace, or PART=LEVEL after a comma, not {word}"
            )
        });
        assert_eq!(Parameters::check_new(&set), want);
        assert!(Parameters::with_overrides(&set).is_ok(), "{value}");
    };
    check("info,dkcd=debug", Ok(()));
    check("WARN", Ok(()));
    check("warning", Err("warning"));
    check("info,dkcd", Err("dkcd"));
}

#[test]
fn overrides_are_checked_by_name_and_value() {
    let check = |name: &str, value: &str, want: &str| {
        let value: Setting = value.parse().unwrap();
        let got = Parameters::with_overrides(&BTreeMap::from([(name.to_owned(), value)]));
        assert_eq!(got.map(|_| "good".to_owned()).unwrap_or_else(|reason| reason), want, "{name}");
    };
    check("heartbeat_ms", "50", "good");
    check("read", "index", "good");
    check("log_level", "info,dkcd=debug", "good");
    check("heartbeat_ms", "5", "heartbeat_ms is a time from 10ms to 5s, not 5ms");
    check("heartbeat_ms", "-5", "heartbeat_ms is a time from 10ms to 5s, not -5");
    check("heartbeat_ms", "fast", "heartbeat_ms is a time from 10ms to 5s, not fast");
    check("memory_bytes", "2GiB", "good");
    check("memory_bytes", "512", "memory_bytes is a size from 64MiB to 1TiB, not 512B");
    check("memory_bytes", "1MB", "memory_bytes is a size from 64MiB to 1TiB, not 1MB");
    check("memory_bytes", "99999999TiB", "memory_bytes is a size from 64MiB to 1TiB, not 99999999TiB");
    check(
        "memory_bytes",
        "5s",
        "memory_bytes cannot be 5s: this is a time, but a size such as 64MiB is expected",
    );
    check("stop_max_s", "20500ms", "stop_max_s cannot be 20500ms: expected a whole number of seconds");
    check("connections_max", "4k", "connections_max is a number from 16 to 1000000, not 4k");
    check("read", "guess", "read is lease or index, not guess");
    check("log_level", "", "log_level is a line of 1 to 200 bytes, not ''");
    check("log_level", "a\tb", "log_level is a line of 1 to 200 bytes, not a\\tb");
    check("log_level", "5", "log_level is a line of 1 to 200 bytes, not 5");
    check("automerge", "1", "automerge is on or off, not 1");
    check("serviceout_after_ms", "60000", "good");
    check(
        "serviceout_after_ms",
        "59999",
        "serviceout_after_ms is 59999ms, but must be 0 or at least 1m, so that a restarting server is not removed",
    );
    check("before_start_pid_file", "/run/app.pid", "good");
    check(
        "before_start_pid_file",
        "run/app.pid",
        "before_start_pid_file is none or begins with /, not run/app.pid",
    );
    check("before_start_units", "app@1.service data.mount", "good");
    for bad in
        ["app", ".service", "a.service\u{a0}b.service", "%n.service", "a.service;b.service", "a.service\\"]
    {
        let wrong = bad.split(' ').next().unwrap();
        let reason = format!("before_start_units is none or names of units such as app.service, not {wrong}");
        check("before_start_units", bad, &reason);
    }
    check(
        "before_start_units",
        "a.service\nExecStart=/bin/sh",
        "before_start_units is a line of 1 to 500 bytes, not a.service\\nExecStart=/bin/sh",
    );
    check("stop_max_s", "5", "stop_max_s is a time from 20s to 1h, not 5s");
    check("connections_max", "4294967297", "connections_max is a number from 16 to 1000000, not 4294967297");
    check("value_max_bytes", "[1, 2]", "value_max_bytes is a size from 1KiB to 64MiB, not [1, 2]");
    let long = "x".repeat(61);
    let truncated = format!("read is lease or index, not {}…", &long[..60]);
    check("read", &long, &truncated);
    check(
        "heartbeat",
        "5",
        "'heartbeat' is not a parameter; use one of heartbeat_ms, election_timeout_min_ms, \
         election_timeout_max_ms, round_trip_ms, leader_zone, read, request_deadline_ms, value_max_bytes, connections_max, slave_memory_bytes, client_idle_timeout_ms, client_stall_timeout_ms, script_timeout_ms, quotas, tablet_queue_max, \
         log_segment_bytes, memory_bytes, feed_buffer_bytes, persist_interval_ms, automerge, serviceout_after_ms, merge_bytes_per_s, merge_incoming_max, split_operations_per_s, split_after_ms, metrics_port, slave_metrics_port, metrics_address, metrics_protection, metrics_token_sha256, before_start_units, before_start_pid_file, before_start_pid_file_pause_s, before_start_pause_s, before_start_command, restart_pause_s, stop_max_s, log_level, log_format, memcached_value_max_bytes, hold_formats, worker_threads, slave_worker_threads, fitted_parameters, backup_node, moved_namespaces, apps_without_tls, pipelines_by_slot",
    );
    let value_and_log =
        "log_segment_bytes is 64MiB, but must be at least 65MiB to hold a value of value_max_bytes (64MiB)";
    check("value_max_bytes", "67108864", value_and_log);
}

#[test]
fn every_size_and_time_is_read_with_its_unit_and_stored_as_a_number() {
    for parameter in PARAMETERS {
        let name = parameter.name;
        let is_quantity = name.contains("_bytes")
            || name.ends_with("_ms")
            || name.ends_with("_s") && !name.ends_with("_per_s");
        assert_eq!(dkc_base::units::Unit::named(parameter.unit).is_some(), is_quantity, "{name}");
        let (Range::Number { max, .. }, true) = (parameter.range, is_quantity) else { continue };
        let (number, spelled) = (Setting::Number(max), parameter.spell(&Setting::Number(max)));
        let mut overrides = BTreeMap::from([(name.to_owned(), Setting::Text(spelled.clone()))]);
        Parameters::normalize(&mut overrides);
        assert_eq!(overrides[name], number);
        let from_file: Parameters = serde_yaml::from_str(&format!("{name}: {spelled}")).unwrap();
        assert_eq!(parameter.value_in(&from_file), number);
        assert!(from_file.to_yaml().contains(&format!("{name}: {max}\n")));
    }
}

#[test]
fn a_bad_size_or_time_in_a_file_is_refused_with_its_position() {
    let error = |lines: &str| {
        let before = SERVER.split_once("parameters:").unwrap().0;
        parse(&format!("{before}parameters:\n  {lines}\n")).unwrap_err()
    };
    assert_eq!(
        error("heartbeat_ms: 64MiB"),
        "node.yaml:29:17: parameters.heartbeat_ms: invalid value \"64MiB\": this is a size, but a time such as \
         5s is expected"
    );
    assert!(error("memory_bytes: 1.5").contains("expected a whole number, or a size with its unit"));
    assert!(error("stop_max_s: 1m\n  stop_max_s: 2m").contains("duplicate field `stop_max_s`"));
}

#[test]
fn the_table_names_every_parameter_and_its_default_is_allowed() {
    let all =
        std::collections::BTreeMap::from_iter(PARAMETERS.iter().map(|row| (row.name, row.default_value())));
    assert_eq!(all.len(), PARAMETERS.len());
    assert_eq!(
        serde_yaml::from_value::<Parameters>(serde_yaml::to_value(all).unwrap()).unwrap(),
        Parameters::default()
    );
    assert_eq!(Parameters::default().check(), Ok(()));
    for parameter in PARAMETERS {
        assert_eq!(parameter.check(&parameter.default_value()), Ok(()));
        assert!(parameter.name.ends_with(parameter.unit) || !["ms", "bytes"].contains(&parameter.unit));
        assert!(parameter.explanation.ends_with('.'));
    }
}

#[test]
fn a_numeric_or_text_setting_round_trips() {
    let check = |yaml: &str, want: Result<Setting, &str>| {
        let got: Result<Setting, String> = serde_yaml::from_str(yaml).map_err(|error| error.to_string());
        assert_eq!(got, want.map_err(str::to_owned), "{yaml}");
        if let Ok(setting) = got {
            assert_eq!(
                serde_yaml::from_str::<Setting>(&serde_yaml::to_string(&setting).unwrap()).unwrap(),
                setting
            );
        }
    };
    check("75", Ok(Setting::Number(75)));
    check("'75'", Ok(Setting::Text("75".into())));
    check("on", Ok(Setting::Text("on".into())));
    check("-5", Err("invalid type: integer `-5`, expected a number or a word"));
    check("true", Err("invalid type: boolean `true`, expected a number or a word"));
    check("[1]", Err("invalid type: sequence, expected a number or a word"));
    for parameter in PARAMETERS {
        let default = BTreeMap::from([(parameter.name.to_owned(), parameter.default_value())]);
        assert_eq!(Parameters::with_overrides(&default), Ok(Parameters::default()), "{}", parameter.name);
    }
}

#[test]
fn configuration_changes_are_classified_as_reload_or_restart() {
    let check = |old: &str, new: &str, dynamic: &[&str], restart_needed: &[&str]| {
        let change = parse(SERVER).unwrap().change_to(&parse(&SERVER.replacen(old, new, 1)).unwrap());
        assert_eq!(
            (change.dynamic.as_slice(), change.restart_needed.as_slice()),
            (dynamic, restart_needed),
            "{new}"
        );
        assert_eq!(change.is_reload(), restart_needed.is_empty() && !dynamic.is_empty());
    };
    check("cluster: c0", "cluster: c0", &[], &[]);
    check("automerge: on", "automerge: off", &["automerge"], &[]);
    check(
        "restart_pause_s: 2\n  stop_max_s: 60\n  log_level: info",
        "restart_pause_s: 5\n  stop_max_s: 60\n  log_level: debug",
        &["restart_pause_s", "log_level"],
        &[],
    );
    check("heartbeat_ms: 75", "heartbeat_ms: 70", &[], &["heartbeat_ms"]);
    check("zone: east", "zone: west", &["zones"], &[]);
    check("10.77.0.12:8020", "10.77.0.12:8020\n  zone: west", &["zones"], &[]);
    check("tablets: 12", "tablets: 13", &[], &["role"]);
    check("address: 10.77.0.12:8020", "address: 10.77.0.12:8021", &[], &["servers"]);
    check(
        "memory_bytes: 268435456\n  persist_interval_ms: 60000",
        "memory_bytes: 368435456\n  persist_interval_ms: 500",
        &["persist_interval_ms"],
        &["memory_bytes"],
    );
}

/// A slave uses its list of servers only at start. Afterwards it follows the ring map.
#[test]
fn a_slave_reloads_although_its_cluster_has_other_servers_now() {
    let slave = parse(SLAVE).unwrap();
    let grown = SLAVE.replace("10.77.0.11:8020", "10.77.0.19:8020").replace("{}", "\n  log_level: debug");
    let change = slave.change_to(&parse(&grown).unwrap());
    assert_eq!((change.dynamic.as_slice(), change.restart_needed.as_slice()), (&["log_level"][..], &[][..]));
}

/// A reload is enough if the process can bind the new addresses while the old ones are open.
#[test]
fn a_slave_can_reload_its_pairs_but_not_its_id() {
    let check = |old: &str, new: &str, dynamic: &[&str], restart_needed: &[&str]| {
        assert!(SLAVE.contains(old), "{old}");
        let change = parse(SLAVE).unwrap().change_to(&parse(&SLAVE.replacen(old, new, 1)).unwrap());
        assert_eq!((&change.dynamic[..], &change.restart_needed[..]), (dynamic, restart_needed), "{new}");
    };
    check("id: 0", "id: 0", &[], &[]);
    check("id: 0", "id: 1", &[], &["role"]);
    check("namespace: app", "namespace: other", &["pairs"], &[]);
    check("127.0.0.1:11211", "127.0.0.2:11211", &["pairs"], &[]);
    check("127.0.0.1:11211", "127.0.0.1:11212", &["pairs"], &[]);
    check("/run/dkc/app.sock", "/run/dkc/other.sock", &["pairs"], &[]);
    check("/run/dkc/app.sock", "/run/other/app.sock", &[], &["pairs"]);
    let password = format!("\n      password_sha256: {}", "ab".repeat(32));
    let of_default = "\n      protocol: memcache\n      namespace: default";
    let listen = |listen: &str| format!("{listen}{of_default}{password}");
    let old = format!("127.0.0.1:11211{of_default}");
    check(&old, &listen("127.0.0.1:11211"), &["pairs"], &[]);
    check(&old, &listen("0.0.0.0:11212"), &["pairs"], &[]);
    check(&old, &listen("0.0.0.0:11211"), &[], &["pairs"]);
    check(&old, &listen("'[::]:11211'"), &[], &["pairs"]);
}

#[test]
fn timeouts_that_would_break_the_leases_of_other_servers_are_incompatible() {
    let check = |(min, max): (u64, u64), is_valid: bool| {
        let (election_timeout_min_ms, election_timeout_max_ms) = (min, max);
        let other = Parameters { election_timeout_min_ms, election_timeout_max_ms, ..Parameters::default() };
        for (one, two) in [(Parameters::default(), other.clone()), (other, Parameters::default())] {
            assert_eq!(one.check_beside(&two).is_ok(), is_valid, "{min} {max}");
        }
    };
    check((250, 450), true);
    check((500, 900), true);
    check((502, 900), false);
    check((250, 2_000), true);
    let distant = Parameters { round_trip_ms: 200, ..Parameters::default() };
    assert_eq!(Parameters::default().check_beside(&distant), Ok(()), "a second region is one change");
    check((50, 225), true);
    check((50, 224), false);
}

#[test]
fn a_joining_slave_of_the_previous_release_can_read_the_parameters() {
    let file = |parameters: &Parameters| {
        let parameters: serde_yaml::Value = serde_yaml::from_str(&parameters.for_joining_slave()).unwrap();
        serde_yaml::to_string(&std::collections::BTreeMap::from([("parameters", parameters)])).unwrap()
    };
    let mut parameters = Parameters { connections_max: 100, ..Parameters::default() };
    assert!(Vocabulary::PREVIOUS.reads(&file(&parameters)));
    parameters.quotas = "cache:1GiB:lru".into();
    assert_eq!(serde_yaml::from_str::<Parameters>(&parameters.for_joining_slave()).unwrap(), parameters);
    parameters.quotas = "cache:1GiB:lru:all".into();
    assert!(Vocabulary::PREVIOUS.reads(&file(&parameters)));
}
