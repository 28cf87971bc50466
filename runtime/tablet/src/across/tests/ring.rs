//! Provides tablets in memory, and a coordinator that commits an evaluation by repeating its recorded calls.

use std::collections::BTreeMap;

use bytes::Bytes;
use dkc_base::ids::Namespace;
use dkc_cluster::ring::{ALL_SLOTS, slot_of};
use dkc_kv::channels::Message;
use dkc_kv::events::KeyEvents;
use dkc_kv::operation::{Act, Script};
use dkc_kv::{Capability, Key, Operation, Operations, Reply, VALUE_MAX_BYTES_DEFAULT, Value, Write};
use dkc_resp::Request;

use crate::across::{Call, DraftChanges, Drafts, evaluate};
use crate::apply::ApplyContext;
use crate::evaluation::{Evaluation, Host, Leader, ScriptAbort, Shortage};
use crate::operations::Step;
use crate::rows::write_changes;
use crate::{Batch, Item, Outcome, Tablet};

type Rows = BTreeMap<Vec<u8>, Bytes>;

fn words(line: &str) -> Vec<Bytes> {
    line.split_whitespace().map(|word| word.to_owned().into()).collect()
}

/// Parses a command, or a script of the form `KEY KEY: COMMAND; COMMAND`.
pub(crate) fn operation(line: &str) -> Operation {
    if let Some((keys, source)) = line.split_once(": ") {
        let (keys, source) = (words(keys), Bytes::from(source.to_owned()));
        let key = keys.first().cloned().unwrap_or_default();
        let script = Script { digest: source.clone(), source, keys, ..Script::default() };
        return Operation { key, act: Act::Script(Box::new(script)) };
    }
    match dkc_resp::request(&words(line), 1) {
        Ok(Request::Operation(operation)) => operation,
        Ok(Request::Blocking(blocking)) => blocking.operation,
        _ => panic!("{line}"),
    }
}

/// Parses an operation, or a transaction whose operations are separated by `|`.
pub(crate) fn request(namespace: &str, line: &str) -> Operations {
    let all: Vec<Operation> = line.split('|').map(operation).collect();
    let key = Key { namespace: namespace.parse().unwrap(), bytes: all[0].key.clone() };
    Operations { key, watched: (all.len() > 1).then(Vec::new), all }
}

/// A leader whose scripts return the answers of all their commands.
#[derive(Default)]
pub(crate) struct Lines(pub Option<Shortage>);

impl Leader for Lines {
    fn run(&self, _: &Namespace, script: &Script, host: &mut dyn Host) -> Result<Value, ScriptAbort> {
        let lines = std::str::from_utf8(&script.source).unwrap().split(';');
        lines.map(|line| host.call(&words(line))).collect::<Result<_, _>>().map(Value::Array)
    }

    fn receivers(&self, _: &Namespace, _: &Message) -> u64 {
        0
    }

    fn takes_more(&self, _: &[Item]) -> bool {
        true
    }

    fn shortage(&self, _: &Namespace) -> Option<Shortage> {
        self.0.clone()
    }
}

fn open(rows: &Rows) -> Tablet {
    Tablet::open(rows, VALUE_MAX_BYTES_DEFAULT, ALL_SLOTS).unwrap()
}

/// Three tablets. A clone serves as the drafts of an attempt.
#[derive(Clone, Default)]
pub(crate) struct Ring {
    tablets: [Rows; 3],
    pub now_ms: u64,
    /// The key events by channel. The order between keys is not defined across tablets.
    pub events: BTreeMap<Bytes, Vec<Bytes>>,
    pub recorded: Vec<(Namespace, Call, Value)>,
    pub rounds: usize,
    pub requires_space: bool,
    changes: DraftChanges,
}

impl Ring {
    pub(crate) fn new(namespaces: &[&str]) -> Ring {
        let mut ring = Ring { now_ms: 1000, ..Ring::default() };
        let events = KeyEvents::parse(b"KAn", 0).unwrap();
        for place in 0..ring.tablets.len() {
            for namespace in namespaces {
                ring.apply(place, Write::Notify { namespace: namespace.parse().unwrap(), events });
            }
        }
        ring
    }

    fn place_of(&self, namespace: &Namespace, key: &[u8]) -> usize {
        usize::from(slot_of(namespace, key).0) % self.tablets.len()
    }

    fn collect_events(&mut self, mut tablet: Tablet) {
        for published in tablet.take_published() {
            self.events.entry(published.message.channel).or_default().push(published.message.payload);
        }
    }

    fn apply(&mut self, place: usize, write: Write) -> Reply {
        let rows = &mut self.tablets[place];
        let mut tablet = open(rows);
        let item = Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write };
        let batch = Batch { now_ms: self.now_ms, epoch: 1, items: vec![item] };
        let mut evaluated = Evaluation::new(&tablet, &batch, 1).run(&*rows, &batch, &Lines(None)).unwrap();
        tablet.start_with_next_batch(Capability::LargeElements);
        let (mut outcomes, changes) = tablet.apply(&*rows, &evaluated.batch).unwrap();
        write_changes(rows, changes);
        self.collect_events(tablet);
        match (evaluated.large_answers.remove(0), outcomes.remove(0)) {
            (Some(answer), _) => Reply::Value(answer),
            (None, Outcome::Reply(reply)) => reply,
            other => panic!("{other:?}"),
        }
    }

    /// Applies a write on the ordinary path.
    pub(crate) fn write(&mut self, write: Write) -> Reply {
        self.apply(self.place_of(write.namespace(), &write.key().unwrap().bytes), write)
    }

    pub(crate) fn in_one_slot(&mut self, request: Operations) -> Value {
        let Reply::Value(answer) = self.write(Write::Operations(Box::new(request))) else {
            panic!("no value")
        };
        answer
    }

    /// Runs an operation as a draft or a part does.
    pub(crate) fn step(
        &mut self,
        namespace: &Namespace,
        operation: &Operation,
    ) -> Result<Value, ScriptAbort> {
        assert!(operation.keys().all(|key| slot_of(namespace, key) == slot_of(namespace, &operation.key)));
        assert!(
            !matches!(operation.act, Act::Script(_) | Act::Namespace(_)) && !operation.act.has_patterns()
        );
        let place = self.place_of(namespace, &operation.key);
        let rows = &mut self.tablets[place];
        let mut tablet = open(rows);
        let (position, bytes) = (tablet.position(), tablet.size_bytes());
        let ran = crate::erased_rows::with_any_rows(&*rows, |rows| {
            let own = tablet.own(rows);
            let mut context = ApplyContext::new(&mut tablet, &own);
            context.move_clock(self.now_ms);
            let step = context.command(namespace, operation)?;
            Ok((step, context.finish()))
        });
        let (step, changes) = ran.unwrap();
        write_changes(rows, changes);
        self.changes.writes += tablet.position() - position;
        self.changes.growth_bytes += tablet.size_bytes() as i64 - bytes as i64;
        self.collect_events(tablet);
        match step {
            Step::Answer(answer) => Ok(answer),
            Step::Abort(error) => Err(ScriptAbort(error.error_text().unwrap())),
        }
    }

    /// Evaluates a request, and returns its result and its drafts.
    pub(crate) fn attempt(&self, request: &Operations, leader: &Lines) -> (Result<Value, ScriptAbort>, Ring) {
        let mut drafts = Ring { changes: DraftChanges::default(), ..self.clone() };
        (evaluate(request, &mut drafts, leader), drafts)
    }

    /// Repeats the recorded calls, and keeps their changes if the used parts of all answers are the same.
    pub(crate) fn commit(&mut self, drafts: &Ring) -> bool {
        let mut next = self.clone();
        let is_same = drafts.recorded.iter().all(|(namespace, Call { operation, answer_use }, first)| {
            next.step(namespace, operation)
                .is_ok_and(|again| answer_use.part_of(&again) == answer_use.part_of(first))
        });
        if is_same {
            *self = next;
        }
        is_same
    }

    pub(crate) fn across(&mut self, request: &Operations) -> Value {
        let (result, drafts) = self.attempt(request, &Lines(None));
        assert!(result.is_err() || self.commit(&drafts), "{request:?}");
        result.unwrap_or_else(|abort| Value::error(abort.0))
    }
}

impl Drafts for Ring {
    fn run(&mut self, namespace: &Namespace, calls: Vec<Call>) -> Result<Vec<Value>, ScriptAbort> {
        self.rounds += 1;
        let mut answers = Vec::new();
        for call in calls {
            let answer = self.step(namespace, &call.operation)?;
            // An answer that must not be used is hidden.
            answers.push(call.answer_use.part_of(&answer).cloned().unwrap_or(Value::Nil));
            self.recorded.push((namespace.clone(), call, answer));
        }
        Ok(answers)
    }

    fn forget(&mut self, count: usize) {
        let forgotten = self.recorded.split_off(self.recorded.len() - count);
        assert!(forgotten.iter().all(|(_, call, _)| !call.operation.act.is_write()));
    }

    fn require_space(&mut self) {
        self.requires_space = true;
    }

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn changes(&self) -> DraftChanges {
        self.changes
    }
}
