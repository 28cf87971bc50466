//! Changes of zones on a loopback cluster of four hosts, while an application writes.

use std::path::Path;

use serde_json::Value;

use crate::kill_and_resume::kill_after_each_step;
use crate::loopback::Loopback;
use crate::support::cluster::PACE;
use crate::support::program::preinstall;
use crate::support::writer::Writer;
use crate::support::{STATE_WAIT_MAX, wait_for};

const APPLY: &str = "apply config -c c0 --yes";

/// Returns a running cluster without zones, with one server on each of 127.0.0.1 to 127.0.0.4, and the port
/// of its slave.
fn four_hosts() -> (Loopback, u16) {
    let loopback = Loopback::bare(5);
    for host in 2..=4 {
        let root = format!("{}-{host}", loopback.data());
        loopback.ok(&format!("register host --local --data-dir {root} 127.0.0.{host}"));
        preinstall(Path::new(&root));
    }
    let servers = [0, 1, 2, 3].map(|at| format!("127.0.0.{}:{}", at + 1, loopback.port(at))).join(" ");
    loopback.ok(&format!("register cluster -n c0 --tablets 4 {PACE} {servers}"));
    loopback.ok("register slave --cluster c0 --host 127.0.0.1");
    let port = loopback.port(4);
    loopback.ok(&format!("register pair --id 0 --listen 127.0.0.1:{port}"));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("start slave --id 0 --yes");
    (loopback, port)
}

/// Waits until No.0 reports these zones, with a dash for none, and these numbers of replicas for its members.
#[track_caller]
fn wait_for_ring(loopback: &Loopback, zones: &str, replicas: [usize; 4]) {
    wait_for(&format!("zones {zones} with {replicas:?} replicas"), STATE_WAIT_MAX, || {
        let ring = loopback.ask(0, r#"{"do":"ring"}"#)["ring"].take();
        let (nodes, tablets) = (ring["nodes"].as_array()?, ring["tablets"].as_array()?);
        let found: String = nodes.iter().map(|node| node["zone"].as_str().unwrap_or("-")).collect();
        let voters = Vec::from_iter(tablets.iter().filter_map(|it| it["voters"].as_array()).flatten());
        let held = |node: &Value| voters.iter().filter(|voter| ***voter == node["node_id"]).count();
        (found == zones && nodes.iter().map(held).eq(replicas)).then_some(())
    });
}

#[test]
fn replicas_and_meta_voters_move_under_load_when_zones_are_set_changed_and_removed() {
    let (loopback, port) = four_hosts();
    let writer = Writer::start(port);
    writer.wait_for_more(20);
    wait_for_ring(&loopback, "----", [3, 3, 3, 3]);
    let pid = loopback.pid(0);

    loopback.ok("modify host --zone a 127.0.0.1 127.0.0.2");
    loopback.ok("modify host --zone b 127.0.0.3");
    assert!(loopback.ok("modify host --zone c 127.0.0.4").contains("apply config -c c0"));
    let status = Vec::from_iter(loopback.ok("status").split_whitespace()).join(" ");
    assert!(status.contains("has not yet moved") && status.contains("apply config -c c0"), "{status}");
    let output = loopback.ok(APPLY);
    assert!(output.contains("reload, no restart: zones") && output.contains("replicas to copy"), "{output}");
    wait_for_ring(&loopback, "aabc", [2, 2, 4, 4]);
    wait_for("a meta voter in each zone", STATE_WAIT_MAX, || {
        let voters = loopback.ask(0, r#"{"do":"status"}"#)["status"]["role"]["server"]["meta_voters"].take();
        (voters[1] == 3 && voters[2] == 4).then_some(())
    });
    loopback.ok("apply config -c c0 --dry-run --exit-code");
    writer.wait_for_more(20);

    // The shell is killed after each step, and `resume` continues the plan.
    loopback.ok("modify host --zone c 127.0.0.2");
    kill_after_each_step(&loopback, APPLY);
    wait_for_ring(&loopback, "acbc", [4, 2, 4, 2]);
    writer.wait_for_more(20);

    loopback.ok("modify host --reset zone 127.0.0.1 127.0.0.2 127.0.0.3 127.0.0.4");
    loopback.ok(APPLY);
    wait_for_ring(&loopback, "----", [3, 3, 3, 3]);
    assert_eq!(loopback.pid(0), pid, "no server restarts");
    assert!(!loopback.ok("status").contains("has not yet moved"));
    // An operation that adds no server can be aborted too.
    let (id, text) = (uuid::Uuid::new_v4(), "set the zones of c0");
    let begin = serde_json::json!({"do": "begin_operation", "id": id, "holder": "bob@admin2", "what": text});
    loopback.ask(0, &begin.to_string());
    assert!(
        loopback.ok("ring abortmerge -n c0 --take-over --yes").contains("aborts the operation of bob@admin2")
    );
    writer.end_and_verify();
    loopback.ok("check cluster -n c0 --data");
    loopback.ok("stop slave --id 0 --yes");
}
