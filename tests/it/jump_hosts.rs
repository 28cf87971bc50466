//! Hosts that are reached only through another host, by `ProxyJump` in the operator's own `~/.ssh/config`.

use std::time::Duration;

use crate::support::lab::{Lab, PASSWORD};

const SLOW_TYPIST: Duration = Duration::from_secs(7);

#[test]
#[ignore = "needs root for a lab"]
fn hosts_are_reached_through_a_jump_host() {
    let lab = Lab::up(2, &[]);
    one_name_behind_two_jump_hosts_is_two_hosts(&lab);
    // h2 answers the admin only through h1.
    lab.run(&["cut", "admin", "h2"]).ok();
    a_server_behind_a_jump_host_is_managed_like_any_other(&lab);
    a_failing_jump_host_is_reported_and_leaves_nothing_behind(&lab);
    the_key_of_a_jump_host_is_pinned_and_a_changed_one_is_a_hard_stop(&lab);
    // This check comes last, because it removes the admin's key.
    a_jump_host_prompts_in_its_own_name_and_waits_for_a_slow_typist(&lab);
}

/// Each jump host knows its neighbour as `machine`.
fn one_name_behind_two_jump_hosts_is_two_hosts(lab: &Lab) {
    for (alias, jump, target) in [("a", "h2", "10.77.0.11"), ("b", "h1", "10.77.0.12")] {
        lab.sh(jump, &format!("echo {target} machine >> /etc/hosts")).ok();
        let entry = format!("Host {alias}\\n  HostName machine\\n  User dkc\\n  ProxyJump dkc@{jump}\\n");
        lab.sh("admin", &format!("printf '{entry}' >> /root/.ssh/config")).ok();
    }
    let plan = lab.dkc("launch cluster -n c0 a b --no-slaves --accept-new --dry-run").ok();
    plan.says("peers use 10.77.0.11").says("peers use 10.77.0.12").never_says("pinned host key");
    lab.dkc("trust show").never_says("jump host");
}

/// Begins a new inventory that has only h2.
fn register_behind_the_jump_host(lab: &Lab) {
    lab.reset_admin();
    lab.sh("admin", "printf 'Host 10.77.0.12\\n  ProxyJump dkc@10.77.0.11\\n' > /root/.ssh/config").ok();
    lab.dkc("register host --accept-new 10.77.0.12").ok();
}

fn knowing_the_jump_host(lab: &Lab) {
    lab.sh("admin", "ssh-keyscan -t ed25519 10.77.0.11 > /root/.ssh/known_hosts").ok();
}

fn a_server_behind_a_jump_host_is_managed_like_any_other(lab: &Lab) {
    register_behind_the_jump_host(lab);
    knowing_the_jump_host(lab);
    lab.dkc("register cluster -n c0 10.77.0.12:8020").ok();
    lab.dkc("exec 10.77.0.12 -- hostname").ok().says("h2");
    lab.dkc("check").says("0 fail");
    lab.dkc("deploy --yes").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    lab.dkc("status cluster --short").ok().prints("c0: running");
    lab.dkc("data set -n c0 k v").ok();
    lab.dkc("data print -n c0 k").ok().prints("\"k\" => \"v\"");
    lab.dkc("logs -n c0").ok().says("serving");
    lab.dkc("stop cluster -n c0 --yes").ok();
    lab.sh("admin", "pgrep -a ssh || true").prints("");
}

fn a_jump_host_prompts_in_its_own_name_and_waits_for_a_slow_typist(lab: &Lab) {
    register_behind_the_jump_host(lab);
    lab.dkc("modify host --accept-new=false 10.77.0.12").ok();
    lab.sh("admin", "rm -f /root/.ssh/id_ed25519*").ok();
    let mut shell = lab.terminal(&["exec", "10.77.0.12", "--", "hostname"]);
    shell.expect("Jump host 10.77.0.11 presents").expect("[y/N]").line("y");
    shell.expect("dkc@10.77.0.11's password:");
    // Wait longer than a host's timeout. ssh must not mistake a slow user for a silent host.
    std::thread::sleep(SLOW_TYPIST);
    shell.line(PASSWORD);
    shell.expect("10.77.0.12 presents").expect("[y/N]").line("y");
    shell.expect("[dkc@10.77.0.12] Login password for 'dkc':").line(PASSWORD);
    shell.expect("h2");
    assert_eq!(shell.ends(), 0, "{}", shell.text());
    assert!(!shell.text().contains(PASSWORD), "the password is on the screen");
}

/// The jump host's key is pinned the first time that any command sees it. After that, the operator's own list
/// of known hosts is ignored.
fn the_key_of_a_jump_host_is_pinned_and_a_changed_one_is_a_hard_stop(lab: &Lab) {
    register_behind_the_jump_host(lab);
    let hostile = "Host *\\n  StrictHostKeyChecking no\\n  UserKnownHostsFile /dev/null\\n  KnownHostsCommand /bin/echo %%H %%t %%K\\n";
    lab.sh("admin", &format!("printf '{hostile}' >> /root/.ssh/config")).ok();
    lab.dkc("modify host --accept-new=false 10.77.0.12").ok();
    // The jump host's key is still unknown.
    lab.dkc("exec 10.77.0.12 -- hostname").exits(7).says("of jump host 10.77.0.11 is not trusted yet");
    let mut shell = lab.terminal(&["exec", "10.77.0.12", "--", "hostname"]);
    shell.expect("Jump host 10.77.0.11 presents").expect("[y/N]").line("n");
    assert_eq!(shell.ends(), 7, "{}", shell.text());
    lab.dkc("modify host --accept-new=true 10.77.0.12").ok();
    lab.dkc("exec 10.77.0.12 -- hostname")
        .ok()
        .says("h2")
        .says("jump host 10.77.0.11: pinned host key SHA256:");
    lab.dkc("trust show").ok().says("10.77.0.11 (jump host)");
    lab.sh("admin", "ssh-keyscan -t ed25519 10.77.0.11 > /root/.ssh/known_hosts").ok();

    lab.run(&["newkey", "h1"]).ok();
    let stopped = lab.dkc("exec 10.77.0.12 -- hostname").exits(7);
    let fingerprints = stopped.stderr.matches("SHA256:").count();
    assert!(fingerprints >= 2, "both fingerprints are wanted:\n{}", stopped.stderr);
    stopped.says("the host key of jump host 10.77.0.11 has changed").says("trust update 10.77.0.11");
    // The changed key is refused even if the operator's ssh would accept it.
    knowing_the_jump_host(lab);
    lab.dkc("exec 10.77.0.12 -- hostname").exits(7).says("jump host 10.77.0.11 has changed");
    lab.dkc("trust update 10.77.0.11 --host-key SHA256:0000000000000000000000000000000000000000000").exits(7);
    lab.dkc("trust update 10.77.0.11 --yes").ok();
    lab.dkc("exec 10.77.0.12 -- hostname").ok().says("h2");
}

fn a_failing_jump_host_is_reported_and_leaves_nothing_behind(lab: &Lab) {
    register_behind_the_jump_host(lab);
    lab.sh("admin", "sed -i s/dkc@/nobody@/ /root/.ssh/config").ok();
    lab.dkc("exec 10.77.0.12 -- true").exits(7).says("10.77.0.12").says("connected via jump host");
    lab.sh("admin", "sed -i s/nobody@/dkc@/ /root/.ssh/config").ok();
    lab.run(&["freeze", "h1"]).ok();
    lab.dkc("exec 10.77.0.12 -- true").exits(7).says("no reply within 20 s");
    lab.sh("admin", "pgrep -a ssh || true").prints("");
    lab.run(&["thaw", "h1"]).ok();
}
