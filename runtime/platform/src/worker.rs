//! Runs a node's background loops as named workers, whose status `status --long` shows.
//!
//! A worker is a task that alternates between a *round* of work and a wait. It marks its wait with [`idle`],
//! [`sleep`] or [`tick`], and reports errors with [`failed!`]. The next round retries whatever has failed.
//! These calls find their worker through the current task, so code that also runs elsewhere can use them.
//!
//! A worker ends when its `JoinSet` is shut down or dropped. A panic ends the process, as in any other task.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::control::WorkerStatus;
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::clock::grid;
use crate::task::of_this_node;

/// A longer error is cut off, because it may quote a peer's reply.
const ERROR_MAX_CHARS: usize = 500;

tokio::task_local! {
    static CURRENT: Arc<Mutex<Progress>>;
}

#[derive(Default)]
struct Progress {
    is_idle: bool,
    has_round_failed: bool,
    has_previous_round_failed: bool,
    errors: u64,
    last_error: Option<(String, Instant)>,
}

/// The workers of one node.
#[derive(Default)]
pub struct Workers(Mutex<BTreeMap<String, Arc<Mutex<Progress>>>>);

/// The workers that belong to the whole process. Every node of the process lists them beside its own.
static PROCESS_WORKERS: Workers = Workers(Mutex::new(BTreeMap::new()));

/// Starts a worker that must also run while a node starts and stops. It ends with the process.
pub fn spawn_for_process(name: &str, work: impl Future<Output = ()> + Send + 'static) {
    crate::task::spawn(PROCESS_WORKERS.register(name, work));
}

impl Workers {
    /// Starts a worker in `tasks`. It replaces the status of an earlier worker with this name, but keeps its
    /// errors.
    pub fn spawn(
        &self,
        tasks: &mut JoinSet<()>,
        name: &str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        tasks.spawn(of_this_node(self.register(name, work)));
    }

    /// Returns a worker that the caller must poll, for workers that share a task.
    pub fn register<F: Future>(&self, name: &str, work: F) -> impl Future<Output = F::Output> + use<F> {
        CURRENT.scope(self.add(name), work)
    }

    /// Adds the status of a new worker.
    fn add(&self, name: &str) -> Arc<Mutex<Progress>> {
        let progress = Arc::<Mutex<Progress>>::default();
        if let Some(earlier) = self.0.lock().insert(name.to_owned(), progress.clone()) {
            let (earlier, mut progress) = (earlier.lock(), progress.lock());
            progress.errors = earlier.errors;
            progress.last_error.clone_from(&earlier.last_error);
        }
        progress
    }

    /// Returns the status of every worker, sorted by name.
    pub fn statuses(&self) -> Vec<WorkerStatus> {
        let (own, of_process) = (self.0.lock(), PROCESS_WORKERS.0.lock());
        let all: BTreeMap<_, _> = own.iter().chain(of_process.iter()).collect();
        all.into_iter().map(|(name, progress)| status(name, progress)).collect()
    }
}

fn status(name: &str, shared: &Arc<Mutex<Progress>>) -> WorkerStatus {
    let progress = shared.lock();
    let state = match &*progress {
        // The worker's future holds the other references.
        _ if Arc::strong_count(shared) == 1 => "ended",
        Progress { has_round_failed: true, .. } | Progress { has_previous_round_failed: true, .. } => {
            "retrying"
        }
        Progress { is_idle: true, .. } => "idle",
        _ => "busy",
    };
    let last = progress.last_error.clone().map(|(error, at)| (error, at.elapsed().as_secs()));
    WorkerStatus::new(name, state, progress.errors, last)
}

/// Changes the progress of the current task's worker. Does nothing in other tasks.
fn update(change: impl FnOnce(&mut Progress)) {
    let _ = CURRENT.try_with(|progress| change(&mut progress.lock()));
}

/// Ends the current round. The worker is idle until `wait` completes or is dropped.
pub async fn idle<F: IntoFuture>(wait: F) -> F::Output {
    struct Waiting;
    impl Drop for Waiting {
        fn drop(&mut self) {
            update(|progress| progress.is_idle = false);
        }
    }
    update(|progress| {
        progress.is_idle = true;
        progress.has_previous_round_failed = std::mem::take(&mut progress.has_round_failed);
    });
    let _waiting = Waiting;
    wait.await
}

/// Ends the current round, and waits for `pause`.
pub async fn sleep(pause: Duration) {
    idle(tokio::time::sleep(pause)).await;
}

/// Ends the current round, and waits for the next common tick of `period` (see [`grid`]).
pub async fn tick(period: Duration) {
    idle(grid::pause(period)).await;
}

/// Makes `error` the worker's last error, without logging it.
pub fn record_error(error: impl Display) {
    update(|progress| {
        progress.has_round_failed = true;
        progress.errors += 1;
        progress.last_error =
            Some((error.to_string().chars().take(ERROR_MAX_CHARS).collect(), Instant::now()));
    });
}

/// Logs an error and makes it the worker's last error, as in `failed!(warn, %error, "not split", %tablet)`.
/// The error and the optional fields after the message are written as for `tracing`.
#[macro_export]
macro_rules! worker_failed {
    (@text % $error:ident) => { $error.to_string() };
    (@text ? $error:ident) => { format!("{:?}", $error) };
    ($level:ident, $sigil:tt $error:ident, $message:literal $(, $($field:tt)+)?) => {{
        tracing::$level!($($($field)+,)? $sigil $error, $message);
        let text = $crate::worker_failed!(@text $sigil $error);
        $crate::worker::record_error(format_args!("{}: {text}", format_args!($message)));
    }};
}
pub use worker_failed as failed;

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use tokio::sync::mpsc;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_workers_status_shows_its_current_state_and_keeps_the_last_error() {
        let (workers, mut tasks) = (Workers::default(), JoinSet::new());
        let (rounds, mut outcomes) = mpsc::channel::<Result<(), String>>(1);
        workers.spawn(&mut tasks, "copy", async move {
            while let Some(outcome) = idle(outcomes.recv()).await {
                if let Err(error) = outcome {
                    failed!(debug, %error, "not copied", attempt = 1);
                }
            }
        });
        assert_eq!(workers.statuses(), [WorkerStatus::new("copy", "busy", 0, None)]);
        let after = async |outcome| {
            rounds.send(outcome).await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
            workers.statuses().remove(0)
        };
        assert_eq!(after(Ok(())).await, WorkerStatus::new("copy", "idle", 0, None));
        let last = Some(("not copied: disk full".to_owned(), 0));
        assert_eq!(
            after(Err("disk full".into())).await,
            WorkerStatus::new("copy", "retrying", 1, last.clone())
        );
        assert_eq!(after(Ok(())).await, WorkerStatus::new("copy", "idle", 1, last));
        let long = after(Err("x".repeat(ERROR_MAX_CHARS))).await;
        assert_eq!(long.last_error.unwrap().len(), ERROR_MAX_CHARS);
        tasks.shutdown().await;
        assert_eq!(workers.statuses()[0].state, "ended");
        workers.spawn(&mut tasks, "copy", std::future::pending());
        let successor = workers.statuses().remove(0);
        assert_eq!((successor.state.as_str(), successor.errors), ("busy", 2));
        assert!(successor.last_error.is_some());
    }
}
