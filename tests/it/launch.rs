//! Tests `launch cluster`, which turns registered hosts into a serving cluster with one plan.

use crate::kill_and_resume::cut_after_each_step;
use crate::loopback::Here;
use crate::support::cluster::{preinstall_on, talk};
use crate::support::lab::Lab;
use crate::support::shared::free_port;

#[test]
fn a_launch_killed_after_each_step_resumes_to_a_serving_cluster() {
    let here = Here::bare(1);
    here.ok("register config -n prod log_level=warn");
    let line =
        format!("launch cluster -n c0 --servers 1 --from 127.0.0.1 --port {} --config prod", here.port(0));
    let plan = here.exits(&format!("{line} --dry-run --exit-code"), 10);
    assert!(plan.contains("create the ring through c0-0"), "{plan}");
    assert!(here.ok("list cluster").is_empty(), "a dry run registers nothing");
    here.exits(&line, 5);
    assert!(here.ok("list cluster").is_empty(), "nobody said yes");
    let steps = cut_after_each_step(&here, &format!("{line} --yes"));
    assert!(steps > 10, "only {steps} steps");
    here.ok("data set -n c0 k v");
    let shown = here.ok("show instance -o json");
    assert!(shown.contains("\"running\"") && shown.contains("\"config\": \"prod\""), "{shown}");
    // Repeating the command continues from the current state, and finds nothing to do.
    assert!(here.ok(&format!("{line} --yes")).contains("nothing to do"));
    here.exits("deploy --dry-run --exit-code", 0);
    let taken = here.exits("launch cluster -n c1 --servers 1 --from 127.0.0.1 --yes", 4);
    assert!(taken.contains("DKC-E0409") && taken.contains("127.0.0.1 has c0-0"), "{taken}");
}

#[test]
fn a_cluster_is_launched_on_a_group_of_hosts_with_a_slave_beside_its_applications() {
    let lab = Lab::up(5, &[]);
    lab.dkc("register host --accept-new --group rack1 10.77.0.11 10.77.0.12 10.77.0.13 10.77.0.15").ok();
    lab.dkc("register host --accept-new --group apps 10.77.0.14").ok();
    lab.dkc("launch cluster -n c0 --servers 5 --from @rack1 --yes").exits(4).says("DKC-E0409");
    let launch = "launch cluster -n c0 --servers 3 --from @rack1 --slaves @apps --redis 6379 --yes";
    lab.dkc(launch).ok().says("c0: running");
    lab.dkc(launch).ok().says("nothing to do");
    let said = talk(&lab, "h4", 6379, "MULTI\r\nSET a 1\r\nSET b 2\r\nEXEC\r\nQUIT\r\n");
    assert_eq!(said, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n+OK\r\n");
    lab.dkc("status cluster --short").ok().prints("c0: running");
    let said = talk(&lab, "h4", 11211, "set k 0 0 1\r\nv\r\nget k\r\nquit\r\n");
    assert_eq!(said, "STORED\r\nVALUE k 0 1\r\nv\r\nEND\r\n");
    // The first launch has covered the upload.
    preinstall_on(&lab, &["h5"]);
    lab.dkc("launch cluster -n c1 --servers 1 --from @rack1 --yes").ok();
    let shown = lab.dkc("show instance").ok().stdout.clone();
    for node in ["c0-0", "c0-1", "c0-2", "c0-slave0", "c1-0"] {
        let line =
            shown.lines().find(|line| line.starts_with(node)).unwrap_or_else(|| panic!("{node}\n{shown}"));
        assert!(line.contains("running"), "{line}");
    }
    // A dead host is reported, and no command waits for it longer than the timeout for a reply.
    lab.run(&["kill", "h3"]).ok();
    let shown = lab.dkc("show instance --timeout 2s").ok().stdout.clone();
    assert!(shown.lines().any(|line| line.contains("10.77.0.13") && line.contains("unknown")), "{shown}");
}

#[test]
fn a_server_is_detached_and_attached_with_a_shell_that_is_killed_after_each_step() {
    let here = Here::running(3);
    let sets: Vec<String> = (0..20).map(|key| format!("data set -n c0 key-{key} {key}")).collect();
    here.ok(&format!("-c '{}'", sets.join("; ")));
    let plan = here.exits("detach -n c0 --no 2 --dry-run --exit-code", 10);
    assert!(plan.contains("No.2 keeps running without data") && !plan.contains("stop c0-2"), "{plan}");
    here.exits("detach -n c0 --no 7 --yes", 3);
    let is_detached = || {
        let shown = here.ok("show instance c0/2");
        assert!(shown.contains("running"), "{shown}");
        shown.contains("detached: a member without data")
    };
    assert!(!is_detached());
    cut_after_each_step(&here, "detach -n c0 --no 2 --yes");
    assert!(is_detached());
    assert!(here.ok("detach -n c0 --no 2 --yes").contains("nothing to do"));
    let all_are_there = || {
        let counted = here.ok("data count -n c0 -o json");
        assert!(counted.contains("\"records\": 20"), "{counted}");
    };
    all_are_there();
    cut_after_each_step(&here, "attach -n c0 --no 2 --yes");
    assert!(!is_detached());
    all_are_there();
    here.exits("detach -n c0 --no 0 --no 1 --no 2 --yes", 4);
}

#[test]
fn a_cluster_is_built_by_attaching_a_fresh_server_to_a_single_one() {
    let here = Here::running(1);
    here.ok("data set -n c0 k v");
    let attach = format!("attach -n c0 127.0.0.1:{}", free_port());
    let plan = here.exits(&format!("{attach} --dry-run --exit-code"), 10);
    assert!(plan.contains("register No.1") && plan.contains("start c0-1"), "{plan}");
    here.ok(&format!("{attach} --yes"));
    let shown = here.ok("show instance c0/1");
    assert!(shown.contains("running") && !shown.contains("detached"), "{shown}");
    let state = here.ok("status cluster -n c0");
    assert_eq!(state.matches("[SERVICE IN]").count(), 2, "{state}");
    assert!(here.ok("data print -n c0 k").contains("\"k\" => \"v\""));
    assert!(here.ok(&format!("{attach} --yes")).contains("nothing to do"));
}
