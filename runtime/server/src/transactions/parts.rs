//! Divides a transaction into one part for each tablet, and joins the answers of the parts.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::TabletId;
use dkc_cluster::ring::slot_of;
use dkc_kv::operation::evaluated::Check;
use dkc_kv::operation::terms::{Terms, Timing};
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::{Key, Operation, Operations, Value};

/// The position of a flush outside the deciding tablet. The client gets only that tablet's answer to it.
const UNANSWERED: u32 = u32::MAX;

/// The commands and watched keys of a transaction that belong to one tablet.
pub(crate) struct Part {
    pub operations: Operations,
    /// The positions of the commands in the whole transaction.
    pub positions: Vec<u32>,
    /// The tablet's first and last slot, if the transaction has a flush.
    pub slots: Option<(u16, u16)>,
    /// The conditions for the part of an evaluated request, which has no positions.
    pub check: Option<Check>,
}

impl Part {
    pub(crate) fn new(key: Key) -> Part {
        Part {
            operations: Operations { key, watched: Some(Vec::new()), all: Vec::new() },
            positions: Vec::new(),
            slots: None,
            check: None,
        }
    }

    fn push(&mut self, position: usize, command: &Operation) {
        self.operations.all.push(command.clone());
        self.positions.push(position as u32);
    }

    /// Adds a flush, with a key of this part's tablet.
    fn push_flush(&mut self, position: u32, flush: &Operation) {
        let Operations { key, all, .. } = &mut self.operations;
        if position != UNANSWERED || self.positions.last() != Some(&UNANSWERED) {
            all.push(Operation { key: key.bytes.clone(), act: flush.act.clone() });
            self.positions.push(position);
        }
    }

    /// Returns the part with this step, and the positions of its commands.
    pub(crate) fn into_step(self, step: TransactionStep, timing: Timing) -> (Operations, Vec<u32>) {
        let terms = Terms { timing, slots: self.slots };
        let step = match &self.check {
            Some(check) => self.operations.with_check(step, terms, check),
            None => self.operations.with_terms(step, terms),
        };
        (step, self.positions)
    }

    pub(crate) fn watch(&mut self, key: &Bytes, version: u64) {
        self.operations.watched.get_or_insert_default().push((key.clone(), version));
    }
}

/// Removes the mark of `Operations::on_all_tablets` from a transaction in a spread namespace.
pub(crate) fn remove_flush_mark(transaction: &mut Operations) {
    if let Some(TransactionStep::InNamespace { namespace, .. }) = transaction.step()
        && *namespace == transaction.key.namespace
        && namespace.tag().is_none()
        && transaction.flushes_across_tablets()
    {
        transaction.all.pop();
    }
}

/// Returns whether the transaction can be divided in any ring, so that a split never changes its result.
pub(crate) fn is_divisible(transaction: &Operations) -> bool {
    let (Key { namespace, bytes }, commands) = (&transaction.key, transaction.commands());
    let is_with =
        |key: &Bytes, first: &Bytes| key == first || slot_of(namespace, key) == slot_of(namespace, first);
    let fits = |command: &Operation| {
        command.act.may_span_slots() && command.keys().all(|key| is_with(key, &command.key))
    };
    let Some(TransactionStep::InNamespace { namespace: other, .. }) = transaction.step() else {
        return commands.iter().all(|command| fits(command) || command.act.is_flush());
    };
    let Some((last, own)) = commands.split_last() else { return false };
    let watched = transaction.watched.iter().flatten().map(|(key, _)| key);
    other != namespace
        && commands.iter().all(fits)
        && last.keys().all(|key| *key == last.key)
        && own.iter().map(|command| &command.key).chain(watched).all(|key| is_with(key, bytes))
}

/// Returns the deciding tablet's part and the other parts. The transaction must be divisible. If it has a
/// flush, `flushed` must list all tablets.
pub(crate) fn divide(
    transaction: &Operations,
    tablet_of: impl Fn(&Key) -> TabletId,
    mut flushed: BTreeMap<TabletId, (u16, u16)>,
) -> (Part, Vec<Part>) {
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
    let key_of = |bytes: Bytes| Key { namespace: transaction.key.namespace.clone(), bytes };
    let deciding = tablet_of(&transaction.key);
    let own = Part { slots: flushed.remove(&deciding), ..Part::new(transaction.key.clone()) };
    let mut by_tablet = BTreeMap::from([(deciding, own)]);
    // Steps are routed by key, so try names until each tablet has one.
    for number in 0_u64.. {
        if flushed.is_empty() {
            break;
        }
        let key = key_of(format!("(flush {number})").into());
        if let Some((tablet, slots)) = flushed.remove_entry(&tablet_of(&key)) {
            by_tablet.insert(tablet, Part { slots: Some(slots), ..Part::new(key) });
        }
    }
    for (position, command) in commands.iter().enumerate() {
        if command.act.is_flush() {
            for (tablet, part) in &mut by_tablet {
                part.push_flush(if *tablet == deciding { position as u32 } else { UNANSWERED }, command);
            }
        } else {
            let key = key_of(command.key.clone());
            by_tablet.entry(tablet_of(&key)).or_insert_with(|| Part::new(key)).push(position, command);
        }
    }
    for (bytes, version) in transaction.watched.iter().flatten() {
        let key = key_of(bytes.clone());
        by_tablet.entry(tablet_of(&key)).or_insert_with(|| Part::new(key)).watch(bytes, *version);
    }
    let own = by_tablet.remove(&deciding).expect("it was the first part");
    others.extend(by_tablet.into_values());
    (own, others)
}

/// The answers of several parts.
#[derive(Default)]
pub(crate) struct Answers {
    all: Vec<(u32, Value)>,
    pub bytes: usize,
}

impl Answers {
    pub(crate) fn add(&mut self, positions: &[u32], answers: Vec<Value>) {
        self.bytes += answers.iter().map(Value::size_bytes).sum::<usize>();
        self.all
            .extend(positions.iter().copied().zip(answers).filter(|(position, _)| *position != UNANSWERED));
    }

    pub(crate) fn first_error(&self) -> Option<&Value> {
        self.all.iter().map(|(_, answer)| answer).find(|answer| answer.error_text().is_some())
    }

    /// Returns the answers in the order of their commands.
    pub(crate) fn in_order(mut self) -> Vec<Value> {
        self.all.sort_by_key(|(position, _)| *position);
        self.all.into_iter().map(|(_, answer)| answer).collect()
    }
}
