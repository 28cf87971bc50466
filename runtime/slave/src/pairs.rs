//! Keeps the open pairs of a slave, and replaces them when the configuration is reloaded.
//!
//! *Invariant:* a reload changes either all pairs or none. It binds every new address first, and changes
//! nothing if that fails.
//!
//! *Invariant:* an unchanged pair keeps its listener and its connections. A changed pair keeps its socket, so
//! that clients never find the address closed. Its connections are closed, because they may have logged in
//! with a password that is no longer valid. A pair also counts as changed if one of its databases is no
//! longer served by another pair, or starts to need a password. It counts as unchanged if only its `announce`
//! list differs, or if its passwords change and one of them stays valid, as in a rotation (see
//! `credentials.rs`). A pair that is renamed to the twin of its namespace also stays open.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dkc_base::ids::{Namespace, SlaveId};
use dkc_cluster::config::{Pair, Protocol};
use dkc_cluster::control::crossings::PairCrossings;
use dkc_cluster::control::{Activity, OwnCertificateState, UpstreamStatus};
use dkc_platform::concurrent::join_all;
use futures::future::{BoxFuture, Shared as SharedFuture};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::console::ConsoleHandler;
use crate::endpoints::{Endpoint, SharedResources};
use crate::listener::Socket;
use crate::statistics::{counts, sum_by_name};
use crate::twin_pairs::databases;
use crate::{SlaveError, endpoints, second_sentinel, socket_access, upstream};

/// How long a reload waits for the servers to confirm twins. Without an answer, it reopens a renamed pair.
const TWINS_TIMEOUT: Duration = Duration::from_secs(3);

/// New pairs start accepting connections only after this future has completed.
pub(super) type ReadyFuture = SharedFuture<BoxFuture<'static, ()>>;

/// All pairs of one slave.
pub(super) struct Pairs {
    shared: Arc<SharedResources>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The open pairs, in the order of the configuration.
    open: Vec<Endpoint>,
    /// The final counters of closed pairs. They are kept so that metrics never decrease.
    closed: Vec<(&'static str, u64)>,
    /// One task for each pair, including closed pairs whose connections are still finishing.
    tasks: JoinSet<()>,
    /// Sockets by address that are bound already, for the pairs that the slave opens at its start.
    offered: HashMap<String, Arc<Socket>>,
}

/// Pairs that have been asked to stop.
pub(super) struct ClosingPairs(Vec<watch::Sender<bool>>);

impl ClosingPairs {
    /// Waits until these pairs have released their sockets. A socket that a new pair reuses stays open.
    pub(crate) async fn addresses_are_free(self) {
        for stop in self.0 {
            stop.closed().await;
        }
    }
}

impl Pairs {
    pub(crate) fn new(shared: Arc<SharedResources>) -> Pairs {
        Pairs { shared, state: Mutex::default() }
    }

    /// Returns a socket for each pair, in order. It reuses open sockets and binds the missing ones.
    pub(crate) async fn bind(&self, wanted: &[Pair]) -> Result<Vec<Arc<Socket>>, SlaveError> {
        let mut sockets = Vec::new();
        for pair @ Pair { listen, .. } in wanted {
            let error = |source| SlaveError::Listen { listen: listen.clone(), source };
            let known = self.socket(listen).or_else(|| self.state.lock().offered.remove(listen));
            let is_new = known.is_none();
            sockets.push(match known {
                Some(socket) => socket,
                None => Arc::new(Socket::bind(listen).await.map_err(error)?),
            });
            if is_new && pair.is_on_socket() && pair.is_open() {
                socket_access::apply(pair).map_err(error)?;
            }
        }
        Ok(sockets)
    }

    /// Gives a restricted socket its group and mode after [`Self::bind`], unless it has them already.
    pub(crate) fn restrict(&self, pair: &Pair) -> Result<(), SlaveError> {
        let is_same =
            |open: &Pair| (&open.listen, &open.socket_access) == (&pair.listen, &pair.socket_access);
        if pair.socket_access.is_none() || self.state.lock().open.iter().any(|it| is_same(&it.pair)) {
            return Ok(());
        }
        socket_access::apply(pair)
            .map_err(|source| SlaveError::Listen { listen: pair.listen.clone(), source })
    }

    /// Lets the router learn whether the pairs that get another namespace are only renamed to their twins.
    pub(crate) async fn ask_for_twins(&self, wanted: &[Pair]) {
        let changes_layout = |pair: &&Pair| {
            let is_spread = pair.namespace.tag().is_none();
            wanted.iter().any(|new| new.listen == pair.listen && new.namespace.tag().is_none() != is_spread)
        };
        let open: Vec<Pair> = self.state.lock().open.iter().map(|endpoint| endpoint.pair.clone()).collect();
        let mut queries = Vec::new();
        for pair in open.iter().filter(changes_layout) {
            queries.push(self.shared.router.serving_name(&pair.namespace));
        }
        let _ = tokio::time::timeout(TWINS_TIMEOUT, join_all(queries)).await;
    }

    fn can_stay_open(&self, endpoint: &Endpoint, pair: &Pair, all: &[Pair]) -> bool {
        let mut own = endpoint.pair.clone();
        if own.namespace != pair.namespace && own.staleness_max_ms == pair.staleness_max_ms {
            // The option `atomic` may change together with the layout.
            own.namespace = pair.namespace.clone();
            own.atomic = pair.atomic;
        }
        own.stays_open_as(pair)
            && self.shared.router.in_family_of(&endpoint.opened_as, &pair.namespace) == endpoint.opened_as
            && endpoint.credentials.can_become(&databases(
                &self.shared.router,
                &endpoint.opened_as,
                pair,
                all,
            ))
    }

    /// Provides sockets for the next [`Self::bind`] and [`Self::replace`], which closes the unused ones.
    pub(crate) fn offer(&self, sockets: HashMap<String, Arc<Socket>>) {
        self.state.lock().offered = sockets;
    }

    /// Returns all listening sockets with their addresses.
    pub(crate) fn sockets(&self) -> Vec<(String, Arc<Socket>)> {
        let mut sockets = Vec::new();
        for Endpoint { pair, socket, second_socket, .. } in &self.state.lock().open {
            sockets.push((pair.listen.clone(), socket.clone()));
            let second_address = second_sentinel::address(pair).map(|address| address.to_string());
            sockets.extend(second_address.zip(second_socket.clone()));
        }
        sockets
    }

    pub(crate) fn is_open(&self, pair: &Pair) -> bool {
        self.socket(&pair.listen).is_some()
    }

    /// Returns the entrance of the first Redis pair that serves the namespace.
    pub(crate) fn redis_console_handler(&self, namespace: &Namespace) -> Option<ConsoleHandler> {
        let serves = |pair: &Pair| {
            pair.protocol == Protocol::Redis
                && self.shared.router.in_family_of(namespace, &pair.namespace) == *namespace
        };
        self.state.lock().open.iter().find(|item| serves(&item.pair)).map(|item| item.console_handler.clone())
    }

    fn socket(&self, listen: &str) -> Option<Arc<Socket>> {
        let state = self.state.lock();
        state.open.iter().find(|endpoint| endpoint.pair.listen == listen).map(|item| item.socket.clone())
    }

    /// Closes the pairs that were removed or changed, and opens the new ones on the sockets from
    /// [`Self::bind`]. They accept connections once `ready` has completed. `in_flight_max` is the longest
    /// time that a write in flight can still take. If the cache or follower reads are switched on for the
    /// first time, reads go to the leaders for at least that long, because those writes were not recorded.
    /// Must be called inside a Tokio runtime.
    pub(crate) fn replace(
        &self,
        wanted: &[Pair],
        sockets: Vec<Arc<Socket>>,
        in_flight_max: Duration,
        ready: &ReadyFuture,
    ) -> ClosingPairs {
        upstream::forget_removed_upstreams(&self.shared.data_directory, wanted);
        let mut state = self.state.lock();
        while state.tasks.try_join_next().is_some() {}
        self.shared.router.set_configured_names(wanted.iter().map(|pair| pair.namespace.clone()).collect());
        let is_wanted =
            |endpoint: &Endpoint| wanted.iter().any(|pair| self.can_stay_open(endpoint, pair, wanted));
        let (mut kept, mut closed): (Vec<Endpoint>, Vec<Endpoint>) =
            std::mem::take(&mut state.open).into_iter().partition(is_wanted);
        for endpoint in &closed {
            endpoint.stop.send_replace(true);
            let counted = std::mem::take(&mut state.closed);
            state.closed = sum_by_name(counted.into_iter().chain(counts_of(endpoint)));
        }
        self.shared.own.serve(wanted, in_flight_max);
        let addresses = sockets.iter().filter_map(|socket| socket.address());
        self.shared
            .sources
            .listen_on(addresses.chain(wanted.iter().filter_map(second_sentinel::address)).collect());
        for (pair, socket) in wanted.iter().zip(sockets) {
            let endpoint = match kept.iter().position(|endpoint| endpoint.pair.listen == pair.listen) {
                Some(at) => {
                    let endpoint = kept.swap_remove(at);
                    endpoint.twin_pairs.reload(pair, wanted);
                    endpoint.is_atomic.store(endpoints::needs_atomic_commands(pair), Ordering::Relaxed);
                    endpoint.emulation.announce(pair);
                    Endpoint { pair: pair.clone(), ..endpoint }
                }
                None => {
                    let second = second_sentinel::address(pair).and_then(|address| {
                        // Two pairs may have the same port, and must never share a socket.
                        closed
                            .iter_mut()
                            .find_map(|old| {
                                old.second_socket.take_if(|socket| socket.address() == Some(address))
                            })
                            .or_else(|| state.offered.remove(&address.to_string()))
                            .or_else(|| second_sentinel::bind(address))
                    });
                    let (endpoint, run) = endpoints::open(pair, wanted, socket, second, &self.shared);
                    let run = self.shared.workers.register(&format!("listener {}", pair.listen), run);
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
        state.offered.clear();
        ClosingPairs(closed.into_iter().map(|endpoint| endpoint.stop).collect())
    }

    /// Closes all pairs, and waits until their connections have ended.
    pub(crate) async fn close(&self) {
        let mut tasks = {
            let mut state = self.state.lock();
            for endpoint in &state.open {
                endpoint.stop.send_replace(true);
            }
            std::mem::take(&mut state.tasks)
        };
        while tasks.join_next().await.is_some() {}
    }

    /// Returns `ADDRESS (protocol)` for each open pair.
    pub(crate) fn listeners(&self) -> Vec<String> {
        let listener = |Endpoint { pair, .. }: &Endpoint| format!("{} ({})", pair.listen, pair.protocol);
        self.state.lock().open.iter().map(listener).collect()
    }

    /// Returns the addresses of the pairs that have refused a command with `CROSSSLOT`.
    pub(crate) fn cross_slot(&self) -> Vec<String> {
        let has_refused = |endpoint: &&Endpoint| {
            counts(&*endpoint.statistics).iter().any(|counted| matches!(counted, ("errors_cross_slot", 1..)))
        };
        self.state
            .lock()
            .open
            .iter()
            .filter(has_refused)
            .map(|endpoint| endpoint.pair.listen.clone())
            .collect()
    }

    /// Returns the commands of each Redis pair that would cross slots if its namespace were spread.
    pub(crate) fn crossings(&self) -> Vec<PairCrossings> {
        let report = |endpoint: &Endpoint| {
            let mut counts = counts(&*endpoint.statistics).into_iter();
            let (_, commands) = counts.find(|(name, _)| *name == "total_commands_processed")?;
            Some(endpoint.activity.crossings().report(endpoint.pair.namespace.clone(), commands))
        };
        self.state.lock().open.iter().filter_map(report).collect()
    }

    /// Returns the slow commands, hot keys, big keys and busy clients of all open pairs.
    pub(crate) fn activity(&self, slave: SlaveId) -> Activity {
        Activity::merged(self.state.lock().open.iter().map(|endpoint| endpoint.activity.report(slave)))
    }

    /// Returns two numbers that show whether a password rotation can end: the open connections that have
    /// presented a pair's old password, and the logins with an old password since the current pairs were
    /// opened.
    pub(crate) fn old_password_use(&self) -> (u64, u64) {
        let open = &self.state.lock().open;
        let old: Vec<_> = open.iter().filter_map(|endpoint| endpoint.pair.old_password_sha256).collect();
        let connections =
            open.iter().map(|endpoint| endpoint.credentials.connections_with(&old) as u64).sum();
        (connections, open.iter().map(|endpoint| endpoint.credentials.old_logins()).sum())
    }

    pub(crate) fn own_certificates(&self) -> BTreeMap<String, OwnCertificateState> {
        let of =
            |endpoint: &Endpoint| Some((endpoint.pair.listen.clone(), endpoint.own_certificate.clone()?));
        // The reports read files, so they do not hold the lock.
        let all = Vec::from_iter(self.state.lock().open.iter().filter_map(of));
        all.into_iter().map(|(listen, certificate)| (listen, certificate.report())).collect()
    }

    pub(crate) fn upstreams(&self) -> Vec<UpstreamStatus> {
        let state = self.state.lock();
        state
            .open
            .iter()
            .filter_map(|endpoint| endpoint.upstream.as_ref())
            .map(|item| item.status())
            .collect()
    }

    /// Returns the counters of all pairs, open or closed, and of the read cache, since the slave started. A
    /// name may appear once for each pair.
    pub(crate) fn counts(&self) -> Vec<(&'static str, u64)> {
        let own = &self.shared.own;
        let of_cache = if own.is_needed() { counts(&own.counters) } else { Vec::new() };
        let state = self.state.lock();
        let of_open = state.open.iter().flat_map(counts_of);
        state.closed.iter().copied().chain(of_open).chain(of_cache).collect()
    }
}

/// Returns the pairs that can be opened. It skips Unix sockets whose directory is missing, as happens below
/// `/run` after a reboot. If no pair would remain, it returns all of them, so that the start fails and is
/// retried.
pub(super) fn openable_pairs(wanted: &[Pair]) -> Vec<Pair> {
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
    counts(&*endpoint.statistics).into_iter().chain(of_upstream).collect()
}
