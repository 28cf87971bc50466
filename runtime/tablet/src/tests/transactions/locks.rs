//! Tests what the locks of a prepared part hold back, and what they let pass.

use dkc_base::ids::{NodeId, TabletId};
use dkc_cluster::ring::{SlotId, slot_of};
use dkc_kv::quota::{Limit, Policy, Quota};

use super::*;
use crate::Split;
use crate::data_rows::DataRows;
use crate::eviction::EvictionHand;
use crate::rows::data_row;
use crate::tests::set;

#[test]
fn written_read_and_watched_keys_are_locked_until_the_resolve() {
    let mut group = Group::with("");
    let part = group.watching("watched", "incr written; exists read {read}2");
    assert_eq!(group.write(prepare_part(1, part)), numbers(&[1, 0]));
    for is_locked in [true, false] {
        for key in ["written", "read", "{read}2", "watched"] {
            assert_eq!(group.apply(vec![set(key, "v")]) == [Outcome::NotHere], is_locked, "{key}");
            assert_eq!(group.tablet.transactions().delays(&Read::Get { key: k(key) }), is_locked, "{key}");
            assert_eq!(group.run("del {read}3"), numbers(&[0]));
        }
        group.write(resolve(1, false));
    }
}

#[test]
fn the_shortcut_for_gets_declines_a_locked_key() {
    let mut group = Group::with("set a 1; set b 1");
    group.write(prepare(1, "incr a"));
    let mut rows = DataRows::new(Namespace::default());
    for (key, is_served) in [(b"b", true), (b"a", false)] {
        rows.push(slot_of(&Namespace::default(), key), key);
        assert_eq!(group.tablet.plain_reader(&rows, group.now_ms).is_some(), is_served);
    }
}

#[test]
fn a_write_that_needs_a_lock_defers_the_rest_of_its_entry() {
    let start = Group::with("");
    let watcher = Operations { watched: Some(vec![("a".into(), 0)]), ..transaction("incr {a}2") };
    for write in [plain("rename {a}2 a"), plain("sort {a}2 by {a}*"), logged(watcher), flush(0)] {
        let outcomes = start.reopened().apply(vec![prepare(1, "incr a"), write, plain("incr b")]);
        assert_eq!(outcomes, [Outcome::Reply(numbers(&[1])), Outcome::NotHere, Outcome::NotHere]);
    }
}

#[test]
fn an_evaluation_ends_before_a_write_that_needs_a_lock() {
    let logged_get = Read::Get { key: k("a") }.logged().unwrap();
    for write in [script("{a}2", "incr a"), plain("delifeq a 1"), plain("incr a"), logged_get, flush(0)] {
        let mut group = Group::with("");
        group.write(prepare(1, "incr a"));
        assert_eq!(group.apply(vec![script("b", "incr b"), write, plain("incr b")]).len(), 1);
        assert_eq!(group.run("incr b"), numbers(&[2]));
    }
}

#[test]
fn a_lock_does_not_concern_another_namespace() {
    let mut group = Group::with("");
    let mut part = transaction("incr a");
    part.key.namespace = "other".parse().unwrap();
    assert_eq!(group.write(prepare_part(1, part.clone())), numbers(&[1]));
    assert_eq!(group.run("incr a"), numbers(&[1]));
    assert_eq!(group.write(flush(0)), Reply::Done);
    group.write(resolve(1, true));
    assert_eq!(group.write(logged(part)), numbers(&[2]));
}

#[test]
fn a_prepare_that_finds_a_locked_key_or_a_changed_watched_key_locks_nothing() {
    let mut group = Group::with("set c 1");
    let watcher = group.watching("c", "incr b");
    group.run("incr c");
    group.write(prepare(1, "incr a"));
    assert_eq!(group.write(prepare(2, "incr b; get a")), RESTART);
    assert_eq!(group.write(prepare_part(3, watcher)), Reply::Value(Value::NilArray));
    assert_eq!(group.run("incr b"), numbers(&[1]));
    group.write(resolve(2, false));
    assert_eq!(group.apply(vec![plain("incr a")]), [Outcome::NotHere]);
}

#[test]
fn an_expired_key_is_removed_only_after_its_lock_ends() {
    let mut group = Group::with("set a 1 px 5; set b 1 px 6");
    let stored = |group: &Group| ["a", "b"].map(|key| group.rows.contains_key(&data_row(&k(key))));
    group.write(prepare(1, "persist a"));
    group.pass(10);
    assert_eq!(stored(&group), [true, false]);
    group.write(resolve(1, false));
    assert!(group.tablet.next_expiry_ms().is_some_and(|at_ms| at_ms <= group.now_ms));
    group.pass(0);
    assert_eq!(stored(&group), [false, false]);
}

#[test]
fn more_locked_keys_than_one_batch_removes_do_not_stop_the_expiry_of_others() {
    let each = |line: &str| -> String {
        (0..=crate::removal::EXPIRE_PER_BATCH_MAX)
            .map(|number| line.replace('#', &number.to_string()))
            .collect()
    };
    let mut group = Group::with("set free 1 px 6");
    group.run(&each("set {a}# 1 px 5; "));
    group.write(prepare(1, &each("persist {a}#; ")));
    group.pass(10);
    assert_eq!(["{a}0", "free"].map(|key| group.rows.contains_key(&data_row(&k(key)))), [true, false]);
}

#[test]
fn a_tablet_reports_a_locked_key_or_field_from_its_expiry_until_the_resolve() {
    for (lines, part) in [
        ("set a 1 px 10", "persist a"),
        ("hset a f v g w; hpexpire a 10 fields 1 f", "hpersist a fields 1 f"),
    ] {
        let is_reported = |group: &Group| group.tablet.has_expired_locked_key(&group.rows).unwrap();
        let mut group = Group::with(&format!("{lines}; set free 1 px 5"));
        group.write(prepare(1, part));
        // Unlike an empty batch, a write leaves the expired key `free` in the rows.
        group.now_ms += 9;
        group.run("incr other");
        assert!(!is_reported(&group), "{lines}");
        group.pass(1);
        assert!(is_reported(&group) && is_reported(&group.reopened()), "{lines}");
        group.write(resolve(1, false));
        assert!(!is_reported(&group), "{lines}");
    }
}

#[test]
fn eviction_skips_a_locked_key() {
    let mut group = Group::with("set a 1; set b 1");
    group.write(prepare(1, "get a"));
    let limit = Limit::new(&Namespace::default(), Quota::new(1, Policy::Lru), &Default::default());
    let (mut hand, mut chosen) = (EvictionHand::default(), Vec::new());
    // The first round only takes a sample.
    for _ in 0..2 {
        let victims = group.tablet.victims(&group.rows, &limit, &mut hand, &|_| 0).unwrap();
        chosen.extend(victims.operations.into_iter().map(|(_, operation)| operation.key));
    }
    assert_eq!(chosen, [Bytes::from("b")]);
}

#[test]
fn a_delayed_flush_erases_only_the_parts_that_were_prepared_before_it() {
    let mut group = Group::with("set a 5; set b 5");
    assert_eq!(group.write(prepare(1, "incr a")), numbers(&[6]));
    assert_eq!(group.write(flush(10)), Reply::Done);
    group.now_ms += 10;
    assert_eq!(group.write(prepare(2, "incr b")), numbers(&[1]));
    group.pass(1);
    group.apply(vec![resolve(1, true), resolve(2, true)]);
    assert_eq!([group.run("exists a"), group.run("incr b")], [numbers(&[0]), numbers(&[2])]);
}

fn split_at(first_slot: SlotId) -> Split {
    Split { child: TabletId(1), first_slot, epoch: 1, voters: vec![NodeId(1)] }
}

#[test]
fn a_tablet_splits_only_without_prepared_transactions_and_commit_records() {
    for (begin, end) in [
        (prepare(1, "incr a"), resolve(1, true)),
        (decide(decision(id(1)), "incr a"), step(TransactionStep::Forget(id(1)))),
    ] {
        let mut group = Group::with("");
        group.write(begin);
        assert_eq!(group.tablet.split(&split_at(SlotId(100))), None);
        group.write(end);
        let (_, child) = group.tablet.split(&split_at(SlotId(100))).unwrap();
        let mut rows = Map::new();
        write_changes(&mut rows, child.rows);
        assert_eq!(open(&rows).capability(), Capability::Transactions);
    }
}

#[test]
fn a_transaction_restarts_if_a_split_has_moved_one_of_its_keys() {
    let mut keys = ["a", "b"].map(|key| (slot_of(&Namespace::default(), key.as_bytes()), key));
    keys.sort_unstable();
    let [(_, kept), (first_slot, moved)] = keys;
    let mut group = Group::with("");
    let (changes, _) = group.tablet.split(&split_at(first_slot)).unwrap();
    write_changes(&mut group.rows, changes);
    let lines = format!("get {kept}; get {moved}");
    assert_eq!(group.write(prepare(1, &lines)), RESTART);
    assert_eq!(group.write(decide(decision(id(2)), &lines)), RESTART);
    assert_eq!(group.read(transaction(&lines).with_step(TransactionStep::Read)), RESTART);
}
