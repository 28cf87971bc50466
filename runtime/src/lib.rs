//! The daemon `dkcd`, which runs one node of a dkc cluster as either a server or a slave.
//!
//! Servers store the data and replicate it with Raft. A slave is a proxy that runs beside applications and
//! speaks the Redis and memcached protocols. This crate is only the process around them: the command line,
//! the start sequence, a supervisor, and joining a cluster with a token. The `dkc` executable links it and
//! calls [`main_from`], so the shell can deploy itself as the daemon.
//!
//! # The crates in `runtime/`
//!
//! The crate `dkc-NAME` is in `runtime/NAME`. A crate depends only on crates in lower rows. The last column
//! omits dependencies that follow from the listed ones.
//!
//! ```text
//!  crate     purpose                                             depends on
//!  --------  --------------------------------------------------  -------------------------------
//!  dkcd      command line, supervisor, start of either role      server, slave
//!  server    server role: holds replicas, carries out changes    raft, router, node
//!  slave     slave role: the proxy for applications              router, node, memcache, script
//!  raft      one Raft group, built on openraft                   log, storage, services
//!  services  pub/sub, blocked clients, quotas, caching, scripts  net, script
//!  router    sends a request to its tablet's leader, retries it  net, tablet
//!  node      configuration, control socket, logging, metrics     net
//!  net       authenticated connections and certificates          platform
//!  log       the Raft log that all groups of a server share      platform
//!  storage   the state store: applied rows of all replicas       platform, tablet
//!  platform  tasks, clocks and files, real or simulated          cluster
//!  script    the Lua sandbox                                     tablet
//!  ----------------------------------- no I/O below this line ----------------------------------
//!  tablet    state machine of a tablet, Redis data types         resp
//!  resp      the Redis protocol and its commands                 cluster
//!  memcache  the memcached protocols                             cluster
//!  cluster   ring, meta state, configuration, wire protocol      kv
//!  kv        key-value commands, replies and their encodings     base
//!  base      identifiers, units, text and test mutants
//! ```
//!
//! Two more crates serve only the shell: `archive` reads and writes exports and backups, and `load` is the
//! load generator. `runtime/fuzz` contains the fuzz targets. A write passes through the crates in this order:
//!
//! ```text
//!  application -> slave -> router -> net ==TLS==> server -> raft -+-> log       (append, sync)
//!                   |                                             +-> tablet    (apply)
//!             resp, memcache                                      +-> storage   (store rows)
//! ```
//!
//! # Invariants
//!
//! - Only one daemon runs in a directory, and only if the data has the node UUID of the configuration.
//! - A server that is marked as removed (M3) or as rolled back (D4) does not start.
//! - The supervisor restarts a failed daemon, unless its exit status is 78 (invalid configuration).
//! - A joining slave stores its key before it contacts a server, so a retry does not use the token twice.
//!
//! # Where to start reading
//!
//! 1. [`cli`] lists the subcommands and builds the Tokio runtime.
//! 2. `start.rs` locks and checks the directory, then runs one of the two roles.
//! 3. [`dkc_server`] and [`dkc_slave`] contain the roles, and each has its own overview.
//! 4. [`supervise`] keeps the daemon running on hosts without systemd.
//! 5. `container/` runs a whole store or a sidecar in the foreground.

#![cfg_attr(feature = "simulation", allow(dead_code, reason = "a simulation does not start processes"))]

pub mod before_start;
pub mod cli;
#[cfg(not(feature = "simulation"))]
pub mod container;
pub mod host_size;
#[cfg(not(feature = "simulation"))]
pub mod join;
mod start;
pub mod supervise;
pub mod threads;

/// Runs `dkcd` with the arguments after the program's name.
pub fn main_from(arguments: Vec<std::ffi::OsString>) -> std::process::ExitCode {
    dkc_platform::names::keep_to_files();
    #[cfg(not(feature = "simulation"))]
    dkc_platform::crash::report_panics();
    cli::run(arguments)
}
