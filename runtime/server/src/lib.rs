//! The server role of dkc, which holds replicas, answers requests for them, and carries out changes of the
//! ring.
//!
//! `dkcd` starts a server through [`ServerProcess`], and the simulation starts the same code through
//! [`RunningServer`]. The crate connects the lower crates and runs the background loops. It leaves consensus
//! to `dkc-raft`, the execution of commands to `dkc-tablet`, and the placement of data to `dkc-cluster`.
//!
//! ```text
//!    slaves, other servers            shell                  meta state, timers
//!             | TLS                     | Unix socket                |
//!             v                         v                            v
//!         node_port/                control/                     drivers/
//!    requests, Raft messages    status, membership,     merges, splits, persistence, ...
//!             |                  export, backup                      |
//!             +-------------------------+----------------------------+
//!                                       v
//!             state/   ring map, liveness, meta group, replicas (one Raft group each)
//!                                       v
//!             disk/    shared Raft log, state store, lineage
//! ```
//!
//! # Terms
//!
//! The cluster:
//!
//! - A *node* is one `dkcd` process. A *server* stores data. A *slave* is a proxy for applications, not a
//!   replica. The *shell* is the operator's command, `dkc`. A *release* is a version of dkc, and its *wire
//!   version* says which messages it understands.
//! - Keys hash to *slots*. A *tablet* is a range of slots with its own Raft group. The *ring map* lists the
//!   servers, and each tablet's replicas, *preferred leader* and *epoch*. The epoch rises when the tablet's
//!   voters or slots change, which exposes requests that were routed with an old map.
//! - The *meta group* is the Raft group that stores the *meta state*: the ring map, the join tokens and the
//!   running changes. Up to three servers are its voters, and all others are learners (non-voting members).
//! - A *merge* moves replicas between servers, with one *move* for each affected tablet. It does not join
//!   tablets. A *split* divides a *parent* tablet and creates a *child*. A shell holds the *operation lock*
//!   in the meta state while it changes the members.
//! - The *node port* is the TLS port for other nodes. The *control socket* is the Unix socket for the shell.
//!   A machine *enrols* as a slave by exchanging a *join token* for a certificate.
//!
//! Other servers:
//!
//! - A server stays connected to its *peer set*. In a *small ring*, of up to 16 servers, that is all servers,
//!   and all count as its *partners*. In a *large ring*, it is the partners, which share a tablet with it,
//!   and the voters of the meta group. These voters connect to all servers, and report on them in *gossip*.
//! - A `PeerControl` is a message between servers outside Raft.
//! - A server *declines* leadership when it is about to stop or its disk is full. The others then treat it as
//!   *draining*, and transfer no leadership to it.
//! - An idle group *hibernates*, which stops its Raft timers. A periodic *beat* from the leader's server
//!   replaces its heartbeats.
//! - The *agreed time* is the median of the servers' clocks.
//! - A *driver* is a background loop. A *round* or *poll* is one iteration of it.
//!
//! The disk:
//!
//! - All groups of a server share one Raft log and one *state store*. Applied writes collect in the store's
//!   *memtable* until an *ingestion* writes them to its files. The log can then be *purged* of their entries.
//! - A disk is *full* when its free space is below a reserve. With still less space it is *short*, and the
//!   server accepts no log entries with data.
//! - A *run* of a server is one start of it. The *lineage* records the runs and log ends of this and other
//!   servers. The *rollback check* uses it to detect a server that was restored from an old disk image.
//! - A *vote floor* is the last vote and log position of a dropped replica. It keeps the server from helping
//!   to elect a leader that lacks entries which that replica acknowledged.
//!
//! Backups and standbys:
//!
//! - A *cut* is a consistent snapshot of all tablets at one moment.
//! - The *change feed* is the stream of a cluster's changes, and a *consumer* reads it. A *marker* is a
//!   position in the feed that matches a state that the whole cluster really had. A *gap* is a range of
//!   changes that a consumer needs and the servers no longer have.
//! - A *standby* is a read-only cluster that follows the feed of its *primary*. Each is the other's *partner
//!   cluster*. A *promotion* makes the standby the primary, and a *fenced* former primary refuses all reads
//!   and writes.
//! - In `standby/`, *the driver* is the server that leads the tablet with slot 0. Its *note* is its durable
//!   state, and an *order* is a stored request, for example to change the cluster's role. The driver *stages*
//!   each *batch* of changes (stores it durably in a reserved namespace) before it applies the batch.
//!
//! # Parts
//!
//! [`server::Server`] creates the following parts. Each uses only parts from earlier rows or its own row.
//!
//! | part | responsibility |
//! |---|---|
//! | `LocalNode`, `KnownRing` | this node's identity and parameters, and the newest ring map it has seen |
//! | `Disk` | the shared log, the state store, the lineage (a record of server starts) and the free space |
//! | `MetaGroup`, `Replicas` | the open Raft groups, and proposals to the meta group |
//! | `Liveness`, `ServerLoads`, `Gossip` | which other servers are up, and their load |
//! | `Clocks`, `HealthMonitor` | the clocks of other servers, and disk and network health |
//! | `RollbackCheck` | the rollback check, which decides when this server may participate in Raft |
//! | `Leadership` | leadership transfers, for balance and before a stop |
//! | `Bootstrapper`, `MetaFollower` | bootstrap, and opening and dropping replicas to match the ring map |
//! | `MergeDriver`, `SplitDriver` | moving replicas and splitting tablets |
//! | `Persister`, `Hibernator`, `ReplicaChecks` | log purging, idle groups and replica comparison |
//! | `ConsistentSnapshots` | consistent snapshots for backups and exports |
//! | `Feed`, `Standby` | the change feed, and the role of a cluster that has a standby or is one |
//! | `Layouts` | moving a namespace between one slot and all slots (`layout/`) |
//! | `LockHeartbeats`, `OwnProgram` | heartbeats for the operation lock, and the executable for new slaves |
//! | `Coordinator` | committing and recovering transactions across slots (`transactions/`) |
//! | `Admission`, `Requests`, `Relays`, `NodePort` | connections and requests at the node port |
//!
//! # Invariants
//!
//! - D1: the log is purged only up to entries that the state store has made durable.
//! - D2: a server refuses writes before its disk is full.
//! - D4: a server that was restored from an old disk image exits as soon as a peer reports a later state of
//!   it. A server that drops a replica keeps its vote floor.
//! - M6: a replica is dropped only after the meta group has confirmed that it is no longer needed.
//! - B1: a backup reads all tablets as they were at one moment.
//! - C2: every marker of the change feed is a state that the cluster really had.
//! - C3, C4: a standby serves reads only from such states, and a planned promotion loses no write.
//! - N4, N5: every lock ends once its tablets have quorums. Cuts and markers have only whole transactions.
//! - Raft messages reach their group in the order in which they arrived on the connection.
//! - Progress of merges and splits is stored in Raft groups, so another leader can continue after a crash.
//!
//! # Where to start reading
//!
//! 1. `start.rs` gives the order of startup and shutdown.
//! 2. `server/mod.rs` creates the parts and lists the background loops.
//! 3. `node_port/mod.rs` and `node_port/requests.rs` take a request from the connection to its Raft group.
//! 4. `drivers/follow_meta.rs` shows how a server follows the meta state, as most drivers do.
//! 5. `drivers/merge_driver.rs` moves replicas between servers.

// The futures of the export nest deeper than the default limit of 128 allows in an optimised build.
#![recursion_limit = "256"]
#![cfg_attr(feature = "simulation", allow(dead_code, reason = "a simulation has no certificates or files"))]

mod clocks;
mod clone_check;
mod consistent_snapshot;
mod control;
mod disk;
mod drivers;
mod each_tablet;
mod feed;
mod first_start;
#[cfg(not(feature = "simulation"))]
mod formats;
mod layout;
mod lock_holders;
mod measurements;
mod node_port;
mod own_router;
mod roll_call;
mod rollback_check;
pub mod salvage;
pub mod server;
#[cfg(feature = "simulation")]
pub mod simulated;
mod standby;
mod start;
mod state;
mod transactions;

#[cfg(not(feature = "simulation"))]
pub use formats::check_formats;
pub use server::Parts;
pub use start::{RunningServer, ServerProcess, StartError};
