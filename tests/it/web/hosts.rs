//! Tests the web page with hosts that are reached over SSH.

use std::time::Duration;

use super::address;
use crate::support::cluster::preinstall_on;
use crate::support::lab::Lab;
use crate::support::wait_for;

#[test]
#[ignore = "needs root for a lab"]
fn a_changed_host_key_is_reported_and_ssh_is_not_retried_until_the_inventory_changes() {
    let lab = Lab::up(2, &[]);
    lab.dkc("register host --accept-new 10.77.0.11 10.77.0.12").ok();
    lab.dkc("register cluster -n c0 --replicas 1 --tablets 2 10.77.0.11 10.77.0.12").ok();
    preinstall_on(&lab, &["h1", "h2"]);
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc(&format!("modify host --host-key SHA256:{} 10.77.0.12", "A".repeat(43))).ok();
    let counting =
        r#"printf '#!/bin/sh\necho "$*" >> /root/logins\nexec /usr/bin/ssh "$@"\n' > /usr/local/bin/ssh"#;
    lab.sh("admin", &format!("{counting}; chmod +x /usr/local/bin/ssh")).ok();
    let mut shell = lab.terminal_wide(200, &["web", "--no-open", "--port", "8040"]);
    let address = address(&mut shell);
    let (root, secret) = address.split_once('#').unwrap();
    let curl = "curl -sSf --noproxy '*' -b /root/cookies -c /root/cookies -H 'Origin: http://127.0.0.1:8040'";
    lab.sh("admin", &format!("{curl} -d '\"{secret}\"' {root}enter")).ok();
    let fetch = || lab.sh("admin", &format!("sleep 0.4; {curl} {root}cluster/c0")).ok().stdout;
    let logins = || lab.sh("admin", "cat /root/logins").ok().stdout;

    let first = fetch();
    assert!(first.contains(r#""state":"running""#) && first.contains("host key"), "{first}");
    let before = logins();
    assert!(before.contains("10.77.0.12"), "{before}");
    (0..3).for_each(|_| assert!(fetch().contains("host key")));
    assert_eq!(logins(), before, "the other host's connection is kept, too");

    let listed = lab.sh("h2", "ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key").ok().stdout;
    lab.dkc(&format!("modify host --host-key {} 10.77.0.12", listed.split(' ').nth(1).unwrap())).ok();
    wait_for("both hosts", Duration::from_secs(60), || (!fetch().contains("host key")).then_some(()));
    assert_eq!(shell.type_text("\x03").ends(), 0);
}
