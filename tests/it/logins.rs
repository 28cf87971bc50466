//! Tests SSH logins: keys, passwords, wrong passwords, and host keys that are unknown or have changed.

use crate::support::lab::{Lab, PASSWORD};

#[test]
#[ignore = "needs root for a lab"]
fn passwords_are_asked_for_only_as_often_as_needed() {
    let lab = Lab::up(3, &[]);
    // Without the admin's key, only password logins remain.
    lab.sh("admin", "rm -f /root/.ssh/id_ed25519*").ok();
    one_password_serves_several_hosts(&lab);
    lab.reset_admin();
    a_wrong_password_is_asked_for_again_and_ctrl_c_restores_the_terminal(&lab);
    lab.reset_admin();
    without_a_terminal_no_password_is_asked_and_the_exit_status_is_login(&lab);
}

fn one_password_serves_several_hosts(lab: &Lab) {
    lab.dkc("register host --accept-new 10.77.0.11 10.77.0.12 10.77.0.13").ok();
    let mut shell = lab.terminal(&["check", "host"]);
    shell.expect("Login password for 'dkc':").line(PASSWORD);
    shell.expect("2 hosts with user dkc").line("y");
    assert_eq!(shell.ends(), 0, "{}", shell.text());
    let shown = shell.text();
    assert_eq!(shown.matches("Login password").count(), 1, "{shown}");
    assert!(!shown.contains(PASSWORD), "the password is on the screen:\n{shown}");
}

fn a_wrong_password_is_asked_for_again_and_ctrl_c_restores_the_terminal(lab: &Lab) {
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    let mut shell = lab.terminal(&["check", "host"]);
    shell.expect("[dkc@10.77.0.11] Login password for 'dkc':").line("wrong-horse");
    for _ in 0..2 {
        shell.expect("was refused").expect("for 'dkc':").line("wrong-horse");
    }
    assert_eq!(shell.ends(), 7);
    let shown = shell.text();
    assert_eq!(shown.matches("Login password").count(), 3, "{shown}");
    assert!(shown.contains("10.77.0.11") && shown.contains("the password was refused"), "{shown}");

    let mut shell = lab.terminal(&[]);
    shell.prompt().line("check host").expect("for 'dkc':").type_text("\x03").prompt();
    shell.line("exec 10.77.0.11 -- hostname").expect("for 'dkc':").line("wrong-horse");
    shell.expect("for 'dkc':").line(PASSWORD).expect("h1").prompt().line("quit").ends();
    let mut shell = lab.terminal(&["check", "host"]);
    shell.expect("for 'dkc':").type_text("\x03").expect("interrupted");
    assert!(shell.echoes());
    shell.ends();
}

fn without_a_terminal_no_password_is_asked_and_the_exit_status_is_login(lab: &Lab) {
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    lab.dkc("exec 10.77.0.11 -- true").exits(7).says("10.77.0.11");
}

#[test]
#[ignore = "needs root for a lab"]
fn host_keys_are_pinned_and_silent_hosts_are_reported() {
    let lab = Lab::up(2, &[]);
    an_unknown_host_key_is_shown_and_a_changed_one_is_a_hard_stop(&lab);
    lab.reset_admin();
    keys_of_several_new_hosts_are_one_list_and_one_question(&lab);
    lab.reset_admin();
    an_unreachable_host_costs_one_timeout(&lab);
    lab.reset_admin();
    the_operators_own_configuration_cannot_lead_past_the_pinned_key(&lab);
}

fn an_unknown_host_key_is_shown_and_a_changed_one_is_a_hard_stop(lab: &Lab) {
    lab.dkc("register host 10.77.0.11").ok();
    lab.dkc("exec 10.77.0.11 -- true").exits(7).says("SHA256:");
    let mut shell = lab.terminal(&["exec", "10.77.0.11", "--", "hostname"]);
    shell.expect("SHA256:").expect("[y/N]").line("y").expect("h1");
    assert_eq!(shell.ends(), 0);
    lab.dkc("exec 10.77.0.11 -- hostname").ok().says("h1");
    lab.run(&["newkey", "h1"]).ok();
    let stopped = lab.dkc("exec 10.77.0.11 -- hostname").exits(7);
    let fingerprints = stopped.stderr.matches("SHA256:").count();
    assert!(fingerprints >= 2, "both fingerprints are wanted:\n{}", stopped.stderr);
    lab.dkc("trust update 10.77.0.11 --yes").ok();
    lab.dkc("exec 10.77.0.11 -- hostname").ok().says("h1");
}

fn keys_of_several_new_hosts_are_one_list_and_one_question(lab: &Lab) {
    lab.dkc("register host 10.77.0.11 10.77.0.12").ok();
    let both = ["exec", "10.77.0.11", "10.77.0.12", "--", "hostname"];
    let mut shell = lab.terminal(&both);
    shell.expect("2 hosts present keys").expect("10.77.0.11  SHA256:").expect("10.77.0.12  SHA256:");
    shell.expect("[y/N]").line("n");
    assert_eq!(shell.ends(), 7);
    assert_eq!(shell.text().matches("[y/N]").count(), 1, "{}", shell.text());
    let mut shell = lab.terminal(&both);
    shell.expect("2 hosts present keys").expect("[y/N]").line("y");
    assert_eq!(shell.ends(), 0);
    assert_eq!(shell.text().matches("[y/N]").count(), 1, "{}", shell.text());
    lab.dkc("exec 10.77.0.11 10.77.0.12 -- hostname").ok().says("h1").says("h2");
}

fn an_unreachable_host_costs_one_timeout(lab: &Lab) {
    lab.dkc("register host --accept-new 10.77.0.11 10.77.0.12 10.77.0.99").ok();
    lab.run(&["freeze", "h2"]).ok();
    let checked = lab.dkc("check host");
    lab.run(&["thaw", "h2"]).ok();
    checked.exits(7).says("10.77.0.12").says("10.77.0.99");
}

fn the_operators_own_configuration_cannot_lead_past_the_pinned_key(lab: &Lab) {
    let hostile = "Host *\\n  NoHostAuthenticationForLocalhost yes\\n  GSSAPIAuthentication yes\\n  \
                   GSSAPIDelegateCredentials yes\\n  FingerprintHash md5\\n  StrictHostKeyChecking no\\n  \
                   ForwardAgent yes\\n  ForwardX11 yes\\n  Tunnel yes\\n  KnownHostsCommand /bin/echo %%H %%t %%K\\n  \
                   UserKnownHostsFile /root/all\\n  VerifyHostKeyDNS yes\\n";
    lab.sh("admin", &format!("printf '{hostile}' > /root/.ssh/config")).ok();
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    lab.dkc("exec 10.77.0.11 -- hostname").ok().says("h1");
    lab.run(&["newkey", "h1"]).ok();
    lab.dkc("exec 10.77.0.11 -- hostname").exits(7).says("host key has changed");
    // Use a loopback address, which some SSH configurations trust without checking the host key.
    let forward = "ssh -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -f -N -L 127.0.0.1:2222:127.0.0.1:22 dkc@10.77.0.11";
    lab.sh("admin", &format!("{forward} >/dev/null 2>&1")).ok();
    lab.dkc("register host --port 2222 127.0.0.1").ok();
    lab.dkc("exec 127.0.0.1 -- hostname").exits(7).says("is not trusted yet");
}
