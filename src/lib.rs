//! The admin shell `dkc`, which deploys and operates clusters of the dkc key-value store over SSH.
//!
//! The shell runs one command, a batch or an interactive prompt. It also links the daemon: invoked as `dkcd`
//! or `dkc daemon`, the same executable runs a node, so the shell can deploy itself. The executable only
//! calls [`main()`], so that tests can use this library. A release build does not optimise it. The loops that
//! need speed are in the crates `dkc_archive` and `dkc_load`.
//!
//! A command that changes hosts compares the *inventory* (the wanted state, kept in a local directory) with
//! facts observed on the hosts. The pure crate `dkc_inventory` turns the difference into a *plan*. The shell
//! shows the plan, asks for confirmation and carries it out.
//!
//! ```text
//!  line         the program's arguments, the prompt and batches; grammar, parser and audit log
//!  commands     one module for each verb
//!  web          the server of the web page
//!  execution    the session; observe → plan → confirm → carry out → record
//!  words        arguments, names and short forms that commands share
//!  local        the inventory's directory, and the certificate authorities
//!  ui           the terminal
//!  hosts        SSH, scripts and control sockets
//!  errors       ids, exit statuses and advice
//! ```
//!
//! Each module uses only those below it.
//!
//! # Invariants
//!
//! - Modules never import each other in a cycle. A command that needs a layer above it, such as the prompt,
//!   receives it as a value.
//! - Only the holder of the inventory's lock writes the inventory. It replaces the file atomically and keeps
//!   the previous generation. Readers take no lock.
//! - A plan is carried out only while it holds its claims on the clusters and nodes that it changes, and only
//!   if the inventory and the ring have not changed since the plan was made.
//! - Every command that can change the inventory or a cluster is recorded in the audit log, even if it fails.
//!   Stored values and tokens are redacted. Dry runs and the test keys that `bench` writes are not recorded.
//! - With `--dry-run`, a command either changes nothing or is refused.
//! - `hosts` runs only fixed scripts on a host and passes values as arguments. It uses an SSH connection
//!   only after it has verified the host's key.
//! - Commands print through [`ui`]. Data goes to standard output and messages go to standard error.
//! - Every error has a stable id and an exit status, which `errors` defines.
//!
//! # Where to start reading
//!
//! 1. The table in `line::cli::verbs` maps each verb to its module in `commands`.
//! 2. `line::runner` takes one line from parsing to its exit status.
//! 3. `execution::session` defines the context that every command receives.
//! 4. `commands::stop` is a typical command that changes hosts. Follow it into `execution::operation`.
//!
//! To add a verb or a subcommand, follow "Adding a shell command" in `CONTRIBUTING.md`.

mod commands;
mod errors;
mod execution;
mod hosts;
pub mod interrupt;
mod line;
mod local;
pub mod ui;
mod web;
mod words;

pub use hosts::{fleet, observe};
pub use line::cli;
pub use line::program::main;
pub use local::store;
pub use words::moment;
