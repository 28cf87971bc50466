//! The slave role of dkc: a proxy that speaks the Redis and memcached protocols to applications.
//!
//! A slave runs next to the applications and holds no data. It listens on one address for each *pair* (an
//! address with a protocol and a namespace), turns requests into `dkc_kv` commands, and writes the replies in
//! request order. It also owns all per-connection state, such as logins, transactions and subscriptions. The
//! daemon calls [`run`] when a node has the slave role. Other crates do the rest: [`dkc_resp`] and
//! [`dkc_memcache`] parse the protocols, [`dkc_router`] finds leaders and retries, and the servers execute
//! the commands.
//!
//! ```text
//! application
//!     | TCP, TLS or Unix socket
//!     v
//! listener ------ limits: admission (password), memory, timeouts, sources
//!     | one task per connection
//!     v
//! connection <--> resp | memcache     bytes to commands, outcomes to bytes
//!     |
//!     v
//! batch                               groups a pipeline and orders dependent commands
//!     |
//!     +---------> upstream            optional: the old Redis or memcached during a migration
//!     +---------> read_cache          optional: cached reads and follower reads
//!     v
//! dkc_router ---> the leader of each key's tablet
//! ```
//!
//! The slave saves the latest ring map on disk, so it can start even if all servers in its configuration have
//! been replaced. A *reload* rereads the configuration file, and changes the pairs and the dynamic parameters
//! without a restart. A *restart in place* replaces the program and keeps the ports and the plain
//! connections.
//!
//! # Terms
//!
//! The cluster:
//!
//! - A *namespace* is a separate set of keys. Redis *database* 0 of a pair is the pair's namespace, and
//!   database N is the namespace `NAMESPACE-N`. A *record* is a key's value with its flags, version and
//!   expiry.
//! - Keys hash to *slots*. A *one-slot namespace* has all its keys in one. A *tablet* is a range of slots
//!   with its own Raft group, whose *leader* writes *log entries*. Each entry costs a round of replication,
//!   so the slave tries to share entries between commands. The *ring map* lists the servers and tablets.
//! - A *primary* cluster may have a read-only *standby* cluster, and each is the other's *partner*.
//!
//! Requests:
//!
//! - A *client* is an application's connection, and a *request* is one message from it. A request becomes any
//!   number of *commands*, for example one per key of a multi-get. A *call* is a command with its routing
//!   options, and an *outcome* is its reply or error. A *place* is a command's index in its batch.
//! - A *batch* holds the pipelined requests of one connection that are executed together. A request that
//!   cannot join a batch, such as `BLPOP`, runs *alone*: after all earlier requests and before all later
//!   ones.
//! - A command *depends on* an earlier one if it must take effect after it. A *barrier*, such as a script or
//!   a transaction, depends on all earlier commands, and all later ones depend on it.
//! - A *lane* holds a batch's commands for one tablet, if some of them depend on each other. Its writes, and
//!   the reads that must precede them, form a *run*: a sequence that the leader applies in order, normally in
//!   one log entry.
//! - A *plain get* is a `get` or `GET`. A *plain set* is a `set` or `SET` that neither checks nor returns the
//!   old value, and does not keep its TTL. A *get-and-touch* (`gat`) reads a value and changes its expiry.
//! - memcached's meta commands can flag a record as *stale*. The first `mg` (meta get) that finds it *claims*
//!   the job of recomputing the value, with an extra write. The other readers keep using the stale value.
//!
//! Connections:
//!
//! - A connection is *admitted* once it has logged in, or at once if its pair has no password.
//! - A connection's *share* is the memory that it has reserved from the budget, `slave_memory_bytes`. Its
//!   *backlog* buffers requests and replies while the client is not reading.
//! - A *follower read* is answered by any replica, and may be out of date. An *invalidation* tells a cache
//!   that a key has changed. Servers name the key by its *fingerprint*, a 64-bit hash of namespace and key.
//! - A *push* is a message that a client receives without a request, such as a pub/sub message. It waits in
//!   the client's *inbox*. A *hub* fetches the pub/sub messages for all subscribers of one namespace on a
//!   pair.
//! - A pair can *emulate* Redis Cluster or Sentinel. Its *siblings* are the pairs on other slaves to which
//!   its clients may fail over.
//!
//! Migration:
//!
//! - An *upstream* is the old Redis or memcached from which a pair *fetches* (copies) the keys that the
//!   cluster lacks. A pair may also *mirror* its writes, that is, copy the written keys back to the upstream.
//! - A key is *settled* once it has been written or deleted through such a pair, and is then no longer
//!   fetched. Its *mark*, a hidden key in the same slot, records that. (`MemoryShare::settle` is unrelated.)
//!
//! # Invariants
//!
//! - A failure is reported to the application as a definite error (nothing happened) or as `outcome unknown`,
//!   never as a wrong reply. There is one exception: if the cluster lacks a key and the upstream is
//!   unavailable, a plain get or an `MGET` reports a miss.
//! - Pipelined commands on the same key take effect in order, unless both only read it. The router and the
//!   leader keep the order within a run (O1 in `ARCHITECTURE.md`).
//! - A subscriber receives every message exactly once and in order. If the slave cannot guarantee that, it
//!   closes the connection (P1).
//! - Every read reflects the earlier writes through the same slave, even with a cache or follower reads.
//! - A value from an upstream never replaces a later write or revives a deleted key, as long as the
//!   migration ends within the 90 days for which the cluster remembers such keys.
//! - All connections share one memory budget, and every wait for memory has a timeout.
//!
//! # Where to start reading
//!
//! 1. `protocol.rs` defines the trait that separates a protocol from the shared connection code.
//! 2. `connection/mod.rs` has the loop that reads, batches, executes and answers requests.
//! 3. `batch/order.rs` has the rules that decide which pipelined commands keep their order.
//! 4. `memcache/mod.rs` is the smaller of the two protocols. `resp/mod.rs` has the same structure.
//! 5. `pairs.rs` shows how listeners are opened, and how a reload replaces them.
//! 6. `upstream/mod.rs` explains how keys migrate from an existing store.
//! 7. `activity/mod.rs` finds the slow commands, hot keys and busy clients that `dkc top` shows.
//! 8. `partner/mod.rs` makes the slave follow when a standby cluster is promoted.
//! 9. `restart.rs` hands the ports and connections over to a new program.

mod activity;
mod admission;
mod backup_service;
mod batch;
mod command_target;
mod connection;
mod console;
mod credentials;
mod databases;
mod disabled_commands;
mod emulation;
mod endpoints;
mod handler;
mod handover;
mod host_limits;
mod host_needs;
mod joint_transactions;
mod keepalive;
mod key_access;
mod keys;
mod listener;
mod memcache;
mod memory;
mod outage;
mod output;
mod pairs;
mod partner;
mod protocol;
mod reach;
mod read_cache;
mod reported_counters;
mod resp;
mod restart;
mod saved_ring;
mod second_sentinel;
mod sibling_probe;
mod socket_access;
mod sources;
mod statistics;
#[cfg(test)]
mod tests;
mod timeouts;
mod tracked;
mod twin_pairs;
mod upstream;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::{Duration, Instant};

pub use disabled_commands::disable_commands;
use dkc_base::ids::{Namespace, SlaveId};
use dkc_cluster::config::{NodeConfig, Role, paths};
use dkc_cluster::control::{RestartProgress, ServerLink};
use dkc_cluster::feed::PartnerLink;
use dkc_cluster::metrics;
use dkc_net::certificates::{Certificates, Signer};
use dkc_net::{Identity, NodeRole, Target, Tls};
use dkc_node::config::ActiveConfig;
use dkc_node::history::History;
use dkc_node::prometheus::Text;
use dkc_node::slave_error::SlaveError;
use dkc_node::{control, directory_metrics, metrics_port};
use dkc_platform::resident::resident_bytes;
use dkc_platform::unix_socket;
use dkc_platform::worker::Workers;
use dkc_router::{Router, RouterOptions};
use endpoints::SharedResources;
use futures::FutureExt;
use futures::future::BoxFuture;
pub use host_needs::check_new_pairs;
pub use listener::accept_passwords_without_tls;
use memory::Memory;
use pairs::Pairs;
use read_cache::RecentWrites;
pub use restart::{HANDOVER_FORMAT, Inheritance};
use saved_ring::SavedRing;
use statistics::{Traffic, counts};
use timeouts::{Limits, Timeouts};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// The state that all parts of a slave share.
pub(crate) struct Slave {
    pub directory: PathBuf,
    /// The configuration at startup. A reload may have changed the dynamic parameters and the pairs since.
    pub config: NodeConfig,
    pub in_use: ActiveConfig,
    pub id: SlaveId,
    pairs: Pairs,
    consoles: console::Consoles,
    backup_service: Arc<backup_service::BackupService>,
    pub router: Router,
    pub certificates: Arc<Certificates>,
    /// The namespaces that the slave's certificate granted when the router last connected. If a reloaded
    /// certificate grants other ones, the router must reconnect.
    pub granted: parking_lot::Mutex<Vec<Namespace>>,
    shared: Arc<SharedResources>,
    /// The state of the connection to the partner cluster, for `status`. `None` until the slave has a
    /// certificate for a partner.
    pub partner: parking_lot::Mutex<Option<PartnerLink>>,
}

impl Slave {
    /// Loads the certificates, starts the router and creates the shared state. No pair is open yet.
    fn new(
        directory: &Path,
        config: NodeConfig,
        id: SlaveId,
        own: Arc<RecentWrites>,
    ) -> Result<Slave, SlaveError> {
        let tls = load_tls(directory, &config)?;
        let workers = Arc::new(Workers::default());
        let router = start_router(directory, &config, tls.clone(), own.clone(), &workers);
        let traffic = Arc::new(Traffic::default());
        let memory = Memory::new(config.parameters.slave_memory_bytes as usize);
        let limits = Limits::from_parameters(&config.parameters);
        let timeouts = Arc::new(Timeouts::new(limits, memory.clone(), traffic.clone()));
        let connections_max = host_limits::FileLimit::of_process().fit(config.parameters.connections_max);
        let in_use = ActiveConfig::new(directory, config.clone());
        let redis_pairs = Arc::new(resp::RedisPairs::default());
        let asked = redis_pairs.clone();
        router.answer_surveys(Arc::new(move |question| asked.answer(&question)));
        let shared = Arc::new(SharedResources {
            redis_pairs,
            reach: Arc::default(),
            data_directory: directory.join(paths::DATA_DIR),
            router: router.clone(),
            tls: tls.clone(),
            in_use: in_use.clone(),
            traffic,
            memory,
            timeouts,
            value_max_bytes: config.parameters.value_max_bytes as usize,
            memcached_value_max_bytes: config.parameters.memcached_value_max_bytes(),
            connections_max: Arc::new(AtomicU32::new(connections_max)),
            sources: Arc::default(),
            own,
            started: Instant::now(),
            workers,
            handover: Arc::default(),
            at_start: config.parameters.clone(),
        });
        let directory = directory.to_owned();
        let certificates = Certificates::new(tls, directory.clone());
        Ok(Slave {
            in_use,
            backup_service: backup_service::BackupService::new(&directory),
            directory,
            config,
            id,
            pairs: Pairs::new(shared.clone()),
            consoles: console::Consoles::default(),
            router,
            granted: granted_namespaces(&certificates).into(),
            certificates,
            shared,
            partner: parking_lot::Mutex::default(),
        })
    }

    /// Returns the servers that the slave may ask to renew its certificate: the members that are in service
    /// and not leaving, or the configured servers until there is a ring map. A certificate that a leaving
    /// server has signed would be refused after that server's removal.
    fn servers(&self) -> Vec<Target> {
        match &*self.router.own_ring().borrow() {
            Some(ring) => ring.nodes.iter().filter(|node| node.stays()).map(Target::from).collect(),
            None => self.config.servers.iter().map(Target::from).collect(),
        }
    }

    /// Returns the slave's metrics in the Prometheus text format.
    fn metrics(&self) -> String {
        let mut all = counts(&self.shared.traffic.counters);
        all.extend(self.pairs.counts());
        let mut text = Text::default();
        let (old_connections, old_logins) = self.pairs.old_password_use();
        let gauges = [
            (&metrics::SLAVE_CONNECTIONS, self.shared.traffic.connections().into()),
            (&metrics::SLAVE_MEMORY, resident_bytes()),
            (&metrics::SLAVE_MEMORY_FREE, self.shared.memory.free_bytes() as u64),
            (&metrics::SLAVE_OLD_PASSWORD, old_connections),
            (&metrics::SLAVE_OLD_LOGINS, old_logins),
        ];
        gauges.into_iter().for_each(|(metric, value)| text.sample(metric, "", value));
        text.sample(&metrics::SLAVE_INFO, &format!("{{uuid=\"{}\"}}", self.config.node_uuid), 1);
        directory_metrics::write_certificates(&mut text, &self.directory, &self.certificates);
        dkc_node::task_metrics::write(&mut text);
        let links = self.router.links();
        let label = |link: &ServerLink| format!("{{server=\"{}\"}}", link.number);
        for link in &links {
            text.sample(&metrics::SLAVE_SERVER_UP, &label(link), link.is_connected.into());
        }
        for link in &links {
            text.sample(&metrics::SLAVE_RELAYED, &label(link), link.relayed);
        }
        text.latency(&metrics::SLAVE_BATCH_LATENCY, &self.shared.traffic.latency.counted());
        self.shared.traffic.refusals.write_metrics(&mut text);
        self.backup_service.write_metrics(&mut text);
        statistics::write_metrics(&mut text, all);
        text.end()
    }
}

/// Runs a slave until `stop` is true. `started` is called once, when every listener is open. The caller must
/// ensure that `directory` belongs to this node and that no other process uses it.
pub async fn run(
    directory: &Path,
    config: NodeConfig,
    started: impl FnOnce(),
    mut stop: watch::Receiver<bool>,
) -> Result<(), SlaveError> {
    let running = RunningSlave::start(directory, config, None).await?;
    started();
    // An error means that the sender is gone, which also asks the slave to stop.
    let _ = stop.wait_for(|stop| *stop).await;
    running.stop().await;
    Ok(())
}

/// Like [`run`], for a slave that is alone in its process. It continues with the `inheritance`, and on
/// request it replaces the process's program. After an error, the inheritance can be given back.
pub async fn run_restartable(
    directory: &Path,
    config: NodeConfig,
    inheritance: &mut Inheritance,
    started: impl FnOnce(),
    stop: watch::Receiver<bool>,
) -> Result<(), SlaveError> {
    let running = RunningSlave::start(directory, config, Some(inheritance)).await?;
    started();
    running.restart_on_request(stop).await;
    running.stop().await;
    Ok(())
}

/// Checks what a start needs apart from the ports. It changes nothing, also beside a running slave.
pub fn check_start(directory: &Path, config: &NodeConfig) -> Result<(), SlaveError> {
    let Role::Slave(_) = &config.role else { return Err(SlaveError::NotASlave) };
    load_tls(directory, config).map(drop)
}

fn load_tls(directory: &Path, config: &NodeConfig) -> Result<Arc<Tls>, SlaveError> {
    let identity = Identity { cluster: config.cluster_id, role: NodeRole::Slave, node: config.node_uuid };
    Ok(Tls::load(directory, identity)?)
}

/// A slave that serves applications. Its futures are boxed, so that their code is generated in this crate and
/// not again in each caller.
struct RunningSlave {
    slave: Arc<Slave>,
    history: Arc<History>,
    tasks: JoinSet<()>,
}

impl RunningSlave {
    fn start<'a>(
        directory: &'a Path,
        config: NodeConfig,
        inheritance: Option<&'a mut Inheritance>,
    ) -> BoxFuture<'a, Result<RunningSlave, SlaveError>> {
        Box::pin(start(directory, config, inheritance))
    }

    /// Replaces the program when the control socket asks for it. Returns when `stop` is true.
    fn restart_on_request(&self, mut stop: watch::Receiver<bool>) -> BoxFuture<'static, ()> {
        let (slave, history) = (self.slave.clone(), self.history.clone());
        Box::pin(async move {
            let handover = &slave.shared.handover;
            let prepared = async {
                loop {
                    handover.requested.notified().await;
                    match restart::prepare(&slave).await {
                        Ok(saved) => break saved,
                        Err(progress) => {
                            tracing::warn!(%progress, "not restarted in place");
                            handover.set_progress(progress);
                        }
                    }
                }
            };
            let saved = tokio::select! {
                biased;
                () = listener::until_stopped(&mut stop) => return,
                saved = prepared => saved,
            };
            // The next program would not collect the exit status of this child.
            slave.backup_service.close().await;
            history.close().await;
            handover.begin();
            slave.pairs.close().await;
            saved.hand_over(&slave);
        })
    }

    fn stop(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.slave.pairs.close().await;
            self.slave.backup_service.close().await;
            self.history.close().await;
            // Remove the control socket's file, because a leftover file makes the node look crashed. It may
            // already be gone.
            let _ = unix_socket::remove(&self.slave.directory.join(paths::CONTROL_SOCKET));
            tracing::info!("stopped");
            drop(self.tasks);
        })
    }
}

/// Connects to the servers, opens the pairs and the control socket, and starts the background tasks. Without
/// an inheritance, not even an empty one, the slave declines to restart in place.
async fn start(
    directory: &Path,
    config: NodeConfig,
    inheritance: Option<&mut Inheritance>,
) -> Result<RunningSlave, SlaveError> {
    let Role::Slave(role) = config.role.clone() else { return Err(SlaveError::NotASlave) };
    let own = Arc::new(RecentWrites::new());
    let slave = Arc::new(Slave::new(directory, config, role.id, own.clone())?);
    let possible = pairs::openable_pairs(&role.pairs);
    let is_alone_in_process = inheritance.is_some();
    if is_alone_in_process {
        slave.shared.handover.set_progress(RestartProgress::Serving);
    }
    let mut nothing = Inheritance::default();
    let inheritance = inheritance.unwrap_or(&mut nothing);
    if !inheritance.is_empty() {
        own.note_unknown_writes();
    }
    let unbound = inheritance.unbound_pairs(&possible);
    let bound = slave.pairs.bind(&unbound).await?;
    let control = control::open(&directory.join(paths::CONTROL_SOCKET))?;
    let mut offered = inheritance.take(&possible, &slave.shared.handover);
    offered.extend(unbound.into_iter().map(|pair| pair.listen).zip(bound));
    slave.pairs.offer(offered);
    let sockets = slave.pairs.bind(&possible).await?;
    // A group that is missing must not keep the other pairs closed.
    for error in possible.iter().filter_map(|pair| slave.pairs.restrict(pair).err()) {
        tracing::error!(%error, "a socket does not admit its group");
    }
    // Load the saved choice between this cluster and its partner before opening the pairs, so that no command
    // goes to a cluster that is known to be no longer the primary.
    let partner = partner::Follower::load(slave.clone(), own.clone());
    // Open the pairs without delay. Unlike a reload, a start has no writes in flight and no reconnect to wait
    // for.
    slave.pairs.replace(&possible, sockets, Duration::ZERO, &async {}.boxed().shared());
    let history = History::new(&slave.directory, slave.clone());
    let (mut tasks, tls) = (JoinSet::new(), Some(slave.certificates.tls().clone()));
    let metrics =
        metrics_port::serve(slave.in_use.subscribe(), |all| all.slave_metrics_port, slave.clone(), tls);
    let workers = &slave.shared.workers;
    workers.spawn(&mut tasks, "certificates", slave.certificates.clone().keep(signer(slave.clone())));
    workers.spawn(&mut tasks, "saved-ring", saved_ring::keep_saving(slave.clone()));
    workers.spawn(&mut tasks, "servers-time", slave.router.clone().follow_servers_time());
    let watched = slave.clone();
    workers.spawn(&mut tasks, "reach", async move {
        watched.shared.reach.watch(&watched.router, || watched.granted.lock().first().cloned()).await;
    });
    workers.spawn(&mut tasks, "metrics-port", metrics);
    workers.spawn(&mut tasks, "client-timeouts", slave.shared.timeouts.clone().run());
    workers.spawn(&mut tasks, "partner", partner.run());
    workers.spawn(&mut tasks, "history", history.clone().keep());
    workers.spawn(&mut tasks, "control-socket", control::serve(control, history.clone()));
    workers.spawn(&mut tasks, "client-tracking", async move { own.tracked.invalidate_periodically().await });
    if is_alone_in_process {
        workers.spawn(&mut tasks, "backup-service", slave.backup_service.clone().supervise());
    }
    tracing::info!(id = %slave.id, pairs = role.pairs.len(), "serving");
    Ok(RunningSlave { slave, history, tasks })
}

/// Creates the router, which starts from the saved ring map and servers.
fn start_router(
    directory: &Path,
    config: &NodeConfig,
    tls: Arc<Tls>,
    own: Arc<RecentWrites>,
    workers: &Workers,
) -> Router {
    let saved = SavedRing::load(directory, config);
    let deadline = Duration::from_millis(config.parameters.request_deadline_ms);
    let options = RouterOptions {
        ring: saved.ring,
        cache: Some(own),
        ..RouterOptions::for_slave(tls, saved.servers, deadline)
    };
    let router = Router::with_workers(options, workers, "");
    router.set_moved(&config.moved);
    router
}

fn granted_namespaces(certificates: &Certificates) -> Vec<Namespace> {
    certificates.status().map(|status| status.namespaces).unwrap_or_default()
}

/// Returns the signer that renews the slave's certificate. Any server in service can do that.
fn signer(slave: Arc<Slave>) -> Signer {
    Signer::Servers(Box::new(move || slave.servers()))
}
