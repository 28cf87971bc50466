//! Tasks, clocks, files and processes for the daemon of dkc, and their simulated versions.
//!
//! The other runtime crates spawn tasks, read the time of day and draw random numbers through this crate.
//! With the feature `simulation`, those calls go to a deterministic world instead, in which a whole cluster
//! runs on one thread from one seed. The crate also has the daemon's small Linux helpers, some of which the
//! shell uses too.
//!
//! It knows nothing about Raft or commands. Connections between nodes belong to `dkc-net`, and data files to
//! `dkc-log` and `dkc-storage`. Each of those crates has its own simulated version, built on the network and
//! disks that are defined here.
//!
//! ```text
//!                       log, storage, net, raft, server, slave, ...
//!                                          |
//! +----------------------------------------+--------------------------------------------+
//! | replaceable   task, clock, random                                                   |
//! | long work     blocking, worker, retry, accept                                       |
//! | failures      fatal, crash, contain                                                 |
//! | Linux         durable_file, unix_socket, names, notify, confine, background,        |
//! |               socket_table, resident, remote_file, secrets, exec, send_queue        |
//! | measurement   activity, histogram, recent, watchdog                                 |
//! +-------------------+--------------------------------------------+--------------------+
//!                     | normal build                               | feature `simulation`
//!               tokio and Linux                   simulation: processes, disks, network
//! ```
//!
//! # Invariants
//!
//! - A simulated run is determined by its seed. The simulation accepts identities without proof, so it does
//!   not compile without debug assertions and cannot be part of a release.
//! - *T2:* one server's wrong clock does not move the time in a log, as long as the server hears from the
//!   others ([`clock::agreed`]).
//! - *D2:* a disk error ends the process and is never retried ([`fatal`]).
//! - A panic ends the process, unless it happens inside [`contain::catch`].
//! - [`durable_file::replace`] leaves either the old or the new content, even after a power cut.
//!
//! # Where to start reading
//!
//! 1. [`task`] is short, and shows how a module switches between the real and the simulated version.
//! 2. [`blocking`] explains how a task does long work without delaying heartbeats.
//! 3. [`clock`] has the time of day, the cluster's agreed time and the detection of suspended hosts.
//! 4. [`fatal`] lists the ways in which the daemon exits, with their statuses.
//! 5. `simulation/mod.rs` lists what the simulation replaces, and what it does not cover.

// A simulation accepts identities without proof. Only tests enable it, and they keep debug assertions on.
#[cfg(all(feature = "simulation", not(debug_assertions)))]
compile_error!("the feature `simulation` is for tests only and not allowed in a release build");

pub mod accept;
pub mod activity;
pub mod background;
pub mod blocking;
pub mod clock;
pub mod concurrent;
pub mod confine;
pub mod contain;
#[cfg(feature = "testing")]
pub mod counting_allocator;
#[cfg(not(feature = "simulation"))]
pub mod crash;
pub mod durable_file;
pub mod exec;
pub mod fatal;
pub mod histogram;
pub mod host;
pub mod names;
pub mod notify;
pub mod random;
pub mod recent;
pub mod remote_file;
pub mod resident;
pub mod retry;
pub mod secrets;
pub mod send_queue;
#[cfg(feature = "simulation")]
pub mod simulation;
#[cfg(any(test, feature = "testing"))]
pub mod small_disk;
pub mod socket_table;
pub mod ssh_masters;
pub mod task;
pub mod unix_socket;
pub mod warm_threads;
pub mod watchdog;
pub mod worker;
