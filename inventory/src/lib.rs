//! The inventory of dkc: the wanted state, the observed state, and the plan from one to the other.
//!
//! *Invariant:* pure. No file, socket, clock, randomness, environment or printing; callers pass in the time,
//! new UUIDs and observed facts. `clippy.toml` forbids the standard library's I/O.

#![warn(missing_docs)]

pub mod autoscale;
mod certificate_end;
pub mod certificates;
pub mod check;
mod comments;
mod condition;
pub mod config_drift;
pub mod document;
mod duration;
pub mod edit;
pub mod enrolled;
pub mod generation;
pub mod hearing;
mod listeners;
pub mod live;
pub mod model;
pub mod names;
pub mod observed;
pub mod parameters;
pub mod plan;
pub mod problem;
pub mod render;
pub mod replicas;
pub mod ring_facts;
pub mod secrets;
pub mod show;
pub mod sides;
pub mod status;
pub mod system_user;
pub mod troubles;
mod undeployed;
pub mod yaml;

/// Of more hosts, servers or slaves than these, a terminal names what is unusual and counts the rest.
pub const LISTED_MAX: usize = 40;
