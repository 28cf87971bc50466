//! Simulates the network between hosts: listeners, latencies and cut links. As with TCP, the bytes of one
//! connection arrive in order. Different connections are not ordered.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use parking_lot::Mutex;

use super::process::Process;
use super::world;

/// The largest latency in milliseconds, unless a link is slow.
const DELAY_MAX_MS: u64 = 2;

/// The object that accepts connections at an address. Its type is erased, because `dkc-net` defines the
/// streams.
pub(crate) type Acceptor = Arc<dyn Any + Send + Sync>;

struct ListenerEntry {
    process: Arc<Process>,
    acceptor: Acceptor,
}

#[derive(Default)]
pub struct Network {
    state: Mutex<State>,
}

#[derive(Debug, Clone, Copy)]
struct RegionLatency {
    regions: u32,
    one_way: Duration,
}

impl RegionLatency {
    fn between(self, from: &str, to: &str) -> Duration {
        let region = |host: &str| Some(host.strip_prefix("host")?.parse::<u32>().ok()? % self.regions);
        match (region(from), region(to)) {
            (Some(one), Some(other)) if one != other => self.one_way,
            _ => Duration::ZERO,
        }
    }
}

#[derive(Default)]
struct State {
    listening: BTreeMap<String, ListenerEntry>,
    /// The newest process of each host.
    processes: BTreeMap<String, Arc<Process>>,
    /// The links that are cut, as pairs of sender and receiver.
    partitions: BTreeSet<(String, String)>,
    /// The largest delay of each slow link, in milliseconds.
    slow: BTreeMap<(String, String), u64>,
    /// The additional latency between the hosts of servers in different regions.
    distance: Option<RegionLatency>,
    /// Readers and writers that wait for a link to be healed.
    waiting: Vec<Waker>,
    heals: u64,
}

/// The result of trying to connect to an address.
pub enum ConnectOutcome {
    Listening(Acceptor),
    /// The host refuses the connection.
    Refused,
    /// Packets are dropped silently.
    Silence,
}

impl Network {
    pub(super) fn register(&self, process: &Arc<Process>) {
        self.state.lock().processes.insert(process.host.clone(), process.clone());
    }

    /// Returns the newest process on a host.
    pub fn process(&self, host: &str) -> Option<Arc<Process>> {
        self.state.lock().processes.get(host).cloned()
    }

    pub fn listen(&self, host: &str, process: Arc<Process>, acceptor: Acceptor) {
        self.state.lock().listening.insert(host.to_owned(), ListenerEntry { process, acceptor });
    }

    pub fn find(&self, host: &str) -> ConnectOutcome {
        let state = self.state.lock();
        match (state.listening.get(host), state.processes.get(host)) {
            (Some(listening), _) if listening.process.is_alive() => {
                ConnectOutcome::Listening(listening.acceptor.clone())
            }
            (_, Some(process)) if !process.is_without_power() => ConnectOutcome::Refused,
            _ => ConnectOutcome::Silence,
        }
    }

    pub fn is_cut(&self, from: &str, to: &str) -> bool {
        let state = self.state.lock();
        !state.partitions.is_empty() && state.partitions.contains(&(from.to_owned(), to.to_owned()))
    }

    /// Cuts a link in one direction until [`Network::heal`]. Bytes that are sent meanwhile arrive afterwards.
    pub fn cut(&self, from: &str, to: &str) {
        self.state.lock().partitions.insert((from.to_owned(), to.to_owned()));
    }

    pub fn slow_down(&self, from: &str, to: &str, delay_max_ms: u64) {
        self.state.lock().slow.insert((from.to_owned(), to.to_owned()), delay_max_ms);
    }

    /// Spreads the hosts of servers over `count` regions by host number, with this round trip between
    /// regions. Healing does not undo this.
    pub fn set_regions(&self, count: u32, round_trip: Duration) {
        self.state.lock().distance = Some(RegionLatency { regions: count, one_way: round_trip / 2 });
    }

    /// Heals all links and makes them fast again.
    pub fn heal(&self) {
        let mut state = self.state.lock();
        state.partitions.clear();
        state.slow.clear();
        state.heals += 1;
        drop(state);
        self.wake_all();
    }

    /// Returns the number of calls of [`Network::heal`] so far.
    pub fn heals(&self) -> u64 {
        self.state.lock().heals
    }

    pub(super) fn wake_all(&self) {
        let waiting = std::mem::take(&mut self.state.lock().waiting);
        waiting.into_iter().for_each(Waker::wake);
    }

    pub fn wait(&self, waker: &Waker) {
        self.state.lock().waiting.push(waker.clone());
    }

    /// Draws the latency of bytes that are sent now.
    pub fn delay(&self, from: &str, to: &str) -> Duration {
        let (max_ms, distance) = {
            let state = self.state.lock();
            let slow = if state.slow.is_empty() {
                None
            } else {
                state.slow.get(&(from.to_owned(), to.to_owned())).copied()
            };
            (slow.unwrap_or(DELAY_MAX_MS), state.distance)
        };
        let distance = distance.map_or(Duration::ZERO, |distance| distance.between(from, to));
        distance + Duration::from_millis(world().draw(max_ms + 1))
    }

    pub(super) fn end_all(&self) {
        let processes: Vec<_> = self.state.lock().processes.values().cloned().collect();
        processes.iter().filter(|process| process.is_alive()).for_each(|process| {
            process.end(super::process::CrashKind::PowerCut);
        });
        self.state.lock().listening.clear();
    }
}
