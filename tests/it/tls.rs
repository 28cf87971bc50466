//! Certificates are shown, replaced while an application writes, and taken back.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::cuts::{cut_after_one_more_step, steps};
use crate::here::{Here, talk};
use crate::support::cluster::{registered, start};
use crate::support::elastic::{ends_well, is_running};
use crate::support::lab::Lab;
use crate::support::shared::free_port;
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
fn certificates_are_replaced_and_revoked() {
    let (here, port) = Here::founded();
    certificates_and_their_authority_are_replaced_while_an_application_writes_and_a_slave_is_revoked(
        &here, port,
    );
    what_is_taken_from_a_slave_is_taken_from_every_copy_of_its_directory_too(&here, port);
}

/// Runs the steps of a rotation over SSH. The lab must have the running cluster and slave of `founded`.
pub fn a_new_authority_reaches_every_host(lab: &Lab) {
    let before = fingerprints(lab.dkc(SHOW));
    lab.dkc("tls rotate -n c0 --ca --yes").ok();
    all_differ(&before, &fingerprints(lab.dkc(SHOW)), 0);
    for (host, node) in NODES {
        assert_eq!(trusted_authorities(&lab.path_on(host, &format!("/var/lib/dkc/{node}"))), 1, "{node}");
    }
}

/// Ends with a new slave 0 that serves.
fn certificates_and_their_authority_are_replaced_while_an_application_writes_and_a_slave_is_revoked(
    here: &Here,
    port: u16,
) {
    let writer = Writer::start(port);
    writer.wait_for_more(50);
    let first = fingerprints(here.dkc(SHOW));
    here.dkc("tls show -n c0").ok().says("HOLDER").says("c0-slave0").says("authority");
    here.dkc("tls rotate -n c0 --dry-run").ok().says("issue a slave certificate into");
    assert_eq!(fingerprints(here.dkc(SHOW)), first, "a dry run changes nothing");
    here.ok("tls rotate -n c0 --yes");
    let second = fingerprints(here.dkc(SHOW));
    all_differ(&first, &second, 1);
    assert_eq!(first[0], second[0], "the authority stays");

    here.ok("tls rotate -n c0 --ca --yes");
    let third = fingerprints(here.dkc(SHOW));
    all_differ(&second, &third, 0);
    for (_, node) in NODES {
        assert_eq!(trusted_authorities(&here.dir(node)), 1, "{node}");
    }
    // Every connection is made anew under the new authority.
    here.ok("restart cluster -n c0 --rolling --yes");
    writer.wait_for_more(50);
    here.dkc("deploy --yes").ok().says("nothing to do");
    writer.wait_for_more(200);
    writer.end_and_verify();

    here.ok("tls revoke -n c0 --slave 0 --yes");
    let said = talk(port, "get w:1\r\nquit\r\n");
    assert!(said.contains("SERVER_ERROR"), "{said}");
    here.dkc("tls show -n c0").ok().says("revoked");
    here.dkc("tls revoke -n c0 --slave 0 --yes").ok().says("nothing to do");
    here.ok("data set -n c0 k v");
    // Another identity serves again.
    here.ok("destroy slave --id 0 --yes");
    here.ok("unregister slave --id 0");
    here.ok("register slave --cluster c0 --host 127.0.0.1");
    here.ok(&format!("register pair --id 0 --listen 127.0.0.1:{port}"));
    here.ok("deploy --yes");
    here.ok("start slave --id 0 --yes");
    let said = talk(port, "get k\r\nquit\r\n");
    assert!(said.contains("VALUE k 0 1"), "{said}");
}

/// A copy of the slave's directory, as in a backup of its host. Its daemon ends when it is dropped.
struct SlaveCopy {
    dir: PathBuf,
    /// The port of the copy's first Redis pair.
    port: u16,
    daemon: Option<Child>,
}

impl SlaveCopy {
    /// Copies the directory, and gives each pair a new port. `ports` begins with the first Redis pair.
    fn of(here: &Here, name: &str, ports: &[u16]) -> SlaveCopy {
        let dir = here.dir(name);
        let copied = Command::new("cp").arg("-a").arg(here.dir("c0-slave0")).arg(&dir).status();
        assert!(copied.expect("cp runs").success());
        for file in fs::read_dir(dir.join("run")).into_iter().flatten().flatten() {
            fs::remove_file(file.path()).expect("removed");
        }
        let new_ports: Vec<u16> = ports.iter().map(|_| free_port()).collect();
        let mut config = fs::read_to_string(dir.join("node.yaml")).expect("a configuration");
        for (old, new) in ports.iter().zip(&new_ports) {
            config = config.replace(&format!("127.0.0.1:{old}"), &format!("127.0.0.1:{new}"));
        }
        fs::write(dir.join("node.yaml"), config).expect("written");
        SlaveCopy { dir, port: new_ports[0], daemon: None }
    }

    fn start(&mut self) {
        let mut command = Command::new(self.dir.join("dkcd"));
        command.args(["run", "--dir"]).arg(&self.dir).stdin(Stdio::null());
        self.daemon = Some(command.spawn().expect("the copy runs"));
        wait_for("the copy to listen", Duration::from_secs(60), || {
            TcpStream::connect(("127.0.0.1", self.port)).is_ok().then_some(())
        });
    }
}

impl Drop for SlaveCopy {
    fn drop(&mut self) {
        if let Some(daemon) = &mut self.daemon {
            let _ = daemon.kill();
            let _ = daemon.wait();
        }
    }
}

fn what_is_taken_from_a_slave_is_taken_from_every_copy_of_its_directory_too(here: &Here, memcached: u16) {
    const SELECT_AND_GET: &str = "SELECT 1\r\nGET k\r\nQUIT\r\n";
    const GET: &str = "GET k\r\nQUIT\r\n";
    let (redis, other) = (free_port(), free_port());
    let ports = [redis, other, memcached];
    for (port, namespace) in [(redis, "app"), (other, "app-1")] {
        let listen = format!("--listen 127.0.0.1:{port} --protocol redis --namespace {namespace}");
        here.ok(&format!("register pair --id 0 {listen}"));
    }
    here.ok("deploy --yes");
    assert_eq!(talk(redis, "SELECT 1\r\nSET k v\r\nQUIT\r\n"), "+OK\r\n+OK\r\n+OK\r\n");
    let mut copy = SlaveCopy::of(here, "copy", &ports);
    copy.start();
    assert_eq!(talk(copy.port, SELECT_AND_GET), "+OK\r\n$1\r\nv\r\n+OK\r\n");

    here.ok(&format!("unregister pair --id 0 --listen 127.0.0.1:{other}"));
    // Without a claim by somebody else, app-1 would remain database 1 of the other pair.
    here.ok("token issue -n c0 --namespace app-1 --yes");
    here.dkc("deploy --yes")
        .ok()
        .says("revoke access to app-1, app-1-1..15 for earlier certificates of slave 0");
    let said = talk(redis, "SELECT 1\r\nSET k w\r\nQUIT\r\n");
    assert!(
        said.starts_with("-ERR database 1 is the namespace app-1, which this slave may not use"),
        "{said}"
    );
    let said = talk(copy.port, GET);
    assert!(said.contains("replaced by one for fewer namespaces"), "{said}");
    drop(copy);

    // Unregistered while nobody could be told: it is seen, and revoked by its identity.
    let mut second = SlaveCopy::of(here, "second", &ports);
    here.ok("destroy slave --id 0 --yes");
    here.ok("stop cluster -n c0 --yes");
    here.dkc("unregister slave --id 0").ok().says("slave 0 is not revoked");
    here.ok("start cluster -n c0 --yes");
    second.start();
    let revoke = wait_for("the copy is seen", Duration::from_secs(20), || {
        let said = here.dkc("status -n c0").stdout;
        let (_, command) =
            said.split_once("not in this inventory; to adopt it: fetch -n c0; to disconnect it: ")?;
        Some(command.lines().next()?.trim().to_owned())
    });
    here.ok(&format!("{revoke} --yes"));
    wait_for("it is told", Duration::from_secs(10), || {
        talk(second.port, GET).contains("was revoked by").then_some(())
    });
    here.dkc("status -n c0").ok().never_says("not in this inventory");
    drop(second);

    // Usually it is revoked at once.
    here.ok("register slave --cluster c0 --host 127.0.0.1");
    here.ok(&format!("register pair --id 0 --listen 127.0.0.1:{redis} --protocol redis"));
    here.ok("deploy --yes");
    let mut third = SlaveCopy::of(here, "third", &ports);
    here.ok("destroy slave --id 0 --yes");
    here.dkc("unregister slave --id 0").ok().says("revoke the identity of slave 0");
    third.start();
    let said = talk(third.port, GET);
    assert!(said.contains("was revoked by"), "{said}");
}

const NODES: [(&str, &str); 4] = [("h1", "c0-0"), ("h2", "c0-1"), ("h3", "c0-2"), ("h4", "c0-slave0")];

/// A server and the slave are killed and come back, so that everybody shows everybody the certificate of this
/// moment.
fn everybody_connects_anew(lab: &Lab, turn: usize) {
    let (host, node) = NODES[turn % 3];
    for (host, node) in [(host, node), NODES[3]] {
        let dir = format!("/var/lib/dkc/{node}");
        lab.sh(host, &format!("kill -9 $(head -n 1 {dir}/run/daemon.lock)")).ok();
    }
    wait_until_acknowledged(lab, acknowledged(lab).len() + 20);
    is_running(lab);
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

/// A supervisor doubles its pause after each crash, unless the daemon has run for this long.
const RAN_WELL: Duration = Duration::from_secs(3);

#[test]
fn a_rotation_of_the_authority_that_is_killed_after_each_of_its_steps_goes_on_and_nobody_is_refused() {
    let (here, port) = Here::founded();
    let writer = Writer::start(port);
    writer.wait_for_more(50);
    // A server and the slave are killed and come back, so that all nodes present their current certificates.
    let reconnect = |turn: usize| {
        here.crash(NODES[turn % 3].1);
        here.crash("c0-slave0");
        writer.wait_for_more(20);
        here.wait_until_running();
    };
    let before = fingerprints(here.dkc(SHOW));
    cut_after_one_more_step(&here, "tls rotate -n c0 --ca --yes").expect("a step");
    let (_, mut done, all) = steps(&here).expect("a journal");
    assert_eq!(all, 3 + 6 * 4, "three steps on the admin's machine, six on each node");
    let mut cuts = 1;
    while done < all {
        // This keeps the pause before the slave's restart short.
        if cuts % 8 == 7 {
            std::thread::sleep(RAN_WELL);
        }
        // Within each turn of all nodes and between them: a turn has one or four steps.
        if cuts % 2 == 1 {
            reconnect(cuts);
        }
        cut_after_one_more_step(&here, "resume --yes").expect("a step");
        let now = steps(&here).expect("a journal").1;
        assert!(now > done, "{now} of {all}");
        (done, cuts) = (now, cuts + 1);
    }
    assert!(cuts > 12, "{cuts} cuts of {all} steps");
    reconnect(cuts);
    all_differ(&before, &fingerprints(here.dkc(SHOW)), 0);
    for (_, node) in NODES {
        assert_eq!(trusted_authorities(&here.dir(node)), 1, "{node}");
        let log = logs(&here.dir(node));
        let is_refusal =
            |line: &&str| line.contains("signed by a CA that") || line.contains("not trust the CA");
        let refused: Vec<&str> = log.lines().filter(is_refusal).collect();
        assert!(refused.is_empty(), "{node}: {refused:?}");
    }
    here.dkc("deploy --yes").ok().says("nothing to do");
    writer.wait_for_more(200);
    writer.end_and_verify();
}

/// Writes by how many days the clock of a host is ahead, for certificates; see `TEST_CLOCK_AHEAD` of the
/// daemon.
fn set_days_ahead(lab: &Lab, host: &str, days: i64) {
    let seconds = days * 86_400;
    lab.sh(host, &format!("echo {seconds} > /etc/dkc-ahead.new && chmod 644 /etc/dkc-ahead.new && mv /etc/dkc-ahead.new /etc/dkc-ahead")).ok();
}

/// The first day of a node's certificate, from now, on its host.
fn first_day(lab: &Lab, host: &str, node: &str) -> i64 {
    let dir = format!("/var/lib/dkc/{node}");
    let line = format!(
        "openssl x509 -noout -startdate -in {dir}/tls/node.crt | cut -d= -f2 | date -f - +%s; date +%s"
    );
    let said = lab.sh(host, &line).ok().stdout;
    let times: Vec<i64> = said.lines().map(|line| line.parse().expect("seconds")).collect();
    (times[0] - times[1] + 7200) / 86_400
}

#[test]
fn hosts_whose_clocks_move_have_certificates_of_their_time_and_connect_again() {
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
    // One clock is wrong for a while: what was signed meanwhile is for nobody, and is replaced.
    moves(&NODES[2..3], 60);
    moves(&NODES[2..3], 0);
    for turn in 0..3 {
        everybody_connects_anew(&lab, turn);
    }
    // Time passes for all.
    moves(&NODES, 60);
    for turn in 0..3 {
        everybody_connects_anew(&lab, turn);
    }
    ends_well(&lab);
}
