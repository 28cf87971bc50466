//! Defines the record of one run, which is the input of the checkers.
//!
//! It holds the replies to clients and operators, the observations of the running servers and the final
//! state. Timestamps come from an event counter, so no two are equal.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use dkc_base::ids::{GroupId, NodeId, TabletId};
use dkc_history::Operation;
use dkc_history::commands::History;
use dkc_history::transactions::Transaction;
use dkc_kv::operation::transaction::AttemptId;
use dkc_platform::simulation::world;
use dkc_raft::observe::ObservedBatch;

#[derive(Default)]
pub struct Record {
    events: Cell<u64>,
    pub history: RefCell<Vec<Operation>>,
    pub expiring: RefCell<Vec<ExpiryEvent>>,
    pub queue: RefCell<Vec<QueueEvent>>,
    pub flushable: RefCell<Vec<FlushEvent>>,
    pub journal: RefCell<Journal>,
    pub pipelines: RefCell<Pipelines>,
    pub transactions: RefCell<Vec<Transaction>>,
    pub commands: RefCell<History>,
    /// The parts and commit records that remained after healing.
    pub unfinished: RefCell<Vec<UnfinishedTransactions>>,
    /// The first violation that a workload has found by itself. It starts with the label of its guarantee.
    pub violation: RefCell<Option<String>>,
    pub locks: RefCell<Vec<Lock>>,
    pub isolated_changes: RefCell<Vec<IsolatedChange>>,
    pub comebacks: RefCell<Vec<RejoinAttempt>>,
    pub new_voters: RefCell<Vec<NewVoter>>,
    pub put_backs: RefCell<Vec<DiskRollback>>,
    pub applied: RefCell<Vec<ObservedBatch>>,
    pub last: RefCell<Option<FinalState>>,
    /// The reason why the run did not complete, for example because the cluster did not converge after the
    /// faults.
    pub unrest: RefCell<Option<String>>,
    /// The message of a server that panicked or stopped because of a broken invariant.
    pub failure: RefCell<Option<String>>,
    pub counts: RefCell<BTreeMap<&'static str, u64>>,
}

impl Record {
    /// Returns a new timestamp, greater than all earlier ones.
    pub fn now(&self) -> u64 {
        self.events.set(self.events.get() + 1);
        self.events.get()
    }

    /// Records a violation with the simulated time, unless there is an earlier one.
    pub fn violate(&self, text: String) {
        let seconds = world().elapsed().as_secs_f64();
        self.violation.borrow_mut().get_or_insert_with(|| format!("{text} (at {seconds:.3} s)"));
    }

    pub fn count(&self, text: &'static str) {
        *self.counts.borrow_mut().entry(text).or_default() += 1;
    }
}

/// The prepared parts and the commit records of one replica.
pub struct UnfinishedTransactions {
    pub node: NodeId,
    pub group: GroupId,
    pub parts: Vec<AttemptId>,
    pub commits: Vec<AttemptId>,
}

/// A call on a key whose values expire. Each value is written only once.
#[derive(Debug, Clone)]
pub struct ExpiryEvent {
    pub key: u32,
    pub begin: u64,
    pub end: u64,
    pub call: ExpiringCall,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExpiringCall {
    Stored(u64),
    Found(u64),
    NotFound,
}

/// The history of the counter that both scripts and plain writes increment.
#[derive(Debug, Default)]
pub struct Journal {
    /// The counter values that were returned to clients, each with its call id if a script produced it.
    pub answered: Vec<(u64, Option<u64>)>,
    /// The messages that the subscriber received, split at each reported gap.
    pub received: Vec<Vec<u64>>,
    /// The counter values and call ids in the stream at the end of the run.
    pub entries: Option<Vec<(u64, u64)>>,
}

/// The pipelines of all clients.
#[derive(Debug, Default)]
pub struct Pipelines {
    /// The steps of each pipeline, without the reads that failed.
    pub sent: Vec<Vec<PipelineStep>>,
    /// The appended pieces that each key holds at the end of the run.
    pub last: BTreeMap<u32, Vec<u64>>,
}

#[derive(Debug)]
pub enum PipelineStep {
    /// `is_applied` is `None` if the client was told that the outcome is unknown.
    Append {
        key: u32,
        piece: u64,
        is_applied: Option<bool>,
    },
    Read {
        key: u32,
        pieces: Vec<u64>,
    },
}

impl PipelineStep {
    pub fn key(&self) -> u32 {
        let (PipelineStep::Append { key, .. } | PipelineStep::Read { key, .. }) = self;
        *key
    }
}

/// A call on the list that serves as a queue.
#[derive(Debug, Clone)]
pub struct QueueEvent {
    pub begin: u64,
    pub end: u64,
    pub call: QueueCall,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueCall {
    Pushed(u64),
    PushUnknown(u64),
    Popped(Option<u64>),
    PopUnknown,
    Seen(Vec<u64>),
}

/// A call in the namespace that is flushed.
#[derive(Debug, Clone)]
pub struct FlushEvent {
    pub begin: u64,
    pub end: u64,
    pub call: FlushableCall,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FlushableCall {
    Stored {
        number: u64,
        value: u64,
    },
    StoreUnknown {
        number: u64,
        value: u64,
    },
    Found {
        number: u64,
        value: u64,
    },
    NotFound {
        number: u64,
    },
    /// A flush. `is_done` is true if every tablet has acknowledged it.
    Flushed {
        is_done: bool,
    },
    Listed(Vec<u64>),
}

/// One period in which an operator held the lock for membership operations.
#[derive(Debug, Clone)]
pub struct Lock {
    pub operator: u64,
    /// When the grant was acknowledged, and when the release was requested. The operator certainly held the
    /// lock in between.
    pub held: (u64, u64),
    /// When the lock was requested. The operator certainly did not hold it earlier.
    pub requested_at: u64,
}

/// A membership change that was requested from an isolated server.
#[derive(Debug, Clone)]
pub struct IsolatedChange {
    pub node: NodeId,
    pub word: &'static str,
    pub is_done: bool,
}

/// The result of an attempt to bring back a removed node or to reuse its identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RejoinAttempt {
    /// The removed node's UUID was submitted for registration again.
    Registered { is_taken: bool },
    /// A new node asked for the removed node's id.
    IdRequested { is_taken: bool },
    /// The removed node was started with its old disk, and connected to a server that knows of the removal.
    Connected { to: NodeId },
    /// At the end of the run, a member regarded the removed node as the leader of a tablet.
    Leads { tablet: TabletId, in_the_eyes_of: NodeId },
}

/// The start of a server whose disk was rolled back to an older image.
#[derive(Debug, Clone)]
pub struct DiskRollback {
    pub node: NodeId,
    /// The image lacks synced writes that another server, the witness, has had time to learn about.
    pub has_forgotten: bool,
    /// The image has all the writes that the disk had synced before the rollback.
    pub has_lost_nothing: bool,
    /// The witness kept running the whole time.
    pub is_witnessed: bool,
    /// The server refused to run and stopped itself.
    pub is_refused: bool,
    /// The server's vote or last log entry has changed since it started from the image.
    pub has_promised: bool,
}

/// A replica that became a voter, and whether it had any data of the tablet at that moment.
#[derive(Debug, Clone)]
pub struct NewVoter {
    pub tablet: TabletId,
    pub node: NodeId,
    pub has_state: bool,
}

/// The state of the cluster after all faults were repaired.
#[derive(Debug, Clone, Default)]
pub struct FinalState {
    /// The replicas of each tablet.
    pub tablets: BTreeMap<TabletId, Vec<Replica>>,
    pub replicas_wanted: usize,
    pub meta: Vec<Replica>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Replica {
    pub node: NodeId,
    pub applied: u64,
    pub state_hash: u64,
    /// Whether the ring map lists this replica.
    pub is_listed: bool,
    /// How far the clock of a tablet's log is ahead of the true time.
    pub clock_ahead_ms: i64,
}
