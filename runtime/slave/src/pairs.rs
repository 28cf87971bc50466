//! The pairs that a slave has open, and how others take their place while it runs.
//!
//! *Invariant:* all pairs change or none: every new address is bound before anything else happens.
//! *Invariant:* a pair that stays as it is keeps its listener and its connections. A pair that changes keeps
//! its socket, so that nobody finds the address closed, but none of its connections: they may have shown a
//! password that is no longer right. The same holds for a pair that stays, when one of its databases is taken
//! away or gets a password.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::config::Pair;
use dkc_cluster::control::UpstreamStatus;
use futures::future::{BoxFuture, Shared as SharedFuture};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::databases::Databases;
use crate::endpoints::{Endpoint, Shared};
use crate::listener::Socket;
use crate::statistics::{counts, sum_up};
use crate::{SlaveError, endpoints};

/// New pairs accept nobody before it has ended.
pub(super) type Ready = SharedFuture<BoxFuture<'static, ()>>;

/// Of one slave.
pub(super) struct Pairs {
    shared: Shared,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// In the order of the configuration.
    open: Vec<Endpoint>,
    /// What was counted by pairs that are closed, so that no metric goes back.
    closed: Vec<(&'static str, u64)>,
    /// One for each pair, also while the connections of a closed one end.
    tasks: JoinSet<()>,
}

/// Pairs that no longer accept.
pub(super) struct Closing(Vec<watch::Sender<bool>>);

impl Closing {
    /// Waits until their addresses are free, unless other pairs have them now.
    pub async fn addresses_are_free(self) {
        for stop in self.0 {
            stop.closed().await;
        }
    }
}

impl Pairs {
    pub fn new(shared: Shared) -> Pairs {
        Pairs { shared, state: Mutex::default() }
    }

    /// The sockets of these pairs, in their order: those that are open, and new ones.
    pub async fn bind(&self, wanted: &[Pair]) -> Result<Vec<Arc<Socket>>, SlaveError> {
        let mut sockets = Vec::new();
        for Pair { listen, .. } in wanted {
            sockets.push(match self.socket(listen) {
                Some(socket) => socket,
                None => {
                    let error = |source| SlaveError::Listen { listen: listen.clone(), source };
                    Arc::new(Socket::bind(listen).await.map_err(error)?)
                }
            });
        }
        Ok(sockets)
    }

    pub fn is_open(&self, pair: &Pair) -> bool {
        self.socket(&pair.listen).is_some()
    }

    fn socket(&self, listen: &str) -> Option<Arc<Socket>> {
        let state = self.state.lock();
        state.open.iter().find(|endpoint| endpoint.pair.listen == listen).map(|it| it.socket.clone())
    }

    /// Closes every pair that is not wanted as it is, and opens those that are missing on the sockets of
    /// `bind`. Writes in flight last `in_flight_max` at most. Must be called inside a runtime.
    pub fn replace(
        &self,
        wanted: &[Pair],
        sockets: Vec<Arc<Socket>>,
        in_flight_max: Duration,
        ready: &Ready,
    ) -> Closing {
        let mut state = self.state.lock();
        while state.tasks.try_join_next().is_some() {}
        let is_wanted = |endpoint: &Endpoint| {
            let may_stay = || endpoint.databases.are_all_in(&Databases::of(&endpoint.pair, wanted));
            wanted.contains(&endpoint.pair) && may_stay()
        };
        let (mut kept, closed): (Vec<Endpoint>, Vec<Endpoint>) =
            std::mem::take(&mut state.open).into_iter().partition(is_wanted);
        for endpoint in &closed {
            endpoint.stop.send_replace(true);
            let counted = std::mem::take(&mut state.closed);
            state.closed = sum_up(counted.into_iter().chain(counts_of(endpoint)));
        }
        self.shared.own.serve(wanted, in_flight_max);
        self.shared.sources.listen_on(sockets.iter().filter_map(|socket| socket.address()).collect());
        for (pair, socket) in wanted.iter().zip(sockets) {
            let endpoint = match kept.iter().position(|endpoint| endpoint.pair == *pair) {
                Some(at) => kept.swap_remove(at),
                None => {
                    let (endpoint, run) =
                        endpoints::open(pair, Databases::of(pair, wanted), socket, &self.shared);
                    let ready = ready.clone();
                    state.tasks.spawn(async move {
                        ready.await;
                        run.await;
                    });
                    endpoint
                }
            };
            state.open.push(endpoint);
        }
        Closing(closed.into_iter().map(|endpoint| endpoint.stop).collect())
    }

    /// Closes all, and waits until their connections have ended.
    pub async fn close(&self) {
        let mut tasks = {
            let mut state = self.state.lock();
            for endpoint in &state.open {
                endpoint.stop.send_replace(true);
            }
            std::mem::take(&mut state.tasks)
        };
        while tasks.join_next().await.is_some() {}
    }

    /// `ADDRESS (protocol)` of each.
    pub fn listeners(&self) -> Vec<String> {
        let listener = |Endpoint { pair, .. }: &Endpoint| format!("{} ({})", pair.listen, pair.protocol);
        self.state.lock().open.iter().map(listener).collect()
    }

    /// Where those listen that have refused a command with `CROSSSLOT`.
    pub fn cross_slot(&self) -> Vec<String> {
        let has_refused = |endpoint: &&Endpoint| {
            endpoint.statistics.counts().iter().any(|counted| matches!(counted, ("errors_cross_slot", 1..)))
        };
        self.state
            .lock()
            .open
            .iter()
            .filter(has_refused)
            .map(|endpoint| endpoint.pair.listen.clone())
            .collect()
    }

    pub fn upstreams(&self) -> Vec<UpstreamStatus> {
        let state = self.state.lock();
        state.open.iter().filter_map(|endpoint| endpoint.upstream.as_ref()).map(|it| it.status()).collect()
    }

    /// What all of them have counted since the slave started.
    pub fn counts(&self) -> Vec<(&'static str, u64)> {
        let own = &self.shared.own;
        let of_cache = if own.is_needed() { counts(&own.counters) } else { Vec::new() };
        let state = self.state.lock();
        let of_open = state.open.iter().flat_map(counts_of);
        state.closed.iter().copied().chain(of_open).chain(of_cache).collect()
    }
}

/// Without Unix sockets whose directory is missing, as those below `/run` are after a reboot. If that leaves
/// none, all: the start fails then, and is retried.
pub(super) fn possible(wanted: &[Pair]) -> Vec<Pair> {
    let (missing, possible): (Vec<Pair>, Vec<Pair>) = wanted.iter().cloned().partition(lacks_directory);
    if possible.is_empty() {
        return missing;
    }
    for pair in missing {
        tracing::error!(listen = pair.listen, "pair not opened: its directory is missing");
    }
    possible
}

fn lacks_directory(pair: &Pair) -> bool {
    pair.listen.starts_with('/')
        && Path::new(&pair.listen).parent().is_some_and(|directory| !directory.exists())
}

fn counts_of(endpoint: &Endpoint) -> Vec<(&'static str, u64)> {
    let of_upstream = endpoint.upstream.iter().flat_map(|upstream| counts(&*upstream.counters));
    endpoint.statistics.counts().into_iter().chain(of_upstream).collect()
}
