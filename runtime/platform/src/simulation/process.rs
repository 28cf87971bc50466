//! Simulates a process on a host. A process owns the tasks that it spawned and has its own clock offset. It
//! can be paused, resumed and ended.

use std::cell::RefCell;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, Ordering};
use std::sync::{Arc, Once};
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::{WORLD, world};

/// How a process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashKind {
    /// As with `kill -9`, the page cache survives and peers see the connections close.
    Kill,
    /// Peers see nothing, and some or all unsynced data is lost.
    PowerCut,
}

const ALIVE: u8 = 0;
const KILLED: u8 = 1;
const WITHOUT_POWER: u8 = 2;

#[derive(Default)]
pub struct Process {
    /// The host's name, which is also its address.
    pub host: String,
    state: AtomicU8,
    is_paused: AtomicBool,
    clock_offset_ms: AtomicI64,
    /// The start of the host's current suspension, if it is suspended.
    still_since: Mutex<Option<Instant>>,
    /// The total duration of the host's past suspensions.
    suspended_for: Mutex<Duration>,
    /// Tasks that were ready while the process was paused.
    parked: Mutex<Vec<Waker>>,
    tasks: Mutex<Tasks>,
    traffic: Mutex<Traffic>,
}

/// The network traffic that a process has sent and received.
#[derive(Debug, Clone, Copy, Default)]
pub struct Traffic {
    /// The number of writes to connections. One write may carry several frames.
    pub messages: u64,
    pub bytes: u64,
    pub received_bytes: u64,
}

#[derive(Default)]
struct Tasks {
    handles: Vec<AbortHandle>,
    /// The length at which finished tasks are removed from `handles`.
    sweep_at: usize,
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<Process>>> = const { RefCell::new(None) };
}

/// A guard that makes a process the current one until the guard is dropped.
pub struct ProcessGuard(Option<Arc<Process>>);

impl Drop for ProcessGuard {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

impl Process {
    /// Starts a new process on a host. The host's previous process must have ended.
    pub fn begin(host: &str, clock_offset_ms: i64) -> Arc<Process> {
        let process = Arc::new(Process {
            host: host.to_owned(),
            state: AtomicU8::new(ALIVE),
            clock_offset_ms: AtomicI64::new(clock_offset_ms),
            ..Process::default()
        });
        world().network().register(&process);
        process
    }

    /// Returns the process whose code is running now.
    pub fn current() -> Option<Arc<Process>> {
        CURRENT.with_borrow(|current| current.clone())
    }

    pub fn enter(self: &Arc<Process>) -> ProcessGuard {
        ProcessGuard(CURRENT.replace(Some(self.clone())))
    }

    pub fn traffic(&self) -> Traffic {
        *self.traffic.lock()
    }

    pub fn note_sent(&self, to: &Process, bytes: usize) {
        to.traffic.lock().received_bytes += bytes as u64;
        let mut sent = self.traffic.lock();
        (sent.messages, sent.bytes) = (sent.messages + 1, sent.bytes + bytes as u64);
    }

    pub fn is_alive(&self) -> bool {
        self.state.load(Ordering::Relaxed) == ALIVE
    }

    pub fn is_without_power(&self) -> bool {
        self.state.load(Ordering::Relaxed) == WITHOUT_POWER
    }

    pub fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Relaxed)
    }

    pub fn clock_offset_ms(&self) -> i64 {
        self.clock_offset_ms.load(Ordering::Relaxed)
    }

    pub fn set_clock_offset_ms(&self, offset_ms: i64) {
        self.clock_offset_ms.store(offset_ms, Ordering::Relaxed);
    }

    pub(super) fn park(&self, waker: &Waker) {
        self.parked.lock().push(waker.clone());
    }

    pub(super) fn register_task(&self, task: AbortHandle) {
        let mut tasks = self.tasks.lock();
        if tasks.handles.len() >= tasks.sweep_at {
            tasks.handles.retain(|task| !task.is_finished());
            tasks.sweep_at = 2 * tasks.handles.len() + 32;
        }
        tasks.handles.push(task);
    }

    /// Pauses the process as `SIGSTOP` would. Time passes, but none of its tasks runs.
    pub fn pause(&self) {
        self.is_paused.store(true, Ordering::Relaxed);
    }

    /// Suspends the whole host, like a paused virtual machine. Unlike [`Process::pause`], this also stops its
    /// monotonic clock. The time of day is correct again when the host resumes.
    pub fn suspend(&self) {
        self.pause();
        *self.still_since.lock() = Some(Instant::now());
    }

    /// Resumes a suspended host whose time of day has stood still too, so that it cannot notice the
    /// suspension.
    pub fn resume_unaware(&self) {
        let lost_ms = self.still_since.lock().map_or(0, |since| since.elapsed().as_millis() as i64);
        self.set_clock_offset_ms(self.clock_offset_ms() - lost_ms);
        self.resume();
    }

    /// Returns the time that the host's monotonic clock has lost through suspensions.
    pub fn stood_still(&self) -> Duration {
        *self.suspended_for.lock()
    }

    pub fn resume(&self) {
        if let Some(since) = self.still_since.lock().take() {
            *self.suspended_for.lock() += since.elapsed();
        }
        self.is_paused.store(false, Ordering::Relaxed);
        self.parked.lock().drain(..).for_each(Waker::wake);
    }

    /// Ends the process immediately. Its disk decides which unsynced data survives.
    pub fn end(&self, crash_kind: CrashKind) {
        let state = if crash_kind == CrashKind::Kill { KILLED } else { WITHOUT_POWER };
        self.state.store(state, Ordering::Relaxed);
        world().disk(&self.host).crash(crash_kind);
        self.tasks.lock().handles.drain(..).for_each(|task| task.abort());
        self.parked.lock().clear();
        world().network().wake_all();
    }
}

/// Ends the current process. Anything but a clean exit is a violation.
pub fn exit(is_orderly: bool, message: &str) -> ! {
    let process = Process::current().expect("only processes end themselves");
    if is_orderly {
        process.end(CrashKind::Kill);
    }
    panic!("{message}");
}

/// Installs a panic hook that records a panic in a live process as a violation, even if a task catches it.
pub(super) fn catch_panics() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            let world = WORLD.with(|world| world.try_borrow().ok().and_then(|world| world.clone()));
            match (world, Process::current()) {
                // A clean exit also panics, but only after it has ended the process.
                (Some(_), Some(process)) if !process.is_alive() => {}
                (Some(world), Some(process)) => world.fail(format!("{} panicked: {info}", process.host)),
                _ => before(info),
            }
        }));
    });
}
