//! Tests evaluations with a leader whose scripts are lines of commands.

use std::collections::BTreeMap;

use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::VALUE_MAX_BYTES_DEFAULT;
use dkc_resp::{Request, request};

use super::*;
use crate::rows::write_changes;

const INDEX: u64 = 7;

pub(super) struct Lines;

fn split_args(line: &str) -> Vec<Bytes> {
    line.split_whitespace().map(|word| word.to_owned().into()).collect()
}

impl Leader for Lines {
    fn is_known(&self, _: Feature) -> bool {
        true
    }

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

/// The answers to a batch, from a tablet that is opened for it.
fn answers(rows: &mut BTreeMap<Vec<u8>, Bytes>, items: Vec<Item>) -> Vec<Value> {
    let mut tablet = Tablet::open(rows, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).unwrap();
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
fn an_aborted_script_changes_nothing_and_ends_its_entry() {
    let rows = &mut BTreeMap::new();
    let items = vec![plain(1, "incr n"), script(2, "incr n; forever", false), script(3, "incr n", false)];
    assert_eq!(answers(rows, items), [Value::Integer(1), Value::error(ScriptAbort::because("is endless").0)]);
    assert_eq!(answers(rows, vec![script(3, "incr n", false)]), [Value::Integer(2)]);
}

#[test]
fn a_large_answer_stays_out_of_the_log() {
    let value = "v".repeat(2 * KEPT_VALUE_MAX_BYTES);
    let items = vec![script(1, &format!("set n {value}; get n"), false)];
    assert_eq!(answers(&mut BTreeMap::new(), items), [Value::Text(value.into())]);
}

#[test]
fn keys_that_were_not_fetched_from_an_upstream_are_refused() {
    let items = vec![script(1, "incr n", true), script(2, "incr other", true), script(3, "keys *", true)];
    let refused =
        Value::error("ERR on a pair with an upstream a script may use only the keys that it declares");
    assert_eq!(answers(&mut BTreeMap::new(), items), [Value::Integer(1), refused.clone(), refused]);
}
