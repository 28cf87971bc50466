//! Tests `KEYS`, `SCAN` and the scans of collections.

use std::collections::BTreeSet;

use dkc_kv::operation::{self, CompoundAct};

use super::redis::{Answers, RespReply, both, encode};
use super::*;

/// Starts two slaves for the same data, and returns them with a connection to each.
async fn two() -> (Vec<TestSlave>, Vec<Answers>) {
    let store = Arc::new(Store::at_time_of_day());
    let (mut slaves, mut all) = (Vec::new(), Vec::new());
    for _ in 0..2 {
        let store = store.clone();
        let script = move |_: NodeId, request: &Request, tablet: TabletId| store.carry_out(request, tablet);
        let one_slot = |pairs: &mut Vec<Pair>| pairs[2].namespace = "{app}".parse().unwrap();
        let cluster = Cluster::start(1, 4, script).await;
        slaves.push(TestSlave::start_pairs(cluster, Parameters::default(), one_slot).await);
        all.push(Answers::new(TcpStream::connect(&slaves[slaves.len() - 1].redis).await.unwrap()));
    }
    (slaves, all)
}

async fn ask<S: AsRef<str>>(answers: &mut Answers, args: &[S]) -> RespReply {
    answers.stream.write_all(&encode(args)).await.unwrap();
    answers.next().await
}

fn text(reply: &RespReply) -> String {
    let RespReply::Text(text) = reply else { panic!("{reply:?}") };
    String::from_utf8(text.clone()).unwrap()
}

/// Runs one step of a scan, and returns the next cursor and the elements.
async fn step(answers: &mut Answers, args: &[&str]) -> (String, Vec<String>) {
    page(&ask(answers, args).await)
}

fn page(reply: &RespReply) -> (String, Vec<String>) {
    let RespReply::All(_, parts) = reply else { panic!("{reply:?}") };
    let [cursor, RespReply::All(_, found)] = &parts[..] else { panic!("{reply:?}") };
    // Keep the cursor in a double, as node-redis 4 does.
    assert_eq!(text(cursor).parse::<f64>().unwrap().to_string(), text(cursor));
    (text(cursor), found.iter().map(text).collect())
}

/// Runs the commands in a transaction, and returns the page that the first one finds.
async fn step_in_transaction(client: &mut Answers, commands: &[&[&str]]) -> (String, Vec<String>) {
    ask(client, &["MULTI"]).await;
    for command in commands {
        ask(client, command).await;
    }
    let RespReply::All(_, replies) = ask(client, &["EXEC"]).await else { panic!("{commands:?}") };
    page(&replies[0])
}

#[tokio::test]
async fn a_scan_in_a_transaction_follows_its_count() {
    let (_slaves, mut all) = two().await;
    let client = &mut all[0];
    for number in 0..100 {
        ask(client, &["SET", &format!("key{number}"), "v"]).await;
    }
    let (mut cursor, mut found, mut steps) = ("0".to_owned(), BTreeSet::new(), 0);
    while steps == 0 || cursor != "0" {
        let (next, keys) = step_in_transaction(client, &[&["SCAN", &cursor, "COUNT", "12"]]).await;
        assert!(keys.len() <= 12 && steps < 100, "{keys:?}");
        found.extend(keys);
        (cursor, steps) = (next, steps + 1);
    }
    assert_eq!(found.len(), 100);
    let (cursor, keys) =
        step_in_transaction(client, &[&["SCAN", "0", "COUNT", "12"], &["DEL", "key0"]]).await;
    assert_eq!((cursor == "0", keys.len()), (false, 12));
}

#[tokio::test]
async fn a_namespace_without_a_twin_has_the_cursors_of_release_0_3_0() {
    let (_slaves, mut all) = two().await;
    ask(&mut all[0], &["MSET", "a", "v", "b", "v", "c", "v"]).await;
    let [a, b] = [b"a", b"b"].map(|key| dkc_resp::Cursor::behind_in_one_slot(key).number().to_string());
    assert_eq!(step(&mut all[0], &["SCAN", &a, "COUNT", "1"]).await, (b, vec!["b".to_owned()]));
    // That release also stops at the slots before and after the namespace.
    for (slot, count) in [(1, 3), (dkc_cluster::ring::SLOTS - 1, 0)] {
        let cursor = dkc_resp::Cursor { slot, hash: 0 }.number().to_string();
        let (next, keys) = step(&mut all[0], &["SCAN", &cursor]).await;
        assert_eq!((next.as_str(), keys.len()), ("0", count));
    }
}

#[tokio::test]
async fn a_pattern_with_a_fixed_prefix_reads_only_the_keys_near_that_prefix() {
    let (_slaves, mut all) = two().await;
    let numbered = |prefix: &'static str, count| (0..count).map(move |number| format!("{prefix}{number:04}"));
    let edges = ["j", "job", "job9", "job9~", "job:", "job:\0", "job:\0a", "job;", "job*", "\u{10ffff}"]
        .map(String::from);
    let names = BTreeSet::from_iter(
        numbered("a", 3000).chain(numbered("job:", 300)).chain(numbered("z", 3000)).chain(edges),
    );
    let pairs = names.iter().flat_map(|name| [name.as_str(), "v"]);
    ask(&mut all[0], &Vec::from_iter(std::iter::once("MSET").chain(pairs))).await;
    for pattern in ["job:*", "job:", "job:\0*", "job?", "job\\*", "job:01[0-4]?", "k*", "\u{10ffff}*"] {
        let is_match = |name: &&String| dkc_kv::glob::matches(pattern.as_bytes(), name.as_bytes());
        let want = Vec::from_iter(names.iter().filter(is_match).cloned());
        let RespReply::All(_, listed) = ask(&mut all[0], &["KEYS", pattern]).await else {
            panic!("{pattern}")
        };
        assert_eq!(Vec::from_iter(listed.iter().map(text)), want, "{pattern}");
        let (mut cursor, mut found, mut steps) = ("0".to_owned(), Vec::new(), 0);
        while steps == 0 || cursor != "0" {
            let (next, keys) =
                step(&mut all[steps % 2], &["SCAN", &cursor, "MATCH", pattern, "COUNT", "100"]).await;
            found.extend(keys);
            (cursor, steps) = (next, steps + 1);
        }
        assert_eq!(found, want, "{pattern}");
        assert!(steps <= 4, "{pattern}: {steps} steps");
    }
}

#[tokio::test]
async fn a_spread_namespace_is_scanned_for_a_prefix_in_few_steps_also_on_older_servers() {
    for (refuses_prefix, steps_max) in [(false, 4), (true, 250)] {
        let store = Store::at_time_of_day();
        let script = move |_: NodeId, request: &Request, tablet: TabletId| match &request.command {
            Command::Read(dkc_kv::Read::Scan { prefix, .. }) if refuses_prefix && !prefix.is_empty() => {
                Act::Answer(Answer::Refused("no such command".into()))
            }
            _ => store.carry_out(request, tablet),
        };
        let slave = TestSlave::start(Cluster::start(1, 4, script).await, 10_000).await;
        let client = &mut Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
        let wanted = BTreeSet::from_iter((0..30).map(|number| format!("job:{number}")));
        for name in (0..2000).map(|number| format!("other:{number}")).chain(wanted.clone()) {
            ask(client, &["SET", &name, "v"]).await;
        }
        let (mut cursor, mut found, mut steps) = ("0".to_owned(), BTreeSet::new(), 0);
        while steps == 0 || cursor != "0" {
            let (next, keys) = step(client, &["SCAN", &cursor, "MATCH", "job:*"]).await;
            found.extend(keys);
            (cursor, steps) = (next, steps + 1);
        }
        assert_eq!(found, wanted);
        assert!(steps <= steps_max, "{steps} steps");
        let RespReply::All(_, listed) = ask(client, &["KEYS", "job:*"]).await else { panic!("KEYS") };
        assert_eq!(BTreeSet::from_iter(listed.iter().map(text)), wanted);
    }
}

#[tokio::test]
async fn two_slaves_in_turn_get_past_many_empty_pages_of_one_slot() {
    const EMPTY_PAGES: u8 = 20;
    let (mut slaves, mut all) = (Vec::new(), Vec::new());
    for _ in 0..2 {
        let store = Store::at_time_of_day();
        let script = move |_: NodeId, request: &Request, tablet: TabletId| {
            let Command::Read(dkc_kv::Read::Scan { after, .. }) = &request.command else {
                return store.carry_out(request, tablet);
            };
            let page = after.get(2).map_or(0, |page| page + 1);
            let next = (page < EMPTY_PAGES).then(|| vec![0, 7, page].into());
            Act::Answer(Answer::Reply(dkc_kv::Reply::Keys { keys: Vec::new(), next }))
        };
        slaves.push(TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await);
        all.push(Answers::new(TcpStream::connect(&slaves[slaves.len() - 1].redis).await.unwrap()));
    }
    let (mut cursor, mut steps) = ("0".to_owned(), 0);
    while steps == 0 || cursor != "0" {
        assert!(steps < 10, "it does not end");
        (cursor, _) = step(&mut all[steps % 2], &["SCAN", &cursor, "MATCH", "job:*"]).await;
        steps += 1;
    }
}

#[tokio::test]
async fn a_listing_follows_its_namespace_into_the_child_of_a_split() {
    use dkc_base::ids::{Namespace, RingVersion};
    use dkc_cluster::ring::{RingMap, SlotId, TabletPlace, slot_of};
    let namespace: Namespace = "{app}".parse().unwrap();
    let (slot, ring) =
        (slot_of(&namespace, &[]), Arc::new(std::sync::OnceLock::<watch::Sender<RingMap>>::new()));
    let split = move |ring: &mut RingMap| {
        ring.version = RingVersion(2);
        ring.tablets[0].epoch = 2;
        ring.tablets.push(TabletPlace { tablet: TabletId(1), first_slot: slot, ..ring.tablets[0].clone() });
        ring.tablets[0].last_slot = SlotId(slot.0 - 1);
    };
    let (store, shared_ring) = (Store::at_time_of_day(), ring.clone());
    let script = move |_: NodeId, request: &Request, tablet: TabletId| {
        if !matches!(request.command, Command::Read(dkc_kv::Read::Scan { .. })) {
            return store.carry_out(request, tablet);
        }
        if request.epoch == 1 {
            let ring = shared_ring.get().unwrap();
            if ring.borrow().tablets.len() == 1 {
                ring.send_modify(split);
            }
            return Act::Answer(Answer::NotHere { ring_version: RingVersion(2) });
        }
        let keys = Vec::from_iter((tablet == TabletId(1)).then(|| "job:1".into()));
        Act::Answer(Answer::Reply(dkc_kv::Reply::Keys { keys, next: None }))
    };
    let cluster = Cluster::start(1, 1, script).await;
    ring.set(cluster.ring.clone()).unwrap();
    let one_slot = |pairs: &mut Vec<Pair>| pairs[2].namespace = namespace.clone();
    let slave = TestSlave::start_pairs(cluster, Parameters::default(), one_slot).await;
    let client = &mut Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
    assert_eq!(step(client, &["SCAN", "0", "MATCH", "job:*"]).await, ("0".into(), vec!["job:1".into()]));
}

const KEYS: usize = 70_000;

#[tokio::test]
async fn a_scan_of_a_slot_with_very_many_keys_ends_and_returns_each() {
    let (_slaves, mut all) = two().await;
    let name = |n: usize| format!("key:{n:06}");
    for first in (0..KEYS).step_by(5000) {
        let pairs = (first..first + 5000).flat_map(|n| [name(n), "x".to_owned()]);
        let args: Vec<String> = std::iter::once("MSET".to_owned()).chain(pairs).collect();
        assert_eq!(ask(&mut all[0], &args).await, RespReply::Line("+OK".into()));
    }
    let (mut cursor, mut found, mut steps, mut deleted) = ("0".to_owned(), BTreeSet::new(), 0, 0);
    loop {
        // Now and then, the scan continues on another slave, which did not issue the cursor.
        let slave = usize::from(steps % 7 == 6);
        let (next, keys) = step(&mut all[slave], &["SCAN", &cursor, "COUNT", "1000"]).await;
        steps += 1;
        assert!(steps < 2 * KEYS / 1000, "it does not end");
        // The slave that issued the cursor knows its position, even if the key from which the cursor was
        // derived has been deleted.
        let is_repeated = slave == 0 && steps % 7 != 6;
        if let (Some(last), true) = (keys.last(), is_repeated) {
            assert_eq!(ask(&mut all[0], &["DEL", last]).await, RespReply::Line(":1".into()));
            deleted += 1;
        }
        found.extend(keys);
        cursor = next;
        if cursor == "0" {
            break;
        }
    }
    assert!(found.len() == KEYS && deleted > 40, "{} keys, {deleted} deleted", found.len());
    let RespReply::All(_, few) = ask(&mut all[1], &["KEYS", "key:06999?"]).await else { panic!("keys") };
    assert!((9..=10).contains(&few.len()), "{few:?}");
    assert_eq!(ask(&mut all[1], &["KEYS", "none"]).await, RespReply::All('*', vec![]));
}

#[tokio::test]
async fn a_scan_of_a_large_hash_ends_and_returns_each_field() {
    let (_slaves, mut all) = two().await;
    for first in (0..KEYS).step_by(5000) {
        let pairs = (first..first + 5000).flat_map(|n| [n.to_string(), "x".to_owned()]);
        let args: Vec<String> = ["HSET", "h"].map(str::to_owned).into_iter().chain(pairs).collect();
        assert_eq!(ask(&mut all[0], &args).await, RespReply::Line(":5000".into()));
    }
    let (mut cursor, mut found, mut steps) = ("0".to_owned(), 0, 0);
    while steps == 0 || cursor != "0" {
        let (next, fields) = step(&mut all[steps % 2], &["HSCAN", "h", &cursor, "COUNT", "5000"]).await;
        (cursor, found, steps) = (next, found + fields.len() / 2, steps + 1);
        assert!(steps <= KEYS / 5000 + 1, "it does not end");
    }
    assert_eq!(found, KEYS);
}

#[tokio::test]
async fn a_small_sorted_set_is_scanned_in_the_order_of_its_scores() {
    let (_slaves, mut all) = two().await;
    let client = &mut all[0];
    ask(client, &["ZADD", "z", "2", "a", "-1", "d", "2", "b", "0.5", "c"]).await;
    for args in [&["ZSCAN", "z", "0"][..], &["EVAL", "return redis.call('zscan', KEYS[1], 0)", "1", "z"]] {
        let names: Vec<_> = step(client, args).await.1.into_iter().step_by(2).collect();
        assert_eq!(names, ["d", "c", "a", "b"]);
    }
}

/// Replaces the key `c` with a collection whose names are a prefix and a number.
async fn fill(client: &mut Answers, add: &str, prefix: &str, count: usize) {
    ask(client, &["DEL", "c"]).await;
    let width = if add == "SADD" { 1 } else { 2 };
    let elements = (0..count).flat_map(|n| vec![format!("{prefix}{n}"); width]);
    let args: Vec<String> = [add, "c"].map(str::to_owned).into_iter().chain(elements).collect();
    assert_eq!(ask(client, &args).await, RespReply::Line(format!(":{count}")));
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn a_small_count_divides_the_same_collections_as_in_redis() {
    let (_slave, _redis, mut ours, mut theirs) = both().await;
    for (add, scan, prefix, count, is_whole) in [
        ("HSET", "HSCAN", "f", 512, true),
        ("HSET", "HSCAN", "f", 513, false),
        ("SADD", "SSCAN", "", 512, true),
        ("SADD", "SSCAN", "", 513, false),
        ("SADD", "SSCAN", "m", 129, false),
        ("ZADD", "ZSCAN", "", 128, true),
        ("ZADD", "ZSCAN", "", 129, false),
    ] {
        for side in [&mut ours, &mut theirs] {
            fill(side, add, prefix, count).await;
            let (cursor, _) = step(side, &[scan, "c", "0", "COUNT", "5"]).await;
            assert_eq!(cursor == "0", is_whole, "{scan} of {count}");
        }
    }
}

/// Redisson's distributed iterator divides a set among its workers in this way.
#[tokio::test]
async fn clients_that_share_a_cursor_in_a_script_each_get_count_members() {
    const NEXT: &str = "local page = redis.call('sscan', 'c', redis.call('incrby', 'at', 0), 'count', 10) \
        redis.call('set', 'at', page[1]) return page";
    let (_slaves, mut all) = two().await;
    fill(&mut all[0], "SADD", "m", 250).await;
    let mut found = BTreeSet::new();
    for round in 1..=25 {
        let (cursor, members) = step(&mut all[round % 2], &["EVAL", NEXT, "0"]).await;
        ask(&mut all[0], &["SREM", "c", &members[9]]).await;
        found.extend(members);
        assert_eq!((found.len(), cursor == "0"), (10 * round, round == 25));
    }
}

#[tokio::test]
async fn a_script_that_deletes_during_its_scan_sees_each_member_once() {
    const SWEEP: &str = "local cursor, seen = '0', 0 repeat local page = redis.call('sscan', 'c', cursor) \
        cursor, seen = page[1], seen + #page[2] redis.call('srem', 'c', page[2][#page[2]]) \
        until cursor == '0' return seen";
    let (_slaves, mut all) = two().await;
    fill(&mut all[0], "SADD", "m", 250).await;
    assert_eq!(ask(&mut all[0], &["EVAL", SWEEP, "0"]).await, RespReply::Line(":250".into()));
}

/// Transactions that write do not use the tablet's cache of cursors, so they search the element.
#[tokio::test]
async fn collection_cursors_fit_a_double_in_commands_scripts_and_transactions() {
    const ELEMENTS: usize = 4500;
    let (_slaves, mut all) = two().await;
    let client = &mut all[0];
    for (add, scan, width) in [("HSET", "HSCAN", 2), ("SADD", "SSCAN", 1), ("ZADD", "ZSCAN", 2)] {
        let elements = (0..ELEMENTS).flat_map(|n| vec![n.to_string(); width]);
        let args: Vec<String> = [add, add].map(str::to_owned).into_iter().chain(elements).collect();
        assert_eq!(ask(client, &args).await, RespReply::Line(format!(":{ELEMENTS}")));
        let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
        for round in 0..5 {
            let args = [scan, add, cursor.as_str(), "COUNT", "1000"];
            let (next, names) = match round % 3 {
                0 => step(client, &args).await,
                1 => {
                    step(client, &[&["EVAL", "return redis.call(unpack(ARGV))", "0"][..], &args].concat())
                        .await
                }
                _ => {
                    for queued in [&["MULTI"][..], &args, &["INCR", "n"]] {
                        ask(client, queued).await;
                    }
                    let RespReply::All(_, replies) = ask(client, &["EXEC"]).await else { panic!("{scan}") };
                    page(&replies[0])
                }
            };
            found.extend(names.into_iter().step_by(width));
            cursor = next;
        }
        assert_eq!((cursor.as_str(), found.len()), ("0", ELEMENTS), "{scan}");
        assert_eq!(BTreeSet::from_iter(found).len(), ELEMENTS, "{scan}");
    }
}

/// Returns the matching names and the number of steps, among 3,000 names of which 100 begin with `user:15`.
async fn scan_for_prefix(
    client: &mut Answers,
    add: &str,
    scan: &[&str],
    width: usize,
) -> (Vec<String>, usize) {
    let name = |n: usize| (add != "SADD").then(|| n.to_string()).into_iter().chain([format!("user:{n:04}")]);
    let mut elements = Vec::from_iter((0..3000).flat_map(name));
    if add == "HSET" {
        elements.reverse();
    }
    ask(client, &[vec![add.to_owned(); 2], elements].concat()).await;
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    for steps in 1.. {
        let args = [&[scan[0], add, &cursor, "MATCH", "user:15?[^7]", "COUNT", "50"], &scan[1..]].concat();
        let (next, names) = step(client, &args).await;
        found.extend(names.into_iter().step_by(width));
        if next == "0" {
            return (found, steps);
        }
        cursor = next;
    }
    unreachable!()
}

#[tokio::test]
async fn a_collection_is_scanned_only_at_the_prefix_unless_the_server_lacks_that_action() {
    let want = Vec::from_iter((1500..1600).filter(|n| n % 10 != 7).map(|n| format!("user:{n}")));
    for (is_old, steps) in [(false, 3), (true, 60)] {
        let store = Store::at_time_of_day();
        let script = move |_: NodeId, request: &Request, tablet: TabletId| {
            let is_new =
                |act: &operation::Act| matches!(act.as_compound(), Some(CompoundAct::ScanPrefix { .. }));
            if is_old && request.command.operations().is_some_and(|all| all.has(is_new)) {
                return Act::Answer(Answer::Refused(dkc_kv::NOT_EVERYWHERE.into()));
            }
            store.carry_out(request, tablet)
        };
        let slave = TestSlave::start(Cluster::start(1, 1, script).await, 10_000).await;
        let client = &mut Answers::new(TcpStream::connect(&slave.redis).await.unwrap());
        for (add, scan, width) in [
            ("HSET", &["HSCAN"][..], 2),
            ("HSET", &["HSCAN", "NOVALUES"], 1),
            ("SADD", &["SSCAN"], 1),
            ("ZADD", &["ZSCAN"], 2),
        ] {
            assert_eq!(scan_for_prefix(client, add, scan, width).await, (want.clone(), steps), "{scan:?}");
        }
    }
}

/// Another slave finds the position of a cursor even if the search takes more than one step.
#[tokio::test]
async fn a_cursor_deep_inside_its_slot_is_found_in_several_steps() {
    // A server returns so few of these long keys at once that one step does not reach the last ones.
    const LONG_KEYS: usize = 1200;
    let (_slaves, mut all) = two().await;
    let name = |n: usize| format!("{n:06}{}", "x".repeat(60_000));
    for n in 0..LONG_KEYS {
        assert_eq!(ask(&mut all[0], &["SET", &name(n), ""]).await, RespReply::Line("+OK".into()));
    }
    let (mut cursor, mut last) = ("0".to_owned(), String::new());
    while last < name(LONG_KEYS - 10) {
        let (next, keys) = step(&mut all[0], &["SCAN", &cursor, "COUNT", "13"]).await;
        (cursor, last) = (next, keys.last().cloned().unwrap_or_default());
    }
    let (mut rest, mut empty) = (Vec::new(), 0);
    while cursor != "0" {
        let (next, keys) = step(&mut all[1], &["SCAN", &cursor, "COUNT", "100"]).await;
        empty += usize::from(keys.is_empty());
        assert!(empty < 5, "it does not end");
        rest.extend(keys);
        cursor = next;
    }
    assert!(empty > 0, "the place was found at once");
    let want: Vec<String> = (0..LONG_KEYS).map(name).filter(|name| *name > last).collect();
    assert!(!want.is_empty() && rest == want, "{} keys, not {}", rest.len(), want.len());
}

#[tokio::test]
async fn the_keys_command_is_refused_only_past_both_of_its_limits() {
    const LONG_KEYS: usize = 600;
    let (_slaves, mut all) = two().await;
    for n in 0..LONG_KEYS {
        let name = format!("long:{n:06}{}", "x".repeat(60_000));
        assert_eq!(ask(&mut all[0], &["SET", &name, ""]).await, RespReply::Line("+OK".into()));
    }
    for first in (0..=100_000).step_by(5000) {
        let pairs = (first..first + 5000).flat_map(|n| [format!("short:{n}"), "x".to_owned()]);
        let args: Vec<String> = std::iter::once("MSET".to_owned()).chain(pairs).collect();
        assert_eq!(ask(&mut all[0], &args).await, RespReply::Line("+OK".into()));
    }
    for (pattern, want) in [("long:*", LONG_KEYS), ("short:*", 105_000)] {
        let RespReply::All(_, keys) = ask(&mut all[0], &["KEYS", pattern]).await else { panic!("{pattern}") };
        assert_eq!(keys.len(), want, "{pattern}");
    }
    let RespReply::Line(refusal) = ask(&mut all[0], &["KEYS", "*"]).await else { panic!("it is answered") };
    assert!(refusal.ends_with("match; use SCAN"), "{refusal}");
}
