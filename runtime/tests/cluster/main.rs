//! Whole servers as processes on loopback: founding, service through the death of a leader, restarts,
//! snapshots, supervision, refusals, directories that go back in time.

mod authority;
mod certificates;
// A simulated network has no TLS to enrol through.
#[cfg(not(feature = "simulation"))]
mod conditions;
mod consistent_snapshot;
mod enrolment;
mod feed;
// The simulated disk has no format.
#[cfg(not(feature = "simulation"))]
mod formats;
mod hibernation;
mod lab;
#[cfg(not(feature = "simulation"))]
mod log;
mod membership;
mod metrics;
// Nor has it versions.
#[cfg(not(feature = "simulation"))]
mod mixed;
mod paged_strings;
mod partial;
mod pipelines;
#[cfg(not(feature = "simulation"))]
mod plans;
mod put_back;
mod read_any;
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
mod stranger;
mod supervision;
