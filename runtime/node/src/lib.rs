//! The operator-facing parts that a server and a slave have in common: configuration, control socket, logging
//! and metrics.
//!
//! A node is one `dkcd` process with its own directory. This crate lets the shell and a monitoring system
//! treat both roles alike. `dkc-server` and `dkc-slave` each implement [`control::Handler`] and pass it to
//! the listeners here. `dkcd` uses the directory lock and starts the logger.
//!
//! The crate contains no role-specific logic and does not touch user data. The syntax of `node.yaml`, the
//! control requests and the table of metrics are defined in `dkc-cluster`.
//!
//! ```text
//!  shell, `dkcd ctl`                            Prometheus
//!         | Unix socket                             | HTTP on 127.0.0.1
//!         v                                         v
//!      control ---> history ---> Handler <--- metrics_port
//!                      |         (server or slave, formats its metrics with `prometheus`)
//!                      v            |
//!               history-1.jsonl     | reload
//!                                   v
//!                node.yaml ---> config::ActiveConfig ---> logging, other subscribers
//!
//!  directory_lock   one process per directory
//!  versions         the wire and disk formats that this executable supports
//!  slave_error      the start errors of a slave
//! ```
//!
//! # Invariants
//!
//! - A reload applies completely or not at all. A setting that needs a restart never changes while the node
//!   runs.
//! - Only the node's user can open the control socket, unless its directory was set up for a group.
//! - The metrics port serves only metrics, which contain no keys or values. Its memory use is bounded for any
//!   input.
//! - At most one process holds a directory lock. The kernel releases the lock when that process exits.
//! - A node works without its history files, so they are never synced.
//!
//! # Where to start reading
//!
//! 1. [`control`] defines the `Handler` trait and the line protocol, on which the rest builds.
//! 2. [`config`] shows the two steps of a reload: validate, then apply.
//! 3. [`history`] is a small example of a handler, and wraps the handler of the role.
//! 4. [`directory_lock`] explains how the supervisor finds a running node and how a node detects an earlier
//!    crash.

pub mod config;
pub mod control;
pub mod directory_lock;
pub mod directory_metrics;
pub mod history;
pub mod logging;
pub mod metrics_port;
pub mod prometheus;
pub mod slave_error;
pub mod task_metrics;
pub mod versions;
