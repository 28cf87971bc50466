//! Runs frequent blocking work on the thread that was busy last.
//!
//! Tokio's blocking threads take turns, so each job would start with a cold stack and with another thread's
//! cache of freed memory. These threads form a stack instead, and the ones at its bottom end.

use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{self, ThreadId};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::blocking::has_threads;

const IDLE_MAX: Duration = Duration::from_secs(10);

/// Does the work, calls its argument to offer the thread for the next job, and then delivers the result.
type Job = Box<dyn FnOnce(&dyn Fn()) + Send>;

/// A pool with one thread for each job that runs at the same time. The caller limits their number.
pub struct WarmThreads {
    name: &'static str,
    stack_bytes: usize,
    idle: Mutex<Vec<(ThreadId, Sender<Job>)>>,
}

impl WarmThreads {
    pub const fn new(name: &'static str, stack_bytes: usize) -> WarmThreads {
        WarmThreads { name, stack_bytes, idle: Mutex::new(Vec::new()) }
    }

    /// Returns the result of `work`, or `None` if no thread could be started. The work continues if the
    /// future is dropped.
    pub async fn run<T: Send + 'static>(
        &'static self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        if !has_threads() {
            return crate::task::spawn_blocking(work).await.ok();
        }
        let ((sender, receiver), runtime) = (oneshot::channel(), Handle::current());
        let job: Job = Box::new(move |offer_thread| {
            let _entered = runtime.enter();
            let result = work();
            offer_thread();
            // The caller may have timed out.
            let _ = sender.send(result);
        });
        self.idle_or_new_thread()?.send(job).ok()?;
        receiver.await.ok()
    }

    fn idle_or_new_thread(&'static self) -> Option<Sender<Job>> {
        if let Some((_, jobs)) = self.idle.lock().pop() {
            return Some(jobs);
        }
        let (sender, jobs) = channel();
        let (builder, own) =
            (thread::Builder::new().name(self.name.into()).stack_size(self.stack_bytes), sender.clone());
        let started = builder.spawn(move || self.serve(&own, &jobs));
        started
            .inspect_err(|error| tracing::warn!(%error, name = self.name, "cannot start a thread"))
            .ok()?;
        Some(sender)
    }

    fn serve(&self, sender: &Sender<Job>, jobs: &Receiver<Job>) {
        let id = thread::current().id();
        loop {
            match jobs.recv_timeout(IDLE_MAX) {
                Ok(job) => job(&|| self.idle.lock().push((id, sender.clone()))),
                Err(_) if self.idle.lock().extract_if(.., |(other, _)| *other == id).count() > 0 => return,
                // A caller has just taken this thread, and its job is on the way.
                Err(_) => {}
            }
        }
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_stuck_job_blocks_no_other_and_later_jobs_share_one_thread() {
        static THREADS: WarmThreads = WarmThreads::new("test", 1 << 20);
        let (release, released) = channel();
        let both = tokio::join!(THREADS.run(move || released.recv()), THREADS.run(move || release.send(7)));
        assert_eq!(both, (Some(Ok(7)), Some(Ok(()))));
        let thread_of_job = async || THREADS.run(|| thread::current().id()).await.unwrap();
        assert_eq!(thread_of_job().await, thread_of_job().await);
    }
}
