//! Spawns tasks that belong to a simulated process, so that they pause and end with it.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::task::JoinHandle;

use super::process::Process;
use super::scope::{ScopedFuture, child_scope};
use super::world;

/// Longest duration of blocking work, in milliseconds.
const BLOCKING_MAX_MS: u64 = 3;

/// A future that belongs to a process, and is polled only while that process runs.
pub struct ProcessFuture<F: Future> {
    process: Option<Arc<Process>>,
    future: Option<Pin<Box<ScopedFuture<F>>>>,
}

impl<F: Future> Future for ProcessFuture<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let process = self.process.clone();
        if let Some(process) = &process {
            if !process.is_alive() {
                return Poll::Pending;
            }
            if process.is_paused() {
                process.park(context.waker());
                return Poll::Pending;
            }
        }
        let _entered = process.as_ref().map(Process::enter);
        match &mut self.future {
            Some(future) => future.as_mut().poll(context),
            None => Poll::Pending,
        }
    }
}

impl<F: Future> Drop for ProcessFuture<F> {
    fn drop(&mut self) {
        let _entered = self.process.as_ref().map(Process::enter);
        self.future = None;
    }
}

pub fn of_this_node<F: Future>(future: F) -> ProcessFuture<F> {
    let future = Some(Box::pin(child_scope(future)));
    ProcessFuture { process: Process::current(), future }
}

pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    // The box hides the future's type, so that tokio's task code is not compiled again for every future.
    let future: Pin<Box<dyn Future<Output = F::Output> + Send>> = Box::pin(future);
    let task = tokio::spawn(of_this_node(future));
    if let Some(process) = Process::current() {
        process.register_task(task.abort_handle());
    }
    task
}

/// Spawns a task in `process` instead of the current process.
pub fn spawn_in<F>(process: &Arc<Process>, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let _entered = process.enter();
    spawn(future)
}

/// Runs `work` on the simulation's only thread, after a short random delay.
pub fn spawn_blocking<F, T>(work: F) -> JoinHandle<T>
where
    F: FnOnce() -> T + Send + 'static,
    T: Send + 'static,
{
    spawn(async move {
        tokio::time::sleep(Duration::from_millis(world().draw(BLOCKING_MAX_MS + 1))).await;
        work()
    })
}
