//! Tests `replace` on real hosts while an application writes, for a running, a stopped and a lost member. On
//! loopback, it tests `replace` of a cluster's only server.

use crate::kill_and_resume::kill_after_each_step;
use crate::loopback::Loopback;
use crate::support::cluster::{bootstrapped_for_both_protocols, preinstall_on};
use crate::support::elastic::{assert_writes_continue, ends_well};
use crate::support::load::Load;
use crate::support::shared::free_port;
use crate::support::writer::{start_writer, wait_until_acknowledged};

#[test]
#[ignore = "needs root for a lab"]
fn every_initial_server_is_replaced_whether_running_stopped_or_on_a_dead_host() {
    let lab = bootstrapped_for_both_protocols(7, &[]);
    lab.dkc("register host --accept-new 10.77.0.15 10.77.0.16 10.77.0.17").ok();
    preinstall_on(&lab, &["h6", "h7"]);
    start_writer(&lab);
    let load = Load::start_in(&lab);
    wait_until_acknowledged(&lab, 200);
    lab.dkc("replace -n c0 --no 0 --address 10.77.0.15 --stage").ok().says("version 1");
    lab.dkc("plan apply 1 -n c0 --yes").ok().says("tolerates 1 failure");
    assert_writes_continue(&lab);
    lab.dkc("stop cluster -n c0 --no 1 --yes").ok().says("it tolerates 0 failures until the servers");
    lab.dkc("replace -n c0 --no 1 --address 10.77.0.16 --yes").ok().says("tolerates 1 failure");
    assert_writes_continue(&lab);
    lab.run(&["kill", "h3"]).ok();
    lab.dkc("grow -n c0 10.77.0.17 --yes").exits(4).says("No.2 of c0 is down").says("--allow-no-tolerance");
    lab.dkc("replace -n c0 --no 2 --address 10.77.0.17 --yes")
        .ok()
        .says("10.77.0.13 does not answer")
        .says("tolerates 1 failure");
    assert_writes_continue(&lab);
    load.end_and_verify();
    // None of the servers in the slave's original configuration is left.
    lab.dkc("restart slave --id 0 --yes").ok();
    ends_well(&lab);
    lab.dkc("--yes -c 'stop slave --id 0; stop cluster -n c0'").ok();
    lab.dkc("replace -n c0 --no 3 --address 10.77.0.11:8021 --yes").exits(4).says("start cluster -n c0");
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.wait_until_running();
}

#[test]
fn the_only_server_is_replaced_with_and_without_interruptions() {
    let loopback = Loopback::running(1);
    loopback.ok("data set -n c0 key value");
    let replace =
        |number: u32| format!("replace -n c0 --no {number} --address 127.0.0.1:{} --yes", free_port());
    assert!(loopback.ok(&replace(0)).contains("c0: running, 1 server"));
    // The journal lists only the leaving server as an endpoint.
    kill_after_each_step(&loopback, &replace(1));
    assert!(loopback.ok("data print -n c0 key").contains("value"));
    assert!(!loopback.ok("status").contains("replace No."), "the ring's lock is free");
}
