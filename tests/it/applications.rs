//! Tests scripts, messages and streams through two slaves of a real cluster. The tests compare them with a
//! real Redis, run applications that need them, kill servers and restore a backup.

use std::time::Duration;

use dkc_cluster::control::{NodeStatus, RoleStatus};

use crate::backup::Two;
use crate::clients::{PYTHON, runs};
use crate::export::Redis;
use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::{Signal, send_signal, wait_for};

pub const LIMIT: Duration = Duration::from_secs(90);

/// Starts a slave for each cluster and namespace, and returns their ports.
pub fn slaves<const N: usize>(loopback: &Loopback, all: [(&str, &str); N]) -> [String; N] {
    let ports = all.map(|_| free_port().to_string());
    for (id, ((cluster, namespace), port)) in all.iter().zip(&ports).enumerate() {
        loopback.ok(&format!("register slave -n {cluster} --host 127.0.0.1 --id {id}"));
        loopback.ok(&format!(
            "register pair --id {id} --protocol redis --namespace {namespace} --listen 127.0.0.1:{port} {}",
            if namespace.starts_with('{') { "" } else { "--spread" }
        ));
    }
    loopback.deploy();
    loopback.ok("start cluster -n c0 --yes");
    (0..N).for_each(|id| drop(loopback.ok(&format!("start slave --id {id} --yes"))));
    ports
}

/// Returns the output of `redis-cli` for a command line.
pub fn ask(port: &str, line: &str) -> String {
    let args = shlex::split(line).expect("words");
    runs("redis-cli", &["-p", port].into_iter().chain(args.iter().map(String::as_str)).collect::<Vec<_>>())
        .trim()
        .to_owned()
}

/// Adds a pair to slave 0, and returns its port. The pair is not deployed yet.
pub fn pair(loopback: &Loopback, options: &str) -> String {
    let port = free_port();
    let is_undecided = options.contains("redis")
        && !["{", "--one-slot", "--spread", "cluster"].iter().any(|it| options.contains(it));
    let spread = if is_undecided { "--spread" } else { "" };
    loopback.ok(&format!("register pair --id 0 --listen 127.0.0.1:{port} {spread} {options}"));
    port.to_string()
}

#[test]
#[ignore = "needs Python and Redis"]
fn scripts_messages_and_streams_answer_as_in_redis() {
    let loopback = Loopback::registered(1);
    loopback.ok("modify config -n c0 script_timeout_ms=20000");
    let [one, other, plain] = slaves(&loopback, [("c0", "{app}"), ("c0", "{app}"), ("c0", "default")]);
    runs(PYTHON, &["tests/clients/beside_redis", &one]);
    runs(PYTHON, &["tests/clients/redis_7_4.py", &one, &other]);

    runs(PYTHON, &["tests/clients/connections.py", &one, &other, &plain]);
    assert!(ask(&plain, "eval return(redis.call(ARGV[1],ARGV[2])) 1 a get b").starts_with("CROSSSLOT"));
    assert!(loopback.ok("status slave --id 2").contains("--one-slot"));
    assert!(loopback.ok("logs --id 2").contains("--one-slot"));
}

#[test]
#[ignore = "needs Redis"]
fn the_atomic_option_of_a_pair_reaches_its_slave_and_can_be_reset() {
    let loopback = Loopback::registered(1);
    slaves(&loopback, [("c0", "default")]);
    let port = pair(&loopback, "--protocol redis --spread --atomic");
    let modify = |options: &str| format!("modify pair --id 0 --listen 127.0.0.1:{port} {options}");
    assert!(loopback.exits(&modify("--read any"), 2).contains("--read leader"));
    loopback.ok(&modify("--read leader"));
    assert!(loopback.ok("show pair --id 0").contains("atomic"));
    loopback.ok("deploy --yes");
    let replies = ["mset a 1 b 2 c 3", "mget c a b", "del a b none"].map(|line| ask(&port, line));
    assert_eq!(replies, ["OK", "3\n1\n2", "2"]);
    // Only a transaction has this limit.
    let too_many = format!("exists c{}", " a".repeat(65_536));
    assert!(ask(&port, &too_many).contains("an atomic command takes at most"));
    assert!(loopback.ok("status slave --id 0").contains("refused 1 command for too large a request"));
    loopback.ok("status slave --id 0 --quiet");

    loopback.ok(&modify("--reset atomic"));
    assert!(!loopback.ok("show pair --id 0").contains("atomic"));

    let has_note = |line: &str| loopback.ok(line).contains("--atomic changes nothing");
    assert!(!has_note(&modify("--atomic --cache-bytes 1MiB")));
    assert!(has_note(&modify("--namespace {app}")));
    assert!(!has_note(&modify("--reset atomic")));
    assert!(has_note(&modify("--atomic")));
    assert!(has_note("register pair --id 0 --protocol redis --one-slot --atomic"));
}

#[test]
#[ignore = "needs several servers and clients"]
fn applications_do_their_work_although_their_leader_is_killed() {
    let loopback = Loopback::bare(3);
    let [one, other] = one_tablet(&loopback);
    let memcache = pair(&loopback, "");
    loopback.ok("deploy --yes");
    wait_for("all replicas", LIMIT, || leader_of(&loopback));
    assert_eq!(["set k v", "wait 1 0", "waitaof 1 1 0"].map(|line| ask(&one, line)), ["OK", "1", "1\n1"]);
    let all: [(&str, &[&str]); 7] = [
        ("node", &["tests/clients/binary_client.js", &memcache]),
        (PYTHON, &["tests/clients/applications.py", &one, &other]),
        (PYTHON, &["tests/clients/workers.py", &one]),
        ("node", &["tests/clients/bullmq.js", &one, &other]),
        ("node", &["tests/clients/sockets.js", &one, &other]),
        ("ruby", &["tests/clients/sidekiq_jobs.rb", &one, &memcache]),
        ("php", &["tests/clients/sessions.php", &memcache]),
    ];
    for (program, args) in all {
        let (leader, applied) = wait_for("a leader", LIMIT, || leader_of(&loopback));
        let pid = loopback.pid(leader);
        std::thread::scope(|scope| {
            let application = scope.spawn(|| runs(program, args));
            wait_for("its first write", LIMIT, || {
                (application.is_finished() || leader_of(&loopback)?.1 > applied).then_some(())
            });
            send_signal(pid, Signal::SIGKILL);
        });
    }
}

/// Returns the server that leads the only tablet and its applied index, or `None` unless all three servers
/// run.
fn leader_of(loopback: &Loopback) -> Option<(usize, u64)> {
    let tablet =
        |number| match serde_json::from_value(loopback.ask(number, r#"{"do":"status"}"#)["status"].take()) {
            Ok(NodeStatus { role: RoleStatus::Server(server), .. }) => server
                .tablets
                .first()
                .map(|tablet| (tablet.leader == Some(server.node_id), tablet.applied_index)),
            _ => None,
        };
    let all: Vec<_> = (0..3).map(tablet).collect::<Option<_>>()?;
    all.iter().position(|(leads, _)| *leads).map(|number| (number, all[number].1))
}

/// Three servers with one tablet, and two slaves.
fn one_tablet(loopback: &Loopback) -> [String; 2] {
    let members = [0, 1, 2].map(|number| format!("127.0.0.1:{}", loopback.port(number)));
    loopback.ok(&format!("register cluster -n c0 --tablets 1 {}", members.join(" ")));
    loopback.ok("modify config -n c0 script_timeout_ms=20000 request_deadline_ms=30000");
    slaves(loopback, [("c0", "{app}"); 2])
}

#[test]
#[ignore = "needs Python"]
fn no_script_message_or_entry_is_lost_or_duplicated_while_each_server_is_killed() {
    let loopback = Loopback::bare(3);
    let [one, other] = one_tablet(&loopback);
    let [first, second, third] = [0, 1, 2].map(|number| loopback.pid(number).to_string());
    runs(PYTHON, &["tests/clients/failover.py", &one, &other, &first, &second, &third]);
}

#[test]
#[ignore = "needs Redis"]
fn streams_and_collections_larger_than_a_write_or_an_answer_come_back_from_a_backup() {
    let two = Two::started(0);
    let loopback = &two.loopback;
    let [from, to] = slaves(loopback, [("c0", "default"), ("c1", "default")]);
    let large = "x".repeat(100_000);
    for line in [
        &format!("-r 350 rpush big-list {large}"),
        &format!("-r 50 xadd stream-long * f {large}"),
        "xgroup create stream-long g 0",
        "xreadgroup group g one count 2 streams stream-long >",
        "xgroup createconsumer stream-long g idle",
        "xgroup create stream-empty g $ mkstream",
        "hset hash z 1 a 2",
        "hexpireat hash 9000000000 fields 1 a",
        "acl setuser shop on >word ~shop:* +@read",
        "function load \"#!lua name=l\nredis.register_function('seven', function() return 7 end)\"",
    ] {
        ask(&from, line);
    }
    let at = loopback.stage.state().join("backups").display().to_string();
    loopback.ok(&format!("backup create -n c0 --backup one --to {at} --yes"));
    loopback.ok(&format!("restore -n c1 --backup one --from {at} --yes"));
    assert_eq!(ask(&to, "llen big-list"), "350");
    for line in
        ["lindex big-list -1", "xinfo stream stream-long full count 0", "xinfo stream stream-empty full"]
    {
        // A backup keeps only the `seen-time` of a consumer, which becomes its `active-time` too.
        let source = ask(&from, line);
        let mut want: Vec<&str> = source.lines().collect();
        for at in 0..want.len() {
            if want[at] == "active-time" {
                want[at + 1] = want[at - 1];
            }
        }
        assert!(ask(&to, line).lines().eq(want), "{line}");
    }
    assert_eq!(ask(&to, "hexpiretime hash fields 2 z a"), "-1\n9000000000");
    wait_for("the library", LIMIT, || (ask(&to, "fcall seven 0") == "7").then_some(()));
    assert!(ask(&to, "acl getuser shop").contains("~shop:*"));
    let redis = Redis::start();
    let output =
        redis.cli(&["--pipe"], &loopback.run("data export -n c1 --format redis --prefix stream-").stdout);
    assert!(output.contains("errors: 0"), "{output}");
    for line in [
        "xrange stream-long - +",
        "xinfo groups stream-long",
        "xpending stream-long g",
        "xinfo groups stream-empty",
    ] {
        assert!(
            redis.cli(&line.split(' ').collect::<Vec<_>>(), &[]).trim() == ask(&from, line).trim(),
            "{line}"
        );
    }
}

#[test]
#[ignore = "needs Redis"]
fn a_user_created_in_the_shell_has_its_rights_at_every_slave_until_it_is_removed() {
    let loopback = Loopback::registered(1);
    let ports = slaves(&loopback, [("c0", "default"); 2]);
    let assert_all_reply = |line: &str, want: &str| {
        for port in &ports {
            let line = format!("--no-auth-warning --user shop --pass word {line}");
            wait_for(want, LIMIT, || ask(port, &line).contains(want).then_some(()));
        }
    };
    loopback.ok("data user set -n c0 shop 'on >word ~shop:* +@all -@dangerous'");
    assert_all_reply("acl whoami", "shop");
    assert_all_reply("set shop:k v", "OK");
    ["get other", "flushall", "acl setuser shop +@all"]
        .iter()
        .for_each(|line| assert_all_reply(line, "NOPERM"));
    assert_eq!(ask(&ports[0], "acl setuser shop -set"), "OK");
    assert_all_reply("set shop:k v", "NOPERM");
    ask(&ports[0], "flushall");
    assert!(loopback.ok("data user list -n c0").contains("-set"));
    for refused in ["set -n c0 shop +nothing", "set -n c0 default ~shop:*", "rm -n c0 nobody"] {
        assert!(loopback.exits(&format!("data user {refused}"), 1).contains("nothing changed"));
    }
    loopback.ok("data user rm -n c0 shop");
    assert_all_reply("ping", "WRONGPASS");
}
