//! Tests hosts that imitate the defaults of distributions that cannot be installed here. `tests/lab/lab`
//! names the source of each.

use crate::applications::LIMIT;
use crate::host_variants::word_after;
use crate::support::lab::{Lab, PASSWORD};
use crate::support::wait_for_state;

const SUDO: &str = "echo 'dkc ALL=(root) NOPASSWD: ALL' > /etc/sudoers.d/dkc";

/// Returns a lab whose hosts h1 and h2 imitate this distribution, with a registered cluster.
fn two_like(word: &str, systemd: &[usize]) -> Lab {
    let lab = Lab::up(2, systemd);
    for host in ["h1", "h2"] {
        lab.run(&["like", host, word]).ok();
        reboot(&lab, host);
    }
    lab.dkc("register host --accept-new h1 h2").ok();
    lab.dkc("register cluster -n c0 --replicas 1 --tablets 2 h1 h2").ok();
    lab
}

fn reboot(lab: &Lab, host: &str) {
    lab.run(&["kill", host]).ok();
    lab.run(&["boot", host]).ok();
}

fn begin(lab: &Lab) {
    for line in ["deploy --yes", "start cluster -n c0 --yes", "data set -n c0 k v"] {
        lab.dkc(line).ok();
    }
    lab.dkc("deploy --dry-run --exit-code").ok();
}

fn returns_after_a_reboot(lab: &Lab) {
    ["h1", "h2"].iter().for_each(|host| reboot(lab, host));
    wait_for_state("running", LIMIT, |line| lab.dkc(line));
    lab.dkc("data print -n c0 k").ok().says("\"v\"");
}

/// Checks that `logs` shows a server's log, both with and without `--follow`.
fn shows_the_log_of(lab: &Lab, server: u32) {
    let logs = format!("logs -n c0 --no {server}");
    lab.dkc(&logs).ok().says("serving");
    let mut shell = lab.terminal(&format!("{logs} --follow").split(' ').collect::<Vec<_>>());
    shell.expect("serving").type_text("\x03");
    assert_eq!(shell.ends(), 130);
}

fn end(lab: &Lab) {
    let plan = lab.dkc("destroy cluster -n c0 --dry-run").ok().stdout;
    lab.dkc(&format!("destroy cluster -n c0 --confirm {}", word_after(&plan, "to confirm: "))).ok();
    for host in ["h1", "h2"] {
        lab.sh(host, "ls -A /var/lib/dkc").ok().never_says("c0");
    }
}

#[test]
#[ignore = "needs root for a lab"]
fn on_alpine_following_the_advice_of_check_makes_a_cluster_restart_after_a_reboot() {
    let lab = two_like("alpine", &[]);
    lab.sh("h1", "chmod u-s /busybox/crontab; chmod 700 /var/spool/cron/crontabs").ok();
    // The check can reach ports on which no node listens yet.
    lab.dkc("check")
        .ok()
        .says("can reach all 2 servers")
        .says("apk add busybox-suid")
        .says("rc-service crond start");
    lab.sh("h1", "chmod u+s /busybox/crontab").ok();
    lab.run(&["service", "root", "h1", "/busybox/crond"]).ok();
    lab.dkc("check host h1").says("enable cron at boot, as root: rc-update add crond");
    begin(&lab);
    lab.run(&["service", "root", "h2", "/busybox/crond"]).ok();
    for host in ["h1", "h2"] {
        lab.sh(host, "touch /etc/runlevels/default/crond").ok();
    }
    lab.dkc("check").ok().says("c0-1 is not in the crontab").never_says("c0-0 is not");
    lab.dkc("restart cluster -n c0 --yes").ok();
    lab.dkc("check").ok().says("cron starts after a reboot").never_says("warn service");
    returns_after_a_reboot(&lab);
    shows_the_log_of(&lab, 1);
    // This distribution's sshd does not forward sockets.
    for line in ["metrics -n c0", "backup create -n c0 --yes"] {
        lab.dkc(line).ok();
    }
    end(&lab);
    lab.sh("h1", "cat /var/spool/cron/crontabs/*").never_says("dkcd");
}

#[test]
#[ignore = "needs root for a lab"]
fn on_rhel_8_nodes_of_both_managers_serve_and_their_logs_are_read() {
    let lab = two_like("rhel", &[1, 2]);
    lab.sh("h1", &format!("{SUDO}; mount -o remount,noexec /tmp")).ok();
    lab.dkc("exec h1 -- sh -c umask").says("0077");
    lab.dkc("check host h2").ok().says("dkc cannot read the journal of its own services");
    lab.sh("h2", "usermod -a -G systemd-journal dkc").ok();
    reboot(&lab, "h2");
    lab.dkc("check").ok().says("user systemd, with linger\n").never_says("warn service");
    begin(&lab);
    lab.sh("h1", "systemctl show -p SystemCallFilter dkcd@c0-0").says(" clone ").never_says("clone3");
    returns_after_a_reboot(&lab);
    [0, 1].into_iter().for_each(|server| shows_the_log_of(&lab, server));
    lab.dkc("backup create -n c0 --yes").ok();
    end(&lab);
}

/// Ubuntu's AppArmor is not available here. Instead, a filter denies namespaces to the user's systemd.
#[test]
#[ignore = "needs root for a lab"]
fn on_ubuntu_a_cluster_runs_with_uutils_and_without_user_namespaces() {
    let lab = two_like("uutils", &[1, 2]);
    lab.sh("h1", SUDO).ok();
    let deny = r"cd /etc/systemd/system; mkdir user@.service.d
        printf '[Service]\nRestrictNamespaces=yes\n' > user@.service.d/no.conf";
    lab.sh("h2", &format!("{deny}; systemctl daemon-reload; systemctl try-restart user@2000")).ok();
    lab.dkc("exec h2 -- readlink /usr/bin/timeout").says("coreutils");
    lab.dkc("check").ok().says("cannot sandbox user services").never_says("warn clock");
    begin(&lab);
    lab.sh("h1", "stat -c %U /var/lib/dkc/c0-0").says("dkc-c0-");
    for line in [
        "restart cluster -n c0 --yes",
        "push h2 /etc/hosts /tmp/copy --yes",
        "pull h2 /tmp/copy /root/pulled",
    ] {
        lab.dkc(line).ok();
    }
    lab.dkc("data print -n c0 k").ok().says("\"v\"");
    shows_the_log_of(&lab, 0);

    // The node waits and then fails. Its pauses are so short that the shell polls it only a few times during
    // each.
    let fails =
        "--config before_start_pause_s=1 --config restart_pause_s=2 --config before_start_command=false";
    for line in ["stop cluster -n c0 --yes", &format!("modify cluster -n c0 {fails}"), "deploy --yes"] {
        lab.dkc(line).ok();
    }
    let mut start = lab.terminal(&["start", "cluster", "-n", "c0", "--yes"]);
    start.expect("did not become ready").expect("before_start_command ended");
    assert_ne!(start.ends(), 0);
    end(&lab);
}

#[test]
#[ignore = "needs root for a lab"]
fn on_suse_sudo_needs_the_root_password_and_the_shared_group_cannot_read_node_files() {
    let lab = Lab::up(1, &[1]);
    lab.run(&["like", "h1", "suse"]).ok();
    lab.dkc("register host --accept-new --sudo-password h1").ok();
    lab.dkc("register cluster -n c0 --tablets 1 h1").ok();
    let mut shell = lab.terminal(&["check", "host"]);
    shell.expect("sudo password for 'dkc':").line(PASSWORD).expect("targetpw");
    assert_ne!(shell.ends(), 0);
    for line in ["deploy --yes", "start cluster -n c0 --yes"] {
        let mut shell = lab.terminal(&line.split(' ').collect::<Vec<_>>());
        shell.expect("sudo password for 'dkc':").line(&format!("root-{PASSWORD}"));
        assert_eq!(shell.ends(), 0, "{}", shell.text());
    }
    lab.dkc("data set -n c0 k v").ok();
    lab.sh("h1", "stat -c '%U %G %a' /var/lib/dkc/c0-0").prints("dkc users 700");
}

/// firewalld and fapolicyd are imitated by processes with those names, and by the effect that firewalld has
/// on a port.
#[test]
#[ignore = "needs root for a lab"]
fn obstacles_on_hardened_and_minimal_images_are_reported() {
    let lab = Lab::up(2, &[]);
    lab.dkc("register host --accept-new h1 h2").ok();
    lab.dkc("register cluster -n c0 h1 h2").ok();
    let daemon = |name: &str| format!("cp /bin/sleep /tmp/{name}; setsid -f /tmp/{name} 600 >/dev/null 2>&1");
    let ufw = "iptables -A INPUT -p tcp --dport 8020 -j REJECT --reject-with icmp-host-prohibited
        mkdir -p /etc/ufw; echo ENABLED=yes > /etc/ufw/ufw.conf";
    for (line, text) in [
        (ufw, "on h2: ufw allow 8020/tcp"),
        (&daemon("firewalld"), "on h2: firewall-cmd --permanent --add-port=8020/tcp"),
        (&daemon("fapolicyd"), "allow perm=any all : dir=/var/lib/dkc/bin/"),
        ("mount -t tmpfs -o uid=2000,mode=755 memory /var/lib/dkc", "/var/lib/dkc is in memory"),
        ("rm /usr/bin/crontab", "or install cron"),
        ("rm /usr/bin/awk", "h2 lacks tools that dkc needs: awk"),
    ] {
        lab.dkc("check").never_says(text);
        lab.run(&["service", "root", "h2", "sh", "-c", line]).ok();
        lab.dkc("check").says(text);
    }
    lab.dkc("deploy --yes").exits(4).says("install awk on h2").never_says("MiB");
    lab.sh("h1", "ls -A /var/lib/dkc").prints("lost+found");
}
