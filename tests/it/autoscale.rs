//! Tests `autoscale` on real servers. It grows onto a spare host and shrinks again, and each step appears as
//! a plan in the audit log. The unit tests in `dkc_inventory::autoscale` test the decisions over days of
//! load.

use crate::kill_and_resume::kill_after_each_step;
use crate::loopback::Loopback;
use crate::support::shared::free_port;

#[test]
fn a_cluster_grows_onto_a_spare_and_shrinks_back_and_each_step_is_in_the_audit() {
    let loopback = Loopback::running(1);
    loopback.ok("data set -n c0 k v");
    // If all spare hosts are unreachable, `autoscale` waits and names them.
    loopback.ok("register host --accept-new --port 1 127.0.0.3 127.0.0.4");
    let output = loopback.ok("autoscale -n c0 --min 2 --max 3 --spares 127.0.0.3 127.0.0.4 --once --yes");
    let want = "0 spare: wait: 1 server, but --min is 2, and there is no spare that answers: check host 127.0.0.3 127.0.0.4";
    assert!(output.contains(want), "{output}");

    let spare = loopback.stage.state().join("spare").display().to_string();
    loopback.ok(&format!("register host --local --data-dir {spare} --group pool 127.0.0.2"));

    let grow = format!("autoscale -n c0 --min 2 --max 3 --spares @pool --port {} --once", free_port());
    loopback.exits(&grow, 5);
    let output = loopback.ok(&format!("{grow} --dry-run"));
    assert!(output.contains("1 server, but --min is 2") && output.contains("127.0.0.2"), "{output}");
    assert_eq!(loopback.ok("list host").matches("c0-1").count(), 0, "a dry run registers nothing");
    let steps = kill_after_each_step(&loopback, &format!("{grow} --yes"));
    assert!(steps > 10, "only {steps} steps");
    assert!(loopback.ok("status cluster --short").contains("c0: running"));

    // One server would be enough, because the cluster is idle and the command needs no observation period.
    let shrink = "autoscale -n c0 --min 1 --max 3 --spares @pool --for 0s --cooldown 0s --once --yes";
    let output = loopback.ok(shrink);
    assert!(output.contains("shrink: by No.1: 1 server would be enough"), "{output}");
    assert!(loopback.ok("data print -n c0 k").contains("\"v\""));
    let shown: serde_json::Value =
        serde_json::from_slice(&loopback.run(&format!("{shrink} -o json")).stdout).expect("one array");
    assert_eq!((shown[0]["decision"].as_str(), shown[0]["servers"].as_u64()), (Some("wait"), Some(1)));

    let audit = loopback.ok("audit list -o json");
    assert!(audit.contains("shrink -n c0 --no 1 (autoscale)"), "{audit}");
    loopback.ok("audit verify");
}
