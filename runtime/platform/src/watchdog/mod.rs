//! Names the tasks that hold a worker thread for long, in the log and for the metrics.
//!
//! Each thread records which task it polls, without reading a clock. The watchdog's own thread inspects these
//! records once per tick, so it also finds a poll that never ends. It counts ticks instead of time, so a
//! pause of the whole process is not blamed on a task.
//!
//! A task that has moved the other tasks off its thread (see `blocking.rs`) is not reported.

mod task_name;
mod task_times;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::{Arc, Once, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use parking_lot::Mutex;
use task_name::function_of;
use task_times::Account;
pub use task_times::{TaskTime, task_times};

pub(crate) const TICK: Duration = Duration::from_millis(125);
/// A poll that lasts this many whole ticks is a stall.
pub(crate) const STALL_TICKS: u32 = 2;
/// If this variable is `1`, the process counts each task's processor time.
const TASK_TIMES_VARIABLE: &str = "DKC_TASK_TIMES";

static THREADS: Mutex<Vec<Weak<Mutex<Option<RunningPoll>>>>> = Mutex::new(Vec::new());
static STALLS: Mutex<BTreeMap<String, Duration>> = Mutex::new(BTreeMap::new());

thread_local! {
    static RUNNING: Arc<Mutex<Option<RunningPoll>>> = {
        let (running, mut threads) = (Arc::default(), THREADS.lock());
        threads.retain(|thread| thread.strong_count() > 0);
        threads.push(Arc::downgrade(&running));
        running
    };
}

/// The alignment keeps the records of two threads out of one cache line.
#[derive(Clone, Copy)]
#[repr(align(64))]
struct RunningPoll {
    future_type: &'static str,
    /// The number of inspections that have seen this poll.
    inspections: u32,
}

/// A task's future, whose polls the watchdog sees.
pub struct Watched<T> {
    future: Pin<Box<dyn Future<Output = T> + Send>>,
    future_type: &'static str,
    account: Option<Account>,
}

impl<T> Watched<T> {
    /// Wraps the outermost future of a task. The task is named after the function that defines the future.
    pub fn new<F: Future<Output = T> + Send + 'static>(future: F) -> Self {
        let future_type = std::any::type_name::<F>();
        Watched { future: Box::pin(future), future_type, account: Account::open(future_type) }
    }
}

impl<T> Future for Watched<T> {
    type Output = T;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let Watched { future, future_type, account } = self.get_mut();
        begin_poll(future_type);
        let polled = match account {
            None => future.as_mut().poll(context),
            Some(account) => account.charge(|| future.as_mut().poll(context)),
        };
        end_poll();
        polled
    }
}

fn begin_poll(future_type: &'static str) {
    let _ = RUNNING.try_with(|running| *running.lock() = Some(RunningPoll { future_type, inspections: 0 }));
}

/// Stops watching this thread until its next poll.
pub(crate) fn end_poll() {
    let _ = RUNNING.try_with(|running| *running.lock() = None);
}

/// Starts the watchdog of this process, unless it runs already.
pub fn start() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        if std::env::var_os(TASK_TIMES_VARIABLE).is_some_and(|value| value == "1") {
            task_times::enable();
        }
        let started = std::thread::Builder::new().name("watchdog".into()).spawn(|| {
            loop {
                std::thread::sleep(TICK);
                inspect();
            }
        });
        if let Err(error) = started {
            tracing::warn!(%error, "the watchdog is not started");
        }
    });
}

/// Returns the total duration of the stalls that each kind of task has caused.
pub fn stalls() -> BTreeMap<String, Duration> {
    STALLS.lock().clone()
}

pub(crate) fn inspect() {
    let threads: Vec<_> = THREADS.lock().iter().filter_map(Weak::upgrade).collect();
    for thread in threads {
        let seen = thread.lock().as_mut().map(|poll| {
            poll.inspections = poll.inspections.saturating_add(1);
            *poll
        });
        if let Some(poll) = seen.filter(|poll| poll.inspections > STALL_TICKS) {
            report(function_of(poll.future_type), poll.inspections - 1);
        }
    }
}

/// Logs a stall whenever its duration has doubled.
fn report(task: String, ticks: u32) {
    let held = TICK * ticks;
    *STALLS.lock().entry(task.clone()).or_default() += if ticks == STALL_TICKS { held } else { TICK };
    if ticks.is_power_of_two() {
        tracing::warn!(%task, held_ms = held.as_millis() as u64, "a task is holding a worker thread");
    }
}
