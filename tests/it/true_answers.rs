//! Tests that Redis clients get true answers with default settings, from several slaves of a real cluster.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::Barrier;

use crate::applications::{LIMIT, slaves};
use crate::backup::client::{Answer, Client};
use crate::loopback::Loopback;
use crate::support::{Signal, send_signal, wait_for};

const ROUNDS: usize = 200;

fn show(answer: &Answer) -> String {
    match answer {
        Answer::Nil => "nil".into(),
        Answer::Text(text) => String::from_utf8_lossy(text).into(),
        Answer::Error(error) => format!("-{error}"),
        Answer::Array(all) => format!("[{}]", Vec::from_iter(all.iter().map(show)).join(" ")),
    }
}

/// Sends commands that are separated by ` ; ` as one pipeline, and returns their answers.
pub fn pipe(client: &mut Client, line: &str) -> Vec<String> {
    let words = |command| shlex::split(command).expect("words").into_iter().map(String::into_bytes).collect();
    client.run_all(&Vec::from_iter(line.split(" ; ").map(words))).iter().map(show).collect()
}

pub fn last(client: &mut Client, line: &str) -> String {
    pipe(client, line).pop().expect("an answer")
}

/// Runs each line on its own connection in every round, at the same time. `#` stands for the round's number.
fn race(ports: [&String; 2], lines: [&str; 2]) -> impl Iterator<Item = (Vec<String>, Vec<String>)> {
    let barrier = Barrier::new(2);
    let run = |at: usize| {
        let mut client = Client::to(ports[at]);
        Vec::from_iter((0..ROUNDS).map(|round| {
            barrier.wait();
            pipe(&mut client, &lines[at].replace('#', &round.to_string()))
        }))
    };
    std::thread::scope(|scope| {
        let other = scope.spawn(|| run(1));
        run(0).into_iter().zip(other.join().expect("the client ends"))
    })
}

#[test]
fn pipelines_keep_their_order_and_commands_are_atomic_in_every_layout() {
    let loopback = Loopback::registered(3);
    let [a, b, c, d] = slaves(&loopback, [("c0", "{app}"), ("c0", "{app}"), ("c0", "wide"), ("c0", "wide")]);
    for ports in [[&a, &b], [&c, &d]] {
        for (one, other) in race(ports, ["set x# 1 ; get y#", "set y# 1 ; get x#"]) {
            assert!(one[1] == "1" || other[1] == "1", "neither sees the other: {one:?}, {other:?}");
        }
        let lines = ["set a # ; set b # ; set c # ; set d #", "get d ; get c ; get b ; get a"];
        for (_, seen) in race(ports, lines) {
            assert!(seen.iter().map(|value| value.parse::<usize>().ok()).is_sorted(), "{seen:?}");
        }
        for (_, seen) in race(ports, ["mset e # f # g # h # ; del e f g h", "mget e f g h ; exists e f g h"])
        {
            let values = std::collections::BTreeSet::from_iter(seen[0].trim_matches(['[', ']']).split(' '));
            assert!(values.len() == 1 && ["0", "4"].contains(&seen[1].as_str()), "{seen:?}");
        }
        let answers =
            pipe(&mut Client::to(ports[0]), "set i x ; incr j ; incr i ; lpush j 1 ; incr k ; get j");
        assert_eq!(
            Vec::from_iter(answers.iter().map(|it| &it[..it.len().min(4)])),
            ["OK", "1", "-ERR", "-WRO", "1", "1"]
        );
    }
}

#[test]
fn a_dead_tablet_fails_only_its_own_commands_of_a_pipeline() {
    let loopback = Loopback::registered(2);
    loopback.ok("modify config -n c0 request_deadline_ms=4000");
    let [port] = slaves(&loopback, [("c0", "wide")]);
    let mut client = Client::to(&port);
    let line = Vec::from_iter((0..20).map(|number| format!("incr key{number}"))).join(" ; ");
    assert_eq!(pipe(&mut client, &line), ["1"; 20]);
    loopback.kill_node("c0-1");
    let mut healthy = Vec::new();
    for want in ["2", "3"] {
        let started = std::time::Instant::now();
        let answers = pipe(&mut client, &line);
        println!("the pipeline took {:?}", started.elapsed());
        assert!(
            answers.iter().all(|answer| answer == want || answer.starts_with("-CLUSTERDOWN")),
            "{answers:?}"
        );
        healthy.push(Vec::from_iter(answers.iter().map(|answer| answer == want)));
    }
    assert!(
        healthy[0] == healthy[1] && healthy[0].contains(&true) && healthy[0].contains(&false),
        "{healthy:?}"
    );
}

#[test]
fn a_shard_message_follows_the_writes_of_its_slot() {
    let loopback = Loopback::registered(1);
    loopback.ok("modify config -n c0 pipelines_by_slot=wide");
    let [port] = slaves(&loopback, [("c0", "wide")]);
    let [mut writer, mut subscriber, mut reader] = [(); 3].map(|()| Client::to(&port));
    for round in 0..50 {
        pipe(&mut subscriber, &format!("ssubscribe {{{round}}}news"));
        let slow = "'for i = 1, 300000 do end redis.call(\"set\", KEYS[1], 1)'";
        let line = format!("eval {slow} 1 {{{round}}}cart ; spublish {{{round}}}news look");
        std::thread::scope(|scope| {
            scope.spawn(|| pipe(&mut writer, &line));
            assert_eq!(show(&subscriber.answer()), format!("[smessage {{{round}}}news look]"));
            assert_eq!(last(&mut reader, &format!("get {{{round}}}cart")), "1");
        });
    }
}

#[test]
fn a_slave_answers_for_the_whole_application_or_with_an_error() {
    let loopback = Loopback::registered(1);
    let [one, other, foreign] = slaves(&loopback, [("c0", "{app}"), ("c0", "{app}"), ("c0", "{shop}")]);
    let [mut here, mut worker, mut stranger] = [&one, &other, &foreign].map(|port| Client::to(port));
    pipe(&mut worker, "select 2 ; set k 1 ; select 5 ; set k 1 ; client setname worker");
    pipe(&mut stranger, "select 7 ; set k 1 ; client setname stranger");
    let info = last(&mut here, "set k 1 ; info");
    let databases = Vec::from_iter(info.lines().filter_map(|line| Some(line.split_once(":keys=1,")?.0)));
    assert_eq!(databases, ["db0", "db2", "db5"]);
    let memory = info.lines().find_map(|line| line.strip_prefix("total_system_memory:")?.parse().ok());
    assert_eq!(memory, dkc_platform::host::memory_bytes());

    let clients = last(&mut here, "client list");
    assert!(clients.contains("name=worker") && !clients.contains("name=stranger"), "{clients}");
    assert!(last(&mut here, "client kill user nobody").contains("No such user 'nobody'"));
    let id = last(&mut worker, "client id");
    assert_eq!(last(&mut stranger, &format!("client kill id {id}")), "0");
    assert_eq!(last(&mut here, &format!("client kill id {id}")), "1");
    wait_for("the worker's end", LIMIT, || {
        (!last(&mut here, "client list").contains("name=worker")).then_some(())
    });

    for (line, reason) in
        [("bgsave", "dkc backup"), ("lastsave", "dkc backup"), ("object idletime k", "read")]
    {
        let answer = last(&mut here, line);
        assert!(answer.starts_with("-ERR") && answer.contains(reason), "{line}: {answer}");
    }

    pipe(&mut here, "acl setuser admin on >secret ~* &* +@all ; auth admin secret");
    assert_eq!(last(&mut here, "acl setuser default off"), "OK");
    wait_for("a refusal", LIMIT, || {
        last(&mut Client::to(&other), "get k").starts_with("-NOAUTH").then_some(())
    });
    assert_eq!([last(&mut here, "get k"), last(&mut Client::to(&foreign), "get k")], ["1", "nil"]);
}

#[test]
fn a_slave_fails_its_health_checks_while_it_reaches_no_server() {
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "{app}")]);
    let memcached = crate::applications::pair(&loopback, "");
    loopback.ok("deploy --yes");
    let (mut redis, mut memcached) = (Client::to(&port), Client::to(&memcached));
    pipe(&mut redis, "acl setuser probe on >secret +@all ; auth probe secret");
    let mut checks = || {
        let [ping, role] = ["ping", "info replication"].map(|line| last(&mut redis, line));
        assert!(ping == "PONG" || ping.starts_with("-MASTERDOWN"), "{ping}");
        [
            ping == "PONG",
            role.contains("role:master"),
            memcached.memcached(b"version\r\n").starts_with("VERSION"),
        ]
    };
    assert_eq!(checks(), [true; 3]);
    let server = loopback.pid(0);
    send_signal(server, Signal::SIGSTOP);
    wait_for("failed checks", LIMIT, || (checks() == [false; 3]).then_some(()));
    let answers = pipe(&mut Client::to(&port), "auth probe secret ; ping");
    assert!(answers[0] == "OK" && answers[1].starts_with("-MASTERDOWN"), "{answers:?}");
    send_signal(server, Signal::SIGCONT);
    wait_for("passed checks", LIMIT, || (checks() == [true; 3]).then_some(()));
}

#[test]
fn scripts_and_transactions_behave_as_in_redis() {
    let loopback = Loopback::registered(1);
    loopback.ok("modify config -n c0 script_timeout_ms=20000");
    let [port] = slaves(&loopback, [("c0", "{app}")]);
    let (mut client, mut rival) = (Client::to(&port), Client::to(&port));
    assert_eq!(last(&mut client, "multi ; set a 1 ; select 0 ; set b 2 ; exec"), "[OK OK OK]");

    pipe(&mut client, "watch absent");
    pipe(&mut rival, &Vec::from_iter((0..10_000).map(|number| format!("set cache:{number} x"))).join(" ; "));
    assert_eq!(last(&mut client, "multi ; incr a ; exec"), "[2]");

    assert!(last(&mut client, "multi ; scan 0 count 10 ; exec").split(' ').count() < 100);
    let sweep = r#"local cursor, gone = "0", 0
        repeat
            local page = redis.call("SCAN", cursor, "MATCH", "cache:*", "COUNT", 1000)
            cursor = page[1]
            if #page[2] > 0 then gone = gone + redis.call("UNLINK", unpack(page[2])) end
        until cursor == "0"
        return gone"#;
    assert_eq!(pipe(&mut client, &format!("eval '{sweep}' 0 ; dbsize")), ["10000", "2"]);

    // These are the answers of Redis 7.4.
    for (script, want) in [
        ("math.randomseed(42) return {math.random(100), math.random(100), math.random(100)}", "[75 35 12]"),
        (
            "return {type(load), type(string.gfind), type(cjson[next(cjson)]) ~= \"nil\"}",
            "[function function 1]",
        ),
        ("return {big_number=\"123\"}", "123"),
    ] {
        assert_eq!(last(&mut client, &format!("eval '{script}' 0")), want, "{script}");
    }

    let digest = last(&mut client, "script load 'return 7'");
    let padding = "x".repeat(40_000);
    (0..1_200).for_each(|number| drop(pipe(&mut client, &format!("eval 'return {number} --{padding}' 0"))));
    assert_eq!(last(&mut client, &format!("evalsha {digest} 0")), "7");
}

#[test]
fn client_kill_refuses_an_address_that_two_clients_have() {
    let loopback = Loopback::registered(1);
    let [one, other] = slaves(&loopback, [("c0", "{app}"), ("c0", "{app}")]);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let connect = |from: std::net::SocketAddr, port: &str| {
        let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).expect("the option is set");
        socket.bind(from).expect("the address is free");
        let slave = format!("127.0.0.1:{port}").parse().expect("an address");
        runtime.block_on(socket.connect(slave)).expect("the slave listens")
    };
    let first = connect(([127, 0, 0, 1], 0).into(), &one);
    let address = first.local_addr().expect("it is bound");
    let _second = connect(address, &other);
    let mut operator = Client::to(&one);
    let wait_for_clients = |operator: &mut Client, count: usize| {
        wait_for("the clients", LIMIT, || {
            (last(operator, "client list").matches(&format!(" addr={address} ")).count() == count)
                .then_some(())
        })
    };
    wait_for_clients(&mut operator, 2);
    for line in [format!("client kill {address}"), format!("client kill addr {address}")] {
        let answer = last(&mut operator, &line);
        assert!(answer.starts_with("-ERR several clients"), "{line}: {answer}");
    }
    drop(first);
    wait_for_clients(&mut operator, 1);
    assert_eq!(last(&mut operator, &format!("client kill addr {address}")), "1");
}

#[test]
fn a_subscriber_with_many_channels_is_told_if_it_misses_a_message_of_another_database() {
    let loopback = Loopback::registered(1);
    let [port] = slaves(&loopback, [("c0", "{app}")]);
    let channels: String = (0..20_000).map(|number| format!(" c{number}")).collect();
    let subscribe = || {
        let mut stream = TcpStream::connect(format!("127.0.0.1:{port}")).unwrap();
        stream.set_read_timeout(Some(LIMIT)).unwrap();
        stream
            .write_all(&dkc_resp::command(&Vec::from_iter(
                format!("subscribe{channels}").split(' ').map(str::as_bytes),
            )))
            .unwrap();
        let mut lines = BufReader::new(stream).lines().map(Result::unwrap);
        assert!(lines.any(|line| line == ":20000"));
        lines
    };
    let (mut first, mut publisher) = (subscribe(), Client::to(&port));
    assert_eq!(last(&mut publisher, "publish c19999 own"), "1");
    assert!(first.any(|line| line == "own"));
    pipe(&mut publisher, "select 3 ; publish c19999 missed");
    assert_eq!(first.next(), None);

    let mut second = subscribe();
    wait_for("the subscription", LIMIT, || {
        (last(&mut publisher, "pubsub numsub c19999") == "[c19999 1]").then_some(())
    });
    assert_eq!(last(&mut publisher, "publish c19999 other"), "1");
    assert!(second.any(|line| line == "other"));
}
