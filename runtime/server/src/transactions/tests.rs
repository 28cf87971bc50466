//! Tests how a transaction is divided into parts, and how their answers are joined.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::{Namespace, TabletId};
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::{Key, Operation, Operations, Value};
use dkc_resp::{Request, request};
use dkc_tablet::transactions::merge_answers;

use super::parts::{Answers, Part, divide, is_divisible, remove_flush_mark};

fn operation(line: &str) -> Operation {
    let words: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let Ok(Request::Operation(operation)) = request(&words, 0) else { panic!("{line}") };
    operation
}

fn transaction(lines: &str) -> Operations {
    let all: Vec<Operation> = lines.split("; ").map(operation).collect();
    let key = Key { namespace: Namespace::default(), bytes: all[0].key.clone() };
    Operations { key, watched: Some(Vec::new()), all }
}

fn ending_in(namespace: &str, must_be_absent: bool, lines: &str) -> Operations {
    let namespace = namespace.parse().unwrap();
    transaction(lines).with_step(TransactionStep::InNamespace { namespace, must_be_absent })
}

fn by_first_byte(key: &Key) -> TabletId {
    TabletId(key.bytes[0].into())
}

/// Answers each command with its key.
fn echo(operations: &Operations) -> Vec<Value> {
    operations.all.iter().map(|command| Value::Text(command.key.clone())).collect()
}

#[test]
fn answers_return_in_command_order_for_every_placement() {
    for placement in 0..3_u32.pow(6) {
        let lines: Vec<_> = (0..6).map(|at| format!("get {}-{at}", placement / 3_u32.pow(at) % 3)).collect();
        let mut whole = transaction(&lines.join("; "));
        // The deciding tablet may have any of the commands, or none.
        whole.key.bytes = "0".into();
        let (own, others) = divide(&whole, by_first_byte, BTreeMap::new());
        for Part { operations, .. } in others.iter().chain([&own]) {
            assert!(operations.named_keys().all(|key| key[0] == operations.key.bytes[0]), "{lines:?}");
        }
        let mut answers = Answers::default();
        others.iter().rev().for_each(|part| answers.add(&part.positions, echo(&part.operations)));
        assert_eq!(merge_answers(echo(&own.operations), &own.positions, answers.in_order()), echo(&whole));
    }
}

#[test]
fn a_watched_key_goes_to_its_tablet_even_without_a_command() {
    let watched = vec![(Bytes::from("a2"), 1), (Bytes::from("b2"), 2), (Bytes::from("c"), 3)];
    let whole = Operations { watched: Some(watched.clone()), ..transaction("incr a; incr b; incr b3") };
    let (own, others) = divide(&whole, by_first_byte, BTreeMap::new());
    let parts = || std::iter::once(&own).chain(&others);
    let positions: Vec<_> = parts().map(|part| part.positions.clone()).collect();
    assert_eq!(positions, [vec![0], vec![1, 2], vec![]]);
    for (part, watch) in parts().zip(watched) {
        assert_eq!(part.operations.watched, Some(vec![watch]));
    }
}

#[test]
fn a_command_in_another_namespace_is_a_separate_part_even_in_the_same_tablet() {
    for (must_be_absent, watched) in [(false, vec![]), (true, vec![(Bytes::from("a"), 0)])] {
        let (own, others) =
            divide(&ending_in("other", must_be_absent, "del a; set a v"), by_first_byte, BTreeMap::new());
        assert_eq!(own.operations, transaction("del a"));
        let [part] = &others[..] else { panic!("{} parts", others.len()) };
        let key = Key { namespace: "other".parse().unwrap(), bytes: "a".into() };
        assert_eq!(part.operations, Operations { key, watched: Some(watched), ..transaction("set a v") });
        assert_eq!(part.positions, [1]);
    }
}

#[test]
fn a_transaction_is_divisible_only_if_each_command_names_keys_of_one_slot() {
    for (whole, want) in [
        (transaction("incr a; rename {b}1 {b}2; sort c"), true),
        (transaction("incr a; rename b c"), false),
        (transaction("incr a; sort b by w*"), false),
        (transaction("incr a; publish c m"), false),
        (ending_in("other", true, "del a; set b v"), true),
        (ending_in("default", true, "del a; set b v"), false),
        (ending_in("other", true, "del a; del c; set b v"), false),
        (ending_in("other", true, "del a; rename {b}1 {b}2"), false),
    ] {
        assert_eq!(is_divisible(&whole), want, "{whole:?}");
    }
}

#[test]
fn a_flush_reaches_every_tablet_in_its_place_and_has_one_answer() {
    let tablet_of = |key: &Key| TabletId(key.bytes.iter().map(|byte| u16::from(*byte)).sum::<u16>() % 3);
    let mut whole = transaction("incr 0; incr 1; incr 4");
    whole.all.insert(2, Request::Flush.on_namespace(0).unwrap());
    whole = whole.on_all_tablets();
    assert!(!is_divisible(&whole), "a server that does not know the mark must refuse it");
    remove_flush_mark(&mut whole);
    assert!(is_divisible(&whole));
    let slots = |number: u16| (number, number);
    let (own, others) = divide(&whole, tablet_of, (0..3).map(|at| (TabletId(at), slots(at))).collect());
    let mut flushes = Vec::new();
    for (part, number) in std::iter::once(&own).chain(&others).zip(0..) {
        assert_eq!((tablet_of(&part.operations.key), part.slots), (TabletId(number), Some(slots(number))));
        flushes.push(Vec::from_iter(part.operations.all.iter().map(|command| command.act.is_flush())));
    }
    assert_eq!(flushes, [vec![false, true], vec![false, true, false], vec![true]]);
    let mut answers = Answers::default();
    others.iter().for_each(|part| answers.add(&part.positions, echo(&part.operations)));
    assert_eq!((own.positions, answers.in_order()), (vec![0, 2], echo(&transaction("incr 1; incr 4"))));
}
