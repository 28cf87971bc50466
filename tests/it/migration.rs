//! `data migrate` from live servers of Redis and Valkey, and `data export --format rdb` back to them.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::applications::{LIMIT, ask, pair, slaves};
use crate::clients::{LIBRARIES, PYTHON, runs};
use crate::export::Redis;
use crate::loopback::Loopback;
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

fn run_command(redis: &Redis, line: &str) -> String {
    ask(&redis.port.to_string(), line)
}

fn migrate(redis: &Redis, options: &str) -> String {
    format!("data migrate -n c0 --from redis://127.0.0.1:{} {options}", redis.port)
}

/// Waits until a write to the source has arrived.
fn wait_until_followed(redis: &Redis, port: &str) {
    let count = run_command(redis, "incr followed");
    wait_for("the change", LIMIT, || (ask(port, "get followed") == count).then_some(()));
}

/// Runs a migration while the source is written to, and returns its messages.
fn migrate_under_writes(
    loopback: &Loopback,
    line: &str,
    writers: Vec<Process>,
    follow: impl FnOnce(),
) -> String {
    std::thread::scope(|scope| {
        let migration = scope.spawn(|| loopback.ok(line));
        follow();
        drop(writers);
        migration.join().unwrap()
    })
}

fn export(loopback: &Loopback, namespace: &str, format: &str, status: i32) -> PathBuf {
    let file = loopback.stage.state().join(format!("{namespace}.{format}"));
    loopback.exits(
        &format!("data export -n c0 --namespace {namespace} --format {format} --to {}", file.display()),
        status,
    );
    file
}

fn load(program: &str, file: &Path) -> Redis {
    let redis = Redis::start_program(program, "save \"\"", Some(file));
    wait_for("the file to load", LIMIT, || (run_command(&redis, "ping") == "PONG").then_some(()));
    redis
}

#[test]
#[ignore = "needs Python and Redis"]
fn a_redis_under_writes_is_migrated_despite_a_kill_and_exported_again() {
    let (loopback, redis) = (Loopback::registered(1), Redis::with_config(SOURCE));
    loopback.ok("modify config -n c0 value_max_bytes=1MiB");
    let [port] = slaves(&loopback, [("c0", "default")]);
    let (writer, line) = (write(&redis, 2), migrate(&redis, "--idle 5s"));
    let long_member = "local m = ('m'):rep(200000) redis.call('zadd', 'long', 1, m .. 2, 1, m .. 1) \
                       return redis.call('hset', 'longer', m, m)";
    assert_eq!(run_command(&redis, &format!("eval \"{long_member}\" 0")), "1");
    run_command(
        &redis,
        "function load \"#!lua name=kept\nredis.register_function('seven', function() return 7 end)\"",
    );
    let preview = loopback.ok(&format!("{line} --dry-run"));
    assert!(preview.contains("of database 1 into namespace default-1"), "{preview}");
    assert!(preview.contains("would load 1 function library"), "{preview}");
    loopback.exits(&migrate(&redis, "--keep-existing"), 4);
    ask(&port, "set mine 1");
    assert!(loopback.exits(&line, 5).contains("--confirm c0"));
    assert_eq!(ask(&port, "dbsize"), "1");

    let mut first = loopback.stage.program();
    first.args(line.split(' ')).args(["--confirm", "c0"]).stderr(Stdio::null());
    let first = Process(first.spawn().unwrap());
    (0..3).for_each(|_| wait_until_followed(&redis, &port));
    drop(first);
    assert!(loopback.exits(&line, 5).contains("Resume only if no application has switched"));
    let line = format!("{line} --confirm c0");
    let output = migrate_under_writes(&loopback, &line, vec![writer], || wait_until_followed(&redis, &port));
    assert!(output.contains("both sides are equal"), "{output}");
    assert_equal(2, &port, &[&redis]);
    let stats = run_command(&redis, "info stats");
    assert!(stats.contains("sync_full:1\r") && stats.contains("sync_partial_ok:1\r"), "it resumes: {stats}");

    assert_eq!(ask(&port, "fcall seven 0"), "7");
    let loaded = load("redis-server", &export(&loopback, "default", "rdb", 0));
    assert_equal(2, &port, &[&loaded]);
    assert_eq!(run_command(&loaded, "fcall seven 0"), "7");

    // The operator learns of a value that is too large before the downtime.
    run_command(&redis, "setrange huge 9999999 x");
    assert!(loopback.exits(&format!("{line} --dry-run"), 1).contains("\"huge\""));
    let output = loopback.exits(&line, 1);
    assert!(output.split("follow:").next().is_some_and(|early| early.contains("\"huge\"")), "{output}");
}

#[test]
#[ignore = "needs Python and Redis"]
fn a_cluster_a_sentinel_and_a_redis_without_psync_are_migrated() {
    let loopback = Loopback::registered(1);
    let [spread] = slaves(&loopback, [("c0", "default")]);
    let [managed, old] =
        ["rename-command psync \"\"\nrename-command sync \"\"", SOURCE].map(Redis::with_config);
    let [watched, scanned] =
        ["{watched}", "scanned"].map(|name| pair(&loopback, &format!("--protocol redis --namespace {name}")));
    let fetching =
        pair(&loopback, &format!("--protocol redis --namespace rest --upstream 127.0.0.1:{}", old.port));
    loopback.ok("deploy --yes");

    let buses = [free_port(), free_port()];
    let nodes =
        buses.map(|bus| Redis::with_config(&format!("{SOURCE}\ncluster-enabled yes\ncluster-port {bus}")));
    run_command(&nodes[0], "cluster addslotsrange 0 8000");
    run_command(&nodes[1], "cluster addslotsrange 8001 16383");
    run_command(&nodes[0], &format!("cluster meet 127.0.0.1 {} {}", nodes[1].port, buses[1]));
    for node in &nodes {
        wait_for("the cluster", LIMIT, || {
            run_command(node, "cluster info").contains("state:ok").then_some(())
        });
    }
    let writers = nodes.iter().map(|node| write(node, 1)).collect();
    migrate_under_writes(&loopback, &migrate(&nodes[0], "--idle 5s"), writers, || {
        run_command(&nodes[0], "-c set last 1");
        wait_for("the change", LIMIT, || (ask(&spread, "get last") == "1").then_some(()));
    });
    assert_equal(1, &spread, &[&nodes[0], &nodes[1]]);

    drop(write(&old, 1));
    let sentinel = Redis::with_config(&format!("sentinel monitor main 127.0.0.1 {} 1", old.port));
    assert!(loopback.exits(&migrate(&sentinel, "--namespace {watched}"), 1).contains("--sentinel"));
    loopback.ok(&migrate(&sentinel, "--namespace {watched} --sentinel main --idle 1s"));
    assert_equal(1, &watched, &[&old]);
    // The first Sentinel has missed a failover, and still names the old master.
    let outdated = Redis::with_config(&format!("sentinel monitor main 127.0.0.1 {} 1", managed.port));
    let current = Redis::with_config(&format!(
        "sentinel monitor main 127.0.0.1 {} 1\nsentinel config-epoch main 7",
        old.port
    ));
    let both = format!("redis://127.0.0.1:{},127.0.0.1:{}", outdated.port, current.port);
    let output =
        loopback.ok(&format!("data migrate -n c0 --from {both} --namespace x --sentinel main --dry-run"));
    assert!(output.contains("would move"), "the old master is empty: {output}");

    let line = migrate(&managed, "--namespace scanned --idle 5s");
    let output = migrate_under_writes(&loopback, &line, vec![write(&managed, 1)], || {
        wait_until_followed(&managed, &scanned)
    });
    assert!(output.contains("scan"), "{output}");
    assert_equal(1, &scanned, &[&managed]);

    // The migration must not overwrite a key that was set through the pair, or restore a deleted one.
    run_command(&old, "mset changed old deleted old cache:{}:page 7");
    assert_eq!(ask(&fetching, "incr cache:{}:page"), run_command(&old, "incr cache:{}:page"));
    ["set changed new", "del deleted"].iter().for_each(|line| drop(ask(&fetching, line)));
    let mut client = crate::backup::client::Client::to(&fetching);
    let mut last = |line: &str| crate::true_answers::last(&mut client, line);
    assert!(last("get {deleted}:moved").contains("for its own use"));
    assert!(!last("multi ; keys * ; exec").contains(":moved"));
    assert!(loopback.exits(&migrate(&old, "--namespace rest"), 4).contains("--keep-existing"));
    let elsewhere = format!(
        "data migrate -n c0 --from redis://127.0.0.1:{}/2 --namespace rest --keep-existing",
        old.port
    );
    assert!(loopback.exits(&elsewhere, 4).contains("fetches from database 0"));
    let output = loopback.ok(&migrate(&old, "--namespace rest --keep-existing"));
    let resets = output.lines().find_map(|line| line.split_once("need their upstream: ")).expect("advice").1;
    let refused = loopback.exits(&format!("--yes -c '{resets}'"), 5);
    loopback.ok(&format!("deploy -n c0 --confirm {}", crate::recover::word(&refused)));
    assert!(!loopback.ok("show slave").contains("upstream"));
    ["set changed new", "del deleted"].iter().for_each(|line| drop(run_command(&old, line)));
    assert_equal(1, &fetching, &[&old]);

    assert_eq!(ask(&fetching, "dbsize"), run_command(&old, "dbsize"));
    assert!(!loopback.ok("data export -n c0 --namespace rest").contains(":moved"));

    // The marks of the three keys stay hidden without the upstream, but an application's keys of such names
    // do not.
    for line in
        ["set {a}:moved ''", "set {b}:moved '' ex 1000", "set {c}:moved v ex 7776000", "sadd {d}:moved m"]
    {
        ask(&fetching, line);
    }
    let listed = ask(&fetching, "keys *}:moved");
    let listed = std::collections::BTreeSet::from_iter(listed.lines());
    assert_eq!(listed, ["{a}:moved", "{b}:moved", "{c}:moved", "{d}:moved"].into());
}

/// A migration that runs in the background.
struct Migration {
    process: Process,
    log: PathBuf,
}

impl Migration {
    fn start(loopback: &Loopback, line: &str) -> Migration {
        let log = loopback.stage.state().join("migration.log");
        let (file, mut program) = (File::create(&log).unwrap(), loopback.stage.program());
        program.args(line.split(' ')).stdin(Stdio::null()).stdout(file.try_clone().unwrap()).stderr(file);
        Migration { process: Process(program.spawn().unwrap()), log }
    }

    #[track_caller]
    fn wait_for_output(&self, text: &str) {
        wait_for(text, LIMIT, || fs::read_to_string(&self.log).unwrap().contains(text).then_some(()));
    }

    #[track_caller]
    fn exits(mut self, status: i32) -> String {
        let ended = wait_for("the end of the migration", LIMIT, || self.process.0.try_wait().unwrap());
        let output = fs::read_to_string(&self.log).unwrap();
        assert_eq!(ended.code(), Some(status), "{output}");
        output
    }
}

fn fill(redis: &Redis, keys: u32) {
    run_command(redis, &format!("eval \"for i=1,{keys} do redis.call('set','k'..i,i) end\" 0"));
}

#[test]
#[ignore = "needs Redis"]
fn the_copy_survives_a_source_that_loses_its_keys() {
    let (loopback, redis, empty) =
        (Loopback::registered(1), Redis::with_config(SOURCE), Redis::with_config(SOURCE));
    let [port] = slaves(&loopback, [("c0", "default")]);
    assert!(loopback.exits(&migrate(&redis, "--idle 1s"), 1).contains("has no keys to move"));
    for (options, is_flushed) in [("", true), ("", false), (" --scan", true)] {
        fill(&redis, 100);
        let line = migrate(&redis, &format!("--idle 1h --confirm c0{options}"));
        let running = Migration::start(&loopback, &format!("{line} --start-over"));
        running.wait_for_output("Stop the applications' writes now");
        let running = if options.is_empty() {
            running
        } else {
            // A scan would look again only after the idle time.
            drop(running);
            run_command(&redis, "flushall");
            Migration::start(&loopback, &line)
        };
        if is_flushed {
            run_command(&redis, "flushall");
        } else {
            // Like a restart without persistence, this gives the source a new replication id and no keys.
            run_command(&redis, &format!("replicaof 127.0.0.1 {}", empty.port));
            wait_for("the empty data", LIMIT, || (run_command(&redis, "dbsize") == "0").then_some(()));
            run_command(&redis, "replicaof no one");
        }
        assert!(running.exits(1).contains("--start-over"));
        run_command(&redis, "set k1 later");
        assert!(loopback.exits(&line, 1).contains("last copy"), "a confirmation is not enough");
        let respelled = format!("data migrate -n c0 --from redis://127.0.0.1:{}/0 --confirm c0", redis.port);
        for line in [format!("{respelled} --dry-run"), respelled] {
            let output = loopback.exits(&line, 1);
            assert!(output.contains("kept its copy; dkc has 100 keys, and the source has 1 key"), "{output}");
        }
        assert_eq!((ask(&port, "dbsize").as_str(), ask(&port, "get k1").as_str()), ("100", "1"));
    }
    let output = loopback.ok(&migrate(&redis, "--idle 1s --confirm c0 --start-over"));
    assert!(output.contains("both sides are equal: 1 key"), "{output}");
    run_command(&redis, "flushall");
    assert!(loopback.exits(&migrate(&redis, "--confirm c0"), 1).contains("the source is empty"));
    assert_eq!(ask(&port, "get k1"), "later");

    // The source gets a new replication id when its backlog expires, but it still has its data.
    fill(&redis, 5);
    let line = migrate(&redis, "--idle 1h --confirm c0");
    Migration::start(&loopback, &format!("{line} --start-over")).wait_for_output("in step");
    run_command(&redis, "config set repl-backlog-ttl 1");
    let has_no_backlog = || run_command(&redis, "info replication").contains("repl_backlog_active:0");
    wait_for("the end of the backlog", LIMIT, || has_no_backlog().then_some(()));
    run_command(&redis, "config set repl-backlog-ttl 3600");
    run_command(&redis, "set k1 newer");
    Migration::start(&loopback, &line).wait_for_output("in step");
    // The numbers of keys do not show this loss.
    run_command(&empty, "set job 1");
    run_command(&redis, &format!("replicaof 127.0.0.1 {}", empty.port));
    wait_for("the other data", LIMIT, || (run_command(&redis, "dbsize") == "1").then_some(()));
    run_command(&redis, "replicaof no one");
    for options in ["", " --scan", " --dry-run"] {
        let output = loopback.exits(&migrate(&redis, &format!("--idle 1s --confirm c0{options}")), 1);
        assert!(output.contains("history of writes") && output.contains("--start-over"), "{output}");
    }
    assert_eq!([ask(&port, "dbsize"), ask(&port, "get k1")], ["5", "newer"]);
    a_confirmation_covers_only_the_expected_loss(&loopback, &port, &redis, &empty);
}

fn a_confirmation_covers_only_the_expected_loss(
    loopback: &Loopback,
    port: &str,
    redis: &Redis,
    other: &Redis,
) {
    let line = migrate(redis, "--idle 100ms --confirm c0");
    fill(redis, 99);
    loopback.ok(&format!("{line} --start-over"));
    loopback.ok(&line);
    run_command(redis, &format!("replicaof 127.0.0.1 {}", other.port));
    wait_for("the other data", LIMIT, || (run_command(redis, "dbsize") == "1").then_some(()));
    run_command(redis, "replicaof no one");
    assert!(loopback.exits(&line, 1).contains("has only 1 now"));
    run_command(redis, "eval \"for i=1,100 do redis.call('set','new'..i,i) end\" 0");
    assert!(loopback.exits(&line, 1).contains("lacks most of them"));
    assert_eq!([ask(port, "dbsize"), ask(port, "get k1")], ["100", "1"]);

    // An application switches to dkc while the question is open.
    let mut terminal = loopback.terminal(&migrate(other, "--idle 1s").split(' ').collect::<Vec<_>>());
    terminal.expect("to continue");
    let pairs: String = (0..20).map(|number| format!(" switched{number} v")).collect();
    ask(port, &format!("mset{pairs}"));
    assert_eq!(terminal.line("c0").expect("120 keys").expect("to continue").line("no").ends(), 5);

    // A small source may replace keys that did not come from it, but only in the databases that were shown.
    ask(port, "-n 2 set mine 1");
    let running = Migration::start(loopback, &migrate(other, "--idle 1h --confirm c0"));
    running.wait_for_output("in step");
    run_command(other, "-n 2 set late 1");
    assert!(running.exits(1).contains("--confirm does not cover"));
    assert_eq!([ask(port, "dbsize"), ask(port, "-n 2 get mine")], ["1", "1"]);
}

#[test]
#[ignore = "needs Redis"]
fn a_replica_is_followed_in_its_database_and_refused_without_its_primary() {
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "default")]);
    let primary = Redis::with_config(&format!("{SOURCE}\nrepl-ping-replica-period 1"));
    let replica = Redis::with_config(&format!("{SOURCE}\nreplicaof 127.0.0.1 {}", primary.port));
    wait_for("the link", LIMIT, || {
        run_command(&replica, "info replication").contains("status:up").then_some(())
    });
    for line in
        ["xgroup create s g 0 mkstream", "-r 10 xadd s * f v", "xreadgroup group g c count 1 streams s >"]
    {
        run_command(&primary, &format!("-n 3 {line}"));
    }
    wait_for("the stream", LIMIT, || (run_command(&replica, "-n 3 xlen s") == "10").then_some(()));
    let line = format!("data migrate -n c0 --from redis://127.0.0.1:{}/3", replica.port);
    let running = Migration::start(&loopback, &format!("{line} --idle 1h"));
    running.wait_for_output("in step");
    // The stream has selected database 3 before the snapshot, so no SELECT precedes this write.
    run_command(&primary, "-n 3 set later 1");
    wait_for("the change", LIMIT, || (ask(&port, "get later") == "1").then_some(()));
    drop(running);
    // Release 0.2.0 saved the wrong database for this stream.
    let file = loopback.stage.inventory().join("migrations/c0-64656661756c74.json");
    let mut state: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    state.as_object_mut().unwrap().remove("histories");
    state["positions"][0]["database"] = 0.into();
    fs::write(&file, state.to_string()).unwrap();
    let running = Migration::start(&loopback, &format!("{line} --idle 1h --confirm c0"));
    running.wait_for_output("in step");
    run_command(&primary, "-n 3 set later 2");
    wait_for("the next change", LIMIT, || (ask(&port, "get later") == "2").then_some(()));
    drop(running);
    assert!(loopback.ok(&format!("{line} --idle 1s --confirm c0")).contains("both sides are equal: 2 keys"));

    run_command(&replica, "config set masterauth outdated");
    run_command(&replica, "client kill type master");
    let output = loopback.exits(&format!("{line} --scan --idle 1s --confirm c0"), 1);
    assert!(output.contains("without a link to its primary"), "{output}");

    // Redis 7.0 does not replicate how many entries a group has read.
    let line = format!("data migrate -n c0 --from redis://127.0.0.1:{}/3 --confirm c0", primary.port);
    let running = Migration::start(&loopback, &format!("{line} --idle 1h"));
    running.wait_for_output("in step");
    run_command(&primary, "-n 3 xreadgroup group g c count 8 streams s >");
    assert_eq!(primary.cli(&["-n", "3"], b"set last 1\nwait 1 1500\n"), "OK\n0", "WAIT does not count dkc");
    wait_for("the change", LIMIT, || (ask(&port, "get last") == "1").then_some(()));
    drop(running);
    loopback.ok(&format!("{line} --idle 1s"));
    assert!(ask(&port, "xinfo groups s").ends_with("entries-read\n9\nlag\n1"));
}

#[test]
#[ignore = "needs OpenSSL and Redis"]
fn a_dry_run_finds_missing_certificates_permissions_and_space() {
    let loopback = Loopback::registered(1);
    loopback.ok("modify config -n c0 quotas=small:1MB:refuse");
    let [port] = slaves(&loopback, [("c0", "default")]);
    let (at, tls_port) = (loopback.stage.state().display().to_string(), free_port());
    let certificate = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=old -keyout key -out crt \
        -addext subjectAltName=IP:127.0.0.1";
    runs("sh", &["-ec", &format!("cd {at}; {certificate}; echo word >password")]);
    let pem = std::fs::read_to_string(format!("{at}/crt")).unwrap();
    std::fs::write(format!("{at}/ca"), format!("\u{feff}{}", pem.replace('\n', "\r\n"))).unwrap();
    let redis = Redis::with_config(&format!(
        "{SOURCE}\ntls-port {tls_port}\ntls-cert-file {at}/crt\ntls-key-file {at}/key\ntls-ca-cert-file {at}/crt
        user mover on >word ~k* +@read +@connection +info +psync +replconf +role"
    ));
    fill(&redis, 10);
    let anonymous = format!(
        "data migrate -n c0 --from rediss://mover@127.0.0.1:{tls_port} --password-file {at}/password \
         --ca-file {at}/ca --idle 1s"
    );
    let plain = format!("data migrate -n c0 --from redis://127.0.0.1:{tls_port}");
    for (line, advice) in [
        (anonymous.clone(), "give a client certificate"),
        (format!("{anonymous} --cert-file {at}/crt"), "add --key-file"),
        (plain, "starts with rediss://"),
    ] {
        let output = loopback.exits(&format!("{line} --dry-run"), 1);
        assert!(output.contains(advice), "{output}");
    }
    let line = format!("{anonymous} --cert-file {at}/crt --key-file {at}/key");
    let dry = format!("{line} --dry-run");
    for line in [&dry, &line] {
        assert!(loopback.exits(line, 1).contains("'multi'"));
    }
    run_command(&redis, "acl setuser mover +multi +exec -psync");
    assert!(loopback.exits(&dry, 1).contains("left out: any function libraries"));
    run_command(&redis, "acl setuser mover +function|list");
    assert!(loopback.ok(&dry).contains("would scan"));
    run_command(&redis, "set other x");
    assert!(loopback.exits(&dry, 1).contains("NOPERM"), "one key is outside the user's pattern");
    run_command(&redis, "del other");
    run_command(&redis, "eval \"for i=1,4 do redis.call('setrange','big'..i,500000,'x') end\" 0");
    run_command(&redis, "acl setuser mover ~* +psync");
    assert!(loopback.exits(&format!("{dry} --namespace small"), 1).contains("has a quota of"));
    loopback.ok("data set -n c0 --namespace small mine kept");
    assert!(loopback.exits(&format!("{line} --namespace small --confirm c0"), 1).contains("has a quota of"));
    assert!(loopback.ok("data print -n c0 --namespace small mine").contains("kept"));
    assert!(run_command(&redis, "info stats").contains("sync_full:0\r"), "the source has not forked");
    loopback.ok(&line);
    assert_eq!(ask(&port, "dbsize"), "14");
}

#[test]
#[ignore = "needs Redis 8 and Valkey 9 from tests/install"]
fn data_moves_from_and_to_redis_8_and_valkey_9() {
    let loopback = Loopback::registered(1);
    let ports = slaves(&loopback, [("c0", "redis"), ("c0", "valkey"), ("c0", "slots")]);
    for ((name, program), port) in [("redis", REDIS_8), ("valkey", VALKEY_9)].into_iter().zip(&ports) {
        let source = Redis::start_program(program, SOURCE, None);
        let expire = |key: &str| run_command(&source, &format!("hsetex {key} exat 9000000000 fields 1 f v"));
        expire("before");
        let line = migrate(&source, &format!("--namespace {name} --idle 5s"));
        migrate_under_writes(&loopback, &line, vec![write(&source, 1)], || {
            wait_until_followed(&source, port);
            expire("during");
        });
        assert_equal(1, port, &[&source]);
        let loaded = load(program, &export(&loopback, name, &format!("rdb-{name}"), 0));
        assert_equal(1, port, &[&loaded]);
        for key in ["before", "during"] {
            assert_eq!(run_command(&loaded, &format!("hexpiretime {key} fields 1 f")), "9000000000");
        }
        // The common format lacks the expiry of fields, which the exit status reports.
        assert_equal(1, port, &[&load(program, &export(&loopback, name, "rdb", 1))]);
    }

    // dkc does not know this command, which deletes a key without naming it.
    let node = Redis::start_program(
        VALKEY_9,
        &format!("{SOURCE}\ncluster-enabled yes\ncluster-port {}", free_port()),
        None,
    );
    run_command(&node, "cluster addslotsrange 0 16383");
    wait_for("the cluster", LIMIT, || run_command(&node, "cluster info").contains("state:ok").then_some(()));
    run_command(&node, "set gone 1");
    let mut writes = Command::new("redis-cli");
    writes
        .args(["-p", &node.port.to_string(), "-r", "-1", "-i", "0.1", "incr", "busy"])
        .stdout(Stdio::null());
    let writer = Process(writes.spawn().unwrap());
    let running = Migration::start(&loopback, &migrate(&node, "--namespace slots --idle 5s"));
    running.wait_for_output("in step");
    assert_eq!(
        run_command(&node, &format!("cluster flushslot {}", run_command(&node, "cluster keyslot gone"))),
        "OK"
    );
    drop(writer);
    running.exits(0);
    assert_eq!(ask(&ports[2], "exists gone"), "0");
}
