//! Tests the commands whose rules depend on a capability, before and after a tablet has started it.

use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::VALUE_MAX_BYTES_DEFAULT;

use super::tests::{Lines, plain, script};
use super::*;
use crate::rows::write_changes;

struct Replica(BTreeMap<Vec<u8>, Bytes>);

impl Replica {
    /// The consumer `a` has read an entry at time 1000, and has found nothing at time 3000.
    fn with_consumer() -> Replica {
        let mut replica = Replica(BTreeMap::new());
        replica.run(1000, "xadd n 1 f v; xgroup create n g 0; xreadgroup group g a streams n >");
        replica.run(3000, "xreadgroup group g a streams n >");
        replica
    }

    fn tablet(&self) -> Tablet {
        Tablet::open(&self.0, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).unwrap()
    }

    fn apply(&mut self, now_ms: u64, item: Item, is_evaluated: bool) -> Value {
        let mut tablet = self.tablet();
        let mut batch = Batch { now_ms, epoch: 1, items: vec![Item { session: 0, ..item }] };
        let mut large_answer = None;
        if is_evaluated {
            let mut evaluated = Evaluation::new(&tablet, &batch, 0).run(&self.0, &batch, &Lines).unwrap();
            large_answer = evaluated.large_answers.remove(0);
            batch = Batch::decode(&evaluated.batch.encode()).unwrap();
        }
        let (mut outcomes, changes) = tablet.apply(&self.0, &batch).unwrap();
        write_changes(&mut self.0, changes);
        match outcomes.remove(0) {
            Outcome::Reply(Reply::Value(value)) => value,
            _ => large_answer.unwrap(),
        }
    }

    /// Applies the first entry of a leader, which ends the rules of old logs.
    fn start_baseline(&mut self) {
        let mut tablet = self.tablet();
        tablet.start_with_next_batch(Capability::BASELINE);
        let (_, changes) = tablet.apply(&self.0, &Batch::default()).unwrap();
        write_changes(&mut self.0, changes);
    }

    /// Returns the version of a key in the namespace that the commands use.
    fn version(&self, key: &'static str) -> u64 {
        let namespace = plain(1, "del k").write.key().unwrap().namespace.clone();
        let (tablet, changes, meter) =
            (self.tablet(), &Default::default(), &crate::budget::Meter::unenforced());
        let view =
            crate::view::View { tablet: &tablet, rows: &tablet.own(&self.0), changes, meter, cursors: None };
        view.version(&dkc_kv::Key { namespace, bytes: key.into() }).unwrap()
    }

    /// Returns the numbers in the reply to the last command.
    fn run(&mut self, now_ms: u64, lines: &str) -> Vec<i64> {
        let mut reply = Value::Nil;
        for line in lines.split("; ") {
            reply = self.apply(now_ms, plain(1, line), true);
        }
        numbers(&reply)
    }
}

fn numbers(value: &Value) -> Vec<i64> {
    match value {
        Value::Integer(number) => vec![*number],
        Value::Array(all) | Value::Map(all) => all.iter().flat_map(numbers).collect(),
        _ => Vec::new(),
    }
}

/// Its numbers are `pending`, `idle` and `inactive` of each consumer.
const CONSUMERS: &str = "xinfo consumers n g";

#[test]
fn entries_from_a_leader_of_an_earlier_release_keep_their_replies_and_enable_no_feature() {
    let mut replica = Replica::with_consumer();
    replica.run(3000, "xreadgroup group g b streams n >; xclaim n g c 0 9; xinfo stream n full");
    assert_eq!(numbers(&replica.apply(4000, plain(1, CONSUMERS), false)), [1, 3000]);
    replica.run(4000, "hset h f v; hexpire h 100 fields 1 f");
    assert!(matches!(replica.apply(4000, plain(1, "dump h"), false), Value::Error(_)));
    assert!(matches!(replica.apply(4000, plain(1, "dump h"), true), Value::Text(_)));
    assert!(replica.tablet().capability() < Capability::Transactions);
}

#[test]
fn xinfo_consumers_after_a_write_in_a_script_does_not_enable_consumer_time_tracking() {
    let mut replica = Replica::with_consumer();
    let reply = replica.apply(4000, script(1, "xack n g 1; xinfo consumers n g", false), true);
    assert_eq!(numbers(&reply), [0, 3000, 3000]);
    assert!(replica.tablet().capability() < Capability::Transactions);
}

#[test]
fn empty_reads_reset_a_consumers_idle_time_unless_an_old_log_is_replayed() {
    let mut replica = Replica::with_consumer();
    assert_eq!(replica.run(4000, CONSUMERS), [1, 3000, 3000]);
    assert!(replica.tablet().capability() < Capability::Transactions);
    replica.start_baseline();
    replica.run(5000, "xreadgroup group g a streams n >; xreadgroup group g b streams n >");
    replica.run(5500, "xreadgroup group g b streams n >; xautoclaim n g c 99999 0");
    assert_eq!(replica.run(6000, CONSUMERS), [1, 1000, 5000, 0, 1000, -1, 0, 500, -1]);
    replica.run(7000, "xclaim n g b 0 1; xadd n 2 f v; xreadgroup group g c noack streams n >");
    assert_eq!(replica.run(7100, CONSUMERS), [0, 2100, 6100, 1, 100, 100, 0, 100, -1]);
}

#[test]
fn trimmed_entries_do_not_count_as_lag() {
    let mut replica = Replica::with_consumer();
    replica.run(4000, "xadd n 2 f v; xadd n 3 f v; xadd n 4 f v; xtrim n maxlen 2");
    // The numbers are `consumers`, `pending`, `entries-read` and `lag`.
    assert_eq!(replica.run(4000, "xinfo groups n"), [1, 1, 1, 2]);
    replica.start_baseline();
    assert_eq!(replica.run(4000, "xreadgroup group g a streams n >; xinfo groups n"), [1, 3, 4, 0]);
}

#[test]
fn a_read_only_script_may_list_pending_entries_and_consumers() {
    for (line, want) in [("xpending n g - + 9", &[3000, 1][..]), (CONSUMERS, &[1, 3000, 3000])] {
        let mut item = script(1, line, false);
        let Write::Operations(operations) = &mut item.write else { unreachable!() };
        let Act::Script(script) = &mut operations.all[0].act else { unreachable!() };
        script.is_read_only = true;
        assert_eq!(numbers(&Replica::with_consumer().apply(4000, item, true)), want);
    }
}

#[test]
fn a_write_that_changes_nothing_keeps_the_version_unless_an_old_log_is_replayed() {
    let unchanged = [
        "setbit k 1 1",
        "bitfield k set u8 0 97 get u8 64",
        "bitfield k overflow fail incrby u8 0 250",
        "getex k persist",
        "xack n g 9",
        "xgroup delconsumer n g absent",
    ];
    let changing = ["setbit k 0 1", "setbit k 8 0", "bitfield k set u8 0 0 set u8 0 97", "xack n g 1"];
    let cases = unchanged.map(|line| (line, false)).into_iter().chain(changing.map(|line| (line, true)));
    for (line, is_change) in cases {
        let mut replica = Replica::with_consumer();
        replica.run(3000, "set k a");
        let has_changed = |replica: &mut Replica| {
            let data = |replica: &Replica| Vec::from_iter(["k", "n"].map(|key| replica.version(key)));
            let before = data(replica);
            replica.run(3000, line);
            data(replica) != before
        };
        assert!(has_changed(&mut Replica(replica.0.clone())), "{line}, as in earlier releases");
        replica.start_baseline();
        assert_eq!(has_changed(&mut replica), is_change, "{line}");
    }
}
