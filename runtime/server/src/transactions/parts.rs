//! Divides a transaction into one part for each tablet, and joins the answers of the parts.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::TabletId;
use dkc_cluster::ring::slot_of;
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::{Key, Operation, Operations, Value};

/// The commands and watched keys of a transaction that belong to one tablet.
pub struct Part {
    pub operations: Operations,
    /// The positions of the commands in the whole transaction.
    pub positions: Vec<u32>,
}

impl Part {
    fn new(key: Key) -> Part {
        Part {
            operations: Operations { key, watched: Some(Vec::new()), all: Vec::new() },
            positions: Vec::new(),
        }
    }

    fn push(&mut self, position: usize, command: &Operation) {
        self.operations.all.push(command.clone());
        self.positions.push(position as u32);
    }

    fn watch(&mut self, key: &Bytes, version: u64) {
        self.operations.watched.get_or_insert_default().push((key.clone(), version));
    }
}

/// Returns whether the transaction can be divided in any ring, so that a split never changes its result.
pub fn is_divisible(transaction: &Operations) -> bool {
    let (Key { namespace, bytes }, commands) = (&transaction.key, transaction.commands());
    let is_with =
        |key: &Bytes, first: &Bytes| key == first || slot_of(namespace, key) == slot_of(namespace, first);
    let fits = |command: &Operation| {
        command.act.may_span_slots() && command.keys().all(|key| is_with(key, &command.key))
    };
    let Some(TransactionStep::InNamespace { namespace: other, .. }) = transaction.step() else {
        return commands.iter().all(fits);
    };
    let Some((last, own)) = commands.split_last() else { return false };
    let watched = transaction.watched.iter().flatten().map(|(key, _)| key);
    other != namespace
        && commands.iter().all(fits)
        && last.keys().all(|key| *key == last.key)
        && own.iter().map(|command| &command.key).chain(watched).all(|key| is_with(key, bytes))
}

/// Returns the deciding tablet's part and the other parts. The transaction must be divisible.
pub fn divide(transaction: &Operations, tablet_of: impl Fn(&Key) -> TabletId) -> (Part, Vec<Part>) {
    let (mut commands, mut others) = (transaction.commands(), Vec::new());
    if let Some(TransactionStep::InNamespace { namespace, must_be_absent }) = transaction.step()
        && let Some(last) = commands.split_off_last()
    {
        let mut part = Part::new(Key { namespace: namespace.clone(), bytes: last.key.clone() });
        part.push(commands.len(), last);
        if *must_be_absent {
            part.watch(&last.key, 0);
        }
        others.push(part);
    }
    let (deciding, mut own) = (tablet_of(&transaction.key), Part::new(transaction.key.clone()));
    let mut by_tablet = BTreeMap::new();
    let mut with_part = |bytes: &Bytes, change: &dyn Fn(&mut Part)| {
        let key = Key { namespace: transaction.key.namespace.clone(), bytes: bytes.clone() };
        match tablet_of(&key) {
            tablet if tablet == deciding => change(&mut own),
            tablet => change(by_tablet.entry(tablet).or_insert_with(|| Part::new(key))),
        }
    };
    for (position, command) in commands.iter().enumerate() {
        with_part(&command.key, &|part| part.push(position, command));
    }
    for (key, version) in transaction.watched.iter().flatten() {
        with_part(key, &|part| part.watch(key, *version));
    }
    others.extend(by_tablet.into_values());
    (own, others)
}

/// The answers of several parts.
#[derive(Default)]
pub struct Answers {
    all: Vec<(u32, Value)>,
    pub bytes: usize,
}

impl Answers {
    pub fn add(&mut self, positions: &[u32], answers: Vec<Value>) {
        self.bytes += answers.iter().map(Value::size_bytes).sum::<usize>();
        self.all.extend(positions.iter().copied().zip(answers));
    }

    pub fn first_error(&self) -> Option<&Value> {
        self.all.iter().map(|(_, answer)| answer).find(|answer| answer.error_text().is_some())
    }

    /// Returns the answers in the order of their commands.
    pub fn in_order(mut self) -> Vec<Value> {
        self.all.sort_by_key(|(position, _)| *position);
        self.all.into_iter().map(|(_, answer)| answer).collect()
    }
}
