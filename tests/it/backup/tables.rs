//! A restore and an import load small strings as tables.

use std::collections::BTreeSet;

use serde_json::json;

use crate::loopback::Loopback;
use crate::support::cluster::PACE;
use crate::support::shared::free_port;

const KEYS: u64 = 10_000;
/// The year 2100.
const FAR_AHEAD_MS: u64 = 4_102_444_800_000;

fn record(number: u64) -> String {
    let (key, text) = (json!({"text": format!("k{number}")}), json!({"text": number.to_string()}));
    let record = match number % 100 {
        0 => json!({"key": key, "type": "list", "value": [text]}),
        1..20 => json!({"key": key, "type": "string", "value": text, "expires_at_ms": FAR_AHEAD_MS + number}),
        20..40 => json!({"key": key, "type": "string", "value": {"base64": "//4A"}, "flags": number}),
        _ => json!({"key": key, "type": "string", "value": text}),
    };
    format!("{record}\n")
}

fn exported(loopback: &Loopback, cluster: &str) -> BTreeSet<String> {
    let file = loopback.stage.state().join(format!("{cluster}.jsonl"));
    loopback.ok(&format!("data export -n {cluster} --to {}", file.display()));
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::remove_file(file).unwrap();
    text.lines().filter(|line| line.starts_with(r#"{"key""#)).map(String::from).collect()
}

/// Returns the number of writes that a server of `c0` has answered as a leader.
fn writes_of(loopback: &Loopback, server: usize) -> u64 {
    let reply = loopback.ask(server, r#"{"do":"metrics"}"#);
    let line = reply["text"].as_str().unwrap().lines().find(|it| it.starts_with("dkc_write_seconds_count"));
    line.unwrap().rsplit(' ').next().unwrap().parse().unwrap()
}

#[test]
fn a_restore_loads_tables_that_survive_a_crash_of_all_servers() {
    let loopback = Loopback::bare(3);
    let members = [0, 1, 2].map(|number| format!("127.0.0.1:{}", loopback.port(number))).join(" ");
    loopback.ok(&format!("register cluster -n c0 {PACE} --tablets 3 {members}"));
    loopback.ok(&format!("register cluster -n source --replicas 1 --tablets 2 127.0.0.1:{}", free_port()));
    loopback.deploy();
    for cluster in ["c0", "source"] {
        loopback.ok(&format!("start cluster -n {cluster} --yes"));
    }
    let file = loopback.stage.state().join("records.jsonl");
    std::fs::write(&file, (0..KEYS).map(record).collect::<String>()).unwrap();
    loopback.ok(&format!("data import -n source {} --yes", file.display()));
    loopback.ok("backup create -n source --name one --yes");
    let wanted = exported(&loopback, "source");
    assert_eq!(wanted.len() as u64, KEYS);

    loopback.ok("restore -n c0 --backup one --yes");
    let writes: u64 = (0..3).map(|server| writes_of(&loopback, server)).sum();
    assert!((1..KEYS / 10).contains(&writes), "{writes} writes");
    (0..3).for_each(|server| loopback.crash(&format!("c0-{server}")));

    loopback.wait_until_running();
    assert!(exported(&loopback, "c0") == wanted);
    loopback.ok("check cluster -n c0 --data");
}

#[test]
fn an_import_loads_tables_and_keeps_the_keys_that_exist() {
    let loopback = Loopback::running(3);
    let file = loopback.stage.state().join("records.jsonl");
    std::fs::write(&file, (0..KEYS).map(record).collect::<String>()).unwrap();
    let import =
        |options: &str| loopback.ok(&format!("data import -n c0 {} --yes {options}", file.display()));
    let writes = || (0..3).map(|server| writes_of(&loopback, server)).sum::<u64>();
    // Only the tablet of this key declines a table, and only in the last batch.
    loopback.ok("data set -n c0 k9999 mine");
    let report = import("--keep-existing");
    assert!(report.contains("1 kept as they were"), "{report}");
    assert!(loopback.ok("data get -n c0 k9999").contains("mine"));
    let (kept, before) = (exported(&loopback, "c0"), writes());
    assert!(kept.len() as u64 == KEYS && before < KEYS / 4, "{} keys, {before} writes", kept.len());

    import("--confirm c0");
    assert!(writes() - before < KEYS / 10);
    assert_eq!(exported(&loopback, "c0").difference(&kept).count(), 1);
    loopback.ok("check cluster -n c0 --data");
}
