//! Compares a part that is resolved later with a plain transaction at the time of its preparation (N3).

use std::sync::LazyLock;

use dkc_resp::testing::{EXAMPLES, words_of};
use proptest::collection::vec;
use proptest::sample::select;
use proptest::{prop_oneof, proptest};

use super::*;
use crate::rows::{STATE_ROW, marker_rows};

/// The commands that give the key `@` each kind of value.
const VALUES: &[&str] = &[
    "del @",
    "set @ 10",
    "pfadd @ x y",
    "rpush @ 3 1 2",
    "rpush @ a b a",
    "hset @ f 1 g 2 h 3",
    "hset @ f 1 g 2 h 3; hpexpire @ 5 fields 1 f; hpexpire @ 1 fields 1 g",
    "sadd @ a b c d e f g h",
    "zadd @ 1 a 2 b 3 c",
    "geoadd @ 13 38 a 13.01 38 b",
    "xadd @ 1-1 f v; xadd @ 2-1 f w; xgroup create @ g 0; xreadgroup group g c count 1 streams @ >",
];
/// The first key stays, expires before the preparation, or expires under its lock.
const EXPIRIES: &[&str] = &["persist key1", "pexpire key1 1", "pexpire key1 5"];
/// The examples lack these forms, whose conditions the values above meet.
const MORE_COMMANDS: &str = "set key1 v ifeq 10 px 10; delifeq key1 10; set key1 v keepttl; spop key1; \
    hsetex key1 keepttl fields 1 f v; hgetex key1 persist fields 1 f; xclaim key1 g d 0 1-1; \
    xautoclaim key1 g d 0 0; setrange key1 20000 v";

static COMMANDS: LazyLock<Vec<Operation>> = LazyLock::new(|| {
    let examples = EXAMPLES.iter().copied().map(words_of).filter_map(parse);
    examples.filter(|command| command.act.may_span_slots()).chain(transaction(MORE_COMMANDS).all).collect()
});

fn for_each_key(lines: &str) -> String {
    ["key1", "key2", "key3"].map(|key| lines.replace('@', key)).join("; ")
}

fn start(value: &str, expiry: &str) -> Group {
    let mut group = Group::with(&format!("{}; {expiry}", for_each_key(value)));
    group.now_ms += 1;
    group
}

fn visible_data(group: &mut Group) -> (Reply, (u64, u64)) {
    static READS: LazyLock<Write> = LazyLock::new(|| {
        plain(&for_each_key("dump @; pexpiretime @; hgetall @; hpexpiretime @ fields 3 f g h"))
    });
    let data = group.write(READS.clone());
    // Expired keys count until an empty batch has removed them.
    group.pass(0);
    (data, group.tablet.counted())
}

fn check_commit(start: &Group, part: &Operations, delay_ms: u64) {
    let (mut direct, mut locked) = (start.reopened(), start.reopened());
    assert_eq!(locked.write(prepare_part(1, part.clone())), direct.write(logged(part.clone())), "{part:?}");
    for group in [&mut direct, &mut locked] {
        group.pass(delay_ms);
        assert_eq!(group.run("rpush key4 a"), numbers(&[1]));
    }
    assert_eq!(locked.write(resolve(1, true)), Reply::Done);
    assert_eq!(locked.tablet.clock_ms(), locked.now_ms);
    assert_eq!(visible_data(&mut locked), visible_data(&mut direct), "{part:?}");
}

fn check_abort(start: &Group, part: &Operations) {
    let mut group = start.reopened();
    group.write(prepare_part(1, part.clone()));
    group.write(resolve(1, false));
    assert!(group.tablet.transactions().is_idle() && !group.tablet.transactions().has_locks());
    assert_eq!(group.tablet.counted(), start.tablet.counted(), "{part:?}");
    // The clock and the version counter have moved.
    group.rows.insert(STATE_ROW.to_vec(), start.rows[STATE_ROW].clone());
    // A part with an added action has started that action's format.
    let mut want = start.rows.clone();
    let needed = part.all.iter().map(|operation| operation.act.capability()).max().unwrap_or_default();
    write_changes(&mut want, marker_rows(start.tablet.capability(), needed).collect());
    assert_eq!(group.rows, want, "{part:?}");
}

#[test]
fn every_command_commits_its_prepared_result_and_aborts_without_a_trace() {
    assert!(COMMANDS.len() > 150, "only {} commands were parsed", COMMANDS.len());
    for value in VALUES {
        for (number, expiry) in EXPIRIES.iter().enumerate() {
            let start = start(value, expiry);
            for command in COMMANDS.iter().filter(|command| number == 0 || command.act.is_write()) {
                let part = transaction_of(vec![command.clone()]);
                check_commit(&start, &part, 7);
                check_abort(&start, &part);
            }
        }
    }
}

proptest! {
    #[test]
    fn random_command_lists_commit_their_prepared_result_and_abort_without_a_trace(
        value in select(VALUES),
        expiry in select(EXPIRIES),
        commands in vec(select(COMMANDS.to_vec()), 1..12),
        delay_ms in prop_oneof![0..12_u64, 9_999..10_002_u64],
    ) {
        let is_scan = |it: &Operation| matches!(it.act, Act::SortedSet(dkc_kv::operation::SortedSetAct::Scan { .. }));
        let has_scan = commands.iter().any(is_scan);
        let (mut start, part) = (start(value, expiry), transaction_of(commands));
        if has_scan {
            // In earlier formats, only a leader's evaluation orders the reply of `ZSCAN` by score.
            super::terms::start(&mut start, dkc_kv::Capability::LargeElements);
        }
        check_commit(&start, &part, delay_ms);
        check_abort(&start, &part);
    }
}

#[test]
fn a_prepared_spop_removes_the_same_members_after_the_set_changes_its_layout() {
    let mut group = Group::unused();
    group.run("sadd s a b c d e f g h i j k l");
    assert!(!group.tablet.uses_trees());
    let mut answers = answers_in(group.write(prepare(1, "spop s 5; sort s alpha")));
    group.pass(1);
    assert!(group.tablet.convert_from.is_some());
    group.write(resolve(1, true));
    group.pass(1);
    assert_eq!(group.tablet.convert_from, None);
    assert_eq!(answers_in(group.run("sort s alpha")).pop(), answers.pop());
}

#[test]
fn a_transaction_commits_with_the_value_limit_from_when_it_was_prepared() {
    let mut group = Group::with("");
    assert_eq!(group.write(prepare(1, "append a 12345")), numbers(&[5]));
    group.tablet.set_value_max_bytes(2);
    group.write(resolve(1, true));
    assert_eq!(group.tablet.value_max_bytes, 2);
    assert_eq!(group.read(transaction("strlen a")), numbers(&[5]));
}

#[test]
fn only_a_committed_part_aborts_the_watchers_of_its_keys() {
    for (before, part) in [("set a 1", "incr a"), ("", "incr a"), ("", "incr a; del a")] {
        for (is_committed, want) in [(false, numbers(&[1])), (true, Reply::Value(Value::NilArray))] {
            let mut group = Group::with(before);
            let watcher = group.watching("a", "incr {a}2");
            group.write(prepare(1, part));
            group.write(resolve(1, is_committed));
            assert_eq!(group.write(logged(watcher)), want, "{before}, {part}");
        }
    }
}

#[test]
fn a_script_sees_a_transaction_committed_earlier_in_the_same_log_entry() {
    let mut group = Group::unused();
    let writes = vec![prepare(1, "incr a"), resolve(1, true), script("a", "incr a"), prepare(2, "incr a")];
    assert_eq!(group.apply(writes).pop(), Some(Outcome::Reply(numbers(&[3]))));
    // The leader reuses this evaluation, which must keep the second part.
    group.write(script("b", "incr b"));
    group.write(resolve(2, true));
    assert_eq!(group.run("incr a"), numbers(&[4]));
}
