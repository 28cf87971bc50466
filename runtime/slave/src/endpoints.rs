//! Opens a pair with its configured protocol. This is the only module that knows all protocols.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32};
use std::time::Instant;

use dkc_base::ids::Namespace;
use dkc_cluster::config;
use dkc_cluster::config::Pair;
use dkc_net::Tls;
use dkc_net::own_certificate::OwnCertificate;
use dkc_node::config::ActiveConfig;
use dkc_platform::worker::Workers;
use dkc_router::Router;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::activity::PairActivity;
use crate::console::ConsoleHandler;
use crate::credentials::Credentials;
use crate::emulation::PairEmulation;
use crate::handover::Handover;
use crate::listener::{Listener, PairTls, Socket, uses_tls};
use crate::memcache::Memcache;
use crate::memory::Memory;
use crate::protocol::{Protocol, Service};
use crate::reach::Reach;
use crate::read_cache::{ReadCache, RecentWrites};
use crate::resp::{RedisPairs, Resp};
use crate::sibling_probe;
use crate::sources::Sources;
use crate::statistics::{CounterBaseline, Counters, Traffic};
use crate::timeouts::Timeouts;
use crate::twin_pairs::TwinPairs;
use crate::upstream::Upstream;

/// The resources that all pairs of a slave share.
pub(super) struct SharedResources {
    pub data_directory: PathBuf,
    pub router: Router,
    pub tls: Arc<Tls>,
    pub in_use: ActiveConfig,
    /// The parameters with which the slave has started.
    pub at_start: dkc_cluster::config::Parameters,
    pub traffic: Arc<Traffic>,
    pub memory: Arc<Memory>,
    pub timeouts: Arc<Timeouts>,
    pub value_max_bytes: usize,
    pub memcached_value_max_bytes: usize,
    pub connections_max: Arc<AtomicU32>,
    pub sources: Arc<Sources>,
    pub own: Arc<RecentWrites>,
    pub started: Instant,
    pub workers: Arc<Workers>,
    pub handover: Arc<Handover>,
    pub reach: Arc<Reach>,
    pub redis_pairs: Arc<RedisPairs>,
}

/// An open pair.
pub(super) struct Endpoint {
    pub pair: Pair,
    /// The name of the namespace when the pair was opened. A reload may since have renamed `pair` to the
    /// twin.
    pub opened_as: Namespace,
    pub is_atomic: Arc<AtomicBool>,
    pub credentials: Arc<Credentials>,
    pub twin_pairs: Arc<TwinPairs>,
    pub activity: Arc<PairActivity>,
    pub emulation: Arc<PairEmulation>,
    pub own_certificate: Option<Arc<OwnCertificate>>,
    pub socket: Arc<Socket>,
    /// The socket on which the pair acts as a second Sentinel (see `second_sentinel.rs`).
    pub second_socket: Option<Arc<Socket>>,
    /// Set to true to make the pair stop accepting and close its connections.
    pub stop: watch::Sender<bool>,
    pub statistics: Arc<dyn Counters>,
    pub upstream: Option<Arc<Upstream>>,
    pub console_handler: ConsoleHandler,
}

/// Returns whether commands such as `MSET` must be atomic across slots. A pair that allows stale reads has
/// opted out, unless it names a one-slot namespace that was spread.
pub(super) fn needs_atomic_commands(pair: &Pair) -> bool {
    let allows_stale_reads = pair.cache.is_some() || pair.staleness_max_ms.is_some();
    !allows_stale_reads || pair.atomic || pair.namespace.tag().is_some()
}

/// Opens a pair on a bound socket. The returned future serves connections until the pair is stopped.
pub(super) fn open(
    pair: &Pair,
    all: &[Pair],
    socket: Arc<Socket>,
    second_socket: Option<Arc<Socket>>,
    shared: &SharedResources,
) -> (Endpoint, BoxFuture<'static, ()>) {
    match pair.protocol {
        config::Protocol::Memcache => listen::<Memcache>(pair, all, socket, second_socket, shared, |_| {}),
        config::Protocol::Redis => {
            listen::<Resp>(pair, all, socket, second_socket, shared, |it| shared.redis_pairs.add(it))
        }
    }
}

fn listen<P: Protocol<Statistics: Default>>(
    pair: &Pair,
    all: &[Pair],
    socket: Arc<Socket>,
    second_socket: Option<Arc<Socket>>,
    shared: &SharedResources,
    register: impl FnOnce(&Arc<Service<P>>),
) -> (Endpoint, BoxFuture<'static, ()>) {
    let statistics = Arc::<P::Statistics>::default();
    let twin_pairs = Arc::new(TwinPairs::new(&shared.router, pair, all));
    let (credentials, activity) = (twin_pairs.credentials.clone(), Arc::<PairActivity>::default());
    let mut emulation = PairEmulation::for_pair(pair);
    emulation.second_address = second_socket.as_deref().and_then(Socket::address);
    let emulation = Arc::new(emulation);
    let mut probes = JoinSet::new();
    if pair.emulate.is_some() {
        let name = format!("siblings {}", pair.listen);
        shared.workers.spawn(&mut probes, &name, sibling_probe::run(emulation.clone(), shared.reach.clone()));
    }
    let upstream = pair.upstream.clone().map(|configured| {
        let SharedResources { router, workers, data_directory, .. } = shared;
        Arc::new(Upstream::new(pair, configured, P::UPSTREAM, router.clone(), workers, data_directory))
    });
    let is_atomic = Arc::new(AtomicBool::new(needs_atomic_commands(pair)));
    let service = Arc::new(Service::<P> {
        listen: pair.listen.clone(),
        router: shared.router.clone(),
        namespace: pair.namespace.clone(),
        credentials: credentials.clone(),
        twin_pairs: twin_pairs.clone(),
        activity: activity.clone(),
        emulation: emulation.clone(),
        is_atomic: is_atomic.clone(),
        orders_by_slot: shared.at_start.orders_by_slot(pair),
        reach: shared.reach.clone(),
        joint_transactions: Default::default(),
        outage: Default::default(),
        users_outage: Default::default(),
        upstream: upstream.clone(),
        read_cache: ReadCache::for_pair(pair, &shared.own),
        value_max_bytes: match pair.protocol {
            dkc_cluster::config::Protocol::Redis => shared.value_max_bytes,
            dkc_cluster::config::Protocol::Memcache => shared.memcached_value_max_bytes,
        },
        traffic: shared.traffic.clone(),
        memory: shared.memory.clone(),
        timeouts: shared.timeouts.clone(),
        statistics: statistics.clone(),
        common: P::SharedState::default(),
        reset: CounterBaseline::default(),
        connections_max: shared.connections_max.clone(),
        started: shared.started,
        workers: shared.workers.clone(),
        handover: shared.handover.clone(),
    });
    register(&service);
    let own_certificate = pair.certificate.as_deref().cloned().map(OwnCertificate::new).map(Arc::new);
    let listener = Listener {
        protocol: pair.protocol,
        socket: socket.clone(),
        second_socket: second_socket.clone(),
        tls: uses_tls(pair).then(|| {
            Arc::new(PairTls {
                tls: shared.tls.clone(),
                in_use: shared.in_use.clone(),
                pair: pair.clone(),
                own: own_certificate.clone(),
            })
        }),
        service,
        sources: shared.sources.clone(),
    };
    let (console_handler, pair) = (listener.console_handler(), pair.clone());
    let (stop, stopped) = watch::channel(false);
    let endpoint = Endpoint {
        opened_as: pair.namespace.clone(),
        is_atomic,
        pair,
        credentials,
        twin_pairs,
        activity,
        emulation,
        own_certificate,
        socket,
        second_socket,
        stop,
        statistics,
        upstream,
        console_handler,
    };
    let run = async move {
        listener.run(stopped).await;
        drop(probes);
    };
    (endpoint, Box::pin(run))
}
