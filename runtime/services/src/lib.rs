//! Provides the services that a tablet's replica offers besides reads and writes: publish/subscribe, blocked
//! clients, quotas, client-side caching and scripts.
//!
//! These services need state that is not replicated, such as subscribers, waiters and Lua interpreters. That
//! state is kept in memory, mostly on the leader. `dkc-raft` owns it, reports applied entries to it, and
//! checks the leader's lease before it passes on a query. This crate knows nothing about consensus and
//! reaches its replica only through [`ServiceHost`]. `dkc-server` runs the tasks that evict keys and forward
//! key events.
//!
//! ```text
//!  caller                 module                          result
//!  ──────                 ──────                          ──────
//!  proposer ────────────► scripts ──► dkc-script ───────► effects for the log
//!                            │
//!  write admission ─────► space ────► quotas ───────────► accept, wait or refuse
//!
//!  query of a slave ────► leader_query ─┬─► pubsub ─────► messages
//!                                       └─► wait_queues ► the client's turn to pop
//!
//!  applied entry ───────► pubsub, wait_queues ──────────► wakes waiting queries
//!                ├──────► tracking ─────────────────────► invalidations to slaves
//!                ├──────► feed_buffer ──────────────────► changes for backups and standbys
//!                └──────► key_events ───────────────────► events for other tablets
//! ```
//!
//! # Terms
//!
//! - A *tablet* is a shard of the keys with its own Raft group. A *namespace* is a separate set of keys, like
//!   a Redis database.
//! - A *slave* is a proxy that sends the requests of applications to the servers. It is not a replica.
//! - The *change feed* streams a cluster's changes to *consumers*, such as backups and standby clusters.
//! - A *gap* tells a slave or a consumer that messages or changes after its position are not available.
//!
//! # Invariants
//!
//! - (P1) A slave receives every message after its position exactly once and in order, or is notified of a
//!   gap.
//! - (S1) Evaluating a script changes no data. Only its effects, applied from the log, do.
//! - A script blocks only the writes of its own tablet, and only for a limited time.
//! - A write never waits for a slave. A slow slave gets a gap or a full invalidation instead.
//! - A slave that has cached a value is notified when the value changes.
//! - (C1) A consumer of the change feed gets every change after its position, or is notified of a gap.
//! - A wait queue only decides which client is woken. The pop itself is an ordinary write.
//!
//! # Where to start reading
//!
//! 1. [`ServiceHost`] lists everything that the services need from a replica.
//! 2. [`leader_query`] shows how slaves long-poll the leader for messages and list elements.
//! 3. [`pubsub`] and [`wait_queues`] hold the state behind those queries.
//! 4. [`scripts`] runs Lua on the leader and enforces its time limits.
//! 5. [`space`] decides whether a write may add data.

pub mod changed_keys;
pub mod feed_buffer;
pub mod feed_gate;
mod host;
pub mod key_events;
pub mod leader_query;
pub mod pubsub;
pub mod quotas;
pub mod scripts;
pub mod space;
pub mod tracking;
pub mod wait_queues;

pub use host::ServiceHost;
