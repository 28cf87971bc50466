//! Tests the slave's direct path for multi-gets, and its fallback to an ordinary batch.
//!
//! A multi-get takes the direct path if no request follows it and its connection has seen no large value.
//! The keys of an `MGET` must also be in several slots. A new connection reads 16 keys at first, and then
//! more in each round.

use dkc_cluster::config::Protocol;

use crate::lab::{Lab, Server, preferred_leaders_lead, wait_for};
use crate::slave::Application;

/// Enough keys for several rounds, and for several frames to one tablet in a round.
const KEYS: usize = 300;
/// These exceed the limits for the server's batch, for copying in the slave and for a bounded reply.
const LARGE_BYTES: [usize; 3] = [5_000, 20_000, 200_000];

/// A key and its value, if it has one.
type Entry = (String, Option<String>);

fn hit(key: &str, value: &str) -> Entry {
    (key.to_owned(), Some(value.to_owned()))
}

fn miss(key: &str) -> Entry {
    (key.to_owned(), None)
}

/// Returns `KEYS` entries with distinct values. Every fifth key is missing.
fn numbered() -> Vec<Entry> {
    (0..KEYS).map(|n| (format!("k{n}"), (!n.is_multiple_of(5)).then(|| format!("v{n}")))).collect()
}

/// Returns the numbered entries, with one more at position `at`.
fn numbered_with(at: usize, entry: Entry) -> Vec<Entry> {
    let mut entries = numbered();
    entries.insert(at, entry);
    entries
}

fn hits(entries: &[Entry]) -> impl Iterator<Item = (&String, &String)> {
    entries.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)))
}

fn request(name: &str, entries: &[Entry]) -> String {
    let keys: Vec<&str> = entries.iter().map(|(key, _)| key.as_str()).collect();
    format!("{name} {}\r\n", keys.join(" "))
}

fn bulk(text: &str) -> String {
    format!("${}\r\n{text}\r\n", text.len())
}

fn redis_reply(entries: &[Entry]) -> String {
    let elements = entries.iter().map(|(_, value)| value.as_deref().map_or("$-1\r\n".to_owned(), bulk));
    format!("*{}\r\n{}", entries.len(), String::from_iter(elements))
}

fn redis_store(application: &mut Application, entries: &[Entry]) {
    let sets = hits(entries).map(|(key, value)| format!("*3\r\n$3\r\nSET\r\n{}{}", bulk(key), bulk(value)));
    application.check(&String::from_iter(sets), &"+OK\r\n".repeat(hits(entries).count()));
}

/// The `PING` shows that nothing follows the reply.
fn check_mget(application: &mut Application, entries: &[Entry]) {
    application.check(&request("MGET", entries), &redis_reply(entries));
    application.check("PING\r\n", "+PONG\r\n");
}

fn memcached_store(application: &mut Application, entries: &[Entry]) {
    let sets = hits(entries).map(|(key, value)| format!("set {key} 70 0 {}\r\n{value}\r\n", value.len()));
    application.check(&String::from_iter(sets), &"STORED\r\n".repeat(hits(entries).count()));
}

/// Checks the reply to a `get`, and that the statistics count each key once.
fn check_get(application: &mut Application, entries: &[Entry]) {
    let [gets, get_hits, get_misses] = get_counters(application);
    let blocks = hits(entries).map(|(key, value)| format!("VALUE {key} 70 {}\r\n{value}\r\n", value.len()));
    application.check(&request("get", entries), &(String::from_iter(blocks) + "END\r\n"));
    let (all, found) = (entries.len(), hits(entries).count());
    assert_eq!(get_counters(application), [gets + all, get_hits + found, get_misses + all - found]);
}

fn get_counters(application: &mut Application) -> [usize; 3] {
    let stats = reply_before(application, "stats\r\n", "END\r\n");
    ["STAT cmd_get ", "STAT get_hits ", "STAT get_misses "].map(|prefix| {
        stats.lines().find_map(|line| line.strip_prefix(prefix)?.parse::<usize>().ok()).expect(prefix)
    })
}

/// Sends a request, and returns its reply without the last line.
fn reply_before(application: &mut Application, sent: &str, last_line: &str) -> String {
    let (mut reply, mut line) = (String::new(), application.line(sent));
    while line != last_line {
        assert!(!line.is_empty(), "the connection was closed after {reply:?}");
        reply += &line;
        line = application.line("");
    }
    reply
}

fn start_slave(lab: &Lab, protocol: Protocol) -> (Server, String) {
    lab.wait_for_leaders();
    lab.slave_of(protocol, |parameters| parameters.request_deadline_ms = 30_000, None)
}

#[test]
fn mget_returns_values_of_all_kinds_in_the_order_of_its_keys() {
    let lab = Lab::bootstrapped(1, 3, |_| {});
    let (_slave, listen) = start_slave(&lab, Protocol::Redis);
    let mut application = Application::connect(&listen);
    let few = [hit("a", "1"), miss("absent"), hit("empty", ""), hit("a", "1"), hit("lines", "x\r\ny")];
    redis_store(&mut application, &few);
    redis_store(&mut application, &[hit("{t}a", "1"), hit("{t}empty", "")]);
    redis_store(&mut application, &numbered());
    check_mget(&mut application, &few);
    application.check(&(request("MGET", &few) + "PING\r\n"), &(redis_reply(&few) + "+PONG\r\n"));
    let stats = reply_before(&mut application, "INFO stats\r\nPING\r\n", "+PONG\r\n");
    assert!(stats.contains("keyspace_hits:8\r\n") && stats.contains("keyspace_misses:2\r\n"), "{stats}");
    for (in_one_slot, hits, misses) in [
        (vec![miss("absent")], 8, 3),
        (vec![hit("a", "1")], 9, 3),
        (vec![hit("{t}a", "1"), miss("{t}absent"), hit("{t}empty", ""), hit("{t}a", "1")], 12, 4),
    ] {
        check_mget(&mut application, &in_one_slot);
        let stats = reply_before(&mut application, "INFO stats\r\nPING\r\n", "+PONG\r\n");
        assert!(stats.contains(&format!("keyspace_hits:{hits}\r\n")), "{stats}");
        assert!(stats.contains(&format!("keyspace_misses:{misses}\r\n")), "{stats}");
    }
    for count in [2, 16, 17, KEYS] {
        check_mget(&mut Application::connect(&listen), &numbered()[..count]);
    }

    application.check("RPUSH list x\r\n", ":1\r\n");
    application.check("SETRANGE paged 40000 x\r\n", ":40001\r\n");
    let large = LARGE_BYTES.map(|bytes| hit(&format!("large{bytes}"), &"x".repeat(bytes)));
    redis_store(&mut application, &large);
    for entry in large.into_iter().chain([miss("list"), hit("paged", &("\0".repeat(40_000) + "x"))]) {
        for at in [0, 20, KEYS] {
            check_mget(&mut Application::connect(&listen), &numbered_with(at, entry.clone()));
        }
    }

    application.check("SET brief x PX 50\r\n", "+OK\r\n");
    wait_for("MGET finds that the key has expired", || {
        reply_before(&mut application, "MGET brief k1\r\n", "v1\r\n") == "*2\r\n$-1\r\n$2\r\n"
    });

    // The first keys join the batch of the write. If nothing follows, the others take the direct path.
    for (value, next, next_reply) in [("2", "SET a 3\r\n", "+OK\r\n"), ("4", "", "")] {
        let entries = numbered_with(KEYS, hit("a", value));
        application.check(
            &format!("SET a {value}\r\n{}{next}", request("MGET", &entries)),
            &format!("+OK\r\n{}{next_reply}", redis_reply(&entries)),
        );
    }

    reply_before(&mut application, "HELLO 3\r\n", "*0\r\n");
    for key in ["absent", "list"] {
        application.check(&format!("MGET a {key} empty\r\n"), "*3\r\n$1\r\n4\r\n_\r\n$0\r\n\r\n");
    }
}

#[test]
fn a_memcached_multi_get_returns_flags_and_versions_and_counts_each_key_once() {
    let lab = Lab::bootstrapped(1, 3, |_| {});
    let (_slave, listen) = start_slave(&lab, Protocol::Memcache);
    let mut application = Application::connect(&listen);
    let few = [hit("a", "1"), miss("absent"), hit("empty", ""), hit("a", "1")];
    memcached_store(&mut application, &few);
    memcached_store(&mut application, &numbered());
    check_get(&mut application, &few);
    application.check("set expired 0 -1 1\r\nx\r\n", "STORED\r\n");
    check_get(&mut application, &[miss("expired"), miss("absent")]);
    for count in [16, 17, KEYS] {
        check_get(&mut Application::connect(&listen), &numbered()[..count]);
    }

    let singles =
        ["a", "k1"].map(|key| reply_before(&mut application, &format!("gets {key}\r\n"), "END\r\n"));
    application.check("gets a  absent k1 \r\n", &(singles.concat() + "END\r\n"));
    application.check(
        "incr a 1\r\nget absent a\r\ndelete a\r\nget absent a\r\n",
        "2\r\nVALUE a 70 1\r\n2\r\nEND\r\nDELETED\r\nEND\r\n",
    );

    let large = LARGE_BYTES.map(|bytes| hit(&format!("large{bytes}"), &"x".repeat(bytes)));
    memcached_store(&mut application, &large);
    for entry in large {
        for at in [0, 20, KEYS] {
            check_get(&mut Application::connect(&listen), &numbered_with(at, entry.clone()));
        }
    }
}

#[test]
fn mget_across_servers_survives_a_dead_server_and_a_moved_leader() {
    let mut lab = Lab::bootstrapped(3, 3, |_| {});
    wait_for("the preferred leaders lead", || preferred_leaders_lead(&lab.servers[0]));
    let (_slave, listen) = start_slave(&lab, Protocol::Redis);
    let (mut application, entries) = (Application::connect(&listen), numbered());
    redis_store(&mut application, &entries);
    check_mget(&mut application, &entries);

    // The paused server stays connected, so the slave sends it gets that it never answers.
    lab.servers[0].pause();
    check_mget(&mut application, &entries);
    lab.servers[0].kill();

    // The leadership returns from a server that keeps running, and that must redirect the slave.
    lab.servers[0].start();
    wait_for("the preferred leaders lead again", || {
        check_mget(&mut application, &entries);
        preferred_leaders_lead(&lab.servers[0])
    });
    check_mget(&mut application, &entries);

    lab.servers[1].kill();
    check_mget(&mut application, &entries);
}
