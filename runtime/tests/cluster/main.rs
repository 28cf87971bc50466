//! Tests whole servers as processes on loopback: bootstrap, availability when a leader dies, restarts,
//! snapshots, supervision, refusals and rolled-back directories.

#![allow(unreachable_pub, reason = "a test exports nothing")]

mod added_actions;
mod authority;
#[cfg(not(feature = "simulation"))]
mod busy_slave;
mod certificates;
// Enrolment needs TLS, which the simulated network does not have.
mod consistent_snapshot;
mod databases;
mod digest;
mod enrolment;
#[cfg(not(feature = "simulation"))]
mod evaluations;
mod feed;
#[cfg(not(feature = "simulation"))]
mod uneven_servers;
// The simulated disk has no file format.
#[cfg(not(feature = "simulation"))]
mod formats;
mod hibernation;
mod lab;
mod large_elements;
mod layout_switch;
#[cfg(not(feature = "simulation"))]
mod layouts;
#[cfg(not(feature = "simulation"))]
mod log;
mod membership;
mod metrics;
// The simulation has no wire versions.
mod disk_rollback;
mod follower_reads;
mod misbehaving_slaves;
#[cfg(not(feature = "simulation"))]
mod mixed_versions;
mod multi_gets;
mod paged_strings;
mod partial_partition;
mod pipelines;
#[cfg(not(feature = "simulation"))]
mod planned_merges;
#[cfg(not(feature = "simulation"))]
mod quota_retries;
#[cfg(not(feature = "simulation"))]
mod redis_client;
mod refusals;
mod reload;
#[cfg(not(feature = "simulation"))]
mod rolling_upgrade;
mod script_costs;
mod scripts;
mod service;
#[path = "../../../tests/it/support/shared.rs"]
mod shared;
mod slave;
mod split;
#[cfg(not(feature = "simulation"))]
mod standby;
mod starvation;
mod stored_collections;
mod supervision;
#[cfg(not(feature = "simulation"))]
mod transaction_formats;
#[path = "../../../tests/it/two_slots.rs"]
mod two_slots;
