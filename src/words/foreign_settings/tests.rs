//! Tests the lines that answer the settings of Redis and memcached.

use dkc_inventory::edit::{self, RegisterCluster, RegisterPair, RegisterSlave};
use uuid::Uuid;

use super::*;

/// Returns the error for these words, in a cluster with a quota for `jobs` and a Redis pair for `shop`.
fn answer(words: &str) -> Option<CommandError> {
    let name: ClusterName = "c0".parse().unwrap();
    let cluster = RegisterCluster {
        name: name.clone(),
        servers: vec!["h1:8020".parse().unwrap()],
        replicas: None,
        tablets: None,
        config: None,
        parameters: [("quotas".to_owned(), "jobs:2GiB:ttl".parse().unwrap())].into(),
    };
    let mut inventory =
        edit::register_cluster(&Inventory::empty(), &cluster, &mut Uuid::new_v4).unwrap().inventory;
    let slave = RegisterSlave { cluster: name.clone(), id: None, host: None };
    inventory = edit::register_slave(&inventory, &slave, &mut Uuid::new_v4).unwrap().inventory;
    let pair = RegisterPair {
        protocol: Some(Protocol::Redis),
        namespace: "shop".parse().ok(),
        ..Default::default()
    };
    inventory = edit::register_pair(&inventory, &pair).unwrap().inventory;
    let subject =
        Subject { inventory: &inventory, target: Some(&ConfigTarget::Cluster(name)), namespace: None };
    subject.check_parameters(&shlex::split(words).unwrap()).err()
}

fn line(words: &str) -> String {
    answer(words).unwrap().next.to_string().split("   ").next().unwrap().to_owned()
}

#[test]
fn values_are_translated_and_other_quotas_are_kept() {
    for (words, end) in [
        ("maxmemory=512mb", "modify config -c c0 quotas=jobs:2GiB:ttl,shop:512MiB:refuse:all"),
        ("MAXMEMORY 2GiB", ",shop:2GiB:refuse:all"),
        ("maxmemory_policy=allkeys-lfu maxmemory=3gb", ",shop:3GiB:lru:all"),
        ("maxmemory=0", " quotas=jobs:2GiB:ttl"),
        ("memory-limit=64", " quotas=default:64MiB:lru,jobs:2GiB:ttl"),
        ("maxclients=500", " connections_max=500"),
        ("timeout=120", " client_idle_timeout_ms=2m"),
        ("timeout=0", " client_idle_timeout_ms=366d"),
        ("lua-time-limit=0", " script_timeout_ms=20s"),
        ("loglevel=warning", " log_level=warn"),
        ("item_size_max=4m", " memcached_value_max_bytes=4MiB"),
        ("requirepass=x", "modify pair --id 0 --listen 127.0.0.1:6379 --password"),
        ("port=7000", " --new-listen 127.0.0.1:7000"),
        ("bind=0.0.0.0", " --new-listen 0.0.0.0:6379 --password"),
        ("notify-keyspace-events=Ex", "data run -n c0 --namespace shop CONFIG SET notify-keyspace-events Ex"),
        ("hash-max-listpack-entries=5", "show config"),
    ] {
        assert!(line(words).ends_with(end), "{words}: {}", line(words));
    }
}

#[test]
fn every_setting_gets_a_valid_line_that_repeats_no_password() {
    for (names, _, equivalent) in SETTINGS {
        if let Equivalent::Parameter(name, example, _) = equivalent {
            Parameter::named(name).unwrap().check(&example.parse().unwrap()).unwrap();
        }
        for name in names.split(' ') {
            let words = format!("{name}=hunter2");
            assert!(!answer(&words).unwrap().to_string().contains("hunter2"), "{name}");
            assert!(crate::line::cli::parse_line(&shlex::split(&line(&words)).unwrap()).is_ok(), "{name}");
            assert!(explanation(name, &Inventory::empty()).unwrap().starts_with(name));
        }
    }
}

#[test]
fn parameters_of_dkc_and_their_misspellings_are_not_foreign() {
    let others = ["log-level", "log_levl", "log_cache_bytes", "cluster-name", "no_such"];
    for name in dkc_cluster::config::PARAMETERS.iter().map(|parameter| parameter.name).chain(others) {
        assert_eq!(answer(&format!("{name}=1")), None);
    }
}
