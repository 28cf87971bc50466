//! Spreads a namespace under a checked load while a leader, a slave and the shell are killed, grows the
//! cluster, and brings the namespace back into one slot. `DKC_SPREAD_KEYS` sets the number of keys.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dkc_base::ids::TabletId;
use dkc_cluster::control::{NodeStatus, TabletStatus};
use dkc_cluster::layout::LayoutRequest;
use dkc_cluster::ring::{founding_slots, slot_of};

use crate::applications::{LIMIT, pair, slaves};
use crate::backup::client::{Answer, Args, Client};
use crate::loopback::Loopback;
use crate::support::cluster::PACE;
use crate::support::shared::free_port;
use crate::support::wait_for;

const KEYS_DEFAULT: usize = 3000;
const TABLETS: u16 = 4;
/// The number of connections that store and check the keys.
const CONNECTIONS: usize = 8;
/// The pause between the rounds of a client, which leaves processor time for the copy.
const ROUND_PAUSE: Duration = Duration::from_millis(20);
const EXPIRY_MS: u64 = 4_000_000_000_000;

fn flatten(answer: &Answer) -> String {
    match answer {
        Answer::Nil => "nil".into(),
        Answer::Text(text) => String::from_utf8_lossy(text).into_owned(),
        Answer::Error(error) => panic!("a command has failed: {error}"),
        Answer::Array(all) => Vec::from_iter(all.iter().map(flatten)).join(" "),
    }
}

/// Pipelines the commands, which semicolons separate, and returns the answers in the same form.
fn run(client: &mut Client, commands: &str) -> String {
    let words = |command: &str| -> Args { command.split(' ').map(|word| word.as_bytes().to_vec()).collect() };
    let answers = client.run_all(&Vec::from_iter(commands.split(';').map(words)));
    Vec::from_iter(answers.iter().map(flatten)).join(";")
}

/// Returns the command that stores key number `n`, the commands that read it, and their answers.
fn sample(n: usize) -> [String; 3] {
    let expiry = EXPIRY_MS + n as u64;
    match n % 7 {
        _ if n % 1000 == 999 => {
            let items = Vec::from_iter((n..n + 2000).map(|item| item.to_string())).join(" ");
            [format!("RPUSH k{n} {items}"), format!("LRANGE k{n} 0 -1"), items]
        }
        0 => [format!("SET k{n} v{n}"), format!("GET k{n};PTTL k{n}"), format!("v{n};-1")],
        1 => [format!("SET k{n} v PXAT {expiry}"), format!("PEXPIRETIME k{n}"), expiry.to_string()],
        2 => [format!("RPUSH k{n} a {n}"), format!("LRANGE k{n} 0 -1"), format!("a {n}")],
        3 => [format!("HSET k{n} a {n}"), format!("HGETALL k{n}"), format!("a {n}")],
        4 => [format!("SADD k{n} m{n}"), format!("SMEMBERS k{n}"), format!("m{n}")],
        5 => [format!("ZADD k{n} 0 a {n} b"), format!("ZRANGE k{n} 0 -1 WITHSCORES"), format!("a 0 b {n}")],
        _ => [format!("XADD k{n} {n}-1 f v"), format!("XRANGE k{n} - +"), format!("{n}-1 f v")],
    }
}

/// Calls `work` with batches of all samples, whose parts are joined.
fn for_samples(port: &str, keys: usize, work: fn(&mut Client, [String; 3])) {
    std::thread::scope(|scope| {
        for first in 0..CONNECTIONS {
            scope.spawn(move || {
                let mut client = Client::to(port);
                for numbers in Vec::from_iter((first..keys).step_by(CONNECTIONS)).chunks(50) {
                    let samples = Vec::from_iter(numbers.iter().copied().map(sample));
                    let joined = |part: usize| Vec::from_iter(samples.iter().map(|it| &*it[part])).join(";");
                    work(&mut client, std::array::from_fn(joined));
                }
            });
        }
    });
}

/// Works on one connection, which must stay open and get no error. Each answer shows that all earlier writes
/// were applied exactly once. Returns the number of keys that it leaves.
fn steady_client(port: &str, stop: &AtomicBool) -> usize {
    let (mut client, mut n) = (Client::to(port), 0);
    while n == 0 || !stop.load(Ordering::Relaxed) {
        n += 1;
        let commands = format!(
            "INCR count;HINCRBY hash f 1;ZINCRBY scores 1 m;SADD set {n};SCARD set;XADD log {n}-1 f v;XLEN log;\
             RPUSH todo {n};LMOVE todo done LEFT RIGHT;LLEN done;MSET new{n} {n} brief {n};DEL brief;\
             MULTI;INCR left;DECR right;EXEC"
        );
        let answers = format!("{n};{n};{n};1;{n};{n}-1;{n};1;{n};{n};OK;1;OK;QUEUED;QUEUED;{n} -{n}");
        assert_eq!(run(&mut client, &commands), answers);
        std::thread::sleep(ROUND_PAUSE);
    }
    (1..=n).for_each(|n| assert_eq!(run(&mut client, &format!("GET new{n}")), n.to_string()));
    n + 8
}

/// Counts through the slave that is killed. Only a write without an answer may be missing.
fn reconnecting_client(port: &str, stop: &AtomicBool) {
    let (mut last, mut unanswered) = (0, 0);
    while last == 0 || !stop.load(Ordering::Relaxed) {
        std::thread::sleep(ROUND_PAUSE);
        let Ok(mut stream) = TcpStream::connect(format!("127.0.0.1:{port}")) else { continue };
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        let mut line = String::new();
        let _ =
            stream.write_all(b"INCR other\r\n").and_then(|()| BufReader::new(&stream).read_line(&mut line));
        if line.is_empty() {
            unanswered += 1;
            continue;
        }
        let count: u64 = line[1..].trim().parse().expect(&line);
        assert!((last + 1..=last + 1 + unanswered).contains(&count), "{count} follows {last}");
        (last, unanswered) = (count, unanswered - (count - last - 1));
    }
}

/// Stops the clients also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Returns the replicas of a server, or none if it does not answer.
fn tablets(loopback: &Loopback, server: usize) -> Vec<TabletStatus> {
    let status = serde_json::from_value(loopback.ask(server, r#"{"do":"status"}"#)["status"].take()).ok();
    let tablets = |status: NodeStatus| Some(status.server()?.tablets.clone());
    status.and_then(tablets).unwrap_or_default()
}

/// Waits until the move has copied this many keys or has ended. Returns the server that drives it.
fn wait_for_copy(loopback: &Loopback, keys: usize) -> usize {
    let record = |server: usize| loopback.layout(server, LayoutRequest::LocalStatus);
    wait_for("the copy", LIMIT + Duration::from_millis(5 * keys as u64), || {
        (0..3).find(|server| {
            let change = record(*server).and_then(|record| record.change);
            change.is_some_and(|change| change.copied_keys >= keys as u64 || change.phase.is_final())
        })
    })
}

fn spread_with_kills(loopback: &Loopback, keys: usize) {
    let mut shell = loopback.stage.program();
    shell.args(["modify", "namespace", "app", "--spread", "--yes"]).stdout(Stdio::null());
    let mut shell = shell.spawn().expect("the shell starts");
    wait_for_copy(loopback, 0);
    shell.kill().and_then(|()| shell.wait()).expect("the shell ends");
    // A small namespace is copied in one round, so its driver is killed at once.
    let driver = wait_for_copy(loopback, keys.saturating_sub(KEYS_DEFAULT) / 4);
    loopback.crash(&format!("c0-{driver}"));
    loopback.crash("c0-slave1");
    loopback.wait_until_running();

    wait_for_copy(loopback, keys / 2);
    let slot = slot_of(&"{app}".parse().unwrap(), b"");
    let source = (0..TABLETS).map(TabletId).find(|id| founding_slots(*id, TABLETS).contains(&slot));
    let leader = wait_for("the source's leader", LIMIT, || {
        tablets(loopback, 0).iter().find(|tablet| Some(tablet.tablet) == source)?.leader
    });
    loopback.crash(&format!("c0-{}", leader.0 - 1));
    loopback.wait_until_running();
    let resumed = loopback.dkc("resume --yes");
    // On a stalled machine, the shell may have finished before it was killed.
    if !resumed.stderr.contains("no unfinished operation") {
        eprintln!("{}", resumed.ok().says("app is spread").stderr);
    }
}

#[test]
#[ignore = "needs much processor time"]
fn a_namespace_is_spread_under_load_and_kills_then_grows_and_returns_to_one_slot() {
    let keys: usize =
        std::env::var("DKC_SPREAD_KEYS").map_or(KEYS_DEFAULT, |it| it.parse().expect("a number"));
    let loopback = Loopback::bare(3);
    let members = [0, 1, 2].map(|number| format!("127.0.0.1:{}", loopback.port(number))).join(" ");
    loopback.ok(&format!("register cluster -n c0 --tablets {TABLETS} {PACE} {members}"));
    loopback.ok("modify config -n c0 request_deadline_ms=50000 quotas={app}:64GiB:refuse");
    let [steady, killed] = slaves(&loopback, [("c0", "{app}"); 2]);
    let memcached = pair(&loopback, "--namespace {app}-1");
    loopback.deploy();
    let description = loopback.stage.state().join("cluster.yaml");
    std::fs::write(&description, loopback.dkc("show cluster c0 --spec").ok().stdout).unwrap();

    let began = Instant::now();
    let (mut database, mut memcached) = (Client::to(&steady), Client::to(&memcached));
    assert_eq!(run(&mut database, "ACL SETUSER ann on nopass;SELECT 1;SET one 1"), "OK;OK;OK");
    for_samples(&steady, keys, |client, [writes, ..]| drop(run(client, &writes)));
    let mut check = |stage: &str, namespaces: [&str; 2]| {
        eprintln!("{stage} after {:?}", began.elapsed());
        for_samples(&steady, keys, |client, [_, reads, answers]| assert_eq!(run(client, &reads), answers));
        assert_eq!(run(&mut database, "GET one;ACL USERS"), "1;ann default");
        assert_eq!(memcached.memcached(b"incr one 0\r\n"), "1");
        let rows: Vec<serde_json::Value> =
            serde_json::from_str(&loopback.dkc("list namespace -o json").ok().stdout).unwrap();
        assert_eq!(Vec::from_iter(rows.iter().filter_map(|row| row["namespace"].as_str())), namespaces);
        let reported = loopback.ask(0, r#"{"do":"status"}"#)["status"].take();
        let status: NodeStatus = serde_json::from_value(reported).unwrap();
        let limited = status.server().unwrap().quotas.iter().map(|quota| quota.namespace.as_str());
        assert_eq!(Vec::from_iter(limited), namespaces[..1]);
    };

    let stop = AtomicBool::new(false);
    let added = std::thread::scope(|scope| {
        let stopper = StopOnDrop(&stop);
        let client = scope.spawn(|| steady_client(&steady, &stop));
        scope.spawn(|| reconnecting_client(&killed, &stop));
        spread_with_kills(&loopback, keys);
        check("spread", ["app", "app-1"]);
        loopback.ok(&format!("apply {} --dry-run --exit-code", description.display()));
        loopback.dkc("data get k0 --namespace {app}").ok().prints(r#""k0" => "v0""#);
        loopback.dkc("modify namespace app --abort --yes").exits(4).says("already switched");

        loopback.ok(&format!("grow -n c0 127.0.0.1:{} --yes", free_port()));
        let share: u64 = tablets(&loopback, 3).iter().map(|tablet| tablet.records).sum();
        let all: u64 = run(&mut Client::to(&steady), "DBSIZE").parse().unwrap();
        assert!((all / 4..all * 9 / 10).contains(&share), "the new server has {share} of {all} keys");

        eprintln!("{}", loopback.ok("modify namespace app --one-slot --yes"));
        loopback.dkc("modify namespace app --one-slot --yes").ok().says("the earlier switch");
        check("in one slot", ["{app}", "{app}-1"]);
        drop(stopper);
        client.join().expect("the load has no error") + 1
    });
    assert_eq!(run(&mut Client::to(&steady), "DBSIZE"), (keys + added).to_string());

    run(&mut database, "EVAL return(redis.call('get','undeclared')) 1 one");
    loopback.dkc("modify namespace app --spread --yes").exits(4).says("a script would fail");
}
