//! Backups belong to a cluster's id and history, so clusters of one name can share a place. An empty backup
//! or export is never a plain success.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::loopback::Loopback;

fn names(place: &Path) -> Vec<String> {
    let entries = fs::read_dir(place).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let mut names: Vec<String> = entries.collect();
    names.sort();
    names
}

/// Returns the first digits of the cluster id of a backup.
fn short_id(loopback: &Loopback, place: &Path, backup: &str) -> String {
    let shown = loopback.run(&format!("backup show {backup} --from {} -o json", place.display())).stdout;
    serde_json::from_slice::<Value>(&shown).unwrap()[0]["cluster_id"].as_str().unwrap()[..8].to_owned()
}

#[test]
fn prune_spares_the_backups_of_another_cluster_with_the_same_name() {
    let (production, staging) = (Loopback::running(1), Loopback::running(1));
    let place = production.stage.state().join("place");
    let (to, from) = (format!("--to {} --yes", place.display()), format!("--from {}", place.display()));
    for (loopback, name) in [(&production, "p1"), (&production, "p2"), (&staging, "s1"), (&staging, "s2")] {
        loopback.ok(&format!("data set -n c0 who {name}"));
        loopback.ok(&format!("backup create -n c0 --name {name} {to}"));
    }
    let id = short_id(&staging, &place, "p1");
    let owner = format!("c0 (id {id})");
    assert_eq!(staging.ok(&format!("backup list {from}")).matches(&owner).count(), 2);
    assert!(
        staging
            .ok(&format!("backup create -n c0 {to} --dry-run"))
            .contains(&short_id(&staging, &place, "s1"))
    );
    let output = staging.ok(&format!("restore -n c0 --into-live --backup p1 {from} --dry-run"));
    assert!(output.contains(&format!("p1 belongs to {owner}")), "{output}");

    // The other cluster's backups are newer.
    for (line, want) in [
        (format!("backup verify latest {from}"), "p2: whole"),
        (format!("backup create -n c0 {to} --parent latest --dry-run"), "as an increment to p2"),
        (format!("restore -n c0 --into-live --backup latest {from} --dry-run"), "place/p2"),
    ] {
        production.dkc(&line).ok().says("latest is p2").says(want);
    }
    production.dkc(&format!("backup delete latest {from} --confirm latest")).says("--confirm p2");
    Loopback::bare(0).dkc(&format!("backup show latest {from}")).exits(3).says("several clusters");
    fs::rename(place.join("p1"), place.join("latest")).unwrap();
    production.dkc(&format!("backup show latest {from}")).ok().says("name: p1").never_says("latest is");
    fs::rename(place.join("latest"), place.join("p1")).unwrap();

    for only in ["-n c0", ""] {
        let output = staging.ok(&format!("backup prune {only} {from} --keep-daily 1 --confirm prune"));
        assert!(output.contains(&format!("--cluster-id {id}")), "{output}");
        assert_eq!(names(&place), ["p1", "p2", "s2"]);
    }
    // Without an inventory that has the cluster, the name is ambiguous.
    let output = Loopback::bare(0).ok(&format!("backup prune -n c0 {from} --keep-last 1 --confirm prune"));
    assert!(output.contains("nothing to remove"), "{output}");

    // A newer backup that has lost its files replaces no older one, and is no parent.
    let files = fs::read_dir(place.join("p2")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|file| !file.ends_with("manifest.json")).for_each(|file| fs::remove_file(file).unwrap());
    assert_eq!(production.ok(&format!("backup list {from}")).matches("files are missing").count(), 1);
    assert!(!production.run(&format!("backup verify latest {from}")).status.success());
    let output = production.ok(&format!("backup prune {from} --keep-last 1 --confirm prune"));
    assert!(output.contains("the newer ones are empty or lack files"), "{output}");
    let output = production.ok(&format!("backup create -n c0 {to} --incremental --dry-run"));
    assert!(output.contains("as an increment to p1"), "{output}");

    let last = format!("p1, the last restorable backup of {owner}");
    assert!(staging.ok(&format!("backup delete p1 {from} --dry-run")).contains(&last));
    let all = format!("backup prune {from} --cluster-id {id} --keep-none");
    let refused = staging.run(&format!("{all} --confirm prune"));
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains(&last));
    assert_eq!(names(&place), ["p1", "p2", "s2"]);
    staging.ok(&format!("{all} --confirm {id}"));
    assert_eq!(names(&place), ["s2"]);

    // The backup that would remain disappears while two questions are open.
    staging.ok(&format!("backup create -n c0 --name s3 {to}"));
    let asking = [("prune --keep-last 1", "prune"), ("delete s2", "s2")].map(|(command, word)| {
        let mut terminal =
            staging.terminal(&format!("backup {command} {from}").split(' ').collect::<Vec<_>>());
        terminal.expect("to continue");
        (terminal, word)
    });
    staging.ok(&format!("backup delete s3 {from} --confirm s3"));
    for (mut terminal, word) in asking {
        assert_eq!(terminal.line(word).expect("DKC-E0620").ends(), 6);
    }
    assert_eq!(names(&place), ["s2"]);
}

#[test]
fn the_empty_backups_of_a_cluster_that_was_created_again_do_not_replace_its_earlier_ones() {
    let loopback = Loopback::running(1);
    let place = loopback.stage.inventory().join("backups");
    for number in 0..30 {
        loopback.ok(&format!("data set -n c0 --namespace app k {number}"));
    }
    let output = loopback.exits("data export -n c0 --namespace ap", 1);
    assert!(output.contains("the export is empty") && output.contains("have keys: app"), "{output}");
    let empty = loopback.stage.state().join("empty.jsonl").display().to_string();
    assert!(
        loopback.ok(&format!("data export -n c0 --prefix x --to {empty}")).contains("the export is empty")
    );
    assert!(loopback.ok(&format!("data import -n c0 {empty}")).contains("nothing is imported"));
    let full = std::fs::File::create("/dev/full").expect("Linux has it");
    let mut export = loopback.stage.program();
    let export =
        export.args(["data", "export", "--namespace", "app"]).stdout(full).output().expect("it runs");
    assert!(String::from_utf8_lossy(&export.stderr).contains("No space left") && !export.status.success());
    loopback.ok("backup create -n c0 --name old --yes");

    loopback.ok("stop cluster -n c0 --yes");
    let plan = loopback.ok("destroy cluster -n c0 --dry-run");
    let word = plan.split("to confirm: ").nth(1).and_then(|rest| rest.split_whitespace().next()).unwrap();
    loopback.ok(&format!("destroy cluster -n c0 --confirm {word}"));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    for name in ["new1", "new2", "new3"] {
        let output = loopback.ok(&format!("backup create -n c0 --name {name} --yes"));
        assert!(output.contains(&format!("{name} is empty")), "{output}");
    }
    let [old, new] = ["old", "new1"].map(|name| {
        let shown = loopback.run(&format!("backup show {name} -o json")).stdout;
        serde_json::from_slice::<Value>(&shown).unwrap()[0]["bootstrap"]["operation"].clone()
    });
    assert!(old.is_string() && new.is_string() && old != new, "{old} and {new}");
    let output = loopback.ok("backup prune -n c0 --keep-last 1 --confirm prune");
    assert!(output.contains("before it was created again"), "{output}");
    let left: Vec<String> = names(&place).into_iter().filter(|name| !name.starts_with('.')).collect();
    assert_eq!(left, ["new1", "new3", "old"]);

    let output = loopback.exits("restore -n c0 --backup new3 --yes", 3);
    assert!(output.contains("new3 is empty") && output.contains("--backup old"), "{output}");
    loopback.ok("restore -n c0 --backup old --yes");
    assert!(loopback.ok("data print -n c0 --namespace app k").contains("29"));

    let id = short_id(&loopback, &place, "old");
    let output = loopback.ok(&format!("backup prune --cluster-id {id} --keep-last 1 --confirm {id}"));
    assert!(output.contains("old, the last restorable backup") && !place.join("old").exists(), "{output}");
}
