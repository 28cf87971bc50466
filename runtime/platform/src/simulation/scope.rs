//! Gives each task a scope from which openraft draws its random numbers, so that they follow from the seed.

use std::cell::Cell;

use openraft::TokioRuntime;
use openraft_rt::deterministic_rng::DeterministicRng;

use super::unique_u64;

pub type SeededRuntime = DeterministicRng<TokioRuntime>;

/// A future inside which openraft may draw random numbers.
pub type ScopedFuture<F> = openraft_rt::task_local::TaskLocalFuture<Cell<u64>, F>;

pub fn scope<F: Future>(seed: u64, future: F) -> ScopedFuture<F> {
    SeededRuntime::scope(seed, future)
}

/// Wraps the future of a new task in a scope that is seeded from the world.
pub(crate) fn child_scope<F: Future>(future: F) -> ScopedFuture<F> {
    scope(unique_u64(), future)
}
