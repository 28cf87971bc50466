//! The administration logic of dkc: the wanted state, the observed state, and the plans that lead from one to
//! the other.
//!
//! This crate is not meant for other programs. Even so, every public item of a release keeps working.
//!
//! The *inventory* is the operator's description of hosts, clusters and slaves (the proxies that applications
//! connect to). This crate edits the inventory and compares it with facts collected from the hosts. The
//! result is a plan or a report. The crate only computes. The shell (the `dkc` crate) reads and writes the
//! files, queries the hosts, carries out the plans and prints the results.
//!
//! ```text
//!  inventory file                         hosts and daemons
//!     ↑ │ yaml                                    │ queried by the shell
//!     │ ↓                                         ↓
//!  model::Inventory ⟲ edit               observed::Observed
//!  (wanted state)                         (observed state)
//!       │                                         │
//!       └────────────────────┬────────────────────┘
//!               ┌────────────┴────────────┐
//!               ↓                         ↓
//!           planning           status, check, troubles,
//!    (steps or a refusal)           live, autoscale
//!               │                         │
//!               ↓                         ↓
//!    the shell runs the steps    reports and decisions
//! ```
//!
//! # Invariants
//!
//! - **The crate is pure.** It uses no files, sockets, clocks, random numbers or environment variables, and
//!   it prints nothing. Callers pass in the time, new UUIDs and the observed facts. The crate's `clippy.toml`
//!   forbids the usual I/O calls of the standard library.
//! - **An edit never modifies its input.** It returns a new inventory or an error. The generation increases
//!   only if something changed.
//! - **Output is deterministic.** The same inventory always gives the same inventory file and the same node
//!   configurations. Deploys rely on this when they compare digests.
//! - **A plan is bound to its inputs.** [`planning::Plan::check_fresh`] refuses a plan if the inventory's
//!   generation or the ring version has changed since the plan was made.
//! - **Every plan passes one check.** It predicts the state after each phase, and judges it by the assessment
//!   that `status` applies to the observed state. See `planning/forecast` and `situation`.
//! - **States are never guessed.** A node whose host does not answer is `unknown`, never `stopped`.
//! - **There is one diagnosis.** `status`, `check` and `top` all get their problems from [`troubles`], so
//!   they agree on whether a node is healthy.
//!
//! # Where to start reading
//!
//! 1. [`model`] and [`observed`] define the two inputs. [`yaml`] reads and writes the inventory file.
//! 2. [`edit`] implements `register`, `modify` and `unregister`. [`edit::register_cluster`] is a typical
//!    edit.
//! 3. [`render`] turns the inventory into each node's `node.yaml` and systemd unit.
//! 4. [`planning`] has one file per command. Read [`planning::Plan`], and then [`planning::deploy()`].
//! 5. [`ring_facts`] combines the servers' answers into one view of a cluster, which plans and reports share.
//! 6. [`troubles`] holds the rules that detect problems, each with advice for the operator.
//!
//! The tests in `inventory/tests/it` need no hosts. `symbolic_executor.rs` there runs a plan against an
//! [`observed::ObservedState`] value instead of real machines.

#![cfg_attr(all(doc, not(internal_docs)), doc(hidden))]
#![warn(missing_docs)]

pub mod autoscale;
pub mod backup_node;
pub mod calendar;
mod certificate_expiry;
pub mod certificates;
pub mod check;
mod comments;
mod condition;
pub mod config_drift;
pub mod cross_check;
mod divergence;
pub mod document;
mod duration;
pub mod edit;
pub mod enrolled;
pub mod error_ids;
pub mod fitted;
pub mod generation;
mod hidden;
mod listeners;
pub mod live;
pub mod liveness;
mod lock_purpose;
pub mod model;
pub mod names;
pub mod observed;
mod pair_changes;
pub mod parameters;
pub mod planning;
mod plural;
pub mod problem;
mod record;
mod released;
pub mod remedy;
pub mod render;
pub mod replicas;
pub mod ring_facts;
pub mod rollback;
pub mod scrape_config;
pub mod secrets;
pub mod show;
mod siblings;
mod situation;
pub mod sizing;
pub mod spec;
pub mod status;
pub mod system_user;
mod tolerance;
pub mod troubles;
#[doc(hidden)]
pub mod twins;
mod undeployed;
pub mod yaml;
mod yaml_limits;
mod zones;

/// The longest list of hosts, servers or slaves that a terminal shows in full. For longer lists it shows the
/// unusual entries and counts the rest.
pub const LISTED_MAX: usize = 40;

#[doc(hidden)]
pub use released::{hearing, plan, sides};
