//! Tests on real hosts that a machine with a token, but without dkc and without SSH, becomes a slave. The
//! operator then sees it, adopts it and revokes it.

use std::time::Duration;

use crate::support::cluster::{bootstrapped, exchange};
use crate::support::lab::Lab;
use crate::support::shared::free_port;
use crate::support::wait_for_slowly;

const SET_AND_GET: &str = "set joined 0 0 3\r\nyes\r\nget joined\r\nquit\r\n";

/// Issues a token into `/root/token` on the admin's machine, and returns its text.
fn issue(lab: &Lab, words: &str) -> String {
    let issued = lab.dkc(&format!("token issue -n c0 {words} --yes")).ok();
    let text = issued.stdout.trim().to_owned();
    assert!(text.starts_with("dkc-token-1.") && !text.contains('\n'), "{text}");
    assert!(!issued.stderr.contains(&text), "only on standard output");
    lab.sh("admin", &format!("umask 077; printf '%s\\n' '{text}' > /root/token")).ok();
    text
}

/// Prints the script on the admin's machine and copies it to a host.
fn copy_script(lab: &Lab, host: &str, words: &str) {
    let line = format!(
        "set -e; {dkc} userdata -n c0 --token /root/token --shell {words} > /root/script
ssh -o BatchMode=yes -o StrictHostKeyChecking=accept-new dkc@{host} 'cat > /tmp/join.sh' < /root/script",
        dkc = lab.dkc_line()
    );
    lab.sh("admin", &line).ok();
}

fn serves(lab: &Lab, host: &str) {
    let output = exchange(lab, host, 11211, SET_AND_GET);
    assert_eq!(output, "STORED\r\nVALUE joined 0 3\r\nyes\r\nEND\r\n", "{host}");
}

#[test]
#[ignore = "needs root for a lab"]
fn a_bare_machine_becomes_a_slave_with_the_printed_script_and_is_adopted_and_revoked() {
    let lab = bootstrapped(6, &[5]);
    let text = issue(&lab, "--label web");
    lab.dkc("token list -n c0").ok().says("alive").says("1 of 1 left").says("web");
    // The script runs as on a cloud machine at its first boot: as root, with systemd and with almost no
    // environment.
    lab.sh("h5", "chown root:root /var/lib/dkc").ok();
    copy_script(&lab, "h5", "");
    let path = "PATH=/usr/sbin:/usr/bin:/sbin:/bin";
    lab.on("h5", &["env", "-i", path, "sh", "/tmp/join.sh"]).ok().says("this machine is slave 1000000 of c0");
    serves(&lab, "h5");
    lab.sh("h5", "systemctl is-enabled dkcd@c0-slave1000000.service").ok();
    // To this machine, h5 is a container. Its unit must not pass for a slave with the same name here.
    let find = [
        include_str!("../../src/hosts/fleet/scripts/in_container.sh"),
        include_str!("../../src/execution/scripts/joined.sh"),
    ];
    let words = ["-c", &find.concat(), "sh", "another-uuid", "c0-slave1000000"];
    let found = std::process::Command::new("sh").args(words).output().unwrap();
    assert_eq!((found.status.code(), String::from_utf8_lossy(&found.stdout)), (Some(0), "".into()));
    lab.sh("h5", "stat -c %a /var/lib/dkc/c0-slave1000000/tls/node.pem").prints("600");
    lab.sh("h5", &format!("grep -rlF {text} /var/lib/dkc /root /var/log /etc 2>/dev/null; true")).prints("");
    lab.sh("admin", &format!("rm -f /root/script; grep -rlF {text} /root/inventory /root/state; true"))
        .prints("");
    lab.dkc("status -n c0").ok().says("slave 1000000").says("joined c0 with a token");
    lab.dkc("status --short").ok().says("slave 1000000: running");
    lab.dkc("status slave --id 1000000 --short").prints("slave 1000000: running");
    lab.dkc("status slave --id 1000009").exits(3);
    lab.dkc("stop slave --id 0 --yes").ok();
    lab.dkc("stop cluster -n c0 --dry-run").ok().says("joined with a token: 1000000");
    lab.dkc("start slave --id 0 --yes").ok();
    lab.dkc("token list -n c0").ok().says("used up").says("1000000");
    lab.dkc("userdata -n c0 --token /root/token").exits(1).says("is invalid: used up");
    // The slave keeps the files that it wrote when it restarts without the token.
    lab.sh("h5", "systemctl restart dkcd@c0-slave1000000.service").ok();
    let again = "HOME=/root /var/lib/dkc/bin/*/dkc join --token /tmp/token --yes";
    lab.sh("h5", &format!("printf '%s\\n' '{text}' > /tmp/token; {again}")).ok().says("nothing to do");

    // Join without systemd, curl or root, as an operator would by hand.
    issue(&lab, "");
    copy_script(&lab, "h6", "--listen 127.0.0.1:11211");
    let bare = "mkdir /tmp/bin; ln -s /usr/bin/* /tmp/bin/; ln -sf /bin/* /tmp/bin/; rm /tmp/bin/curl; chmod 755 /tmp/bin";
    lab.sh("h6", bare).ok();
    let run = ["service", "dkc", "h6", "env", "HOME=/home/dkc", "PATH=/tmp/bin", "sh", "/tmp/join.sh"];
    lab.run(&run).ok().says("this machine is slave 1000001 of c0");
    serves(&lab, "h6");
    lab.dkc("stop slave --id 1000001 --yes").exits(4).says("register host 10.77.0.16");
    lab.dkc("register host --accept-new 10.77.0.16").ok();
    lab.dkc("adopt slave -n c0 --id 1000001 --host 10.77.0.14").exits(4).says("has no");
    lab.dkc("adopt slave -n c0 --id 7 --host 10.77.0.16").exits(4).says("no slave 7 joined");
    lab.dkc("stop slave --id 1000001 --yes").ok();
    lab.dkc("adopt slave -n c0 --id 1000001 --host 10.77.0.16").ok().says("adopted on host 10.77.0.16");
    lab.dkc("status slave --id 1000001 --short").prints("slave 1000001: stopped");
    lab.dkc("start slave --id 1000001 --yes").ok();
    lab.dkc("status slave --short").ok().says("slave 1000001: running");
    lab.dkc("deploy --yes").ok().says("nothing to do");

    lab.dkc("tls revoke -n c0 --slave 1000000 --yes").ok();
    let output = exchange(&lab, "h5", 11211, "get joined\r\nquit\r\n");
    assert!(output.contains("SERVER_ERROR"), "{output}");
    lab.dkc("status --short").ok().never_says("slave 1000000");
    serves(&lab, "h6");
}

#[test]
fn a_slave_that_was_started_by_hand_in_any_directory_is_stopped_and_adopted() {
    let loopback = crate::loopback::Loopback::running(1);
    let (state, listen) = (loopback.stage.state(), format!("127.0.0.1:{}", free_port()));
    std::fs::write(state.join("token"), loopback.run("token issue --yes").stdout).unwrap();
    let dir = state.join("my proxy").display().to_string();
    let mut slave = std::process::Command::new("timeout");
    slave.args([
        "300",
        &format!("{}/c0-0/dkcd", loopback.data()),
        "slave",
        "--join",
        "token",
        "--dir",
        &dir,
        "--listen",
        &listen,
    ]);
    let mut slave = slave.current_dir(&state).stderr(std::process::Stdio::null()).spawn().unwrap();
    let runs = || loopback.ok("status --short").contains("slave 1000000: running").then_some(());
    crate::support::wait_for("the slave", std::time::Duration::from_secs(90), runs);
    let mut top = loopback.terminal(&["top"]);
    top.expect_screen("writes/s").type_text("\t\t").expect_screen("1000000");
    assert_eq!(top.type_text("q").ends(), 0);
    let adopt = |dir: &str, status| {
        loopback.exits(&format!("adopt slave --id 1000000 --host 127.0.0.1 --dir '{dir}' --yes"), status)
    };
    assert!(adopt(&dir, 4).contains(&format!("runs in {dir}")));
    loopback.exits("stop slave --id 1000000", 5);
    loopback.ok("stop slave --id 1000000 --yes");
    assert!(slave.wait().unwrap().success());
    assert!(adopt(&format!("{}/c0-0", loopback.data()), 7).contains("not that slave's directory"));
    adopt(&dir, 0);
    loopback.ok("-y -c 'deploy; start slave'");
    std::net::TcpStream::connect(listen).unwrap();
}

#[test]
#[ignore = "runs only with RELEASED_DKC, the absolute path of a dkc that was built from a released commit"]
fn the_script_and_the_join_of_a_released_program_work_after_an_upgrade() {
    let released = std::env::var("RELEASED_DKC").expect("RELEASED_DKC=PATH names the program");
    // Early releases need a POSIX login shell without a greeting, which the first hosts do not have.
    let lab = Lab::up(9, &[8, 9]);
    let old = lab.dkc_line().replace(env!("CARGO_BIN_EXE_dkc"), &released);
    let before = format!(
        "set -e; umask 077
{old} register host --accept-new 10.77.0.15 10.77.0.16 10.77.0.17
{old} register cluster -n c0 10.77.0.15:8020 10.77.0.16:8020 10.77.0.17:8020
{old} deploy --yes
{old} start cluster -n c0 --yes
{old} token issue -n c0 --uses 2 --yes > /root/token"
    );
    lab.sh("admin", &before).ok();
    // A debug build needs a while to compute its own digest, which `userdata` asks for.
    let userdata = format!("{old} userdata -n c0 --token /root/token --shell > /root/script");
    wait_for_slowly("a script", Duration::from_secs(120), || {
        (lab.sh("admin", &userdata).status == 0).then_some(())
    });
    lab.dkc("upgrade -n c0 --yes").ok();
    lab.dkc("apply config -c c0 --yes").ok();

    for (host, file) in [("h8", "script"), ("h9", "token")] {
        let text = std::fs::read(lab.path_on("admin", &format!("/root/{file}"))).expect("written");
        std::fs::write(lab.path_on(host, &format!("/tmp/{file}")), text).expect("copied");
        lab.sh(host, "chown root:root /var/lib/dkc").ok();
    }
    lab.sh("h8", "sh /tmp/script").ok().says("slave 1000000 of c0");
    serves(&lab, "h8");
    lab.sh("h9", &format!("HOME=/root {released} join --token /tmp/token --yes"))
        .ok()
        .says("slave 1000001 of c0");
    serves(&lab, "h9");
    lab.dkc("status --short").ok().says("slave 1000000: running").says("slave 1000001: running");
}
