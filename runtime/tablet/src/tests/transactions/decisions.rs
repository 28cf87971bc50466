//! Tests that an attempt has one outcome (N2), and that a request commits at most once (X1).

use dkc_kv::operation::transaction::TransactionStep::{Conclude, Forget, Inquire};
use dkc_kv::operation::transaction::{ABORTED, COMMITTED};
use dkc_kv::standby::{Mode, Settings, StandbyAction, StandbyWrite};

use super::*;
use crate::ANSWER_MAX_BYTES;

/// Applies a write with the session and sequence number that all calls share.
fn in_session(group: &mut Group, write: Write) -> Outcome {
    group.apply_items(vec![item(9, 1, 1, false, write)]).remove(0)
}

fn set_mode(group: &mut Group, mode: Mode) {
    let action = StandbyAction::Set(Settings { mode, ..Settings::default() });
    let write = Write::Standby(Box::new(StandbyWrite { epoch: 0, slots: None, action }));
    assert_eq!(group.write(write), Reply::Done);
}

#[test]
fn an_inquiry_aborts_the_undecided_attempts_of_its_generation() {
    let mut group = Group::with("");
    assert_eq!(group.write(decide(decision(id(1)), "incr d")), numbers(&[7, 1]));
    assert_eq!(group.write(step(Inquire(id(1)))), COMMITTED);
    assert_eq!(group.tablet.transactions().generation(), 0);
    assert_eq!(group.write(step(Inquire(id(2)))), ABORTED);
    for attempt in [id(2), id(3)] {
        assert_eq!(group.write(decide(decision(attempt), "incr d")), RESTART);
        assert_eq!(group.write(step(Inquire(attempt))), ABORTED);
    }
    assert_eq!(group.write(step(Inquire(id(1)))), COMMITTED);
    let next = AttemptId { number: 1, generation: 1, ..id(2) };
    assert_eq!(group.write(decide(decision(next), "incr d")), numbers(&[7, 2]));
}

#[test]
fn a_transaction_in_one_tablet_ignores_the_generation_and_leaves_no_record() {
    let mut group = Group::with("");
    group.write(step(Inquire(id(1))));
    let alone = Decision { id: id(2), positions: vec![0, 1], ..Decision::default() };
    assert_eq!(group.write(decide(alone, "incr a; incrby b 2")), numbers(&[1, 2]));
    assert!(group.tablet.transactions().is_idle());
}

#[test]
fn a_decision_that_fails_commits_nothing() {
    let mut group = Group::with("");
    let watcher = group.watching("a", "incr d").with_step(TransactionStep::Decide(decision(id(1))));
    group.run("incr a; del a");
    assert_eq!(group.write(logged(watcher)), Reply::Value(Value::NilArray));
    let too_large = Decision { other_bytes: ANSWER_MAX_BYTES as u64, ..decision(id(2)) };
    let Reply::Value(error) = group.write(decide(too_large, "incr d; get d")) else { panic!("no value") };
    assert!(error.error_text().is_some_and(|text| text.starts_with("EXECABORT")), "{error:?}");
    assert!(group.tablet.transactions().is_idle());
    assert_eq!(group.run("exists d"), numbers(&[0]));
}

#[test]
fn later_attempts_of_a_request_get_its_first_reply_and_do_not_commit() {
    let watch_failed = step(Conclude(Some(encoded(&Value::NilArray))));
    let large = Decision { other_answers: None, ..decision(id(1)) };
    for (first, want, count) in [
        (decide(decision(id(1)), "incr d"), Outcome::Reply(numbers(&[7, 1])), 1),
        (decide(large, "incr d"), Outcome::Unknown, 1),
        (watch_failed.clone(), Outcome::Reply(Reply::Value(Value::NilArray)), 0),
    ] {
        let mut group = Group::with("");
        in_session(&mut group, first);
        for later in [step(Conclude(None)), watch_failed.clone(), decide(decision(id(2)), "incr d")] {
            assert_eq!(in_session(&mut group, later), want);
        }
        assert!(!group.tablet.transactions().has_committed(id(2)));
        assert_eq!(group.run("incrby d 0"), numbers(&[count]));
    }
}

#[test]
fn a_session_does_not_cache_the_replies_of_restarted_or_deferred_requests() {
    let mut group = Group::with("");
    group.write(prepare(1, "incr d"));
    assert_eq!(in_session(&mut group, step(Conclude(None))), Outcome::Reply(RESTART));
    assert_eq!(in_session(&mut group, decide(decision(id(2)), "incr d")), Outcome::Reply(RESTART));
    assert_eq!(in_session(&mut group, plain("incr d")), Outcome::NotHere);
    group.write(resolve(1, true));
    assert_eq!(in_session(&mut group, decide(decision(id(3)), "incr d")), Outcome::Reply(numbers(&[7, 2])));
}

#[test]
fn repeated_prepare_and_resolve_steps_apply_a_transaction_once() {
    let mut group = Group::with("");
    for _ in 0..2 {
        for _ in 0..2 {
            assert_eq!(in_session(&mut group, prepare(1, "incr a")), Outcome::Reply(numbers(&[1])));
        }
        assert_eq!(group.write(resolve(1, true)), Reply::Done);
    }
    assert_eq!(group.run("incr a"), numbers(&[2]));
}

#[test]
fn a_fenced_tablet_finishes_transactions_but_begins_none() {
    let mut group = Group::with("");
    group.write(prepare(1, "incr a"));
    let committed = in_session(&mut group, decide(decision(id(2)), "incr d"));
    set_mode(&mut group, Mode::Fenced);
    for write in [prepare(3, "incr b"), decide(decision(id(3)), "incr b"), step(Conclude(None))] {
        assert_eq!(group.apply(vec![write]), [Outcome::NotPrimary(Mode::Fenced)]);
    }
    assert_eq!(in_session(&mut group, step(Conclude(None))), committed);
    assert_eq!(group.write(step(Inquire(id(2)))), COMMITTED);
    group.apply(vec![resolve(1, true), step(Forget(id(2)))]);
    assert!(group.tablet.transactions().is_idle());
    assert_eq!(group.read(transaction("exists a")), numbers(&[1]));
}

#[test]
fn a_tablet_that_becomes_a_standby_drops_its_transactions() {
    for mode in [Mode::Loading, Mode::Following, Mode::Applying] {
        let mut group = Group::with("");
        group.write(prepare(1, "incr a"));
        group.write(decide(decision(id(2)), "incr d"));
        set_mode(&mut group, mode);
        for tablet in [&group.tablet, &open(&group.rows)] {
            assert!(tablet.transactions().is_idle() && !tablet.transactions().has_locks());
        }
        assert_eq!(group.apply(vec![prepare(3, "incr a")]), [Outcome::NotPrimary(mode)]);
        group.write(resolve(1, true));
        assert_eq!(group.read(transaction("exists a")), numbers(&[0]));
    }
}
