//! Tests `status --drift` and `check --fix` on a real node whose files are changed by hand.

use crate::kill_and_resume::kill_after_each_step;
use crate::loopback::Loopback;

fn causes(loopback: &Loopback) -> Vec<String> {
    let found: serde_json::Value =
        serde_json::from_str(&loopback.ok("status --drift -o json")).expect("one array");
    let cause = |drift: &serde_json::Value| {
        format!("{} {}", drift["file"].as_str().unwrap(), drift["cause"].as_str().unwrap())
    };
    found.as_array().expect("an array").iter().map(cause).collect()
}

#[test]
fn manual_changes_are_shown_and_fixed_even_if_the_shell_is_killed_after_each_step() {
    let loopback = Loopback::running(1);
    loopback.ok("data set -n c0 k v");
    assert!(loopback.ok("status --drift --exit-code").contains("no drift"));
    assert!(loopback.ok("check --fix --dry-run --exit-code").contains("nothing to do"));

    let node = format!("{}/c0-0", loopback.data());
    let file = format!("{node}/node.yaml");
    let written = std::fs::read_to_string(&file).expect("it is there");
    let changed = written.replace("log_level: info", "log_level: debug");
    std::fs::write(&file, format!("{changed}# password: geheim\n")).expect("written");
    assert_eq!(causes(&loopback), ["node.yaml changed-by-hand"]);
    let shown = loopback.exits("status --drift --exit-code", 10);
    assert!(shown.contains("-  log_level: debug") && !shown.contains("geheim"), "{shown}");
    loopback.exits("status --drift --quiet", 10);

    // Without a confirmation, nothing changes.
    loopback.exits("check --fix", 5);
    loopback.exits("check --fix --dry-run --exit-code", 10);
    assert_eq!(causes(&loopback), ["node.yaml changed-by-hand"]);

    std::fs::remove_file(format!("{node}/tls/ca.pem")).expect("it was there");
    std::fs::remove_file(format!("{node}/dkcd")).expect("it was there");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o777);
    std::fs::set_permissions(loopback.data(), mode).expect("it is ours");
    loopback.exits("deploy --yes", 4);
    let steps = kill_after_each_step(&loopback, "check --fix --yes");
    assert_eq!(steps, 5, "close, issue, write, link, check");
    assert!(loopback.ok("status --drift --exit-code").contains("no drift"));
    assert_eq!(std::fs::read_to_string(&file).expect("it is there"), written);
    loopback.ok("deploy --dry-run --exit-code");
    assert!(loopback.ok("data print -n c0 k").contains("\"v\""), "it served all the time");

    loopback.ok("modify cluster -n c0 --config log_level=warn");
    assert_eq!(causes(&loopback), ["node.yaml inventory-is-newer"]);
    std::fs::create_dir(format!("{}/c9-0", loopback.data())).expect("made");
    std::fs::write(format!("{}/c9-0/.dkc-node", loopback.data()), "somebody's\n").expect("written");
    assert_eq!(causes(&loopback), ["node.yaml inventory-is-newer", " not-registered"]);
}
