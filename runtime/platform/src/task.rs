//! Spawns tasks. Every task of the daemon starts here, so that a simulation can run several nodes in one
//! process, pause one and kill it as `kill -9` would.

#[cfg(not(feature = "simulation"))]
pub use tokio::task::{spawn, spawn_blocking};

/// Spawns what keeps a processor for long, on a thread of its own: the runtime has few, and one on two cores.
#[cfg(not(feature = "simulation"))]
pub fn spawn_long<F>(future: F) -> tokio::task::JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let runtime = tokio::runtime::Handle::current();
    spawn_blocking(move || runtime.block_on(future))
}

/// Wraps a future for a `JoinSet`, so that its task belongs to this node too.
#[cfg(not(feature = "simulation"))]
pub fn of_this_node<F: Future>(future: F) -> F {
    future
}

#[cfg(feature = "simulation")]
pub use crate::simulation::task::{of_this_node, spawn, spawn as spawn_long, spawn_blocking};
