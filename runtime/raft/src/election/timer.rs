//! Keeps a replica from replacing a leader that is only slow.
//!
//! openraft's election timer has a fixed range, and runs on while the process is paused. So every pre-vote
//! also passes this check, at the candidate and at each voter:
//!
//! - The leader's silence is measured without this process's own pauses ([`AwakeClock`]).
//! - Each recent *needless* election doubles the silence that is required. An election is needless if the
//!   connection to the previous leader has stayed open. A leader that has died thus causes no backoff.
//!
//! Without pauses and backoff, the required silence is shorter than openraft's own timeout.
//!
//! *Invariant:* this only withholds pre-votes, so it can delay an election but never make one unsafe.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_cluster::control::RECENT_ELECTIONS_S;
use dkc_platform::clock::awake::AwakeClock;
use parking_lot::Mutex;
use tokio::time::Instant;

/// The required silence is doubled at most this many times, which makes two seconds by default. After such
/// a silence the connection to the leader is closed anyway.
const DOUBLINGS_MAX: usize = 3;
const RECENT_WINDOW: Duration = Duration::from_secs(RECENT_ELECTIONS_S);

/// Returns for how long the connection to a server has been open, if it is.
pub(crate) type ConnectionAgeFn = Box<dyn Fn(NodeId) -> Option<Duration> + Send + Sync>;

/// One replica's knowledge of its leader's silence and of recent elections.
pub(crate) struct ElectionTimer {
    clock: Arc<AwakeClock>,
    /// The silence that is required without a backoff.
    least: Duration,
    connected_for: ConnectionAgeFn,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The last known leader, and when this replica last heard from it.
    leader: Option<(NodeId, Instant)>,
    /// The start of the silence, on the awake clock. `None` until something is heard.
    silent_since: Option<Instant>,
    /// No campaign starts before this time on the awake clock.
    not_before: Option<Instant>,
    /// The term of the last election, so that it is counted once.
    term: u64,
    /// The times of the recent needless elections.
    needless: VecDeque<Instant>,
}

impl State {
    fn recent_elections(&mut self) -> usize {
        while self.needless.pop_front_if(|at| at.elapsed() > RECENT_WINDOW).is_some() {}
        self.needless.len()
    }
}

impl ElectionTimer {
    pub(crate) fn new(
        clock: Arc<AwakeClock>,
        least: Duration,
        connected_for: ConnectionAgeFn,
    ) -> ElectionTimer {
        ElectionTimer { clock, least, connected_for, state: Mutex::default() }
    }

    /// Records a message from the current leader, or that this node has become the leader.
    pub(crate) fn record_leader_contact(&self, leader: NodeId) {
        let (now, mut state) = (self.clock.now(), self.state.lock());
        (state.leader, state.silent_since) = (Some((leader, Instant::now())), Some(now));
    }

    /// Records that this replica has voted in `term`, for itself or another, without a leadership transfer.
    pub(crate) fn note_vote(&self, term: u64) {
        let (now, mut state) = (self.clock.now(), self.state.lock());
        if term > state.term {
            (state.term, state.silent_since) = (term, Some(now));
            state.recent_elections();
            if self.is_leader_connected(&state) {
                state.needless.push_back(Instant::now());
            }
        }
    }

    /// Delays this replica's next campaign. A replica that wakes from hibernation has heard nothing for long,
    /// and must give its leader the time to send a heartbeat.
    pub(crate) fn delay_campaign(&self, time: Duration) {
        self.state.lock().not_before = Some(self.clock.now() + time);
    }

    /// Returns the number of needless elections in the last [`RECENT_ELECTIONS_S`].
    pub(crate) fn recent_elections(&self) -> usize {
        self.state.lock().recent_elections()
    }

    fn is_leader_connected(&self, state: &State) -> bool {
        state.leader.is_some_and(|(leader, last_contact)| {
            (self.connected_for)(leader) >= Some(last_contact.elapsed())
        })
    }

    /// Returns how much longer the leader must stay silent.
    fn remaining(&self, state: &mut State) -> Duration {
        let doublings = if self.is_leader_connected(state) { state.recent_elections() } else { 0 };
        let required = self.least * (1 << doublings.min(DOUBLINGS_MAX));
        let until = state.silent_since.map(|since| since + required);
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(self.clock.now()))
    }

    /// Returns whether this replica may grant another's pre-vote.
    pub(crate) fn may_grant_pre_vote(&self) -> bool {
        self.remaining(&mut self.state.lock()).is_zero()
    }

    /// Returns whether this replica may send a pre-vote. If it nearly may, this waits for the rest of the
    /// time, because openraft would try again only after a whole election timeout.
    pub(crate) async fn may_campaign(&self) -> bool {
        let (wait, silent_since) = {
            let mut state = self.state.lock();
            let held = state.not_before.map(|at| at.saturating_duration_since(self.clock.now()));
            (self.remaining(&mut state).max(held.unwrap_or_default()), state.silent_since)
        };
        if wait.is_zero() || wait > self.least {
            return wait.is_zero();
        }
        // The other followers' patience runs out at the same time, and they must not all campaign at once.
        let spread_us = (self.least / 4).as_micros() as u64 + 1;
        tokio::time::sleep(wait + Duration::from_micros(dkc_platform::random::unique_u64() % spread_us))
            .await;
        let mut state = self.state.lock();
        state.silent_since == silent_since && self.remaining(&mut state).is_zero()
    }
}

#[cfg(all(test, not(feature = "simulation")))]
mod tests {
    use tokio::time::advance;

    use super::*;

    const LEAST: Duration = Duration::from_millis(250);
    const ALIVE: NodeId = NodeId(1);
    const DEAD: NodeId = NodeId(2);

    fn election_timer() -> ElectionTimer {
        ElectionTimer::new(Arc::default(), LEAST, Box::new(|node| (node == ALIVE).then_some(Duration::MAX)))
    }

    async fn required_silence(timer: &ElectionTimer, leader: NodeId) -> Duration {
        timer.record_leader_contact(leader);
        let started = Instant::now();
        while !timer.may_grant_pre_vote() {
            advance(Duration::from_millis(10)).await;
        }
        started.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_of_this_process_is_not_silence_of_the_leader() {
        let timer = election_timer();
        timer.record_leader_contact(ALIVE);
        timer.clock.tick(Duration::from_millis(150));
        advance(Duration::from_secs(5)).await;
        assert!(!timer.may_grant_pre_vote() && !timer.may_campaign().await);
        timer.clock.tick(Duration::from_secs(1));
        assert!(timer.may_campaign().await, "the remaining timeout must elapse");
    }

    #[tokio::test(start_paused = true)]
    async fn needless_elections_double_the_timeout_up_to_a_limit_and_for_a_while() {
        let timer = election_timer();
        for (term, times) in (1..).zip([1, 2, 4, 8, 8, 8]) {
            assert_eq!(required_silence(&timer, ALIVE).await, LEAST * times);
            timer.note_vote(term);
            timer.note_vote(term);
        }
        assert_eq!(timer.recent_elections(), 6);
        assert_eq!(required_silence(&timer, DEAD).await, LEAST, "a dead leader is replaced at once");
        timer.note_vote(7);
        assert_eq!(timer.recent_elections(), 6);
        advance(RECENT_WINDOW).await;
        assert_eq!(required_silence(&timer, ALIVE).await, LEAST);
    }

    #[tokio::test(start_paused = true)]
    async fn a_heartbeat_ends_the_campaign_of_a_replica_that_has_just_woken() {
        let timer = election_timer();
        timer.delay_campaign(LEAST / 2);
        let heartbeat = async { timer.record_leader_contact(ALIVE) };
        assert!(!tokio::join!(biased; timer.may_campaign(), heartbeat).0);
    }
}
