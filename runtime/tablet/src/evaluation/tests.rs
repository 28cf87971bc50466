//! Tests evaluations with a leader whose scripts are lines of commands.

use std::collections::BTreeMap;

use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::VALUE_MAX_BYTES_DEFAULT;
use dkc_kv::operation::{Content, KeyAct};
use dkc_resp::{Request, request};

use super::*;
use crate::rows::write_changes;

const INDEX: u64 = 7;

pub(crate) struct Lines;

fn split_args(line: &str) -> Vec<Bytes> {
    line.split_whitespace().map(|word| word.to_owned().into()).collect()
}

impl Leader for Lines {
    fn run(&self, _: &Namespace, script: &Script, host: &mut dyn Host) -> Result<Value, ScriptAbort> {
        let call = |_, line| {
            if line == "forever" {
                Err(ScriptAbort::because("is endless"))
            } else {
                host.call(&split_args(line))
            }
        };
        std::str::from_utf8(&script.source).unwrap().split("; ").try_fold(Value::Nil, call)
    }

    fn receivers(&self, _: &Namespace, _: &Message) -> u64 {
        3
    }

    fn takes_more(&self, _: &[Item]) -> bool {
        true
    }
}

fn item(sequence: u64, operation: Operation) -> Item {
    let write = Write::Operations(Box::new(Operations::one("{app}".parse().unwrap(), operation)));
    Item { session: 1, sequence, answered_below: 1, is_retry: false, write }
}

pub(super) fn plain(sequence: u64, line: &str) -> Item {
    let Ok(Request::Operation(operation)) = request(&split_args(line), 0) else { panic!("{line}") };
    item(sequence, operation)
}

pub(super) fn script(sequence: u64, lines: &str, has_upstream: bool) -> Item {
    let script = Script {
        source: lines.to_owned().into(),
        keys: vec!["n".into()],
        caller: dkc_kv::operation::Caller { has_upstream, ..Default::default() },
        ..Script::default()
    };
    item(sequence, Operation { key: "n".into(), act: Act::Script(Box::new(script)) })
}

/// Returns a transaction of `DUMP n` and this action on the same key.
fn after_dump(sequence: u64, act: KeyAct) -> Item {
    let mut item = plain(sequence, "dump n");
    let Write::Operations(operations) = &mut item.write else { unreachable!() };
    operations.watched = Some(Vec::new());
    operations.all.push(Operation { key: "n".into(), act: Act::Key(act) });
    item
}

/// The answers to a batch, from a tablet that is opened for it.
fn answers(rows: &mut BTreeMap<Vec<u8>, Bytes>, items: Vec<Item>) -> Vec<Value> {
    let mut tablet = Tablet::open(rows, dkc_kv::VALUE_MAX_BYTES_LIMIT, ALL_SLOTS).unwrap();
    let batch = Batch { now_ms: 1000, epoch: 1, items };
    let evaluated = Evaluation::new(&tablet, &batch, INDEX).run(rows, &batch, &Lines).unwrap();
    let logged = Batch::decode(&evaluated.batch.encode()).unwrap();
    assert!(!logged.is_void_at(INDEX) && logged.is_void_at(INDEX + 1));
    let (outcomes, changes) = tablet.apply(rows, &logged).unwrap();
    write_changes(rows, changes);
    let answer = |both| match both {
        (Outcome::Reply(Reply::Value(value)), None) | (Outcome::Unknown, Some(value)) => {
            Script::unpack(value).0
        }
        other => panic!("{other:?}"),
    };
    outcomes.into_iter().zip(evaluated.large_answers).map(answer).collect()
}

#[test]
fn a_script_sees_the_writes_before_it_and_a_retry_does_not_run_again() {
    let rows = &mut BTreeMap::new();
    let twice = || script(2, "incr n; incr n", false);
    let items = vec![plain(1, "incr n"), plain(1, "incr n"), twice(), twice(), plain(3, "incr n")];
    assert_eq!(answers(rows, items), [1, 1, 3, 3, 4].map(Value::Integer));
    let items = vec![twice(), script(4, "incr n", false), plain(5, "publish c m")];
    assert_eq!(answers(rows, items), [3, 5, 3].map(Value::Integer));
}

#[test]
fn delifeq_deletes_only_a_string_with_the_given_value() {
    let rows = &mut BTreeMap::new();
    let lines = ["delifeq n 1", "incr n", "delifeq n 2", "exists n", "delifeq n 1", "exists n", "sadd n 1"];
    for ((sequence, line), want) in (1..).zip(lines).zip([0, 1, 0, 1, 1, 0, 1]) {
        assert_eq!(answers(rows, vec![script(sequence, line, false)]), [Value::Integer(want)], "{line}");
    }
    assert_eq!(answers(rows, vec![plain(8, "delifeq n 1")]), [Value::Fault(dkc_kv::Fault::WrongType)]);
}

#[test]
fn a_stream_is_trimmed_by_its_references_although_its_entries_exceed_an_answer() {
    let (rows, value) = (&mut BTreeMap::new(), "v".repeat(5_000_000));
    (1..=16).for_each(|id| drop(answers(rows, vec![script(id, &format!("xadd n {id} f {value}"), false)])));
    answers(rows, vec![script(17, "xgroup create n g $", false)]);
    assert_eq!(answers(rows, vec![plain(18, "xtrim n maxlen 0 acked")]), [Value::Integer(16)]);
}

#[test]
fn an_aborted_script_changes_nothing_and_ends_its_entry() {
    let rows = &mut BTreeMap::new();
    let items = vec![plain(1, "incr n"), script(2, "incr n; forever", false), script(3, "incr n", false)];
    assert_eq!(answers(rows, items), [Value::Integer(1), Value::error(ScriptAbort::because("is endless").0)]);
    assert_eq!(answers(rows, vec![script(3, "incr n", false)]), [Value::Integer(2)]);
}

#[test]
fn a_script_returns_a_large_answer_before_state_format_12() {
    let value = "v".repeat(2 * KEPT_VALUE_MAX_BYTES);
    let items = vec![script(1, &format!("set n {value}; get n"), false)];
    assert_eq!(answers(&mut BTreeMap::new(), items), [Value::Text(value.into())]);
}

#[test]
fn a_transaction_with_dump_may_restore_more_than_a_script_may_write() {
    let content = Content::List(vec![Bytes::from(vec![b'x'; 1_000_000]); 17]);
    let restore = KeyAct::Restore { content, expiry: dkc_kv::Expiry::Never, replaces: true };
    let batch = Replicas::new().evaluate(1, vec![after_dump(2, restore)]);
    let Write::Effects(effects) = &batch.items[0].write else { panic!("the write was not evaluated") };
    assert_eq!(effects.answer, Some(Value::Array(vec![Value::Nil, Value::OKAY])));
    assert_eq!(effects.operations.all.len(), 1);
}

#[test]
fn keys_that_were_not_fetched_from_an_upstream_are_refused() {
    let refused =
        Value::error("ERR on a pair with an upstream a script may use only the keys that it declares");
    for (line, want) in [("incr n", Value::Integer(1)), ("incr other", refused.clone()), ("keys *", refused)]
    {
        assert_eq!(answers(&mut BTreeMap::new(), vec![script(1, line, true)]), [want]);
    }
}

/// A leader, which may reuse its evaluations, and a follower, which never has one.
struct Replicas {
    leader: Tablet,
    follower: Tablet,
    rows: BTreeMap<Vec<u8>, Bytes>,
}

impl Replicas {
    /// Starts with a script, because the first use of a feature is never reused.
    fn new() -> Replicas {
        let rows = BTreeMap::new();
        let open = || Tablet::open(&rows, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).unwrap();
        let mut replicas = Replicas { leader: open(), follower: open(), rows };
        replicas.run(1, vec![script(1, "hset old f v; hpexpire old 1 fields 1 f", false)]);
        replicas
    }

    fn evaluate(&self, now_ms: u64, items: Vec<Item>) -> Batch {
        let batch = Batch { now_ms, epoch: 1, items };
        Evaluation::new(&self.leader, &batch, INDEX).run(&self.rows, &batch, &Lines).unwrap().batch
    }

    fn evaluate_ahead(&self, batch: Batch) -> Option<EvaluatedBatch> {
        Some(Evaluation::ahead(&self.leader, &batch, INDEX)?.run(&self.rows, &batch, &Lines).unwrap())
    }

    /// Checks that both replicas agree, and returns whether the leader has reused its evaluation.
    fn apply(&mut self, batch: &Batch) -> bool {
        let batch = Batch::decode(&batch.encode()).unwrap();
        let is_reused = self
            .leader
            .evaluated
            .lock()
            .as_ref()
            .is_some_and(|state| state.is_result_of(&self.leader, &batch));
        let applied = self.leader.apply(&self.rows, &batch).unwrap();
        assert_eq!(applied, self.follower.apply(&self.rows, &batch).unwrap());
        assert_eq!(format!("{:?}", self.leader), format!("{:?}", self.follower));
        write_changes(&mut self.rows, applied.1);
        is_reused
    }

    fn run(&mut self, now_ms: u64, items: Vec<Item>) -> bool {
        self.apply(&self.evaluate(now_ms, items))
    }
}

#[test]
fn an_evaluation_is_reused_unless_it_made_a_change_that_the_log_omits() {
    let mut replicas = Replicas::new();
    assert!(replicas.run(10, vec![plain(2, "incr n"), script(3, "set t v px 5; publish c m", false)]));
    assert!(!replicas.run(20, vec![script(4, "get t; incr n", false)]));
    assert!(!replicas.run(30, vec![script(5, "incr n; forever", false)]));
    assert!(!replicas.run(40, vec![script(6, "setrange big 1048575 x", false)]));
}

#[test]
fn a_write_without_effects_is_logged_if_its_sender_accepts_a_late_reply() {
    let Replicas { leader, rows, .. } = Replicas::new();
    let transaction = after_dump(2, KeyAct::Delete { others: Vec::new() });
    for (item, is_unlogged) in [(script(2, "dump n; del n", false), true), (transaction, false)] {
        assert_eq!(item.write.may_be_unlogged(), is_unlogged);
        let batch = Batch { now_ms: 1, epoch: 1, items: vec![item] };
        let evaluated = Evaluation::new(&leader, &batch, INDEX).run(&rows, &batch, &Lines).unwrap();
        assert_eq!(evaluated.unlogged.is_some(), is_unlogged);
    }
}

#[test]
fn an_evaluation_of_another_batch_or_state_is_not_reused() {
    let mut replicas = Replicas::new();
    let lost = replicas.evaluate(10, vec![script(2, "incr n", false)]);
    let batch = Batch { now_ms: 10, epoch: 1, items: vec![script(2, "incr n", false)] };
    let (slow, old_rows) = (Evaluation::new(&replicas.leader, &batch, INDEX), replicas.rows.clone());
    assert!(!replicas.apply(&Batch { now_ms: 10, epoch: 1, items: vec![plain(3, "set n 7")] }));
    slow.run(&old_rows, &batch, &Lines).unwrap();
    assert!(!replicas.apply(&lost));
}

#[test]
fn an_evaluation_ahead_is_adopted_only_after_the_entry_that_it_assumed() {
    let batch = |items| Batch { now_ms: 10, epoch: 1, items };
    let first = || script(2, "rpush n a b; set gone 1; del gone", false);
    let check = |second: Item, applied: &dyn Fn(Batch) -> Vec<Batch>, want: bool| {
        let mut replicas = Replicas::new();
        let pending = replicas.evaluate(10, vec![first()]);
        let mut ahead = replicas.evaluate_ahead(batch(vec![second])).unwrap();
        let entries = applied(pending);
        entries.iter().for_each(|entry| _ = replicas.apply(entry));
        assert_eq!(replicas.leader.adopt(&mut ahead, INDEX + 1), want, "after {entries:?}");
        if want {
            let Write::Effects(effects) = &ahead.batch.items[0].write else { panic!("it was not evaluated") };
            assert_eq!(Script::unpack(effects.answer.clone().unwrap()).0, Value::Text("a".into()));
            assert!(!ahead.batch.is_void_at(INDEX + 1) && replicas.apply(&ahead.batch));
        }
    };
    let (second, other) = (|| script(3, "lpop n", false), || batch(vec![plain(4, "del n")]));
    check(second(), &|pending| vec![pending], true);
    check(second(), &|_| Vec::new(), false);
    check(second(), &|_| vec![other()], false);
    check(second(), &|pending| vec![pending, other()], false);
    // The network has duplicated a request of the pending entry.
    check(first(), &|pending| vec![pending], false);
}

#[test]
fn a_retry_or_a_new_session_is_not_evaluated_ahead() {
    let replicas = Replicas::new();
    let ahead = |item| replicas.evaluate_ahead(Batch { now_ms: 10, epoch: 1, items: vec![item] }).is_some();
    let next = || script(3, "incr n", false);
    assert!(!ahead(next()), "no entry is pending");
    replicas.evaluate(10, vec![script(2, "incr n", false)]);
    let items = [next(), Item { is_retry: true, ..next() }, Item { session: 2, ..next() }];
    assert_eq!(items.map(ahead), [true, false, false]);
}

#[test]
fn a_reused_evaluation_notices_a_watch_that_began_after_it() {
    let (mut replicas, key) =
        (Replicas::new(), Key { namespace: "{app}".parse().unwrap(), bytes: "n".into() });
    let batch = replicas.evaluate(10, vec![script(2, "set n 1; del n", false)]);
    let [token, _] =
        [&replicas.leader, &replicas.follower].map(|it| it.absent_watches.watch(&key, it.position(), 0));
    assert!(replicas.apply(&batch));
    assert_ne!(replicas.leader.absent_watches.resolve(&key, token), 0);
}

fn random_commands() -> Vec<&'static str> {
    "set K 1 px 9, set K 2, get K, incr K, del K a b, rpush K x, lpop K, hset K f v g w, \
    hpexpire K 7 fields 1 f, hgetall K, xadd K * f v, zadd K xx 1 m, sadd K m, pexpire K 5, persist K, \
    rename K a, copy K b, publish c m, flushdb, forever"
        .split(", ")
        .collect()
}

#[test]
fn an_adopted_evaluation_equals_one_after_the_entry() {
    let commands = [random_commands(), vec!["keys *", "dbsize", "lrange K 0 -1", "xrange K - +"]].concat();
    let (mut replicas, mut seed, mut adopted) = (Replicas::new(), 1, 0);
    let mut draw = |bound: usize| {
        seed = dkc_resp::next_seed(seed);
        (seed >> 16) as usize % bound
    };
    let mut pending = Batch::default();
    for round in 1..2000 {
        let items = (0..=draw(2)).map(|_| {
            let lines =
                [(); 2].map(|()| commands[draw(commands.len())].replace('K', ["a", "b", "n"][draw(3)]));
            Item { answered_below: 3 * round, ..script(3 * round + draw(4) as u64, &lines.join("; "), false) }
        });
        let batch = Batch { now_ms: 3 * round, epoch: 1, items: items.collect() };
        let ahead = replicas.evaluate_ahead(batch.clone());
        replicas.apply(&pending);
        let expected = Evaluation::new(&replicas.follower, &batch, INDEX + 1);
        let expected = expected.run(&replicas.rows, &batch, &Lines).unwrap();
        replicas.follower.take_evaluation();
        if let Some(mut ahead) = ahead
            && replicas.leader.adopt(&mut ahead, INDEX + 1)
        {
            assert_eq!((&ahead.batch, ahead.unlogged), (&expected.batch, expected.unlogged));
            (pending, adopted) = (ahead.batch, adopted + 1);
        } else {
            pending = replicas.evaluate(batch.now_ms, batch.items);
        }
    }
    assert!(adopted > 300, "only {adopted} evaluations were adopted");
}

#[test]
fn the_leader_and_a_follower_agree_on_random_scripts() {
    let commands = random_commands();
    let (mut replicas, mut seed, mut reused) = (Replicas::new(), 1, 0);
    let mut draw = |bound: usize| {
        seed = dkc_resp::next_seed(seed);
        (seed >> 16) as usize % bound
    };
    for round in 1..1000 {
        let items = (0..draw(3)).map(|_| {
            let lines =
                [(); 3].map(|()| commands[draw(commands.len())].replace('K', ["a", "b", "n"][draw(3)]));
            // Sequence numbers repeat, as they do in retries.
            Item { answered_below: 2 * round, ..script(2 * round + draw(4) as u64, &lines.join("; "), false) }
        });
        reused += usize::from(replicas.run(3 * round, items.collect()));
        for tablet in [&replicas.leader, &replicas.follower] {
            tablet.census.read(tablet, &replicas.rows, &Namespace::default()).unwrap();
        }
    }
    assert!(reused > 300, "only {reused} evaluations were reused");
}
