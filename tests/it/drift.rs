//! Tests `status --drift` and `check --fix` on a real node whose files are changed by hand.

use crate::kill_and_resume::cut_after_each_step;
use crate::loopback::Here;

fn causes(here: &Here) -> Vec<String> {
    let found: serde_json::Value =
        serde_json::from_str(&here.ok("status --drift -o json")).expect("one array");
    let cause = |drift: &serde_json::Value| {
        format!("{} {}", drift["file"].as_str().unwrap(), drift["cause"].as_str().unwrap())
    };
    found.as_array().expect("an array").iter().map(cause).collect()
}

#[test]
fn manual_changes_are_shown_and_fixed_even_if_the_shell_is_killed_after_each_step() {
    let here = Here::running(1);
    here.ok("data set -n c0 k v");
    assert!(here.ok("status --drift --exit-code").contains("no drift"));
    assert!(here.ok("check --fix --dry-run --exit-code").contains("nothing to do"));

    let node = format!("{}/c0-0", here.data());
    let file = format!("{node}/node.yaml");
    let written = std::fs::read_to_string(&file).expect("it is there");
    let changed = written.replace("log_level: info", "log_level: debug");
    std::fs::write(&file, format!("{changed}# password: geheim\n")).expect("written");
    assert_eq!(causes(&here), ["node.yaml changed-by-hand"]);
    let shown = here.exits("status --drift --exit-code", 10);
    assert!(shown.contains("-  log_level: debug") && !shown.contains("geheim"), "{shown}");
    here.exits("status --drift --quiet", 10);

    // Without a confirmation, nothing changes.
    here.exits("check --fix", 5);
    here.exits("check --fix --dry-run --exit-code", 10);
    assert_eq!(causes(&here), ["node.yaml changed-by-hand"]);

    std::fs::remove_file(format!("{node}/tls/ca.pem")).expect("it was there");
    std::fs::remove_file(format!("{node}/dkcd")).expect("it was there");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o777);
    std::fs::set_permissions(here.data(), mode).expect("it is ours");
    here.exits("deploy --yes", 4);
    let steps = cut_after_each_step(&here, "check --fix --yes");
    assert_eq!(steps, 5, "close, issue, write, link, check");
    assert!(here.ok("status --drift --exit-code").contains("no drift"));
    assert_eq!(std::fs::read_to_string(&file).expect("it is there"), written);
    here.ok("deploy --dry-run --exit-code");
    assert!(here.ok("data print -n c0 k").contains("\"v\""), "it served all the time");

    here.ok("modify cluster -n c0 --config log_level=warn");
    assert_eq!(causes(&here), ["node.yaml inventory-is-newer"]);
    std::fs::create_dir(format!("{}/c9-0", here.data())).expect("made");
    std::fs::write(format!("{}/c9-0/.dkc-node", here.data()), "somebody's\n").expect("written");
    assert_eq!(causes(&here), ["node.yaml inventory-is-newer", " not-registered"]);
}
