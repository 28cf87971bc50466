//! Runs many futures concurrently within one task.
//!
//! The combinators of `futures` are compiled again for each type of future. These functions box the futures,
//! so that all callers share one copy. Use `futures` itself where an allocation for each future matters.

use futures::future::BoxFuture;
use futures::{StreamExt, stream};

/// Runs all futures at once, and returns their outputs in the order of the input.
pub fn join_all<'a, F>(futures: impl IntoIterator<Item = F>) -> BoxFuture<'a, Vec<F::Output>>
where
    F: Future<Output: Send> + Send + 'a,
{
    join_limited(usize::MAX, futures)
}

/// Like [`join_all`], but runs at most `limit` futures at a time. The limit must be at least 1.
pub fn join_limited<'a, F>(
    limit: usize,
    futures: impl IntoIterator<Item = F>,
) -> BoxFuture<'a, Vec<F::Output>>
where
    F: Future<Output: Send> + Send + 'a,
{
    let mut boxed: Vec<BoxFuture<'a, F::Output>> = Vec::new();
    for future in futures {
        boxed.push(Box::pin(future));
    }
    Box::pin(outputs_of(limit, boxed))
}

async fn outputs_of<T: Send>(limit: usize, futures: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    let mut outputs = Vec::new();
    outputs.resize_with(futures.len(), || None);
    let mut jobs: Vec<BoxFuture<'_, ()>> = Vec::with_capacity(futures.len());
    for (future, output) in futures.into_iter().zip(&mut outputs) {
        jobs.push(Box::pin(async move { *output = Some(future.await) }));
    }
    run(limit, jobs).await;
    outputs.into_iter().map(|output| output.expect("every job has ended")).collect()
}

#[inline(never)]
fn run(limit: usize, jobs: Vec<BoxFuture<'_, ()>>) -> BoxFuture<'_, ()> {
    Box::pin(stream::iter(jobs).buffer_unordered(limit).collect())
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::Relaxed;
    use std::time::Duration;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn outputs_keep_their_order_and_the_limit_holds() {
        let (running, most) = (&AtomicUsize::new(0), &AtomicUsize::new(0));
        let job = |number: u64| async move {
            most.fetch_max(running.fetch_add(1, Relaxed) + 1, Relaxed);
            tokio::time::sleep(Duration::from_secs(100 - number)).await;
            running.fetch_sub(1, Relaxed);
            number
        };
        assert_eq!(join_limited(3, (0..50).map(job)).await, Vec::from_iter(0..50));
        assert_eq!(most.load(Relaxed), 3);
        assert_eq!(join_all((0..50).map(job)).await, Vec::from_iter(0..50));
        assert_eq!(most.load(Relaxed), 50);
        assert!(join_all((0..0).map(job)).await.is_empty());
    }
}
