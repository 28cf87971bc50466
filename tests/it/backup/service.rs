//! The service of a backup node survives crashes, runs only once, and replaces a backup that fails its test.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use dkc_cluster::backup_node::{NODE_DIR_VARIABLE, Report, SERVICE_ARGUMENT, SETTINGS_FILE};
use dkc_cluster::control::{ControlReply, ControlRequest};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::loopback::Loopback;
use crate::support::wait_for;

const LIMIT: Duration = Duration::from_secs(180);

/// Returns the processes below the node's slave that have this argument.
fn processes(node: &Path, argument: &str) -> Vec<i32> {
    let variable = format!("{NODE_DIR_VARIABLE}={}", node.display());
    let has = |pid: &i32, file: &str, word: &str| {
        let bytes = fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default();
        bytes.split(|byte| *byte == 0).any(|part| part == word.as_bytes())
    };
    let entries = fs::read_dir("/proc").expect("procfs").flatten();
    let all = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    all.filter(|pid| has(pid, "cmdline", argument) && has(pid, "environ", &variable)).collect()
}

fn ask(node: &Path, call: &ControlRequest) -> Option<ControlReply> {
    let answer = Command::new(node.join("dkcd"))
        .args(["ctl", "--dir"])
        .arg(node)
        .arg(call.to_json().unwrap())
        .output()
        .ok()?;
    ControlReply::from_json(&String::from_utf8_lossy(&answer.stdout)).ok()
}

fn report(node: &Path) -> Option<Report> {
    let ControlReply::BackupReport(report) = ask(node, &ControlRequest::BackupReport)? else { return None };
    report.map(|report| *report)
}

#[test]
fn a_backup_service_runs_once_across_crashes_and_replaces_a_bad_backup() {
    let loopback = Loopback::running(1);
    let (node, place) = (loopback.dir("c0-slave0"), loopback.stage.state().join("place"));
    let key = dkc_archive::seal::make_identity(&loopback.stage.state().join("key")).expect("a key");
    loopback.ok("data set greeting hello");
    // Even across midnight, the rules keep at most one of the two oldest backups of an earlier node.
    let of_node = ["n1", "n2", "n3", "n4"].map(|name| (name, "made by the backup node"));
    for (name, text) in [("own", "monthly")].into_iter().chain(of_node) {
        loopback.ok(&format!(
            "backup create -n c0 --name {name} --description '{text}' --to {} --yes",
            place.display()
        ));
    }
    loopback.ok(&format!("backup enable c0 --to {} --encrypt-to {key} --yes", place.display()));
    let first = wait_for("the first test", LIMIT, || report(&node)?.test.backup);
    assert!(report(&node).expect("a report").prune.succeeded_at_ms.is_some());
    let is_kept = |name: &str| place.join(name).join("manifest.json").exists();
    assert!(is_kept("own") && !(is_kept("n1") && is_kept("n2")));
    for (ending, is_encrypted) in [("/", true), (" --unencrypted", false), ("-other", false)] {
        let line = format!("backup create -n c0 --name manual --dry-run --to {}{ending}", place.display());
        assert_eq!(loopback.ok(&line).contains(&key), is_encrypted, "{line}");
    }

    let successors = |old: (i32, i32)| {
        wait_for("one new service and one new follower", LIMIT, || {
            let (services, followers) = (processes(&node, SERVICE_ARGUMENT), processes(&node, "follow"));
            let (&[service], &[follower]) = (&services[..], &followers[..]) else { return None };
            (service != old.0 && follower != old.1).then_some((service, follower))
        })
    };
    let running = successors((0, 0));
    kill(Pid::from_raw(running.0), Signal::SIGKILL).expect("it runs");
    let running = successors(running);
    loopback.crash("c0-slave0");
    let running = successors(running);
    ask(&node, &ControlRequest::Restart);
    successors(running);
    assert_eq!(report(&node).expect("a report").backup.backup.as_ref(), Some(&first));

    // While the node is stopped, its backup is damaged and the next test becomes due.
    loopback.ok("stop slave --id 0 --yes");
    for file in fs::read_dir(place.join(&first)).expect("a backup").flatten() {
        if file.path().extension().is_some_and(|ending| ending == "age") {
            fs::write(file.path(), "damaged").expect("written");
        }
    }
    let file = node.join(dkc_cluster::backup_node::REPORT_FILE);
    let mut state: serde_json::Value =
        serde_json::from_slice(&fs::read(&file).expect("a state")).expect("JSON");
    state["test"]["succeeded_at_ms"] = 1.into();
    fs::write(&file, state.to_string()).expect("written");
    loopback.ok("start slave --id 0 --yes");
    let second =
        wait_for("a new tested backup", LIMIT, || report(&node)?.test.backup.filter(|name| *name != first));
    let backup = dkc_archive::Backup::open(&dkc_archive::BackupLocation::Directory(place.join(second)));
    assert_eq!(backup.expect("a backup").manifest.parent, None);

    fs::write(node.join(SETTINGS_FILE), "{").expect("written");
    let error = wait_for("the report of a dead service", LIMIT, || report(&node)?.service_error);
    assert!(error.starts_with("backup.yaml is invalid"), "{error}");
    loopback.dkc("status slave --short").ok().prints("slave 0: degraded");
    for line in ["status --quiet", "status c0 --quiet", "status cluster --quiet"] {
        assert_ne!(loopback.dkc(line).status, 0, "{line}");
    }
    loopback.dkc("status c0 --short").says("slave 0: degraded");
    loopback.dkc("status cluster -o json").says("backup.yaml is invalid");
    wait_for("the end of the follower", LIMIT, || processes(&node, "follow").is_empty().then_some(()));
}
