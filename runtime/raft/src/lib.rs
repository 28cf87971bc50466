//! Runs one Raft group by connecting openraft to the shared log, the state store and the network.
//!
//! A server opens one [`Group`] for each replica of a tablet that it holds, and one for the meta group.
//! openraft elects leaders and replicates the log. This crate adds write batching, leader reads, streamed
//! snapshots, hibernation and the repair of replicas. `dkc-server` decides which groups to open, and when to
//! split, move, purge or hibernate them. `dkc-tablet` defines the meaning of a tablet's entries, and
//! `dkc-cluster` defines the commands of the meta group.
//!
//! ```text
//!  writes                      reads                  messages of other servers
//!    │                           │                                │
//!    ▼                           ▼                                ▼
//!  write (queue, proposer)     read ── leader check ─┐         inbound
//!    │                           │                   ▼            │
//!    └───────────────────────────┼─────────────► openraft ◄───────┘
//!                                ▼                │      │
//!                             machine ◄── apply ──┘      ▼
//!                                │                  replication, snapshot
//!                                ▼                     │          │
//!                           dkc-storage             dkc-log    dkc-net
//! ```
//!
//! # Terms
//!
//! - A *tablet* is a range of hash *slots* with its own Raft group. Its data is stored as *rows* in the state
//!   store. A *split* moves the upper slots of a parent tablet to a new child tablet.
//! - The *meta group* stores the cluster's own state, including the *ring map*, which says where each replica
//!   is. A tablet's *epoch* rises when its voters change or it is split.
//! - A *slave* is a proxy that sends the requests of applications to the servers. It is not a replica. The
//!   answer `Busy` tells it that this attempt was not executed and may be retried.
//! - The *proposer* is the task that puts a tablet's writes into log entries. The leader *evaluates* a script
//!   before that, and logs only its effects.
//! - A *stopped* replica applies no entries, because one has failed or it is being rebuilt. It still votes
//!   and stores the log. A *hibernating* replica is idle and has switched off its timers.
//! - A *storage snapshot* is a local, read-only view of the rows. A *Raft snapshot* sends such a view to a
//!   follower. A *consistent snapshot* has one view of every tablet, all from the same moment.
//! - The *change feed* streams a cluster's changes to backups and to a *standby*, a read-only cluster that
//!   follows a *primary*. A *gap* means that changes which a consumer needs are not available.
//!
//! # Invariants
//!
//! - Every queued write is answered exactly once. If its entry may have been appended but the outcome is not
//!   known, the answer is `Unknown`.
//! - (D4) A server that has dropped a replica never helps to elect a leader that lacks entries which the
//!   dropped replica acknowledged.
//! - (D5) The rows, the applied log id and the membership of an entry are stored in one commit.
//! - (D6) A snapshot is installed completely or not at all.
//! - (L1) The leader confirms that it still leads after it has read the rows. With `read=lease` it checks
//!   its lease, and a restarted server keeps the promise on which that lease depends.
//! - (O1) The writes of a run (pipelined commands that depend on each other) share one entry and keep their
//!   order. A frame of a [`chain`] is appended only after the previous frame has been applied.
//! - (R1) All replicas apply the same entries. A replica stops at an entry that it cannot apply, and skips it
//!   only after the group has committed that decision.
//! - (S1) The effects of a script are applied to the state on which the leader evaluated it, or not at all.
//! - Only [`codec`] defines how Raft data is stored and sent. openraft's own serialisation is never used.
//!
//! # Where to start reading
//!
//! 1. [`group`] defines the handle that the server holds. Other modules add methods to it.
//! 2. `write/propose/` turns queued writes into log entries and answers them.
//! 3. [`machine`] applies committed entries and gives readers a consistent state.
//! 4. [`read`](mod@read) explains why reads are linearizable without a log entry.
//! 5. [`inbound::messages`] has the checks that run before openraft sees a message.
//! 6. [`repair`] handles replicas that have stopped or that differ from the others.
//! 7. `write/lock_queue.rs` and `read/locked.rs` make requests wait for keys that a transaction has locked.

#![cfg_attr(feature = "simulation", allow(dead_code, reason = "a simulation has no files"))]

pub mod chain;
pub mod codec;
pub mod election;
pub mod group;
mod heartbeat_timeout;
pub mod hibernate;
pub mod inbound;
#[cfg(debug_assertions)]
pub mod injected;
mod limits;
pub mod machine;
#[cfg(feature = "simulation")]
pub mod observe;
pub mod read;
pub mod repair;
pub mod replication;
pub mod respond;
mod ring_version;
mod rounds;
mod service_host;
#[cfg(feature = "simulation")]
pub mod simulated_runtime;
pub mod snapshot;
mod tuning;
pub mod types;
mod watch;
pub mod write;
mod write_budget;

pub use group::repair_state::ReplicaMessage;
pub use group::{ApplyLags, Group, GroupContext, GroupError, GroupProgress, Members};
pub use machine::skipped::SkippedEntries;
pub use machine::{Machine, TabletBounds};
pub use read::QueuedRead;
pub use repair::stopped::RepairError;
pub use replication::acknowledgements::ReplyAddress;
pub use replication::peer_set::{PeerSet, patience};
pub use replication::transport::Transport;
pub use respond::ReplySender;
pub use ring_version::RingVersionSource;
pub use tuning::Tuning;
pub use write::propose::ProposeError;
pub use write::queued::QueuedWrite;
