//! Tests that hosts can get new addresses without losing data.

use crate::applications::LIMIT;
use crate::support::cluster::{bootstrapped, exchange};
use crate::support::lab::Lab;
use crate::support::wait_for;
use crate::support::writer::{
    acknowledged, assert_acknowledged_writes_present, end_writer, start_writer, wait_until_acknowledged,
};

/// Changes the addresses of hosts. Each change has a host and the last number of its old and new address.
/// With `keeps_old`, the host also keeps its old address.
fn renumber(lab: &Lab, changes: &[(&str, u8, u8)], keeps_old: bool) {
    let mut line = "modify host".to_owned();
    for (host, old, new) in changes {
        if !keeps_old {
            lab.sh(host, "ip -4 address flush dev eth0").ok();
        }
        lab.sh(host, &format!("ip address add 10.77.0.{new}/24 dev eth0")).ok();
        line += &format!(" 10.77.0.{old} --address 10.77.0.{new}");
    }
    for host in ["admin", "h1", "h2", "h3", "h4"] {
        lab.sh(host, "ip neighbour flush all").ok();
    }
    lab.dkc(&line).ok().says("deploy -n c0 --config-only");
}

#[track_caller]
fn serves_at(lab: &Lab, numbers: [u8; 3]) {
    wait_for("the ring and the slave to have the addresses", LIMIT, || {
        let request = r#"cd /var/lib/dkc/c0-slave0; ./dkcd ctl --dir . '{"do":"word","line":"SELFSTATUS"}'"#;
        let output = lab.sh("h4", request).stdout;
        let is_up = |(server, number)| output.contains(&format!("server {server} 10.77.0.{number}:8020 UP"));
        (numbers.iter().enumerate().all(is_up) && lab.dkc("status --quiet").status == 0).then_some(())
    });
    assert_eq!(exchange(lab, "h4", 11211, "set moved 0 0 1\r\nv\r\nquit\r\n"), "STORED\r\n");
    assert_acknowledged_writes_present(lab);
    lab.dkc("deploy --dry-run --exit-code").ok();
}

#[test]
#[ignore = "needs root for a lab"]
fn one_host_or_all_change_their_addresses_while_the_cluster_runs_or_is_stopped() {
    let lab = bootstrapped(4, &[2]);
    let deploy = || lab.dkc("deploy -n c0 --config-only --yes").ok();
    let is_missed = |text: &str| {
        wait_for(text, LIMIT, || lab.dkc("status cluster -n c0 --short").stdout.contains(text).then_some(()))
    };
    lab.dkc("check host 10.77.0.14").ok().says("can reach all 3 servers");
    start_writer(&lab);
    wait_until_acknowledged(&lab, 10);

    renumber(&lab, &[("h1", 11, 21), ("h2", 12, 22), ("h3", 13, 23)], true);
    deploy().says("c0 keeps serving");
    wait_until_acknowledged(&lab, acknowledged(&lab).len() + 10);
    end_writer(&lab);
    serves_at(&lab, [21, 22, 23]);

    renumber(&lab, &[("h1", 21, 31)], false);
    deploy();
    serves_at(&lab, [31, 22, 23]);

    renumber(&lab, &[("h1", 31, 41), ("h2", 22, 42), ("h3", 23, 43), ("h4", 14, 44)], false);
    is_missed("error");
    deploy();
    serves_at(&lab, [41, 42, 43]);

    // Each host gets the address of another host.
    lab.dkc("--yes -c 'stop slave --id 0; stop cluster -n c0'").ok();
    renumber(&lab, &[("h1", 41, 42), ("h2", 42, 43), ("h3", 43, 41)], false);
    deploy();
    lab.dkc("--yes -c 'start cluster -n c0; start slave --id 0'").ok();
    serves_at(&lab, [42, 43, 41]);

    lab.dkc("modify host 10.77.0.41 --address 10.77.0.42").exits(2).says("belongs to another host");
    lab.dkc("modify host 10.77.0.41 10.77.0.42 --address 10.77.0.9").exits(2).says("one for each host");
    lab.dkc("modify host 10.77.0.41 --address 10.77.0.9").ok();
    lab.dkc("undo --yes").ok();
    lab.dkc("deploy --dry-run --exit-code").ok();
}
