//! Tests nodes without systemd: the leftovers of a killed supervisor, a pid 1 that reaps no processes, and a
//! reboot on a host with cron.

use std::process::Command;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::loopback::Loopback;
use crate::support::cluster::preinstall_on;
use crate::support::lab::Lab;
use crate::support::wait_for;

const LIMIT: Duration = Duration::from_secs(60);

/// One server and a slave, both on h1.
#[track_caller]
fn one_host_with_both(lab: &Lab) {
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    lab.dkc("register cluster -n c0 10.77.0.11:8020").ok();
    lab.dkc("register slave --cluster c0 --host 10.77.0.11").ok();
    lab.dkc("register pair --id 0 --listen 127.0.0.1:11211").ok();
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("start slave --id 0 --yes").ok();
}

#[test]
#[ignore = "needs root for a lab"]
fn a_zombie_that_pid_1_never_reaps_does_not_count_as_running() {
    let lab = Lab::up_careless(1);
    preinstall_on(&lab, &["h1"]);
    one_host_with_both(&lab);
    lab.dkc("data set -n c0 kept yes").ok();
    lab.dkc("restart slave --id 0 --yes").ok();
    lab.dkc("restart cluster -n c0 --rolling --yes").ok();
    lab.dkc("status cluster --short").ok().prints("c0: running");
    lab.sh("h1", "ps -eo stat,comm | grep '^Z.*dkc'").ok();
    lab.dkc("stop slave --id 0 --yes").ok();
    lab.dkc("stop cluster -n c0 --yes").ok();
    lab.dkc("status cluster --short").says("c0: stopped");
    lab.dkc("start cluster -n c0 --yes").ok().never_says("nothing to do");
    lab.dkc("data print -n c0 kept").ok().prints("\"kept\" => \"yes\"");

    // After a reboot, a shell may have the pid that the file names, and the node's directory in its
    // arguments.
    lab.dkc("stop cluster -n c0 --yes").ok();
    lab.sh(
        "h1",
        "cd /var/lib/dkc/c0-0; setsid sh -c 'sleep 600; :' sh $PWD </dev/null >/dev/null 2>&1 & \
                  cd /var/lib/dkc/c0-0/run; echo $! > dkcd.pid; chown --reference=. dkcd.pid",
    )
    .ok();
    lab.dkc("status cluster --short").says("c0: stopped");
    lab.dkc("start cluster -n c0 --yes").ok().never_says("nothing to do");
    lab.dkc("status cluster --short").ok().prints("c0: running");
}

#[test]
#[ignore = "needs root for a lab"]
fn after_a_reboot_cron_starts_only_the_nodes_that_were_running() {
    let lab = Lab::up(1, &[]);
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    lab.dkc("check").says("nodes do not restart after a reboot");
    // A container's cron does not read the host's crontabs.
    let contained =
        "cp /bin/sleep /tmp/cron; setsid unshare --pid --fork /tmp/cron 600 </dev/null >/dev/null 2>&1 &
until grep -qx cron /proc/[0-9]*/comm 2>/dev/null; do sleep 0.1; done";
    lab.run(&["service", "root", "h1", "sh", "-c", contained]).ok();
    lab.dkc("check").says("nodes do not restart after a reboot");
    lab.run(&["service", "root", "h1", "cron"]).ok();
    lab.dkc("check").never_says("nodes do not restart after").says("cron starts after a reboot");
    lab.sh("h1", "echo '0 4 * * * true' | crontab -u dkc -").ok();
    lab.dkc("register cluster -n c0 10.77.0.11:8020").ok();
    preinstall_on(&lab, &["h1"]);
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("data set -n c0 kept yes").ok();
    let reboot = || {
        lab.run(&["kill", "h1"]).ok();
        lab.run(&["boot", "h1"]).ok();
        lab.run(&["service", "root", "h1", "cron"]).ok();
    };
    reboot();
    lab.wait_until_running();
    lab.dkc("data print -n c0 kept").ok().prints("\"kept\" => \"yes\"");
    lab.dkc("stop cluster -n c0 --yes").ok();
    // The operator's own line is left as it was.
    lab.sh("h1", "crontab -u dkc -l").ok().prints("0 4 * * * true");
    lab.dkc("status cluster --short").says("c0: stopped");
}

/// No daemon starts with this configuration.
const UNREADABLE: &str = "sed -i 's/heartbeat_ms: .*/heartbeat_ms: soon/' /var/lib/dkc/c0-0/node.yaml";

fn may_become_root(lab: &Lab, rule: &str) {
    let line = format!(
        "echo 'dkc ALL=(root) NOPASSWD: {rule}' > /etc/sudoers.d/dkc && chmod 440 /etc/sudoers.d/dkc"
    );
    lab.sh("h1", &line).ok();
}

#[test]
#[ignore = "needs root for a lab"]
fn failures_under_systemd_and_sudo_are_reported() {
    let lab = Lab::up(1, &[1]);
    may_become_root(&lab, "ALL");
    one_host_with_both(&lab);
    under_systemd_the_cause_of_an_exit_is_reported(&lab);
    lab.dkc("start slave --id 0 --yes").ok();
    a_step_that_sudo_refuses_is_never_reported_as_done(&lab);
}

fn a_step_that_sudo_refuses_is_never_reported_as_done(lab: &Lab) {
    let (slave, server) = ("dkcd@c0-slave0.service", "dkcd@c0-0.service");
    let process =
        |unit: &str| lab.on("h1", &["systemctl", "show", "--value", "-p", "MainPID", unit]).ok().stdout;

    lab.sh("h1", "rm /etc/sudoers.d/dkc").ok();
    let before = (process(slave), process(server));
    lab.dkc("stop slave --id 0 --yes")
        .exits(1)
        .says("sudo: a password is required")
        .says("c0-slave0.service still runs");
    lab.dkc("restart cluster -n c0 --yes").says("c0-0.service still runs").never_says("1 of 1");
    assert_eq!((process(slave), process(server)), before);

    // The user may stop nodes, but may not disable their start at boot.
    may_become_root(lab, "ALL, !/usr/bin/systemctl disable *, !/bin/systemctl disable *");
    lab.dkc("stop slave --id 0 --yes").exits(1).says("it was stopped, but starts after a reboot");
    may_become_root(lab, "ALL");
    lab.dkc("start slave --id 0 --yes").ok();
    lab.dkc("stop slave --id 0 --yes").ok();
    lab.sh("h1", "rm /etc/sudoers.d/dkc").ok();
    lab.dkc("stop cluster -n c0 --yes").exits(1).says("c0-0.service still runs");
    may_become_root(lab, "ALL");
    lab.dkc("stop cluster -n c0 --yes").ok();
    may_become_root(lab, "ALL, !/usr/bin/systemctl enable *, !/bin/systemctl enable *");
    lab.dkc("start cluster -n c0 --yes").exits(1).says("it was started, but will not be after a reboot");
    may_become_root(lab, "ALL");

    // Old programs are removed even though system users run the other programs and the disk has an
    // inaccessible directory.
    let old = "for n in 1 2 3 4; do install -D -o dkc -m 755 /bin/true /var/lib/dkc/bin/old$n/dkc; chown dkc /var/lib/dkc/bin/old$n; done";
    lab.sh("h1", old).ok();
    let version_text = |release: &str| format!(r#"{{"release":"{release}","wire"#);
    let (from, to) = (version_text(env!("CARGO_PKG_VERSION")), version_text("9.9.9"));
    let newer =
        format!("cp {} /root/newer && sed -i 's/{from}/{to}/' /root/newer", env!("CARGO_BIN_EXE_dkc"));
    lab.sh("admin", &newer).ok();
    lab.dkc("upgrade -n c0 --to /root/newer --yes").ok();
    let left = lab.sh("h1", "ls /var/lib/dkc/bin | grep -c old").stdout;
    assert_eq!(left.trim(), "2");
}

fn under_systemd_the_cause_of_an_exit_is_reported(lab: &Lab) {
    lab.dkc("stop slave --id 0 --yes").ok();
    lab.dkc("stop cluster -n c0 --yes").ok();
    lab.sh("h1", UNREADABLE).ok();
    let cause = "heartbeat_ms";
    lab.dkc("start cluster -n c0 --yes").exits(8).says("did not become ready: systemd: exit-code: ");
    lab.dkc("status cluster -n c0").says("systemd gave up (exit-code: ").says(cause);
    lab.dkc("deploy --config-only --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("status cluster -n c0").ok().never_says(cause);
}

/// Returns the process id in a file of a server's `run` directory.
fn process_in(loopback: &Loopback, number: usize, file: &str) -> i32 {
    let text =
        std::fs::read_to_string(format!("{}/c0-{number}/run/{file}", loopback.data())).expect("a pid file");
    text.trim().parse().expect("a process id")
}

fn kill_process_in(loopback: &Loopback, number: usize, file: &str) {
    kill(Pid::from_raw(process_in(loopback, number, file)), Signal::SIGKILL).expect("it runs");
}

#[test]
#[ignore = "needs procps"]
fn all_servers_killed_at_once_restart_automatically_and_are_counted() {
    let (loopback, _) = Loopback::bootstrapped();
    let shown = |line: &str| String::from_utf8(loopback.run(line).stdout).expect("text");
    (0..3).for_each(|number| kill_process_in(&loopback, number, "daemon.lock"));
    loopback.wait_until_running();
    let status = loopback.ok("status cluster -n c0");
    assert!(status.contains("restarts: 1"), "{status}");
    // The daemon applies the restrictions that systemd would otherwise apply.
    let daemon = process_in(&loopback, 0, "daemon.lock");
    let confined = std::fs::read_to_string(format!("/proc/{daemon}/status")).expect("it runs");
    assert!(confined.contains("NoNewPrivs:\t1") && confined.contains("Seccomp:\t2"), "{confined}");

    // Kill only the supervisor. Its daemon keeps serving, `status` reports the problem, and `start` repairs
    // it.
    let daemon = process_in(&loopback, 1, "daemon.lock");
    kill_process_in(&loopback, 1, "dkcd.pid");
    let status = wait_for("status to miss the supervisor", LIMIT, || {
        Some(shown("status cluster -n c0")).filter(|status| status.contains("supervisor has exited"))
    });
    assert!(status.contains("after a crash: run start"), "{status}");
    loopback.ok("start cluster -n c0 --yes");
    assert_ne!(process_in(&loopback, 1, "daemon.lock"), daemon);
    let status = loopback.ok("status cluster -n c0");
    assert!(!status.contains("supervisor has exited"), "{status}");

    // Repeat this, but stop the node instead of starting it.
    let pattern = format!("run --dir {}/c0-2", loopback.data());
    let is_running =
        || Command::new("pgrep").args(["-f", &pattern]).output().expect("pgrep").status.success();
    kill_process_in(&loopback, 2, "dkcd.pid");
    assert!(is_running(), "the daemon outlives its supervisor");
    loopback.ok("stop slave --id 0 --yes");
    loopback.ok("stop cluster -n c0 --yes");
    assert!(!is_running(), "the daemon was left running");
    loopback.ok("start cluster -n c0 --yes");
    assert_eq!(loopback.ok("status cluster --short").trim(), "c0: running");
}

#[test]
fn starting_one_server_without_a_quorum_succeeds_unless_it_keeps_crashing() {
    let (loopback, _) = Loopback::bootstrapped();
    loopback.ok("stop slave --id 0 --yes");
    loopback.ok("stop cluster -n c0 --yes");
    let output = loopback.ok("start cluster -n c0 --no 0 --yes");
    assert!(output.contains("some keys of c0 remain unavailable"), "{output}");
    loopback.ok("stop cluster -n c0 --yes");
    // The supervisor starts the daemon, which exits at once.
    std::fs::write(format!("{}/c0-0/data/state/catalog", loopback.data()), "nonsense\n").expect("written");
    let output = loopback.exits("start cluster -n c0 --no 0 --yes", 1);
    assert!(output.contains("c0-0 did not become ready: it keeps crashing"), "{output}");
}
