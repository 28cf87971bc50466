//! Compares the commands that are newer than Redis 7.0 with Redis 8 and Valkey 9, using random arguments.
//!
//! Redis and Valkey sometimes reply differently, so dkc's reply must match Redis's or Valkey's. Errors are
//! compared by their code, such as `WRONGTYPE`.

use super::differential::{Random, commands};
use super::redis::{Answers, Redis, RespReply, both, comparable, encode};
use super::*;

pub(super) const SERVERS: [&str; 2] = [
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/redis/bin/redis-server"),
    concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/valkey/bin/valkey-server"),
];

/// The forms of commands. A word in angle brackets stands for one of its [`choices`].
const FORMS: &[&str] = &[
    "set <key> <value> <condition> <get> <expiry>",
    "set <key> <value> ifeq <value> <get> <expiry>",
    "msetex 1 <key> <value> <condition> <expiry>",
    "msetex <count> <key> <value> <key> <value> <expiry> <condition>",
    "hgetdel <key> <fields>",
    "hgetex <key> <field-expiry> <fields>",
    "hsetex <key> <field-condition> <expiry> fields 1 <field> <value>",
    "hsetex <key> <expiry> <field-condition> fields <count> <field> <value> <field> <value>",
    "hscan <key> 0 novalues",
    "zrank <key> <field> withscore",
    "zrevrank <key> <field> withscore",
    "zrank <key> <field> <value>",
    "xread streams <key> +",
    "xread count 2 streams <key> <key> + 0",
    "hset <key> <field> <value>",
    "zadd <key> <count> <field>",
    "xadd <key> <count>-* f v",
    "xackdel <key> g <references> <ids>",
    "xdelex <key> <references> <ids>",
    "delex <key> <comparison>",
    "digest <key>",
    "del <key>",
    "del <key> <key>",
];
/// The forms that Valkey lacks, and some that prepare their keys.
const FORMS_OF_REDIS: &[&str] = &[
    // With `GET`, Redis 8.8 sends two replies for a malformed digest.
    "set <key> <value> <expiry> <comparison>",
    "set <key> <value> get ifne <value>",
    "set <key> <value> <expiry> <expiry>",
    "getex <key> <field-expiry> <field-expiry>",
    "set <key> <value> get ifdeq 65cd25028f98f158",
    "bitop <selection> <key> <key>",
    "bitop <selection> <key> <key> <key>",
    "bitop <selection> <key> <key> <key> <key>",
    "xtrim <key> maxlen <count> <references>",
    "set <key> <value>",
    "xadd <key> <count>-* f v",
    "del <key>",
];
const KEYS: [&str; 3] = ["{t}a", "{t}b", "{t}c"];

fn choices(word: &str) -> Option<&'static [&'static str]> {
    Some(match word {
        "<key>" => &KEYS,
        "<value>" => &["1", "2", "text"],
        "<field>" => &["f", "g", "h"],
        "<count>" => &["2", "2", "2", "2", "1", "0"],
        "<count>-*" => &["1-*", "2-*"],
        "<get>" => &["", "get"],
        "<condition>" => &["", "", "nx", "xx"],
        "<field-condition>" => &["", "", "fnx", "fxx", "fnx fxx"],
        "<expiry>" => &["", "", "keepttl", "exat 9000000000", "pxat 8000000000001", "exat 1", "ex x"],
        "<field-expiry>" => &["", "persist", "exat 9000000000", "pxat 8000000000001", "exat 1", "px -1"],
        "<fields>" => &["fields 1 f", "fields 2 f g", "fields 3 h g h", "fields 2 f", "fields 0"],
        // The digest is that of `1`.
        "<comparison>" => {
            &["", "ifeq 1", "ifne 1", "ifeq", "ifdeq 1", "ifdeq 65CD25028F98F158", "ifdne 65cd25028f98f158"]
        }
        "<selection>" => &["diff", "diff1", "andor", "one"],
        "<references>" => &["", "", "keepref", "delref", "acked", "acked delref"],
        "<ids>" => &["ids 1 1-0", "ids 2 2-0 1-1", "ids 1 2-1 acked", "ids 2 1-0", "ids 0 1", "ids 1 1 1"],
        _ => return None,
    })
}

fn command(random: &mut Random, forms: &[&'static str]) -> Vec<String> {
    let args: Vec<&str> = random.pick(forms).split(' ').collect();
    let chosen = args.into_iter().map(|word| choices(word).map_or(word, |all| random.pick(all)));
    chosen.flat_map(str::split_whitespace).map(str::to_owned).collect()
}

/// Runs a command, and then reads all that it may have changed.
async fn outcome(side: &mut Answers, command: &[String]) -> Vec<RespReply> {
    let reads = ["type #", "get #", "pexpiretime #", "hmget # f g h", "hpexpiretime # fields 3 f g h"];
    let reads = KEYS.iter().flat_map(|key| reads.map(|read| read.replace('#', key)));
    let reads: Vec<Vec<u8>> = reads.map(|read| encode(&Vec::from_iter(read.split(' ')))).collect();
    side.stream.write_all(&[encode(command), reads.concat()].concat()).await.unwrap();
    let mut all = Vec::new();
    for _ in 0..=reads.len() {
        all.push(match side.next().await {
            RespReply::Line(line) if line.starts_with('-') => {
                RespReply::Line(line.split(' ').take(1).collect())
            }
            reply if all.is_empty() => comparable(command, reply),
            reply => reply,
        });
    }
    all
}

/// If the arguments are invalid and the key has the wrong type, dkc reports the invalid arguments.
fn name_the_wrong_type_first(ours: &mut RespReply, of_redis: &RespReply) {
    if *ours == RespReply::Line("-ERR".into()) && *of_redis == RespReply::Line("-WRONGTYPE".into()) {
        *ours = of_redis.clone();
    }
}

fn split(line: &str) -> Vec<String> {
    line.replace('#', KEYS[0]).split(' ').map(str::to_owned).collect()
}

/// `sides` are dkc, Redis and Valkey. Valkey does not read Redis's form of such a hash.
async fn exchange_dumps_of_expiring_fields(sides: &mut [Answers; 3]) {
    let key = KEYS[0].as_bytes();
    for (from, to) in [(0, 1), (1, 0), (2, 0)] {
        outcome(&mut sides[to], &split("flushall")).await;
        for line in [
            "flushall",
            "hset # f 1 g 2 h 3",
            "hexpireat # 9000000000 fields 1 f",
            "hexpire # 9000 fields 1 h",
        ] {
            outcome(&mut sides[from], &split(line)).await;
        }
        let RespReply::Text(payload) = sides[from].ask(&[b"DUMP", key]).await else { panic!("a dump") };
        sides[to].ask(&[b"RESTORE", key, b"0", &payload]).await;
        let want = outcome(&mut sides[from], &split("hlen #")).await;
        assert_eq!(outcome(&mut sides[to], &split("hlen #")).await, want, "from {from} to {to}");
    }
}

async fn compare_forms_of_redis([ours, redis, _]: &mut [Answers; 3], random: &mut Random) {
    let commands = (0..500).map(|_| command(random, FORMS_OF_REDIS));
    for command in std::iter::once(split("flushall")).chain(commands) {
        let (mut got, want) = (outcome(ours, &command).await, outcome(redis, &command).await);
        name_the_wrong_type_first(&mut got[0], &want[0]);
        assert_eq!(got, want, "{command:?}");
    }
}

/// Compares streams and their consumer groups with Redis. The rules for `entries-read`, `lag` and the number
/// of consumers changed after 7.0.
async fn compare_consumer_groups([ours, redis, _]: &mut [Answers; 3], random: &mut Random) {
    const STEPS: &[&str] = &[
        "xadd # 1-* f v",
        "xadd # 1-* f v",
        "xadd # maxlen 4 1-* f v",
        "xdel # 1-N",
        "xtrim # maxlen N",
        "xgroup setid # g 1-N",
        "xreadgroup group g cN count 1 streams # >",
        "xreadgroup group g cN count 2 streams # >",
        "xclaim # g cN 0 1-N",
        "xautoclaim # g cN 0 1-N",
        "xreadgroup group h c count 2 streams # >",
        "xackdel # g ids 2 1-N 1-N",
        "xackdel # g acked ids 3 1-N 1-1 1-4",
        "xackdel # h acked ids 3 1-N 1-1 1-4",
        "xackdel # h delref ids 2 1-0 1-N",
        "xack # g 1-N 1-4",
        "xack # h 1-1 1-N",
        "xtrim # maxlen N acked",
        "xtrim # acked minid 1-N",
        "xtrim # maxlen N delref",
        "xtrim # minid 1-N keepref",
        "xadd # acked maxlen 1 1-* f v",
        "xadd # minid 1-N delref 1-* f v",
        "xdelex # ids 1 1-N",
        "xdelex # acked ids 3 1-N 1-1 1-4",
        "xdelex # delref ids 2 1-N 1-N",
    ];
    for _ in 0..120 {
        let start = ["del #", "xgroup create # g 0 mkstream", "xgroup create # h 0", "xinfo consumers # g"];
        let mut lines = Vec::from(start.map(str::to_owned));
        for _ in 0..30 {
            let (step, number) = (random.pick(STEPS), random.pick(&["0", "1", "2", "3", "5", "8"]));
            lines.push(step.replace('N', number));
            lines.extend(
                ["xinfo groups #", "xpending # g", "xpending # h", "xrange # - +"].map(str::to_owned),
            );
        }
        for (at, line) in lines.iter().enumerate() {
            let sent = encode(&split(line));
            ours.stream.write_all(&sent).await.unwrap();
            redis.stream.write_all(&sent).await.unwrap();
            assert_eq!(ours.next().await, redis.next().await, "{:?}", &lines[..=at]);
        }
    }
}

#[tokio::test]
#[ignore = "needs Redis 8 and Valkey 9 from tests/install"]
async fn newer_commands_are_answered_as_by_redis_8_and_valkey_9() {
    let (_slave, _old, ours, _) = both().await;
    let servers = SERVERS.map(|program| Redis::start_program(program, &[]));
    let mut sides =
        [ours, Answers::new(servers[0].connect().await), Answers::new(servers[1].connect().await)];
    let (mut random, mut differences, mut agreed) = (Random(1), Vec::new(), 0);
    let count = commands().min(3000);
    for number in 0..count {
        let command = command(&mut random, FORMS);
        let mut reply = Vec::new();
        for side in &mut sides {
            if number == count / 2 {
                side.ask(&[b"HELLO", b"3"]).await;
            }
            reply.push(outcome(side, &command).await);
        }
        let of_redis = reply[1][0].clone();
        name_the_wrong_type_first(&mut reply[0][0], &of_redis);
        if reply[0] != reply[1] && reply[0] != reply[2] {
            differences.push(format!(
                "{command:?}\nours   {:?}\nredis  {:?}\nvalkey {:?}",
                reply[0], reply[1], reply[2]
            ));
        }
        if reply.iter().all(|it| *it == reply[0]) {
            agreed += 1;
        } else {
            for side in &mut sides {
                side.ask(&[b"FLUSHALL"]).await;
            }
        }
    }
    // Redis lacks `DELIFEQ` and `HSETEX NX|XX`, so as `FORMS` they would empty the servers each time.
    let lines = "flushall; delifeq # 1; set # 1; delifeq # 2; delifeq # 1; hset # f 1; delifeq # 1; del #; \
        hsetex # xx fields 1 f 1; hsetex # nx fxx fields 1 f 1; hsetex # nx exat 9000000000 fields 1 f 1; \
        hsetex # nx fields 1 g 1; hsetex # xx keepttl fields 2 f 2 g 2; hsetex # xx fnx fields 1 g 3; \
        hsetex # nx xx fields 1 h 1; set # 1; hsetex # nx fields 1 f 1; del #; hset # f 1; \
        hgetex # exat 9000000000 fields 2 f f; hgetex # exat 1 fields 2 f f";
    for line in lines.split("; ") {
        let command = split(line);
        let ours = outcome(&mut sides[0], &command).await;
        assert_eq!(ours, outcome(&mut sides[2], &command).await, "{line}");
    }
    exchange_dumps_of_expiring_fields(&mut sides).await;
    compare_forms_of_redis(&mut sides, &mut random).await;
    compare_consumer_groups(&mut sides, &mut random).await;
    differences.truncate(12);
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
    assert!(agreed > count * 3 / 4, "the servers agree on only {agreed} of {count} commands");
}
