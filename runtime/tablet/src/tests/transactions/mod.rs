//! Tests one tablet's share of the transactions across slots. Commands are lines that `; ` separates.

mod decisions;
mod drafts;
mod equivalence;
mod formats;
mod locks;
mod plan;
mod stamps;
mod terms;
mod twins;

use bytes::{Bytes, BytesMut};
use dkc_base::ids::Namespace;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::channels::Message;
use dkc_kv::operation::transaction::{AttemptId, Decision, RESTART, TransactionStep};
use dkc_kv::operation::{Act, Script};
use dkc_kv::{Capability, Operation, Operations, Read, Reply, Value, Write};
use dkc_resp::{Request, request};

use super::{Map, item, k};
use crate::evaluation::{Evaluation, Host, Leader, ScriptAbort};
use crate::rows::write_changes;
use crate::{Batch, Item, Outcome, Tablet};

const VALUE_MAX_BYTES: usize = 1 << 20;

/// A leader whose scripts are one command.
struct OneCommand;

impl Leader for OneCommand {
    fn run(&self, _: &Namespace, script: &Script, host: &mut dyn Host) -> Result<Value, ScriptAbort> {
        host.call(&words(std::str::from_utf8(&script.source).unwrap()))
    }

    fn receivers(&self, _: &Namespace, _: &Message) -> u64 {
        0
    }

    fn takes_more(&self, _: &[Item]) -> bool {
        true
    }
}

/// A leader. Each of its entries is also applied to a newly opened follower, which must agree (R1).
struct Group {
    rows: Map,
    tablet: Tablet,
    now_ms: u64,
}

fn open(rows: &Map) -> Tablet {
    Tablet::open(rows, VALUE_MAX_BYTES, ALL_SLOTS).unwrap()
}

impl Group {
    /// Returns a tablet that has used no feature.
    fn unused() -> Group {
        Group { rows: Map::new(), tablet: open(&Map::new()), now_ms: 1000 }
    }

    /// Returns a tablet that has recorded the feature of transactions, and has then run these commands.
    fn with(lines: &str) -> Group {
        let mut group = Group::unused();
        assert_eq!(group.write(step(TransactionStep::Conclude(None))), RESTART);
        for command in transaction(lines).all {
            let reply = group.write(logged(Operations::one(Namespace::default(), command)));
            assert!(matches!(&reply, Reply::Value(value) if value.error_text().is_none()), "{reply:?}");
        }
        group
    }

    fn reopened(&self) -> Group {
        Group { rows: self.rows.clone(), tablet: open(&self.rows), now_ms: self.now_ms }
    }

    /// Applies one entry. The items that its evaluation leaves out have no outcome.
    fn apply_items(&mut self, items: Vec<Item>) -> Vec<Outcome> {
        let (mut batch, mut large_answers) = (Batch { now_ms: self.now_ms, epoch: 1, items }, Vec::new());
        if batch.items.iter().any(Item::needs_evaluation) {
            let evaluated =
                Evaluation::new(&self.tablet, &batch, 1).run(&self.rows, &batch, &OneCommand).unwrap();
            (batch, large_answers) = (evaluated.batch, evaluated.large_answers);
        }
        let batch = Batch::decode(&batch.encode()).unwrap();
        let applied = self.tablet.apply(&self.rows, &batch).unwrap();
        assert_eq!(applied, open(&self.rows).apply(&self.rows, &batch).unwrap(), "R1: {batch:?}");
        let (mut outcomes, changes) = applied;
        write_changes(&mut self.rows, changes);
        for (outcome, large) in outcomes.iter_mut().zip(large_answers) {
            if let Some(answer) = large {
                *outcome = Outcome::Reply(Reply::Value(answer));
            }
        }
        outcomes
    }

    fn apply(&mut self, writes: Vec<Write>) -> Vec<Outcome> {
        self.apply_items(writes.into_iter().map(|write| item(0, 0, 0, false, write)).collect())
    }

    fn write(&mut self, write: Write) -> Reply {
        super::replies(self.apply(vec![write])).remove(0)
    }

    fn run(&mut self, lines: &str) -> Reply {
        self.write(plain(lines))
    }

    /// Moves the clock with an empty batch, which also does the background work.
    fn pass(&mut self, ms: u64) {
        self.now_ms += ms;
        self.apply(Vec::new());
    }

    fn read(&self, operations: Operations) -> Reply {
        self.tablet.read(&self.rows, &Read::Operations(Box::new(operations)), 1).unwrap().unwrap()
    }

    /// Watches a key now, and returns the transaction of these commands.
    fn watching(&self, key: &'static str, lines: &str) -> Operations {
        let answers = answers_in(self.read(Operations::watch(Namespace::default(), key.into())));
        let [Value::Integer(version)] = answers[..] else { panic!("{answers:?}") };
        Operations { watched: Some(vec![(key.into(), version as u64)]), ..transaction(lines) }
    }
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| word.to_owned().into()).collect()
}

/// Parses a command for a tablet. Arguments that begin with `key` get a common hash tag.
fn parse(mut words: Vec<Bytes>) -> Option<Operation> {
    for word in words.iter_mut().skip(1).filter(|word| word.starts_with(b"key")) {
        *word = [&b"{t}"[..], &word[..]].concat().into();
    }
    match request(&words, 0x9e37_79b9).ok()? {
        Request::Operation(operation) => Some(operation),
        Request::Derived { operation, .. } => Some(*operation),
        Request::Blocking(blocking) => Some(blocking.operation),
        _ => None,
    }
}

fn transaction_of(all: Vec<Operation>) -> Operations {
    let mut key = k("d");
    if let Some(first) = all.first() {
        key.bytes = first.key.clone();
    }
    Operations { key, watched: Some(Vec::new()), all }
}

fn transaction(lines: &str) -> Operations {
    transaction_of(lines.split_terminator("; ").map(|line| parse(words(line)).expect(line)).collect())
}

fn logged(operations: Operations) -> Write {
    Write::Operations(Box::new(operations))
}

fn plain(lines: &str) -> Write {
    logged(transaction(lines))
}

fn script(key: &'static str, line: &'static str) -> Write {
    let script = Script { source: line.into(), keys: vec![key.into()], ..Script::default() };
    logged(transaction_of(vec![Operation { key: key.into(), act: Act::Script(Box::new(script)) }]))
}

fn flush(after_ms: u64) -> Write {
    Write::Flush { namespace: Namespace::default(), after_ms }
}

fn id(began_ms: u64) -> AttemptId {
    AttemptId { began_ms, ..AttemptId::default() }
}

fn step(step: TransactionStep) -> Write {
    logged(step.at(k("d")))
}

fn prepare_part(began_ms: u64, part: Operations) -> Write {
    logged(part.with_step(TransactionStep::Prepare { id: id(began_ms), decider: k("d"), holds_locks: true }))
}

fn prepare(began_ms: u64, lines: &str) -> Write {
    prepare_part(began_ms, transaction(lines))
}

fn resolve(began_ms: u64, is_committed: bool) -> Write {
    step(TransactionStep::Resolve { id: id(began_ms), is_committed })
}

fn encoded(value: &Value) -> Bytes {
    let mut out = BytesMut::new();
    value.encode(&mut out);
    out.freeze()
}

/// Returns the decision on two commands. Another tablet has prepared the first one, and has answered 7.
fn decision(id: AttemptId) -> Decision {
    let other_answers = Some(encoded(&Value::Array(vec![Value::Integer(7)])));
    Decision {
        id,
        holds_locks: true,
        writers: vec![k("w")],
        positions: vec![1],
        other_answers,
        other_bytes: 8,
    }
}

fn decide(decision: Decision, line: &str) -> Write {
    logged(transaction(line).with_step(TransactionStep::Decide(decision)))
}

fn numbers(all: &[i64]) -> Reply {
    Reply::Value(Value::Array(all.iter().copied().map(Value::Integer).collect()))
}

fn answers_in(reply: Reply) -> Vec<Value> {
    let Reply::Value(Value::Array(answers)) = reply else { panic!("{reply:?}") };
    answers
}
