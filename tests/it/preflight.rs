//! Tests the checks of machines and networks that `check` shares with the plans that install nodes.

use crate::support::cluster::preinstall_on;
use crate::support::lab::Lab;

const REJECT: &str = "INPUT -i eth0 -p tcp --dport 8020 -j REJECT";
const DROP_LARGE: &str = "INPUT -p tcp --dport 8020 -m length --length 1451:65535 -j DROP";

fn with_rule(lab: &Lab, host: &str, rule: &str, test: impl FnOnce()) {
    lab.sh(host, &format!("iptables -A {rule}")).ok();
    test();
    lab.sh(host, &format!("iptables -D {rule}")).ok();
}

#[test]
#[ignore = "needs root for a lab"]
fn faults_of_hosts_and_links_are_named_before_anything_is_installed() {
    // h1 listens with Perl and h2 with Python. h3 has only BusyBox, and all three have one machine id.
    let lab = Lab::up(3, &[]);
    lab.sh("h2", "rm /usr/bin/perl").ok();
    lab.run(&["like", "h3", "busybox"]).ok();
    for host in ["h1", "h2", "h3"] {
        lab.sh(host, "printf '%032d\\n' 1 > /etc/machine-id").ok();
    }
    lab.sh("h1", "ip address add 10.77.0.21/24 dev eth0").ok();
    lab.dkc("register host --accept-new h1 h2 h3 10.77.0.21").ok();
    let launch = "launch cluster -n c0 h1 h2 --slaves h3 --tablets 1";
    let refuses = |line: &str, text: &str| drop(lab.dkc(line).exits(4).says(text).says("--skip-checks"));

    let sized = lab.sh("admin", &format!("DKC_HOST_SIZE= {} {launch} --dry-run", lab.dkc_line()));
    sized.ok().says("c0 is sized for servers with");
    with_rule(&lab, "h2", "INPUT -p tcp --dport 8020 -j DROP", || {
        refuses(&format!("{launch} --yes"), "h2:8020 is not reachable from h1, h3: no answer");
        lab.dkc(&format!("--skip-checks -c '{launch} --dry-run'")).ok();
    });
    with_rule(&lab, "h2", &format!("{REJECT} --reject-with tcp-reset"), || {
        refuses(
            &format!("{launch} --dry-run"),
            "h2:8020 is not reachable from h1, h3: connections are rejected",
        );
    });
    with_rule(&lab, "h3", &DROP_LARGE.replace("dport", "sport"), || {
        refuses(&format!("{launch} --dry-run"), "large packets are lost between h3 and h1, h2");
    });
    let twice = "launch cluster -n c0 h1 h2 10.77.0.21 --no-slaves --dry-run";
    refuses(twice, "are the same machine");
    lab.dkc(&format!("{twice} --skip-checks")).ok().says("c0 may not survive its loss");

    lab.dkc("register cluster -n c0 --tablets 1 h1").ok();
    lab.dkc("register slave --cluster c0 --host h3").ok();
    lab.dkc("register pair --id 0 --listen 127.0.0.1:11211").ok();
    lab.sh("h1", "cp /etc/hosts /tmp/hosts; echo 10.77.0.99 h1 > /etc/hosts").ok();
    let foreign = "10.77.0.99 is on no interface of h1";
    lab.dkc("deploy --dry-run")
        .ok()
        .says(foreign)
        .says("modify host h1 --address 10.77.0.11 --ssh-address h1");
    with_rule(&lab, "h1", REJECT, || refuses("deploy --yes", foreign));
    lab.dkc("check host h1").says(foreign);
    lab.sh("h1", "cat /tmp/hosts > /etc/hosts").ok();
    with_rule(&lab, "h1", REJECT, || {
        lab.dkc("check host h1 h3").exits(1).says("connections are rejected").never_says("same machine");
    });
    for host in ["h1", "h2"] {
        lab.sh(host, "ls -A /var/lib/dkc; ss -Hltn 'sport = :8020'").prints("lost+found");
    }

    // This nc writes 1 KiB at a time, which the lab delivers before it can fill a packet.
    lab.run(&["like", "h3", "bash"]).ok();
    preinstall_on(&lab, &["h1", "h3"]);
    lab.dkc("--yes -c 'deploy; start cluster -n c0'").ok();
    with_rule(&lab, "h1", DROP_LARGE, || {
        lab.dkc("check host h3").exits(1).says("large packets are lost between h1 and h3").says("MTU");
    });
    with_rule(&lab, "h1", REJECT, || refuses("grow -n c0 h2 --dry-run", "h1:8020 is not reachable from h2"));
    // The slave does not run, so its broken link is only reported.
    with_rule(&lab, "h2", &format!("{REJECT} -s 10.77.0.13"), || {
        lab.dkc("grow -n c0 h2 --dry-run").ok().says("h2:8020 is not reachable from h3");
    });
}
