//! Tests `backup` and `restore`. Every record of one moment is restored into a cluster of another size,
//! despite any interruption. A damaged or foreign backup, or a target that is already in use, is refused
//! before anything changes.

mod access;
mod alerts;
mod churn;
pub mod client;
mod enable;
pub mod interrupt;
mod node_places;
pub mod point_in_time;
mod round_trip;
mod service;
pub mod standby;
mod strict_bucket;
mod tables;
mod transfers;
mod twins;
pub mod unattended;
#[cfg(debug_assertions)]
mod unfinished_move;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use self::interrupt::{IMPORTS, PAGES, kill_at};
use crate::export::{content, records};
use crate::loopback::Loopback;
use crate::support::cluster::{PACE, bootstrapped_on_disks};
use crate::support::lab::Lab;
use crate::support::shared::free_port;
use crate::support::wait_for;
use crate::support::writer::{acknowledged, end_writer, start_fast_writer, wait_until_acknowledged};

/// Two running clusters. `c0` has records in two namespaces, including many small ones. `c1` is empty and has
/// a different size.
pub struct Two {
    pub loopback: Loopback,
}

impl Two {
    pub fn started(small: u32) -> Two {
        let loopback = Loopback::registered(2);
        let port = free_port();
        loopback.ok(&format!("register cluster -n c1 --replicas 1 --tablets 5 127.0.0.1:{port}"));
        loopback.deploy();
        let two = Two { loopback };
        two.loopback.ok("start cluster -n c0 --yes");
        two.loopback.ok("start cluster -n c1 --yes");
        let from = two.loopback.stage.state().join("from.jsonl");
        let small = (0..small).map(|n| {
            format!(
                "{{\"key\":{{\"text\":\"small-{n}\"}},\"type\":\"string\",\"value\":{{\"text\":\"v\"}}}}\n"
            )
        });
        fs::write(&from, records() + &small.collect::<String>()).unwrap();
        two.loopback.ok(&format!("data import -n c0 {}", from.display()));
        two.loopback.ok("data set -n c0 --namespace other k v --flags 9");
        two
    }

    fn at(&self) -> PathBuf {
        self.loopback.stage.state().join("backups")
    }

    pub fn export(&self, cluster: &str, namespace: &str) -> String {
        let output = self.loopback.run(&format!("data export -n {cluster} --namespace {namespace}"));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    pub fn equal(&self, cluster: &str, namespace: &str, wanted: &str) {
        assert_eq!(content(&self.export(cluster, namespace)), content(wanted), "{cluster} {namespace}");
    }

    /// Writes a file with the recipient of this key, and returns its path.
    pub fn recipients(&self, key: &str) -> String {
        let text = fs::read_to_string(key).unwrap();
        let recipient = text.lines().next().unwrap().trim_start_matches("# public key: ").to_owned();
        let path = self.loopback.stage.state().join("recipients").display().to_string();
        fs::write(&path, recipient).unwrap();
        path
    }
}

#[test]
#[ignore = "needs age"]
fn a_restore_gives_the_same_records_and_a_damaged_or_conflicting_one_changes_nothing() {
    let two = Two::started(0);
    let (loopback, at) = (&two.loopback, two.at());
    let (to, from) = (format!("--to file://{}", at.display()), format!("--from {}", at.display()));
    let create = format!("backup create -n c0 --name one --description 'two words' {to}");
    let output = loopback.ok(&format!("{create} --dry-run"));
    assert!(output.contains("back up a consistent snapshot of c0"), "{output}");
    assert!(output.contains(&format!("undo:   backup delete one {from}")), "{output}");
    assert!(!at.exists(), "a dry run writes nothing");
    loopback.exits(&create, 5);
    loopback.ok(&format!("{create} --yes"));
    assert!(loopback.exits(&format!("{create} --yes"), 4).contains("DKC-E0733"));
    assert!(loopback.ok(&format!("backup list {from}")).contains("two words"));
    assert!(loopback.ok(&format!("backup show one -o json {from}")).contains("\"cluster\": \"c0\""));
    assert!(loopback.ok(&format!("backup verify one {from}")).contains("one: whole"));

    // A damaged, truncated, missing or swapped file is refused, and c1 stays empty.
    let one = at.join("one");
    let chunks: Vec<PathBuf> = fs::read_dir(&one).unwrap().map(|entry| entry.unwrap().path()).collect();
    let chunk = chunks.iter().find(|path| path.extension().is_some_and(|end| end == "zst")).unwrap();
    let manifest = one.join("manifest.json");
    let restore = format!("restore -n c1 --backup one {from} --yes");
    let refused = |path: &Path, change: &dyn Fn(Vec<u8>) -> Vec<u8>| {
        let original = fs::read(path).unwrap();
        fs::write(path, change(original.clone())).unwrap();
        for line in [&format!("backup verify one {from}"), &restore] {
            let output = loopback.exits(line, 4);
            assert!(output.contains("DKC-E0732") && output.contains("nothing changed"), "{output}");
        }
        fs::write(path, original).unwrap();
    };
    refused(chunk, &|mut bytes| {
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        bytes
    });
    refused(chunk, &|bytes| bytes[..bytes.len() - 1].to_vec());
    refused(chunk, &|_| Vec::new());
    let mark = chunk.with_extension("zst.damaged");
    assert!(mark.exists(), "other commands must not offer what verify has found damaged");
    loopback.ok(&format!("backup verify one {from}"));
    assert!(!mark.exists());
    refused(&manifest, &|bytes| String::from_utf8(bytes).unwrap().replace("c0", "c9").into_bytes());
    refused(&manifest, &|bytes| bytes[..bytes.len() / 2].to_vec());
    assert!(loopback.exits(&format!("restore -n c1 --backup none {from} --yes"), 3).contains("DKC-E0313"));
    assert!(
        loopback
            .exits(&format!("restore -n c1 --backup one --namespace none {from}"), 3)
            .contains("DKC-E0313")
    );
    assert!(loopback.exits(&format!("restore -n c0 --backup one {from} --yes"), 4).contains("DKC-E0451"));
    two.loopback.dkc("data export -n c1 --namespace default").says("default has no keys");

    // The backup is encrypted to two keys. Either key opens it, and a third key does not. Without a key, only
    // its checksums can be verified.
    let key = |name: &str| loopback.stage.state().join(name).display().to_string();
    let recipient = |name: &str| {
        let created = loopback.ok(&format!("backup key {} -o json", key(name)));
        let created: serde_json::Value = serde_json::from_str(&created).expect("JSON");
        created[0]["recipient"].as_str().expect("a recipient").to_owned()
    };
    let (mine, team, other) = (recipient("mine"), recipient("team"), recipient("other"));
    loopback.exits(&format!("backup key {}", key("mine")), 4);
    let recipients = loopback.stage.inventory().join("backup-recipients.txt");
    fs::write(&recipients, format!("# team\n{team}\n")).unwrap();
    let seal = |text: &str| format!("backup create -n c0 --backup sealed {to} {text}");
    assert!(loopback.ok(&seal("--dry-run")).contains(&format!("one of these keys: {team}")));
    assert!(loopback.ok(&seal("--dry-run --unencrypted")).contains("the backup is not encrypted"));
    loopback.exits(&seal("--encrypt-to age1short"), 2);
    assert!(loopback.exits(&seal("--encrypt-to /nonexistent"), 1).contains("DKC-E0108"));
    loopback.ok(&seal(&format!("--yes --encrypt-to {mine} --encrypt-to {}", recipients.display())));
    let sealed = at.join("sealed");
    assert!(loopback.ok(&format!("backup show sealed {from}")).contains("encrypted_to"));
    assert!(loopback.ok(&format!("backup verify sealed {from}")).contains("its records were not read"));
    for name in ["mine", "team"] {
        let output = loopback.ok(&format!("backup verify sealed {from} --identity {}", key(name)));
        assert!(output.contains("sealed: whole") && !output.contains("not read"), "{output}");
    }
    let restore_sealed = format!("restore -n c1 --backup sealed {from} --yes");
    assert!(loopback.exits(&restore_sealed, 4).contains("DKC-E0736"));
    let with_identity = |name: &str| format!("{restore_sealed} --identity {}", key(name));
    let output = loopback.exits(&with_identity("other"), 4);
    assert!(
        output.contains("DKC-E0736") && output.contains("nothing changed") && !output.contains(&other),
        "{output}"
    );
    let chunk = fs::read_dir(&sealed).unwrap().map(|entry| entry.unwrap().path());
    let chunk = chunk.filter(|path| path.extension().is_some_and(|end| end == "age")).min().unwrap();
    let original = fs::read(&chunk).unwrap();
    let age =
        Command::new("age").args(["--decrypt", "--identity", &key("mine")]).arg(&chunk).output().unwrap();
    assert_eq!(age.stdout[..4], [0x28, 0xb5, 0x2f, 0xfd], "age itself reads a chunk, and zstd is in it");
    for changed in
        [&original[..original.len() - 1], &original[..40], &[&original[..], b"x"].concat(), &age.stdout]
    {
        fs::write(&chunk, changed).unwrap();
        assert!(loopback.exits(&format!("backup verify sealed {from}"), 4).contains("DKC-E0732"));
        assert!(loopback.exits(&with_identity("mine"), 4).contains("DKC-E0732"));
    }
    fs::write(&chunk, &original).unwrap();
    two.loopback.dkc("data export -n c1 --namespace default").says("default has no keys");

    // Restore one namespace. A further restore is refused, because the cluster is no longer empty.
    assert!(loopback.ok(&format!("restore -n c1 --backup one {from} --dry-run")).contains("store and count"));
    loopback.ok(&format!("restore -n c1 --backup one --namespace other {from} --yes"));
    two.equal("c1", "other", &two.export("c0", "other"));
    two.loopback.dkc("data export -n c1 --namespace default").says("default has no keys");
    assert!(loopback.exits(&restore, 4).contains("it has 1 record\n"));
    loopback.ok("data rm -n c1 --namespace other k");
    loopback.ok(&with_identity("team"));
    two.equal("c1", "default", &records());
    two.equal("c1", "other", &two.export("c0", "other"));

    assert!(loopback.exits(&format!("backup delete one {from} --yes"), 5).contains("--confirm one"));
    loopback.ok(&format!("backup delete one {from} --confirm one"));
    assert!(!one.exists());
    loopback.exits(&format!("backup verify one {from}"), 3);
}

#[test]
fn a_killed_backup_resumes_or_restarts_and_a_killed_restore_gives_the_same_records() {
    let two = Two::started(6000);
    let (loopback, at) = (&two.loopback, two.at());
    let before = two.export("c0", "default");
    let create = |name: &str| format!("backup create -n c0 --backup {name} --to {} --yes", at.display());
    let key = loopback.stage.state().join("key").display().to_string();
    loopback.ok(&format!("backup key {key}"));

    // Kill the command after it has taken its snapshot. Later writes are not part of that snapshot.
    kill_at(PAGES, loopback, "c0", &format!("{} --encrypt-to {}", create("one"), two.recipients(&key)));
    assert!(!at.join("one").exists(), "it was not whole when the shell was killed");
    loopback.ok("data set -n c0 later v");
    loopback.ok("resume --yes");
    loopback.ok(&format!("backup verify one --from {} --identity {key}", at.display()));

    // Servers lose the snapshot when they restart. The backup then starts over and includes the later writes.
    kill_at(PAGES, loopback, "c0", &create("two"));
    loopback.ok("data set -n c0 latest v");
    loopback.ok("restart cluster -n c0 --yes");
    loopback.ok("resume --yes");

    let restore = format!("restore -n c1 --from {} --yes --backup", at.display());
    kill_at(IMPORTS, loopback, "c1", &format!("{restore} one --identity {key}"));
    assert!(!loopback.ok("data count -n c1 -o json").contains("\"records\": 0"));
    loopback.ok("resume --yes");
    two.equal("c1", "default", &before);

    let second = loopback.ok(&format!("backup show two -o json --from {}", at.display()));
    let first = loopback.ok(&format!("backup show one -o json --from {}", at.display()));
    let keys = |shown: &str| -> u64 {
        let shown: serde_json::Value = serde_json::from_str(shown).unwrap();
        let chunks = shown[0]["chunks"].as_array().unwrap().clone();
        chunks.iter().map(|chunk| chunk["keys"].as_u64().unwrap()).sum()
    };
    assert_eq!(keys(&second), keys(&first) + 2, "later and latest");
}

/// The location of a backup that is not stored beside the inventory.
const REMOTE_LOCATION: &str = "'ssh://dkc@10.77.0.14/home/dkc/of c0'";

/// The numbers of the writer's keys in a cluster.
fn numbers(lab: &Lab, cluster: &str) -> BTreeSet<u64> {
    let exported = lab.dkc(&format!("data export -n {cluster} --prefix w:")).ok().stdout;
    let keys = content(&exported).into_keys();
    keys.filter_map(|key| key.split("w:").nth(1)?.trim_end_matches(['"', '}']).parse().ok()).collect()
}

#[test]
#[ignore = "needs root for a lab"]
fn a_backup_under_writes_is_consistent_across_three_servers_and_restores_on_two() {
    let lab = bootstrapped_on_disks();
    lab.dkc(&format!("register cluster -n c1 {PACE} --tablets 5 10.77.0.11:8120 10.77.0.12:8120")).ok();
    lab.dkc("--yes -c 'deploy; start cluster -n c1'").ok();
    // The backup location is a host that is reached with the operator's own ssh, which must know that host's
    // key. Only a registered login can do without that, and the name h4 is not registered.
    let create = format!("backup create -n c0 --backup one --to {REMOTE_LOCATION} --yes");
    lab.dkc(&create.replace("10.77.0.14", "h4")).exits(1).says("Host key verification failed");
    lab.dkc(&format!("backup list --from {REMOTE_LOCATION}")).ok();
    lab.sh("admin", "ssh-keyscan 10.77.0.14 >> /root/.ssh/known_hosts").ok();
    // ssh runs its local command after each login, but not for a session of a shared connection.
    let config = "PermitLocalCommand yes\nLocalCommand echo >> /tmp/logins$ROLE\n";
    fs::write(lab.path_on("admin", "/root/.ssh/config"), config).unwrap();
    let logins = |role: &str| fs::read(lab.path_on("admin", &format!("/tmp/logins{role}"))).unwrap().len();
    start_fast_writer(&lab);
    wait_until_acknowledged(&lab, 300);
    let before = acknowledged(&lab);
    lab.dkc(&format!("{create} --unencrypted")).ok();
    assert_eq!(logins(""), 1);
    wait_for("the connection to end with the shell", Duration::from_secs(60), || {
        (!lab.sh("admin", "ls /tmp").stdout.contains("dkc-ssh-")).then_some(())
    });
    let after = acknowledged(&lab);
    wait_until_acknowledged(&lab, after.len() + 20);
    end_writer(&lab);
    lab.dkc(&format!("backup list --from {REMOTE_LOCATION}")).ok().says("one");
    lab.dkc(&format!("restore -n c1 --backup one --from {REMOTE_LOCATION} --yes")).ok();
    lab.dkc(&format!("backup delete one --from {REMOTE_LOCATION} --confirm one")).ok();
    lab.sh("h4", "ls -A /home/dkc/of\\ c0").ok().prints("");
    let restored = numbers(&lab, "c1");
    // The writer sends the next write only after an acknowledgement, and its keys are spread over all
    // tablets. A consistent snapshot therefore has all numbers up to some point, without gaps.
    let last = *restored.last().expect("records");
    let missing: Vec<u64> = (1..=last).filter(|number| !restored.contains(number)).collect();
    let acknowledged = acknowledged(&lab);
    let lost = missing.iter().filter(|number| acknowledged.contains(number)).count();
    assert_eq!(lost, 0, "the backup has {last}, but not {missing:?}");
    assert!(
        before.iter().all(|number| restored.contains(number)),
        "what was acknowledged before it is in it"
    );
    assert!(numbers(&lab, "c0").len() > restored.len(), "the writer went on");

    let follow = format!("{} backup follow -n c0 --to {REMOTE_LOCATION} --unencrypted", lab.dkc_line());
    lab.sh("admin", &format!("ROLE=follow setsid {follow} </dev/null >/tmp/follow.log 2>&1 &")).ok();
    let list = || lab.dkc(&format!("backup list --from {REMOTE_LOCATION} -o json")).ok().stdout;
    point_in_time::stored_moment_in(list);
    lab.dkc("data set -n c0 followed value").ok();
    let at = point_in_time::stored_moment_in(list);
    lab.dkc(&format!(
        "restore -n c1 --into-live --at {at} --of c0 --from {REMOTE_LOCATION} --key followed --yes"
    ))
    .ok();
    lab.dkc("data print -n c1 followed").ok().says("value");
    lab.dkc(&format!("backup verify c0.changes --from {REMOTE_LOCATION}")).ok().says("whole");
    assert_eq!(logins("follow"), 2, "the follower and its base backup log in once each");
}

#[test]
fn a_backup_with_a_value_that_is_too_large_is_refused_before_a_cluster_is_made() {
    let loopback = Loopback::running(1);
    loopback.ok(&format!("data set -n c0 k {}", "x".repeat(100_001)));
    loopback.ok("backup create -n c0 --backup one --yes");
    let port = free_port();
    let restore = format!("restore -n c1 --backup one 127.0.0.1:{port} --tablets 1 --yes --config");
    assert!(
        loopback.exits(&format!("{restore} value_max_bytes=100000"), 4).contains("value_max_bytes=100001")
    );
    assert!(!loopback.ok("list cluster").contains("c1"));
    loopback.ok(&format!("{restore} value_max_bytes=100001"));
}

#[test]
#[ignore = "needs strace"]
fn a_backup_accepts_a_share_without_directory_sync_but_not_one_whose_sync_fails() {
    let loopback = Loopback::running(1);
    loopback.ok("data set k v");
    for (error, is_taken) in [("EINVAL", true), ("EIO", false)] {
        let share = tempfile::tempdir().unwrap();
        let (share, dkc) = (share.path().display().to_string(), loopback.stage.program());
        let mut strace = std::process::Command::new("strace");
        strace.envs(dkc.get_envs().filter_map(|(name, value)| Some((name, value?))));
        strace.args(["-fqq", "--seccomp-bpf", "-etrace=fsync", &format!("-einject=fsync:error={error}")]);
        strace.args(["-P", &share, "-P", &format!("{share}/b.part")]).arg(dkc.get_program());
        let ran = strace.args(["backup", "create", "--name", "b", "--to", &share, "--yes"]).output().unwrap();
        let output = String::from_utf8_lossy(&ran.stderr);
        assert!(output.contains("INJECTED") && ran.status.success() == is_taken, "{output}");
        assert_eq!(loopback.run(&format!("backup verify b --from {share}")).status.success(), is_taken);
    }
}
