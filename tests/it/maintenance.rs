//! Tests host maintenance on a cluster that `launch` makes from aliases of `~/.ssh/config`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::cluster::{PACE, preinstall_on};
use crate::support::lab::{Lab, PASSWORD};
use crate::support::wait_for_slowly;
use crate::support::writer::{
    acknowledged, assert_acknowledged_writes_present, end_writer, start_writer, wait_until_acknowledged,
};

const SERVERS: [&str; 3] = ["h1", "h2", "h3"];
/// A host of the lab has no firmware. Its `reboot` leaves this file, and the test does the rest.
const REBOOT_WANTED: &str = "/tmp/reboot-wanted";

#[test]
#[ignore = "needs root for a lab"]
fn hosts_leave_return_and_reboot_without_an_error_for_clients() {
    let lab = Lab::up(4, &[1]);
    launch_from_aliases(&lab);
    let placement = || {
        let tablets = lab.dkc("ring -o jsonl").ok().stdout;
        let replicas =
            |line: &str| serde_json::from_str::<serde_json::Value>(line).unwrap()["replicas"].take();
        (Vec::from_iter(tablets.lines().map(replicas)), lab.dkc("ring version server 0").ok().stdout)
    };
    let before = placement();
    start_writer(&lab);
    wait_until_acknowledged(&lab, 50);

    one_host_leaves_and_returns(&lab);
    a_failed_program_stops_before_the_next_host(&lab);
    all_hosts_reboot(&lab);

    wait_until_acknowledged(&lab, acknowledged(&lab).len() + 50);
    end_writer(&lab);
    lab.sh("h4", "cat /tmp/refused 2>/dev/null || true").ok().prints("");
    let numbers = acknowledged(&lab);
    assert_eq!(numbers.last(), Some(&(numbers.len() as u64)), "every write was answered");
    assert_acknowledged_writes_present(&lab);
    assert_eq!(placement(), before, "no replica has moved");
    lab.dkc("status c0 --short").ok().prints("c0: running");
}

fn launch_from_aliases(lab: &Lab) {
    preinstall_on(lab, &["h1", "h2", "h3", "h4"]);
    for host in SERVERS {
        let setup = format!(
            "echo 'dkc ALL=(root) NOPASSWD: ALL' > /etc/sudoers.d/dkc
            printf '#!/bin/sh\\ntouch {REBOOT_WANTED}\\n' > /usr/local/sbin/reboot; chmod 755 /usr/local/sbin/reboot"
        );
        lab.sh(host, &setup).ok();
    }
    // Only the aliases know where the key is.
    let config = "mv ~/.ssh/id_ed25519 ~/.ssh/lab; rm ~/.ssh/id_ed25519.pub
        for n in 1 2 3 4; do printf 'Host db%s\\n HostName 10.77.0.1%s\\n IdentityFile ~/.ssh/lab\\n' $n $n; done \
        > ~/.ssh/config; chmod 600 ~/.ssh/config";
    lab.sh("admin", &format!("export HOME=/root; {config}")).ok();
    let launch = format!("launch c0 db1 db2 db3 --apps db4 {PACE} --yes");
    lab.dkc(&launch).exits(7).says("--yes --accept-new");
    lab.dkc("list hosts").ok().prints("");
    lab.dkc(&format!("{launch} --accept-new"))
        .ok()
        .says("Redis clients connect to 127.0.0.1:6379 on db4")
        .says("memcached clients connect to 127.0.0.1:11211 on db4");
    lab.dkc(&launch).ok().says("nothing to do");
}

fn one_host_leaves_and_returns(lab: &Lab) {
    lab.dkc("maintenance enter db1 db2 --yes").exits(4).says("lose its quorum").says("one host at a time");
    lab.dkc("maintenance enter c0 --yes").exits(4).says("c0 would lose its quorum");
    lab.dkc("drain db2 --yes").ok();
    lab.dkc("status --short").ok().prints("c0: maintenance\nslave 0: running");
    lab.dkc("status --quiet").ok();
    lab.dkc("status").ok().says("No.1: is stopped for the maintenance of db2");
    lab.dkc("maintenance enter db3 --yes").exits(4).says("lose its quorum").says("maintenance exit db2");
    lab.dkc("stop db3 --yes").exits(4).says("maintenance exit db2").never_says("start cluster");
    lab.dkc("start c0 --dry-run").ok().says("c0-1 starts although it is in maintenance");
    lab.dkc("autoscale --min 3 --max 4 --spares db4 --once --dry-run").ok().says("No.1 is in maintenance");
    // The record is in the cluster, so it also explains a host that is switched off.
    lab.run(&["kill", "h2"]).ok();
    lab.dkc("status c0 --short").ok().prints("c0: maintenance");
    lab.dkc("maintenance exit db2 --yes").exits(7);
    lab.run(&["boot", "h2"]).ok();
    lab.dkc("maintenance exit db2 --yes").ok();
    lab.dkc("status c0 --short").ok().prints("c0: running");
    lab.dkc("maintenance exit db2 --yes").ok().says("nothing to do");
}

fn a_failed_program_stops_before_the_next_host(lab: &Lab) {
    let run = "maintenance run db1 db2 --yes -- sh -c 'echo ran $(grep -ls ^dkcd /proc/[0-9]*/cmdline) >> /tmp/ran; cat /tmp/mended'";
    lab.dkc(run)
        .exits(8)
        .says("sh failed with status 1, and the host stays in maintenance")
        .says("/tmp/mended");
    lab.sh("h2", "test ! -e /tmp/ran && touch /tmp/mended").ok();
    lab.dkc("status c0 --short").ok().prints("c0: maintenance");
    // The host has come back in the meantime, so the program must wait for another stop.
    lab.dkc("maintenance exit db1 --yes").ok();
    lab.sh("h1", "touch /tmp/mended").ok();
    lab.dkc("resume --yes").ok();
    lab.sh("h1", "cat /tmp/ran").ok().prints("ran\nran");
    lab.sh("h2", "cat /tmp/ran").ok().prints("ran");
}

fn all_hosts_reboot(lab: &Lab) {
    lab.dkc("maintenance reboot db4 --yes").exits(1).says("sudo does not let the login user run reboot");
    lab.dkc("status slave 0 --short").ok().prints("slave 0: running");
    let is_done = AtomicBool::new(false);
    let firmware = || {
        let mut rebooted = Vec::new();
        while !is_done.load(Ordering::Relaxed) {
            for host in SERVERS.into_iter().filter(|host| lab.path_on(host, REBOOT_WANTED).exists()) {
                lab.run(&["kill", host]).ok();
                lab.run(&["boot", host]).ok();
                rebooted.push(host);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        rebooted
    };
    let (ran, rebooted) = std::thread::scope(|scope| {
        let firmware = scope.spawn(firmware);
        let ran = lab.dkc("maintenance reboot c0 --limit 2m --yes");
        is_done.store(true, Ordering::Relaxed);
        (ran, firmware.join().expect("the hosts boot"))
    });
    ran.ok();
    assert_eq!(rebooted, SERVERS);
}

/// A program that counts its runs, and prints until the test lets it end.
const PATCH: &str =
    "echo ran >> ran; until rm go 2>/dev/null; do echo patching; sleep 0.3; done; echo patched";

#[test]
#[ignore = "needs root for a lab"]
fn programs_and_reboots_survive_interruptions_and_are_not_repeated() {
    let lab = Lab::up(1, &[1]);
    let setup = format!(
        "printf '#!/bin/sh\\necho reboot >> ~dkc/ran\\n' > /usr/local/sbin/reboot; chmod 755 /usr/local/sbin/reboot
        echo '{PATCH}; exit $1' > ~dkc/patch
        echo 'dkc ALL=(root) NOPASSWD: ALL' > /etc/sudoers.d/dkc
        printf '[Login]\\nKillUserProcesses=yes\\n' > /etc/systemd/logind.conf; systemctl restart systemd-logind"
    );
    lab.sh("h1", &setup).ok();
    lab.dkc("register host --user dkc --accept-new h1").ok();
    lab.dkc("maintenance run h1 --yes -- sh -c 'sleep 86400 &'").ok();
    for line in ["maintenance run h1 --limit 1s --yes -- sh -c 'sleep 86400 & wait'", "resume --yes"] {
        lab.dkc(line).exits(1).says("did not end within 1 s");
    }

    let begin = |words: &str| {
        let line = format!("maintenance run h1 --yes {words}");
        let mut shell = lab.terminal(&Vec::from_iter(line.split(' ')));
        shell.expect("patching");
        shell
    };
    let end_logins = || {
        lab.sh(
            "h1",
            "loginctl list-sessions --no-legend | while read -r id _; do loginctl kill-session $id; done",
        );
    };
    let end_patch = || {
        lab.sh("h1", "touch ~dkc/go").ok();
        wait_for_slowly("the program has survived", Duration::from_secs(60), || {
            (lab.sh("h1", "test -e ~dkc/go").status != 0).then_some(())
        });
    };
    let has_run = |want: &str| _ = lab.sh("h1", "cat ~dkc/ran && rm ~dkc/ran").ok().prints(want);
    let power_cycle = || ["kill", "boot"].into_iter().for_each(|verb| _ = lab.run(&[verb, "h1"]).ok());

    // The shell reconnects.
    let mut shell = begin("-- sh patch 0");
    end_logins();
    end_patch();
    assert_eq!(shell.ends(), 0, "{}", shell.text());
    has_run("ran");

    // Without sudo, the user's systemd keeps the program. It fails while the shell is away.
    lab.sh("h1", "mv /etc/sudoers.d/dkc /etc/sudoers.d/dkc.off; loginctl enable-linger dkc").ok();
    let interrupted = format!(
        "{} maintenance run h1 --yes -o jsonl -- sh patch 3 > /root/log 2>&1 &
        timeout 90 sh -c 'until grep -q patching /root/log; do sleep 0.3; done'; kill $!; wait; cat /root/log",
        lab.dkc_line()
    );
    let text = lab.sh("admin", &interrupted).stdout;
    let operation = &text[text.find("op-").expect("an operation")..][..11];
    end_logins();
    lab.dkc("maintenance run h1 --yes -- true").exits(1).says(&format!("to wait for it: resume {operation}"));
    end_patch();
    lab.dkc(&format!("resume {operation} --yes")).exits(1).says("failed with status 3").says("patched");
    has_run("ran");

    // The host reboots during the program.
    lab.sh("h1", "mv /etc/sudoers.d/dkc.off /etc/sudoers.d/dkc").ok();
    let mut shell = begin("--reboot -- sh patch 0");
    power_cycle();
    assert_eq!(shell.expect("left no result before a reboot").ends(), 8);
    lab.dkc("resume --yes").ok();
    has_run("ran");

    // sudo wants a password, and the host reboots only after the limit.
    lab.sh("h1", "echo 'dkc ALL=(root) ALL' > /etc/sudoers.d/dkc").ok();
    lab.dkc("modify host h1 --sudo-password").ok();
    let with_password = |line: &str, status: i32| {
        let mut shell = lab.terminal(&Vec::from_iter(line.split(' ')));
        shell.expect("sudo password for 'dkc':").line(PASSWORD);
        assert_eq!(shell.ends(), status, "{}", shell.text());
    };
    with_password("maintenance run h1 --yes -- sudo touch /etc/patched", 0);
    lab.sh("h1", &format!("test -e /etc/patched && ! grep -r {PASSWORD} ~dkc/.local/state")).ok();
    with_password("maintenance reboot h1 --limit 1s --yes", 8);
    power_cycle();
    lab.dkc("resume --yes").ok();
    has_run("reboot");
}
