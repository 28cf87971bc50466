//! Two operators with separate inventories, and a monitoring job with a stale copy, on real hosts. Each
//! sees the truth after the others' changes, and the advice works as printed.

use std::time::Duration;

use serde_json::Value;

use crate::loopback::Loopback;
use crate::support::cluster::{bootstrapped, exchange};
use crate::support::lab::Lab;
use crate::support::program::preinstall;
use crate::support::{Ran, wait_for};

const LIMIT: Duration = Duration::from_secs(90);
const COLLEAGUE: &str = "/tmp/colleague";
const MONITOR: &str = "/tmp/monitor";

fn with_inventory(lab: &Lab, inventory: &str, line: &str) -> Ran {
    lab.dkc(&format!("--inventory {inventory} {line}"))
}

/// Runs each piece of advice that `status` gives, exactly as printed.
#[track_caller]
fn follow_advice(lab: &Lab, inventory: &str) -> Vec<String> {
    let status: Vec<Value> =
        serde_json::from_str(&with_inventory(lab, inventory, "status -o json").ok().stdout).expect("JSON");
    let problems = status.iter().filter_map(|entry| entry["troubles"].as_array()).flatten();
    let problems = problems.filter(|problem| problem["severity"] != "slow");
    let mut advice: Vec<String> = problems.filter_map(|it| Some(it["advice"].as_str()?.to_owned())).collect();
    advice.dedup();
    advice.iter().for_each(|line| drop(with_inventory(lab, inventory, &format!("{line} --yes")).ok()));
    advice
}

fn wait_until_status_exits(lab: &Lab, inventory: &str, status: i32) {
    wait_for(&format!("status exits with {status}"), LIMIT, || {
        (with_inventory(lab, inventory, "status cluster --quiet").status == status).then_some(())
    });
}

#[test]
#[ignore = "needs root for a lab"]
fn every_operator_sees_the_real_state_after_other_operators_changes() {
    let lab = bootstrapped(5, &[]);
    for line in ["status cluster --quiet", "status", "check"] {
        with_inventory(&lab, "/tmp/mistyped", line)
            .exits(3)
            .says("/tmp/mistyped/inventory.yaml does not exist");
    }

    // One server's address is enough to find the others and the slave.
    with_inventory(&lab, COLLEAGUE, "fetch --follow --accept-new 10.77.0.11")
        .ok()
        .says("slave 0 of c0 on 10.77.0.14");
    assert_eq!(
        with_inventory(&lab, COLLEAGUE, "show cluster --spec").ok().stdout,
        lab.dkc("show cluster --spec").ok().stdout
    );
    assert_eq!(follow_advice(&lab, COLLEAGUE), [""; 0]);
    lab.sh("admin", &format!("cp -r {COLLEAGUE} {MONITOR}")).ok();

    // The colleague changes a parameter.
    with_inventory(&lab, COLLEAGUE, "modify config -c c0 log_level=warn").ok();
    with_inventory(&lab, COLLEAGUE, "apply config -c c0 --yes").ok();
    lab.dkc("status").ok().says("set log_level=warn").never_says("by hand");
    lab.dkc("status --drift").ok().says("wrote this file").never_says("deploy");
    for line in ["deploy --yes", "apply config -c c0 --yes", "check --fix --yes"] {
        lab.dkc(line).exits(4).says("fetch -n c0");
    }
    lab.dkc("fetch -n c0").ok().says("set log_level=warn");
    lab.dkc("deploy --dry-run --exit-code").ok();

    // Add a new server, which then goes down.
    lab.dkc("grow cluster -n c0 10.77.0.15 --yes").exits(7).says("10.77.0.15 --yes --accept-new");
    lab.dkc("register host --accept-new 10.77.0.15").ok();
    preinstall(&lab.path_on("h5", "/var/lib/dkc"));
    lab.dkc("grow cluster -n c0 10.77.0.15 --yes").ok();
    wait_until_status_exits(&lab, MONITOR, 0);
    lab.dkc("stop cluster -n c0 --no 3 --yes").ok();
    wait_until_status_exits(&lab, MONITOR, 20);
    with_inventory(&lab, MONITOR, "status").ok().says("is down at 10.77.0.15:8020");
    with_inventory(&lab, MONITOR, "check").exits(1).says("is down at 10.77.0.15:8020");
    assert_eq!(follow_advice(&lab, COLLEAGUE), ["fetch -n c0"]);
    assert_eq!(follow_advice(&lab, COLLEAGUE), ["start cluster -n c0 --no 3"]);
    wait_until_status_exits(&lab, MONITOR, 0);
    with_inventory(&lab, COLLEAGUE, "deploy --dry-run --exit-code").ok();

    // A removed server does not count as a failure.
    with_inventory(&lab, COLLEAGUE, "shrink -n c0 --no 0 --yes").ok();
    wait_until_status_exits(&lab, MONITOR, 0);
    with_inventory(&lab, MONITOR, "check cluster").ok().says("No.0 was removed");
    lab.dkc("fetch").ok().says("No.0 was removed");
    lab.dkc("deploy --dry-run --exit-code").ok();
    assert_eq!(follow_advice(&lab, MONITOR), ["fetch -n c0"]);
    assert_eq!(
        with_inventory(&lab, MONITOR, "show cluster --spec").ok().stdout,
        lab.dkc("show cluster --spec").ok().stdout
    );

    // A script that unregisters a serving slave with `--forget` disconnects it, unless it passes
    // `--keep-serving`.
    with_inventory(&lab, MONITOR, "unregister slave --id 0 --forget --keep-serving").ok();
    assert_eq!(exchange(&lab, "h4", 11211, "set k 0 0 1\r\nv\r\nquit\r\n"), "STORED\r\n");
    assert_eq!(follow_advice(&lab, MONITOR), ["fetch -n c0"]);
    with_inventory(&lab, MONITOR, "unregister slave --id 0 --forget").ok();
    lab.dkc("status").ok().says("was revoked by").never_says("firewall");
    assert_eq!(follow_advice(&lab, COLLEAGUE), ["destroy slave --id 0"]);
    assert_eq!(follow_advice(&lab, COLLEAGUE), ["unregister slave --id 0"]);
    lab.dkc("deploy --yes").exits(4).says("removed slave 0");
    lab.dkc("fetch -n c0").ok();
    lab.dkc("list slave").ok().prints("");
}

#[test]
fn a_confirmed_stop_is_refused_after_a_crash_or_another_operators_stop() {
    let (loopback, _) = Loopback::bootstrapped();
    let (own, other) = (loopback.stage.inventory(), loopback.stage.state().join("colleague"));
    assert!(std::process::Command::new("cp").arg("-a").arg(own).arg(&other).status().unwrap().success());
    let ask = |inventory: &std::path::Path, number| {
        let inventory = inventory.to_str().unwrap();
        let mut shell =
            loopback.terminal(&["--inventory", inventory, "stop", "cluster", "-n", "c0", "--no", number]);
        shell.expect("keeps serving").expect("[y/N]");
        shell
    };
    let runs = |number| loopback.ask(number, r#"{"do":"status"}"#)["status"].is_object();

    let mut shell = ask(own, "1");
    loopback.kill_node("c0-2");
    assert_eq!(shell.line("y").expect("would lose its quorum").expect("nothing changed").ends(), 4);
    assert!(runs(1));
    loopback.ok("start cluster -n c0 --yes");
    loopback.wait_until_running();

    let mut shells = [ask(own, "1"), ask(&other, "2")];
    shells.iter_mut().for_each(|shell| _ = shell.line("y"));
    let outcome = (shells.map(|mut shell| shell.ends()), [runs(1), runs(2)]);
    assert!(matches!(outcome, ([0, 4], [false, true]) | ([4, 0], [true, false])), "{outcome:?}");
    wait_for("the leave has ended", LIMIT, || {
        let meta = loopback.ask(0, r#"{"do":"meta"}"#)["meta"].take();
        (meta.is_object() && meta["operation"].is_null()).then_some(())
    });
}
