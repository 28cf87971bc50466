//! Restores moments from before and after a change of layout.

use super::point_in_time::{Follower, stored_moment};
use crate::loopback::Loopback;
use crate::support::shared::free_port;

#[test]
fn a_moment_before_a_change_of_layout_is_restored_into_the_twin_that_serves() {
    let loopback = Loopback::running(1);
    let data = |cluster: &str, namespace: &str, command: &str| {
        loopback.ok(&format!("data -n {cluster} --namespace {namespace} {command}"))
    };
    let check = |cluster: &str, want: &str| {
        for namespace in ["{app}", "app"] {
            let value = data(cluster, namespace, "get k");
            assert!(value.contains(want), "{namespace} in {cluster}: {value}");
        }
    };
    data("c0", "{app}", "set k earlier");
    data("c0", "{app}-1", "set k other");
    let follower = Follower::start(&loopback, "");
    let before = stored_moment(&loopback);
    let position = || {
        let output = loopback.dkc("data watch -n c0 --namespace {app} --once").ok().stdout;
        let marker: serde_json::Value = serde_json::from_str(&output).expect("only a marker");
        marker["position"].as_str().expect("a position").to_owned()
    };
    let watch =
        |from: &str| loopback.dkc(&format!("data watch -n c0 --namespace {{app}} --once --from {from}"));
    let before_switch = position();
    loopback.ok("modify namespace {app} -n c0 --spread --yes");
    let after_switch = position();
    data("c0", "app", "set k later");
    watch(&before_switch).exits(1).says("{app} has moved to app");
    assert!(watch(&after_switch).ok().stdout.contains("later"));
    let after = stored_moment(&loopback);
    follower.stop();

    let line = format!("restore -n c0 --into-live --namespace app --at {before} --yes");
    assert!(loopback.exits(&line, 4).contains("also has keys in the Redis databases 1"));
    let plan = loopback.ok(&format!("{line} --database 0"));
    assert!(plan.contains("namespace app: adds 0 keys, replaces 1"), "{plan}");
    check("c0", "earlier");

    // A new cluster learns of the twins only from the backup.
    loopback.ok(&format!("register cluster -n c1 --replicas 1 --tablets 2 127.0.0.1:{}", free_port()));
    loopback.deploy();
    loopback.ok("start cluster -n c1 --yes");
    let plan = loopback.ok(&format!("restore -n c1 --into-live --of c0 --at {after} --dry-run"));
    assert!(plan.contains("c1 does not forward {app} to app") && !plan.contains("forwards"), "{plan}");
    let plan = loopback.ok(&format!(
        "restore -n c1 --into-live --of c0 --at {before} --namespace app --database 0 --dry-run"
    ));
    assert!(plan.contains("namespace app: adds 1 key"), "{plan}");
    loopback.ok(&format!("restore -n c1 --namespace {{app}} --prefix k --at {after} --yes"));
    check("c1", "later");
    assert!(data("c1", "{app}", "export").contains("later"));
    let plan =
        loopback.ok(&format!("register app app -n c1 --on 127.0.0.1 --listen {} --dry-run", free_port()));
    assert!(!plan.contains("{app}"), "{plan}");

    let refused = loopback.run("data -n c1 --namespace dkc-layouts.settings set record x");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("is reserved"), "{refused:?}");

    // The layout record does not make the cluster count as used.
    data("c1", "app", "rm k");
    loopback.ok(&format!("restore -n c1 --at {before} --yes"));
    check("c1", "earlier");
    assert!(data("c1", "app-1", "get k").contains("other"));
}
