//! Tests showing certificates, replacing them while an application writes, and revoking them.

use std::fs;
use std::path::Path;
use std::time::Duration;

use crate::kill_and_resume::{kill_after_one_more_step, steps};
use crate::loopback::Loopback;
use crate::support::cluster::{bootstrapped, exchange, registered, start};
use crate::support::elastic::ends_well;
use crate::support::lab::Lab;
use crate::support::writer::{Writer, acknowledged, start_writer, wait_until_acknowledged};
use crate::support::{Ran, wait_for};

const SHOW: &str = "tls show -n c0 -o json";

/// Returns the fingerprints by holder from the result of [`SHOW`].
fn fingerprints(shown: Ran) -> Vec<(String, String)> {
    let shown = shown.ok();
    let rows: Vec<serde_json::Value> = serde_json::from_str(&shown.stdout).expect("JSON");
    let word = |row: &serde_json::Value, name: &str| row[name].as_str().unwrap_or_default().to_owned();
    for row in &rows {
        assert_eq!(row.get("notice"), None, "{row}");
        assert!(row["days_left"].as_i64().is_some_and(|days| days >= 89), "{row}");
    }
    rows.iter().map(|row| (word(row, "holder"), word(row, "fingerprint"))).collect()
}

fn all_differ(before: &[(String, String)], after: &[(String, String)], from: usize) {
    assert_eq!(before.len(), 5);
    for (old, new) in before.iter().zip(after).skip(from) {
        assert!(old.0 == new.0 && old.1 != new.1, "{old:?} {new:?}");
    }
}

#[test]
#[ignore = "needs root for a lab"]
fn certificates_are_replaced_and_revoked() {
    let lab = bootstrapped(4, &[]);
    certificates_and_their_authority_are_replaced_while_an_application_writes_and_a_slave_is_revoked(&lab);
    removed_access_is_revoked_for_every_copy_of_a_slaves_directory(&lab);
}

/// Ends with a new slave 0 that serves.
fn certificates_and_their_authority_are_replaced_while_an_application_writes_and_a_slave_is_revoked(
    lab: &Lab,
) {
    start_writer(lab);
    wait_until_acknowledged(lab, 50);
    let first = fingerprints(lab.dkc(SHOW));
    lab.dkc("tls show -n c0").ok().says("HOLDER").says("c0-slave0").says("authority");
    lab.dkc("tls rotate -n c0 --overlap --dry-run").ok().says("issue a slave certificate into");
    assert_eq!(fingerprints(lab.dkc(SHOW)), first, "a dry run changes nothing");
    lab.dkc("tls rotate -n c0 --overlap --yes").ok();
    let second = fingerprints(lab.dkc(SHOW));
    all_differ(&first, &second, 1);
    assert_eq!(first[0], second[0], "the authority stays");

    lab.dkc("tls rotate -n c0 --ca --yes").ok();
    let third = fingerprints(lab.dkc(SHOW));
    all_differ(&second, &third, 0);
    for (host, node) in [("h1", "c0-0"), ("h2", "c0-1"), ("h3", "c0-2"), ("h4", "c0-slave0")] {
        let count = format!("grep -c BEGIN /var/lib/dkc/{node}/tls/ca.pem");
        lab.sh(host, &count).prints("1");
    }
    // The restart makes every node reconnect under the new authority.
    lab.dkc("restart cluster -n c0 --rolling --yes").ok();
    wait_until_acknowledged(lab, acknowledged(lab).len() + 50);
    lab.dkc("deploy --yes").ok().says("nothing to do");
    ends_well(lab);

    lab.dkc("tls revoke -n c0 --slave 0 --yes").ok();
    let output = exchange(lab, "h4", 11211, "get w:1\r\nquit\r\n");
    assert!(output.contains("SERVER_ERROR"), "{output}");
    lab.dkc("tls show -n c0").ok().says("revoked");
    lab.dkc("tls revoke -n c0 --slave 0 --yes").ok().says("nothing to do");
    lab.dkc("data set -n c0 k v").ok();
    // A slave with a new identity can serve again.
    lab.dkc("destroy slave --id 0 --yes").ok();
    lab.dkc("unregister slave --id 0").ok();
    lab.dkc("register slave --cluster c0 --host 10.77.0.14").ok();
    lab.dkc("register pair --id 0 --listen 127.0.0.1:11211").ok();
    lab.dkc("deploy --yes").ok();
    lab.dkc("start slave --id 0 --yes").ok();
    let output = exchange(lab, "h4", 11211, "get k\r\nquit\r\n");
    assert!(output.contains("VALUE k 0 1"), "{output}");
}

/// Copies the slave and gives the copy its own ports. This is what an attacker gets from a backup of the
/// slave's host.
fn copy_slave(lab: &Lab, to: &str) {
    let copy = format!(
        "cp -a /var/lib/dkc/c0-slave0 {to}; rm -f {to}/run/*; sed -i -E 's/127.0.0.1:1?.(...)/127.0.0.1:7\\1/' {to}/node.yaml"
    );
    lab.sh("h4", &copy).ok();
}

fn start_copy(lab: &Lab, dir: &str) {
    let line = format!(
        "runuser -u dkc -- setsid {dir}/dkcd run --dir {dir} < /dev/null > /tmp/said 2>&1 &
for i in $(seq 200); do (exec 3<>/dev/tcp/127.0.0.1/7379) 2>/dev/null && exit; sleep 0.1; done; cat /tmp/said {dir}/node.yaml; exit 1"
    );
    lab.on("h4", &["bash", "-c", &line]).ok();
}

fn removed_access_is_revoked_for_every_copy_of_a_slaves_directory(lab: &Lab) {
    const SELECT_AND_GET: &str = "SELECT 1\r\nGET k\r\nQUIT\r\n";
    for (port, namespace) in [(6379, "app"), (6380, "app-1")] {
        let listen = format!("--listen 127.0.0.1:{port} --protocol redis --namespace {namespace}");
        lab.dkc(&format!("register pair --id 0 {listen}")).ok();
    }
    lab.dkc("deploy --yes").ok();
    assert_eq!(exchange(lab, "h4", 6379, "SELECT 1\r\nSET k v\r\nQUIT\r\n"), "+OK\r\n+OK\r\n+OK\r\n");
    copy_slave(lab, "/var/lib/dkc/copy");
    start_copy(lab, "/var/lib/dkc/copy");
    assert_eq!(exchange(lab, "h4", 7379, SELECT_AND_GET), "+OK\r\n$1\r\nv\r\n+OK\r\n");

    lab.dkc("unregister pair --id 0 --listen 127.0.0.1:6380").ok();
    // Unless a token or another slave claims app-1, it would remain database 1 of the other pair.
    lab.dkc("token issue -n c0 --namespace app-1 --yes").ok();
    lab.dkc("deploy --yes")
        .ok()
        .says("revoke access to app-1, app-1-1..15 for earlier certificates of slave 0");
    let output = exchange(lab, "h4", 6379, "SELECT 1\r\nSET k w\r\nQUIT\r\n");
    assert!(
        output.starts_with("-ERR database 1 is the namespace app-1, which this slave may not use"),
        "{output}"
    );
    let output = exchange(lab, "h4", 7379, "GET k\r\nQUIT\r\n");
    assert!(output.contains("replaced by one for fewer namespaces"), "{output}");
    lab.sh("h4", "kill $(head -n 1 /var/lib/dkc/copy/run/daemon.lock)").ok();

    // The slave is unregistered while no server is reachable. The shell later shows it, and it can be revoked
    // by its identity.
    copy_slave(lab, "/var/lib/dkc/second");
    lab.dkc("destroy slave --id 0 --yes").ok();
    lab.dkc("stop cluster -n c0 --yes").ok();
    assert_ne!(lab.dkc("unregister slave --id 0").says("slave 0 is not revoked").status, 0);
    lab.dkc("unregister slave --id 0 --keep-serving").ok();
    lab.dkc("start cluster -n c0 --yes").ok();
    start_copy(lab, "/var/lib/dkc/second");
    let revoke = wait_for("the copy is seen", Duration::from_secs(20), || {
        let output = lab.dkc("status -n c0").stdout;
        let (_, command) =
            output.split_once("not in this inventory; to adopt it: fetch -n c0; to disconnect it: ")?;
        Some(command.lines().next()?.trim().to_owned())
    });
    lab.dkc(&format!("{revoke} --yes")).ok();
    wait_for("it is told", Duration::from_secs(10), || {
        exchange(lab, "h4", 7379, "GET k\r\nQUIT\r\n").contains("was revoked by").then_some(())
    });
    lab.dkc("status -n c0").ok().never_says("not in this inventory");
    lab.sh("h4", "kill $(head -n 1 /var/lib/dkc/second/run/daemon.lock)").ok();

    // Normally, a slave is revoked as soon as it is unregistered.
    lab.dkc("register slave --cluster c0 --host 10.77.0.14").ok();
    lab.dkc("register pair --id 0 --listen 127.0.0.1:6379 --protocol redis --spread").ok();
    lab.dkc("deploy --yes").ok();
    copy_slave(lab, "/var/lib/dkc/third");
    lab.dkc("destroy slave --id 0 --yes").ok();
    lab.dkc("unregister slave --id 0").ok().says("revoke the identity of slave 0");
    start_copy(lab, "/var/lib/dkc/third");
    let output = exchange(lab, "h4", 7379, "GET k\r\nQUIT\r\n");
    assert!(output.contains("was revoked by"), "{output}");
}

const NODES: [(&str, &str); 4] = [("h1", "c0-0"), ("h2", "c0-1"), ("h3", "c0-2"), ("h4", "c0-slave0")];

/// Kills and restarts a server and the slave, so that all nodes present their current certificates to each
/// other.
fn force_reconnections(lab: &Lab, round: usize) {
    let (host, node) = NODES[round % 3];
    for (host, node) in [(host, node), NODES[3]] {
        let dir = format!("/var/lib/dkc/{node}");
        lab.sh(host, &format!("kill -9 $(head -n 1 {dir}/run/daemon.lock)")).ok();
    }
    wait_until_acknowledged(lab, acknowledged(lab).len() + 20);
    lab.wait_until_running();
}

/// Counts the authorities that the node in this directory trusts.
fn trusted_authorities(dir: &Path) -> usize {
    fs::read_to_string(dir.join("tls/ca.pem")).expect("the trust anchors").matches("-BEGIN ").count()
}

/// Returns the text of all log files of the node in this directory.
fn logs(dir: &Path) -> String {
    let files = fs::read_dir(dir.join("log")).expect("a log directory").flatten();
    let logs = files.filter(|file| file.file_name().to_string_lossy().starts_with("dkcd.log"));
    let text: String = logs.map(|file| fs::read_to_string(file.path()).expect("a log")).collect();
    assert!(!text.is_empty(), "{} has no log", dir.display());
    text
}

#[test]
fn a_revocation_warns_about_a_server_that_is_down() {
    let (loopback, _) = Loopback::bootstrapped();
    let revoke = || loopback.ok(&format!("tls revoke -n c0 --slave {} --yes", uuid::Uuid::new_v4()));
    let output = revoke();
    assert!(!output.contains("not confirmed"), "{output}");
    loopback.kill_node("c0-2");
    let output = revoke();
    assert!(
        output.contains(&format!("not confirmed by No.2 (127.0.0.1:{}). ", loopback.port(2))),
        "{output}"
    );
}

/// A supervisor doubles its pause after each crash, unless the daemon has run for this long.
const RAN_WELL: Duration = Duration::from_secs(3);

#[test]
fn an_authority_rotation_killed_after_each_step_resumes_without_refused_connections() {
    let (loopback, port) = Loopback::bootstrapped();
    let writer = Writer::start(port);
    writer.wait_for_more(50);
    // A server and the slave are killed and come back, so that all nodes present their current certificates.
    let reconnect = |round: usize| {
        loopback.crash(NODES[round % 3].1);
        loopback.crash("c0-slave0");
        writer.wait_for_more(20);
        loopback.wait_until_running();
    };
    let before = fingerprints(loopback.dkc(SHOW));
    kill_after_one_more_step(&loopback, "tls rotate -n c0 --ca --yes").expect("a step");
    let (_, mut done, all) = steps(&loopback).expect("a journal");
    assert_eq!(all, 3 + 6 * 4, "three steps on the admin's machine, six on each node");
    let mut kills = 1;
    while done < all {
        // This keeps the pause before the slave's restart short.
        if kills % 8 == 7 {
            std::thread::sleep(RAN_WELL);
        }
        // Reconnect both within a round over all nodes and between two rounds. A round has one or four steps.
        if kills % 2 == 1 {
            reconnect(kills);
        }
        kill_after_one_more_step(&loopback, "resume --yes").expect("a step");
        let now = steps(&loopback).expect("a journal").1;
        assert!(now > done, "{now} of {all}");
        (done, kills) = (now, kills + 1);
    }
    assert!(kills > 12, "{kills} cuts of {all} steps");
    reconnect(kills);
    all_differ(&before, &fingerprints(loopback.dkc(SHOW)), 0);
    for (_, node) in NODES {
        assert_eq!(trusted_authorities(&loopback.dir(node)), 1, "{node}");
        let log = logs(&loopback.dir(node));
        let is_refusal =
            |line: &&str| line.contains("signed by a CA that") || line.contains("not trust the CA");
        let refused: Vec<&str> = log.lines().filter(is_refusal).collect();
        assert!(refused.is_empty(), "{node}: {refused:?}");
    }
    loopback.dkc("deploy --yes").ok().says("nothing to do");
    writer.wait_for_more(200);
    writer.end_and_verify();
}

/// Sets how many days a host's certificate clock is ahead. See `TEST_CLOCK_AHEAD` in the daemon.
fn set_days_ahead(lab: &Lab, host: &str, days: i64) {
    let seconds = days * 86_400;
    lab.sh(host, &format!("echo {seconds} > /etc/dkc-ahead.new && chmod 644 /etc/dkc-ahead.new && mv /etc/dkc-ahead.new /etc/dkc-ahead")).ok();
}

/// Returns the first day of validity of a node's certificate, relative to the current time on its host.
fn first_day(lab: &Lab, host: &str, node: &str) -> i64 {
    let dir = format!("/var/lib/dkc/{node}");
    let line = format!(
        "openssl x509 -noout -startdate -in {dir}/tls/node.crt | cut -d= -f2 | date -f - +%s; date +%s"
    );
    let output = lab.sh(host, &line).ok().stdout;
    let times: Vec<i64> = output.lines().map(|line| line.parse().expect("seconds")).collect();
    (times[0] - times[1] + 7200) / 86_400
}

#[test]
#[ignore = "needs root for a lab"]
fn hosts_whose_clocks_jump_get_certificates_valid_for_their_time_and_reconnect() {
    let lab = Lab::up(4, &[]);
    for (host, _) in NODES {
        set_days_ahead(&lab, host, 0);
        lab.sh(host, "echo DKCD_TEST_CLOCK_AHEAD=/etc/dkc-ahead >> /etc/environment").ok();
    }
    registered(&lab);
    start(&lab);
    start_writer(&lab);
    wait_until_acknowledged(&lab, 20);
    let moves = |nodes: &[(&str, &str)], days: i64| {
        nodes.iter().for_each(|(host, _)| set_days_ahead(&lab, host, days));
        wait_for(&format!("certificates of day {days}"), Duration::from_secs(30), || {
            nodes.iter().all(|(host, node)| first_day(&lab, host, node) == days).then_some(())
        });
    };
    // One clock is wrong for a while. No node accepts the certificates that were signed meanwhile, and they
    // are replaced.
    moves(&NODES[2..3], 60);
    moves(&NODES[2..3], 0);
    for round in 0..3 {
        force_reconnections(&lab, round);
    }
    // Advance the clocks of all nodes.
    moves(&NODES, 60);
    for round in 0..3 {
        force_reconnections(&lab, round);
    }
    ends_well(&lab);
}

#[test]
fn slaves_that_are_unregistered_with_their_running_cluster_are_revoked() {
    let (loopback, _) = Loopback::bootstrapped();
    let unregister = "unregister cluster -n c0 --with-slaves";
    loopback.dkc(&format!("{unregister} --yes")).exits(4).never_says("revoke the identity");
    loopback.dkc(&format!("{unregister} --forget --yes")).ok().says("revoke the identity of slave 0");
}
