//! Pins the rows, answers and budgets of a long random workload on collections. Replicas of different
//! releases apply the same log, so they must divide their pages and count their changes alike (R1).

use dkc_kv::Capability;
use xxhash_rust::xxh3::Xxh3;

use super::*;
use crate::apply::ApplyContext;
use crate::operations::collection::XorshiftRng;

const WORKLOAD_VALUE_MAX_BYTES: usize = 16_000;

/// `K` is a key, `N` a name, `V` a value, `S` a score and `I` a small number. `X` is too large a value, which
/// rolls its transaction back.
const GROWING: &str = "rpush lK V V V; lpush lK V; linsert lK before V V; lset lK I V; lmove lK lK left right; \
    hset hK N V N V N V; hsetnx hK N V; hincrby hK N I; hpexpire hK 900 fields 2 N N; sadd sK N N N; smove sK sK N; \
    zadd zK S N S N S N; zadd zK gt ch S N; zincrby zK I N; xadd xK * N V; xadd xK * f V; \
    xgroup create xK g 0 mkstream; xreadgroup group g cK count I streams xK >; hget hK N; zrank zK N; lindex lK I";
const SHRINKING: &str = "lpop lK I; rpop lK I; lrem lK 2 V; hdel hK N N N N N N N N N; spop sK I; srem sK N N; \
    zrem zK N N; zpopmin zK I; zremrangebyrank zK I 12; xautoclaim xK g cK 0 0 count I; xgroup delconsumer xK g cK";
const RARE: &str = "rename lK lK; copy h{t}0 h{t}1 replace; del sK; set zK V; del zK; pexpire hK 500; zunionstore zK 2 zK zK; \
    xtrim xK maxlen I; ltrim lK I -9; rpush lK X; hset hK N X; rpush lK X; hset hK N X";

struct Workload(XorshiftRng);

impl Workload {
    fn below(&mut self, bound: usize) -> usize {
        self.0.next_below(bound as u64) as usize
    }

    fn word(&mut self, word: &str) -> Bytes {
        match word {
            "N" => {
                let number = self.below(600);
                let padding = [5000, 300, 40].get(number % 100).copied().unwrap_or(number % 9);
                format!("{}{number}", "n".repeat(padding))
            }
            "V" => {
                let length =
                    [9000, 2500, 700, 700].get(self.below(150)).copied().unwrap_or(self.below(12) * 9);
                ["a", "b"][self.below(2)].repeat(length)
            }
            "S" => ["0", "-0", "1.5", "7", "-3", "inf"][self.below(6)].to_owned(),
            "I" => (1 + self.below(12)).to_string(),
            "X" => "x".repeat(WORKLOAD_VALUE_MAX_BYTES + 1),
            _ => word.replace('K', &format!("{{t}}{}", self.below(2))),
        }
        .into()
    }

    fn operation(&mut self, shrinking_percent: usize) -> Operation {
        let lines = match self.below(100) {
            0 => RARE,
            chance if chance <= shrinking_percent => SHRINKING,
            _ => GROWING,
        };
        let line = lines.split(';').nth(self.below(lines.split(';').count())).unwrap();
        let words = Vec::from_iter(line.split_whitespace().map(|word| self.word(word)));
        request(&words, self.below(1 << 30) as u64).unwrap().operation().expect(line).clone()
    }

    /// Returns a single command or a transaction.
    fn item(&mut self, shrinking_percent: usize) -> Item {
        let count = [1, 1, 2, 16][self.below(4)];
        let all = Vec::from_iter((0..count).map(|_| self.operation(shrinking_percent)));
        let key = Key { namespace: Namespace::default(), bytes: all[0].key.clone() };
        let write = Write::Operations(Box::new(Operations { key, watched: (count > 1).then(Vec::new), all }));
        Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write }
    }
}

fn digest_of_workload(seed: u64, capability: Capability, batches: u64) -> u64 {
    let (mut workload, mut rows, mut digest) =
        (Workload(XorshiftRng::new(2 * seed)), Map::new(), Xxh3::new());
    let mut tablet = Tablet::open(&rows, WORKLOAD_VALUE_MAX_BYTES, ALL_SLOTS).unwrap();
    for batch in 0..batches {
        let mut context = ApplyContext::new(&mut tablet, &rows);
        context.move_clock(1_000_000 + 10 * batch);
        context.use_capability(capability);
        for _ in 0..workload.below(8) {
            let outcome = context.item(&workload.item(if batch % 400 < 280 { 3 } else { 80 })).unwrap();
            digest.update(format!("{outcome:?} {}", context.changes.committed_bytes()).as_bytes());
        }
        let changes = context.finish();
        for (row, value) in &changes {
            digest.update(row);
            digest.update(value.as_deref().unwrap_or(b"removed"));
        }
        write_changes(&mut rows, changes);
    }
    digest.digest()
}

#[test]
fn a_random_workload_on_collections_keeps_its_rows_and_budgets() {
    let digests =
        [Capability::Trees, Capability::ConditionalDeletes].map(|it| digest_of_workload(1, it, 400));
    assert_eq!(digests, [12_574_150_302_724_320_352, 3_631_124_334_045_816_407]);
}
