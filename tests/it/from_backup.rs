//! Tests creating a new cluster from a backup in one plan, with `restore` and a list of members, or with
//! `launch`. After any interruption, `resume` or the same command completes the work. A damaged backup
//! changes nothing.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::export::{content, records};
use crate::kill_and_resume::kill_after_each_step;
use crate::loopback::Loopback;
use crate::support::cluster::{exchange, preinstall_on};
use crate::support::lab::Lab;
use crate::support::shared::free_port;
use crate::support::wait_for;

/// The file of a chunk of this backup.
fn chunk(backup: &Path) -> PathBuf {
    let files = fs::read_dir(backup).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|end| end == "zst")).min().expect("a chunk")
}

fn damage(file: &Path) -> Vec<u8> {
    let original = fs::read(file).unwrap();
    let mut damaged = original.clone();
    damaged[original.len() / 2] ^= 1;
    fs::write(file, damaged).unwrap();
    original
}

#[test]
fn a_restore_into_new_members_is_killed_after_each_step_and_ends_in_the_same_records() {
    let loopback = Loopback::running(1);
    let from = loopback.stage.state().join("from.jsonl");
    fs::write(&from, records()).unwrap();
    loopback.ok(&format!("data import -n c0 {}", from.display()));
    loopback.ok("data set -n c0 --namespace other k v");
    loopback.ok("token issue -n c0 --yes");
    loopback.ok("backup create -n c0 --backup one --yes");

    let port = free_port();
    let line = format!("restore -n c1 --backup one --replicas 1 --tablets 3 127.0.0.1:{port}");
    let chunk = chunk(&loopback.stage.inventory().join("backups/one"));
    let (original, before) = (damage(&chunk), loopback.ok("history -o json"));
    let text = loopback.exits(&format!("{line} --yes"), 4);
    assert!(text.contains("DKC-E0732") && text.contains("nothing changed"), "{text}");
    fs::write(&chunk, original).unwrap();
    assert!(
        loopback.exits("restore -n c1 --backup one --replicas 1", 2).contains("restore needs <HOST:PORT>")
    );
    let plan = loopback.exits(&format!("{line} --dry-run --exit-code"), 10);
    assert!(plan.contains("create the ring through c1-0") && plan.contains("c1 begins with"), "{plan}");
    assert_eq!(
        loopback.ok("history -o json"),
        before,
        "neither a refusal nor a dry run writes the inventory"
    );
    assert!(!fs::exists(format!("{}/c1-0", loopback.data())).unwrap());

    let steps = kill_after_each_step(&loopback, &format!("{line} --yes"));
    assert!(steps > 10, "only {steps} steps");
    let export = |cluster: &str, namespace: &str| {
        let output = loopback.run(&format!("data export -n {cluster} --namespace {namespace}"));
        content(&String::from_utf8(output.stdout).unwrap())
    };
    assert_eq!(export("c1", "default"), content(&records()));
    assert_eq!(export("c1", "other"), export("c0", "other"));
    let tokens = |cluster: &str| loopback.ok(&format!("token list -n {cluster}")).matches("alive").count();
    assert_eq!((tokens("c0"), tokens("c1")), (1, 0), "a token is of the cluster that issued it");
    loopback.ok("data set -n c1 later v");
    assert!(loopback.ok(&format!("{line} --yes")).contains("nothing to do"));
    assert!(loopback.ok("data print -n c1 later").contains('v'), "nothing was restored twice");
    let text = loopback.exits(&format!("{} --namespace other --yes", line), 4);
    assert!(text.contains("DKC-E0451"), "{text}");

    // Create the cluster again, with only some of the keys.
    let plan = loopback.ok("destroy cluster -n c1 --dry-run");
    let word = plan.split_whitespace().find(|word| word.starts_with("c1@g")).expect("a word to confirm");
    loopback.ok(&format!("destroy cluster -n c1 --confirm {word}"));
    assert!(loopback.exits(&format!("{line} --prefix no-such --yes"), 3).contains("DKC-E0313"));
    loopback.ok(&format!("{line} --prefix large- --prefix pla --yes"));
    let mut wanted = content(&records());
    wanted.retain(|key, _| key.contains("\"large-") || key.contains("\"plain"));
    assert_eq!((export("c1", "default"), wanted.len()), (wanted, 3));
    assert_eq!(export("c1", "other").len(), 0);
}

#[test]
#[ignore = "needs root for a lab"]
fn a_cluster_is_launched_with_a_backup_on_three_hosts_and_its_slave_starts_last() {
    let lab = Lab::up(5, &[]);
    lab.dkc("register host --accept-new 10.77.0.11").ok();
    lab.dkc("register host --accept-new --group rack1 10.77.0.12 10.77.0.13 10.77.0.14").ok();
    lab.dkc("register host --accept-new --group apps 10.77.0.15").ok();
    preinstall_on(&lab, &["h1"]);
    lab.dkc("launch cluster -n c0 --servers 1 --from 10.77.0.11 --yes").ok();
    let sets: Vec<String> = (0..50).map(|key| format!("data set -n c0 user:{key} v{key}")).collect();
    lab.dkc(&format!("-c '{}'", sets.join("; "))).ok();
    lab.dkc("backup create -n c0 --backup one --yes").ok();

    let line = "launch cluster -n c1 --servers 3 --from @rack1 --slaves @apps --backup one";
    let before = lab.dkc("history -o json").ok().stdout;
    let chunk = "$(ls /root/inventory/backups/one/*.zst | head -n 1)";
    let spoil = format!("cp {chunk} /root/whole && printf x | dd of={chunk} bs=1 seek=20 conv=notrunc");
    lab.sh("admin", &spoil).ok();
    lab.dkc(&format!("{line} --yes")).exits(4).says("DKC-E0732").says("nothing changed");
    assert_eq!(lab.dkc("history -o json").ok().stdout, before);
    lab.sh("h2", r#"test -z "$(ls -A /var/lib/dkc | grep -vx lost+found)""#).ok();
    lab.sh("admin", &format!("cp /root/whole {chunk}")).ok();
    preinstall_on(&lab, &["h2", "h3", "h4", "h5"]);

    // Kill the shell once a server is running. The same command then continues with the hosts that were
    // already chosen.
    let dkc = lab.dkc_line();
    lab.sh("admin", &format!("setsid {dkc} {line} --yes >/root/said 2>&1 & echo $! >/root/shell")).ok();
    wait_for("a server of c1", Duration::from_secs(60), || {
        let shown = lab.dkc("show instance").stdout;
        shown.lines().any(|line| line.starts_with("c1-") && line.contains("running")).then_some(())
    });
    lab.sh("admin", "kill -KILL $(cat /root/shell)");
    lab.dkc(&format!("{line} --yes")).ok();
    lab.dkc("status cluster -n c1 --short").ok().prints("c1: running");
    let counted = lab.dkc("data count -n c1 -o json").ok().stdout;
    assert!(counted.contains("\"records\": 50"), "{counted}");
    assert_eq!(exchange(&lab, "h5", 11211, "get user:7\r\nquit\r\n"), "VALUE user:7 0 2\r\nv7\r\nEND\r\n");
}
