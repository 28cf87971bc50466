//! Runs random requests both across slots and in one slot, and compares the replies, the data and the events.

use std::collections::BTreeSet;

use bytes::Bytes;
use dkc_kv::operation::{Act, Script, StreamAct};
use dkc_kv::{Expiry, Key, Operation, Operations, StoreMode, Value, Write};

use super::ring::{Lines, Ring, operation, request};
use crate::operations::whole_value::WholeRead;

const SEEDS: u64 = 27;
const STEPS: usize = 100;
const KEYS: [&str; 5] = ["a", "b", "c", "d", "{a}e"];

/// In a template, `K` is a key, `J` another key than the last, `M` an element, `N` a small number, and `MANY`
/// and `SCORED` are more elements than a small set has.
const ON_ANY_TYPE: &str = "rename K K,renamenx K K,copy K J,copy K J replace,del K K,exists K K K,touch K K,\
    pexpire K 40,pttl K,mget K K K";
/// Each seed prefers one family, so that most commands find the right type.
const FAMILIES: [&str; 9] = [
    "set K M,append K M,mset K M K M K M,msetnx K M K M,msetex 2 K M K M nx px 50,msetex 2 K M K M xx keepttl,\
     msetex 2 K M K M,bitop and K K K,bitop xor K K K K,bitop not K K,\
     bitop diff K K K,bitop one K K K K,set K M ifne M get,lcs K K,lcs K K idx withmatchlen",
    "pfadd K M M,pfadd K MANY,pfcount K K K,pfmerge K K K",
    "rpush K M M M,lpush K M,lmove K K left right,rpoplpush K K,blmove K K right right 0,brpop K K K 0,\
     lmpop 3 K K K left count N",
    "sadd K M M M,sadd K MANY,smove K K M,sinter K K,sunion K K K,sdiff K K K,sintercard 2 K K limit N,\
     sinterstore K K K,sunionstore K K K,sdiffstore K K K,spop K",
    "zadd K N M N M,zadd K SCORED,sadd K M M,zinter 2 K K withscores,zunion 3 K K K aggregate min withscores,\
     zdiff 2 K K withscores,zintercard 2 K K,zinterstore K 2 K K weights N -0,zunionstore K 2 K K weights N 0.1,\
     zdiffstore K 3 K K K,zrangestore K K 0 N rev,zrangestore K K 1 9 byscore limit 1 N,zmpop 2 K K max count N,\
     bzpopmin K K K 0",
    "geoadd K N N M N N M,geoadd K N N M,geosearchstore K K fromlonlat N N byradius 200 km storedist,\
     georadius K N N 150 km count N any store K,georadiusbymember K M 300 km store K",
    "xadd K * f M,xadd K maxlen 2 * f M,xgroup create K g 0 mkstream,xgroup create K g $ mkstream,\
     xreadgroup group g M count N streams K K > >,xreadgroup group g M streams K K 0 >,\
     xreadgroup group g M noack streams K K > >,xread count N streams K K K 0 $ 0,xread streams K K + 0",
    "hset K M M M M,hset K f N,hpexpire K 30 fields 1 M,hgetdel K fields 1 M",
    "rpush K M M M,sadd K M M,zadd K N M,set K N,hset K f N,sort K by * desc,sort K by *->f alpha limit 1 N get *,\
     sort K alpha store K,sort_ro K by nosort get # get *->f get x,sort K by * get * get # store K",
];

struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 += 1;
        xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes()) as usize % bound
    }

    fn pick<'t>(&mut self, all: &[&'t str]) -> &'t str {
        all[self.below(all.len())]
    }

    fn command(&mut self, family: &'static str) -> String {
        let other = self.pick(&FAMILIES);
        let templates = match self.below(16) {
            0 => other,
            1..=4 => ON_ANY_TYPE,
            _ => family,
        };
        let mut key = 0;
        let words = self.pick(&templates.split(',').collect::<Vec<_>>()).split(' ').map(|word| match word {
            "K" | "J" => {
                key += 1 + self.below(KEYS.len() - usize::from(word == "J"));
                KEYS[key % KEYS.len()].to_owned()
            }
            "M" => self.pick(&["a", "b", "c", "d", "20", "21"]).to_owned(),
            "N" => (1 + self.below(3)).to_string(),
            "MANY" => (self.below(20)..150).map(|member| format!("{member} ")).collect(),
            "SCORED" => (self.below(20)..150).map(|member| format!("{} {member} ", member % 7)).collect(),
            word => word.to_owned(),
        });
        words.collect::<Vec<String>>().join(" ")
    }

    fn operation(&mut self, family: &'static str) -> String {
        if self.below(5) > 0 {
            return self.command(family);
        }
        format!("a b c d: {}", [(); 3].map(|()| self.command(family)).join(";"))
    }

    fn request(&mut self, family: &'static str) -> String {
        let count = if self.below(5) == 0 { 3 } else { 1 };
        (0..count).map(|_| self.operation(family)).collect::<Vec<_>>().join("|")
    }
}

/// Removes the marks of scripts that need one slot, which the patterns of `SORT` cause.
fn unmarked(answer: Value) -> Value {
    match answer {
        answer if Script::needs_one_slot(&answer) => Script::answer(Script::unpack(answer).0, Vec::new()),
        Value::Array(all) => Value::Array(all.into_iter().map(unmarked).collect()),
        answer => answer,
    }
}

/// Describes all keys, with ordinary commands too. This also removes the keys that have expired.
fn data(ring: &mut Ring, namespace: &str) -> Vec<Value> {
    let reads = KEYS.into_iter().flat_map(|key| {
        let lines = ["dump K", "pexpiretime K", "xinfo stream K full", "object encoding K"];
        let whole = Operation { key: key.into(), act: WholeRead::Value.into() };
        lines.map(|line| operation(&line.replace('K', key))).into_iter().chain([whole])
    });
    reads.map(|read| ring.step(&namespace.parse().unwrap(), &read).unwrap()).collect()
}

fn store_with_flags(namespace: &str, key: &'static str) -> Write {
    let key = Key { namespace: namespace.parse().unwrap(), bytes: key.into() };
    Write::Store { key, mode: StoreMode::Set, flags: 7, expiry: Expiry::Never, value: "2".into() }
}

/// Compares the reads with which a slave prepares to block on streams.
fn compare_stream_probes(spread: &mut Ring, one: &mut Ring) {
    let others = vec![Bytes::from("b"), "c".into()];
    for act in [
        StreamAct::LastIds { others: others.clone() },
        StreamAct::HasUndelivered { others, group: "g".into() },
    ] {
        let probe = Operation { key: "a".into(), act: Act::Stream(act) };
        let request = |namespace: &str| Operations::one(namespace.parse().unwrap(), probe.clone());
        assert_eq!(spread.across(&request("app")), one.in_one_slot(request("{app}")));
    }
}

#[test]
fn random_requests_across_slots_match_one_slot() {
    let (mut events, mut conflicts, mut overtaken) = (BTreeSet::new(), 0, 0);
    for (seed, family) in (0..SEEDS).zip(FAMILIES.into_iter().cycle()) {
        let (mut random, mut spread, mut one) =
            (Random(seed << 32), Ring::new(&["app"]), Ring::new(&["{app}"]));
        for step in 0..STEPS {
            if random.below(30) == 0 {
                let key = random.pick(&KEYS);
                spread.write(store_with_flags("app", key));
                one.write(store_with_flags("{app}", key));
            }
            let line = random.request(family);
            let context = format!("seed {seed}, step {step}: {line}");
            let (result, drafts) = spread.attempt(&request("app", &line), &Lines(None));
            // Another command may come between an evaluation and its commit, and then counts as earlier.
            let has_rival = random.below(2) == 0;
            if has_rival {
                let rival = random.command(family);
                let wanted = one.in_one_slot(request("{app}", &rival));
                assert_eq!(spread.across(&request("app", &rival)), wanted, "{rival} before {context}");
            }
            if spread.commit(&drafts) {
                assert_eq!(result, Ok(unmarked(one.in_one_slot(request("{app}", &line)))), "{context}");
                overtaken += usize::from(has_rival);
            } else {
                assert!(has_rival, "{context}");
                conflicts += 1;
            }
            compare_stream_probes(&mut spread, &mut one);
            (spread.now_ms, one.now_ms) = (spread.now_ms + 3, one.now_ms + 3);
            assert_eq!(data(&mut spread, "app"), data(&mut one, "{app}"), "{context}");
            assert_eq!(std::mem::take(&mut spread.events), one.events, "{context}");
            events.extend(std::mem::take(&mut one.events).into_values().flatten());
        }
    }
    assert!(conflicts > 50 && overtaken > 50, "{conflicts} {overtaken}");
    let wanted = "rename_from rename_to copy_to sinterstore sunionstore sdiffstore zinterstore zunionstore \
        zdiffstore zrangestore geosearchstore georadiusstore sortstore xgroup-createconsumer hexpire expired";
    for event in wanted.split(' ') {
        assert!(events.contains(&Bytes::from(event)), "no command has caused {event}");
    }
}
