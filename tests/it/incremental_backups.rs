//! Tests that incremental backups store only the changes and restore as well as full backups. The backups
//! that they depend on are never removed, not even by `prune` and `schedule`.

use std::fmt::Write as _;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::applications::LIMIT;
use crate::backup::Two;
use crate::export::content;
use crate::loopback::Loopback;
use crate::support::wait_for;
use crate::transcripts;

/// Returns the total size of the files in a directory.
fn bytes(directory: &Path) -> u64 {
    let entries = fs::read_dir(directory).unwrap();
    entries.map(|entry| entry.unwrap().metadata().unwrap().len()).sum()
}

/// Sets these keys of `small-…` to values of some length.
fn set(loopback: &Loopback, keys: impl Iterator<Item = u32>, value: &str) {
    let mut text = String::new();
    for key in keys {
        let value = format!("{value}-{key}-{:x}", u64::from(key).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        writeln!(text, r#"{{"key":{{"text":"small-{key}"}},"type":"string","value":{{"text":"{value}"}}}}"#)
            .unwrap();
    }
    let from = loopback.stage.state().join("changes.jsonl");
    fs::write(&from, text).unwrap();
    loopback.ok(&format!("data import -n c0 {} --confirm c0", from.display()));
}

/// Runs `backup test` on the newest backup, which is the encrypted increment `six`.
fn check_backup_test(loopback: &Loopback, at: &Path, key: &str) {
    let scratch = tempfile::tempdir().unwrap();
    let is_clean = || fs::read_dir(scratch.path()).unwrap().next().is_none();
    let mut test = loopback.stage.program();
    test.args(["backup", "test", "c0", "--identity", key, "-o", "json"]).env("TMPDIR", scratch.path());
    let recorded = || {
        let mut files = fs::read_dir(loopback.stage.inventory().join("backup-tests")).ok()?;
        files.find_map(|file| {
            serde_json::from_slice::<serde_json::Value>(&fs::read(file.ok()?.path()).ok()?).ok()
        })
    };
    assert!(loopback.exits("backup test -n c0", 4).contains("--identity"));
    assert!(loopback.exits("backup test six", 4).contains("--identity"));
    assert!(
        loopback
            .ok(&format!("backup test six --restore --identity {key} --dry-run"))
            .contains("scratch store needs")
    );
    // On a busy machine, a test may pass before its signal arrives.
    let status = wait_for("an interrupted test", LIMIT, || {
        let _ = fs::remove_dir_all(loopback.stage.inventory().join("backup-tests"));
        let mut shell = test.spawn().unwrap();
        wait_for("the scratch store", LIMIT, || (!is_clean() || recorded().is_some()).then_some(()));
        kill(Pid::from_raw(shell.id() as i32), Signal::SIGINT).unwrap();
        Some(shell.wait().unwrap()).filter(|status| !status.success())
    });
    assert_eq!((status.code(), is_clean(), recorded()), (Some(130), true, None));

    let output = test.output().unwrap();
    assert!(output.status.success() && is_clean(), "{output:?}");
    let rows: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert!(rows[0]["namespaces"] == 2 && rows[0]["keys"].as_u64().unwrap() > 20_000, "{rows}");
    assert!(recorded().is_some_and(|last| last["backup"] == "six" && last["failure"].is_null()));

    let mut killed = loopback.stage.program();
    killed.args(["backup", "test", "c0", "--identity", key, "-o", "jsonl"]).env("TMPDIR", scratch.path());
    let mut shell = killed.stdout(Stdio::piped()).spawn().unwrap();
    let mut events = BufReader::new(shell.stdout.take().unwrap()).lines().map(Result::unwrap);
    let has_server = events.any(|event| event.contains("records stored"));
    shell.kill().unwrap();
    shell.wait().unwrap();
    assert!(has_server);
    wait_for("the removal of the scratch store", LIMIT, || is_clean().then_some(()));

    fs::rename(at.join("five"), at.join(".lost")).unwrap();
    assert_eq!(test.output().unwrap().status.code(), Some(4));
    assert!(recorded().unwrap()["failure"].as_str().unwrap().contains("it is missing"));
    fs::rename(at.join(".lost"), at.join("five")).unwrap();
}

#[test]
fn an_increment_stores_only_changes_restores_everything_and_protects_its_base() {
    let two = Two::started(0);
    let (loopback, at) = (&two.loopback, two.loopback.stage.state().join("backups"));
    set(loopback, 0..20_000, "first");
    let create = |options: &str| {
        loopback.ok(&format!("backup create -n c0 --to {} --yes --backup {options}", at.display()))
    };
    let from = format!("--from {}", at.display());
    assert!(create("one --incremental").contains("it becomes a full one"));

    // Change 1 % of the keys, add some keys and delete some.
    set(loopback, (0..20_000).step_by(100), "second");
    set(loopback, 30_000..30_005, "new");
    loopback.ok("data rm -n c0 small-1 small-2 hash");
    let plan = loopback.ok(&format!("backup create -n c0 --to {} --incremental --dry-run", at.display()));
    assert!(
        plan.contains("as an increment to one") && plan.contains("cannot be restored without it"),
        "{plan}"
    );
    assert!(create("two --incremental").contains("beside those of one"));
    let (full, increment) = (bytes(&at.join("one")), bytes(&at.join("two")));
    assert!(increment * 4 < full, "{increment} of {full} bytes");
    loopback.ok("data set -n c0 later v");
    create("three --parent two");

    // A missing or damaged file affects every backup that needs it.
    let chunk = fs::read_dir(at.join("one")).unwrap().map(|entry| entry.unwrap().path());
    let chunk = chunk.filter(|path| path.extension().is_some_and(|end| end == "zst")).max().unwrap();
    let original = fs::read(&chunk).unwrap();
    fs::write(&chunk, &original[..original.len() - 1]).unwrap();
    for name in ["one", "two", "three"] {
        assert!(loopback.exits(&format!("backup verify {name} {from}"), 4).contains("DKC-E0732"));
    }
    // A new increment does not inherit the damage, whether `verify` has marked the file or not, and even if
    // the file has its recorded size.
    assert!(!create("fresh --incremental").contains("beside those of"));
    loopback.ok(&format!("backup verify fresh {from}"));
    loopback.ok(&format!("backup delete fresh {from} --confirm fresh"));
    fs::remove_file(chunk.with_extension("zst.damaged")).unwrap();
    let mut flipped = original.clone();
    flipped[original.len() / 2] ^= 1;
    fs::write(&chunk, flipped).unwrap();
    assert!(create("repaired --incremental").contains("three cannot be restored, but repaired does not"));
    assert!(loopback.ok(&format!("backup verify repaired {from}")).contains("repaired: whole"));
    loopback.ok(&format!("backup delete repaired {from} --confirm repaired"));
    fs::write(&chunk, &original).unwrap();
    assert!(loopback.ok(&format!("backup verify three {from}")).contains("three: whole"));

    // A backup that another backup needs is not deleted.
    let output = loopback.exits(&format!("backup delete one {from} --confirm one"), 4);
    assert!(output.contains("DKC-E0738") && output.contains("three, two"), "{output}");
    let prune = |options: &str| format!("backup prune {from} {options}");
    assert!(loopback.exits(&prune(""), 2).contains("no rule says what to keep"));
    let plan = loopback.ok(&prune("--keep-last 1 --dry-run --exit-code"));
    let line =
        |name: &str| plan.lines().find(|line| line.starts_with(name)).unwrap_or_else(|| panic!("{plan}"));
    assert!(line("three").contains("last") && line("one").contains("needed by t"), "{plan}");
    assert!(line("two").contains("needed by three"), "{plan}");

    // Without the parent's digests, the next backup is larger but still complete. A backup that is encrypted
    // to another recipient is a full backup.
    for file in fs::read_dir(at.join("one")).unwrap().map(|entry| entry.unwrap().path()) {
        if file.extension().is_some_and(|end| end == "blocks") {
            fs::write(file, "spoilt").unwrap();
        }
    }
    create("four --incremental");
    assert!(bytes(&at.join("four")) * 2 > full);
    let key = loopback.stage.state().join("key").display().to_string();
    loopback.ok(&format!("backup key {key}"));
    let sealed = format!("--encrypt-to {}", two.recipients(&key));
    let other =
        loopback.exits(&format!("backup create -n c0 --to {} --parent four {sealed}", at.display()), 4);
    assert!(other.contains("other recipients"), "{other}");
    assert!(create(&format!("five --incremental {sealed}")).contains("it becomes a full one"));
    set(loopback, 0..30, "third");
    create(&format!("six --incremental {sealed}"));
    assert!(bytes(&at.join("six")) * 4 < bytes(&at.join("five")));

    let wanted = two.export("c0", "default");
    assert!(content(&wanted).len() > 19_900);
    loopback.ok(&format!("restore -n c1 --backup six {from} --identity {key} --yes"));
    two.equal("c1", "default", &wanted);
    two.equal("c1", "other", &two.export("c0", "other"));

    check_backup_test(loopback, &at, &key);

    // A backup that was abandoned long ago is pruned too. Files that other programs put there stay.
    let manifest = loopback.ok(&format!("backup show one {from} -o json"));
    let manifest: serde_json::Value = serde_json::from_str(&manifest).unwrap();
    let mut unfinished = serde_json::json!({ "cut": 1, "parts": [], "done": [], "manifest": manifest[0] });
    unfinished["manifest"]["taken_at_ms"] = 5.into();
    fs::create_dir(at.join("given-up.part")).unwrap();
    fs::write(at.join("given-up.part/progress.json"), unfinished.to_string()).unwrap();
    fs::create_dir(at.join("thesis")).unwrap();
    transcripts::play(Path::new("tests/transcripts/running/prune.dkc"), &loopback.stage);
    loopback.exits(&prune("--keep-last 1 --yes"), 5);
    loopback.ok(&prune("-n c0 --keep-last 1 --confirm prune"));
    let mut left: Vec<String> =
        fs::read_dir(&at).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    left.sort();
    assert_eq!(left, ["five", "six", "thesis"]);
    assert!(loopback.ok(&format!("backup verify six {from} --identity {key}")).contains("six: whole"));
    assert!(loopback.ok(&prune("--keep-last 1 --confirm prune")).contains("nothing to remove"));
}

#[test]
#[ignore = "needs systemd"]
fn a_schedule_is_a_timer_and_a_service_that_systemd_accepts() {
    let loopback = Loopback::registered(1);
    let units = loopback.stage.state().join("units");
    let line = |options: &str| format!("backup schedule {options} --units {}", units.display());
    let daily = line("-n c0 --every daily --to '/mnt/my backups' --keep-daily 7 --incremental");
    assert!(loopback.exits(&line("-n c9 --every daily"), 3).contains("c9 is not registered"));
    loopback.exits(&line("-n c0"), 2);
    assert!(loopback.ok(&format!("{daily} --dry-run")).contains("OnCalendar=daily"));
    loopback.exits(&daily, 5);
    assert!(!units.exists(), "nobody said yes");
    loopback.ok(&format!("{daily} --yes"));
    let listed = loopback.ok(&line("list"));
    assert!(listed.contains("daily") && listed.contains("backup prune -n c0"), "{listed}");

    assert!(
        loopback
            .exits(&line("-n c0 --every 'every full moon' --yes"), 2)
            .contains("not a calendar time of systemd")
    );
    let verify = |unit: &str| {
        let ran = Command::new("systemd-analyze").arg("verify").arg(units.join(unit)).output();
        let ran = ran.expect("tests/install installs systemd-analyze");
        let output = String::from_utf8_lossy(&ran.stderr).into_owned();
        assert!(ran.status.success() && !output.contains("dkc-backup"), "{unit}: {output}");
    };
    verify("dkc-backup-c0.service");
    verify("dkc-backup-c0.timer");

    // The service runs commands of this program.
    let service = fs::read_to_string(units.join("dkc-backup-c0.service")).unwrap();
    let commands: Vec<&str> = service.lines().filter_map(|line| line.strip_prefix("ExecStart=")).collect();
    assert_eq!(commands.len(), 2, "{service}");
    assert!(commands[0].contains("--retries 3"), "{service}");
    for (command, status, expected) in [(commands[0], 4, "DKC-E0440"), (commands[1], 0, "nothing to remove")]
    {
        let (program, options) = command.split_once(' ').unwrap();
        assert!(Path::new(program).exists());
        assert!(loopback.exits(options, status).contains(expected), "{command}");
    }

    // A schedule with another time replaces the existing one. A schedule from another inventory does not.
    loopback.ok(&line("-n c0 --every 'Mon..Fri 02:30' --yes"));
    assert!(loopback.ok(&line("list -o json")).contains("\"every\": \"Mon..Fri 02:30\""));
    let other = Loopback::registered(1);
    let taken = other.exits(&line("-n c0 --every daily --yes"), 1);
    assert!(taken.contains("DKC-E0737") && taken.contains("of another inventory"), "{taken}");
    let kept = other.exits(&line("remove -n c0 --yes"), 5);
    assert!(kept.contains("of another inventory") && kept.contains("--confirm c0"), "{kept}");
    loopback.exits(&line("remove -n c1 --yes"), 3);
    loopback.ok(&line("remove -n c0 --yes"));
    assert_eq!(fs::read_dir(&units).unwrap().count(), 0);
}

#[test]
fn a_failed_backup_is_retried_a_bounded_number_of_times() {
    let loopback = Loopback::running(1);
    // A file occupies the path of the backup directory.
    let obstacle = loopback.stage.state().join("share");
    fs::write(&obstacle, "").unwrap();
    let create =
        |options: &str| format!("backup create -n c0 --name b --to {} --yes {options}", obstacle.display());
    assert!(!loopback.exits(&create(""), 1).contains("retry"));
    let failed = loopback.exits(&create("--retries 2 --retry-pause 1ms"), 1);
    assert_eq!(failed.matches("error[").count(), 3, "{failed}");

    let after_first_failure = |options: &str, action: &dyn Fn(u32)| {
        let mut command = loopback.stage.program();
        command.args(shlex::split(&create(options)).unwrap()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut shell = command.spawn().unwrap();
        let mut lines = BufReader::new(shell.stderr.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.contains("retry 1 of")));
        action(shell.id());
        lines.for_each(drop);
        shell.wait().unwrap().code()
    };
    let stop = |pid: u32| kill(Pid::from_raw(pid as i32), Signal::SIGINT).unwrap();
    assert_eq!(after_first_failure("--retries 1", &stop), Some(130));
    let repair = |_| fs::remove_file(&obstacle).unwrap();
    assert_eq!(after_first_failure("--retries 100 --retry-pause 500ms", &repair), Some(0));
    loopback.ok(&format!("backup verify b --from {}", obstacle.display()));
    assert!(
        !loopback.exits(&create("--retries 1 --retry-pause 1ms"), 4).contains("retry 1"),
        "a refusal is final"
    );
}

#[test]
fn status_reports_a_missing_backup_until_resume_completes_the_failed_one() {
    let loopback = Loopback::running(1);
    let place = loopback.stage.state().join("share");
    // A file occupies the path of the work directory, so the only step fails.
    let obstacle = place.join("b.part");
    fs::create_dir_all(&place).unwrap();
    fs::write(&obstacle, "").unwrap();
    let create = format!("backup create -n c0 --name b --to {} --yes", place.display());
    loopback.dkc(&create).exits(1).says("resume op-");
    loopback.dkc("status").ok().says("Backups: none");
    fs::remove_file(&obstacle).unwrap();
    loopback.ok("resume --yes");
    loopback.ok(&format!("backup verify b --from {}", place.display()));
    loopback.dkc("status").ok().says("Backups: ").never_says("Backups: none");
    loopback.exits("resume --yes", 3);
}

#[test]
fn the_latest_backup_fills_a_cluster_that_was_created_again() {
    let loopback = Loopback::running(1);
    loopback.ok("data set kept yes");
    loopback.ok("backup create -n c0 --name full --yes");
    loopback.ok("destroy cluster -n c0 --confirm c0@g4");
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("backup create -n c0 --name empty --yes");
    loopback.dkc("restore -n c0 --backup latest --yes").ok().says("empty is skipped");
    loopback.dkc("data get kept").ok().says("yes");
}
