//! Tests that applications keep their connections while their namespace is spread and brought back.

use std::collections::BTreeSet;
use std::sync::Arc;

use dkc_base::ids::Namespace;
use dkc_cluster::config::{Pair, PairCache, PasswordHash, Protocol, Role, paths};
use dkc_cluster::control::{ControlReply, ControlRequest, DataRequest, RestartProgress};
use dkc_cluster::layout::{LayoutRequest, Phase};
use dkc_kv::{Command, Key, Read, Reply};

use crate::lab::{Lab, Server, wait_for};
use crate::shared::free_port;
use crate::slave::Application;

const ONE_SLOT: &str = "{app}";
const SPREAD: &str = "wide";
const KEYS: usize = 200;

fn name(text: &str) -> Namespace {
    text.parse().expect("a valid name")
}

/// Semicolons separate pipelined commands, and spaces separate the lines of the replies.
fn check(client: &mut Application, commands: &str, want: &str) {
    let lines = |text: &str, separator: char| -> String {
        text.split_terminator(separator).flat_map(|line| [line, "\r\n"]).collect()
    };
    client.check(&lines(commands, ';'), &lines(want, ' '));
}

fn connect(listen: &str, commands: &str, want: &str) -> Application {
    let mut client = Application::connect(listen);
    check(&mut client, commands, want);
    client
}

/// Skips the lines before this one.
fn read_until(client: &mut Application, want: &str) {
    loop {
        let line = client.line("");
        assert!(!line.is_empty() && !line.starts_with('-'), "{line:?} before {want}");
        if line.trim_end() == want {
            return;
        }
    }
}

fn edit_pairs(slave: &Server, edit: impl FnOnce(&mut Vec<Pair>)) {
    slave.rewrite(|config| {
        let Role::Slave(role) = &mut config.role else { panic!("it is a slave") };
        edit(&mut role.pairs);
    });
}

pub fn switch(lab: &Lab, from: &str, to: &str) {
    let ask = |request: LayoutRequest| lab.servers[0].layout(request);
    wait_for("the change starts", || ask(LayoutRequest::Start(name(from), name(to))).is_ok());
    wait_for("the change is done", || {
        let change = ask(LayoutRequest::Status).ok().and_then(|record| record.change);
        change.is_some_and(|change| change.phase == Phase::Done && change.to == name(to))
    });
}

#[test]
fn connections_survive_a_change_of_layout_in_both_directions() {
    let lab = Lab::bootstrapped(3, 4, |_| {});
    lab.wait_for_leaders();
    let (mut slave, redis) =
        lab.slave_in(name(ONE_SLOT), Protocol::Redis, |all| all.request_deadline_ms = 30_000, None);
    let [memcached, any, protected] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let databases = ["{app}", "{app}-1", "{app}-2"].map(name);
    edit_pairs(&slave, |pairs| {
        let cache = Some(PairCache { bytes: 1 << 20, ttl_ms: 3_600_000 });
        pairs.push(Pair { cache, ..Pair::new(memcached.clone(), Protocol::Memcache, name(ONE_SLOT)) });
        pairs.push(Pair {
            staleness_max_ms: Some(1_000),
            ..Pair::new(any.clone(), Protocol::Redis, name(ONE_SLOT))
        });
        let password_sha256 = Some(PasswordHash::of(b"secret"));
        pairs.push(Pair { password_sha256, ..Pair::new(protected, Protocol::Redis, name("{app}-2")) });
    });
    lab.restart_with_namespaces(&mut slave, &databases);
    let mut client = Application::connect(&redis);
    wait_for("the servers know each other's versions", || {
        client.line("ACL SETUSER ann on >word +@all ~* &*\r\n").starts_with('+')
    });
    let library = r##""#!lua name=lib\nredis.register_function('seven', function() return 7 end)""##;
    check(
        &mut client,
        &format!("FUNCTION LOAD {library};CONFIG SET notify-keyspace-events Eh"),
        "$3 lib +OK",
    );
    let pairs: Vec<String> = (0..KEYS).map(|number| format!("key{number} v")).collect();
    check(&mut client, &format!("MSET {}", pairs.join(" ")), "+OK");

    let with_clients = |change: &dyn Fn()| {
        with_idle_clients(&redis, || with_busy_clients(&redis, &memcached, &any, change));
    };
    with_clients(&|| switch(&lab, ONE_SLOT, SPREAD));
    let key = Key { namespace: name(ONE_SLOT), bytes: "key1".into() };
    let reply = lab.servers[1].data(DataRequest::Command(Command::Read(Read::Get { key })));
    assert!(matches!(reply, ControlReply::Data(Reply::Record(_))), "{reply:?}");

    // The slave starts with the old name, and its first command has another form in the new layout.
    lab.restart_with_namespaces(&mut slave, &databases);
    let mut client =
        connect(&redis, "MULTI;GET key1;KEYS key7;EXEC", "+OK +QUEUED +QUEUED *2 $1 v *1 $4 key7");
    with_clients(&|| {
        edit_pairs(&slave, |pairs| {
            for pair in pairs.iter_mut() {
                pair.namespace = name(&pair.namespace.as_str().replace(ONE_SLOT, SPREAD));
            }
            pairs[0].atomic = true;
        });
        let reply = slave.ask(&ControlRequest::Reload);
        assert!(matches!(reply, ControlReply::Reloaded { .. }), "{reply:?}");
        switch(&lab, SPREAD, ONE_SLOT);
    });
    check(&mut client, "FLUSHALL;DBSIZE", "+OK :0");
}

#[test]
fn passwords_and_scans_hold_on_a_slave_that_mixes_the_names_of_twins_and_restarts() {
    let lab = Lab::bootstrapped(1, 2, |all| all.round_trip_ms = 100);
    lab.wait_for_leaders();
    let (mut slave, redis) =
        lab.slave_in(name(ONE_SLOT), Protocol::Redis, |all| all.request_deadline_ms = 30_000, None);
    let protected = |namespace: &str| Pair {
        password_sha256: Some(PasswordHash::of(b"secret")),
        ..Pair::new(format!("127.0.0.1:{}", free_port()), Protocol::Redis, name(namespace))
    };
    let check_refusal = || assert!(Application::connect(&redis).line("SELECT 1\r\n").starts_with("-NOAUTH"));
    let until_closed = |mut client: Application| while !client.line("").is_empty() {};
    let databases = ["{app}", "{app}-1", "{app}-2", "wide-1"].map(name);
    edit_pairs(&slave, |pairs| pairs.push(protected("wide-1")));
    lab.restart_with_namespaces(&mut slave, &databases);
    let pairs: String = (0..KEYS).map(|number| format!(" key{number} v")).collect();
    let mut early = connect(&redis, &format!("MSET{pairs}"), "+OK");
    let mut found = BTreeSet::new();
    let mut cursor = scan(&mut early, "0", &mut found);
    check(&mut early, "SELECT 1;SET private v", "+OK +OK");

    switch(&lab, ONE_SLOT, SPREAD);
    check_refusal();
    until_closed(early);

    // In the next program, the two pairs have exchanged their layouts, and database 2 has a password too.
    let mut queued = connect(&redis, "MULTI;MSET a 1 b 2;RENAME a c", "+OK +QUEUED +QUEUED");
    let [mut unlocked, locked_out] = ["AUTH secret;SELECT 1", "SELECT 2"].map(|select| {
        let mut client =
            connect(&redis, &format!("HELLO 3;{select};CLIENT TRACKING ON BCAST;SELECT 0;PING"), "");
        read_until(&mut client, "+PONG");
        client
    });
    edit_pairs(&slave, |pairs| {
        (pairs[0].namespace, pairs[1].namespace) = (name(SPREAD), name("{app}-1"));
        pairs.push(protected("wide-2"));
    });
    let program = std::fs::read_link(format!("/proc/{}/exe", slave.pid())).expect("it runs");
    std::os::unix::fs::symlink(program, slave.directory.join(paths::PROGRAM_LINK)).expect("a link");
    assert_eq!(
        slave.try_ask(&ControlRequest::Restart),
        Some(ControlReply::Restart(RestartProgress::Restarting))
    );
    until_closed(locked_out);
    check(&mut queued, "EXEC;MGET b c", "*2 +OK +OK *2 $1 2 $1 1");
    check(&mut unlocked, "PING", "");
    read_until(&mut unlocked, "+PONG");
    connect(&redis, "AUTH secret;SELECT 1;SET changed v", "+OK +OK +OK");
    read_until(&mut unlocked, "changed");

    // After each of these starts, no refusal tells the slave that its namespace has a twin.
    lab.restart_with_namespaces(&mut slave, &databases);
    let mut client = Application::connect(&redis);
    let first_step = scan(&mut client, "0", &mut BTreeSet::new());
    cursor = scan(&mut client, &cursor, &mut found);
    assert_eq!(cursor, first_step);
    while cursor != "0" {
        cursor = scan(&mut client, &cursor, &mut found);
    }
    assert_eq!(found.len(), KEYS);
    check(&mut client, "FLUSHALL", "+OK");
    check_refusal();
    lab.restart_with_namespaces(&mut slave, &databases);
    connect(&redis, "AUTH secret;SELECT 1;GET private", "+OK +OK $1 v");
}

/// Runs one step of a scan, and returns the next cursor.
fn scan(client: &mut Application, cursor: &str, found: &mut BTreeSet<String>) -> String {
    check(client, &format!("SCAN {cursor} MATCH key* COUNT 90"), "*2");
    let mut line = || client.line("").trim_end().to_owned();
    let (_, next, count) = (line(), line(), line());
    found.extend((0..count[1..].parse::<usize>().expect("a length")).map(|_| (line(), line()).1));
    next
}

fn with_idle_clients(redis: &str, change: impl FnOnce()) {
    let client = &mut connect(redis, "AUTH ann word", "+OK");
    let selected = &mut connect(redis, "SELECT 1;SET traveller v", "+OK +OK");
    let queued =
        &mut connect(redis, "MULTI;MSET a 1 b 2;PUBLISH done m;RENAME a c", "+OK +QUEUED +QUEUED +QUEUED");
    let flushing =
        &mut connect(redis, "SELECT 1;MULTI;FLUSHDB;MSET a 1 b 2;DBSIZE", "+OK +OK +QUEUED +QUEUED +QUEUED");
    let watching = &mut connect(redis, "WATCH absent", "+OK");
    let guarded = &mut connect(redis, "WATCH key1;MULTI;SET key1 lost", "+OK +OK +QUEUED");
    let overtaken = &mut connect(redis, "WATCH brief", "+OK");
    check(overtaken, "MULTI;SET brief lost", "+OK +QUEUED");
    check(client, "SET brief v;DEL brief", "+OK :1");
    let blocked = &mut connect(redis, "BLPOP q1 q2 q3 0", "");
    let events = &mut connect(redis, "SUBSCRIBE __keyevent@0__:hset done", "");
    read_until(events, ":2");
    let tracking = &mut connect(redis, "HELLO 3;CLIENT TRACKING ON;GET key2", "");
    read_until(tracking, "v");
    let broadcast = &mut connect(redis, "HELLO 3;CLIENT TRACKING ON BCAST PREFIX key", "");
    read_until(broadcast, "+OK");
    let mut found = BTreeSet::new();
    let mut cursor = scan(client, "0", &mut found);

    change();

    while cursor != "0" {
        cursor = scan(client, &cursor, &mut found);
    }
    assert_eq!(found.len(), KEYS);
    check(selected, "MOVE traveller 0;MSET x 1 y 2 z 3", ":1 +OK");
    assert!(selected.line("SELECT 2\r\n").starts_with("-NOAUTH"));
    check(selected, "AUTH secret;SELECT 2", "+OK +OK");
    check(flushing, "EXEC", "*3 +OK +OK :2");
    check(client, "FCALL seven 0;RPUSH q3 job;HSET hash f v;DEL hash traveller", ":7 :1 :1 :2");
    check(blocked, "", "*2 $2 q3 $3 job");
    check(events, "", "*3 $7 message $19 __keyevent@0__:hset $4 hash");
    check(queued, "EXEC;MGET b c", "*3 +OK");
    assert!(queued.line("").starts_with(':'));
    check(queued, "", "+OK *2 $1 2 $1 1");
    check(events, "", "*3 $7 message $4 done $1 m");
    // The keys have new versions, so dkc cannot tell which of these three has a conflict.
    check(watching, "MULTI;SET absent lost", "+OK +QUEUED");
    for client in [&mut *watching, guarded, overtaken] {
        assert_eq!(client.line("EXEC\r\n").trim_end(), format!("-{}", dkc_kv::WATCH_LOST));
    }
    read_until(tracking, "invalidate");
    // Until the slave polls the new tablets, it invalidates all keys instead of naming one.
    wait_for("a broadcast names the key", || {
        check(client, "SET key3 v", "+OK");
        read_until(broadcast, "invalidate");
        broadcast.line("") == "*1\r\n"
    });
}

/// Sends pipelines before, during and after the change, whose replies show any loss, repeat or reordering.
fn with_busy_clients(redis: &str, memcached: &str, any: &str, change: &dyn Fn()) {
    let mut client = connect(redis, "MSET n 0 m 0 cached 1000000", "+OK");
    let mut subscriber = connect(redis, "SUBSCRIBE news", "*3 $9 subscribe $4 news :1");
    let mut publisher = Application::connect(redis);
    let mut cache = Application::connect(memcached);
    let mut count = |round: usize| {
        let want = format!(":{} :{round} :{} +OK *2 $7 {round:07} $7 {round:07}", 2 * round - 1, 2 * round);
        check(&mut client, &format!("INCR n;INCR m;INCR n;MSET p {round:07} q {round:07};MGET p q"), &want);
    };
    let mut publish = |round: usize| {
        assert!(publisher.line(&format!("PUBLISH news {round:07}\r\n")).starts_with(':'));
        check(&mut subscriber, "", &format!("*3 $7 message $4 news $7 {round:07}"));
    };
    let mut read_own_write = |round: usize| {
        let value = (1_000_000 + round).to_string();
        check(&mut cache, "incr cached 1", &value);
        (0..2).for_each(|_| assert_eq!(cache.get("cached").as_ref(), Some(&value)));
    };
    let mut reader = Application::connect(any);
    let mut read_any = |round: usize| {
        check(&mut reader, &format!("SET own {round:07}"), "+OK");
        check(&mut reader, "GET own;GET key5", &format!("$7 {round:07} $1 v"));
    };
    let loads: [&mut (dyn FnMut(usize) + Send); 4] =
        [&mut count, &mut publish, &mut read_own_write, &mut read_any];
    // The loads also end if the change panics, because that drops the reference.
    let changing = Arc::new(());
    std::thread::scope(|scope| {
        for load in loads {
            let changing = Arc::downgrade(&changing);
            load(1);
            scope.spawn(move || {
                let mut round = 2;
                while changing.strong_count() > 0 {
                    load(round);
                    round += 1;
                }
                load(round);
            });
        }
        change();
        drop(changing);
    });
}
