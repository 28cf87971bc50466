//! Tests the terms of a part: the lock of a flush, and the time of a transaction.

use dkc_kv::Capability;
use dkc_kv::codec::{pack, unpack};
use dkc_kv::operation::terms::{OUTDATED, Terms, Timing};

use super::*;
use crate::transactions::{LockPlan, LockRequest, Turn};

/// Returns a tablet in state format 12, whose clock is at 1,000 ms.
pub(crate) fn upgraded(lines: &str) -> Group {
    let mut group = Group::with(lines);
    start(&mut group, Capability::LargeElements);
    group
}

pub(super) fn start(group: &mut Group, capability: Capability) {
    group.tablet.start_with_next_batch(capability);
    let empty = Batch { now_ms: group.now_ms, epoch: 1, items: Vec::new() };
    let (_, changes) = group.tablet.apply(&group.rows, &empty).unwrap();
    write_changes(&mut group.rows, changes);
}

pub(crate) fn at(now_ms: u64) -> Terms {
    Terms { timing: Timing::new(now_ms, 100, true), slots: None }
}

fn prepare_with(terms: Terms, part: Operations) -> Write {
    logged(part.with_terms(TransactionStep::Prepare { id: id(5), decider: k("d"), holds_locks: true }, terms))
}

fn decide_with(terms: Terms, lines: &str) -> Write {
    logged(transaction(lines).with_terms(TransactionStep::Decide(Decision::default()), terms))
}

/// Prepares a flush and an `INCR a` for the slots from `first` on.
fn prepare_flush(first: u16) -> Write {
    let mut part = transaction("incr a");
    part.all.insert(0, Request::Flush.on_namespace(0).unwrap());
    prepare_with(Terms { slots: Some((first, ALL_SLOTS.end().0)), ..at(1000) }, part)
}

#[test]
fn a_prepared_flush_locks_its_namespace_until_it_is_resolved() {
    for (is_committed, a, b) in [(true, 2, 1), (false, 8, 8)] {
        let mut group = upgraded("set a 7; set b 7");
        assert_eq!(answers_in(group.write(prepare_flush(0)))[..2], [Value::OKAY, Value::Integer(1)]);
        assert!(group.reopened().tablet.transactions().delays(&Read::Get { key: k("b") }));
        for write in [plain("incr b"), flush(0), flush(60)] {
            assert_eq!(group.apply(vec![write]), [Outcome::NotHere]);
        }
        assert_eq!(group.write(prepare(1, "incr b")), RESTART);
        let mut elsewhere = transaction("incr b");
        elsewhere.key.namespace = "other".parse().unwrap();
        assert_eq!(group.write(logged(elsewhere)), numbers(&[1]));
        group.write(resolve(5, is_committed));
        assert_eq!([group.run("incr a"), group.run("incr b")], [numbers(&[a]), numbers(&[b])]);
    }
}

#[test]
fn the_lock_of_a_namespace_keeps_its_encoding() {
    let mut group = upgraded("");
    group.write(prepare_flush(0));
    let want = pack(&(id(5), xxhash_rust::xxh3::xxh3_64(b"default")));
    assert_eq!(group.rows["\x01k\0\0\0\0".as_bytes()], want);
}

#[test]
fn a_flush_restarts_for_other_slots_and_for_any_lock_of_its_namespace() {
    let mut group = upgraded("");
    assert_eq!(group.write(prepare_flush(1)), RESTART);
    let mut plan = LockPlan::new(group.tablet.transactions());
    let turns = [prepare(1, "incr b"), prepare_flush(0)]
        .map(|write| plan.admit(&LockRequest::new(&write, std::iter::empty(), 0)));
    assert_eq!(turns, [Turn::Now, Turn::Restart]);
    group.write(prepare(1, "incr b"));
    assert_eq!(group.write(prepare_flush(0)), RESTART);
}

#[test]
fn a_tablet_ignores_terms_before_state_format_12() {
    let mut group = Group::with("set b 1");
    assert_eq!(answers_in(group.write(prepare_flush(1))), [Value::OKAY, Value::Integer(1)]);
    assert_eq!(group.write(decide_with(at(990), "pexpire b 50; pexpiretime b")), numbers(&[1, 1050]));
}

#[test]
fn parts_count_from_the_time_of_their_attempt_unless_it_is_far_off() {
    let expire = "pexpire b 50; pexpiretime b";
    for now_ms in [990, 1010] {
        let (mut group, want) = (upgraded("set a 1; set b 1"), now_ms as i64 + 50);
        group.write(prepare_with(at(now_ms), transaction("pexpire a 50")));
        group.pass(5);
        assert_eq!(group.write(decide_with(at(now_ms), expire)), numbers(&[1, want]));
        group.write(resolve(5, true));
        assert_eq!((group.run("pexpiretime a"), group.tablet.clock_ms()), (numbers(&[want]), 1005));
    }
    for mut terms in [at(899), at(1101)] {
        let mut group = upgraded("set b 1");
        assert_eq!(group.write(decide_with(terms, expire)), OUTDATED);
        terms.timing.is_strict = false;
        assert_eq!(group.write(decide_with(terms, expire)), numbers(&[1, 1050]));
    }
}

#[test]
fn a_delayed_flush_erases_all_parts_of_a_transaction_or_none() {
    let [mut early, mut late] = [3_000, 3_500].map(|after_ms| {
        let mut group = upgraded("");
        group.write(flush(after_ms));
        start(&mut group, Capability::BASELINE);
        group
    });
    let answers = answers_in(late.write(prepare_with(at(1000), transaction("incr a"))));
    let [Value::Integer(1), Value::Text(packed)] = &answers[..] else { panic!("{answers:?}") };
    let terms = Terms { timing: unpack(packed, "timing").unwrap(), slots: None };
    // Only one tablet has flushed, so it would keep its part while the other lost its own.
    [&mut early, &mut late].into_iter().for_each(|group| group.pass(3_000));
    assert_eq!(early.write(decide_with(terms, "incr b")), OUTDATED);
    late.write(resolve(5, false));
    assert_eq!(late.write(prepare_with(at(4000), transaction("incr a"))), RESTART);
    late.pass(500);
    assert_eq!(answers_in(late.write(prepare_with(at(4500), transaction("incr a"))))[0], Value::Integer(1));
}

#[test]
fn a_transaction_restarts_if_a_key_expires_between_its_parts() {
    let mut group = upgraded("set a 1 px 10; set b 1 px 10");
    let answers = answers_in(group.write(prepare_with(at(1000), transaction("exists a"))));
    let [Value::Integer(1), Value::Text(packed)] = &answers[..] else { panic!("{answers:?}") };
    let terms = Terms { timing: unpack(packed, "timing").unwrap(), slots: None };
    group.pass(9);
    assert_eq!(group.write(decide_with(terms, "exists b")), numbers(&[1]));
    group.pass(1);
    assert_eq!(group.write(decide_with(terms, "exists b")), OUTDATED);
}

#[test]
fn an_earlier_time_brings_no_expired_key_back() {
    let mut group = upgraded("set a 1 px 10");
    group.now_ms += 10;
    assert_eq!(group.write(decide_with(at(1000), "pexpire a 50")), numbers(&[0]));
}

#[test]
fn terms_keep_their_encoding_and_are_never_confused_with_a_key() {
    let timing = Timing { now_ms: 2, tolerance_ms: 3, is_strict: true, latest_ms: 4, first_expiry_ms: 5 };
    let terms = Terms { timing, slots: Some((6, 7)) };
    assert_eq!(pack(&terms)[..], [2, 3, 1, 4, 5, 1, 6, 7]);
    let mut part = transaction("");
    part.key.bytes = pack(&(false, terms));
    assert_eq!(part.clone().with_step(TransactionStep::Read).terms(), None);
    assert_eq!(part.with_terms(TransactionStep::Read, terms).terms(), Some(terms));
}
