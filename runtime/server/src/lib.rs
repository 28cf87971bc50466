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
//! | `LockHeartbeats`, `OwnProgram` | heartbeats for the operation lock, and the executable for new slaves |
//! | `Admission`, `Requests`, `Relays`, `NodePort` | connections and requests at the node port |
//!
//! # Invariants
//!
//! - D1: the log is purged only up to entries that the state store has made durable.
//! - D2: a server refuses writes before its disk is full.
//! - D4: a server that was restored from an old disk image exits as soon as a peer reports a later state of
//!   it. A dropped replica leaves a vote floor behind.
//! - M6: a replica is dropped only after the meta group has confirmed that it is no longer needed.
//! - B1: a backup reads all tablets as they were at one moment.
//! - C2: every marker of the change feed is a state that the cluster really had.
//! - C3, C4: a standby shows only such states, and a planned promotion loses no write.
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
mod consistent_snapshot;
mod control;
mod disk;
mod drivers;
mod feed;
#[cfg(not(feature = "simulation"))]
mod formats;
mod lock_holders;
mod measurements;
mod node_port;
mod own_router;
mod peer_control;
mod roll_call;
mod rollback_check;
pub mod salvage;
pub mod server;
#[cfg(feature = "simulation")]
pub mod simulated;
mod standby;
mod start;
mod state;

#[cfg(not(feature = "simulation"))]
pub use formats::check_formats;
pub use server::Parts;
pub use start::{RunningServer, ServerProcess, StartError};
