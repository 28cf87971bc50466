//! Tests `upgrade`, which moves nodes to another program one by one and back again. An unsuitable program is
//! refused before the first node is changed.

use std::path::PathBuf;

use dkc_cluster::versions::STATE_FORMAT_NEWEST;
use dkc_cluster::wire::{WIRE_VERSION, WIRE_VERSION_OLDEST};

use crate::kill_and_resume::kill_after_each_step;
use crate::loopback::Loopback;
use crate::support::cluster::bootstrapped;
use crate::support::lab::Lab;
use crate::support::writer::{
    acknowledged, assert_acknowledged_writes_present, end_writer, start_writer, wait_until_acknowledged,
};

/// The text with which the program reports its release. A variant replaces it to report another release.
pub const RELEASE_JSON: &str = concat!(r#"{"release":""#, env!("CARGO_PKG_VERSION"), r#"","wire"#);

/// Returns a copy of the deployed program in which a text is replaced by another of the same length, so that
/// its digest differs.
fn variant_of(program: &[u8], change: (&str, &str)) -> Vec<u8> {
    let (from, to) = (change.0.as_bytes(), change.1.as_bytes());
    assert_eq!(from.len(), to.len(), "every place in the file stays where it is");
    let mut bytes = program.to_owned();
    let positions: Vec<usize> = memchr::memmem::find_iter(program, from).collect();
    assert!(!positions.is_empty(), "{} is not in the program", change.0);
    positions.into_iter().for_each(|at| bytes[at..at + to.len()].copy_from_slice(to));
    bytes
}

/// Writes such a copy of the program to an executable file.
pub fn variant(loopback: &Loopback, name: &str, change: (&str, &str)) -> PathBuf {
    let deployed = std::fs::read(format!("{}/c0-0/dkcd", loopback.data())).expect("a deployed program");
    let path = loopback.stage.inventory().with_extension(name);
    write_program(&path, &variant_of(&deployed, change));
    path
}

fn write_program(path: &std::path::Path, bytes: &[u8]) {
    std::fs::write(path, bytes).expect("written");
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    std::fs::set_permissions(path, mode).expect("a program");
}

/// Returns the replacement that makes a variant report a newer release.
pub fn newer() -> (&'static str, String) {
    (RELEASE_JSON, RELEASE_JSON.replace(env!("CARGO_PKG_VERSION"), "9.9.9"))
}

/// Returns the digest and the release of the program that a server runs.
fn runs(loopback: &Loopback, number: usize) -> (String, String) {
    let status = loopback.ask(number, r#"{"do":"status"}"#);
    let program = &status["status"]["program"];
    let word = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    (word(&program["digest"]), word(&program["versions"]["release"]))
}

#[test]
fn an_upgrade_and_its_rollback_killed_after_each_step_resume_to_the_same_result() {
    let loopback = Loopback::running(2);
    loopback.ok("data set -n c0 kept yes");
    let (from, to) = newer();
    let file = variant(&loopback, "newer", (from, &to));
    let before = [runs(&loopback, 0), runs(&loopback, 1)];
    assert_eq!((&before[0], before[0].1.as_str()), (&before[1], env!("CARGO_PKG_VERSION")));
    let steps = kill_after_each_step(&loopback, &format!("upgrade -n c0 --to {} --yes", file.display()));
    assert_eq!(steps, 1 + 2 + 2 * 7 + 1, "upload, checks, turns with their gate, old programs");
    let after = [runs(&loopback, 0), runs(&loopback, 1)];
    assert!(after.iter().all(|(digest, release)| *digest != before[0].0 && release == "9.9.9"), "{after:?}");
    assert!(loopback.ok(&format!("upgrade -n c0 --to {} --yes", file.display())).contains("nothing to do"));
    assert!(loopback.ok("data print -n c0 kept").contains("yes"));

    kill_after_each_step(&loopback, "upgrade -n c0 --rollback --yes");
    assert_eq!([runs(&loopback, 0), runs(&loopback, 1)], before);
    assert!(loopback.ok("upgrade -n c0 --yes").contains("nothing to do"), "it is the program of this shell");
    assert!(loopback.ok("data print -n c0 kept").contains("yes"));
    // The host keeps the newer program, so the operator can select it by its digest.
    loopback.ok(&format!("upgrade -n c0 --to {} --yes", after[0].0));
    assert_eq!([runs(&loopback, 0), runs(&loopback, 1)], after);
}

#[test]
fn an_upgrade_to_a_program_that_does_not_start_stops_at_one_node_and_is_rolled_back() {
    let loopback = Loopback::running(2);
    loopback.ok("data set -n c0 kept yes");
    let before = [runs(&loopback, 0), runs(&loopback, 1)];
    let pids = [loopback.pid(0), loopback.pid(1)];
    let bad = variant(&loopback, "bad", ("data/identity", "data/idenTITY"));
    let line = format!("upgrade -n c0 --to {}", bad.display());
    let plan = loopback.exits(&format!("{line} --dry-run --exit-code"), 10);
    assert!(plan.contains(&format!("({}) -> ", before[0].0)), "{plan}");
    loopback.exits(&line, 5);
    assert_eq!(pids, [loopback.pid(0), loopback.pid(1)], "nothing has changed");

    let output = loopback.exits(&format!("{line} --yes"), 8);
    assert!(output.contains("did not become ready") && output.contains("resume op-"), "{output}");
    let untouched: Vec<usize> = (0..2).filter(|number| runs(&loopback, *number) == before[*number]).collect();
    let [untouched] = untouched[..] else { panic!("one server goes on, not {untouched:?}") };
    assert_eq!(loopback.pid(untouched), pids[untouched]);

    loopback.ok("upgrade -n c0 --rollback --yes");
    assert_eq!([runs(&loopback, 0), runs(&loopback, 1)], before);
    assert_eq!(loopback.pid(untouched), pids[untouched], "it was not touched by the way back either");
    assert!(loopback.ok("data print -n c0 kept").contains("yes"));
    let output = loopback.exits("upgrade -n c0 --rollback --yes", 4);
    assert!(output.contains("DKC-E0494"), "{output}");
}

#[test]
fn an_invalid_upgrade_is_refused_before_any_change() {
    let loopback = Loopback::running(1);
    let pid = loopback.pid(0);
    let check = |to: &std::path::Path, want: &[&str]| {
        let output = loopback.exits(&format!("upgrade -n c0 --to {} --yes", to.display()), 4);
        assert!(want.iter().all(|want| output.contains(want)), "{output}");
    };
    let script = loopback.stage.inventory().with_extension("script");
    write_program(&script, b"#!/bin/sh\nexit 0\n");
    check(&script, &["DKC-E0496", "is not a program for Linux hosts"]);
    check(&script.with_extension("missing"), &["DKC-E0496", "cannot read"]);
    // This program runs on this machine, but is not dkc.
    check(std::path::Path::new("/bin/sh"), &["DKC-E0496", "does not report its wire"]);
    let state = format!(r#""state":[1,{STATE_FORMAT_NEWEST}]"#);
    let wire = format!(r#""wire":[{WIRE_VERSION_OLDEST},{WIRE_VERSION}]"#);
    let output = |name, change| variant(&loopback, name, change);
    check(&output("format", (state.as_str(), r#""state":[9, 9]"#)), &["DKC-E0492", "reads 9"]);
    check(
        &output("wire", (wire.as_str(), r#""wire":[ 0, 0]"#)),
        &["DKC-E0493", "speaks wire version 0, and"],
    );
    let output = loopback.exits("upgrade -n c0 --to 0123456789abcdef --yes", 4);
    assert!(output.contains("DKC-E0490"), "{output}");
    loopback.exits("upgrade -n c0 --rollback --yes", 4);
    loopback.exits("upgrade -n c0 --rollback --to feed --yes", 2);
    assert!(loopback.ok("upgrade -n c0 --yes").contains("nothing to do"));
    // The shell also asks the program on the host whether it can read the data. The data on this disk comes
    // from a later release.
    loopback.ok("stop cluster -n c0 --yes --confirm c0");
    let catalog = PathBuf::from(format!("{}/c0-0/data/state/catalog", loopback.data()));
    let text = std::fs::read_to_string(&catalog).expect("a catalog");
    let next = STATE_FORMAT_NEWEST + 1;
    std::fs::write(
        &catalog,
        text.replace(&format!("dkcd state {STATE_FORMAT_NEWEST}"), &format!("dkcd state {next}")),
    )
    .expect("written");
    let (from, to) = newer();
    let newer = variant(&loopback, "newer", (from, &to));
    let output = loopback.exits(&format!("upgrade -n c0 --to {} --yes", newer.display()), 8);
    let want = format!("has state format {next}, this program knows {STATE_FORMAT_NEWEST}");
    assert!(output.contains(&want), "{output}");
    loopback.exits("start cluster -n c0 --yes", 8);
    let status = loopback.dkc("status cluster -n c0").stdout;
    assert!(status.contains("with the newest dkc: upgrade -n c0"), "{status}");
    std::fs::write(&catalog, text).expect("written");
    loopback.ok("start cluster -n c0 --yes");
    assert_eq!(runs(&loopback, 0).1, env!("CARGO_PKG_VERSION"), "its link was not touched");
    assert_ne!(loopback.pid(0), pid);
}

#[test]
#[ignore = "needs root for a lab"]
fn a_cluster_under_writes_is_upgraded_and_rolled_back_and_loses_nothing() {
    let lab: Lab = bootstrapped(4, &[]);
    let deployed = std::fs::read(env!("CARGO_BIN_EXE_dkc")).expect("this build");
    let (from, to) = newer();
    let file = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("newer-{}", std::process::id()));
    write_program(&file, &variant_of(&deployed, (from, &to)));
    start_writer(&lab);
    wait_until_acknowledged(&lab, 100);
    let releases = || {
        let shown = lab.dkc("show instance -o json").ok().stdout.clone();
        let rows: serde_json::Value = serde_json::from_str(&shown).expect("JSON");
        let program = |row: &serde_json::Value| row["program"].as_str().unwrap_or_default().to_owned();
        rows.as_array().expect("rows").iter().map(program).collect::<Vec<_>>()
    };
    let before = releases();
    lab.dkc(&format!("upgrade -n c0 --to {} --yes", file.display())).ok();
    let after = releases();
    assert!(after.len() == 4 && after.iter().all(|program| *program == after[0] && *program != before[0]));
    lab.dkc("status cluster --short").ok().prints("c0: running");
    wait_until_acknowledged(&lab, acknowledged(&lab).len() + 100);
    lab.dkc("upgrade -n c0 --rollback --yes").ok();
    assert_eq!(releases(), before);
    wait_until_acknowledged(&lab, acknowledged(&lab).len() + 100);
    end_writer(&lab);
    assert_acknowledged_writes_present(&lab);
    let refused = lab.sh("h4", "cat /tmp/refused 2>/dev/null || true").stdout;
    assert_eq!(refused, "", "every write was carried out, or its connection ended with the slave");
    std::fs::remove_file(&file).expect("removed");
}
