//! Runs the same random commands on collections stored as rows, stored as trees, and partly converted.

use super::super::collection::XorshiftRng;
use super::*;
use crate::budget::{Meter, ROW_COST_BYTES};
use crate::head::marks;
use crate::overlay::Overlay;
use crate::view::View;

const KEYS: [&str; 8] = ["{t}l", "{t}h", "{t}s", "{t}z", "{t}x", "{t}lex", "{t}few", "{t}other"];
/// Each collection needs more than one step of the conversion.
const ELEMENTS: u64 = 2600;

/// `#` stands for a number up to `ELEMENTS`, `%` for a small one, and `@` for any key.
const COMMANDS: &str = "\
    lpush {t}l m# m#|rpush {t}l m#|lpop {t}l %|rpop {t}l|lmove {t}l {t}l right left|lset {t}l # m#|lindex {t}l #|\
    lindex {t}l -#|lrange {t}l -1% -1|lrem {t}l 1 m#|lrem {t}l -1 m#|lrem {t}l 0 m%|ltrim {t}l % -2|\
    linsert {t}l before m# m%|linsert {t}l after m# m#|lpos {t}l m# rank -1|lpos {t}l m% count 0 maxlen #|\
    lpos {t}l m% rank -2 count % maxlen #|sort {t}l alpha limit # %|\
    hset {t}h m# # n# #|hdel {t}h m# n#|hmget {t}h m# n#|hrandfield {t}h % withvalues|hlen {t}h|\
    hpexpire {t}h # fields 2 m# m#|hpersist {t}h fields 1 m#|hpexpiretime {t}h fields 2 m# m#|hincrby {t}h m# 1|\
    sadd {t}s m# n#|srem {t}s m#|spop {t}s %|srandmember {t}s -1%|smove {t}s {t}few m#|sinter {t}s {t}few|\
    sdiff {t}few {t}s|sintercard 2 {t}s {t}s limit #|sinterstore {t}other {t}few {t}s|\
    zadd {t}z # m#|zadd {t}z -0 m#|zadd {t}z inf n%|zrem {t}z m#|zrank {t}z m#|zrevrank {t}z m#|zcount {t}z (# #|\
    zcount {t}z -inf (#|zrangebyscore {t}z # +inf withscores limit # %|zrevrangebyscore {t}z (# -inf limit % %|\
    zrange {t}z 0 % withscores|zrevrange {t}z 0 %|zpopmax {t}z %|zpopmin {t}z|zrandmember {t}z % withscores|\
    zremrangebyrank {t}z -1% -1|zremrangebyscore {t}z 0 (%|zinter 2 {t}z {t}few weights 2 3 withscores|\
    zdiff 2 {t}few {t}z withscores|zrangestore {t}other {t}z # +inf byscore limit % %|zlexcount {t}z [m# +|\
    zadd {t}lex 0 m#|zrangebylex {t}lex (m# + limit % %|zrevrangebylex {t}lex [m# - limit % %|\
    zlexcount {t}lex [m# (m#|zlexcount {t}lex (m# [m#|zlexcount {t}lex + -|zremrangebylex {t}lex [m1%0 [m1%|\
    xadd {t}x * f m#|xdel {t}x #-1|xtrim {t}x minid %|xrange {t}x # + count %|xrevrange {t}x # - count %|\
    xrevrange {t}x #-1 #-1 count %|xreadgroup group g c% count % streams {t}x >|xack {t}x g #-1 #-1|\
    xreadgroup group g c% count 3 streams {t}x #|xpending {t}x g|xpending {t}x g # + % c%|\
    xpending {t}x g idle # - + % c%|xclaim {t}x g c% 0 #-1 #-1|xautoclaim {t}x g c% 0 # count 3|\
    xgroup delconsumer {t}x g c%|xinfo stream {t}x full count 2|xinfo stream {t}x|\
    copy @ {t}other replace|object encoding @|type @";

fn fill_commands() -> Vec<String> {
    let all = |each: fn(u64) -> String| (1..=ELEMENTS).map(each).collect::<Vec<_>>().join(" ");
    let mut lines = vec![
        format!("rpush {{t}}l {}", all(|n| format!("m{}", n % 900))),
        format!("hset {{t}}h {}", all(|n| format!("m{n} {n}"))),
        format!("sadd {{t}}s {}", all(|n| format!("m{n}"))),
        format!("zadd {{t}}z {}", all(|n| format!("{} m{n}", n / 3 * 3))),
        format!("zadd {{t}}lex {}", all(|n| format!("0 m{n}"))),
    ];
    lines.extend((1..=ELEMENTS).map(|n| format!("xadd {{t}}x {n}-1 f v")));
    lines.extend(
        [
            "xgroup create {t}x g 0",
            "xreadgroup group g c0 count 900 streams {t}x >",
            "xreadgroup group g main count 1500 streams {t}x >",
            "sadd {t}few m1 m20 m300 none",
        ]
        .map(String::from),
    );
    lines
}

fn random_command(draw: &mut impl FnMut(u64) -> u64) -> String {
    let commands: Vec<&str> = COMMANDS.split('|').collect();
    let command = commands[draw(commands.len() as u64) as usize];
    let expand = |letter: char| match letter {
        '#' => (1 + draw(ELEMENTS)).to_string(),
        '%' => (1 + draw(9)).to_string(),
        '@' => KEYS[draw(KEYS.len() as u64 - 1) as usize].to_owned(),
        other => other.to_string(),
    };
    command.chars().map(expand).collect()
}

impl Replica {
    fn heads(&self) -> impl Iterator<Item = Head> {
        self.of_kind(KIND_DATA).filter_map(|(_, value)| Head::of_row(value).unwrap())
    }

    fn finish_background_work(&mut self, now_ms: u64) {
        while self.tablet.next_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms) {
            self.apply(now_ms, &[]);
        }
    }
}

#[test]
fn rows_trees_and_conversions_give_the_same_answers() {
    let mut replicas = [Replica::new(), Replica::with_trees(), Replica::new()];
    let check = |replicas: &mut [Replica; 3], now_ms: u64, line: &str| {
        let [rows, trees, converted] = replicas.each_mut().map(|replica| replica.execute(now_ms, line));
        assert_eq!((&trees, &converted), (&rows, &rows), "{line}");
    };
    fill_commands().iter().for_each(|line| check(&mut replicas, 1, line));
    replicas[2].start_trees();
    let (mut now_ms, mut seed, mut half_converted) = (1, 0, BTreeSet::new());
    let mut draw = |bound| {
        seed += 1;
        xxhash_rust::xxh3::xxh3_64(&u64::to_be_bytes(seed)) % bound
    };
    for round in 0..24 {
        let is_half = |head: &Head| head.contents.is_some() && head.has_entry_rows();
        half_converted.extend(replicas[2].heads().filter(is_half).map(|head| head.kind.word()));
        for _ in 0..130 {
            now_ms += 1;
            check(&mut replicas, now_ms, &random_command(&mut draw));
        }
        if round == 6 {
            // This copies a collection to a key that the conversion has already passed.
            check(&mut replicas, now_ms, "copy {t}z {t}a");
        }
        for replica in &mut replicas {
            replica.apply(now_ms, &[]);
        }
    }
    assert_eq!(half_converted.len(), 5, "{half_converted:?}");
    check(&mut replicas, now_ms, "del {t}other");
    replicas.iter_mut().for_each(|replica| replica.finish_background_work(now_ms));
    for line in [
        "lrange {t}l 0 -1",
        "hgetall {t}h",
        "dump {t}l",
        "dump {t}s",
        "dump {t}z",
        "dump {t}a",
        "dump {t}lex",
        "dump {t}x",
    ] {
        check(&mut replicas, now_ms, line);
    }
    let [_, trees, converted] = &replicas;
    assert!(converted.of_kind(KIND_ELEMENT).all(|(row, _)| row[11] == marks::PAGE));
    let sizes = |replica: &Replica| replica.heads().map(|head| head.counted_bytes()).collect::<Vec<_>>();
    assert_eq!(sizes(converted), sizes(trees));
    replicas.iter().for_each(Replica::check_rows);
}

/// Replicas of different releases must refuse the same `DUMP` (R1).
#[test]
fn dump_is_charged_for_elements_and_expiring_fields_only() {
    let key = Key { namespace: Namespace::default(), bytes: "k".into() };
    for (lines, entries, bytes) in [
        ("rpush k a bc", 2, 3),
        ("sadd k a bc", 2, 3),
        ("zadd k 1 a 2 bc", 2, 3 + 2 * 8),
        ("hset k b 1 a 22", 2, 5),
        ("hset k b 1 a 22|hpexpire k 1000 fields 1 a", 3, 6),
        ("xadd k 1-1 f v|xgroup create k g 0|xreadgroup group g c streams k >", 1, 16 + 5),
    ] {
        for mut replica in [Replica::new(), Replica::with_trees()] {
            for line in lines.split('|') {
                replica.execute(1, line);
            }
            let (Replica { tablet, rows }, changes) = (&replica, &Overlay::default());
            let fits = |bytes_max: usize| {
                let meter = &Meter::limited_to(bytes_max);
                View { tablet, rows, changes, meter, cursors: Some(&tablet.cursors) }.dump(&key).is_ok()
            };
            let cost = entries * ROW_COST_BYTES + bytes;
            assert_eq!([cost - 1, cost].map(fits), [false, true], "{lines}");
        }
    }
}

#[test]
fn a_small_collection_is_one_row_and_leaves_no_garbage() {
    let mut replica = Replica::with_trees();
    for line in ["hset h a 1 b 2", "sadd s a b", "zadd z 1 a 2 b", "rpush l a b", "xadd x * f v"] {
        replica.execute(1, line);
    }
    assert_eq!([KIND_DATA, KIND_ELEMENT].map(|kind| replica.of_kind(kind).count()), [5, 0]);
    for key in ["h", "s", "z", "l", "x"] {
        replica.execute(1, &format!("del {key}"));
    }
    assert_eq!([KIND_DATA, KIND_GARBAGE].map(|kind| replica.of_kind(kind).count()), [0, 0]);
}

#[test]
fn quota_usage_includes_indexes_field_expiries_stream_consumers_and_pending_entries() {
    let mut replica = Replica::with_trees();
    for line in ["hset h field 1", "xadd x 1-1 f v", "xgroup create x g 0", "zadd z 1 a"] {
        replica.execute(1, line);
    }
    for (growing, shrinking, least_bytes) in [
        ("hpexpire h 1000 fields 1 field", "hpersist h fields 1 field", 2 * (5 + 8)),
        ("xgroup createconsumer x g worker", "xgroup delconsumer x g worker", 6),
        ("xreadgroup group g worker streams x >", "xgroup delconsumer x g worker", 2 * (16 + 6)),
        ("zadd z 2 member", "zrem z member", 2 * (6 + 8)),
    ] {
        let (_, before) = replica.tablet.counted();
        replica.execute(1, growing);
        let (_, grown) = replica.tablet.counted();
        replica.execute(1, shrinking);
        assert!(grown >= before + least_bytes, "{growing}");
        assert!(replica.tablet.counted().1 + least_bytes <= grown, "{shrinking}");
    }
}

#[test]
fn random_ranks_equal_the_start_of_a_full_shuffle() {
    for (length, count) in [(1, 1), (5, 9), (50, 50), (1000, 30)] {
        let (mut state, mut all) = (77_u64, (0..length).collect::<Vec<u64>>());
        for at in 0..count.min(length) {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            all.swap(at as usize, (at + state % (length - at)) as usize);
        }
        assert_eq!(XorshiftRng::new(77).ranks(length, count as i64), all[..count.min(length) as usize]);
    }
}

#[test]
fn a_copy_refuses_a_page_with_wrong_offsets() {
    let mut replica = Replica::with_trees();
    let members = Vec::from_iter((0..2000).map(|number| format!("m{number}")));
    replica.execute(1, &format!("sadd {{t}}s {}", members.join(" ")));
    let (row, page) = replica.of_kind(KIND_ELEMENT).next().unwrap();
    let (row, mut page) = (row.clone(), page.to_vec());
    // The first key now ends far behind its value.
    page[5] = 1;
    replica.rows.insert(row, page.into());
    let words = ["copy", "{t}s", "{t}other"].map(Bytes::from);
    let Ok(Request::Operation(copy)) = request(&words, 0) else { panic!() };
    let write = Write::Operations(Box::new(Operations::one(Namespace::default(), copy)));
    let item = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
    let refusal =
        replica.tablet.apply(&replica.rows, &Batch { now_ms: 1, epoch: 1, items: vec![item] }).err();
    assert_eq!(refusal.map(|bad| bad.what), Some("page"));
}

/// Counts point lookups.
struct Counted<'m>(&'m Map, std::cell::Cell<usize>);

impl crate::Rows for Counted<'_> {
    type Error = dkc_kv::codec::BadBytes;

    fn get(&self, row: &[u8]) -> Result<Option<Bytes>, Self::Error> {
        self.1.set(self.1.get() + 1);
        crate::Rows::get(self.0, row)
    }

    fn scan(&self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), Self::Error> {
        self.0.scan(from, visit)
    }
}

#[test]
fn a_scan_with_an_uncached_cursor_reads_one_step_and_misses_nothing() {
    let mut replica = Replica::with_trees();
    let members: Vec<String> = (0..12_000).map(|number| format!("m{number:05}")).collect();
    replica.execute(1, &format!("sadd s {}", members.join(" ")));
    let (mut after, mut seen, mut reads) = (0, Vec::new(), Vec::new());
    while after != 0 || seen.is_empty() {
        if reads.len() == 10 {
            // The cursor's element moves far from its recorded position.
            replica.execute(1, &format!("srem s {}", members[..5000].join(" ")));
        }
        replica.reopen();
        let step = Operation { key: "s".into(), act: Act::Set(SetAct::Scan { after, count: 1000 }) };
        let read = Read::Operations(Box::new(Operations::one(Namespace::default(), step)));
        let rows = Counted(&replica.rows, 0.into());
        let Ok(Some(Reply::Value(Value::Array(answer)))) = replica.tablet.read(&rows, &read, 1) else {
            panic!()
        };
        let [Value::Text(next), Value::Array(found)] = &answer[..] else { panic!("{answer:?}") };
        after = std::str::from_utf8(next).unwrap().parse().unwrap();
        seen.extend(found.iter().cloned());
        reads.push(rows.1.get());
    }
    assert_eq!(Value::Array(seen), Value::texts(members.into_iter().map(Bytes::from)));
    assert!(reads[..10].iter().all(|count| *count <= 2 * reads[0]), "{reads:?}");
}

#[test]
fn a_scan_in_a_log_entry_takes_the_long_step_of_earlier_releases() {
    let mut replica = Replica::with_trees();
    let members: Vec<String> = (0..300).map(|number| format!("m{number:03}")).collect();
    replica.execute(1, &format!("sadd s {}", members.join(" ")));
    let step = Operation { key: "s".into(), act: Act::Set(SetAct::Scan { after: 0, count: 10 }) };
    let write = Write::Operations(Box::new(Operations::one(Namespace::default(), step)));
    let whole = vec![Value::Text("0".into()), Value::texts(members.into_iter().map(Bytes::from))];
    assert_eq!(replica.apply(1, &[write]), [Outcome::Reply(Reply::Value(Value::Array(whole)))]);
}

#[test]
fn a_geo_search_in_a_log_entry_changes_its_order_only_with_a_new_format() {
    let mut replica = Replica::with_trees();
    replica.execute(1, "geoadd g -0.1 1 west 0.1 1 east");
    let order = |names: [&'static str; 2]| Value::texts(names.map(Bytes::from));
    assert_eq!(replica.execute(1, "georadius g 0.1 1 50 km"), order(["west", "east"]));
    replica.tablet.start_with_next_batch(dkc_kv::Capability::LargeElements);
    replica.apply(1, &[]);
    assert_eq!(replica.execute(1, "georadius g 0.1 1 50 km"), order(["east", "west"]));
}
