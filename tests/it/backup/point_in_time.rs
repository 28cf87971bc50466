//! `backup follow`, `restore --at`, `restore --into-live` and `data watch` on real clusters.

use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use dkc::moment;
use dkc_archive::continuous::MARKER_REACH_MS;
use dkc_platform::clock::now_ms;
use serde_json::{Value, json};

use super::client::{Answer, Client, words};
use super::interrupt::kill_command_when;
use super::round_trip::{Seen, change_large_keys, fill};
use crate::applications::{LIMIT, ask, slaves};
use crate::export::content;
use crate::host_variants::word_after;
use crate::loopback::Loopback;
use crate::recover::Ring;
use crate::support::shared::free_port;
use crate::support::{Signal, send_signal, wait_for, wait_for_slowly};

const ACCOUNTS: usize = 20;

/// Registers a cluster `c1` of another shape than `c0`, and starts both. Returns the Redis and the memcached
/// port of a slave of each.
pub fn two_clusters(loopback: &Loopback) -> [(String, String); 2] {
    loopback.ok(&format!("register cluster -n c1 --replicas 1 --tablets 3 127.0.0.1:{}", free_port()));
    let ports = [0, 1].map(|id| {
        let (redis, memcached) = (free_port().to_string(), free_port().to_string());
        loopback.ok(&format!("register slave -n c{id} --host 127.0.0.1 --id {id}"));
        loopback.ok(&format!("register pair --id {id} --protocol redis --spread --listen 127.0.0.1:{redis}"));
        loopback.ok(&format!("register pair --id {id} --listen 127.0.0.1:{memcached}"));
        (redis, memcached)
    });
    loopback.deploy();
    for id in [0, 1] {
        loopback.ok(&format!("start cluster -n c{id} --yes"));
        loopback.ok(&format!("start slave --id {id} --yes"));
    }
    ports
}

/// A running `backup follow`.
pub struct Follower(Child);

impl Follower {
    pub fn start(loopback: &Loopback, options: &str) -> Follower {
        let args = shlex::split(&format!("backup follow -n c0 {options}")).unwrap();
        Follower::of(loopback.stage.program().args(args))
    }

    pub fn of(command: &mut Command) -> Follower {
        Follower(command.stdin(Stdio::null()).spawn().unwrap())
    }

    pub fn stop(mut self) {
        send_signal(self.0.id(), Signal::SIGINT);
        assert!(self.0.wait().unwrap().success());
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub fn rows(loopback: &Loopback, line: &str) -> Vec<Value> {
    let output = loopback.run(&format!("{line} -o json"));
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

/// Returns the start and the end of each window in the JSON output of `backup list`.
pub fn windows_in(listed: &str) -> Vec<(String, String)> {
    let window =
        |row: &Value| Some((row["window"]["from"].as_str()?.into(), row["window"]["to"].as_str()?.into()));
    let rows: Vec<Value> = serde_json::from_str(listed).unwrap_or_else(|_| panic!("{listed}"));
    rows.iter().filter_map(window).collect()
}

fn list(loopback: &Loopback) -> String {
    String::from_utf8(loopback.run("backup list -o json").stdout).unwrap()
}

pub fn windows(loopback: &Loopback) -> Vec<(String, String)> {
    windows_in(&list(loopback))
}

/// Waits until a marker after this call can be restored, and returns its time. `list` returns the JSON output
/// of `backup list`.
pub fn stored_moment_in(list: impl Fn() -> String) -> String {
    // A marker's time may be taken a moment after its position.
    let now = moment::text(now_ms() + 200);
    wait_for_slowly("the backup to catch up", LIMIT, || {
        windows_in(&list()).pop().map(|(_, to)| to).filter(|to| *to > now)
    })
}

pub fn stored_moment(loopback: &Loopback) -> String {
    stored_moment_in(|| list(loopback))
}

/// Moves money between accounts in different tablets. A transfer is noted before it starts and after it ends,
/// so the money of a real state adds up, apart from the one transfer that the notes show as unfinished.
fn transfer_until(redis: &mut Client, is_over: &AtomicBool) {
    for number in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let [from, to] = [number, number * 7 + 3].map(|it: usize| format!("account{}", it % ACCOUNTS));
        for args in
            [words!["INCR", "begun"], words!["DECR", from], words!["INCR", to], words!["INCR", "ended"]]
        {
            redis.ok(args);
        }
    }
}

fn number(redis: &mut Client, key: &str) -> i64 {
    match redis.ok(words!["GET", key]) {
        Answer::Nil => 0,
        text => String::from_utf8_lossy(text.text()).parse().unwrap(),
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_restore_to_the_second_before_a_flush_under_load_has_every_type() {
    let loopback = Loopback::registered(2);
    let [(source_port, source_items), (target_port, target_items)] = two_clusters(&loopback);
    let (mut source, mut target) = (Client::to(&source_port), Client::to(&target_port));
    let key = loopback.stage.state().join("key").display().to_string();
    let recipient = dkc_archive::seal::make_identity(key.as_ref()).unwrap();
    let encrypted = format!("--encrypt-to {recipient}");
    let follower = Follower::start(&loopback, &encrypted);
    stored_moment(&loopback);
    fill(&mut source, &source_items);
    ask(&source_port, "acl setuser shop on >word ~shop:* +@read");
    ask(
        &source_port,
        "function load \"#!lua name=l\nredis.register_function('seven', function() return 7 end)\"",
    );
    // A follower that was killed continues its window, and a scheduled backup serves as a later base.
    drop(follower);
    let follower = Follower::start(&loopback, &encrypted);
    loopback.ok(&format!("backup create -n c0 --name later {encrypted} --yes"));
    change_large_keys(&mut source);
    let (wanted, filled_at) = (Seen::through(&mut source, &source_items), stored_moment(&loopback));
    assert!(loopback.ok("status cluster -n c0").contains("s behind"));

    let is_over = AtomicBool::new(false);
    let flushed_at_ms = std::thread::scope(|scope| {
        scope.spawn(|| transfer_until(&mut Client::to(&source_port), &is_over));
        wait_for("transfers", LIMIT, || (number(&mut source, "ended") > 20).then_some(()));
        stored_moment(&loopback);
        let flushed_at_ms = now_ms();
        source.ok(words!["FLUSHALL"]);
        stored_moment(&loopback);
        is_over.store(true, Ordering::Relaxed);
        flushed_at_ms
    });
    follower.stop();
    assert_eq!(windows(&loopback).len(), 1);
    loopback.ok("backup prune --keep-last 1 --confirm prune");

    assert!(loopback.exits(&format!("restore -n c1 --at {filled_at} --yes"), 4).contains("--identity"));
    let output = loopback.exits(&format!("restore -n c1 --at '2 hours ago' --identity {key} --yes"), 3);
    assert!(output.contains("it has every moment from"), "{output}");
    let output = loopback.ok(&format!("restore -n c1 --at {filled_at} --identity {key} --yes"));
    assert!(output.contains(&format!("chose the state of c0 at {filled_at}")), "{output}");
    Seen::through(&mut target, &target_items).assert_equals(&wanted);
    wait_for("the library", LIMIT, || (ask(&target_port, "fcall seven 0") == "7").then_some(()));
    assert!(ask(&target_port, "acl users").contains("shop"));

    let live = format!("--into-live --namespace default --as-namespace default-1 --identity {key} --yes");
    loopback.ok(&format!("restore -n c0 --at {} {live}", moment::text(flushed_at_ms - 1)));
    source.ok(words!["SELECT", "1"]);
    let (begun, ended) = (number(&mut source, "begun"), number(&mut source, "ended"));
    let sum: i64 = (0..ACCOUNTS).map(|account| number(&mut source, &format!("account{account}"))).sum();
    assert!(
        ended > 20 && (begun == ended && sum == 0 || begun == ended + 1 && (-1..=0).contains(&sum)),
        "{begun} {ended} {sum}"
    );
    assert!(
        !rows(&loopback, "backup list").iter().any(|row| row["backup"].as_str().unwrap().starts_with("at-")),
        "the temporary backups are gone"
    );
}

#[test]
#[ignore = "needs much processor time"]
fn consumers_continue_after_a_restart_and_get_a_gap_in_a_recreated_cluster() {
    let loopback = Loopback::running(1);
    let watch = |from: &str| format!("data watch -n c0 --once --from {from}");
    let position = || {
        let marker: Value = serde_json::from_slice(&loopback.run("data watch -n c0 --once").stdout).unwrap();
        marker["position"].as_str().unwrap().to_owned()
    };
    let follow = || {
        let follower = Follower::start(&loopback, "");
        stored_moment(&loopback);
        follower.stop();
        windows(&loopback).len()
    };
    follow();
    let start = position();
    loopback.ok("data set -n c0 before-restart v");
    loopback.ok("restart cluster -n c0 --yes");
    loopback.ok("data set -n c0 after-restart v");
    let events = String::from_utf8(loopback.run(&watch(&start)).stdout).unwrap();
    assert!(events.contains("before-restart") && events.contains("after-restart"), "{events}");
    // A file of an earlier version that names another chain must not cost a new base.
    let stale = loopback.stage.inventory().join("backups/c0.changes/history.json");
    std::fs::write(stale, r#"{"chain":1,"history":7}"#).unwrap();
    assert_eq!(follow(), 1);

    let old = position();
    loopback.ok("stop cluster -n c0 --yes");
    let plan = loopback.ok("destroy cluster -n c0 --dry-run");
    loopback.ok(&format!("destroy cluster -n c0 --confirm {}", word_after(&plan, "to confirm: ")));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    position();
    // An old position has no history. It is accepted once the new cluster has passed it.
    let ((as_released, _), mut keys) = (old.split_once('.').unwrap(), 0..);
    wait_for("the old position", LIMIT, || {
        loopback.ok(&format!("data set -n c0 new{} v", keys.next().unwrap()));
        loopback.run(&watch(as_released)).status.success().then_some(())
    });
    assert!(loopback.exits(&watch(&old), 1).contains("no longer has all changes"));
    assert_eq!(follow(), 2);
}

#[test]
fn launch_reaches_the_last_stored_moment_and_a_plain_backup_names_what_it_leaves_out() {
    let loopback = Loopback::running(1);
    loopback.ok("data set early 1");
    let _follower = Follower::start(&loopback, "");
    stored_moment(&loopback);
    loopback.ok("data set late 2");
    stored_moment(&loopback);
    crate::support::program::preinstall(&loopback.register_second_host());
    let launch = format!("launch c2 127.0.0.2 --no-slaves --port {}", free_port());
    loopback.dkc(&format!("{launch} --backup latest --dry-run")).ok().says("use --at latest");
    loopback.ok(&format!("{launch} --at latest --yes"));
    loopback.dkc("data get -n c2 late").ok().says(r#"=> "2""#);
    assert!(!list(&loopback).contains("at-"));
}

#[test]
fn a_copy_that_is_too_large_for_the_feed_does_not_end_the_restore_window() {
    let loopback = Loopback::registered(1);
    loopback.ok("modify config -c c0 feed_buffer_bytes=1MiB");
    let [(port, _), (target, _)] = two_clusters(&loopback);
    let (mut source, mut target) = (Client::to(&port), Client::to(&target));
    (0..100_u8).for_each(|number| drop(source.ok(words!["RPUSH", "{k}large", [number; 10_000]])));
    let _follower = Follower::start(&loopback, "");
    stored_moment(&loopback);
    source.ok(words!["COPY", "{k}large", "{k}copy"]);
    source.ok(words!["LPOP", "{k}copy"]);
    source.ok(words!["RENAME", "{k}copy", "{k}renamed"]);
    // The key changes before and after the follower's snapshot, and each change must be applied once.
    stored_moment_in(|| {
        Client::to(&port).ok(words!["RPUSH", "{k}renamed", "more"]);
        list(&loopback)
    });
    let moment = stored_moment(&loopback);
    assert_eq!(rows(&loopback, "backup list").len(), 2, "there is one base and one window");
    loopback.ok(&format!("restore -n c1 --at {moment} --yes"));
    assert!(target.dump() == source.dump());
}

/// Finds the check of the continuous backup in the JSON output of `status`.
fn check_in(status: &Value) -> Option<&Value> {
    match status {
        Value::Object(fields) if fields.contains_key("consumers") => status["consumers"][0].get("check"),
        Value::Object(fields) => fields.values().find_map(check_in),
        Value::Array(items) => items.iter().find_map(check_in),
        _ => None,
    }
}

/// Waits until `status` reports a window that reaches past this call, in a check that `is_wanted` accepts.
fn reported_check(loopback: &Loopback, text: &str, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let after_ms = now_ms() + 200;
    wait_for_slowly(text, LIMIT, || {
        let status: Value =
            serde_json::from_slice(&loopback.run("status cluster -n c0 -o json").stdout).ok()?;
        let check = check_in(&status)?;
        (check["window"]["to_ms"].as_u64()? > after_ms && is_wanted(check)).then(|| check.clone())
    })
}

/// Returns the newest hole with this cause.
fn hole<'c>(check: &'c Value, cause: &str) -> Option<&'c Value> {
    check["window"]["holes"].as_array()?.iter().rfind(|hole| hole["cause"] == cause)
}

/// Restores the key `k` from a moment into the live cluster, and returns its value.
fn restored_value(loopback: &Loopback, options: &str) -> String {
    loopback.ok(&format!("restore -n c0 --into-live --key k {options} --yes"));
    loopback.ok("data print -n c0 k")
}

#[test]
#[ignore = "needs much processor time"]
fn status_shows_an_absent_follower_and_removed_files_and_the_follower_repairs_the_backup() {
    let loopback = Loopback::running(1);
    loopback.ok("data set -n c0 k early");
    let follower = Follower::start(&loopback, "");
    reported_check(&loopback, "the first window", |_| true);
    assert!(loopback.ok("status cluster -n c0").contains("restorable"));
    follower.stop();
    loopback.ok("data set -n c0 k meanwhile");
    std::thread::sleep(std::time::Duration::from_millis(MARKER_REACH_MS + 1_000));
    let away_at = moment::text(now_ms());
    let follower = Follower::start(&loopback, "");
    let check = reported_check(&loopback, "the hole", |check| hole(check, "no_markers").is_some());
    let output = loopback.exits(&format!("restore -n c0 --into-live --at {away_at} --yes"), 3);
    let before = moment::text(hole(&check, "no_markers").unwrap()["from_ms"].as_u64().unwrap());
    assert!(output.contains("backup follow was away") && output.contains(&before), "{output}");
    assert!(list(&loopback).contains(&format!("except between {before}")));

    let backups = loopback.stage.inventory().join("backups");
    let files = std::fs::read_dir(backups.join("c0.changes")).unwrap().map(|it| it.unwrap().path());
    let with_changes: Vec<_> = files.filter(|it| it.extension().is_some_and(|it| it == "changes")).collect();
    stored_moment(&loopback);
    with_changes.iter().for_each(|file| std::fs::remove_file(file).unwrap());
    let check = reported_check(&loopback, "a new base", |check| {
        check["lost_ms"].is_u64() && check["problem"].is_null()
    });
    let first_loss_ms = check["lost_ms"].as_u64();
    assert!(hole(&check, "missing_files").is_some(), "{check}");

    let removed_ms = now_ms();
    std::fs::rename(&backups, backups.with_extension("removed")).unwrap();
    let check = reported_check(&loopback, "another base", |check| check["lost_ms"].as_u64() > first_loss_ms);
    assert!(check["window"]["from_ms"].as_u64() > Some(removed_ms), "{check}");
    follower.stop();
    loopback.ok("data set -n c0 k late");
    assert!(restored_value(&loopback, "--at latest").contains("meanwhile"));
}

#[test]
#[ignore = "needs much processor time"]
fn a_running_follower_survives_destroy_and_recover_and_each_history_stays_restorable() {
    let ring = Ring::started(2);
    let loopback = &ring.loopback;
    loopback.ok("data set -n c0 k destroyed");
    // The old history must be longer than the new one at its base, so that the positions show the restart.
    (0..8).for_each(|number| drop(loopback.ok(&format!("data set -n c0 filler{number} v"))));
    let follower = Follower::start(loopback, "");
    reported_check(loopback, "the first window", |_| true);
    loopback.ok("stop cluster -n c0 --yes --confirm c0");
    let plan = loopback.ok("destroy cluster -n c0 --dry-run");
    loopback.ok(&format!("destroy cluster -n c0 --confirm {}", word_after(&plan, "to confirm: ")));
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    let check = reported_check(loopback, "the new history", |check| hole(check, "recreated").is_some());
    let end = moment::text(hole(&check, "recreated").unwrap()["from_ms"].as_u64().unwrap());
    let output = loopback.exits("restore -n c0 --at latest --yes", 3);
    assert!(output.contains("c0 had no keys at that moment") && output.contains(&end), "{output}");
    assert!(restored_value(loopback, &format!("--at {end}")).contains("destroyed"));

    let old_id = rows(loopback, "backup list").pop().unwrap()["cluster_id"].as_str().unwrap().to_owned();
    stored_moment(loopback);
    ring.wait_until_caught_up(&[0, 1]);
    ring.kill(&[0, 1]);
    std::fs::remove_dir_all(ring.dir(1)).unwrap();
    let plan = loopback.ok("recover -n c0 --dry-run");
    loopback.ok(&format!("recover -n c0 --confirm {}", word_after(&plan, "to confirm: ")));
    loopback.ok("data set -n c0 k recovered");
    reported_check(loopback, "the window of the new cluster", |_| true);
    follower.stop();
    assert!(restored_value(loopback, &format!("--at latest --of {old_id}")).contains("destroyed"));
    let by_short_id = format!("restore -n c0 --into-live --at latest --of {} --dry-run", &old_id[..8]);
    assert!(loopback.ok(&by_short_id).contains("chose the state of c0"));
    assert!(restored_value(loopback, "--at latest").contains("recovered"));

    // The two clusters now share a name and a place.
    assert!(loopback.ok("backup delete c0.changes --confirm c0.changes").contains("of other clusters"));
    assert!(loopback.exits("restore -n c0 --into-live --at latest --yes", 3).contains(&old_id));
    assert!(loopback.exits("restore -n c0 --into-live --at latest --of c0 --yes", 3).contains(&old_id));
    // `--yes` accepts the history from before a recovery, but not another inventory's cluster.
    let place = loopback.stage.inventory().join("backups");
    let unattended = format!("restore -n c0 --at {end} --from {} --yes", place.display());
    assert!(loopback.exits(&unattended, 4).contains("c0 is not empty"));
    let output = Loopback::registered(1).exits(&unattended, 3);
    assert!(output.contains(&format!("--of {}", &old_id[..8])), "{output}");
    let output = loopback.ok("backup verify c0.changes");
    assert!(output.contains("none of these changes belong") && output.contains(&old_id), "{output}");
    assert!(!loopback.run("backup delete c0.changes --confirm c0.changes").status.success());
    loopback.ok(&format!("backup delete c0.changes --confirm {}", &old_id[..8]));
    assert_eq!(windows(loopback), []);
}

#[test]
#[ignore = "needs much processor time"]
fn a_restore_window_survives_a_crash_and_ends_at_a_gap_and_prune_keeps_it_by_default() {
    let loopback = Loopback::running(1);
    let follower = Follower::start(&loopback, "");
    stored_moment(&loopback);
    drop(follower);
    loopback.ok("data set -n c0 k first");
    loopback.crash("c0-0");
    loopback.wait_until_running();
    let follower = Follower::start(&loopback, "");
    let first = stored_moment(&loopback);
    follower.stop();
    let bases = std::fs::read_dir(loopback.stage.inventory().join("backups")).unwrap();
    let bases = bases.flatten().filter(|it| it.file_name().to_string_lossy().ends_with("-base"));
    assert_eq!((windows(&loopback).len(), bases.count()), (1, 1));

    loopback.ok("data set -n c0 k missed");
    std::fs::remove_file(loopback.dir("c0-0").join("data/feed-journal/head")).unwrap();
    loopback.crash("c0-0");
    loopback.wait_until_running();
    assert!(
        loopback.ok("status cluster -n c0").contains("backup to"),
        "the stopped follower is still reported"
    );
    let follower = Follower::start(&loopback, "");
    wait_for_slowly("another window", LIMIT, || (windows(&loopback).len() == 2).then_some(()));
    loopback.ok("backup create -n c0 --name spare --yes");
    loopback.ok("backup create -n c0 --name damaged --yes");
    stored_moment(&loopback);
    follower.stop();
    let backups = loopback.stage.inventory().join("backups");
    let files =
        |directory: &str| std::fs::read_dir(backups.join(directory)).unwrap().map(|it| it.unwrap().path());
    // Neither the first nor the newest base starts a window while it lacks its files.
    for (broken, options) in [("-base", ""), ("damaged", " --keep-window 1ms")] {
        let directories = files("").filter(|it| it.to_string_lossy().ends_with(broken));
        let all = directories.flat_map(|it| std::fs::read_dir(it).unwrap()).map(|it| it.unwrap().path());
        let lost: Vec<_> = all.filter(|it| !it.ends_with("manifest.json")).collect();
        let hidden = |file: &std::path::Path| format!("{}.hidden", file.display());
        lost.iter().for_each(|file| std::fs::rename(file, hidden(file)).unwrap());
        let output = loopback.ok(&format!("backup prune --keep-last 1{options} --dry-run"));
        assert!(output.lines().any(|row| row.contains("spare") && row.contains("a window of")), "{output}");
        lost.iter().for_each(|file| std::fs::rename(hidden(file), file).unwrap());
    }
    loopback.ok("backup delete spare --confirm spare");
    files("damaged")
        .filter(|it| !it.ends_with("manifest.json"))
        .for_each(|it| std::fs::write(it, "x").unwrap());
    let output = loopback.ok("restore -n c0 --into-live --at latest --dry-run");
    assert!(output.contains("starting from the earlier backup") && output.contains("replaces 1"), "{output}");
    loopback.ok("backup delete damaged --confirm damaged");
    assert!(loopback.ok("backup verify c0.changes").contains("can be restored"));
    let output = loopback.ok("backup prune --keep-last 1 --confirm prune");
    assert!(output.contains("a window of the continuous backup starts with it"), "{output}");
    for (moment, value) in [(first.as_str(), "first"), ("latest", "missed")] {
        loopback.ok(&format!("restore -n c0 --into-live --at {moment} --key k --yes"));
        assert!(loopback.ok("data print -n c0 k").contains(value));
    }
    let output = loopback.ok("backup prune --keep-last 1 --keep-window 1ms --confirm prune");
    assert!(output.contains("it undoes a restore"), "{output}");
    assert_eq!(windows(&loopback).len(), 1);
    let bases = files("").filter(|it| it.to_string_lossy().ends_with("-base"));
    bases.for_each(|base| std::fs::remove_dir_all(base).unwrap());
    assert!(loopback.ok("backup list").contains("have no base backup"));
    assert!(loopback.exits("backup verify c0.changes", 4).contains("no moment of c0 can be restored"));
    std::fs::write(files("c0.changes").find(|it| !it.ends_with("history.json")).unwrap(), "x").unwrap();
    assert!(loopback.exits("backup verify c0.changes", 4).contains("c0.changes is damaged in 1 place"));

    loopback.ok("backup delete c0.changes --confirm c0.changes");
    assert!(!loopback.ok("backup list").contains("c0.changes"));

    let units = loopback.stage.state().join("units");
    loopback.ok(&format!("backup follow -n c0 --install --units {} --yes", units.display()));
    let service = std::fs::read_to_string(units.join("dkc-follow-c0.service")).unwrap();
    assert!(service.contains(" backup follow -n c0 --yes\nRestart=always\n"), "{service}");
    assert!(loopback.ok("status cluster -n c0").contains("backup to"));
    loopback.ok(&format!("backup follow -n c0 --uninstall --units {} --yes", units.display()));
    assert!(
        !units.join("dkc-follow-c0.service").exists()
            && !loopback.ok("status cluster -n c0").contains("backup to")
    );
}

#[test]
#[ignore = "needs Redis"]
fn a_restore_into_a_live_cluster_changes_only_its_keys_and_can_be_undone() {
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "default")]);
    let mut redis = Client::to(&port);
    let many = |key: &str| {
        [words!["RPUSH", key], (0..25_000).map(|it| it.to_string().into_bytes()).collect()].concat()
    };
    redis.run_all(&(0..1_200).map(|it| words!["SET", format!("user:{it}"), "old"]).collect::<Vec<_>>());
    redis.run_all(&[
        many("user:list"),
        words!["SET", "other", "old"],
        words!["SET", "user:brief", "old", "PX", "4000"],
    ]);
    loopback.ok("backup create -n c0 --name one --yes");
    wait_for("the expiry", LIMIT, || (redis.ok(words!["EXISTS", "user:brief"]).text() == b"0").then_some(()));
    redis.run_all(&(0..1_200).map(|it| words!["SET", format!("user:{it}"), "new"]).collect::<Vec<_>>());
    redis.run_all(&["user:1", "user:2", "user:3"].map(|key| words!["DEL", key]));
    redis.run_all(
        &["other", "user:10", "user:new", "user:brief", "user:list"].map(|key| words!["SET", key, "new"]),
    );
    redis.ok(many("user:3"));
    let before = redis.dump();

    for (prefix, has_warning) in [("user:brief", true), ("user:", false)] {
        let text = loopback.dkc(&format!("restore -n c0 --backup one --prefix {prefix} --dry-run")).stderr;
        assert_eq!(text.contains("have expired by now"), has_warning, "{text}");
    }
    let text = loopback.ok("restore -n c0 --into-live --backup one --key user:1 --dry-run");
    assert!(text.contains("namespace default: adds 1 key, replaces 0"), "{text}");
    assert!(
        loopback
            .exits("restore -n c0 --into-live --backup one --key user: --yes", 3)
            .contains("has no key user:")
    );
    assert!(
        loopback.exits("restore -n c0 --into-live --backup one --key x --yes", 3).contains("has no key x")
    );
    assert!(
        loopback
            .exits("restore -n c0 --into-live --backup one --prefix user:* --yes", 3)
            .contains("not patterns")
    );
    let text = loopback.ok("restore -n c0 --into-live --backup one --prefix user: --yes");
    assert!(text.contains("namespace default: adds 2 keys, replaces 1199"), "{text}");
    let values = ["user:1", "user:3", "user:10", "other", "user:new", "user:brief"]
        .map(|key| ask(&port, &format!("get {key}")));
    assert_eq!(values, ["old", "old", "old", "new", "new", "new"]);
    assert_eq!(ask(&port, "llen user:list"), "25000");
    let is_restored = |it: &u32| redis.ok(words!["GET", format!("user:{it}")]).text() == b"old";
    assert_eq!((0..1_200).filter(is_restored).count(), 1_200);

    let undo = text.lines().find_map(|line| line.strip_prefix("to undo it: ")).expect(&text);
    let text = loopback.ok(&format!("{undo} --yes"));
    assert!(text.contains("adds 0 keys, replaces 1199, deletes 2"), "{text}");
    assert!(redis.dump() == before);

    let watch = |options: &str| -> Vec<Value> {
        let output = loopback.run(&format!("data watch -n c0 --once {options}")).stdout;
        String::from_utf8(output).unwrap().lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    };
    let start = format!("--from {}", watch("")[0]["position"].as_str().unwrap());
    ["set {a}1 v", "lset user:3 7 w", "del other", "-n 1 set elsewhere v"]
        .into_iter()
        .for_each(|line| drop(ask(&port, line)));
    let mut events = watch(&start);
    let later = format!("--from {}", events.pop().unwrap()["position"].as_str().unwrap());
    events.sort_by_key(|event| event["event"].to_string());
    assert_eq!(events[0], json!({"event": "delete", "key": {"text": "other"}}));
    assert_eq!(
        events[1],
        json!({"event": "set", "key": {"text": "{a}1"}, "type": "string", "value": {"text": "v"}})
    );
    assert_eq!(
        (events.len(), &events[2]["event"], &events[2]["type"]),
        (3, &json!("update"), &json!("list"))
    );
    assert_eq!((watch(&later).len(), watch(&format!("{start} --prefix oth")).len()), (1, 2));

    // A new value of any type is printed as an export has it.
    for line in [
        "set new:string v ex 1000",
        "rpush new:list a b",
        "sadd new:set a b",
        "zadd new:sorted 1 a inf b",
        "hset new:hash a 1 b 2 c 3",
        "hexpire new:hash 1000 fields 1 a",
        "hexpire new:hash 2000 fields 1 b",
        "xadd new:stream 1-1 f v",
        "xgroup create new:stream g 0",
        "xreadgroup group g c streams new:stream >",
    ] {
        ask(&port, line);
    }
    let events: String = watch(&later).iter().map(|event| format!("{event}\n")).collect();
    let exported = String::from_utf8(loopback.run("data export -n c0 --prefix new:").stdout).unwrap();
    assert_eq!((content(&events), content(&events).len()), (content(&exported), 6));
}

#[test]
fn an_interrupted_live_restore_resumes_and_its_undo_has_the_values_from_before() {
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "default")]);
    let mut redis = Client::to(&port);
    let keys = || (0..6_000).map(|it| format!("k{it}"));
    let set_all = |value: &str| keys().map(|key| words!["SET", key, value]).collect::<Vec<_>>();
    let get_all = || [words!["MGET"], keys().map(String::into_bytes).collect()].concat();
    redis.run_all(&set_all("old"));
    let saved = redis.ok(get_all());
    loopback.ok("backup create -n c0 --name one --yes");
    redis.run_all(&set_all("new"));
    let before = redis.ok(get_all());
    let (mut restore, observer) = (loopback.stage.program(), std::sync::Mutex::new(Client::to(&port)));
    restore.args("restore -n c0 --into-live --backup one --yes".split(' '));
    let (all, unchanged) = (get_all(), redis.ok(get_all()));
    let has_written = move |_: &str| observer.lock().unwrap().ok(all.clone()) != unchanged;
    kill_command_when(std::sync::Arc::new(has_written), &loopback, "c0", &mut restore);
    assert!(redis.ok(get_all()) != before);
    assert!(loopback.ok("restore -n c0 --into-live --backup one --dry-run").contains("was interrupted"));
    loopback.ok("resume --yes");
    assert!(redis.ok(get_all()) == saved);
    let names = rows(&loopback, "backup list");
    let undo = names.iter().filter_map(|row| row["backup"].as_str()).find(|name| name.starts_with("undo-"));
    loopback.ok(&format!("restore -n c0 --into-live --backup {} --yes", undo.unwrap()));
    assert!(redis.ok(get_all()) == before);

    // The undo would bring back a key that an application deletes after it was saved.
    let (observer, all, unchanged) = (std::sync::Mutex::new(Client::to(&port)), get_all(), before);
    let has_written = move |_: &str| observer.lock().unwrap().ok(all.clone()) != unchanged;
    kill_command_when(std::sync::Arc::new(has_written), &loopback, "c0", &mut restore);
    let mut last = |line: String| crate::true_answers::last(&mut redis, &line);
    let deleted = keys().rev().find(|key| last(format!("get {key}")) == "new").expect("a key is left");
    last(format!("del {deleted}"));
    loopback.dkc("resume --yes").exits(8).says(&format!("\"{deleted}\"")).never_says("try: resume");
    assert_eq!(last("dbsize".into()), "5999");
}

#[test]
fn recover_takes_later_writes_from_the_continuous_backup_and_status_finds_returned_servers() {
    let ring = Ring::started(3);
    let loopback = &ring.loopback;
    let key = loopback.stage.state().join("key.txt").display().to_string();
    let recipient = rows(loopback, &format!("backup key {key}"))[0]["recipient"].as_str().unwrap().to_owned();
    let set_all =
        |value: &str| (0..8).for_each(|it| drop(loopback.ok(&format!("data set -n c0 k{it} {value}"))));
    set_all("early");
    let follower = Follower::start(loopback, &format!("--encrypt-to {recipient}"));
    ring.wait_until_caught_up(&[0, 1, 2]);
    loopback.ok("stop cluster -n c0 --no 2 --yes");
    set_all("late");
    loopback.ok("data delete -n c0 k7");
    stored_moment(loopback);
    follower.stop();
    ring.kill(&[0, 1]);
    let away = |number| ring.dir(number).with_file_name(format!("../away{number}"));
    [0, 1].into_iter().for_each(|number| std::fs::rename(ring.dir(number), away(number)).unwrap());

    loopback
        .dkc("recover -n c0 --dry-run")
        .says("--identity")
        .says("--ignore-backups")
        .never_says("to confirm");
    loopback.dkc("recover -n c0 --dry-run --ignore-backups").ok().never_says("continuous backup");
    let plan = loopback.ok(&format!("recover -n c0 --identity {key} --dry-run"));
    assert!(plan.contains("from the continuous backup"), "{plan}");
    loopback.ok(&format!("recover -n c0 --identity {key} --confirm {}", word_after(&plan, "to confirm: ")));
    let exported = ring.exported();
    assert_eq!((exported.matches("late").count(), exported.matches("early").count()), (7, 0), "{exported}");
    loopback.dkc("backup list").ok().never_says("at-2");

    std::fs::rename(away(0), ring.dir(0)).unwrap();
    let mut returned = Command::new(ring.dir(0).join("dkcd"));
    let mut returned =
        returned.args(["run", "--dir"]).arg(ring.dir(0)).stderr(Stdio::null()).spawn().unwrap();
    // Until its parent has waited for it, the process still exists.
    let ended = std::thread::spawn(move || returned.wait());
    let advice = "check host 127.0.0.1 --fix";
    wait_for("the old server", LIMIT, || loopback.ok("status").contains(advice).then_some(()));
    assert!(!loopback.run("status -n c0 --quiet").status.success());
    loopback.dkc(&format!("{advice} --yes"));
    loopback.dkc("status").ok().never_says("old cluster");
    ended.join().unwrap().unwrap();
    assert!(ring.started_again(0).1.contains("removed"));
}
