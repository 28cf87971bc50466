//! `data migrate` from live servers of Redis and Valkey, and `data export --format rdb` back to them.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::applications::{LIMIT, ask, pair, slaves};
use crate::clients::{LIBRARIES, PYTHON, runs};
use crate::export::Redis;
use crate::here::Here;
use crate::support::shared::free_port;
use crate::support::wait_for;

const MIRROR: &str = "tests/clients/mirror.py";
const REDIS_8: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/redis/bin/redis-server");
const VALKEY_9: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/target/valkey/bin/valkey-server");
/// By default, Redis waits five seconds for more replicas before it sends a snapshot.
const SOURCE: &str = "save \"\"\nrepl-diskless-sync-delay 0";

/// A process that is killed when it is dropped.
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Fills a Redis with keys of all types, and keeps writing until the result is dropped.
fn write(redis: &Redis, databases: u8) -> Process {
    let mut command = Command::new(PYTHON);
    command.args([MIRROR, "write", &redis.port.to_string(), "1", &databases.to_string()]).envs(LIBRARIES);
    let mut writer = Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let line = BufReader::new(writer.0.stdout.as_mut().unwrap()).lines().next();
    assert_eq!(line.expect("the writer runs").unwrap(), "written");
    writer
}

#[track_caller]
fn assert_equal(databases: u8, port: &str, sources: &[&Redis]) {
    let ports: Vec<String> = sources.iter().map(|source| source.port.to_string()).collect();
    let ports: Vec<&str> = ports.iter().map(String::as_str).collect();
    runs(PYTHON, &[&[MIRROR, "compare", &databases.to_string(), port], &ports[..]].concat());
}

fn tell(redis: &Redis, line: &str) -> String {
    ask(&redis.port.to_string(), line)
}

fn migrate(redis: &Redis, options: &str) -> String {
    format!("data migrate -n c0 --from redis://127.0.0.1:{} {options}", redis.port)
}

/// Waits until a write to the source has arrived.
fn wait_until_followed(redis: &Redis, port: &str) {
    let count = tell(redis, "incr followed");
    wait_for("the change", LIMIT, || (ask(port, "get followed") == count).then_some(()));
}

/// Runs a migration while the source is written to, and returns its messages.
fn migrate_under_writes(here: &Here, line: &str, writers: Vec<Process>, follow: impl FnOnce()) -> String {
    std::thread::scope(|scope| {
        let migration = scope.spawn(|| here.ok(line));
        follow();
        drop(writers);
        migration.join().unwrap()
    })
}

fn export(here: &Here, namespace: &str, format: &str, status: i32) -> PathBuf {
    let file = here.stage.state().join(format!("{namespace}.{format}"));
    here.exits(
        &format!("data export -n c0 --namespace {namespace} --format {format} --to {}", file.display()),
        status,
    );
    file
}

fn load(program: &str, file: &Path) -> Redis {
    let redis = Redis::of(program, "save \"\"", Some(file));
    wait_for("the file to load", LIMIT, || (tell(&redis, "ping") == "PONG").then_some(()));
    redis
}

#[test]
fn a_redis_under_writes_is_migrated_despite_a_kill_and_exported_again() {
    let (here, redis) = (Here::registered(1), Redis::with(SOURCE));
    let [port] = slaves(&here, [("c0", "default")]);
    let (writer, line) = (write(&redis, 2), migrate(&redis, "--idle 5s"));
    assert!(here.ok(&format!("{line} --dry-run")).contains("of database 1 into namespace default-1"));
    here.exits(&migrate(&redis, "--keep-existing"), 4);
    ask(&port, "set mine 1");
    assert!(here.exits(&line, 5).contains("--confirm c0"));
    assert_eq!(ask(&port, "dbsize"), "1");

    let mut first = here.stage.program();
    first.args(line.split(' ')).args(["--confirm", "c0"]).stderr(Stdio::null());
    let first = Process(first.spawn().unwrap());
    (0..3).for_each(|_| wait_until_followed(&redis, &port));
    drop(first);
    assert!(here.exits(&line, 5).contains("Resume only if no application has switched"));
    let line = format!("{line} --confirm c0");
    let said = migrate_under_writes(&here, &line, vec![writer], || wait_until_followed(&redis, &port));
    assert!(said.contains("both sides are equal"), "{said}");
    assert_equal(2, &port, &[&redis]);
    let stats = tell(&redis, "info stats");
    assert!(stats.contains("sync_full:1\r") && stats.contains("sync_partial_ok:1\r"), "it resumes: {stats}");

    ask(
        &port,
        "function load \"#!lua name=kept\nredis.register_function('seven', function() return 7 end)\"",
    );
    let loaded = load("redis-server", &export(&here, "default", "rdb", 0));
    assert_equal(2, &port, &[&loaded]);
    assert_eq!(tell(&loaded, "fcall seven 0"), "7");

    // The operator learns of a value that is too large before the downtime.
    tell(&redis, "setrange huge 9999999 x");
    let said = here.exits(&line, 1);
    assert!(said.split("follow:").next().is_some_and(|early| early.contains("\"huge\"")), "{said}");
}

#[test]
fn a_cluster_a_sentinel_and_a_redis_without_psync_are_migrated() {
    let here = Here::registered(1);
    let [spread] = slaves(&here, [("c0", "default")]);
    let [managed, old] = ["rename-command psync \"\"\nrename-command sync \"\"", SOURCE].map(Redis::with);
    let [watched, scanned] =
        ["{watched}", "scanned"].map(|name| pair(&here, &format!("--protocol redis --namespace {name}")));
    let fetching =
        pair(&here, &format!("--protocol redis --namespace rest --upstream 127.0.0.1:{}", old.port));
    here.ok("deploy --yes");

    let buses = [free_port(), free_port()];
    let nodes = buses.map(|bus| Redis::with(&format!("{SOURCE}\ncluster-enabled yes\ncluster-port {bus}")));
    tell(&nodes[0], "cluster addslotsrange 0 8000");
    tell(&nodes[1], "cluster addslotsrange 8001 16383");
    tell(&nodes[0], &format!("cluster meet 127.0.0.1 {} {}", nodes[1].port, buses[1]));
    for node in &nodes {
        wait_for("the cluster", LIMIT, || tell(node, "cluster info").contains("state:ok").then_some(()));
    }
    let writers = nodes.iter().map(|node| write(node, 1)).collect();
    migrate_under_writes(&here, &migrate(&nodes[0], "--idle 5s"), writers, || {
        tell(&nodes[0], "-c set last 1");
        wait_for("the change", LIMIT, || (ask(&spread, "get last") == "1").then_some(()));
    });
    assert_equal(1, &spread, &[&nodes[0], &nodes[1]]);

    drop(write(&old, 1));
    let sentinel = Redis::with(&format!("sentinel monitor main 127.0.0.1 {} 1", old.port));
    assert!(here.exits(&migrate(&sentinel, "--namespace {watched}"), 1).contains("--sentinel"));
    here.ok(&migrate(&sentinel, "--namespace {watched} --sentinel main --idle 1s"));
    assert_equal(1, &watched, &[&old]);

    let line = migrate(&managed, "--namespace scanned --idle 5s");
    let said = migrate_under_writes(&here, &line, vec![write(&managed, 1)], || {
        wait_until_followed(&managed, &scanned)
    });
    assert!(said.contains("scan"), "{said}");
    assert_equal(1, &scanned, &[&managed]);

    // The migration must not overwrite a key that was set through the pair, or restore a deleted one.
    tell(&old, "mset changed old deleted old");
    ["set changed new", "del deleted"].iter().for_each(|line| drop(ask(&fetching, line)));
    assert!(here.exits(&migrate(&old, "--namespace rest"), 4).contains("--keep-existing"));
    let elsewhere = format!(
        "data migrate -n c0 --from redis://127.0.0.1:{}/2 --namespace rest --keep-existing",
        old.port
    );
    assert!(here.exits(&elsewhere, 4).contains("fetches from database 0"));
    here.ok(&migrate(&old, "--namespace rest --keep-existing"));
    ["set changed new", "del deleted"].iter().for_each(|line| drop(tell(&old, line)));
    assert_equal(1, &fetching, &[&old]);
}

#[test]
#[ignore = "needs Redis 8 and Valkey 9 from tests/install"]
fn data_moves_from_and_to_redis_8_and_valkey_9() {
    let here = Here::registered(1);
    let ports = slaves(&here, [("c0", "redis"), ("c0", "valkey")]);
    for ((name, program), port) in [("redis", REDIS_8), ("valkey", VALKEY_9)].into_iter().zip(&ports) {
        let source = Redis::of(program, SOURCE, None);
        let expire = |key: &str| tell(&source, &format!("hsetex {key} exat 9000000000 fields 1 f v"));
        expire("before");
        let line = migrate(&source, &format!("--namespace {name} --idle 5s"));
        migrate_under_writes(&here, &line, vec![write(&source, 1)], || {
            wait_until_followed(&source, port);
            expire("during");
        });
        assert_equal(1, port, &[&source]);
        let loaded = load(program, &export(&here, name, &format!("rdb-{name}"), 0));
        assert_equal(1, port, &[&loaded]);
        for key in ["before", "during"] {
            assert_eq!(tell(&loaded, &format!("hexpiretime {key} fields 1 f")), "9000000000");
        }
        // The common format lacks the expiry of fields, which the exit status reports.
        assert_equal(1, port, &[&load(program, &export(&here, name, "rdb", 1))]);
    }
}
