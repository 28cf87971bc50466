//! Counts the allocations of frequent requests in a replica with a real store, from the encoded log entry or
//! the read to the reply. Lua's allocations count too. Lower a limit when a change saves allocations.

use std::cell::RefCell;
use std::path::Path;
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::operation::{Act, Script};
use dkc_kv::{Expiry, Key, Operation, Operations, StoreMode, Write};
use dkc_platform::counting_allocator::CountingAllocator;
use dkc_script::Interpreter;
use dkc_storage::{Storage, StorageOptions};
use dkc_tablet::Item;
use dkc_tablet::evaluation::Host;
use futures::FutureExt;

use super::*;
use crate::types::{Proposal, log_id};

/// The number of requests in a batch.
pub(super) const REQUESTS: usize = 100;

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

struct LuaLeader(RefCell<Interpreter>);

impl Leader for LuaLeader {
    fn run(&self, _: &Namespace, script: &Script, host: &mut dyn Host) -> Result<Value, ScriptAbort> {
        self.0.borrow_mut().run(script, Duration::from_secs(600), host)
    }

    fn receivers(&self, _: &Namespace, _: &channels::Message) -> u64 {
        0
    }

    fn takes_more(&self, _: &[Item]) -> bool {
        true
    }
}

fn keys() -> impl Iterator<Item = Key> {
    (0..REQUESTS)
        .map(|number| Key { namespace: "{app}".parse().unwrap(), bytes: format!("key{number}").into() })
}

pub(super) fn batch_of(write: impl Fn(Key) -> Write) -> Batch {
    let item = |key| Item { session: 0, sequence: 0, answered_below: 0, is_retry: false, write: write(key) };
    Batch { now_ms: 1, epoch: 1, items: keys().map(item).collect() }
}

pub(super) fn set(key: Key) -> Write {
    Write::Store { key, mode: StoreMode::Set, flags: 0, expiry: Expiry::Never, value: "1".into() }
}

/// Applies a batch, and returns the outcome of its last write.
pub(super) fn apply(machine: &Machine, batch: &Batch) -> Outcome {
    let entry =
        Entry { log_id: log_id(1, machine.next_index()), payload: Payload::Normal(Proposal(batch.encode())) };
    let Ok(ApplyOutcome::Batch(mut outcomes)) = machine.apply(&entry) else { panic!("not applied") };
    outcomes.remove(REQUESTS - 1)
}

pub(super) fn open_machine(directory: &Path) -> Arc<Machine> {
    let tablet = TabletId(0);
    let store = Storage::open(directory, StorageOptions::default()).unwrap().tablet(tablet).unwrap();
    let bounds = TabletBounds { value_max_bytes: 1024, slots: ALL_SLOTS, node: NodeId(1) };
    Arc::new(Machine::open(tablet.group(), store, bounds).unwrap())
}

/// Runs `work` on a replica that has all keys, once to fill the caches and once to count.
fn assert_allocations(limit: usize, work: impl Fn(&Arc<Machine>)) {
    let directory = tempfile::tempdir().unwrap();
    let machine = open_machine(directory.path());
    apply(&machine, &batch_of(set));
    work(&machine);
    ALLOCATOR.take_count();
    work(&machine);
    let count = ALLOCATOR.take_count();
    println!("{count} allocations");
    assert!(count <= limit, "{count} allocations, but the limit is {limit}");
}

fn assert_read_allocations(keys_count: usize, limit: usize) {
    let reads: Vec<Read> = keys().take(keys_count).map(|key| Read::Get { key }).collect();
    assert_allocations(limit, |machine| {
        let found = machine.read_aside(reads.iter().map(|read| (read, 1)), usize::MAX, 0).now_or_never();
        assert!(matches!(found.unwrap().replies[keys_count - 1], Some(Reply::Record(_))));
    });
}

#[test]
fn a_batch_of_sets_stays_within_its_allocations() {
    let batch = batch_of(set);
    assert_allocations(250, |machine| {
        assert!(matches!(apply(machine, &batch), Outcome::Reply(Reply::Stored { .. })))
    });
}

#[test]
fn a_get_stays_within_its_allocations() {
    assert_read_allocations(1, 2);
}

#[test]
fn a_multi_get_stays_within_its_allocations() {
    assert_read_allocations(REQUESTS, 125);
}

#[test]
fn plain_gets_allocate_nothing_for_each_key() {
    let mut rows = dkc_tablet::data_rows::DataRows::new("{app}".parse().unwrap());
    keys().for_each(|key| rows.push(slot_of(&key.namespace, &key.bytes), &key.bytes));
    assert_allocations(3, |machine| {
        assert!(machine.get_from_memory(&rows, 0).unwrap().of_keys(&(0..REQUESTS)).is_some())
    });
}

#[test]
fn a_batch_of_script_calls_stays_within_its_allocations() {
    let leader = LuaLeader(Interpreter::new().unwrap().into());
    let batch = batch_of(|Key { namespace, bytes: key }| {
        let source = "return redis.call('append', KEYS[1], ARGV[1]) > 1".into();
        let script =
            Script { source, keys: vec![key.clone()], arguments: vec!["x".into()], ..Script::default() };
        Write::Operations(Box::new(Operations::one(
            namespace,
            Operation { key, act: Act::Script(Box::new(script)) },
        )))
    });
    let want = Outcome::Reply(Reply::Value(Script::answer(Value::Integer(1), Vec::new())));
    assert_allocations(5850, |machine| {
        assert_eq!(apply(machine, &machine.evaluate(&batch, &leader, false).unwrap().batch), want)
    });
}
