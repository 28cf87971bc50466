//! Tests that everything a client can store survives backup and restore, and export and import. `SEED=7`
//! fills the namespace with other random commands.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::Namespace;
use dkc_cluster::control::{Blob, ControlReply, ControlRequest, ExportedContent};
use dkc_cluster::ring::{SLOTS, slot_of};
use dkc_kv::operation::stream::NAME_MAX_BYTES;
use dkc_kv::{KEY_MAX_BYTES, VALUE_MAX_BYTES_DEFAULT};

use super::client::{Answer, Args, Client, words};
use crate::applications::{LIMIT, slaves};
use crate::loopback::Loopback;
use crate::support::shared::free_port;
use crate::support::wait_for;

const RANDOM_COMMANDS: usize = 1500;
/// Elements in one part of an exported collection.
const PART: usize = 10_000;
/// The year 2100.
const FAR_AHEAD_MS: u64 = 4_102_444_800_000;
const MEMCACHED_KEYS: usize = 20;
const SCORES: [&str; 9] = ["inf", "-inf", "-0", "0", "0.1", "5e-324", "1.7976931348623157e308", "-3", "1e17"];

/// A xorshift generator.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 11) as usize % bound
    }

    fn one_of(&mut self, all: &[&'static str]) -> &'static str {
        all[self.below(all.len())]
    }

    /// Returns one of a few names, so that commands often use the same elements.
    fn name(&mut self) -> Vec<u8> {
        let all: [&[u8]; 8] = [b"", b"a", b"b", b"12", b"\0", b"\xff\xfe", b"\"\\\r\n", "ü ".as_bytes()];
        all[self.below(all.len())].to_vec()
    }

    fn value(&mut self) -> Vec<u8> {
        match self.below(4) {
            0 => self.name(),
            1 => vec![0; self.below(600)],
            _ => (0..self.below(40)).map(|_| self.below(256) as u8).collect(),
        }
    }

    fn time(&mut self) -> String {
        (FAR_AHEAD_MS + self.below(1_000_000) as u64).to_string()
    }

    fn command(&mut self, step: usize) -> Args {
        let kind = self.one_of(&["string", "list", "hash", "set", "zset", "stream", "stream"]);
        let key = [kind.as_bytes(), &self.name()].concat();
        let (name, value, time) = (self.name(), self.value(), self.time());
        let (group, id) = (self.one_of(&["", "g", "\u{1}"]), format!("{}-1", self.below(step + 1)));
        match (kind, self.below(24)) {
            (_, 0) if self.below(4) == 0 => words!["DEL", key],
            (_, 1) => words!["PEXPIREAT", key, time],
            (_, 2) => words!["PERSIST", key],
            ("string", ..8) => words!["SET", key, value],
            ("string", ..12) => words!["APPEND", key, value],
            ("string", ..16) => words!["SETBIT", key, self.below(9000).to_string(), "1"],
            ("string", ..20) => words!["PFADD", [b"count", &key[..]].concat(), value],
            ("string", _) => words!["INCRBYFLOAT", [b"number", &key[..]].concat(), "0.1"],
            ("list", ..18) => words![self.one_of(&["LPUSH", "RPUSH"]), key, value, name],
            ("list", ..21) => words!["LREM", key, "1", name],
            ("list", _) => words![self.one_of(&["LPOP", "RPOP"]), key],
            ("hash", ..15) => words!["HSET", key, name, value],
            ("hash", ..21) => words!["HPEXPIREAT", key, time, "FIELDS", "1", name],
            ("hash", _) => words!["HDEL", key, name],
            ("set", ..20) => words!["SADD", key, name, value],
            ("set", _) => words!["SREM", key, name],
            ("zset", ..17) => words!["ZADD", key, self.one_of(&SCORES), name, self.one_of(&SCORES), value],
            ("zset", ..20) => words!["GEOADD", key, "13.361389", "38.115556", name],
            ("zset", _) => words!["ZINCRBY", key, self.one_of(&SCORES), name],
            (_, ..11) => words!["XADD", key, format!("{step}-1"), name, value],
            (_, ..14) => words!["XGROUP", "CREATE", key, group, self.one_of(&["0", "$"]), "MKSTREAM"],
            (_, ..18) => words!["XREADGROUP", "GROUP", group, name, "COUNT", "3", "STREAMS", key, ">"],
            (_, 18) => words!["XGROUP", self.one_of(&["CREATECONSUMER", "DELCONSUMER"]), key, group, name],
            (_, 19) => words!["XAUTOCLAIM", key, group, name, "0", id, "COUNT", "1"],
            (_, 20) => words!["XTRIM", key, "MAXLEN", self.below(6).to_string()],
            (_, 21) => words!["XDEL", key, format!("{}-1", step.saturating_sub(self.below(20)))],
            (_, 22) => words!["XACK", key, group, id],
            (_, _) => words!["XSETID", key, format!("{step}-0"), "ENTRIESADDED", "5000"],
        }
    }
}

/// Commands at the limits. All of them succeed.
fn extreme_commands(random: &mut Random) -> Vec<Args> {
    let longest = |first: u8| [vec![first], vec![b'k'; KEY_MAX_BYTES - 1]].concat();
    let (name, largest, time) = (longest(0xff), vec![b'v'; VALUE_MAX_BYTES_DEFAULT], random.time());
    let (group, last_id) = (vec![b'g'; NAME_MAX_BYTES], format!("{0}-{0}", u64::MAX));
    let mut all = vec![
        words!["SET", "", ""],
        words!["SET", longest(b's'), largest, "PXAT", time],
        words!["SET", "far", "v", "PXAT", i64::MAX.to_string()],
        words!["HSET", longest(b'h'), name, largest],
        words!["HPEXPIREAT", longest(b'h'), time, "FIELDS", "1", name],
        words!["RPUSH", longest(b'l'), largest, ""],
        words!["SADD", longest(b'e'), name, ""],
        words!["ZADD", longest(b'z'), "-inf", name, "-0", ""],
        words!["XADD", longest(b'x'), last_id, name, largest],
        words!["XGROUP", "CREATE", longest(b'x'), group, "0"],
        words!["XGROUP", "CREATECONSUMER", longest(b'x'), group, group],
        words!["XGROUP", "CREATE", "empty stream", "g", "$", "MKSTREAM"],
        words!["XADD", "emptied stream", "MAXLEN", "0", "5-5", "f", "v"],
        words!["XADD", "trimmed", "1-1", "f", "v"],
        words!["XADD", "trimmed", "2-1", "f", "v"],
        words!["XGROUP", "CREATE", "trimmed", "g", "0"],
        words!["XREADGROUP", "GROUP", "g", "c", "STREAMS", "trimmed", ">"],
        words!["XTRIM", "trimmed", "MAXLEN", "1"],
    ];
    all.extend(b"hlezx".map(|first| words!["PEXPIREAT", longest(first), time]));
    // These members are longer than a key, and differ only in their last byte.
    let [one, other] = b"12".map(|last| [vec![b'm'; 2 * KEY_MAX_BYTES], vec![last]].concat());
    all.push(words!["SADD", "long members", one, other]);
    all.push(words!["ZADD", "long scored members", "1", other, "1", one]);
    all.push(words!["HSET", "long fields", one, "1", other, "2"]);
    all.push(words!["HPEXPIREAT", "long fields", time, "FIELDS", "1", other]);
    // The list ends exactly with a part, and the other collections need a second one.
    let numbers = |count: usize| (0..count).map(|number| number.to_string().into_bytes());
    let twice = |count| numbers(count).flat_map(|number| [number.clone(), number]).collect();
    all.push([words!["RPUSH", "large list"], numbers(PART).collect()].concat());
    all.push([words!["SADD", "large set"], numbers(PART + 1).collect()].concat());
    all.push([words!["ZADD", "large zset"], twice(PART + 1)].concat());
    all.push([words!["HSET", "large hash"], twice(PART + 1)].concat());
    all.push(words!["HPEXPIREAT", "large hash", time, "FIELDS", "2", "0", "9999"]);
    all.extend((1..=5).map(|id| words!["XADD", "large stream", id.to_string(), "f", largest]));
    all.push(words!["XGROUP", "CREATE", "large stream", "g", "0"]);
    all.push(words!["XREADGROUP", "GROUP", "g", "c", "COUNT", "2", "STREAMS", "large stream", ">"]);
    all
}

/// What clients of both protocols see of a namespace.
pub struct Seen {
    keys: BTreeMap<Vec<u8>, Vec<Answer>>,
    flags: Vec<String>,
}

impl Seen {
    pub fn through(redis: &mut Client, memcached_port: &str) -> Seen {
        let mut memcached = Client::to(memcached_port);
        let flags = |number| memcached.memcached(format!("mg item{number} f s\r\n").as_bytes());
        Seen { keys: redis.dump(), flags: (0..MEMCACHED_KEYS).map(flags).collect() }
    }

    /// Checks that this is a complete copy of `wanted`.
    #[track_caller]
    pub fn assert_equals(&self, wanted: &Seen) {
        let short = |text: String| text.chars().take(2000).collect::<String>();
        for key in self.keys.keys().chain(wanted.keys.keys()) {
            let mut copied = wanted.keys.get(key).cloned();
            copied.iter_mut().flatten().for_each(Answer::keep_copied_times);
            let (got, want) = (self.keys.get(key), copied.as_ref());
            let shown = |answers| short(format!("{answers:?}"));
            assert!(
                got == want,
                "{}:\n{}\n{}",
                short(key.escape_ascii().to_string()),
                shown(got),
                shown(want)
            );
        }
        assert_eq!(self.flags, wanted.flags);
    }
}

/// Changes a few elements of each large key that [`fill`] has made.
pub fn change_large_keys(redis: &mut Client) {
    for args in [
        words!["LSET", "large list", "5000", "changed"],
        words!["LTRIM", "large list", "10", "-10"],
        words!["SREM", "large set", "7"],
        words!["ZINCRBY", "large zset", "0.5", "7"],
        words!["HSET", "large hash", "7", "changed", "new", "field"],
        words!["HPERSIST", "large hash", "FIELDS", "1", "0"],
        words!["XACK", "large stream", "g", "1-0"],
        words!["XDEL", "large stream", "3-0"],
        words!["SETRANGE", [b"s", &[b'k'; KEY_MAX_BYTES - 1][..]].concat(), "70000", "changed"],
        words!["DEL", "far"],
        words!["RENAME", "large list", "{large list} renamed"],
        words!["LPUSH", "{large list} renamed", "first"],
    ] {
        redis.ok(args);
    }
}

pub fn fill(redis: &mut Client, memcached_port: &str) {
    let seed = std::env::var("SEED").map_or(1, |seed| seed.parse::<u64>().expect("a number"));
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
    let commands: Vec<Args> = (1..=RANDOM_COMMANDS).map(|step| random.command(step)).collect();
    let errors = redis.run_all(&commands).into_iter().filter(|answer| matches!(answer, Answer::Error(_)));
    assert!(errors.count() < RANDOM_COMMANDS / 5, "most random commands have an effect");
    extreme_commands(&mut random).into_iter().for_each(|args| drop(redis.ok(args)));
    let mut memcached = Client::to(memcached_port);
    for number in 0..MEMCACHED_KEYS {
        let (flags, value) = (u32::MAX >> random.below(32), random.value());
        let line = format!("set item{number} {flags} {} {}\r\n", random.below(2) * 100_000, value.len());
        assert_eq!(memcached.memcached(&[line.as_bytes(), &value, b"\r\n"].concat()), "STORED");
    }
}

#[test]
fn random_and_extreme_data_survives_backup_restore_export_and_import() {
    let loopback = Loopback::registered(1);
    loopback.ok(&format!("register cluster -n c1 --replicas 1 --tablets 3 127.0.0.1:{}", free_port()));
    // The backed-up cluster has more in this namespace than the quota of the other one allows.
    loopback.ok("modify config -c c0 quotas=default-2:1GB:lru,{jobs}:1GB:refuse");
    loopback.ok("modify config -c c1 quotas=default-2:1MB:lru");
    let pair = |id: usize, options: &str| {
        let port = free_port().to_string();
        loopback.ok(&format!("register pair --id {id} --listen 127.0.0.1:{port} {options}"));
        port
    };
    for id in [0, 1] {
        loopback.ok(&format!("register slave -n c{id} --host 127.0.0.1 --id {id}"));
    }
    let [source, target] = [0, 1].map(|id| pair(id, "--protocol redis"));
    let [source_items, restored_items] = [0, 1].map(|id| pair(id, ""));
    let imported_items = pair(1, "--namespace default-1");
    for database in [2, 3] {
        pair(0, &format!("--namespace default-{database}"));
    }
    loopback.deploy();
    for id in [0, 1] {
        loopback.ok(&format!("start cluster -n c{id} --yes"));
        loopback.ok(&format!("start slave --id {id} --yes"));
    }
    let (mut source, mut target) = (Client::to(&source), Client::to(&target));
    source.ok(words!["SELECT", "2"]);
    (0..30).for_each(|number| drop(source.ok(words!["SET", number.to_string(), vec![b'v'; 70_000]])));
    source.ok(words!["SELECT", "0"]);
    fill(&mut source, &source_items);
    let wanted = Seen::through(&mut source, &source_items);
    let kinds: BTreeSet<&[u8]> = wanted.keys.values().map(|seen| seen[0].text()).collect();
    assert!(kinds.len() == 6 && wanted.keys.len() > 80, "{} keys", wanted.keys.len());

    // Use a separate namespace, so that no other expiring key makes the final count of the restore less
    // exact.
    source.ok(words!["SELECT", "3"]);
    source.ok(words!["HSET", "brief", "f", "v"]);
    source.ok(words!["HPEXPIRE", "brief", "3000", "FIELDS", "1", "f"]);
    loopback.ok("backup create -n c0 --name one --yes");
    assert!(loopback.ok("backup verify one").contains("one: whole"));
    wait_for("the expiry", LIMIT, || (source.ok(words!["EXISTS", "brief"]).text() == b"0").then_some(()));
    assert!(loopback.ok("backup test one --restore").contains("passed"));
    assert!(loopback.ok("backup test one").contains("passed"));

    let output = loopback.exits("restore -n c0 --backup one --namespace default --prefix item --yes", 4);
    assert!(output.contains("restore -n c0 --into-live --backup BACKUP"), "{output}");
    assert!(!output.contains("remove") && !output.contains("data rm"), "{output}");

    let output = loopback.ok("restore -n c1 --backup one --yes");
    Seen::through(&mut target, &restored_items).assert_equals(&wanted);
    assert!(output.contains("c1 has a quota of 977 KiB for default-2"), "{output}");
    let modify = "modify config -c c1 quotas='default-2:1GB:lru,{jobs}:1GB:refuse'";
    assert!(output.contains(modify), "{output}");
    loopback.ok(modify);

    let file = loopback.stage.state().join("export.jsonl").display().to_string();
    loopback.ok(&format!("data export -n c0 --database 0 --to {file}"));
    loopback.ok(&format!("data import -n c1 --namespace default-1 {file}"));
    target.ok(words!["SELECT", "1"]);
    Seen::through(&mut target, &imported_items).assert_equals(&wanted);
}

#[test]
fn the_export_of_a_large_collection_is_consistent_although_it_changes_between_pages() {
    let loopback = Loopback::registered(2);
    let [port] = slaves(&loopback, [("c0", "default")]);
    let mut client = Client::to(&port);
    // One key in each tablet, so that one snapshot is kept by the exporting server and one by the other.
    let key_in = |half: u32| {
        let half_of = |key: &String| u32::from(slot_of(&Namespace::default(), key.as_bytes()).0) * 2 / SLOTS;
        (0..).map(|number| format!("queue{number}")).find(|key| half_of(key) == half).unwrap()
    };
    let elements: Vec<String> = (0..2 * PART + 1).map(|number| number.to_string()).collect();
    for key in [key_in(0), key_in(1)] {
        client.ok([words!["RPUSH", key], elements.iter().map(|text| text.clone().into()).collect()].concat());
    }
    let (mut exported, mut cursor) = (BTreeMap::<String, Vec<Blob>>::new(), None);
    loop {
        let (namespace, prefix) = (Namespace::default(), Blob::Text(String::new()));
        let request = serde_json::to_string(&ControlRequest::Export { namespace, prefix, cursor }).unwrap();
        let reply = serde_json::from_value(loopback.ask(0, &request)).unwrap();
        let ControlReply::Exported { records, next } = reply else { panic!("{reply:?}") };
        for record in records {
            let (Blob::Text(key), ExportedContent::List(part)) = (record.key, record.content) else {
                panic!()
            };
            assert_eq!(record.continues, exported.contains_key(&key), "{key} starts once");
            client.ok(words![if record.continues { "DEL" } else { "LPOP" }, key]);
            exported.entry(key).or_default().extend(part);
        }
        cursor = next;
        if cursor.is_none() {
            break;
        }
    }
    let wanted: Vec<Blob> = elements.into_iter().map(Blob::Text).collect();
    assert!(exported.len() == 2 && exported.values().all(|list| *list == wanted));
}
