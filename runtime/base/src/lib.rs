//! Defines the identifiers, units, text escaping and fault-injection switches that the crates of dkc share.
//!
//! This crate is at the bottom of the dependency graph. The shell (`dkc`) and the daemon both use it, so a
//! name, an address or a size is validated by the same rules wherever it is entered. The crate only parses
//! and formats. It does not resolve host names, generate UUIDs or allocate node ids. Keys and values belong
//! to `dkc-kv`, and slots and the ring map belong to `dkc-cluster`.
//!
//! ```text
//! flags, YAML files, JSON, messages between nodes
//!      │
//!      ├── ids ────▶ ClusterName, Namespace, NodeAddress, TabletId, NodeUuid, …
//!      │
//!      └── units ──▶ "2GiB" as a number of bytes, "1m30s" as a Duration
//!
//! untrusted bytes ── text ──▶ a message that is safe for a terminal
//!
//! simulation ── Mutant::set_active ──▶ thread-local switch ◀── Mutant::is_active ── product code
//! ```
//!
//! # Invariants
//!
//! - The crate performs no I/O, reads no clock and generates no random numbers.
//! - A name or a host address can only be created by parsing, which deserialisation uses too. Every value of
//!   these types is therefore well formed.
//! - Sizes and times with units are for input and display only. Messages, JSON and the files that dkc writes
//!   hold plain numbers, which earlier releases can read.
//! - Without the `mutants` feature, [`mutant::Mutant::is_active`] is a constant `false`. Deployed builds
//!   contain none of the injected bugs.
//!
//! # Where to start reading
//!
//! 1. [`ids`] defines the types that appear in nearly every signature of the other crates.
//! 2. [`ids::Namespace`] explains the two special forms of a namespace: one-slot and settings namespaces.
//! 3. [`units::Unit`] shows how the value of a parameter is parsed and printed.
//! 4. [`mutant::Mutant`] lists the bugs that the simulation must detect, which is also a good overview of the
//!    ways in which a replicated store can fail.

#![warn(missing_docs)]

pub mod ids;
mod interned;
pub mod mutant;
pub mod ordering;
pub mod prefetch;
pub mod saved_text;
pub mod text;
pub mod units;
