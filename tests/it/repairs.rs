//! Tests that each repair needs one command. A node that a fault has stopped runs again. A colleague's
//! unfinished operation is continued or undone from another machine. One command recovers from a lost
//! majority and says what is left to do.

use std::fs;
use std::path::Path;
use std::time::Duration;

use dkc_cluster::meta::{HOLDER_SILENT_MS, HOLDER_SPEAKS_MS};

use crate::loopback::Loopback;
use crate::support::Ran;
use crate::support::cluster::{bootstrapped, preinstall_on};
use crate::support::lab::Lab;
use crate::support::shared::free_port;
use crate::support::writer::{
    Writer, assert_acknowledged_writes_present, end_writer, start_fast_writer, start_writer,
    wait_until_acknowledged,
};
use crate::support::{wait_for, wait_for_slowly};

const LIMIT: Duration = Duration::from_secs(120);
const SILENT_LIMIT: Duration = Duration::from_secs(180);

fn is_written(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|file| file.len() > 0)
}

fn gave_up(loopback: &Loopback, node: &str) {
    wait_for(&format!("the supervisor of {node} to give up"), LIMIT, || {
        is_written(&loopback.dir(node).join("run/gave-up")).then_some(())
    });
}

fn edit_config(loopback: &Loopback, node: &str, edit: impl FnOnce(String) -> String) {
    let file = loopback.dir(node).join("node.yaml");
    fs::write(&file, edit(fs::read_to_string(&file).expect("a configuration"))).expect("written");
}

#[test]
fn a_deploy_starts_repaired_nodes_and_leaves_deliberately_stopped_ones_alone() {
    let (loopback, port) = Loopback::bootstrapped();
    let writer = Writer::start(port);
    writer.wait_for_more(100);
    fs::remove_file(loopback.dir("c0-slave0").join("tls/node.pem")).expect("removed");
    fs::remove_file(loopback.dir("c0-2").join("node.yaml")).expect("removed");
    let [registered, other] = [loopback.port(1), free_port()].map(|port| format!("127.0.0.1:{port}"));
    edit_config(&loopback, "c0-1", |text| text.replace(&registered, &other));
    for node in ["c0-slave0", "c0-2", "c0-1"] {
        loopback.crash(node);
    }
    gave_up(&loopback, "c0-slave0");
    gave_up(&loopback, "c0-2");
    wait_for("No.1 at the other port", LIMIT, || {
        let answers = !loopback.ask(1, r#"{"do":"status"}"#)["status"].is_null();
        (answers && loopback.dkc("status cluster -n c0 --drift").stdout.contains("c0-1")).then_some(())
    });
    loopback
        .dkc("deploy -n c0 --config-only --yes")
        .ok()
        .says("started, because this fixes the cause of the failure");
    loopback.wait_until_running();
    loopback.ok("status --short");
    writer.end_and_verify();
    loopback.dkc("deploy -n c0 --config-only --dry-run --exit-code").ok().says("nothing to do");

    edit_config(&loopback, "c0-slave0", |text| text + ": [\n");
    loopback.crash("c0-slave0");
    gave_up(&loopback, "c0-slave0");
    loopback.ok("stop slave --id 0 --yes");
    let output = loopback.dkc("deploy -n c0 --config-only --yes").ok();
    output.says("c0-slave0 is repaired, but stopped → start slave --id 0");
    loopback.ok("start slave --id 0 --yes");
    loopback.ok("status --short");
}

/// Runs `dkc` on a colleague's machine, with an earlier copy of the inventory.
fn colleague(lab: &Lab, line: &str) -> Ran {
    let dkc = lab.dkc_line().replace("DKC_INVENTORY=/root/inventory", "DKC_INVENTORY=/root/copy");
    lab.on("admin", &["unshare", "-u", "sh", "-c", &format!("hostname desk2; {dkc} {line}")])
}

/// Runs a `grow` onto h5, and kills it when the new server is running but has not joined yet.
fn grow_is_killed(lab: &Lab, node: &str) {
    for host in ["h1", "h2", "h3"] {
        lab.run(&["cut", "h5", host]).ok();
    }
    let line = format!(
        "{} grow -n c0 10.77.0.15:8020 --skip-checks --yes </dev/null >/tmp/grow.log 2>&1 & echo $!",
        lab.dkc_line()
    );
    let shell = lab.sh("admin", &line).ok().stdout.trim().to_owned();
    wait_for(&format!("{node} to run"), LIMIT, || {
        is_written(&lab.path_on("h5", &format!("/var/lib/dkc/{node}/run/daemon.lock"))).then_some(())
    });
    lab.sh("admin", &format!("kill -9 {shell}")).ok();
    lab.run(&["heal"]).ok();
}

/// Calls `probe` once while the killed shell still counts as alive, and again only when it can count as
/// silent.
fn wait_for_silence<T>(text: &str, mut probe: impl FnMut() -> Option<T>) -> T {
    if let Some(answer) = probe() {
        return answer;
    }
    std::thread::sleep(Duration::from_millis(HOLDER_SILENT_MS - HOLDER_SPEAKS_MS));
    wait_for_slowly(text, SILENT_LIMIT, probe)
}

#[test]
#[ignore = "needs root for a lab"]
fn a_colleagues_unfinished_operation_is_continued_or_aborted_from_another_machine() {
    let lab = bootstrapped(5, &[]);
    lab.dkc("register host --accept-new 10.77.0.15").ok();
    preinstall_on(&lab, &["h5"]);
    lab.sh("admin", "cp -r /root/inventory /root/copy; rm -f /root/copy/lock").ok();
    start_writer(&lab);

    grow_is_killed(&lab, "c0-3");
    let grow = "grow -n c0 10.77.0.15:8020";
    colleague(&lab, &format!("{grow} --yes")).exits(6).says("is running 'grow c0 by 10.77.0.15:8020' on c0");
    let refused = wait_for_silence("the killed shell to be called silent", || {
        let refused = colleague(&lab, "shrink -n c0 --no 2 --yes").exits(6);
        refused.stderr.contains("silent for").then_some(refused)
    });
    refused.says(&format!("{grow} continues it")).says("ring abortmerge -n c0 undoes it");
    colleague(&lab, &format!("{grow} --yes"))
        .ok()
        .says("continues grow c0 by 10.77.0.15:8020, started by root@");
    lab.wait_until_running();
    colleague(&lab, "show cluster c0").ok().says("No.: 3").never_says("No.: 4");
    lab.dkc(&format!("{grow} --yes")).ok().says("nothing to do");

    // The first machine learns from the ring that its server has left in the meantime.
    colleague(&lab, "shrink -n c0 --no 3 --yes").ok();
    grow_is_killed(&lab, "c0-4");
    let back = wait_for_silence("the killed grow to be taken back", || {
        let back = colleague(&lab, "ring abortmerge -n c0 --yes");
        (back.status != 6).then_some(back)
    });
    back.ok().says("aborts the operation of root@");
    colleague(&lab, "status cluster -n c0 --short").ok().prints("c0: running");
    lab.dkc("ring abortmerge -n c0 --yes").ok().says("c0-4 not in the ring, removed from the inventory");
    lab.wait_until_running();
    lab.dkc("status cluster -n c0").ok().never_says("grow c0").never_says("10.77.0.15");
    colleague(&lab, "show cluster c0").ok().says("No.: 2").never_says("No.: 4");
    lab.sh(
        "h5",
        "test -s /var/lib/dkc/c0-4/REMOVED && ! kill -0 $(head -n 1 /var/lib/dkc/c0-4/run/daemon.lock)",
    )
    .ok();
    colleague(&lab, "shrink -n c0 --no 2 --dry-run").ok();
    end_writer(&lab);
    assert_acknowledged_writes_present(&lab);
}

/// A host comes back with an empty disk.
fn lose_disk(lab: &Lab, host: &str) {
    lab.run(&["boot", host]).ok();
    lab.sh(host, "find /var/lib/dkc -mindepth 1 -delete").ok();
}

#[test]
#[ignore = "needs root for a lab"]
fn two_of_three_servers_lost_with_their_disks_are_restored_by_recover_and_its_advice() {
    let lab = bootstrapped(4, &[]);
    start_fast_writer(&lab);
    wait_until_acknowledged(&lab, 200);
    end_writer(&lab);
    crate::recover::wait_until_caught_up(&lab);
    for host in ["h2", "h3"] {
        lab.run(&["kill", host]).ok();
    }
    lose_disk(&lab, "h2");
    let refused = lab.dkc("recover -n c0 --timeout 1s").exits(4);
    refused
        .says("No.2 does not answer")
        .says("if it is lost for good, add --lost 2")
        .never_says("stop cluster");
    let needed = lab.dkc("recover -n c0 --lost 2 --timeout 1s --yes").exits(5);
    lab.dkc("status cluster -n c0").says("10.77.0.11");
    let word = crate::recover::word(&needed.stderr);
    let output = lab.dkc(&format!("recover -n c0 --lost 2 --timeout 1s --confirm {word}")).ok().stderr;
    let last = output.lines().last().expect("a last line");
    let next = last.strip_prefix("1 server for 3 replicas → ").expect(last);
    assert_eq!(next, "grow -n c0 10.77.0.12:8020 HOST:PORT");
    lose_disk(&lab, "h3");
    lab.dkc(&format!("{} --yes", next.replace("HOST:PORT", "10.77.0.13:8020"))).ok();
    lab.wait_until_running();
    lab.dkc("status cluster -n c0").ok().says("tolerates 1 failure");
    assert_acknowledged_writes_present(&lab);
}
