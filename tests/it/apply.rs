//! Tests that `apply config` applies a configuration group to the nodes of its clusters, one node at a time,
//! by a reload or a restart. If the shell is killed after any step, `resume` reaches the same result.

use crate::kill_and_resume::kill_after_each_step;
use crate::loopback::Loopback;

/// A running cluster that is attached to the group `prod`.
fn attached(servers: usize) -> Loopback {
    let loopback = Loopback::registered(servers);
    loopback.ok("register config -n prod log_level=warn");
    loopback.ok("modify cluster -n c0 --config prod");
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback
}

fn uses_setting(loopback: &Loopback, number: usize, line: &str) -> bool {
    let status = loopback.ask(number, r#"{"do":"status"}"#);
    let in_use = status["status"]["config_in_use"].as_str().unwrap_or_default();
    in_use.lines().any(|output| output.trim() == line)
}

#[test]
fn a_group_is_applied_by_reload_if_possible_and_a_refusing_node_stops_the_rollout() {
    let loopback = attached(2);
    let before = [loopback.pid(0), loopback.pid(1)];
    assert!(loopback.ok("diff config -n prod --exit-code").is_empty(), "everybody goes by it");
    loopback.ok("modify config -n prod log_level=error");
    let shown = loopback.exits("diff config -n prod --exit-code", 10);
    for node in ["c0-0", "c0-1"] {
        let row = shown.lines().find(|line| line.contains(node)).expect("a row");
        assert!(["log_level", "warn", "error", "reload"].iter().all(|word| row.contains(word)), "{row}");
    }
    let plan = loopback.exits("apply config -n prod --dry-run --exit-code", 10);
    assert!(plan.contains("reload, no restart: log_level on c0-0, c0-1"), "{plan}");
    assert!(plan.contains("write and read back a key of every tablet"), "{plan}");
    assert!(uses_setting(&loopback, 0, "log_level: warn"), "a dry run changes nothing");
    loopback.exits("apply config -n prod", 5);
    loopback.ok("apply config -n prod --yes");
    assert!((0..2).all(|number| uses_setting(&loopback, number, "log_level: error")));
    assert_eq!(before, [loopback.pid(0), loopback.pid(1)], "the same processes");
    assert!(loopback.ok("diff config -n prod").is_empty());
    assert!(loopback.ok("apply config -n prod --yes").contains("nothing to do"));
    let canaries = loopback.ok("data count -n c0 --namespace dkc-canary -o json");
    assert!(canaries.contains("\"records\": 0"), "{canaries}");

    // Only the daemon can tell that this is not a valid log level. It refuses the value, and the other server
    // is not touched.
    loopback.ok("modify config -n prod 'log_level=info,=,'");
    let output = loopback.exits("apply config -n prod --yes", 8);
    assert!(output.contains("invalid log_level") && output.contains("resume op-"), "{output}");
    let written = |number: usize| {
        let text = std::fs::read_to_string(format!("{}/c0-{number}/node.yaml", loopback.data()));
        text.expect("a file").contains("info,=,")
    };
    assert_eq!((0..2).filter(|number| written(*number)).count(), 1, "one node has it");
    assert!((0..2).all(|number| uses_setting(&loopback, number, "log_level: error")));
    loopback.ok("modify config -n prod log_level=info");
    loopback.ok("apply config -n prod --yes");
    assert!((0..2).all(|number| uses_setting(&loopback, number, "log_level: info")));
    assert_eq!(before, [loopback.pid(0), loopback.pid(1)]);
    // A cluster's own value takes precedence over that of its group.
    loopback.ok("modify config -c c0 log_level=debug");
    loopback.ok("apply config -c c0 --yes");
    assert!(uses_setting(&loopback, 1, "log_level: debug"));
    loopback.exits("unregister config -n prod", 4);
}

#[test]
fn an_apply_killed_after_each_step_resumes_to_the_same_result() {
    let loopback = attached(2);
    loopback.ok("data set -n c0 kept yes");
    let before = [loopback.pid(0), loopback.pid(1)];
    loopback.ok("modify config -n prod heartbeat_ms=60");
    let steps = kill_after_each_step(&loopback, "apply config -n prod --yes");
    assert_eq!(steps, 2 * 8, "file, check, hand over, stop, start, wait, health, canary");
    assert!((0..2).all(|number| uses_setting(&loopback, number, "heartbeat_ms: 60")));
    assert!((0..2).all(|number| loopback.pid(number) != before[number]), "both have restarted");
    assert!(loopback.ok("diff config -n prod").is_empty());
    assert!(loopback.ok("apply config -n prod --yes").contains("nothing to do"));
    assert!(loopback.ok("data print -n c0 kept").contains("yes"));
}
