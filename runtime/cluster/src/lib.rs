//! Defines the shared state of a dkc cluster and the formats in which its nodes communicate, without any I/O.
//!
//! Servers, slaves (the proxies beside applications) and the admin shell must agree on where a key is stored,
//! who the members are, and what each message and configuration file means. This crate holds those
//! definitions as plain data and pure functions, so the shell can predict a change with the same code that
//! the servers use to apply it. It does not run Raft, open sockets or copy replicas. `dkc-raft` replicates
//! the meta state, `dkc-net` carries the frames, and the drivers in `dkc-server` carry out merges and splits.
//!
//! ```text
//! admin shell ── control, call (JSON), member (text commands) ──► server
//!      │                                                            │ proposes a MetaCommand
//!      │ writes node.yaml                                           ▼
//!      ▼                                               meta: MetaState::apply
//!   config                                              │                  │
//!                                                       │ maintains        │ MetaState::steps
//!                                                       ▼                  ▼
//! slave ◄── wire (frames over TLS) ──────────── ring: RingMap       drivers (dkc-server)
//!                                       key ► slot ► tablet ► servers
//! ```
//!
//! The other modules cover identity ([`certificate`], [`token`]), recovery ([`lineage`], [`salvage`]),
//! upgrades ([`versions`]) and monitoring ([`metrics`](mod@metrics)).
//!
//! # Terms
//!
//! - A *merge* moves replicas between servers after the members have changed. It does not join tablets.
//!   SERVICEIN and SERVICEOUT mark a member as joining or leaving, MERGE copies the replicas, and COMPMERGE
//!   makes the copies voters. With *automerge*, the cluster issues the last two itself.
//! - These command names come from *CHMPX*, the cluster layer of k2hdkc, which dkc succeeds.
//! - A *pair* is a listener of a slave. Its *upstream* is a memcached or Redis from which it migrates keys.
//! - The *node port* is the TLS port on which a server accepts other nodes.
//!
//! # Invariants
//!
//! - The crate does no I/O, reads no clock and draws no random numbers. Times and new ids are arguments.
//! - A key's slot never changes, and the tablets of a ring map cover every slot exactly once.
//! - Placement is deterministic, so all servers and the shell compute the same result.
//! - (M2) At most one membership operation holds the lock. Other membership changes are refused meanwhile.
//! - (M3) A removed server can never register again, and its node id is never reused.
//! - (M4) Members change only through the meta group's log, so an isolated server cannot change them.
//! - (M6) A merge removes no replica before all new replicas have caught up.
//! - (A1) A token with n uses enrols at most n slaves.
//! - Released formats stay readable. Postcard encodes fields and variants by position, so never reorder them
//!   in a type that is stored or sent.
//!
//! # Where to start reading
//!
//! 1. [`ring::RingMap`], because nearly every other type refers to its members and tablets.
//! 2. [`meta::MetaCommand`] and [`meta::MetaState::apply`], which define every change of that map.
//! 3. `meta/merge.rs`, which shows how replicas move in steps that survive a crash.
//! 4. [`wire`], for the requests that slaves and servers exchange.
//! 5. [`config::NodeConfig`] and [`control::ControlRequest`], the two interfaces between the shell and a
//!    node.

#![warn(missing_docs)]

pub mod backup_node;
pub mod certificate;
pub mod config;
pub mod control;
pub mod feed;
pub mod layout;
pub mod lineage;
pub mod member;
pub mod meta;
pub mod metrics;
pub mod promotion;
pub mod ring;
pub mod salvage;
pub mod scrape_targets;
pub mod token;
pub mod versions;
pub mod wire;
