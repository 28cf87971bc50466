//! Tests drafts, the comparison of their answers, and parts that replace locks.

use dkc_kv::codec::unpack;
use dkc_kv::operation::evaluated::{CHECKED, Check, Digest, DraftCall, DraftReport, Purpose};
use dkc_kv::operation::terms::OUTDATED;

use super::terms::{at, upgraded};
use super::*;

const REPLY: Reply = Reply::Value(Value::OKAY);

fn call(number: u32, lines: &str) -> Operations {
    let call = DraftCall { id: id(5), number, now_ms: 1000, tolerance_ms: 100, keep_ms: 50, waits: true };
    transaction(lines).in_draft(call)
}

/// Returns the reply to a call of the draft, without its report.
fn draft(group: &Group, number: u32, lines: &str) -> Reply {
    let mut reply = group.read(call(number, lines));
    if let Reply::Value(Value::Array(answers)) = &mut reply {
        answers.pop();
    }
    reply
}

fn expecting(reply: Reply) -> Check {
    let mut check = Check::default();
    for (position, answer) in answers_in(reply).iter().enumerate() {
        check.expect(position, Digest::of(Some(answer)), false);
    }
    check
}

fn prepare_checked(id: AttemptId, part: Operations, check: &Check) -> Write {
    logged(part.with_check(
        TransactionStep::Prepare { id, decider: k("d"), holds_locks: true },
        at(1000),
        check,
    ))
}

fn decide_checked(lines: &str, check: &Check) -> Write {
    let decision = Decision { other_answers: Some(encoded(&Value::OKAY)), ..decision(id(5)) };
    logged(transaction(lines).with_check(TransactionStep::Decide(decision), at(1000), check))
}

fn lock(lines: &str) -> Write {
    let mut check = Check::default();
    check.purpose = Purpose::Lock;
    prepare_checked(id(5), transaction(lines), &check)
}

#[test]
fn a_draft_sees_its_own_writes_and_a_repeated_call_runs_once() {
    let mut group = upgraded("set a 1");
    for (number, want) in [(0, [2, 1]), (0, [2, 1]), (1, [3, 2]), (1, [3, 2]), (2, [4, 3])] {
        assert_eq!(draft(&group, number, "incr a; rpush {a}l x"), numbers(&want));
        group.run("rpush {a}other y");
    }
    assert_eq!([1, 4].map(|number| draft(&group, number, "incr a")), [RESTART, RESTART]);
    assert_eq!(draft(&group, 3, "incr a"), numbers(&[5]));
    assert_eq!(group.run("incr a; llen {a}l"), numbers(&[2, 0]));
}

#[test]
fn a_draft_is_lost_if_its_key_changes_or_its_time_runs_out() {
    for (write, ms) in
        [(plain("rpush key1 y"), 0), (plain("set key2 v"), 0), (flush(0), 0), (plain("incr c"), 50)]
    {
        let mut group = upgraded("rpush key1 x");
        draft(&group, 0, "rename key1 key2");
        assert_eq!(draft(&group, 1, "llen key2"), numbers(&[1]));
        group.now_ms += ms;
        group.write(write);
        assert_eq!(draft(&group, 2, "llen key2"), RESTART);
    }
}

#[test]
fn a_draft_is_lost_if_another_client_renames_its_collection() {
    let elements: String = (0..2000).map(|number| format!(" element{number}")).collect();
    for write in ["ltrim {q}a 0 0", "lset {q}a 1000 other"] {
        let mut group = upgraded(&format!("rpush {{q}}a{elements}"));
        draft(&group, 0, write);
        group.run("rename {q}a {q}b");
        assert_eq!(draft(&group, 1, "lrange {q}b 0 -1"), RESTART, "{write}");
    }
}

#[test]
fn a_draft_reports_real_changes_and_exceeded_limits() {
    for (lines, writes, aborts) in
        [("lpop l; del a", 0, false), ("incr a", 1, false), ("setrange a 2000000 x", 0, true)]
    {
        let reply = upgraded("").read(call(0, lines));
        let Some(Value::Text(packed)) = answers_in(reply).pop() else { panic!("{lines}") };
        let report: DraftReport = unpack(&packed, "report").unwrap();
        assert_eq!((report.writes, report.abort.is_some()), (writes, aborts), "{lines}");
    }
}

#[test]
fn a_part_commits_only_if_its_used_answers_are_the_same() {
    let (lines, mut check) = ("incr a; rpush l x", expecting(numbers(&[2])));
    check.expect(1, Digest::of(None), true);
    for (state, commits) in [("set a 1; rpush l y", true), ("set a 2", false), ("set a 1; set l v", false)] {
        let (mut part, mut decider) = (upgraded(state), upgraded(state));
        let before = part.read(transaction("get a"));
        assert_eq!(part.write(prepare_checked(id(5), transaction(lines), &check)) != RESTART, commits);
        part.write(resolve(5, true));
        assert_eq!(decider.write(decide_checked(lines, &check)), if commits { REPLY } else { RESTART });
        assert_eq!(decider.tablet.transactions().has_committed(id(5)), commits);
        for group in [part, decider] {
            assert_eq!(group.read(transaction("get a")) != before, commits, "{state}");
        }
    }
}

#[test]
fn only_a_committed_evaluation_changes_a_key_or_aborts_its_watcher() {
    for (purpose, want) in
        [(Purpose::Compare, numbers(&[1])), (Purpose::Commit, Reply::Value(Value::NilArray))]
    {
        let (mut group, mut check) = (upgraded(""), expecting(numbers(&[1, 1, 1])));
        check.purpose = purpose;
        let watcher = group.watching("a", "incr {a}b");
        assert_eq!(group.write(decide_checked("incr a; del a; incr {a}b", &check)), REPLY);
        group.write(prepare_checked(id(5), transaction("incr a; del a; incr {a}b"), &check));
        group.write(resolve(5, true));
        assert_eq!(group.write(logged(watcher)), want);
    }
}

#[test]
fn a_slow_evaluation_keeps_its_time_only_if_it_has_locked_its_keys() {
    let lines = "incr a; persist a; xadd {a}s * f v";
    for has_locked in [false, true] {
        let mut group = upgraded("set a 7 px 500");
        if has_locked {
            group.write(lock(lines));
            group.pass(5000);
        }
        let mut check = expecting(draft(&group, 0, lines));
        check.replaces_lock = has_locked;
        group.pass(5000);
        assert_eq!(group.write(decide_checked(lines, &check)), if has_locked { REPLY } else { OUTDATED });
        assert_eq!(
            group.run("incr a; xdel {a}s 1000-0"),
            numbers(if has_locked { &[9, 1] } else { &[1, 0] })
        );
    }
}

#[test]
fn a_part_replaces_its_lock_once_and_delayed_steps_change_nothing() {
    let (mut group, mut check) = (upgraded(""), Check::default());
    check.replaces_lock = true;
    (0..2).for_each(|position| check.expect(position, Digest::of(None), true));
    let replacement = prepare_checked(id(5), transaction("incr a; incr b"), &check);
    group.write(lock("exists a unused"));
    group.write(prepare(9, "get b"));
    assert_eq!(group.write(replacement.clone()), RESTART, "the added key is locked");
    group.write(resolve(9, false));
    assert_eq!(answers_in(group.write(replacement.clone()))[0], CHECKED);
    assert_eq!([lock("get a"), replacement.clone()].map(|late| group.write(late)), [RESTART, RESTART]);
    group.write(resolve(5, true));
    assert_eq!(group.write(replacement), RESTART);
    assert_eq!(group.run("incr a"), numbers(&[2]));
    assert!(!group.tablet.transactions().has_locks());
}

#[test]
fn a_part_in_another_namespace_shares_the_tablet_and_the_outcome_of_its_attempt() {
    let (mut group, mut check, mut part) = (upgraded(""), expecting(numbers(&[1])), transaction("incr a"));
    part.key.namespace = "other".parse().unwrap();
    group.write(lock("get a"));
    group.write(prepare_checked(id(5).in_other_namespace(), part.clone(), &check));
    check.replaces_lock = true;
    assert_eq!(group.write(decide_checked("incr a", &check)), REPLY);
    assert!(group.tablet.transactions().has_committed(id(5).in_other_namespace()));
    group.write(resolve(5, true));
    assert_eq!(group.write(logged(part)), numbers(&[2]));
}
