//! The administration logic of dkc: the wanted state, the observed state, and the plans that lead from one to
//! the other.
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
//!  model::Inventory ⟲ edit               observed::ObservedState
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
//!   that `status` applies to the observed state. See `planning/forecast` and `facts/situation`.
//! - **States are never guessed.** A node whose host does not answer is `unknown`, never `stopped`.
//! - **There is one diagnosis.** Every view of health gets its problems from [`troubles::problems_of`].
//!
//! # Folders
//!
//! Each folder uses only the ones before it. Other crates name its modules directly, as in [`model`].
//!
//! | folder | content |
//! |---|---|
//! | `words` | times, plurals, error ids and remedies |
//! | `wanted` | the inventory and its records |
//! | `facts` | the observed state, and what follows from it |
//! | `deployment` | the files of nodes, and their differences from the inventory |
//! | `edit` | changes of the inventory |
//! | `files` | the inventory's YAML, and the descriptions that `apply` reads |
//! | `planning` | the plans of commands |
//! | `reports` | `status`, `check`, `show`, `top` and `autoscale` |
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

#![warn(missing_docs)]

mod deployment;
pub mod edit;
mod facts;
mod files;
pub mod planning;
mod reports;
mod wanted;
mod wording;

pub use deployment::{config_drift, render, scrape_config};
pub use facts::{enrolled, liveness, observed, replicas, ring_facts, system_user};
pub use files::{spec, yaml, yaml_limits};
pub use reports::{
    autoscale, certificates, check, cross_check, live, rollback, show, sizing, status, troubles,
};
pub use wanted::{backup_node, fitted, generation, model, names, parameters, twins};
pub use wording::{calendar, document, error_ids, problem, remedy, secrets};

/// The longest list of hosts, servers or slaves that a terminal shows in full. For longer lists it shows the
/// unusual entries and counts the rest.
pub const LISTED_MAX: usize = 40;
