//! A linearizability checker for histories of operations on independent keys.
//!
//! This crate serves only the tests of dkc, and is not meant for other programs.
//!
//! The simulation and the chaos tests run dkc under faults and record each client call with its start time,
//! end time and outcome. [`check()`] reports the keys whose history is not linearizable (guarantees L1–L4 in
//! `ARCHITECTURE.md`). It also classifies each violation, for example as a lost write or a stale read.
//! The modules [`transactions`] and [`commands`] have separate checkers for requests on several keys.
//!
//! ```text
//!                      ┌─ get, set, add, cas, delete ─→ sweep over time ─────┐
//! history ─→ by key ───┤                                                     ├─→ Verdict ─→ Report
//!                      └─ increment or append ────────→ sort by position ────┘
//! ```
//!
//! # Invariants
//!
//! - Callers must write each value or list piece at most once per key, so that a read identifies the write
//!   that it saw. The initial `add 0` of a counter is the exception.
//! - Every key is absent before its first operation.
//! - A linearizable history is never reported as a violation. Registers are decided exactly. A key that is
//!   too expensive to decide is reported as [`Verdict::Undecided`], which proves nothing.
//! - The crate uses no clock, files or random numbers. Times can have any unit, but must come from one clock.
//!
//! # Where to start reading
//!
//! 1. [`Operation`] is the input, and [`Kind`] lists the possible violations.
//! 2. `tests/cases.rs` has short example histories for each kind, in the text format that [`parse`] reads.
//! 3. [`check_key`] chooses the checker for a key.
//! 4. [`is_linearizable`] is a slow, exhaustive search. Property tests compare the fast checkers with it.

mod check;
pub mod commands;
mod exact;
mod explain;
mod operation;
mod register;
mod sequence;
mod text;
pub mod transactions;
mod violation;

pub use check::{Report, check, check_key};
pub use exact::is_linearizable;
pub use operation::{Call, Operation, Outcome, Reply};
pub use text::{BadLine, parse, parse_line, write_line};
pub use violation::{Kind, Verdict, Violation};
