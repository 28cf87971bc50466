//! Closes client connections that are idle for too long, do not finish a request, or do not read their
//! replies.
//!
//! One task checks all connections once a second, at each *tick*. A connection only records what it is
//! waiting for, so a request needs no timer.
//!
//! *Invariant:* when a pair stops, only a connection's own task decides that it is idle. Another task could
//! see it idle just before it sends a command, such as the pop of a blocked client.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use dkc_cluster::config::Parameters;
use dkc_platform::worker;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::task::AbortHandle;

use crate::memory::Memory;
use crate::statistics::{Traffic, add};

/// How often connections are checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// While any connection waits for memory, all logins, unfinished requests and unread replies time out after
/// more than this many ticks (3 to 4 seconds), so that slow clients release their memory.
const SHORT_MAX_POLLS: u32 = 3;

/// The timeout for a connection's TLS handshake and login together. A shorter `client_stall_timeout_ms` or
/// `SHORT_MAX_POLLS` takes precedence. Counting in ticks adds one to two seconds.
const LOGIN_WAIT: Duration = Duration::from_secs(10);
/// Unless memory is short, a login gets one more tick for each group of this many open connections. A process
/// that opens thousands of connections works on all handshakes in turn, so each takes as long as all of them.
/// Connections that have logged in count too, or the timeout would shrink for the last ones.
const CONNECTIONS_PER_LOGIN_TICK: usize = 200;
/// This many slow logins are a *backlog*. Their timeouts start over whenever their number changes or one of
/// their handshakes advances, so a burst may take any time. Prompt logins do not count, or ordinary traffic
/// would keep silent connections open. A nearly full slave still evicts them (see `admission.rs`).
const BACKLOG_LOGINS_MIN: usize = 200;

/// The event that a connection is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitReason {
    /// The connection is not waiting for its client. No timeout applies.
    NotWaiting = 0,
    /// The first byte of the next request.
    Request = 1,
    /// The rest of an incomplete request.
    Rest = 2,
    /// The client's reading of replies that the slave is trying to send.
    Taking = 3,
    /// A TLS handshake or a password.
    Login = 4,
    /// An action of another client, as in a blocking pop or a subscription. No timeout applies.
    Others = 5,
}

impl WaitReason {
    /// The states in which a slow client can delay the stop of its pair.
    const ON_CLIENT: [WaitReason; 3] = [WaitReason::Rest, WaitReason::Taking, WaitReason::Login];
}

/// The configured timeouts of client connections.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// How long a client may stay silent between requests before its connection is closed.
    pub idle: Duration,
    /// How long a client may take to finish sending a request, or to read its replies, before its connection
    /// is closed.
    pub stall: Duration,
}

impl Limits {
    pub(crate) fn from_parameters(parameters: &Parameters) -> Limits {
        Limits {
            idle: Duration::from_millis(parameters.client_idle_timeout_ms),
            stall: Duration::from_millis(parameters.client_stall_timeout_ms),
        }
    }

    fn is_over(&self, waiting: u8, ticks: u32, is_short: bool) -> bool {
        // Add one tick, because a wait may have begun just before a tick and must not time out early.
        let ticks_of = |limit: Duration| limit.as_secs().min(u64::from(u32::MAX - 1)) as u32 + 1;
        let stall = ticks_of(self.stall);
        let stall = if is_short { stall.min(SHORT_MAX_POLLS) } else { stall };
        match waiting {
            waiting if waiting == WaitReason::Request as u8 => ticks > ticks_of(self.idle),
            waiting if [WaitReason::NotWaiting as u8, WaitReason::Others as u8].contains(&waiting) => false,
            waiting if waiting == WaitReason::Login as u8 => ticks > stall.min(ticks_of(LOGIN_WAIT)),
            _ => ticks > stall,
        }
    }
}

/// The event that one connection is waiting for, and the tick at which the wait began.
#[derive(Debug, Default)]
pub(crate) struct WaitState {
    waiting: AtomicU64,
    /// Set when the connection's pair stops.
    is_ending: Arc<AtomicBool>,
    is_idle: AtomicBool,
    /// Wakes the connection's task when its pair stops.
    waker: AtomicWaker,
}

impl WaitState {
    pub(crate) fn new(is_ending: Arc<AtomicBool>) -> WaitState {
        WaitState { is_ending, ..WaitState::default() }
    }

    /// Returns whether the pair has stopped, in which case the connection must not begin a new request.
    pub(crate) fn is_ending(&self) -> bool {
        self.is_ending.load(Ordering::Relaxed)
    }

    /// Like [`Self::is_ending`], and makes sure that the connection's task is woken when the pair stops.
    pub(crate) fn watch_ending(&self, context: &Context<'_>) -> bool {
        self.waker.register(context.waker());
        self.is_ending()
    }

    fn get(&self) -> (u8, u32) {
        let wait_state = self.waiting.load(Ordering::Relaxed);
        ((wait_state >> 32) as u8, wait_state as u32)
    }

    /// Returns whether the connection has been waiting for its login for a whole tick.
    fn is_slow_login(&self, now: u32) -> bool {
        let (waiting, since) = self.get();
        waiting == WaitReason::Login as u8 && now.saturating_sub(since) > 1
    }

    /// Marks the start or the end of an *idle* wait, which can be cancelled without losing a request or a
    /// reply.
    pub(crate) fn set_idle(&self, is_idle: bool) {
        self.is_idle.store(is_idle, Ordering::Relaxed);
    }

    fn is_idle(&self) -> bool {
        self.is_idle.load(Ordering::Relaxed)
    }

    /// Runs the work until it ends or is in an idle wait. Returns whether it has ended.
    pub(crate) fn finishes_before_idle(&self, mut work: Pin<&mut impl Future>) -> impl Future<Output = bool> {
        poll_fn(move |context| {
            if !self.is_idle() && work.as_mut().poll(context).is_ready() {
                return Poll::Ready(true);
            }
            if self.is_idle() { Poll::Ready(false) } else { Poll::Pending }
        })
    }

    /// Runs the connection's work in its own task. Returns `None` as soon as the pair has stopped and the
    /// work is in an idle wait.
    pub(crate) fn unless_idle_at_end<F: Future>(
        &self,
        mut work: Pin<&mut F>,
    ) -> impl Future<Output = Option<F::Output>> {
        let mut is_registered = false;
        poll_fn(move |context| {
            // The work comes first, because the start of an idle wait wakes nobody.
            if let Poll::Ready(output) = work.as_mut().poll(context) {
                return Poll::Ready(Some(output));
            }
            // The waker stays registered until the pair stops.
            if is_registered && !self.is_ending() {
                return Poll::Pending;
            }
            is_registered = true;
            if self.watch_ending(context) && self.is_idle() { Poll::Ready(None) } else { Poll::Pending }
        })
    }
}

/// Tracks the progress of slow logins (see `BACKLOG_LOGINS_MIN`).
#[derive(Default)]
struct LoginBacklog {
    /// The number of slow logins at the previous tick.
    logins: usize,
    /// Whether the handshake of a slow login has advanced since the previous tick.
    has_advanced: bool,
    progress_tick: u32,
}

impl LoginBacklog {
    /// Records the current number of slow logins. Returns the last tick at which a backlog made progress.
    fn update(&mut self, logins: usize, now: u32) -> u32 {
        if logins >= BACKLOG_LOGINS_MIN && (self.has_advanced || logins != self.logins) {
            self.progress_tick = now;
        }
        (self.logins, self.has_advanced) = (logins, false);
        self.progress_tick
    }
}

/// Enforces the timeouts of all connections of one slave.
pub(crate) struct Timeouts {
    limits: Mutex<Limits>,
    memory: Arc<Memory>,
    traffic: Arc<Traffic>,
    ticks: AtomicU32,
    backlog: Mutex<LoginBacklog>,
    connections: Mutex<Vec<(Arc<WaitState>, AbortHandle)>>,
}

impl Timeouts {
    pub(crate) fn new(limits: Limits, memory: Arc<Memory>, traffic: Arc<Traffic>) -> Timeouts {
        Timeouts {
            limits: Mutex::new(limits),
            memory,
            traffic,
            ticks: AtomicU32::new(0),
            backlog: Mutex::default(),
            connections: Mutex::default(),
        }
    }

    /// Changes the timeouts for all connections, starting with the next tick.
    pub(crate) fn set_limits(&self, limits: Limits) {
        *self.limits.lock() = limits;
    }

    /// Returns `client_idle_timeout_ms`.
    pub(crate) fn idle(&self) -> Duration {
        self.limits.lock().idle
    }

    /// Returns `client_stall_timeout_ms`: how long a client may take to finish sending a request or to read
    /// its replies.
    pub(crate) fn stall(&self) -> Duration {
        self.limits.lock().stall
    }

    /// Records the start of a wait. If the connection was already waiting for the same event, its timer keeps
    /// running.
    pub(crate) fn note(&self, wait_state: &WaitState, waiting: WaitReason) {
        if wait_state.get().0 != waiting as u8 {
            let since = u64::from(self.ticks.load(Ordering::Relaxed));
            wait_state.waiting.store((waiting as u64) << 32 | since, Ordering::Relaxed);
        }
    }

    /// Records that a connection's TLS handshake has begun or finished.
    pub(crate) fn note_handshake_step(&self, wait_state: &WaitState) {
        if wait_state.is_slow_login(self.ticks.load(Ordering::Relaxed)) {
            self.backlog.lock().has_advanced = true;
        }
    }

    /// Registers a connection, whose `task` is aborted when a timeout expires. The registration ends when the
    /// connection drops `wait_state`.
    pub(crate) fn watch(&self, wait_state: Arc<WaitState>, task: AbortHandle) {
        self.connections.lock().push((wait_state, task));
    }

    /// Tells the connections of the stopped pair with this flag to end if they are idle. With
    /// `closes_slow_clients`, it also closes the others if they have waited for their client for a whole
    /// tick. A connection that is executing a command stays open.
    pub(crate) fn end_waiting(&self, is_ending: &Arc<AtomicBool>, closes_slow_clients: bool) {
        let (now, connections) = (self.ticks.load(Ordering::Relaxed), self.connections.lock());
        let of_pair = connections.iter().filter(|(state, _)| Arc::ptr_eq(&state.is_ending, is_ending));
        for (wait_state, task) in of_pair {
            let (waiting, since) = wait_state.get();
            let is_slow = WaitReason::ON_CLIENT.iter().any(|reason| *reason as u8 == waiting)
                && now.saturating_sub(since) > 1;
            if closes_slow_clients && is_slow && !wait_state.is_idle() {
                task.abort();
            } else {
                wait_state.waker.wake();
            }
        }
    }

    pub(crate) async fn run(self: Arc<Timeouts>) {
        let mut interval = tokio::time::interval(POLL_INTERVAL);
        interval.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            worker::idle(interval.tick()).await;
            self.tick();
        }
    }

    fn tick(&self) {
        let now = self.ticks.fetch_add(1, Ordering::Relaxed) + 1;
        let is_short = self.memory.is_short();
        let limits = *self.limits.lock();
        let mut connections = self.connections.lock();
        let extra_login_ticks = (connections.len() / CONNECTIONS_PER_LOGIN_TICK) as u32;
        let slow_logins = connections.iter().filter(|(state, _)| state.is_slow_login(now)).count();
        let progress_tick = self.backlog.lock().update(slow_logins, now);
        connections.retain(|(wait_state, task)| {
            let is_open = Arc::strong_count(wait_state) > 1;
            let (waiting, since) = wait_state.get();
            let gets_more_time = waiting == WaitReason::Login as u8 && !is_short;
            let since = if gets_more_time { since.max(progress_tick) + extra_login_ticks } else { since };
            if is_open && limits.is_over(waiting, now.saturating_sub(since), is_short) {
                add(&self.traffic.counters.timed_out_connections, 1);
                tracing::debug!(waiting, "client connection timed out");
                task.abort();
            }
            is_open
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(waiting: WaitReason, seconds: u32, is_short: bool, want: bool) {
        let limits = Limits { idle: Duration::from_secs(100), stall: Duration::from_secs(20) };
        assert_eq!(
            limits.is_over(waiting as u8, seconds, is_short),
            want,
            "{waiting:?} for {seconds} s, memory short: {is_short}"
        );
    }

    #[test]
    fn a_stalled_connection_is_closed_sooner_when_memory_is_short() {
        check(WaitReason::NotWaiting, 1000, true, false);
        check(WaitReason::Others, 1000, true, false);
        check(WaitReason::Request, 100, true, false);
        check(WaitReason::Request, 102, false, true);
        check(WaitReason::Login, 11, false, false);
        check(WaitReason::Login, 12, false, true);
        for waiting in [WaitReason::Rest, WaitReason::Taking] {
            check(waiting, 20, false, false);
            check(waiting, 22, false, true);
            check(waiting, 3, true, false);
            check(waiting, 4, true, true);
        }
    }

    #[tokio::test]
    async fn a_stopping_pair_closes_only_its_waiting_connections() {
        let limits = Limits { idle: Duration::from_secs(100), stall: Duration::from_secs(10) };
        let timeouts = Timeouts::new(limits, Memory::new(1 << 20), Arc::default());
        let check = async |is_ending: bool, waiting: WaitReason, is_idle: bool, want: [bool; 2]| {
            let flag = Arc::new(AtomicBool::new(false));
            let wait_state = Arc::new(WaitState::new(flag.clone()));
            let own = wait_state.clone();
            let task = tokio::spawn(async move {
                own.unless_idle_at_end(std::pin::pin!(std::future::pending::<()>())).await
            });
            timeouts.watch(wait_state.clone(), task.abort_handle());
            timeouts.note(&wait_state, waiting);
            wait_state.set_idle(is_idle);
            tokio::task::yield_now().await;
            timeouts.tick();
            timeouts.tick();
            flag.store(is_ending, Ordering::Relaxed);
            for (closes_slow_clients, want) in [false, true].into_iter().zip(want) {
                timeouts.end_waiting(&flag, closes_slow_clients);
                tokio::task::yield_now().await;
                assert_eq!(task.is_finished(), want, "{waiting:?}, the pair ends: {is_ending}");
            }
        };
        check(true, WaitReason::Request, true, [true, true]).await;
        check(true, WaitReason::Others, true, [true, true]).await;
        check(true, WaitReason::Others, false, [false, false]).await;
        check(true, WaitReason::NotWaiting, false, [false, false]).await;
        check(true, WaitReason::Taking, false, [false, true]).await;
        check(false, WaitReason::Request, true, [false, false]).await;
    }

    #[tokio::test]
    async fn only_the_login_timeout_grows_with_the_number_of_connections() {
        let task = tokio::spawn(std::future::pending::<()>());
        let ticks_until_timeout = |waiting: WaitReason, connections: usize| {
            let limits = Limits { idle: Duration::from_secs(100), stall: Duration::from_secs(20) };
            let timeouts = Timeouts::new(limits, Memory::new(1 << 20), Arc::default());
            let states: Vec<Arc<WaitState>> = (0..connections).map(|_| Arc::default()).collect();
            states.iter().for_each(|state| timeouts.watch(state.clone(), task.abort_handle()));
            timeouts.note(&states[0], waiting);
            (1..100).find(|_| {
                timeouts.tick();
                timeouts.traffic.counters.timed_out_connections.load(Ordering::Relaxed) > 0
            })
        };
        assert_eq!(ticks_until_timeout(WaitReason::Login, 199), Some(12));
        assert_eq!(ticks_until_timeout(WaitReason::Login, 15_000), Some(87));
        assert_eq!(ticks_until_timeout(WaitReason::Rest, 15_000), Some(22));
    }

    #[tokio::test]
    async fn logins_time_out_only_after_their_backlog_has_stopped_making_progress() {
        let task = tokio::spawn(std::future::pending::<()>());
        // Calls `step` with another connection before each of the first 100 ticks.
        let ticks_until_timeout = |logins: usize, step: fn(&Timeouts, &WaitState)| {
            let limits = Limits { idle: Duration::from_secs(1000), stall: Duration::from_secs(20) };
            let timeouts = Timeouts::new(limits, Memory::new(1 << 20), Arc::default());
            let states: Vec<Arc<WaitState>> = (0..logins).map(|_| Arc::default()).collect();
            for state in &states {
                timeouts.watch(state.clone(), task.abort_handle());
                timeouts.note(state, WaitReason::Login);
            }
            let mut advancing = states.iter().take(100);
            (1..200).find(|_| {
                if let Some(state) = advancing.next() {
                    step(&timeouts, state);
                }
                timeouts.tick();
                timeouts.traffic.counters.timed_out_connections.load(Ordering::Relaxed) > 0
            })
        };
        let log_in = |timeouts: &Timeouts, state: &WaitState| timeouts.note(state, WaitReason::Request);
        let serve_prompt_client = |timeouts: &Timeouts, _: &WaitState| {
            let prompt = WaitState::default();
            timeouts.note(&prompt, WaitReason::Login);
            timeouts.note_handshake_step(&prompt);
        };
        assert_eq!(ticks_until_timeout(300, Timeouts::note_handshake_step), Some(113));
        assert_eq!(ticks_until_timeout(300, log_in), Some(113));
        assert_eq!(ticks_until_timeout(300, serve_prompt_client), Some(15));
        assert_eq!(ticks_until_timeout(199, Timeouts::note_handshake_step), Some(12));
    }

    #[tokio::test]
    async fn a_timeout_restarts_only_when_the_wait_reason_changes() {
        let limits = Limits { idle: Duration::from_secs(100), stall: Duration::from_secs(10) };
        let timeouts = Timeouts::new(limits, Memory::new(1 << 20), Arc::default());
        let wait_state = Arc::new(WaitState::default());
        let task = tokio::spawn(std::future::pending::<()>());
        timeouts.watch(wait_state.clone(), task.abort_handle());
        timeouts.note(&wait_state, WaitReason::Rest);
        for _ in 0..11 {
            timeouts.tick();
            timeouts.note(&wait_state, WaitReason::Rest);
        }
        assert!(!task.is_finished());
        let limits = Limits { stall: Duration::from_secs(11), ..limits };
        timeouts.set_limits(limits);
        timeouts.tick();
        tokio::task::yield_now().await;
        assert!(!task.is_finished(), "another limit counts for waits that began before");
        timeouts.tick();
        assert!(task.await.unwrap_err().is_cancelled());
        drop(wait_state);
        timeouts.tick();
        assert!(timeouts.connections.lock().is_empty());
    }
}
