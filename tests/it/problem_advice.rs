//! Produces each kind of problem on real nodes, pastes its first advice, and waits until it is gone.
//!
//! The operator's model in `inventory/tests/it/operator` follows the advice for lost hosts and quorums. The
//! last test lists the kinds whose advice nothing follows.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use dkc_cluster::config::paths::{TLS_CERT, TLS_CERT_SHOWN};
use dkc_inventory::troubles::{Kind, Problem};
use nix::sys::signal::Signal;
use serde_json::Value;

use crate::clients::runs;
use crate::host_variants::word_after;
use crate::loopback::Loopback;
use crate::support::program::preinstall;
use crate::support::shared::free_port;
use crate::support::{exchange, send_signal, wait_for_slowly};

const LIMIT: Duration = Duration::from_secs(120);
const VERBS: &str =
    "apply backup deploy destroy fetch grow maintenance modify register rescue restart start unregister";

fn problems_in(loopback: &Loopback, line: &str) -> Vec<Problem> {
    let documents: Vec<Value> = serde_json::from_str(&loopback.dkc(line).stdout).expect("JSON");
    let lists = documents
        .into_iter()
        .filter_map(|it| serde_json::from_value::<Vec<Problem>>(it["troubles"].clone()).ok());
    lists.flatten().collect()
}

fn problems(loopback: &Loopback) -> Vec<Problem> {
    problems_in(loopback, "status -o json")
}

/// Returns the commands in a line of advice, without the words around them.
fn commands_in(advice: &str) -> Vec<&str> {
    let parts = advice.split("; ").flat_map(|part| part.split(", then "));
    let lines = parts.map(|part| part.rsplit(": ").next().unwrap_or(part));
    lines.filter(|line| VERBS.split(' ').any(|verb| line.starts_with(&format!("{verb} ")))).collect()
}

/// Waits for a problem, checks that `top` and `check` report it too, and follows its advice. `filled` has the
/// words that the operator must replace.
#[track_caller]
fn follow_with(loopback: &Loopback, kind: Kind, filled: &[(&str, &str)]) {
    let find = || problems(loopback).into_iter().find(|problem| problem.kind == kind);
    let Problem { id, what, advice, .. } = wait_for_slowly(kind.name(), LIMIT, find);
    let of_top = problems_in(loopback, "top -n c0 --count 1 -o json");
    assert!(of_top.iter().any(|problem| problem.id == id), "top lacks {id}: {of_top:?}");
    // `check` has findings of its own for these.
    if ![Kind::NotInstalled, Kind::NotStarted, Kind::SmallHost, Kind::Certificate].contains(&kind) {
        loopback
            .dkc("check -o yaml")
            .says(what.split(|c: char| c.is_ascii_digit() || c == '\'').next().unwrap_or(&what));
    }
    let advice =
        filled.iter().fold(advice.expect("advice"), |advice, (word, value)| advice.replace(word, value));
    for line in commands_in(&advice) {
        let is_reading = line.starts_with("backup list");
        loopback.ok(&format!("{line}{}", if is_reading { "" } else { " --yes" }));
    }
    wait_for_slowly(&format!("the end of {id} after {advice}"), LIMIT, || {
        problems(loopback).iter().all(|problem| problem.id != id).then_some(())
    });
}

#[track_caller]
fn follow(loopback: &Loopback, kind: Kind) {
    follow_with(loopback, kind, &[]);
}

#[test]
fn the_advice_for_a_cluster_and_its_settings_works() {
    let loopback = Loopback::registered(1);
    preinstall(loopback.data().as_ref());
    follow(&loopback, Kind::NotInstalled);
    follow(&loopback, Kind::NotStarted);
    assert_eq!(problems(&loopback), []);
    loopback.ok("stop cluster -n c0 --yes");
    follow(&loopback, Kind::ClusterStopped);
    loopback.ok("modify config -c c0 leader_zone=west");
    follow(&loopback, Kind::LeaderZone);
    loopback.ok("modify config -c c0 memory_bytes=1024GiB");
    loopback.ok("apply config -c c0 --yes --skip-checks");
    follow(&loopback, Kind::SmallHost);
    loopback.ok("modify cluster -n c0 --replicas 2");
    follow(&loopback, Kind::UnappliedEdits);
    follow_with(&loopback, Kind::FewServers, &[("HOST:PORT", &format!("127.0.0.1:{}", free_port()))]);
}

#[test]
fn the_advice_for_a_damaged_node_works() {
    let (loopback, _) = Loopback::bootstrapped();
    let node = loopback.dir("c0-1");
    // The servers look at their members every two seconds, so a shorter life or absence leaves no event.
    wait_for_slowly("the event of the absence", LIMIT, || {
        loopback.ok("start cluster -n c0 --yes");
        std::thread::sleep(Duration::from_millis(2500));
        loopback.kill_node("c0-1");
        std::thread::sleep(Duration::from_millis(2500));
        loopback.dkc("status --since 1h").stdout.contains("server No.1 stopped answering").then_some(())
    });
    follow(&loopback, Kind::NodeStopped);
    let config = fs::read_to_string(node.join("node.yaml")).expect("a configuration");
    fs::write(node.join("node.yaml"), config + "# by hand\n").expect("written");
    follow(&loopback, Kind::ChangedConfiguration);
    for file in [TLS_CERT, TLS_CERT_SHOWN] {
        fs::remove_file(node.join(file)).expect("a certificate");
    }
    follow(&loopback, Kind::Certificate);
    let supervisor = fs::read_to_string(node.join("run/dkcd.pid")).expect("a lock file");
    send_signal(
        supervisor.lines().next().and_then(|line| line.parse::<u64>().ok()).expect("a pid"),
        Signal::SIGKILL,
    );
    follow(&loopback, Kind::NoSupervisor);
    loopback.kill_node("c0-1");
    fs::remove_dir_all(&node).expect("removed");
    follow(&loopback, Kind::LostData);
}

#[test]
fn the_advice_for_a_hanging_server_and_a_host_in_maintenance_works() {
    let loopback = Loopback::running(1);
    send_signal(loopback.pid(0), Signal::SIGSTOP);
    follow(&loopback, Kind::NodeHangs);
    preinstall(&loopback.register_second_host());
    loopback.ok(&format!("register app shop --on 127.0.0.2 --listen {} --yes", free_port()));
    loopback.ok("maintenance enter 127.0.0.2 --yes");
    follow(&loopback, Kind::Maintenance);
}

#[test]
fn the_advice_for_a_slave_that_has_missed_a_recovery_works() {
    let loopback = Loopback::registered(2);
    crate::applications::slaves(&loopback, [("c0", "default")]);
    loopback.ok("--yes -c 'stop slave --id 0; stop cluster -n c0'");
    let (slave, saved) = (loopback.dir("c0-slave0"), loopback.stage.state().join("saved"));
    assert!(std::process::Command::new("cp").arg("-a").args([&slave, &saved]).status().unwrap().success());
    fs::remove_dir_all(loopback.dir("c0-1")).expect("removed");
    let plan = loopback.ok("recover -n c0 --dry-run");
    loopback.ok(&format!("recover -n c0 --confirm {}", word_after(&plan, "to confirm: ")));
    loopback.ok("stop slave --id 0 --yes");
    fs::remove_dir_all(&slave).and_then(|()| fs::rename(&saved, &slave)).expect("put back");
    loopback.dkc("start slave --id 0 --yes");
    follow(&loopback, Kind::OldCluster);
    loopback.ok("status --quiet --wait=1m");
}

#[test]
fn the_advice_for_a_slave_and_its_pairs_works() {
    let (loopback, port) = (Loopback::running(1), free_port());
    loopback.ok(&format!("register app shop --on 127.0.0.1 --listen {port} --yes"));
    loopback.ok("modify config -c c0 quotas=shop:1GiB:lru");
    follow(&loopback, Kind::MisnamedQuota);
    loopback.ok(&format!("unregister pair --id 0 --listen 127.0.0.1:{port}"));
    loopback.ok("apply config -c c0 --yes");
    follow_with(&loopback, Kind::NoListener, &[("11211", &free_port().to_string())]);
    loopback.ok("tls revoke slave 0 --yes");
    // This problem takes two steps, and keeps its id in between.
    loopback.dkc("status").says("destroy slave --id 0");
    loopback.ok("destroy slave --id 0 --yes");
    follow(&loopback, Kind::SlaveRevoked);
}

#[test]
fn the_advice_for_the_changes_of_another_operator_works() {
    let loopback = Loopback::running(1);
    let other = loopback.stage.state().join("other");
    runs("cp", &["-a", &format!("{}/.", loopback.stage.inventory().display()), &other.to_string_lossy()]);
    let as_other = |line: &str| loopback.ok(&format!("--inventory {} {line}", other.display()));
    as_other("modify config -c c0 log_level=warn");
    as_other("apply config -c c0 --yes");
    follow(&loopback, Kind::InventoryOutdated);
    as_other(&format!("register app shop --on 127.0.0.1 --listen {} --yes", free_port()));
    follow(&loopback, Kind::UnknownSlave);
}

#[test]
fn the_advice_for_a_full_share_of_a_quota_works() {
    let (loopback, port) = Loopback::bootstrapped();
    loopback.ok("modify config -c c0 quotas=default:4MiB:refuse");
    loopback.ok("apply config -c c0 --yes");
    // All keys are in one slot, so one tablet's share is full long before the quota is.
    let value = "v".repeat(100_000);
    let is_refused = |number: &u32| {
        !exchange(port, &format!("set {{a}}{number} 0 0 100000\r\n{value}\r\nquit\r\n")).contains("STORED")
    };
    assert!((0..30).any(|number| is_refused(&number)));
    follow(&loopback, Kind::OverQuota);
    assert!(!is_refused(&99));
}

#[test]
fn the_advice_for_lost_backups_works() {
    let loopback = Loopback::running(1);
    let place = loopback.stage.state().join("place");
    loopback.ok("data set kept yes");
    loopback.ok(&format!(
        "backup enable c0 --to {} --every 5s --no-continuous --test-every off --yes",
        place.display()
    ));
    let first = fs::read_dir(&place)
        .expect("the place")
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
        .min();
    let first = first.expect("a backup");
    let files = fs::read_dir(&first).expect("a backup").flatten().map(|entry| entry.path());
    for path in Vec::from_iter(files.filter(|path| path.extension().is_some_and(|ending| ending == "zst"))) {
        let mut bytes = fs::read(&path).expect("a chunk");
        bytes[20] ^= 1;
        fs::write(path, bytes).expect("written");
    }
    wait_for_slowly("the metric", LIMIT, || {
        loopback.ok("metrics --id 0").contains("kind=\"backup_lost\"").then_some(())
    });
    loopback.dkc("status slave --short").prints("slave 0: degraded");
    loopback.dkc("status --since 1h").says("problem backup_lost:slave-0 began");
    follow(&loopback, Kind::BackupLost);
    loopback.ok("backup verify latest");
}

/// The operator's model follows the advice for these kinds. Its own test checks that it meets each.
const IN_MODEL: &str = include_str!("../../inventory/tests/it/operator/followed_kinds.txt");
/// These have no advice, or one that asks for work outside dkc, for patience or for a look at a log.
const WITHOUT_COMMAND: &str = "no_quorum node_restarted node_waits disk_low refuses_writes writes_slowed isolated link_down \
    link_lossy link_slow host_hidden elections clock_wrong tablet_clock replica_incomplete locked_keys slave_disconnected refused_commands \
    backup_behind backup_service backup_failed backup_stopped backup_test_failed backup_prune_failed backup_audit_failed \
    token_expires unknown";
/// The advice for these has a command that no test pastes yet. Do not add to this list.
const UNTESTED: &str = "node_crashed wrong_directory wrong_address disk_slow over_memory high_latency tablet_stopped \
    tablet_unreadable replica_stopped replica_differs large_namespace layout_moving layout_differs slave_switched \
    standby_behind promotion webhook heartbeat";

#[test]
fn every_kind_is_followed_or_listed() {
    let listed = BTreeSet::from_iter(
        [IN_MODEL, WITHOUT_COMMAND, UNTESTED].iter().flat_map(|list| list.split_whitespace()),
    );
    let is_followed =
        |kind: &Kind| include_str!("problem_advice.rs").contains(&format!("(&loopback, Kind::{kind:?}"));
    let missing =
        Vec::from_iter(Kind::ALL.iter().filter(|kind| !is_followed(kind) && !listed.contains(kind.name())));
    assert!(missing.is_empty(), "no test follows the advice for {missing:?}");
    assert!(listed.iter().all(|name| Kind::ALL.iter().any(|kind| kind.name() == *name)), "{listed:?}");
}
