//! Spawns tasks. Every task of the daemon starts here, so that a simulation can run several nodes in one
//! process, pause one and kill it as `kill -9` would.

use std::pin::Pin;

#[cfg(not(feature = "simulation"))]
pub use tokio::task::spawn_blocking;

use crate::watchdog::Watched;

/// Spawns a future on the runtime.
#[cfg(not(feature = "simulation"))]
pub fn spawn<F>(future: F) -> tokio::task::JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    tokio::spawn(Watched::new(future))
}

/// Spawns a processor-intensive future on a thread of its own. The runtime has few threads, and only one on a
/// host with two cores.
#[cfg(not(feature = "simulation"))]
pub fn spawn_long<F>(future: F) -> tokio::task::JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let runtime = tokio::runtime::Handle::current();
    spawn_blocking(move || runtime.block_on(future))
}

/// Wraps a future for a `JoinSet`, so that the watchdog sees its task, and a simulation knows its node.
///
/// The box hides the future's type. Otherwise tokio's task code would be compiled again for every future.
pub fn of_this_node<F: Future + Send + 'static>(future: F) -> NodeFuture<F::Output> {
    let future: BoxedFuture<F::Output> = Box::pin(Watched::new(future));
    #[cfg(feature = "simulation")]
    let future = crate::simulation::task::of_this_node(future);
    future
}

type BoxedFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
#[cfg(not(feature = "simulation"))]
type NodeFuture<T> = BoxedFuture<T>;
#[cfg(feature = "simulation")]
type NodeFuture<T> = crate::simulation::task::ProcessFuture<BoxedFuture<T>>;

#[cfg(feature = "simulation")]
pub use crate::simulation::task::{spawn, spawn as spawn_long, spawn_blocking};
