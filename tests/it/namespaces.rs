//! An operator finds an application's keys: `list namespace`, the notes of `data`, and values of every type.

use serde_json::{Value, json};

use crate::loopback::{Loopback, exchange};
use crate::support::shared::free_port;

#[test]
fn the_keys_of_a_one_slot_pair_are_found_and_printed_whatever_their_type() {
    let (loopback, port) = (Loopback::registered(2), free_port());
    loopback.ok("modify cluster -n c0 --config quotas=cache:2GiB:lru");
    loopback.ok("register slave --cluster c0 --host 127.0.0.1");
    loopback.ok(&format!(
        "register pair --id 0 --protocol redis --one-slot --namespace app --listen 127.0.0.1:{port}"
    ));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("start slave --id 0 --yes");
    let writes =
        "HSET h b 2 a 1\r\nSADD s y x\r\nZADD z 1.5 m -inf n\r\nRPUSH l 1 2 3\r\nXADD x 1-1 f v\r\nQUIT\r\n";
    assert!(!exchange(port, writes).contains("-ERR"));
    loopback.ok("data set --namespace '{lost}' k v");
    let document =
        |line: &str| -> Value { serde_json::from_slice(&loopback.run(line).stdout).expect("JSON") };

    let listed = document("list namespace -o json");
    let row = |it: &Value| {
        (it["namespace"].clone(), it["keys"].clone(), it["pairs"].as_array().expect("pairs").len())
    };
    let rows: Vec<_> = listed.as_array().expect("a list").iter().map(row).collect();
    assert_eq!(
        rows,
        [(json!("cache"), json!(0), 0), (json!("{app}"), json!(5), 1), (json!("{lost}"), json!(1), 0)]
    );
    assert_eq!(listed[0]["quota"], json!({ "bytes_max": 2u64 << 30, "policy": "lru" }));
    assert!(loopback.ok("list namespace").contains(&format!("127.0.0.1:{port} (slave 0)")));

    assert!(loopback.exits("data count", 2).contains("could mean {app} or default"));
    assert!(loopback.exits("data print --namespace app h", 4).contains("--namespace '{app}'"));
    let print = |rest: &str| loopback.ok(&format!("data print --namespace '{{app}}' {rest}"));
    assert_eq!(print("h"), "\"h\" => hash of 2 elements\n  \"a\" => \"1\"\n  \"b\" => \"2\"\n");
    assert_eq!(print("s"), "\"s\" => set of 2 elements\n  \"x\"\n  \"y\"\n");
    assert_eq!(print("z"), "\"z\" => zset of 2 elements\n  \"n\" => -inf\n  \"m\" => 1.5\n");
    assert_eq!(print("x"), "\"x\" => stream of 1 element\n  1-1 => \"f\"=\"v\"\n");
    assert!(print("l --limit 2").contains("  \"1\"\n  \"2\"\nthis is the first 2 of 3"));
    let hash = document("data print --namespace '{app}' h -o json");
    assert_eq!(hash[0]["value"], json!([{ "field": "a", "value": "1" }, { "field": "b", "value": "2" }]));
    assert_eq!(document("data print --all --namespace '{app}' h -o json")[0]["key"], "h");

    // The advice for a key of another type works as printed.
    let output = loopback.exits("data incr --namespace '{app}' x", 1);
    let advice = output.lines().find_map(|line| line.trim().strip_prefix("try:")).expect("advice");
    assert!(loopback.ok(advice).contains("type: stream"), "{advice}");
}

#[test]
fn an_unpaired_cluster_serves_and_backs_up_the_namespace_that_a_standby_reserves() {
    let (loopback, port) = (Loopback::registered(1), free_port());
    loopback.ok("register slave --cluster c0 --host 127.0.0.1");
    loopback.ok(&format!(
        "register pair --id 0 --protocol redis --spread --namespace dkc-standby --listen 127.0.0.1:{port}"
    ));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("start slave --id 0 --yes");
    assert_eq!(exchange(port, "SET k v\r\nGET k\r\nQUIT\r\n"), "+OK\r\n$1\r\nv\r\n+OK\r\n");
    assert!(loopback.ok("list namespace").contains("dkc-standby"));
    assert!(loopback.ok("backup create -n c0 --name one --yes").contains("1 record in 1 file"));
    loopback.ok("data rm --namespace dkc-standby k");
    loopback.ok("restore -n c0 --backup one --yes");
    assert!(exchange(port, "GET k\r\nQUIT\r\n").starts_with("$1\r\nv\r\n"));
}
