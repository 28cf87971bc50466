//! Tests which script calls need a log entry, and the content of that entry.

use std::collections::BTreeMap;

use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::VALUE_MAX_BYTES_DEFAULT;

use super::tests::{Lines, plain, script};
use super::*;
use crate::rows::write_changes;

/// A tablet whose session has started with `SET n 1`.
struct Replica {
    tablet: Tablet,
    rows: BTreeMap<Vec<u8>, Bytes>,
    now_ms: u64,
    epoch: u32,
}

impl Replica {
    fn new() -> Replica {
        let rows = BTreeMap::new();
        let tablet = Tablet::open(&rows, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).unwrap();
        let mut replica = Replica { tablet, rows, now_ms: 1000, epoch: 1 };
        replica.write(plain(1, "set n 1"));
        replica
    }

    fn evaluate(&self, items: Vec<Item>) -> EvaluatedBatch {
        let batch = Batch { now_ms: self.now_ms, epoch: self.epoch, items };
        Evaluation::new(&self.tablet, &batch, 1).run(&self.rows, &batch, &Lines).unwrap()
    }

    fn needs_entry(&self, item: Item) -> bool {
        self.evaluate(vec![item]).unlogged.is_none()
    }

    fn apply(&mut self, batch: &Batch) -> Vec<Outcome> {
        let (outcomes, changes) = self.tablet.apply(&self.rows, batch).unwrap();
        write_changes(&mut self.rows, changes);
        outcomes
    }

    fn write(&mut self, item: Item) -> Vec<Outcome> {
        self.apply(&self.evaluate(vec![item]).batch)
    }
}

fn call(lines: &str) -> Item {
    script(100, lines, false)
}

fn read_only(mut item: Item) -> Item {
    if let Write::Operations(operations) = &mut item.write
        && let Act::Script(script) = &mut operations.all[0].act
    {
        script.is_read_only = true;
    }
    item
}

fn retry(item: Item) -> Item {
    Item { is_retry: true, ..item }
}

#[test]
fn only_a_batch_that_changes_something_needs_an_entry() {
    let mut replica = Replica::new();
    for lines in ["get n", "lpop absent", "del a b c; set n 2 nx; expire absent 5; hdel h f", "lpush n x"] {
        assert!(!replica.needs_entry(call(lines)), "{lines}");
    }
    for lines in ["incr n", "del a n", "publish c m", "expire n 5", "flushdb", "get n; forever"] {
        assert!(replica.needs_entry(call(lines)), "{lines}");
    }
    assert_eq!(replica.evaluate(vec![call("get n"), plain(101, "incr n")]).unlogged, None);

    let evaluated = replica.evaluate(vec![call("get n"), script(101, "lpop absent", false)]);
    assert_eq!(evaluated.unlogged.unwrap().outcomes, replica.apply(&evaluated.batch));
}

#[test]
fn a_delayed_first_attempt_does_not_pop_after_its_retry_found_nothing() {
    let mut replica = Replica::new();
    assert!(replica.needs_entry(retry(call("lpop jobs"))));
    let answered = replica.write(retry(call("lpop jobs")));
    replica.write(plain(101, "rpush jobs job"));
    assert!(replica.needs_entry(call("lpop jobs")));
    assert_eq!(replica.write(call("lpop jobs")), answered);
    assert_eq!(replica.write(plain(102, "llen jobs")), [Outcome::Reply(Reply::Value(Value::Integer(1)))]);
}

#[test]
fn retries_and_large_answers_need_a_log_entry_unless_the_script_is_read_only() {
    let mut replica = Replica::new();
    replica.write(plain(2, &format!("set large {}", "v".repeat(2 * KEPT_VALUE_MAX_BYTES))));
    for item in [retry(call("get n")), call("get large")] {
        assert!(replica.needs_entry(item.clone()));
        assert!(!replica.needs_entry(read_only(item)));
    }
    let mixed = vec![call("lpop jobs"), read_only(script(101, "get large", false))];
    assert_eq!(replica.evaluate(mixed).unlogged, None);
}

#[test]
fn a_read_only_script_needs_a_log_entry_in_a_new_session_or_an_old_epoch() {
    let mut replica = Replica::new();
    assert!(replica.needs_entry(Item { session: 2, ..read_only(call("get n")) }));
    replica.epoch = 0;
    assert!(replica.needs_entry(read_only(call("get n"))));
}

#[test]
fn a_script_that_sees_an_expiry_needs_an_entry() {
    let mut replica = Replica::new();
    replica.write(plain(2, "set brief v px 50"));
    let needs =
        |replica: &Replica| ["get brief", "keys *", "get n"].map(|item| replica.needs_entry(call(item)));
    assert_eq!(needs(&replica), [false, false, false]);
    replica.now_ms += 50;
    assert_eq!(needs(&replica), [true, true, false]);
}

#[test]
fn a_scripts_logged_deletes_omit_keys_that_did_not_exist() {
    let mut replica = Replica::new();
    replica.write(plain(2, "mset a 1 b 2 c 3"));
    let lines = "del x a y; lpop absent; del b b z; set b 4; del x c a n";
    let evaluated = replica.evaluate(vec![call(lines)]);
    let Write::Effects(effects) = &evaluated.batch.items[0].write else { panic!("{evaluated:?}") };
    let keys = |operation: &Operation| operation.keys().flatten().copied().collect::<Vec<u8>>();
    assert_eq!(effects.operations.all.iter().map(keys).collect::<Vec<_>>(), [&b"ab"[..], b"b", b"cn"]);
    assert_eq!(Script::unpack(effects.answer.clone().unwrap()).0, Value::Integer(2));
    replica.apply(&evaluated.batch);
    let left = replica.write(plain(101, "exists a b c n"));
    assert_eq!(left, [Outcome::Reply(Reply::Value(Value::Integer(1)))]);
}

impl Replica {
    fn without_effect(&self, items: Vec<Item>) -> Option<Vec<Outcome>> {
        let batch = Batch { now_ms: self.now_ms, epoch: self.epoch, items };
        self.tablet.outcomes_without_effect(&self.rows, &batch).unwrap()
    }
}

#[test]
fn a_plain_write_without_effect_gets_the_reply_of_its_entry() {
    let mut replica = Replica::new();
    let lines = ["rpop absent", "set n 2 nx px 5", "del a", "expire absent 5", "zpopmin absent", "rpop n"];
    for (line, sequence) in lines.into_iter().zip(2..) {
        let outcomes = replica.without_effect(vec![plain(sequence, line)]);
        assert_eq!(outcomes, Some(replica.write(plain(sequence, line))), "{line}");
    }
    for line in ["del n", "set other 1 nx", "expire n 5", "sadd s m", "set n 1", "publish c m"] {
        assert_eq!(replica.without_effect(vec![plain(100, "rpop absent"), plain(101, line)]), None, "{line}");
    }
}

#[test]
fn a_plain_write_needs_an_entry_for_a_retry_a_new_session_an_expiry_or_an_old_epoch() {
    let mut replica = Replica::new();
    replica.write(plain(2, "set lock held px 500"));
    replica.write(plain(3, "del n"));
    let pop = || plain(100, "rpop absent");
    assert!(replica.without_effect(vec![pop(), plain(101, "set lock mine nx")]).is_some());
    for item in [retry(pop()), Item { session: pop().session + 1, ..pop() }, plain(3, "del n")] {
        assert_eq!(replica.without_effect(vec![item.clone()]), None, "{item:?}");
    }
    replica.now_ms += 500;
    assert_eq!(replica.without_effect(vec![plain(101, "set lock mine xx")]), None);
    assert!(replica.without_effect(vec![pop()]).is_some());
    replica.epoch = 0;
    assert_eq!(replica.without_effect(vec![pop()]), None);
}
