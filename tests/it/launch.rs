//! Tests `launch cluster`, which turns registered hosts into a serving cluster with one plan.

use crate::kill_and_resume::kill_after_each_step;
use crate::loopback::Loopback;
use crate::support::cluster::{exchange, preinstall_on};
use crate::support::lab::Lab;
use crate::support::shared::free_port;

#[test]
fn a_launch_killed_after_each_step_resumes_to_a_serving_cluster() {
    let loopback = Loopback::bare(1);
    loopback.ok("register config -n prod log_level=warn");
    let line = format!(
        "launch cluster -n c0 --servers 1 --from 127.0.0.1 --port {} --config prod",
        loopback.port(0)
    );
    let plan = loopback.exits(&format!("{line} --dry-run --exit-code"), 10);
    assert!(plan.contains("create the ring through c0-0"), "{plan}");
    assert!(loopback.ok("list cluster").is_empty(), "a dry run registers nothing");
    loopback.exits(&line, 5);
    assert!(loopback.ok("list cluster").is_empty(), "nobody said yes");
    let steps = kill_after_each_step(&loopback, &format!("{line} --yes"));
    assert!(steps > 10, "only {steps} steps");
    loopback.ok("data set -n c0 k v");
    let shown = loopback.ok("show instance -o json");
    assert!(shown.contains("\"running\"") && shown.contains("\"config\": \"prod\""), "{shown}");
    // Repeating the command continues from the current state, and finds nothing to do.
    assert!(loopback.ok(&format!("{line} --yes")).contains("nothing to do"));
    loopback.exits("deploy --dry-run --exit-code", 0);
    let taken = loopback.exits("launch cluster -n c1 --servers 1 --from 127.0.0.1 --yes", 4);
    assert!(taken.contains("DKC-E0409") && taken.contains("127.0.0.1 has c0-0"), "{taken}");
    // The hosts are counted before a backup is read.
    loopback.dkc("launch cluster -n c1 --from 127.0.0.1 --at latest --yes").exits(4).says("DKC-E0409");
}

fn hosts_are_checked_before_they_are_registered(lab: &Lab) {
    lab.dkc("check host admin@10.77.0.11").exits(7).says("add --accept-new");
    let mut shell = lab.terminal_wide(160, &[]);
    shell.prompt();
    let checked = shell.run("check host 10.77.0.11 dkc@10.77.0.12 --long", || "y".into());
    assert_eq!(checked.matches("as dkc, over SSH").count(), 2, "{checked}");
    // The earlier connection must not answer for another user.
    let refused = shell.run("check host admin@10.77.0.11 --long", || "n".into());
    assert!(!refused.contains("over SSH") && refused.contains("is not trusted yet"), "{refused}");
    shell.line("quit").ends();
    for (directory, cause) in [("/etc", "files that are not dkc's"), ("/opt/dkc", "cannot write to /opt/dkc")]
    {
        lab.dkc(&format!("launch c9 dkc@10.77.0.11 --accept-new --yes --data-dir {directory}"))
            .exits(4)
            .says(cause)
            .says("--yes --data-dir /another/directory")
            .never_says("modify host");
    }
    lab.dkc("list host").ok().prints("");
}

#[test]
#[ignore = "needs root for a lab"]
fn a_cluster_is_launched_on_a_group_of_hosts_with_a_slave_beside_its_applications() {
    let lab = Lab::up(5, &[]);
    hosts_are_checked_before_they_are_registered(&lab);
    lab.dkc("register host --accept-new --group rack1 10.77.0.11 10.77.0.12 10.77.0.13 10.77.0.15").ok();
    lab.dkc("register host --accept-new --group apps 10.77.0.14").ok();
    lab.dkc("check host 10.77.0.114").exits(3).says("check host 10.77.0.14");
    lab.dkc("check host admin@10.77.0.14").exits(2).says("registered with the user dkc");
    lab.dkc("launch cluster -n c0 --servers 5 --from @rack1 --yes").exits(4).says("DKC-E0409");
    let launch = "launch cluster -n c0 --servers 3 --from @rack1 --slaves @apps --redis 6379 --yes";
    lab.dkc(launch).ok().says("c0: running");
    lab.dkc(launch).ok().says("nothing to do");
    let output = exchange(&lab, "h4", 6379, "MULTI\r\nSET a 1\r\nSET b 2\r\nEXEC\r\nQUIT\r\n");
    assert_eq!(output, "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n+OK\r\n+OK\r\n");
    lab.dkc("status cluster --short").ok().prints("c0: running");
    let output = exchange(&lab, "h4", 11211, "set k 0 0 1\r\nv\r\nget k\r\nquit\r\n");
    assert_eq!(output, "STORED\r\nVALUE k 0 1\r\nv\r\nEND\r\n");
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
    let loopback = Loopback::running(3);
    let sets: Vec<String> = (0..20).map(|key| format!("data set -n c0 key-{key} {key}")).collect();
    loopback.ok(&format!("-c '{}'", sets.join("; ")));
    let plan = loopback.exits("detach -n c0 --no 2 --dry-run --exit-code", 10);
    assert!(plan.contains("No.2 keeps running without data") && !plan.contains("stop c0-2"), "{plan}");
    loopback.exits("detach -n c0 --no 7 --yes", 3);
    let is_detached = || {
        let shown = loopback.ok("show instance c0/2");
        assert!(shown.contains("running"), "{shown}");
        shown.contains("detached: a member without data")
    };
    assert!(!is_detached());
    kill_after_each_step(&loopback, "detach -n c0 --no 2 --yes");
    assert!(is_detached());
    assert!(loopback.ok("detach -n c0 --no 2 --yes").contains("nothing to do"));
    let assert_all_present = || {
        let counted = loopback.ok("data count -n c0 -o json");
        assert!(counted.contains("\"records\": 20"), "{counted}");
    };
    assert_all_present();
    kill_after_each_step(&loopback, "attach -n c0 --no 2 --yes");
    assert!(!is_detached());
    assert_all_present();
    loopback.exits("detach -n c0 --no 0 --no 1 --no 2 --yes", 4);
}

#[test]
fn a_cluster_is_built_by_attaching_a_fresh_server_to_a_single_one() {
    let loopback = Loopback::running(1);
    loopback.ok("data set -n c0 k v");
    let attach = format!("attach -n c0 127.0.0.1:{}", free_port());
    let plan = loopback.exits(&format!("{attach} --dry-run --exit-code"), 10);
    assert!(plan.contains("register No.1") && plan.contains("start c0-1"), "{plan}");
    loopback.ok(&format!("{attach} --yes"));
    let shown = loopback.ok("show instance c0/1");
    assert!(shown.contains("running") && !shown.contains("detached"), "{shown}");
    let state = loopback.ok("status cluster -n c0");
    assert_eq!(state.matches("[SERVICE IN]").count(), 2, "{state}");
    assert!(loopback.ok("data print -n c0 k").contains("\"k\" => \"v\""));
    assert!(loopback.ok(&format!("{attach} --yes")).contains("nothing to do"));
}
