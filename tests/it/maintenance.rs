//! Tests host maintenance on a cluster that `launch` makes from aliases of `~/.ssh/config`.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::cluster::{PACE, preinstall_on};
use crate::support::lab::Lab;
use crate::support::writer::{
    acknowledged, assert_acknowledged_writes_present, end_writer, start_writer, wait_until_acknowledged,
};

const SERVERS: [&str; 3] = ["h1", "h2", "h3"];
/// A host of the lab has no firmware. Its `reboot` leaves this file, and the test does the rest.
const REBOOT_WANTED: &str = "/tmp/reboot-wanted";

#[test]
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
        .says("Redis clients connect to 127.0.0.1:6379 on 10.77.0.14")
        .says("memcached clients connect to 127.0.0.1:11211 on 10.77.0.14");
    lab.dkc(&launch).ok().says("nothing to do");
}

fn one_host_leaves_and_returns(lab: &Lab) {
    lab.dkc("maintenance enter db1 db2 --yes").exits(4).says("lose its quorum").says("one host at a time");
    lab.dkc("maintenance enter c0 --yes").exits(4).says("c0 would lose its quorum");
    lab.dkc("drain db2 --yes").ok();
    lab.dkc("status --short").ok().prints("c0: maintenance\nslave 0: running");
    lab.dkc("status --quiet").ok();
    lab.dkc("status").ok().says("No.1: is stopped for the maintenance of 10.77.0.12");
    lab.dkc("maintenance enter db3 --yes")
        .exits(4)
        .says("lose its quorum")
        .says("maintenance exit 10.77.0.12");
    lab.dkc("stop db3 --yes").exits(4).says("maintenance exit 10.77.0.12").never_says("start cluster");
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
