//! Provides the tablets behind the scripted servers: the real state machine and interpreter on the real
//! storage engine, without replication.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use dkc_base::ids::{Namespace, TabletId};
use dkc_cluster::ring::{ALL_SLOTS, slot_of, tablet_ranges};
use dkc_cluster::wire::{Answer, REPLY_BOUNDED_MAX_BYTES, Request};
use dkc_kv::channels::Message;
use dkc_kv::operation::Script;
use dkc_kv::operation::transaction::TransactionStep;
use dkc_kv::{Command, Key, Operation, Operations, Reply, VALUE_MAX_BYTES_DEFAULT, Value, Write};
use dkc_router::testing::Act;
use dkc_script::Interpreter;
use dkc_storage::{Storage, StorageOptions, TabletStore};
use dkc_tablet::across::{self, Call, DraftChanges, Drafts};
use dkc_tablet::evaluation::{Evaluation, Host, Leader, ScriptAbort, Shortage};
use dkc_tablet::rows::{KIND_EXPIRY, NAMESPACE_PREFIX};
use dkc_tablet::transactions::spans_slots;
use dkc_tablet::{Batch, Changes, EntryTerms, Item, Outcome, Rows, Tablet};
use parking_lot::Mutex;
use tempfile::TempDir;

use super::counting_store::{Cost, CountedRows};
use super::{LIMIT, NOW_MS};

/// Rows move from memory into the engine after this many entries.
const INGEST_EVERY: u64 = 2_000;

pub(super) struct Store {
    state: Mutex<State>,
    interpreter: Mutex<Interpreter>,
    /// The sources of scripts by their digests. A connection sends each source only once.
    sources: Mutex<HashMap<Bytes, Bytes>>,
    storage: Storage,
    directory: Arc<TempDir>,
    value_max_bytes: usize,
    /// Whether commands use the real time instead of a fixed time.
    is_at_time_of_day: bool,
    /// The number of tablets in the ring. Only transactions across slots need it.
    tablet_count: u16,
    pub shortage: Mutex<Option<Shortage>>,
}

#[derive(Default)]
struct State {
    tablets: HashMap<TabletId, (Tablet, TabletStore)>,
    entries: u64,
    is_frozen: bool,
    data_changes: u64,
    cost: Cost,
}

impl Default for Store {
    fn default() -> Store {
        Store::with_limit(VALUE_MAX_BYTES_DEFAULT)
    }
}

impl Store {
    pub(crate) fn with_limit(value_max_bytes: usize) -> Store {
        let directory = Arc::new(TempDir::new().unwrap());
        Store {
            state: Mutex::default(),
            interpreter: Mutex::new(Interpreter::new().unwrap()),
            sources: Mutex::default(),
            storage: Storage::open(directory.path(), StorageOptions::default()).unwrap(),
            directory,
            value_max_bytes,
            is_at_time_of_day: false,
            tablet_count: 1,
            shortage: Mutex::default(),
        }
    }

    pub(crate) fn at_time_of_day() -> Store {
        Store { is_at_time_of_day: true, ..Store::default() }
    }

    pub(crate) fn with_tablets(self, tablet_count: u16) -> Store {
        Store { tablet_count, ..self }
    }

    fn now_ms(&self) -> u64 {
        if self.is_at_time_of_day { dkc_platform::clock::now_ms() } else { NOW_MS }
    }

    /// Moves all rows into the engine. From now on, writes are answered as usual but not committed, so that
    /// every command meets the same data.
    pub(crate) async fn freeze(&self) {
        self.storage.ingest().await.unwrap();
        self.state.lock().is_frozen = true;
    }

    /// Counts the entries that changed a key, an element or the counters of a namespace.
    pub(crate) fn data_changes(&self) -> u64 {
        self.state.lock().data_changes
    }

    /// The cost of the commands since the last call. Retries and the slave's requests for settings are left
    /// out.
    pub(crate) fn take_cost(&self) -> Cost {
        std::mem::take(&mut self.state.lock().cost)
    }

    /// Moves all rows from memory into the engine.
    pub(crate) async fn ingest(&self) {
        self.storage.ingest().await.unwrap();
    }

    /// Applies the empty entries with which a leader removes the elements of deleted collections.
    pub(crate) fn remove_garbage(&self) {
        let (state, now_ms) = (&mut *self.state.lock(), self.now_ms());
        for (tablet, rows) in state.tablets.values_mut() {
            while tablet.next_expiry_ms().is_some_and(|at_ms| at_ms <= now_ms) {
                let (_, changes) =
                    tablet.apply(rows, &Batch { now_ms, epoch: 1, items: Vec::new() }).unwrap();
                state.entries += 1;
                self.commit(rows, changes, state.entries);
            }
        }
    }

    fn open(&self, rows: &TabletStore) -> Tablet {
        Tablet::open(rows, self.value_max_bytes, ALL_SLOTS).unwrap()
    }

    pub(crate) fn carry_out(&self, request: &Request, tablet: TabletId) -> Act {
        if let Err(over) = request.command.check_limits(self.value_max_bytes) {
            return Act::Answer(Answer::Refused(over.to_string()));
        }
        let outcome = match request.command.operations().filter(|_| spans_slots(&request.command)) {
            Some(transaction) => {
                assert_eq!(self.tablet_of(&transaction.key), tablet, "this test needs `with_tablets`");
                Outcome::Reply(Reply::Value(self.run_across_slots(transaction)))
            }
            None => self.run_in_tablet(request, tablet),
        };
        Act::Answer(match outcome {
            Outcome::Reply(reply)
                if request.reply_is_bounded && reply.value_bytes() > REPLY_BOUNDED_MAX_BYTES =>
            {
                Answer::TooLarge { bytes: reply.value_bytes() }
            }
            Outcome::Reply(reply) => Answer::Reply(reply),
            Outcome::Unknown => Answer::Unknown,
            Outcome::NoSession => Answer::NoSession,
            Outcome::NotPrimary(mode) => panic!("{mode:?}"),
            Outcome::NotHere => panic!("every tablet has all slots"),
        })
    }

    fn tablet_of(&self, key: &Key) -> TabletId {
        let slot = slot_of(&key.namespace, &key.bytes);
        tablet_ranges(self.tablet_count).find(|(_, _, last)| slot <= *last).unwrap().0
    }

    /// Replaces a server's coordinator: checks the watched keys, and then runs each command in its tablet.
    /// It neither rolls back nor recognises a retry.
    fn run_across_slots(&self, transaction: &Operations) -> Value {
        let run = |namespace: &Namespace, bytes: &Bytes, watched, all| {
            let key = Key { namespace: namespace.clone(), bytes: bytes.clone() };
            let tablet = self.tablet_of(&key);
            let write = Write::Operations(Box::new(Operations { key, watched, all }));
            match self.run_in_tablet(&Request::new(Command::Write(write)), tablet) {
                Outcome::Reply(Reply::Value(value)) => value,
                other => panic!("{other:?}"),
            }
        };
        let has_changed = |namespace, watch: &(Bytes, u64)| {
            run(namespace, &watch.0, Some(vec![watch.clone()]), Vec::new()) == Value::NilArray
        };
        let execute = |namespace: &Namespace, command: &Operation| {
            for tablet in (0..self.tablet_count).filter(|_| command.act.is_flush()) {
                let flush = Write::Flush { namespace: namespace.clone(), after_ms: 0 };
                self.run_in_tablet(&Request::new(Command::Write(flush)), TabletId(tablet));
            }
            run(namespace, &command.key, None, vec![command.clone()])
        };
        let (own, mut commands) = (&transaction.key.namespace, transaction.commands());
        if transaction.watched.iter().flatten().any(|watch| has_changed(own, watch)) {
            return Value::NilArray;
        }
        if across::needs_evaluation(transaction) {
            let mut drafts = DirectDrafts { execute: &execute, now_ms: self.now_ms() };
            return across::evaluate(transaction, &mut drafts, self)
                .unwrap_or_else(|abort| Value::error(abort.0));
        }
        // The command for another namespace runs first, so that a `MOVE` that fails keeps its source.
        let mut last_answer = None;
        if let Some(TransactionStep::InNamespace { namespace, must_be_absent }) = transaction.step()
            && namespace != own
        {
            let last = commands.split_off_last().expect("a command for the other namespace");
            if *must_be_absent && has_changed(namespace, &(last.key.clone(), 0)) {
                return Value::NilArray;
            }
            match execute(namespace, last) {
                error if error.error_text().is_some() => return error,
                answer => last_answer = Some(answer),
            }
        }
        Value::Array(commands.iter().map(|command| execute(own, command)).chain(last_answer).collect())
    }

    fn run_in_tablet(&self, request: &Request, tablet: TabletId) -> Outcome {
        let state = &mut *self.state.lock();
        let (tablet, rows) = state.tablets.entry(tablet).or_insert_with(|| {
            let rows = self.storage.tablet(tablet).unwrap();
            let mut tablet = self.open(&rows);
            tablet.start_with_next_batch(dkc_kv::Capability::BASELINE);
            let start = Batch { now_ms: self.now_ms(), ..Batch::default() };
            state.entries += 1;
            self.commit(&rows, tablet.apply(&rows, &start).unwrap().1, state.entries);
            (tablet, rows)
        });
        let (counted, mut ignored) = (CountedRows::new(rows), Cost::default());
        let is_on_settings = request.command.key().is_some_and(|key| key.namespace.is_settings());
        let cost = if is_on_settings || request.is_retry { &mut ignored } else { &mut state.cost };
        match &request.command {
            Command::Read(read) => {
                let reply = tablet.read(&counted, read, 1).unwrap().expect("all slots");
                cost.add_reads(&counted);
                Outcome::Reply(reply)
            }
            Command::Write(write) => {
                let Request { session, sequence, answered_below, is_retry, .. } = *request;
                let item = Item { session, sequence, answered_below, is_retry, write: write.clone() };
                let batch = Batch { now_ms: self.now_ms(), epoch: 1, items: vec![item] };
                let unlogged = tablet.outcomes_without_effect(&*rows, &batch).unwrap();
                let (outcome, changes, needs_entry) = self.apply(tablet, &counted, batch);
                // Every test of the slave checks that a write which a leader would not log changes nothing.
                if let Some(outcomes) = &unlogged {
                    assert_eq!((&outcomes[0], changes_data(rows, &changes)), (&outcome, false), "{write:?}");
                }
                cost.entries += u64::from(needs_entry && unlogged.is_none());
                cost.add_reads(&counted);
                cost.add_writes(&changes);
                state.data_changes += u64::from(changes_data(rows, &changes));
                if state.is_frozen {
                    *tablet = self.open(rows);
                } else {
                    state.entries += 1;
                    self.commit(rows, changes, state.entries);
                }
                outcome
            }
        }
    }

    /// Applies a batch of one write, and also returns false if its evaluation needs no log entry.
    fn apply(
        &self,
        tablet: &mut Tablet,
        rows: &CountedRows<'_>,
        mut batch: Batch,
    ) -> (Outcome, Changes, bool) {
        let (needs_evaluation, mut large_answer) = (batch.items[0].needs_evaluation(), None);
        tablet.set_terms(EntryTerms {
            value_max_bytes: self.value_max_bytes,
            has_budget: true,
            starts: None,
        });
        let mut needs_entry = true;
        if needs_evaluation {
            let mut evaluated = Evaluation::new(tablet, &batch, 0).run(rows, &batch, self).unwrap();
            needs_entry = evaluated.unlogged.is_none();
            (batch, large_answer) = (evaluated.batch, evaluated.large_answers.pop().unwrap());
        }
        let (mut outcomes, changes) = tablet.apply(rows, &batch).unwrap();
        (
            large_answer.map_or(outcomes.remove(0), |answer| Outcome::Reply(Reply::Value(answer))),
            changes,
            needs_entry,
        )
    }

    fn commit(&self, rows: &TabletStore, changes: Changes, index: u64) {
        rows.commit(changes, Bytes::from(index.to_string()), None).unwrap();
        if index.is_multiple_of(INGEST_EVERY) {
            let (storage, directory) = (self.storage.clone(), self.directory.clone());
            tokio::spawn(async move {
                storage.ingest().await.unwrap();
                drop(directory);
            });
        }
    }
}

/// Applies the calls of an evaluation at once.
struct DirectDrafts<'e> {
    execute: &'e dyn Fn(&Namespace, &Operation) -> Value,
    now_ms: u64,
}

impl Drafts for DirectDrafts<'_> {
    fn run(&mut self, namespace: &Namespace, calls: Vec<Call>) -> Result<Vec<Value>, ScriptAbort> {
        Ok(calls.iter().map(|call| (self.execute)(namespace, &call.operation)).collect())
    }

    fn forget(&mut self, _: usize) {}

    fn require_space(&mut self) {}

    fn now_ms(&self) -> u64 {
        self.now_ms
    }

    fn changes(&self) -> DraftChanges {
        DraftChanges::default()
    }
}

/// The clock, the version counter and the sessions change with every entry, and do not count as data.
fn changes_data(rows: &TabletStore, changes: &Changes) -> bool {
    let is_data = |row: &[u8]| {
        (row[0] >= KIND_EXPIRY && !dkc_tablet::is_row_of_session(row)) || row.starts_with(NAMESPACE_PREFIX)
    };
    changes.iter().any(|(row, value)| is_data(row) && rows.get(row).unwrap() != *value)
}

impl Leader for Store {
    fn run(&self, _: &Namespace, script: &Script, host: &mut dyn Host) -> Result<Value, ScriptAbort> {
        let source =
            self.sources.lock().entry(script.digest.clone()).or_insert(script.source.clone()).clone();
        self.interpreter.lock().run(&Script { source, ..script.clone() }, LIMIT, host)
    }

    fn receivers(&self, _: &Namespace, _: &Message) -> u64 {
        0
    }

    fn takes_more(&self, _: &[Item]) -> bool {
        true
    }

    fn shortage(&self, _: &Namespace) -> Option<Shortage> {
        self.shortage.lock().clone()
    }
}
