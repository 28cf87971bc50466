//! Tests commands between Redis databases, and `SORT … STORE` between slots, on real servers.

use bytes::BytesMut;
use dkc_base::ids::Namespace;
use dkc_cluster::config::{PairCache, Protocol};
use dkc_cluster::control::{Blob, ControlReply, ControlRequest};
use dkc_kv::codec::{decode_reply, encode_command};
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::operation::{Act, Content, KeyAct};
use dkc_kv::{Expiry, Fault, Key, Operation, Operations, Reply, Value};

use crate::lab::{Lab, wait_for};
use crate::slave::Application;
use crate::two_slots::Sources;

fn connect(listen: &str, database: usize) -> Application {
    let mut client = Application::connect(listen);
    check(&mut client, &format!("SELECT {database}"), "+OK");
    client
}

/// Spaces in `want` separate the lines of the reply.
fn check(client: &mut Application, command: &str, want: &str) {
    client.check(&format!("{command}\r\n"), &format!("{}\r\n", want.replace(' ', "\r\n")));
}

/// If the leader stalls, the slave retries, and the refusal of a retry leaves the outcome unknown.
fn check_error(client: &mut Application, command: &str, start: &str) {
    let mut reply = String::new();
    wait_for(&format!("a definite reply to {command}"), || {
        reply = client.line(&format!("{command}\r\n"));
        !reply.starts_with("-UNKNOWN")
    });
    assert!(reply.starts_with(start), "{command}: {reply}");
}

fn number(client: &mut Application, command: &str) -> usize {
    let reply = client.line(&format!("{command}\r\n"));
    reply[1..].trim_end().parse().unwrap_or_else(|_| panic!("{command}: {reply}"))
}

#[test]
fn keys_move_between_databases_atomically() {
    let databases = [0, 1, 2].map(|number| Namespace::default().database(number).expect("a short name"));
    let lab = Lab::bootstrapped(3, 4, |all| all.quotas = format!("{}:1MB:refuse", databases[2]));
    lab.wait_for_leaders();
    let cache = PairCache { bytes: 1 << 20, ttl_ms: 3_600_000 };
    let (mut slave, listen) =
        lab.slave_of(Protocol::Redis, |all| all.request_deadline_ms = 30_000, Some(cache));
    lab.restart_with_namespaces(&mut slave, &databases);
    let (zero, one) = (&mut connect(&listen, 0), &mut connect(&listen, 1));
    check(zero, "SET first v", "+OK");
    wait_for("the servers know each other's versions", || zero.line("MOVE first 1\r\n").starts_with(':'));

    every_type_keeps_its_value_and_expiry(zero, one);
    only_replace_overwrites_the_target(zero, one);
    a_move_wakes_a_blocked_client(zero, one);
    a_watch_guards_a_write_in_another_database(zero, &listen);
    a_sort_into_another_slot_wakes_a_blocked_client(zero, &mut connect(&listen, 0));
    a_refused_move_keeps_the_source(zero, &listen, &databases[2]);
    a_move_whose_restore_fails_keeps_the_source(&lab, zero, one, &databases[1]);
    concurrent_movers_neither_lose_nor_duplicate_a_key(&listen);
    a_move_loses_no_concurrent_write(zero, one, &listen);
}

fn every_type_keeps_its_value_and_expiry(zero: &mut Application, one: &mut Application) {
    check(zero, "XADD x 1-1 f v", "$3 1-1");
    for (key, write, written, read, value) in [
        ("k", "SET k v", "+OK", "GET k", "$1 v"),
        ("l", "RPUSH l b a", ":2", "LRANGE l 0 -1", "*2 $1 b $1 a"),
        ("h", "HSET h f v", ":1", "HGET h f", "$1 v"),
        ("s", "SADD s m", ":1", "SMEMBERS s", "*1 $1 m"),
        ("z", "ZADD z 1.5 m", ":1", "ZSCORE z m", "$3 1.5"),
        (
            "x",
            "XGROUP CREATE x g 0",
            "+OK",
            "XREADGROUP GROUP g c STREAMS x >",
            "*1 *2 $1 x *1 *2 $3 1-1 *2 $1 f $1 v",
        ),
    ] {
        check(zero, write, written);
        check(zero, &format!("PEXPIREAT {key} 9000000000123"), ":1");
        check(zero, &format!("MOVE {key} 1"), ":1");
        check(zero, &format!("EXISTS {key}"), ":0");
        check(one, read, value);
        check(one, &format!("PEXPIRETIME {key}"), ":9000000000123");
    }
}

/// Each `GET` also puts its value into the slave's cache.
fn only_replace_overwrites_the_target(zero: &mut Application, one: &mut Application) {
    check(zero, "SET a new", "+OK");
    check(one, "SET a old EX 1000", "+OK");
    check(zero, "MOVE a 1", ":0");
    check(zero, "COPY a a DB 1", ":0");
    check(zero, "COPY absent a DB 1 REPLACE", ":0");
    check(one, "GET a", "$3 old");
    check(zero, "COPY a a DB 1 REPLACE", ":1");
    check(one, "GET a", "$3 new");
    check(one, "TTL a", ":-1");
    check(zero, "GET a", "$3 new");
    check(zero, "COPY a b DB 1", ":1");
    check(one, "GET b", "$3 new");
    check(one, "MOVE b 0", ":1");
    check(one, "GET b", "$-1");
}

fn a_move_wakes_a_blocked_client(zero: &mut Application, one: &mut Application) {
    one.send("BLPOP q 0\r\n");
    check(zero, "RPUSH q job", ":1");
    check(zero, "MOVE q 1", ":1");
    one.check("", "*2\r\n$1\r\nq\r\n$3\r\njob\r\n");
}

fn a_sort_into_another_slot_wakes_a_blocked_client(client: &mut Application, blocked: &mut Application) {
    blocked.send("BLPOP sorted 0\r\n");
    check(client, "RPUSH unsorted 2 1", ":2");
    check(client, "SORT unsorted STORE sorted", ":2");
    blocked.check("", "*2\r\n$6\r\nsorted\r\n$1\r\n1\r\n");
    check(client, "SORT absent STORE sorted", ":0");
    check(client, "EXISTS sorted", ":0");
}

fn a_watch_guards_a_write_in_another_database(zero: &mut Application, listen: &str) {
    check(zero, "SET guard v", "+OK");
    for (is_changed, write, reply, value) in [
        (false, "INCR guard", "*1\r\n:1\r\n", "$1 1"),
        (true, "INCR guard", "*-1\r\n", "$1 1"),
        (false, "INCR guard", "*1\r\n:2\r\n", "$1 2"),
        (false, "LSET absent 0 v", "*1\r\n-ERR no such key\r\n", "$1 2"),
        (true, "LSET absent 0 v", "*-1\r\n", "$1 2"),
    ] {
        let client = &mut connect(listen, 0);
        check(client, &format!("WATCH guard\r\nSELECT 1\r\nMULTI\r\n{write}"), "+OK +OK +OK +QUEUED");
        if is_changed {
            check(zero, "SET guard v", "+OK");
        }
        client.check("EXEC\r\n", reply);
        check(client, "GET guard", value);
    }
}

/// Database 2 has a quota, and the slave's certificate lacks database 3.
fn a_refused_move_keeps_the_source(zero: &mut Application, listen: &str, second: &Namespace) {
    let limited = &mut connect(listen, 2);
    let exchange = |sent: &str| connect(listen, 2).finish(sent);
    let sources = Sources::create(second, &exchange);
    check(zero, "SET {q}kept v", "+OK");
    check_error(zero, "MOVE {q}kept 3", "-ERR database 3 is the namespace");
    let mut keys = 0;
    wait_for("the quota is reached", || {
        keys += 1;
        limited.line(&format!("SETRANGE {{q}}{keys} 400000 x\r\n")).starts_with("-OOM")
    });
    check_error(zero, "MOVE {q}kept 2", "-OOM");
    check(zero, "EXISTS {q}kept", ":1");
    check(limited, "EXISTS {q}kept", ":0");
    sources.check(&exchange, ["$1", "+OK", "-OOM", "-OOM"]);
    check(limited, "MOVE {q}1 0", ":1");
}

/// A slave's `RESTORE` fails only after a limit was lowered, so this sends one without `REPLACE` instead.
fn a_move_whose_restore_fails_keeps_the_source(
    lab: &Lab,
    zero: &mut Application,
    one: &mut Application,
    target: &Namespace,
) {
    check(zero, "SET busy new", "+OK");
    check(one, "SET busy old", "+OK");
    let restore =
        KeyAct::Restore { content: Content::String("new".into()), expiry: Expiry::Never, replaces: false };
    let acts = [KeyAct::Delete { others: Vec::new() }, restore];
    let all = acts.into_iter().map(|act| Operation { key: "busy".into(), act: Act::Key(act) }).collect();
    let key = Key { namespace: Namespace::default(), bytes: "busy".into() };
    let step = TransactionStep::InNamespace { namespace: target.clone(), must_be_absent: false };
    let command = Operations { key, watched: Some(Vec::new()), all }.with_step(step).into_command();
    let mut encoded = BytesMut::new();
    encode_command(&command, &mut encoded);
    let reply = lab.servers[0].ask(&ControlRequest::Execute { commands: vec![Blob::compact(&encoded)] });
    let ControlReply::Executed(replies) = &reply else { panic!("{reply:?}") };
    let bytes = replies[0].as_ref().expect("the command runs").to_bytes().expect("valid Base64");
    assert_eq!(decode_reply(&bytes.into()).expect("a reply"), Reply::Value(Value::Fault(Fault::BusyKey)));
    check(zero, "GET busy", "$3 new");
    check(one, "GET busy", "$3 old");
}

fn concurrent_movers_neither_lose_nor_duplicate_a_key(listen: &str) {
    check(&mut connect(listen, 0), "SET ball v", "+OK");
    let moves_from = |database: usize| {
        let mut client = connect(listen, database);
        (0..40).map(|_| number(&mut client, &format!("MOVE ball {}", 1 - database))).sum::<usize>()
    };
    let moves = std::thread::scope(|scope| {
        let movers = [0, 0, 1, 1].map(|database| scope.spawn(move || moves_from(database)));
        movers.map(|mover| mover.join().expect("the mover gets no error"))
    });
    let (there, back) = (moves[0] + moves[1], moves[2] + moves[3]);
    let copies = [0, 1].map(|database| number(&mut connect(listen, database), "EXISTS ball"));
    assert!(there > 0);
    assert_eq!([copies[0] + there, copies[1] + back], [1 + back, there], "{copies:?} after {moves:?}");
}

fn a_move_loses_no_concurrent_write(zero: &mut Application, one: &mut Application, listen: &str) {
    const PUSHES: usize = 60;
    let mut moved = 0;
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut client = connect(listen, 0);
            for _ in 0..PUSHES {
                number(&mut client, "RPUSH jobs job");
            }
        });
        while !writer.is_finished() {
            if number(zero, "MOVE jobs 1") == 1 {
                moved += number(one, "LLEN jobs");
                check(one, "DEL jobs", ":1");
            }
        }
    });
    assert_eq!(moved + number(zero, "LLEN jobs"), PUSHES);
}
