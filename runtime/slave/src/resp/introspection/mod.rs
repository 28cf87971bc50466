//! Answers the commands that describe the pair, such as `INFO`, `CONFIG` and `CLUSTER`.

mod config;
mod databases;
pub(super) mod discovery;
mod info;
mod latency;
pub(super) mod role;
pub(super) mod statistics;
