//! Hosts as other people have them. Other shells, greetings and `MaxSessions 1` are in every lab.

use crate::applications::LIMIT;
use crate::here::Here;
use crate::support::lab::{Lab, PASSWORD};
use crate::support::wait_for;

fn fingerprint(lab: &Lab, kind: &str) -> String {
    let listed = lab.sh("h1", &format!("ssh-keygen -lf /etc/ssh/ssh_host_{kind}_key")).ok().stdout;
    listed.split(' ').nth(1).expect("a fingerprint").to_owned()
}

#[test]
fn a_key_of_any_type_may_be_the_pinned_one_beside_a_certificate_unless_it_is_revoked() {
    let lab = Lab::up(2, &[]);
    let more_keys = "set -e; cd /etc/ssh; ssh-keygen -A; ssh-keygen -q -t ed25519 -N '' -f ca
        ssh-keygen -s ca -I h1 -h ssh_host_ed25519_key.pub
        echo HostCertificate $PWD/ssh_host_ed25519_key-cert.pub > sshd_config.d/certificate.conf
        kill -HUP $(cat /run/sshd.pid)";
    lab.sh("h1", more_keys).ok();
    wait_for("the certificate", LIMIT, || {
        lab.sh("admin", "ssh-keyscan -c h1").stdout.contains("-cert-").then_some(())
    });
    lab.sh("admin", "printf 'Host 10.77.0.12\\nProxyJump dkc@10.77.0.11\\n' > /root/.ssh/config").ok();
    lab.dkc("register host --accept-new 10.77.0.11 10.77.0.12").ok();
    let both_say = |status, words: &str| {
        for host in ["10.77.0.11", "10.77.0.12"] {
            lab.dkc(&format!("exec {host} -- echo here")).exits(status).says(words);
        }
    };
    lab.dkc(&format!("modify host --host-key SHA256:{} 10.77.0.11", "A".repeat(43))).ok();
    both_say(7, &format!("presented {}", fingerprint(&lab, "ed25519")));
    for kind in ["rsa", "ecdsa", "ed25519"] {
        lab.dkc(&format!("modify host --host-key {} 10.77.0.11", fingerprint(&lab, kind))).ok();
        both_say(0, "here");
    }
    lab.sh("admin", "ssh-keyscan -t ed25519 h1 | sed 's/^h1/@revoked */' > /root/.ssh/known_hosts").ok();
    both_say(7, "is revoked in known_hosts");
}

#[test]
fn many_hosts_are_reached_through_a_jump_host_with_default_limits() {
    let lab = Lab::up(2, &[]);
    lab.sh("admin", "printf 'Host far*\\nHostName h2\\nProxyJump dkc@h1\\n' > /root/.ssh/config").ok();
    let hosts: String = (0..32).map(|number| format!(" far{number}")).collect();
    lab.dkc(&format!("register host --accept-new{hosts}")).ok();
    assert_eq!(lab.dkc(&format!("exec{hosts} -- hostname")).ok().stdout.matches(": h2\n").count(), 32);
}

#[test]
fn what_is_in_the_way_on_a_host_is_named() {
    let lab = Lab::up(1, &[1]);
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    let many_keys = "cd /root/.ssh; for n in $(seq 7); do
        ssh-keygen -q -t ed25519 -N '' -f $n; echo IdentityFile $PWD/$n >> config; done";
    for (host, line, words) in [
        ("h1", "rm /usr/bin/pkcheck", "sudo loginctl enable-linger dkc"),
        ("h1", "mount -t tmpfs -o nr_inodes=9,uid=2000,mode=755 few /var/lib/dkc", "8 inodes free"),
        ("h1", "chsh -s /usr/sbin/nologin dkc", "the login runs no commands"),
        ("h1", "chage -d 0 dkc", "the password has expired"),
        ("admin", many_keys, "IdentitiesOnly yes"),
    ] {
        lab.sh(host, line).ok();
        lab.dkc("check host").says(words);
    }
}

#[test]
fn the_password_of_sudo_is_asked_for_once_and_kept_nowhere() {
    let lab = Lab::up(2, &[1, 2]);
    let rules = "printf 'Defaults timestamp_timeout=0\\ndkc ALL=(root) ALL\\n' > /etc/sudoers.d/dkc";
    ["h1", "h2"].iter().for_each(|host| drop(lab.sh(host, rules).ok()));
    lab.dkc("register host --accept-new --sudo-password 10.77.0.11 10.77.0.12").ok();
    lab.dkc("register cluster -n c0 --replicas 1 --tablets 2 10.77.0.11 10.77.0.12").ok();
    lab.dkc("deploy --yes").exits(7).says("sudo needs its password");
    let mut shell = lab.terminal(&["check", "host", "10.77.0.11"]);
    shell.expect("sudo password for 'dkc':").line("wrong-horse").expect("1 incorrect password attempt");
    assert_ne!(shell.ends(), 0);
    for line in ["deploy --yes", "start cluster -n c0 --yes"] {
        let mut shell = lab.terminal(&line.split(' ').collect::<Vec<_>>());
        shell.expect("sudo password for 'dkc':").line(PASSWORD);
        assert_eq!(shell.ends(), 0, "{}", shell.text());
        assert!(!shell.text().contains(PASSWORD));
    }
    lab.dkc("status cluster --short").ok().prints("c0: running");
    lab.sh("h2", "systemctl show -p User dkcd@c0-1; journalctl").says("User=dkc-").never_says(PASSWORD);
    lab.on("admin", &["grep", "-r", PASSWORD, "/root/inventory", "/root/state"]).prints("");
}

#[test]
fn servers_find_each_other_where_a_hosts_own_name_means_loopback() {
    let lab = Lab::up(2, &[]);
    for host in ["h1", "h2"] {
        lab.sh(host, &format!("sed -i 's/.* {host}$/127.0.1.1 {host}/' /etc/hosts")).ok();
    }
    lab.dkc("register host --accept-new h1 h2").ok();
    lab.dkc("register cluster -n c0 --replicas 1 --tablets 2 h1 h2").ok();
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("data set -n c0 k v").ok();
    lab.dkc("check").says("0 fail");
}

#[test]
fn a_cluster_lives_again_under_its_name_and_the_key_of_the_first_is_kept() {
    let here = Here::bare(1);
    for _ in 0..2 {
        here.ok(&format!("register cluster -n c0 --tablets 1 127.0.0.1:{}", here.port(0)));
        here.ok("deploy --yes");
        here.ok("start cluster -n c0 --yes");
        assert!(here.ok("data count -n c0 -o json").contains("\"records\": 0"));
        here.ok("data set -n c0 k v");
        let plan = here.exits("destroy cluster -n c0 --yes", 5);
        let word = plan.lines().find_map(|line| line.trim().strip_prefix("to confirm: ")).expect(&plan);
        here.ok(&format!("destroy cluster -n c0 --confirm {word}"));
        here.ok("unregister cluster -n c0");
    }
    let kept = std::fs::read_dir(here.stage.inventory().join("authority")).unwrap().flatten();
    assert_eq!(kept.filter(|one| one.path().join("ca.key").exists()).count(), 2);
}

#[test]
fn a_server_with_an_ipv6_address_is_shown_as_it_is_typed() {
    let lab = Lab::up(1, &[]);
    lab.sh("admin", "ip address add fd77::1/64 dev eth0 nodad").ok();
    lab.sh("h1", "ip address add fd77::11/64 dev eth0 nodad").ok();
    lab.dkc("register host --accept-new fd77::11").ok();
    lab.dkc("register cluster -n c0 --tablets 1 [fd77::11]:8060").ok();
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("status cluster -n c0 -o table").ok().says("[fd77::11]:8060");
}
