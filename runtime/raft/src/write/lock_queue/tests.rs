//! Tests that the lock queue starves no write, and limits its memory.

use dkc_base::ids::{NodeId, TabletId};
use dkc_cluster::config::Parameters;
use dkc_cluster::ring::ALL_SLOTS;
use dkc_kv::operation::transaction::{AttemptId, Decision};
use dkc_kv::{Expiry, Key, Operations, StoreMode};
use dkc_storage::{Storage, StorageOptions};
use dkc_tablet::{Batch, Item};
use tokio::sync::oneshot;

use super::*;
use crate::machine::TabletBounds;
use crate::respond::ReplySender;
use crate::types::{Entry, Payload, Proposal, log_id};
use crate::write::queued::QueuedWrite;
use crate::write_budget::WriteBudget;

const WRITES_PER_ENTRY: usize = 4;
const HOUR: Duration = Duration::from_secs(3_600);

struct Leader {
    queue: LockQueue,
    waiting: Vec<AdmittedWrite>,
    machine: Machine,
    _files: (Storage, tempfile::TempDir),
}

impl Leader {
    fn new() -> Leader {
        let (directory, tablet) = (tempfile::tempdir().unwrap(), TabletId(0));
        let store = Storage::open(&directory.path().join("state"), StorageOptions::default()).unwrap();
        let bounds = TabletBounds { value_max_bytes: 1 << 20, slots: ALL_SLOTS, node: NodeId(1) };
        let machine = Machine::open(tablet.group(), store.tablet(tablet).unwrap(), bounds).unwrap();
        let queue = LockQueue::new(Arc::default(), Tuning::of(&Parameters::default(), 0));
        Leader { queue, waiting: Vec::new(), machine, _files: (store, directory) }
    }

    fn send(&mut self, sequence: u64, write: Write) -> oneshot::Receiver<Answer> {
        let reservation = WriteBudget::new(0).take(write.payload_bytes()).unwrap();
        let item = Item { session: 0, sequence, answered_below: 0, is_retry: false, write };
        let ((respond, answer), until) = (ReplySender::task(), Instant::now() + HOUR);
        let queued = QueuedWrite::new(item, 1, until, respond);
        self.waiting.push(AdmittedWrite::new(queued, reservation));
        answer
    }

    fn move_ready_to_front(&mut self) -> usize {
        self.queue.move_ready_to_front(
            &mut self.waiting,
            |all| all.len().min(WRITES_PER_ENTRY),
            &self.machine,
            || 1,
        )
    }

    /// Applies the next entry, and returns the sequence numbers of its writes.
    fn next_entry(&mut self) -> Vec<u64> {
        let count = self.move_ready_to_front().min(WRITES_PER_ENTRY);
        let items = self.waiting.drain(..count).map(|queued| queued.write.item).collect();
        let batch = Batch { now_ms: 1, epoch: 1, items };
        let index = self.machine.applied().map_or(0, |applied| applied.index + 1);
        let payload = Payload::Normal(Proposal(batch.encode()));
        self.machine.apply(&Entry { log_id: log_id(1, index), payload }).unwrap();
        batch.items.iter().map(|item| item.sequence).collect()
    }
}

fn key(name: &'static str) -> Key {
    Key { namespace: Default::default(), bytes: name.into() }
}

fn set(name: &'static str, value_bytes: usize) -> Write {
    let value = vec![0_u8; value_bytes].into();
    Write::Store { key: key(name), mode: StoreMode::Set, flags: 0, expiry: Expiry::Never, value }
}

fn lock(name: &'static str) -> Write {
    let part = Operations { key: key(name), watched: Some(vec![(name.into(), 0)]), all: Vec::new() };
    let step = TransactionStep::Prepare { id: AttemptId::default(), decider: key("d"), holds_locks: false };
    Write::Operations(Box::new(part.with_step(step)))
}

fn without_part(step: TransactionStep) -> Write {
    Write::Operations(Box::new(step.at(key("d"))))
}

#[test]
fn a_backlog_of_writes_does_not_overtake_a_preparation() {
    let mut leader = Leader::new();
    drop(leader.send(0, lock("locked")));
    (1..8).for_each(|sequence| drop(leader.send(sequence, set("free", 1))));
    assert_eq!(leader.next_entry(), [1, 2, 3, 0]);
    assert_eq!(leader.next_entry(), [4, 5, 6, 7]);
}

#[test]
fn a_decision_waits_only_for_the_snapshots_that_began_before_it() {
    let mut leader = Leader::new();
    let tuning = leader.queue.tuning.clone();
    let decision = Decision { writers: vec![key("other")], ..Decision::default() };
    let decide = without_part(TransactionStep::Decide(decision));
    tuning.decisions.close(1, HOUR);
    drop(leader.send(1, decide.clone()));
    assert_eq!(leader.move_ready_to_front(), 0);
    tuning.decisions.close(2, HOUR);
    tuning.decisions.open(1);
    drop(leader.send(2, decide));
    // The proposer sifts once when it rechecks the locks, and again when it builds the entry.
    assert_eq!(leader.move_ready_to_front(), 1);
    assert_eq!(leader.next_entry(), [1]);
    tuning.decisions.open(2);
    assert_eq!(leader.next_entry(), [2]);
}

#[test]
fn parked_writes_are_limited_by_size_and_one_large_write_leaves_room() {
    let mut leader = Leader::new();
    drop(leader.send(0, lock("locked")));
    assert_eq!(leader.next_entry(), [0]);
    let sizes = [(1, PARKED_MAX_BYTES), (2, PARKED_MAX_BYTES / 2), (3, 1)];
    let answers = sizes.map(|(sequence, bytes)| leader.send(sequence, set("locked", bytes)));
    drop(leader.send(4, set("free", 1)));
    assert_eq!(leader.next_entry(), [4]);
    assert_eq!(answers.map(|mut answer| answer.try_recv().ok()), [None, None, Some(Answer::Busy)]);
    let unlock = TransactionStep::Resolve { id: AttemptId::default(), is_committed: false };
    drop(leader.send(5, without_part(unlock)));
    assert_eq!(leader.next_entry(), [5, 1, 2]);
}
