//! Counts each task's processor time on request, which costs two system calls for each poll. The process's
//! time divided by the busiest task's time is the most cores that the process could use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use nix::libc;
use parking_lot::Mutex;

use super::task_name::function_of;

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
static NEXT_ID: AtomicU64 = AtomicU64::new(0);
/// The future's type and the used nanoseconds of each running task.
static ACCOUNTS: Mutex<BTreeMap<u64, (&str, Arc<AtomicU64>)>> = Mutex::new(BTreeMap::new());

/// The processor time that a running task has used.
pub struct TaskTime {
    /// Distinguishes tasks with the same name.
    pub id: u64,
    pub name: String,
    pub used: Duration,
}

/// Returns the times of the running tasks, or nothing if they are not counted.
pub fn task_times() -> Vec<TaskTime> {
    let accounts = ACCOUNTS.lock().clone();
    let times = accounts.into_iter().map(|(id, (future_type, used_ns))| TaskTime {
        id,
        name: function_of(future_type),
        used: Duration::from_nanos(used_ns.load(Ordering::Relaxed)),
    });
    times.collect()
}

/// Counts the time of all tasks that start from now on.
pub(super) fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

pub(super) struct Account {
    id: u64,
    used_ns: Arc<AtomicU64>,
}

impl Account {
    pub(crate) fn open(future_type: &'static str) -> Option<Account> {
        IS_ENABLED.load(Ordering::Relaxed).then(|| {
            let account = Account { id: NEXT_ID.fetch_add(1, Ordering::Relaxed), used_ns: Arc::default() };
            ACCOUNTS.lock().insert(account.id, (future_type, account.used_ns.clone()));
            account
        })
    }

    pub(crate) fn charge<T>(&self, work: impl FnOnce() -> T) -> T {
        let before_ns = thread_time_ns();
        let result = work();
        self.used_ns.fetch_add(thread_time_ns().saturating_sub(before_ns), Ordering::Relaxed);
        result
    }
}

impl Drop for Account {
    fn drop(&mut self) {
        ACCOUNTS.lock().remove(&self.id);
    }
}

#[expect(unsafe_code, reason = "the standard library has no clock for a thread's processor time")]
fn thread_time_ns() -> u64 {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: The call writes at most one `timespec`.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_listed_with_its_time_until_it_ends() {
        enable();
        let used = || task_times().into_iter().find(|task| task.name == "counted").map(|task| task.used);
        let account = Account::open("counted").unwrap();
        assert_eq!(used(), Some(Duration::ZERO));
        account.charge(|| {
            let before_ns = thread_time_ns();
            while thread_time_ns() == before_ns {}
        });
        assert!(used() > Some(Duration::ZERO));
        drop(account);
        assert_eq!(used(), None);
    }
}
