//! A log entry that panics and a replica whose data differs: each is found, and repaired by the command that
//! `status` prints. The faults are injected through `runtime/raft/src/injected.rs`, which release builds
//! lack. A replica whose files are damaged is rebuilt without a command.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use dkc_cluster::config::paths::STATE_DIR;
use dkc_cluster::control::{NodeStatus, RoleStatus, ServerStatus};
use dkc_cluster::ring::slot_of;

use crate::applications::{LIMIT, slaves};
use crate::host_variants::word_after;
use crate::loopback::Loopback;
use crate::rechecks::asked;
use crate::support::{Signal, send_signal, wait_for};

/// Three servers with two tablets, and a slave that speaks Redis.
struct Cluster {
    loopback: Loopback,
    port: String,
}

impl Cluster {
    fn start(faults: &str) -> Cluster {
        let loopback = Loopback::bare(3);
        let members = [0, 1, 2].map(|number| format!("127.0.0.1:{}", loopback.port(number)));
        loopback.ok(&format!("register cluster -n c0 --tablets 2 {}", members.join(" ")));
        loopback.ok("modify config -n c0 script_timeout_ms=20000 request_deadline_ms=30000");
        loopback.deploy();
        let mut cluster = Cluster { loopback, port: String::new() };
        cluster.inject(&[0, 1, 2], faults);
        [cluster.port] = slaves(&cluster.loopback, [("c0", "default")]);
        cluster
    }

    fn inject(&self, servers: &[usize], faults: &str) {
        for number in servers {
            let path = format!("{}/c0-{number}/injected-faults", self.loopback.data());
            std::fs::write(format!("{path}.new"), faults).unwrap();
            std::fs::rename(format!("{path}.new"), path).unwrap();
        }
    }

    /// The reply to an inline command: the value of a bulk string, or else the first line.
    fn ask(&self, line: &str) -> String {
        let mut stream = TcpStream::connect(format!("127.0.0.1:{}", self.port)).unwrap();
        write!(stream, "{line}\r\n").unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        let first = lines.next().unwrap();
        if first.starts_with('$') && first != "$-1" { lines.next().unwrap() } else { first }
    }

    fn status(&self, number: usize) -> Option<ServerStatus> {
        match serde_json::from_value(self.loopback.ask(number, r#"{"do":"status"}"#)["status"].take()) {
            Ok(NodeStatus { role: RoleStatus::Server(server), .. }) => Some(server),
            _ => None,
        }
    }

    fn wait_until_stopped(&self, servers: &[usize], want: bool) {
        let is_so = |number: &usize| {
            self.status(*number).is_some_and(|output| {
                !output.tablets.is_empty() && output.replica_problems.stopped.is_empty() != want
            })
        };
        wait_for("replicas stop or run", LIMIT, || servers.iter().all(is_so).then_some(()));
    }

    /// Waits until `status` says this, and returns the `repair` command that it prints.
    fn advice(&self, finding: &str) -> String {
        wait_for(finding, LIMIT, || {
            let text = String::from_utf8(self.loopback.run("status").stderr).unwrap();
            let normalized = text.split_whitespace().collect::<Vec<_>>().join(" ");
            let command = text.lines().find_map(|line| line.trim().strip_prefix("→ repair "))?;
            normalized.contains(finding).then(|| format!("repair {command}"))
        })
    }

    fn metric(&self, number: usize, name: &str) -> u64 {
        let text = self.loopback.ok(&format!("metrics -n c0 --no {number}"));
        text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).expect(name)
    }

    /// Ends a server as a crash does. Its supervisor starts it again, and it replays its log.
    fn crash(&self, number: usize) {
        let pid = self.loopback.pid(number);
        send_signal(pid, Signal::SIGKILL);
        wait_for("its restart", LIMIT, || {
            self.loopback.ask(number, r#"{"do":"status"}"#)["status"]["pid"]
                .as_u64()
                .filter(|new| *new != pid)
        });
    }

    fn ends_equal(&self, tablets: usize) {
        wait_for("a healthy cluster", LIMIT, || {
            self.loopback.run("status cluster -q").status.success().then_some(())
        });
        let output = String::from_utf8(self.loopback.run("check cluster -n c0 --data").stderr).unwrap();
        let want = format!("equal replicas: {tablets}, with different replicas: 0, not fully compared: 0");
        assert!(output.contains(&want), "{output}");
    }
}

/// A key of tablet 0 or 1.
fn key(name: &str, tablet: u16) -> String {
    let is_there = |key: &String| slot_of(&Default::default(), key.as_bytes()).0 / 8192 == tablet;
    (0..).map(|n| format!("{name}{n}")).find(is_there).unwrap()
}

#[test]
#[ignore = "needs much processor time"]
fn an_entry_that_panics_stops_one_tablet_until_it_is_skipped() {
    let cluster = Cluster::start("panic-apply poison\npanic-read unreadable\npanic-rehearsal unscriptable");
    let (loopback, kept, other, bad) = (&cluster.loopback, key("kept", 0), key("other", 1), key("bad", 0));
    assert_eq!(cluster.ask(&format!("set {kept} 1")), "+OK");
    let pids = [0, 1, 2].map(|number| loopback.pid(number));

    // Reads and scripts change nothing, so their panics only fail the request.
    assert!(cluster.ask("get unreadable").contains("the read failed because of a bug"));
    let script = r#"eval "redis.call('set', KEYS[1], 1); return 1" 1 unscriptable"#;
    assert!(cluster.ask(script).contains("the script ran into a bug"));
    assert_eq!(cluster.ask("exists unscriptable"), ":0");

    // The write is in the log. An upgrade would apply it and a skip would not, so its outcome is unknown.
    let answer = cluster.ask(&format!("set {bad} poison"));
    assert!(answer.starts_with("-UNKNOWN"), "{answer}");
    assert!(cluster.ask(&format!("get {kept}")).contains("tablet 0 has stopped"));
    assert_eq!(cluster.ask(&format!("incr {other}")), ":1");
    assert_eq!([0, 1, 2].map(|number| loopback.pid(number)), pids);
    cluster.wait_until_stopped(&[0, 1, 2], true);
    assert_eq!(cluster.metric(1, "dkc_replicas_stopped "), 1);

    // One server restarts and stops at the same entry. Another one is down while the entry is skipped.
    cluster.crash(0);
    cluster.wait_until_stopped(&[0], true);
    loopback.ok("stop cluster -n c0 --no 2 --yes");
    assert_eq!(cluster.ask(&format!("incr {other}")), ":2");
    let skip = cluster.advice("tablet 0 has stopped at entry");
    let word = format!("entry-{}", skip.rsplit(' ').next().unwrap());
    let file = loopback.stage.state().join("entry.json");
    let skip = format!("{skip} --to {}", file.display());
    assert!(loopback.exits("repair skip -n c0 --tablet 1 --entry 1", 4).contains("has not stopped"));
    assert!(!loopback.run(&format!("{skip} --yes")).status.success() && !file.exists());
    std::fs::write(&file, "something else").unwrap();
    assert!(loopback.exits(&format!("{skip} --confirm {word}"), 1).contains("the entry was not skipped"));
    std::fs::remove_file(&file).unwrap();
    let mut late = asked(loopback, &skip, "to continue");
    assert!(loopback.ok(&format!("{skip} --confirm {word}")).contains("no answer from No.2"));
    assert!(std::fs::read_to_string(&file).unwrap().contains("poison"));
    assert!(loopback.ok("audit list --last 1").contains("repair skip"));
    cluster.wait_until_stopped(&[0, 1], false);
    assert_eq!(late.line(&word).expect("the replicas of tablet 0 have changed").ends(), 6);
    assert_eq!(
        [format!("incr {kept}"), format!("exists {bad}")].map(|line| cluster.ask(&line)),
        [":2", ":0"]
    );

    // The server that was down finds the decision in the log. A replay skips the entry even without the bug.
    loopback.ok("start cluster -n c0 --no 2 --yes");
    cluster.ends_equal(2);
    cluster.inject(&[0, 1, 2], "");
    cluster.crash(1);
    cluster.ends_equal(2);
    keys_stay_locked_until_a_failed_decision_is_skipped(&cluster);
}

fn keys_stay_locked_until_a_failed_decision_is_skipped(cluster: &Cluster) {
    let (loopback, first, locked) = (&cluster.loopback, key("first", 0), key("wallet", 1));
    cluster.inject(&[0, 1, 2], "panic-apply Decide");
    let mut stream = TcpStream::connect(format!("127.0.0.1:{}", cluster.port)).unwrap();
    write!(stream, "multi\r\nincr {first}\r\nincr {locked}\r\nexec\r\n").unwrap();
    let answer = BufReader::new(stream).lines().nth(3).unwrap().unwrap();
    assert!(answer.starts_with("-UNKNOWN"), "{answer}");
    let skip = cluster.advice(&format!(
        "has 1 locked key (\"{locked}\" in default): a transaction waits for tablet 0, which has stopped"
    ));

    let archive = loopback.stage.state().join("report.tar.gz");
    // Only a tablet's leader reports its locks, so a report that is made during an election has none.
    wait_for("a report that counts the locked key", LIMIT, || {
        loopback.ok(&format!("report --to {}", archive.display()));
        let files = crate::report::unpacked(&archive);
        std::fs::remove_file(&archive).unwrap();
        for (name, text) in &files {
            assert!(!text.contains(&locked), "{name} names the key");
        }
        files.into_iter().find(|(name, text)| name.ends_with("check.txt") && text.contains("1 locked key"))
    });

    let (file, index) = (loopback.stage.state().join("decision.json"), skip.rsplit(' ').next().unwrap());
    let output = loopback.ok(&format!("{skip} --to {} --confirm entry-{index}", file.display()));
    assert!(output.contains("steps of transactions across slots"), "{output}");
    assert!(std::fs::read_to_string(&file).unwrap().contains("transaction step Decide"));
    cluster.ends_equal(2);
    assert_eq!([first, locked].map(|key| cluster.ask(&format!("incr {key}"))), [":1", ":1"]);
}

#[test]
fn an_entry_that_panics_on_only_some_replicas_is_repaired_by_rebuilding() {
    let cluster = Cluster::start("");
    let (loopback, key) = (&cluster.loopback, key("k", 0));

    // Only No.2 can apply the entry, so it takes over, and the entry must not be skipped.
    cluster.inject(&[0, 1], "panic-apply poison");
    assert_eq!(cluster.ask(&format!("set {key} poison")), "+OK");
    assert_eq!(cluster.ask(&format!("append {key} ed")), ":8");
    cluster.wait_until_stopped(&[0, 1], true);
    assert!(loopback.exits("repair skip -n c0 --tablet 0 --entry 2", 4).contains("still runs on No.2"));
    let mut late = asked(loopback, "repair rebuild -n c0 --tablet 0 --no 0", "Apply?");
    for number in [0, 1] {
        let finding = format!("No.{number}: its replica of tablet 0 has stopped at entry");
        loopback.ok(&format!("{} --yes", cluster.advice(&finding)));
    }
    cluster.ends_equal(2);
    assert_eq!(late.line("y").expect("the replicas of tablet 0 have changed").ends(), 6);
    assert_eq!(cluster.ask(&format!("get {key}")), "poisoned");

    // No.2 is down while an entry is skipped, and applies it when it returns.
    loopback.ok("stop cluster -n c0 --no 2 --yes");
    assert!(cluster.ask(&format!("set {key} poison")).starts_with("-UNKNOWN"));
    assert!(cluster.ask(&format!("get {key}")).contains("tablet 0 has stopped"));
    let skip = cluster.advice("tablet 0 has stopped at entry");
    let (index, file) = (skip.rsplit(' ').next().unwrap(), loopback.stage.state().join("entry.json"));
    loopback.ok(&format!("{skip} --to {} --confirm entry-{index}", file.display()));
    loopback.ok("start cluster -n c0 --no 2 --yes");
    loopback.ok(&format!("{} --yes", cluster.advice("which had to be skipped")));
    cluster.ends_equal(2);
    assert_eq!(cluster.ask(&format!("get {key}")), "poisoned");
}

#[test]
#[ignore = "needs much processor time"]
fn a_flipped_value_in_one_replica_is_found_and_the_replica_is_rebuilt() {
    let cluster = Cluster::start("");
    let (loopback, key) = (&cluster.loopback, key("k", 1));
    // More than one chunk of a copy, and rows of a sibling tablet that must not count.
    for n in 0..12 {
        assert_eq!(cluster.ask(&format!("setrange large{n} 500000 x")), ":500001");
    }
    loopback.ok("ring split -n c0 --tablet 0 --yes");
    cluster.ends_equal(3);

    let id = cluster.status(0).unwrap().tablets.iter().find(|it| it.tablet.0 == 1).unwrap().leader;
    let outlier = (0..3).find(|number| cluster.status(*number).map(|output| output.node_id) == id).unwrap();
    cluster.inject(&[outlier], "flip-value value0");
    assert_eq!(cluster.ask(&format!("set {key} value0")), "+OK");
    let found = loopback.exits("check cluster -n c0 --data", 1);
    assert!(found.contains("different replicas: 1") && found.contains("repair rebuild"), "{found}");
    cluster.inject(&[outlier], "");
    assert_eq!(cluster.metric((outlier + 1) % 3, "dkc_tablets_differing "), 1);
    let rebuild = cluster.advice(&format!("No.{outlier}: its replica of tablet 1 differs"));
    let backwards =
        format!("repair rebuild -n c0 --tablet 1 --no {} --from {outlier} --yes", (outlier + 1) % 3);
    assert!(
        String::from_utf8_lossy(&loopback.run(&backwards).stderr)
            .contains(&format!("--confirm from-{outlier}"))
    );

    // Writes go on during the rebuild, and none is lost or applied twice.
    let counter = self::key("counter", 1);
    std::thread::scope(|scope| {
        let repair = scope.spawn(|| loopback.ok(&format!("{rebuild} --yes")));
        for count in (1..).take_while(|_| !repair.is_finished()) {
            assert_eq!(cluster.ask(&format!("incr {counter}")), format!(":{count}"));
        }
    });
    // A sibling of a split is rebuilt without the other one's rows.
    loopback.ok(&format!("repair rebuild -n c0 --tablet 0 --no {outlier} --yes"));
    cluster.crash(outlier);
    cluster.ends_equal(3);
    assert_eq!(cluster.ask(&format!("get {key}")), "value0");
    assert_eq!(cluster.metric(outlier, "dkc_tablets_differing "), 0);
}

#[test]
fn the_background_comparison_finds_a_flipped_value() {
    let cluster = Cluster::start("compare-every-ms 1000");
    cluster.inject(&[1], "compare-every-ms 1000\nflip-value value0");
    assert_eq!(cluster.ask(&format!("set {} value0", key("k", 0))), "+OK");
    let advice = cluster.advice("No.1: its replica of tablet 0 differs from No.0, No.2");
    assert_eq!(advice, "repair rebuild -n c0 --tablet 0 --no 1");
}

impl Cluster {
    /// Stores a value that goes into a blob file and appears in it unchanged, and returns the value.
    fn store_large(&self, key: &str) -> String {
        let store = |key: &str| {
            let value: String = (0..40).map(|_| uuid::Uuid::new_v4().simple().to_string()).collect();
            assert_eq!(self.ask(&format!("set {key} {value}")), "+OK");
            (0..3).for_each(|number| drop(self.find_on_disk(number, &value)));
            value
        };
        let value = store(key);
        // Reads use the memtable until its flush has ended. The next flush begins only after that.
        store("later");
        value
    }

    /// Waits until the server has written the value, and returns its blob file and its position there.
    fn find_on_disk(&self, number: usize, value: &str) -> (PathBuf, usize) {
        let directory =
            self.loopback.dir(&format!("c0-{number}")).join(STATE_DIR).join("fjall/keyspaces/1/blobs");
        wait_for("the value to reach a blob file", LIMIT, || {
            std::fs::read_dir(&directory).ok()?.flatten().find_map(|file| {
                let content = std::fs::read(file.path()).ok()?;
                // Compression may have replaced some pieces.
                let mut pieces = value.as_bytes().as_chunks::<16>().0.iter();
                Some((file.path(), pieces.find_map(|piece| memchr::memmem::find(&content, piece))?))
            })
        })
    }

    fn damage(&self, number: usize, value: &str) {
        let (path, at) = self.find_on_disk(number, value);
        File::options().write(true).open(path).unwrap().write_all_at(b"!", at as u64).unwrap();
    }

    fn wait_for_rebuilds(&self, number: usize, count: u64) {
        let is_done = || self.metric(number, "dkc_replicas_rebuilt_total ") == count;
        wait_for("the server to rebuild its replica", LIMIT, || is_done().then_some(()));
    }
}

#[test]
fn an_unreadable_replica_is_rebuilt_while_its_server_keeps_serving() {
    let cluster = Cluster::start("");
    let (loopback, other) = (&cluster.loopback, key("other", 1));
    loopback.ok("modify config -n c0 persist_interval_ms=1s");
    loopback.ok("apply config -n c0 --yes");
    let pids = [0, 1, 2].map(|number| loopback.pid(number));

    // Only a check finds the damage on a follower. A client finds it on the leader, and gets the right value.
    let first = cluster.store_large(&key("first", 0));
    let is_follower = |number: &usize| {
        let output = cluster.status(*number).unwrap();
        output.tablets[0].leader != Some(output.node_id)
    };
    let follower = (0..3).find(is_follower).unwrap();
    // This check brings the value into every server's cache.
    loopback.ok("check cluster -n c0 --data");
    cluster.damage(follower, &first);
    assert!(loopback.exits("check cluster -n c0 --data", 1).contains("not fully compared: 1"));
    cluster.wait_for_rebuilds(follower, 1);
    let second = cluster.store_large(&key("second", 0));
    let leader = wait_for("a leader", LIMIT, || (0..3).find(|number| !is_follower(number)));
    cluster.damage(leader, &second);
    assert_eq!(cluster.ask(&format!("get {}", key("second", 0))), second);
    cluster.wait_for_rebuilds(leader, 1 + u64::from(leader == follower));
    cluster.ends_equal(2);
    assert_eq!([0, 1, 2].map(|number| loopback.pid(number)), pids);

    // A blob file disappears while its server is stopped.
    let third = cluster.store_large(&key("third", 0));
    let (file, _) = cluster.find_on_disk(2, &third);
    loopback.ok("stop cluster -n c0 --no 2 --yes");
    std::fs::remove_file(file).unwrap();
    loopback.ok("start cluster -n c0 --no 2 --yes");
    cluster.wait_for_rebuilds(2, 1);
    cluster.ends_equal(2);

    // Without an intact replica the tablet stops, and the other one goes on.
    let last = cluster.store_large(&key("last", 0));
    (0..3).for_each(|number| cluster.damage(number, &last));
    let answer = cluster.ask(&format!("get {}", key("last", 0)));
    assert!(answer.contains("tablet 0 has stopped because its data cannot be read"), "{answer}");
    assert_eq!(cluster.ask(&format!("incr {other}")), ":1");
    let output = loopback.dkc("status cluster -n c0");
    output.says("tablet 0 cannot be read on No.0, No.1, No.2").says("tablets_below_replicas: 1");
    assert_eq!(cluster.metric(0, "dkc_tablets_missing_replicas "), 1);
    assert_eq!(cluster.metric(0, "dkc_failures_tolerated "), 0);

    // The servers remember the damage, and a recovery saves every other key.
    let catalog = |number: usize| loopback.dir(&format!("c0-{number}")).join(STATE_DIR).join("catalog");
    let is_marked =
        |number| std::fs::read_to_string(catalog(number)).unwrap().contains(&format!("commits {}", u64::MAX));
    wait_for("the marks in the catalogs", LIMIT, || (0..3).all(is_marked).then_some(()));
    loopback.ok("stop slave --id 0 --yes");
    loopback.ok("stop cluster -n c0 --yes --confirm c0");
    let plan = loopback.ok("recover -n c0 --dry-run");
    assert!(
        plan.contains("LOST: some values of tablet 0 (damaged)") && !plan.contains("all records"),
        "{plan}"
    );
    loopback.ok(&format!("recover -n c0 --confirm {}", word_after(&plan, "to confirm: ")));
    for (name, value) in [("first", first), ("second", second), ("third", third)] {
        assert_eq!(cluster.ask(&format!("get {}", key(name, 0))), value);
    }
    assert_eq!(cluster.ask(&format!("exists {}", key("last", 0))), ":0");
    assert_eq!(cluster.ask(&format!("incr {other}")), ":2");
}
