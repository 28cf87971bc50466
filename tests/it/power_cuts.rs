//! Tests power cuts during a deploy. Everything that a step reported as done survives, and files that an
//! older shell left incomplete are repaired.

use std::fs::OpenOptions;
use std::time::Duration;

use crate::loopback::Loopback;
use crate::support::lab::{DISK, Lab};
use crate::support::wait_for;

fn registered() -> Lab {
    let lab = Lab::up_with_disk(1, DISK);
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    lab.dkc("register cluster -n c0 10.77.0.11:8020").ok();
    lab
}

fn steps_of_a_deploy(lab: &Lab) -> usize {
    let plan = lab.dkc("deploy --dry-run").ok().stdout;
    let is_step = |line: &&str| {
        line.trim_start().split_once(". ").is_some_and(|(number, _)| number.parse::<u32>().is_ok())
    };
    plan.lines().filter(is_step).count()
}

/// Resets the host to its state before the first deploy.
fn wipe(lab: &Lab) {
    let line = "find /var/lib/dkc -mindepth 1 -maxdepth 1 ! -name lost+found -exec rm -rf {} + && sync";
    lab.sh("h1", line).ok();
}

/// Cuts the power of h1 as soon as the receipt of this step exists, and kills the shell before it can
/// continue.
fn deploy_until(lab: &Lab, step: usize) {
    let begin = format!("{} deploy --yes > /root/said 2>&1 & echo $! > /root/pid", lab.dkc_line());
    lab.run(&["service", "root", "admin", "sh", "-c", &begin]).ok();
    // Poll on the host itself, so that the receipt is noticed without delay.
    let script = format!(
        "exec 4<> <(:); n=0; until compgen -G '/var/lib/dkc/receipts/*-{step}' >/dev/null; do
            n=$((n+1)); [ $n -lt 12000 ] || exit 1; read -r -t 0.005 -u 4; done; true"
    );
    lab.on("h1", &["bash", "-c", &script]).ok();
    lab.run(&["powercut", "h1"]).ok();
    lab.sh("admin", "kill -9 $(cat /root/pid); true").ok();
    lab.run(&["boot", "h1"]).ok();
}

#[test]
#[ignore = "needs root for a lab"]
fn a_deploy_can_be_completed_after_a_power_cut_at_any_step() {
    let lab = registered();
    // The authority is created once, on the admin's machine. After that, every deploy has the same steps on
    // the host.
    lab.dkc("deploy --yes").ok();
    wipe(&lab);
    let steps = steps_of_a_deploy(&lab);
    assert!(steps >= 7, "{steps} steps");
    for step in 1..=steps {
        deploy_until(&lab, step);
        lab.sh(
            "h1",
            "find /var/lib/dkc -type f -size 0 ! -path '*part*' ! -name '*.log' ! -path '*/lost+found/*'",
        )
        .ok()
        .prints("");
        lab.dkc("deploy --yes").ok();
        lab.dkc("deploy --dry-run --exit-code").exits(0);
        if step == steps {
            lab.dkc("start cluster -n c0 --yes").ok();
            lab.dkc("status cluster --short").ok().prints("c0: running");
        } else {
            wipe(&lab);
        }
    }
}

#[test]
fn a_deploy_repairs_files_that_a_power_cut_left_empty_and_leaves_data_alone() {
    let loopback = Loopback::bare(1);
    loopback.ok(&format!("register cluster -n c0 127.0.0.1:{}", loopback.port(0)));
    // `Here::deploy` would link the program that all tests share, and this test empties the program.
    loopback.ok("deploy --yes");
    let empty = |files: &[&str]| {
        for file in files {
            OpenOptions::new().write(true).truncate(true).open(loopback.dir("c0-0").join(file)).expect(file);
        }
    };
    // Simulate what an earlier version could leave behind: files that exist but are empty. `dkcd` is a link
    // to the program.
    empty(&[
        ".dkc-node",
        "node.yaml",
        "tls/ca.pem",
        "tls/node.pem",
        "tls/issuer.pem",
        "data/identity",
        "dkcd",
    ]);
    loopback.dkc("deploy --yes").ok().says("upload");
    loopback.ok("deploy --dry-run --exit-code");
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("data set -n c0 kept yes");
    loopback.ok("stop cluster -n c0 --yes");
    empty(&[".dkc-node", "node.yaml", "tls/node.pem"]);
    loopback.ok("deploy --yes");
    loopback.ok("start cluster -n c0 --yes");
    loopback.dkc("data print -n c0 kept").ok().prints("\"kept\" => \"yes\"");
    loopback.ok("stop cluster -n c0 --yes");
    // dkc does not repair a node that has data but no complete identity. An operator must decide.
    empty(&["data/identity"]);
    loopback.exits("deploy --yes", 4);
}

/// Starts a process on each processor that appends to `/ticks`. Where the kernel allows it, they get
/// real-time priority, so that one of them runs as soon as the host thaws.
const TICKERS: &str = r#"exec 4<> <(:)
for cpu in $(seq 0 $(($(nproc) - 1))); do
  (self=$BASHPID; taskset -p -c $cpu $self; chrt -f -p 1 $self
  while :; do echo >> /ticks; read -r -t 0.005 -u 4; done) &
done
sleep 0.1"#;

/// A process that ran after the lab has copied the disk could acknowledge a write that the copy lacks.
#[test]
#[ignore = "needs root for a lab"]
fn no_process_runs_between_the_freeze_and_the_end_of_a_power_cut() {
    let lab = Lab::up(1, &[]);
    let ticks = || std::fs::metadata(lab.path_on("h1", "/ticks")).map_or(0, |file| file.len());
    for _ in 0..5 {
        let before = ticks();
        lab.run(&["service", "root", "h1", "bash", "-c", TICKERS]).ok();
        wait_for("a tick", Duration::from_secs(60), || (ticks() > before).then_some(()));
        lab.run(&["freeze", "h1"]).ok();
        wait_for("the host to freeze", Duration::from_secs(60), || {
            let events = std::fs::read_to_string(lab.path_on("h1", "/sys/fs/cgroup/cgroup.events"));
            events.expect("the host's cgroup").contains("frozen 1").then_some(())
        });
        let frozen = ticks();
        lab.run(&["powercut", "h1"]).ok();
        lab.run(&["boot", "h1"]).ok();
        assert_eq!(ticks(), frozen);
    }
}
