//! A cluster remembers the places and the recipients of its backups, also for a new admin host. Nothing is
//! deleted in a place that a script has not named.

use std::fs;

use crate::loopback::Loopback;
use crate::support::shared::free_port;

fn first_row(loopback: &Loopback, line: &str) -> serde_json::Value {
    serde_json::from_str::<serde_json::Value>(&loopback.dkc(&format!("{line} -o json")).ok().stdout).unwrap()
        [0]
    .clone()
}

#[test]
fn backups_are_found_and_stay_encrypted_on_a_new_admin_host() {
    let (first, second) = (Loopback::running(1), Loopback::bare(0));
    let [a, b, away, key] =
        ["a", "b", "away", "key"].map(|name| first.stage.state().join(name).display().to_string());
    let create = |by: &Loopback, name: &str, to: &str| {
        by.ok(&format!("backup create -n c0 --name {name} --to {to} --yes"))
    };
    let recipient = first_row(&first, &format!("backup key {key}"))["recipient"].as_str().unwrap().to_owned();
    let [original, fetched] =
        [&first, &second].map(|admin| admin.stage.inventory().join("backup-recipients.txt"));
    fs::write(original, &recipient).unwrap();
    first.ok("data set -n c0 k v");
    create(&first, "one", &a);
    first.dkc(&format!("backup list --from {b}")).ok().says(&format!("there is no backup in {b}"));

    second.ok("unregister host 127.0.0.1");
    let fetch = format!("fetch --local --data-dir {} 127.0.0.1", first.data());
    second.dkc(&format!("{fetch} --dry-run")).ok().says(&recipient);
    assert!(!fetched.exists());
    second.dkc(&fetch).ok().says(&format!("c0 has backups in {a}"));
    second.dkc("backup verify one").ok().says("one: whole");
    assert!(second.exits("backup verify none", 3).contains(&format!("none was not found in {a}")));
    assert!(create(&second, "two", &b).contains(&format!("one of these keys: {recipient}")));
    let other = first_row(&second, &format!("backup key {key}2"))["recipient"].as_str().unwrap().to_owned();
    fs::write(&fetched, &other).unwrap();
    second.dkc("fetch").ok().says("another operator encrypts");
    assert_eq!(fs::read_to_string(&fetched).unwrap(), other);

    first.ok("fetch");
    let restore = format!("restore -n c0 --into-live --backup latest --identity {key} --dry-run");
    first.dkc(&restore).ok().says(&format!("latest is two in {b}"));
    first.terminal(&["backup", "list"]).expect("two").expect("one").ends();
    assert_eq!(first.ok("backup list -o json").trim(), "[]");

    // If the newest backup is unreachable, `latest` fails instead of choosing an older backup.
    fs::rename(&b, &away).unwrap();
    assert!(first.exits("backup verify latest", 3).contains("may have the newest"));
    first.ok("backup verify one");
    assert!(first.exits(&format!("backup forget --from {a} --yes"), 3).contains("still has backups"));
    first.dkc(&format!("backup forget --from {b} --dry-run")).ok().says("would forget");
    fs::rename(&away, &b).unwrap();

    // The place and the key are enough without any host or inventory.
    let line = format!(
        "restore -n c0 --backup latest --from {b} --identity {key} 127.0.0.1:{} --dry-run",
        free_port()
    );
    Loopback::bare(0).dkc(&line).ok().says("latest is two").says(&format!("list {recipient} in"));

    create(&first, "latest", &a);
    create(&first, "two", &a);
    assert_eq!(first_row(&first, "backup show latest")["name"], "latest");
    assert!(first.exits("backup show two", 3).contains("several places"));
    assert!(first.exits("backup delete one --confirm one", 3).contains(&format!("--from {a}")));
    first.dkc("backup prune --keep-last 1 --confirm prune").ok().says("nothing to remove").says(&a);

    let reported_s = || {
        let text = fs::read_to_string(first.dir("c0-0").join("data/last-backup")).unwrap();
        text.trim().parse::<u64>().unwrap() / 1000
    };
    for name in ["two", "latest", "one"] {
        first.ok(&format!("backup delete {name} --from {a} --confirm {name}"));
    }
    assert_eq!(reported_s(), first_row(&first, "backup show latest")["taken_at_ms"].as_u64().unwrap() / 1000);
    first.ok(&format!("backup delete two --from {b} --confirm two"));
    assert_eq!(reported_s(), 0);
    first.ok("fetch");
    first.dkc("backup list").ok().never_says("another place");
}

#[test]
fn latest_works_again_once_a_place_that_is_gone_is_forgotten() {
    let (loopback, dir) = (Loopback::running(1), tempfile::tempdir().unwrap());
    let [kept, gone] = ["kept", "gone"].map(|name| dir.path().join(name).display().to_string());
    loopback.ok("data set -n c0 k v");
    for (name, place) in [("one", &kept), ("two", &gone)] {
        loopback.ok(&format!("backup create -n c0 --backup {name} --to {place} --yes"));
    }
    fs::remove_dir_all(&gone).unwrap();
    let forget = format!("backup forget --from {gone}");
    assert!(loopback.exits("backup verify latest", 3).contains(&forget));
    loopback.ok(&format!("{forget} --yes"));
    loopback.dkc("backup verify latest").ok().says("latest is one");
}
