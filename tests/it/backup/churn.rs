//! Servers are detached, attached, replaced, restarted and killed in a random order, while an application
//! writes values of one size. Afterwards every replica is whole, even after a full compaction, and neither
//! the continuous backup nor the standby has had a gap.
//!
//! `CHURN_ROUNDS` and `CHURN_SEED` give a longer or another run. With `RELEASED_DKC`, that program creates
//! the clusters, and the run begins with their upgrade.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dkc_cluster::config::paths::{LOG_FILE, STATE_DIR};
use dkc_storage::{ReclaimOutcome, Storage, StorageOptions};

use super::client::{Answer, Client, words};
use super::point_in_time::{Follower, stored_moment, windows};
use crate::applications::{LIMIT, ask};
use crate::host_variants::word_after;
use crate::loopback::Loopback;
use crate::support::cluster::PACE;
use crate::support::shared::free_port;
use crate::support::wait_for;

/// Together the values fill several blob files on each server.
const KEYS: usize = 5_000;
const VALUE_BYTES: usize = 4_000;
const WRITE_PAUSE: Duration = Duration::from_millis(30);

fn setting(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |text| text.parse().expect(name))
}

fn value(version: u64) -> Vec<u8> {
    let mut value = vec![0; VALUE_BYTES];
    fastrand::Rng::with_seed(version).fill(&mut value);
    value
}

/// Creates `c0` with three servers, its standby `c1`, and a slave for each. Returns the slaves' ports.
pub fn create(loopback: &Loopback, released: Option<&str>) -> [String; 2] {
    let ok = |line: &str| loopback.ok_with(released, line);
    let members = [0, 1, 2].map(|number| format!("127.0.0.1:{}", loopback.port(number))).join(" ");
    ok(&format!("register cluster -n c0 {PACE} --config persist_interval_ms=1s --tablets 2 {members}"));
    ok(&format!("register cluster -n c1 --replicas 1 --tablets 3 127.0.0.1:{}", free_port()));
    let ports = [0, 1].map(|id| {
        let port = free_port().to_string();
        ok(&format!("register slave -n c{id} --host 127.0.0.1 --id {id}"));
        ok(&format!("register pair --id {id} --protocol redis --spread --listen 127.0.0.1:{port}"));
        port
    });
    loopback.deploy_with(released);
    for id in [0, 1] {
        ok(&format!("start cluster -n c{id} --yes"));
        ok(&format!("start slave --id {id} --yes"));
    }
    ok("standby create -n c0 --as c1 --yes");
    ports
}

/// Overwrites random keys until `is_over`, and records the version of each. Every write must succeed.
fn overwrite(port: &str, versions: &mut BTreeMap<usize, u64>, is_over: &AtomicBool) {
    let mut redis = Client::to(port);
    for version in (KEYS as u64..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
        let key = fastrand::usize(..KEYS);
        redis.ok(words!["SET", format!("k{key}"), value(version)]);
        versions.insert(key, version);
        std::thread::sleep(WRITE_PAUSE);
    }
}

/// Ends the writer, even if the test has failed.
pub struct EndsWriter<'f>(pub &'f AtomicBool);

impl Drop for EndsWriter<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Runs a command, and repeats it with the confirmation if it asks for one.
fn confirmed(loopback: &Loopback, line: &str) {
    let output = loopback.run(line);
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        loopback.ok(&format!("{line} --confirm {}", word_after(&text, "add --confirm ")));
    }
}

/// Runs every operation once in each round. `members` has the numbers of the servers.
fn churn(loopback: &Loopback, members: &mut [u32; 3]) {
    let mut random = fastrand::Rng::with_seed(setting("CHURN_SEED", 1));
    for _ in 0..setting("CHURN_ROUNDS", 1) {
        let mut operations = ["detach", "replace", "restart", "kill"];
        random.shuffle(&mut operations);
        for operation in operations {
            let place = random.usize(..members.len());
            let server = format!("-n c0 --no {} --yes", members[place]);
            println!("{operation} {server}");
            match operation {
                "detach" => {
                    for verb in ["detach", "stop cluster", "start cluster", "attach"] {
                        confirmed(loopback, &format!("{verb} {server}"));
                    }
                }
                "replace" => {
                    confirmed(loopback, &format!("replace {server} --address 127.0.0.1:{}", free_port()));
                    let exists =
                        |number: &u32| loopback.dir(&format!("c0-{number}")).join("node.yaml").exists();
                    members[place] = (0..1_000).rfind(exists).unwrap().max(members[place]);
                }
                "restart" => drop(loopback.ok("restart cluster -n c0 --yes")),
                _ => loopback.crash(&format!("c0-{}", members[place])),
            }
            wait_for("a healthy cluster", LIMIT, || {
                loopback.run("status cluster -n c0 -q").status.success().then_some(())
            });
        }
    }
}

/// Merges all tables of a stopped server, which deletes every blob file that counts as dead.
fn compact(loopback: &Loopback, number: u32) {
    let store =
        Storage::open(&loopback.dir(&format!("c0-{number}")).join(STATE_DIR), StorageOptions::default());
    let outcome = tokio::runtime::Runtime::new().unwrap().block_on(store.unwrap().reclaim(0));
    assert_ne!(outcome.unwrap(), ReclaimOutcome::Enough, "the store is too small to be compacted");
}

#[test]
#[ignore = "needs Redis"]
fn maintenance_under_load_loses_no_value_and_makes_no_gap() {
    let released = std::env::var("RELEASED_DKC").ok();
    let loopback = Loopback::bare_of(released.as_deref(), 3);
    let [primary, standby] = create(&loopback, released.as_deref());
    let mut versions: BTreeMap<usize, u64> = (0..KEYS).zip(0..).collect();
    let writes: Vec<_> =
        versions.iter().map(|(key, it)| words!["SET", format!("k{key}"), value(*it)]).collect();
    assert!(Client::to(&primary).run_all(&writes).iter().all(|answer| answer.text() == b"OK"));
    let follower = Follower::start(&loopback, "");
    stored_moment(&loopback);

    let (is_over, mut members) = (AtomicBool::new(false), [0, 1, 2]);
    std::thread::scope(|scope| {
        let _ends = EndsWriter(&is_over);
        scope.spawn(|| overwrite(&primary, &mut versions, &is_over));
        if released.is_some() {
            loopback.ok("upgrade -n c0 --yes");
            loopback.ok("upgrade -n c1 --yes");
        }
        churn(&loopback, &mut members);
    });
    assert_eq!(ask(&primary, "set last v"), "OK");
    wait_for("the standby to catch up", LIMIT, || (ask(&standby, "exists last") == "1").then_some(()));
    stored_moment(&loopback);
    follower.stop();
    assert_eq!(windows(&loopback).len(), 1, "the continuous backup has a gap");
    let log = std::fs::read_to_string(loopback.dir("c1-0").join(LOG_FILE)).unwrap();
    assert!(!log.contains("comparing all keys"), "the standby has had a gap:\n{log}");

    loopback.ok("stop slave --id 0 --yes");
    loopback.ok("stop cluster -n c0 --yes --confirm c0");
    members.into_iter().for_each(|number| compact(&loopback, number));
    loopback.ok("start cluster -n c0 --yes");
    loopback.ok("start slave --id 0 --yes");
    // A replacement may split tablets, so their number is not known.
    let output = loopback.ok("check cluster -n c0 --data");
    assert!(output.contains("with different replicas: 0, not fully compared: 0"), "{output}");
    let reads: Vec<_> = versions.keys().map(|key| words!["GET", format!("k{key}")]).collect();
    for port in [primary, standby] {
        let wanted = versions.values().map(|version| Answer::Text(value(*version)));
        assert!(Client::to(&port).run_all(&reads).into_iter().eq(wanted), "a value is wrong");
    }
}
