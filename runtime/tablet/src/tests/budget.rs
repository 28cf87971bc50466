//! Tests the budget of a whole entry, entries without a budget, and watches across a change of leader.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::channels::Message;
use dkc_kv::codec::BadBytes;
use dkc_kv::operation::Script;
use dkc_kv::{Fault, Operation, Operations, Read, Reply, VALUE_MAX_BYTES_DEFAULT, Value, Write};
use dkc_resp::request;

use crate::evaluation::{Evaluation, Host, Leader, ScriptAbort};
use crate::rows::{KIND_SESSION, write_changes};
use crate::watches::CREATIONS_MAX;
use crate::{Batch, EntryTerms, Item, Outcome, Rows, Tablet};

const MB: usize = 1_000_000;

struct Replica {
    tablet: Tablet,
    rows: BTreeMap<Vec<u8>, Bytes>,
}

fn namespace() -> Namespace {
    "{app}".parse().unwrap()
}

fn operation(line: &str) -> Operation {
    let args: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    request(&args, 0).unwrap().operation().unwrap().clone()
}

fn item(operations: Operations) -> Item {
    let write = Write::Operations(Box::new(operations));
    Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write }
}

fn command(line: &str) -> Item {
    item(Operations::one(namespace(), operation(line)))
}

fn transaction(lines: &[&str], watched: Vec<(Bytes, u64)>) -> Item {
    let all: Vec<Operation> = lines.iter().map(|line| operation(line)).collect();
    item(Operations {
        watched: Some(watched),
        all: all.clone(),
        ..Operations::one(namespace(), all[0].clone())
    })
}

fn reply(value: Value) -> Outcome {
    Outcome::Reply(Reply::Value(value))
}

impl Replica {
    fn of(rows: BTreeMap<Vec<u8>, Bytes>) -> Replica {
        Replica { tablet: Tablet::open(&rows, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).unwrap(), rows }
    }

    /// Returns a replica whose list `l` has this many elements of 1 MB.
    fn with_list(elements: usize) -> Replica {
        let (mut replica, push) =
            (Replica::of(BTreeMap::new()), command(&format!("rpush l {}", "v".repeat(MB))));
        (0..elements).for_each(|_| drop(replica.apply(vec![push.clone()])));
        replica
    }

    fn apply(&mut self, items: Vec<Item>) -> Vec<Outcome> {
        let mut batch = Batch { now_ms: 1000, epoch: 1, items };
        if batch.items.iter().any(Item::needs_evaluation) {
            batch =
                Evaluation::new(&self.tablet, &batch, 0).run(&self.rows, &batch, &NoScripts).unwrap().batch;
        }
        let (outcomes, changes) = self.tablet.apply(&self.rows, &batch).unwrap();
        write_changes(&mut self.rows, changes);
        outcomes
    }

    fn watch(&self, key: &'static str) -> Vec<(Bytes, u64)> {
        let read = Read::Operations(Box::new(Operations::watch(namespace(), key.into())));
        match self.tablet.read(&self.rows, &read, 1).unwrap() {
            Some(Reply::Value(Value::Array(all))) if let [Value::Integer(version)] = all[..] => {
                vec![(key.into(), version as u64)]
            }
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) struct NoScripts;

impl Leader for NoScripts {
    fn run(&self, _: &Namespace, _: &Script, _: &mut dyn Host) -> Result<Value, ScriptAbort> {
        unreachable!("these tests have no scripts")
    }

    fn receivers(&self, _: &Namespace, _: &Message) -> u64 {
        0
    }

    fn takes_more(&self, _: &[Item]) -> bool {
        true
    }
}

#[test]
fn commands_beyond_the_budget_of_a_log_entry_are_left_for_a_retry() {
    let mut replica = Replica::with_list(50);
    let outcomes = replica.apply(vec![command("lpop l"); 50]);
    assert_eq!(outcomes.iter().position(|outcome| *outcome == Outcome::NotHere), Some(34));
    assert!(outcomes[34..].iter().all(|outcome| *outcome == Outcome::NotHere));
    assert_eq!(replica.apply(vec![command("llen l")]), [reply(Value::Integer(16))]);
    let mut items = vec![command("lindex l 0"); 50];
    items.push(command("publish c m"));
    assert_eq!(replica.apply(items).len(), 34, "a rehearsal ends the entry at the same place");
}

#[test]
fn a_rollback_restores_rows_counters_and_versions_exactly() {
    let (mut one, mut other) = (Replica::with_list(40), Replica::with_list(40));
    let failing = transaction(&["set k v px 10", "sadd s a", "del s", "lpop l 40"], Vec::new());
    one.apply(vec![command("incr n"), failing, command("incr n")]);
    other.apply(vec![command("incr n"), command("incr n")]);
    assert!(one.rows == other.rows);
    assert_eq!(one.tablet.next_expiry_ms(), None);
}

#[test]
fn an_entry_without_a_budget_changes_the_rows_that_earlier_releases_change() {
    let mut replica = Replica::with_list(50);
    replica.tablet.set_terms(EntryTerms {
        value_max_bytes: VALUE_MAX_BYTES_DEFAULT,
        has_budget: false,
        starts: None,
    });
    let outcomes = replica.apply(vec![command("lpop l 40"), command("llen l")]);
    assert_eq!(outcomes, [reply(Value::Fault(Fault::AnswerTooLarge)), reply(Value::Integer(10))]);
    // The replies of a large transaction are dropped instead of filling the memory, and its session records
    // the outcome as unknown.
    let lines = [&["incr n"][..], &["lrange l 0 -1"; 20], &["incr n"]].concat();
    let large = Item { session: 1, sequence: 1, ..transaction(&lines, Vec::new()) };
    assert_eq!(replica.apply(vec![large, command("incr n")]), [Outcome::Unknown, reply(Value::Integer(3))]);
    assert!(replica.rows.keys().any(|row| row[0] == KIND_SESSION));
}

#[test]
fn creating_and_deleting_a_watched_key_aborts_exec_in_the_same_entry_or_on_a_new_leader() {
    let mut leader = Replica::of(BTreeMap::new());
    let exec = |watched| transaction(&["incr n"], watched);
    let items = vec![command("set k v"), command("del k"), exec(leader.watch("k"))];
    assert_eq!(leader.apply(items)[2], reply(Value::NilArray));
    let watched = leader.watch("k");
    leader.apply(vec![command("set k v"), command("del k")]);
    let mut successor = Replica::of(leader.rows.clone());
    assert_eq!(successor.apply(vec![exec(watched)]), [reply(Value::NilArray)]);
    // A token from another replica is accepted once the successor knows the key.
    assert_eq!(
        successor.apply(vec![exec(leader.watch("k"))]),
        [reply(Value::Array(vec![Value::Integer(1)]))]
    );
}

#[test]
fn a_new_leader_aborts_exec_only_if_the_absent_key_may_have_been_created() {
    let others = |count: usize| (0..count).map(|number| format!("set other{number} v")).collect::<Vec<_>>();
    let lines = |text: &str| text.split("; ").map(String::from).collect::<Vec<_>>();
    for (between, commits) in [
        (lines("set other v; del other"), true),
        (others(CREATIONS_MAX), true),
        (vec!["set hot v".to_owned(); 2 * CREATIONS_MAX], true),
        (lines("set k v; del k; set other v"), false),
        (lines("rpush k v; lpop k"), false),
        (lines("set other v; rename other k; del k"), false),
        ([lines("set k v; del k"), others(CREATIONS_MAX)].concat(), false),
    ] {
        let (mut leader, mut follower) = (Replica::of(BTreeMap::new()), Replica::of(BTreeMap::new()));
        for replica in [&mut leader, &mut follower] {
            replica.apply(vec![command("set k earlier"), command("del k")]);
        }
        let watched = leader.watch("k");
        follower.apply(between.iter().map(|line| command(line)).collect());
        // Another client's WATCH on the new leader must not change the result.
        follower.watch("k");

        let want = if commits { Value::Array(vec![Value::Integer(1)]) } else { Value::NilArray };
        assert_eq!(follower.apply(vec![transaction(&["incr n"], watched)]), [reply(want)], "{}", between[0]);
    }
}

#[test]
fn a_conflict_is_proven_only_by_a_creation_that_the_replica_has_seen() {
    let proves = |replica: &Replica, watched: &[(Bytes, u64)]| {
        let check = transaction(&["incr n"], watched.to_vec()).watches_in_doubt().expect("an absent key");
        replica.tablet.proves_conflict(&replica.rows, &check).unwrap()
    };
    let others = || (0..2 * CREATIONS_MAX).map(|number| command(&format!("set other{number} v"))).collect();
    let mut leader = Replica::of(BTreeMap::new());
    let (watched, untouched) = (leader.watch("k"), leader.watch("untouched"));
    leader.apply(vec![command("set k v")]);
    assert!(proves(&Replica::of(leader.rows.clone()), &watched), "the key exists");
    leader.apply(vec![command("del k")]);
    leader.apply(others());
    assert!(proves(&leader, &watched) && !proves(&leader, &untouched));
    assert!(!proves(&Replica::of(leader.rows.clone()), &watched), "a restarted replica cannot tell");
}

#[test]
fn a_watch_from_before_a_move_aborts_exec_in_the_new_place() {
    let (mut source, mut target) = (Replica::of(BTreeMap::new()), Replica::of(BTreeMap::new()));
    let watched = source.watch("k");
    source.apply(vec![command("set k v"), command("del k")]);

    target.tablet.raise_versions(source.tablet.position());

    assert_eq!(target.apply(vec![transaction(&["incr n"], watched)]), [reply(Value::NilArray)]);
}

#[test]
fn a_read_with_a_lower_limit_is_answered_in_full_or_abandoned() {
    let replica = Replica::with_list(5);
    for (lines, is_large) in [
        (&["lrange l 0 0"][..], false),
        (&["llen l", "hlen l"], false),
        (&["lrange l 0 -1"], true),
        (&["sort l alpha limit 0 1"], true),
        (&["lindex l 0", "lindex l 1", "lindex l 2"], true),
    ] {
        let Write::Operations(operations) = transaction(lines, Vec::new()).write else { panic!("{lines:?}") };
        let read = Read::Operations(operations);
        let whole = replica.tablet.read(&replica.rows, &read, 1).unwrap();
        let within =
            |bytes_max| replica.tablet.read_with_size_limit(&replica.rows, &read, 1, bytes_max).unwrap();
        assert!(within(usize::MAX) == whole, "{lines:?}");
        assert!(within(5 * MB / 2) == if is_large { Some(Reply::TooLarge) } else { whole }, "{lines:?}");
    }
}

/// An empty store that counts the reports of progress.
struct ProgressCounter(Cell<usize>);

impl Rows for ProgressCounter {
    type Error = BadBytes;

    fn get(&self, _: &[u8]) -> Result<Option<Bytes>, BadBytes> {
        Ok(None)
    }

    fn scan(&self, _: &[u8], _: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), BadBytes> {
        Ok(())
    }

    fn note_progress(&self) {
        self.0.set(self.0.get() + 1);
    }
}

#[test]
fn a_write_that_builds_a_collection_reports_its_progress_to_the_store() {
    let elements: String = (0..200).map(|number| format!(" {number}")).collect();
    for name in ["rpush", "sadd", "hset", "zadd"] {
        let rows = ProgressCounter(Cell::new(0));
        let command = Operations::one(namespace(), operation(&format!("{name} k{elements}")));
        let write = Write::Operations(Box::new(command));
        let items = vec![Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write }];
        let mut tablet = Tablet::open(&rows, MB, ALL_SLOTS).unwrap();
        tablet.apply(&rows, &Batch { now_ms: 1, epoch: 1, items }).unwrap();
        assert!(rows.0.get() >= 100, "{name}");
    }
}
