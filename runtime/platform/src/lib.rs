//! The platform.

// A simulation accepts identities without proof. Only tests enable it, and they keep debug assertions on.
#[cfg(all(feature = "simulation", not(debug_assertions)))]
compile_error!("the feature `simulation` is for tests only and not allowed in a release build");

pub mod activity;
pub mod background;
pub mod blocking;
pub mod clock;
pub mod confine;
pub mod contain;
#[cfg(not(feature = "simulation"))]
pub mod crash;
pub mod durable_file;
pub mod fatal;
pub mod histogram;
pub mod names;
pub mod notify;
pub mod random;
pub mod recent;
pub mod resident;
#[cfg(feature = "simulation")]
pub mod simulation;
#[cfg(any(test, feature = "testing"))]
pub mod small_disk;
pub mod socket_table;
pub mod task;
pub mod unix_socket;
