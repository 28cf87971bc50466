//! Tests `grow` from one server to three on real hosts while an application writes. The command is
//! interrupted, killed and resumed.

use std::time::Duration;

use dkc_inventory::error_ids::STALE_RING;

use crate::support::cluster::{bootstrapped, preinstall_on};
use crate::support::elastic::{
    assert_writes_continue, ends_well, is_merging, press_ctrl_c, with_a_partitioned_spare,
};
use crate::support::lab::Lab;
use crate::support::wait_for;
use crate::support::writer::{start_writer, wait_until_acknowledged};

#[test]
#[ignore = "needs root for a lab"]
fn one_server_grows_to_three_without_a_pause_and_then_survives_the_loss_of_one() {
    let lab = Lab::up(4, &[2]);
    lab.dkc("register host --accept-new 10.77.0.11 10.77.0.12 10.77.0.13 10.77.0.14").ok();
    lab.dkc("register cluster -n c0 10.77.0.11:8020").ok().says("3 replicas configured");
    lab.dkc("register slave --cluster c0 --host 10.77.0.14").ok();
    lab.dkc("register pair --id 0 --listen 127.0.0.1:11211").ok();
    // The two servers that join get the program by an upload.
    preinstall_on(&lab, &["h1", "h4"]);
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok().says("1 replica each; tolerates 0 failures");
    lab.dkc("start slave --id 0 --yes").ok();
    start_writer(&lab);
    wait_until_acknowledged(&lab, 200);
    lab.dkc("grow -n c0 10.77.0.12 10.77.0.13 --dry-run")
        .ok()
        .says("c0 then has 3 servers and tolerates 1 failure");
    lab.dkc("grow -n c0 10.77.0.12 10.77.0.13").exits(5).says("nothing changed");
    lab.dkc("show cluster c0").ok().never_says("10.77.0.12");
    lab.dkc("grow -n c0 10.77.0.12 10.77.0.13 --yes")
        .ok()
        .says("every tablet has 3 of 3 replicas; tolerates 1 failure");
    lab.dkc("grow -n c0 10.77.0.12 10.77.0.13 --yes").ok().says("nothing to do");
    lab.dkc("deploy --dry-run --exit-code").ok().says("nothing to do");
    lab.dkc("check cluster -n c0").ok().says("OK  No.2 10.77.0.13:8020").never_says("NG");
    assert_writes_continue(&lab);
    // The original server is lost. It once held the only copy of the data.
    lab.run(&["kill", "h1"]).ok();
    assert_writes_continue(&lab);
    lab.dkc("status cluster -n c0").says("[SERVICE IN] [DOWN]").says("degraded");
    lab.dkc("check cluster -n c0").says("NG  No.0 10.77.0.11:8020");
    ends_well(&lab);
}

#[test]
#[ignore = "needs root for a lab"]
fn after_ctrl_c_the_merge_continues_a_second_operator_is_informed_and_resume_finishes() {
    let lab = with_a_partitioned_spare();
    start_writer(&lab);
    let mut shell = lab.terminal(&["grow", "-n", "c0", "10.77.0.15:8020", "--yes"]);
    is_merging(&lab);
    assert_writes_continue(&lab);
    lab.dkc("status cluster -n c0").ok().says("grow c0 by 10.77.0.15:8020").says("[ADD] [Doing]");
    let other = format!("hostname desk2; {} shrink -n c0 --no 0 --yes", lab.dkc_line());
    // The first operator's inventory is locked. The second operator uses a separate copy.
    let copy = "cp -r /root/inventory /root/copy; rm -f /root/copy/lock";
    lab.sh("admin", copy).ok();
    let other = other.replace("DKC_INVENTORY=/root/inventory", "DKC_INVENTORY=/root/copy");
    lab.on("admin", &["unshare", "-u", "sh", "-c", &other])
        .exits(6)
        .says("is running 'grow c0 by 10.77.0.15:8020' on c0")
        .says("root@");
    shell.expect("merging");
    press_ctrl_c(&lab);
    shell.expect("interrupted").expect("resume op-").expect("ring abortmerge -n c0");
    assert_eq!(shell.ends(), 8);
    is_merging(&lab);
    lab.run(&["heal"]).ok();
    lab.dkc("resume --yes").ok();
    lab.wait_until_running();
    wait_for("c0 to tolerate a failure again", Duration::from_secs(60), || {
        lab.dkc("status cluster -n c0").stdout.contains("tolerates 1 failure").then_some(())
    });
    lab.dkc("status cluster -n c0").never_says("grow c0");
    ends_well(&lab);
}

/// Returns the number of steps that the newest operation has finished.
fn steps_done(lab: &Lab) -> usize {
    let newest = "cat \"$(ls -t /root/inventory/journal/*.jsonl | head -n 1)\" | grep -c '\"step\"'";
    lab.sh("admin", newest).stdout.trim().parse().unwrap_or(0)
}

#[test]
#[ignore = "needs root for a lab"]
fn a_grow_killed_at_any_moment_is_continued_by_the_same_command() {
    let lab = bootstrapped(5, &[]);
    lab.dkc("register host --accept-new 10.77.0.15").ok();
    start_writer(&lab);
    for steps in [1, 3, 8, 5, 2] {
        // Without its journal, the command can learn only from the ring what is already done.
        lab.sh("admin", "rm -rf /root/inventory/journal").ok();
        let line =
            format!("{} grow -n c0 10.77.0.15:8020 --yes </dev/null >/tmp/grow.log 2>&1 &", lab.dkc_line());
        lab.sh("admin", &line).ok();
        wait_for(&format!("{steps} steps, or the end"), Duration::from_secs(120), || {
            let has_ended = lab.on("admin", &["pgrep", "-x", "dkc"]).status != 0;
            (has_ended || steps_done(&lab) >= steps).then_some(())
        });
        lab.on("admin", &["pkill", "-9", "-x", "dkc"]);
    }
    let grow = || lab.dkc("grow -n c0 10.77.0.15:8020 --yes");
    let mut grown = grow();
    // The killed command's change can reach the ring after this command has made its plan. The refusal tells
    // the operator to run the command again.
    if grown.stderr.contains(STALE_RING) {
        grown.exits(6);
        grown = grow();
    }
    grown.ok();
    lab.wait_until_running();
    lab.dkc("show cluster c0").ok().says("No.: 3").never_says("No.: 4");
    lab.dkc("status cluster -n c0").ok().never_says("grow c0");
    lab.dkc("shrink -n c0 --no 3 --yes").ok().says("c0: running, 3 servers");
    ends_well(&lab);
}
