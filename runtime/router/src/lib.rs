//! Sends each key-value command to the leader of its tablet, and retries it until it has a reply or reaches
//! its deadline.
//!
//! The [`Router`] hides leader changes, server failures and ring changes from its caller. Slaves use it for
//! the commands of applications, and servers use it for their control socket. It does not parse client
//! protocols, and it leaves connections to [`dkc_net`]. The tablets detect duplicate writes, using the
//! session and sequence numbers that the router assigns.
//!
//! ```text
//! Router::execute*                                     watch.rs or Router::set_ring
//!      |                                                     | new ring map
//!      v                                                     v
//!   InFlight  <---- key -> slot -> tablet -> leader ------ View
//!    |    ^
//!    |    +---- redirect, or backoff (retry.rs) <---------------+
//!    v                                                          | no result yet
//!   presumed leader, a relay or the nearest replica ----> reply or error
//!                                                               | result, or deadline
//! caller  <---- ReplyBatch (one wake-up per batch) <------------+
//! ```
//!
//! A *run* is a sequence of commands that must take effect in order ([`Router::execute_in_order`]).
//!
//! The router's ring map is only a hint. Safety depends on the leader's own check, and on the epoch check
//! when a write is applied (M5).
//!
//! # Invariants
//!
//! - (X1) A write is applied at most once. Every attempt carries the same session and sequence number, and is
//!   marked as a retry if an earlier attempt may have arrived. A write without a session is not sent again
//!   once it may have arrived.
//! - (O1) No command of a run takes effect before its predecessor.
//! - [`RouteError::Unreachable`] and [`RouteError::Refused`] mean that the command was not applied and never
//!   will be. A write that may have been applied fails with [`RouteError::Unknown`].
//! - A command is not sent again while its leader confirms that it still leads (see
//!   [`dkc_net::ExtensionLimits`]).
//!
//! # Where to start reading
//!
//! 1. [`Router`] and [`RouteError`] define what a caller can ask for and rely on.
//! 2. `in_flight/mod.rs` follows one command through its attempts, and decides when to retry.
//! 3. `routes.rs` maps a key to its tablet and to the links to its servers.
//! 4. `session.rs` assigns the sequence numbers that make retries safe.
//! 5. `in_flight/run.rs` extends the retry logic to ordered commands, and `chain.rs` to runs that overlap.
//! 6. `watch.rs` keeps a slave's ring map up to date.
//! 7. `partner.rs` sends the commands to another cluster after a standby was promoted.
//! 8. `names.rs` and `in_flight/moved.rs` follow a namespace that has changed its layout.
//! 9. `witnesses.rs` confirms a read with other voters while its leader answers it.

mod batch;
mod cached_reads;
mod chain;
mod continuity;
mod error;
mod in_flight;
mod late_reply;
mod latency;
mod leader_read;
mod multi_get;
mod names;
mod nearest_replica;
mod ordered_reads;
mod partner;
mod placement;
mod pushes;
mod reach;
mod read_batch;
mod relay;
mod rename;
mod retry;
pub mod ring_answers;
mod routes;
mod scan;
mod servers_time;
mod session;
mod survey;
#[cfg(all(any(test, feature = "testing"), not(feature = "simulation")))]
pub mod testing;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_of_large_rings;
#[cfg(test)]
mod tests_of_moves;
#[cfg(test)]
mod tests_of_runs;
#[cfg(test)]
mod tests_of_scripts;
#[cfg(test)]
mod tests_of_slow_commands;
mod torn_read;
mod watch;
mod witnesses;

use std::collections::HashSet;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use batch::ReplyBatch;
pub use batch::{AdmitValue, Outcome};
pub use cached_reads::CachedReads;
pub use chain::ChainedRun;
use continuity::ConnectedPeriod;
use dkc_base::ids::{MemberNo, NodeId, RingVersion, TabletId};
use dkc_base::mutant::Mutant;
use dkc_cluster::config::ServerEntry;
use dkc_cluster::control::ServerLink;
use dkc_cluster::ring::{RingMap, slot_of};
use dkc_kv::{Command, Reply};
use dkc_net::{Alpn, Peers, PushReceiver, Target, Tls};
use dkc_platform::retry::Retry;
use dkc_platform::task;
use dkc_platform::worker::Workers;
pub use error::{RouteError, Why};
use in_flight::InFlightCommand;
pub use multi_get::MultiGetAnswers;
use names::ServingNames;
use parking_lot::{Mutex, RwLock};
pub use placement::Placement;
use relay::RelayCounts;
use retry::Retries;
use routes::{Tablets, View};
use session::TabletState;
use tokio::time::Instant;

/// How long [`Router::try_again`] waits for its connections. Only a server that is down takes this long,
/// because the others connect within milliseconds.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a request that waits for the first ring map checks whether this node's identity was revoked.
const REVOKED_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How often a request starts over because its namespace has changed its layout.
pub const MOVES_MAX: usize = 8;

/// A command with its routing options.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    pub command: Command,
    /// The target tablet, for a command without a key.
    pub tablet: Option<TabletId>,
    /// If true, the server does not send a value larger than `REPLY_BOUNDED_MAX_BYTES`. The call then fails
    /// with [`RouteError::NoRoom`].
    pub reply_is_bounded: bool,
    /// If set, any replica may answer this read. The reply reflects all writes that were acknowledged more
    /// than this many milliseconds ago.
    pub staleness_max_ms: Option<u32>,
    /// Whether the server should push an invalidation when the key of this read changes, so that
    /// [`RouterOptions::cache`] can keep the record.
    pub is_tracked: bool,
    /// Whether the caller accepts [`Reply::Texts`].
    pub keeps_texts: bool,
}
impl From<Command> for Call {
    fn from(command: Command) -> Call {
        Call {
            command,
            tablet: None,
            reply_is_bounded: false,
            staleness_max_ms: None,
            is_tracked: false,
            keeps_texts: false,
        }
    }
}

impl Call {
    fn for_tablet(tablet: TabletId, command: Command) -> Call {
        Call { tablet: Some(tablet), ..Call::from(command) }
    }
}

pub struct RouterOptions {
    pub tls: Arc<Tls>,
    /// The connection purpose: [`Alpn::Slave`] on a slave, [`Alpn::Peer`] on a server.
    pub alpn: Alpn,
    /// This server's node id, or 0 on a slave.
    pub node_id: NodeId,
    /// The configured servers, which the router asks for its first ring map.
    pub servers: Vec<ServerEntry>,
    /// The last known ring map.
    pub ring: Option<RingMap>,
    /// The time that a command may take, including all retries. A write may take up to two minutes longer
    /// while its leader confirms that it is executing commands.
    pub deadline: Duration,
    /// Whether the router watches the servers for newer ring maps and keeps connections to them open. It is
    /// false on a server, which routes few commands and supplies the map through [`Router::set_ring`].
    pub is_following: bool,
    /// The slave's read cache. The router passes it the invalidations that servers push for cached keys.
    pub cache: Option<Arc<dyn CachedReads>>,
}

impl RouterOptions {
    /// Returns the options of a slave that has no saved ring map and no cache.
    pub fn for_slave(tls: Arc<Tls>, servers: Vec<ServerEntry>, deadline: Duration) -> RouterOptions {
        let (alpn, node_id) = (Alpn::Slave, NodeId(0));
        RouterOptions { tls, alpn, node_id, servers, ring: None, deadline, is_following: true, cache: None }
    }
}

/// The state that the router's tasks and all commands in flight share.
pub(crate) struct Shared {
    peers: Peers,
    cluster: dkc_base::ids::ClusterId,
    node: dkc_base::ids::NodeUuid,
    answerer: Arc<OnceLock<survey::Answerer>>,
    /// Signals that the commands now go to another primary (`partner.rs`).
    switches: tokio::sync::watch::Sender<()>,
    servers: Vec<ServerEntry>,
    deadline_ms: AtomicU64,
    view: RwLock<Option<Arc<View>>>,
    /// The session and presumed leader of each tablet. They are kept across ring maps.
    tablets: Mutex<Tablets>,
    ring: tokio::sync::watch::Sender<Option<Arc<RingMap>>>,
    ring_version: Arc<AtomicU64>,
    /// Notified when a request needs the first ring map, or when a server reports a newer version.
    ring_wanted: tokio::sync::Notify,
    /// The reason why there is no ring map yet, for error messages.
    ring_error: Mutex<String>,
    retries: Retries,
    operations: AtomicU64,
    /// The number of follower reads so far. Every 32nd goes to the replicas in rotation instead of the
    /// fastest one (`nearest_replica.rs`).
    reads_any: AtomicU32,
    relayed: RelayCounts,
    is_following: bool,
    cache: Option<Arc<dyn CachedReads>>,
    /// The router that takes this one's commands, because its cluster is the primary now (`partner.rs`).
    successor: RwLock<Weak<Shared>>,
    /// Notified when a server answers that the cluster is fenced.
    fenced: tokio::sync::Notify,
    /// The last server that was asked for the cluster's role answered that it is a standby.
    is_standby: AtomicBool,
    connected_period: Mutex<Option<ConnectedPeriod>>,
    own_names: Arc<ServingNames>,
    /// Replaces `own_names` in the router for a partner cluster.
    borrowed_names: OnceLock<Arc<ServingNames>>,
    /// The incarnation of the cluster in which the names were learned.
    incarnation_of_names: AtomicU32,
}

/// Routes commands to the servers of one cluster. It is cheap to clone, and its background tasks end when the
/// last clone is dropped.
#[derive(Clone)]
pub struct Router {
    shared: Arc<Shared>,
    _tasks: Arc<Tasks>,
}

struct Tasks(Vec<tokio::task::JoinHandle<()>>);
impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.iter().for_each(|task| task.abort());
    }
}

impl Router {
    /// Sets the new addresses of servers that have moved. See [`Peers::set_moved`].
    pub fn set_moved(&self, moved: &dkc_cluster::config::MovedAddresses) {
        self.shared.peers.set_moved(moved);
    }

    /// Creates a router and starts its background tasks. It must be called inside a Tokio runtime.
    pub fn new(options: RouterOptions) -> Router {
        Router::with_workers(options, &Workers::default(), "")
    }

    /// Like [`Router::new`], but lists the background tasks in `workers`, with `prefix` before their names.
    pub fn with_workers(options: RouterOptions, workers: &Workers, prefix: &str) -> Router {
        let ring_version = Arc::new(AtomicU64::new(0));
        let identity = options.tls.identity();
        let (node_id, version) = (options.node_id, ring_version.clone());
        let hello = move || identity.hello(node_id, RingVersion(version.load(Ordering::Relaxed)));
        let answerer = Arc::new(OnceLock::new());
        let listener: Arc<dyn PushReceiver> =
            Arc::new(pushes::Pushes { cache: options.cache.clone(), answerer: answerer.clone() });
        let shared = Arc::new(Shared {
            peers: Peers::listening(options.tls, options.alpn, Arc::new(hello), Some(listener)),
            node: identity.node,
            answerer,
            switches: tokio::sync::watch::Sender::new(()),
            cluster: identity.cluster,
            servers: options.servers,
            deadline_ms: AtomicU64::new(options.deadline.as_millis() as u64),
            view: RwLock::default(),
            tablets: Mutex::default(),
            ring: tokio::sync::watch::Sender::new(None),
            ring_version,
            ring_wanted: tokio::sync::Notify::new(),
            ring_error: Mutex::new("no server asked yet".into()),
            retries: Retries::default(),
            operations: AtomicU64::new(0),
            reads_any: AtomicU32::new(0),
            relayed: RelayCounts::default(),
            is_following: options.is_following,
            cache: options.cache,
            successor: RwLock::default(),
            fenced: tokio::sync::Notify::new(),
            is_standby: AtomicBool::new(false),
            connected_period: Mutex::default(),
            own_names: Arc::default(),
            borrowed_names: OnceLock::new(),
            incarnation_of_names: AtomicU32::new(0),
        });
        if let Some(ring) = options.ring {
            shared.set_ring(ring);
        }
        let [retries, ring, links] =
            ["request-retries", "ring-watch", "server-links"].map(|name| format!("{prefix}{name}"));
        let mut tasks = vec![task::spawn(workers.register(&retries, retry::run(shared.clone())))];
        if options.is_following {
            tasks.push(task::spawn(workers.register(&ring, watch::follow(shared.clone()))));
            tasks.push(task::spawn(workers.register(&links, watch::keep_connected(shared.clone()))));
        }
        Router { shared, _tasks: Arc::new(Tasks(tasks)) }
    }

    /// Executes one command that has a key.
    pub async fn execute(&self, command: Command) -> Result<Reply, RouteError> {
        if Mutant::TransactionReadInParts.is_active()
            && let Command::Read(dkc_kv::Read::Operations(operations)) = &command
            && operations.watched.is_some()
        {
            return Box::pin(torn_read::execute(self, operations)).await;
        }
        single_outcome(self.execute_all(vec![command.into()]).await)
    }

    /// Executes one command on the given tablet. It does not follow a namespace to its twin.
    pub async fn execute_on(&self, tablet: TabletId, command: Command) -> Result<Reply, RouteError> {
        single_outcome(self.execute_all(vec![Call::for_tablet(tablet, command)]).await)
    }

    /// Executes commands concurrently, and returns the results in the order of the calls.
    ///
    /// The first attempts start before this function returns, so commands for the same server can share one
    /// socket write. The future wakes once, when all results are available.
    pub fn execute_all(
        &self,
        calls: Vec<Call>,
    ) -> impl Future<Output = Vec<Result<Reply, RouteError>>> + use<> {
        self.execute_admitted(calls, None)
    }

    /// Like [`Router::execute_all`], but asks `admit` whether there is memory for the value in each reply. If
    /// not, the reply becomes [`RouteError::NoRoom`]. The reply to a write is always kept, unless its call
    /// sets [`Call::reply_is_bounded`].
    pub fn execute_admitted(
        &self,
        calls: Vec<Call>,
        admit: Option<Arc<dyn AdmitValue>>,
    ) -> impl Future<Output = Vec<Result<Reply, RouteError>>> + use<> {
        self.execute_with_start_time(Instant::now(), calls, admit)
    }

    /// Like [`Router::execute_all`], but gives up after `timeout` if that is shorter than the deadline.
    pub fn execute_within(
        &self,
        timeout: Duration,
        calls: Vec<Call>,
    ) -> impl Future<Output = Vec<Result<Reply, RouteError>>> + use<> {
        let (now, spent) = (Instant::now(), self.current().deadline().saturating_sub(timeout));
        self.execute_with_start_time(now.checked_sub(spent).unwrap_or(now), calls, None)
    }

    /// Like [`Router::execute_admitted`], with a deadline that counts from `started`.
    pub fn execute_with_start_time(
        &self,
        started: Instant,
        calls: Vec<Call>,
        admit: Option<Arc<dyn AdmitValue>>,
    ) -> impl Future<Output = Vec<Result<Reply, RouteError>>> + use<> {
        let batch = ReplyBatch::new(calls.len(), admit);
        self.count_commands(calls.iter().map(|call| &call.command));
        let successor = self.shared.successor();
        let shared = successor.as_ref().unwrap_or(&self.shared);
        let send_alone = |(index, call)| InFlightCommand::begin(shared, call, started, batch.clone(), index);
        if read_batch::may_batch_several(&calls) {
            read_batch::send(shared, calls, started, &batch).into_iter().for_each(send_alone)
        } else {
            calls.into_iter().enumerate().for_each(send_alone)
        }
        batch::all_done(batch)
    }

    /// Executes commands with keys in the given order, each at most once. Adjacent commands in the same
    /// tablet share a log entry. Reads go through the log too.
    ///
    /// If a command is refused, the later ones are not executed and get the same error. After a timeout, the
    /// remaining commands fail together, but the first few of them may still take effect.
    ///
    /// # Panics
    ///
    /// Panics if a read is neither `Read::Get` nor `Read::Operations`.
    pub fn execute_in_order(
        &self,
        commands: Vec<Command>,
        admit: Option<Arc<dyn AdmitValue>>,
    ) -> impl Future<Output = Vec<Result<Reply, RouteError>>> + use<> {
        let batch = ReplyBatch::new(commands.len(), admit);
        self.count_commands(commands.iter());
        InFlightCommand::new_run(&self.current(), commands, &batch)
            .into_iter()
            .for_each(InFlightCommand::send);
        batch::all_done(batch)
    }

    fn count_commands<'c>(&self, commands: impl Iterator<Item = &'c Command>) {
        let count: usize = commands.map(Command::command_count).sum();
        self.shared.operations.fetch_add(count as u64, Ordering::Relaxed);
    }

    /// Returns the current mapping of keys to tablets, or `None` while there is no ring map.
    pub fn placement(&self) -> Option<Placement> {
        self.current().view().map(Placement)
    }

    /// Executes a command on every tablet, and returns the results in the order of the tablet ids. Waits for
    /// a ring map if there is none yet. If the namespace changes its layout, all tablets get the command
    /// again, because a key may have moved to a tablet that has already answered.
    pub async fn execute_everywhere(
        &self,
        mut command: Command,
    ) -> Result<Vec<Result<Reply, RouteError>>, RouteError> {
        rename::rename(&mut command, &|namespace| Some(self.resolve(namespace)));
        for _ in 0..MOVES_MAX {
            let results = self.execute_on_each_tablet(command.clone()).await?;
            let moved = results.iter().find_map(|result| result.as_ref().err()?.moved());
            if !moved.is_some_and(|moved| rename::rename(&mut command, &|name| moved.rename(name))) {
                return Ok(results);
            }
        }
        self.execute_on_each_tablet(command).await
    }

    /// Like [`Router::execute_everywhere`], without following a namespace to its twin.
    pub async fn execute_on_each_tablet(
        &self,
        command: Command,
    ) -> Result<Vec<Result<Reply, RouteError>>, RouteError> {
        let mut results = Vec::new();
        loop {
            // A tablet that was split in the meantime has answered only for the slots that it kept. The new
            // tablet has the highest id, so the next round covers it.
            let tablets = self.tablets().await?;
            if tablets.len() <= results.len() {
                return Ok(results);
            }
            let calls =
                tablets[results.len()..].iter().map(|tablet| Call::for_tablet(*tablet, command.clone()));
            results.extend(self.execute_all(calls.collect()).await);
        }
    }

    /// Executes a read without a key on every tablet that can have keys of its namespace.
    pub async fn read_namespace(&self, read: dkc_kv::Read) -> Result<Vec<Reply>, RouteError> {
        let command = Command::Read(read);
        let namespace = command.namespace();
        let tablet = || Some(self.current().view()?.ring.tablet_of_slot(slot_of(namespace, b"")));
        if let Some(only) =
            tablet().filter(|_| namespace.tag().is_some() && self.resolve(namespace) == *namespace)
        {
            match self.execute_on(only, command.clone()).await {
                Err(error) if error.moved().is_some() => {}
                // A split has moved the slot.
                _ if tablet() != Some(only) => {}
                outcome => return outcome.map(|reply| vec![reply]),
            }
        }
        self.execute_everywhere(command).await?.into_iter().collect()
    }

    /// Executes a read that counts on every tablet, and returns the sums of the records and of the bytes.
    pub async fn count_on_all_tablets(&self, read: dkc_kv::Read) -> Result<(u64, u64), RouteError> {
        let (mut all_records, mut all_bytes) = (0, 0);
        for reply in self.read_namespace(read).await? {
            if let Reply::Count { records, bytes } = reply {
                all_records += records;
                all_bytes += bytes;
            }
        }
        Ok((all_records, all_bytes))
    }

    /// Returns all tablet ids in ascending order, so tablets from later splits come last. If there is no ring
    /// map yet, it waits for one, and fails at the request deadline or if this node's identity was revoked.
    pub async fn tablets(&self) -> Result<Vec<TabletId>, RouteError> {
        let shared = self.current();
        let mut ring = shared.ring.subscribe();
        if ring.borrow().is_none() {
            shared.ask_for_first_ring();
        }
        let deadline = shared.deadline();
        let known = tokio::select! {
            biased;
            known = tokio::time::timeout(deadline, ring.wait_for(Option::is_some)) => known,
            why = shared.is_revoked() => return Err(RouteError::Unreachable { after_ms: 0, why: Why::Other(why) }),
        };
        match known {
            Ok(Ok(ring)) => {
                let ring = ring.as_ref().expect("waited for it");
                let mut tablets: Vec<TabletId> = ring.tablets.iter().map(|place| place.tablet).collect();
                tablets.sort();
                Ok(tablets)
            }
            _ => Err(RouteError::Unreachable {
                after_ms: deadline.as_millis() as u64,
                why: Why::Other(shared.no_ring()),
            }),
        }
    }

    /// Returns how long a command is retried.
    pub fn deadline(&self) -> Duration {
        self.shared.deadline()
    }

    /// Sets the deadline for commands that start after this call.
    pub fn set_deadline(&self, deadline: Duration) {
        self.shared.deadline_ms.store(deadline.as_millis() as u64, Ordering::Relaxed);
    }

    /// Replaces all connections, so that the servers see the permissions in this node's current certificate.
    /// Commands in flight finish on the old connections.
    pub async fn reconnect(&self) {
        self.shared.peers.reconnect().await;
    }

    /// Reconnects to unreachable servers without waiting for their backoff. Waits at most one second for the
    /// result.
    pub async fn try_again(&self) {
        let _ = tokio::time::timeout(RECONNECT_TIMEOUT, self.shared.peers.try_again()).await;
    }

    /// Adopts a ring map if it belongs to this cluster, has tablets and is newer than the current one.
    /// Returns true in that case.
    pub fn set_ring(&self, ring: impl Into<Arc<RingMap>>) -> bool {
        self.shared.set_ring(ring)
    }

    /// Completes when a request needs a first or newer ring map. Use it only if
    /// [`RouterOptions::is_following`] is false, because otherwise the router consumes this signal itself.
    pub async fn wants_ring(&self) {
        self.shared.ring_wanted.notified().await;
    }

    /// Returns a receiver for the current and all later ring maps of the cluster that now takes the commands.
    pub fn ring(&self) -> tokio::sync::watch::Receiver<Option<Arc<RingMap>>> {
        self.current().ring.subscribe()
    }

    /// Like [`Router::ring`], for this router's own cluster even if it forwards its commands.
    pub fn own_ring(&self) -> tokio::sync::watch::Receiver<Option<Arc<RingMap>>> {
        self.shared.ring.subscribe()
    }

    /// Returns the number of commands that have been started.
    pub fn operations(&self) -> u64 {
        self.shared.operations.load(Ordering::Relaxed)
    }

    /// Returns the connection state of every known server. In a large ring, it omits the servers that are not
    /// in use.
    pub fn links(&self) -> Vec<ServerLink> {
        let link = |number: MemberNo, target: &Target| {
            let state = self.shared.peers.link(target).state();
            ServerLink {
                number,
                address: target.address.clone(),
                is_connected: state.is_connected,
                error: state.error,
                relayed: self.shared.relayed.count(number),
                is_relayed: self.shared.relayed.is_recent(number),
            }
        };
        let targets = self.shared.targets();
        let is_reported = |link: &ServerLink| {
            !dkc_net::is_large(targets.len()) || link.is_connected || link.error.is_some()
        };
        targets.iter().map(|(number, target)| link(*number, target)).filter(is_reported).collect()
    }
}

fn single_outcome(mut results: Vec<Result<Reply, RouteError>>) -> Result<Reply, RouteError> {
    results.pop().expect("one call, one result")
}

impl Shared {
    fn deadline(&self) -> Duration {
        Duration::from_millis(self.deadline_ms.load(Ordering::Relaxed))
    }

    fn view(&self) -> Option<Arc<View>> {
        self.view.read().clone()
    }

    /// Returns the servers of the ring map, or the configured servers while there is no map.
    fn targets(&self) -> Vec<(MemberNo, Target)> {
        match self.view() {
            Some(view) => {
                let target = |node: &dkc_cluster::ring::Node| (node.number, Target::from(node));
                view.ring.nodes.iter().map(target).collect()
            }
            None => self.servers.iter().map(|server| (server.number, server.into())).collect(),
        }
    }

    /// Returns the reason if this node's identity was revoked. One server's refusal is enough, because a
    /// revocation is permanent. While any connection is still open, it returns `None`, because that server
    /// may not know yet and still serves this node.
    fn revocation_reason(&self) -> Option<String> {
        let links: Vec<_> = self.targets().iter().map(|(_, target)| self.peers.link(target)).collect();
        let is_served = links.iter().any(|link| link.connected_for().is_some());
        if is_served { None } else { links.iter().find_map(|link| link.revoked()) }
    }

    /// Waits until this node's identity is revoked, and returns the reason.
    async fn is_revoked(&self) -> String {
        let mut retry = Retry::unlimited(REVOKED_POLL_INTERVAL);
        loop {
            if let Some(reason) = self.revocation_reason() {
                return reason;
            }
            retry.sleep().await;
        }
    }

    /// Returns the servers to ask for a ring map: first the members of the current map, then the other
    /// configured servers.
    fn ring_sources(&self) -> Vec<Target> {
        let mut all: Vec<Target> = self.targets().into_iter().map(|(_, target)| target).collect();
        let of_map: HashSet<Target> = all.iter().cloned().collect();
        all.extend(self.servers.iter().map(Target::from).filter(|target| !of_map.contains(target)));
        all
    }

    fn set_ring(&self, ring: impl Into<Arc<RingMap>>) -> bool {
        self.set_ring_if(ring.into(), |offered, current| offered > current)
    }

    /// Adopts a ring map of this cluster if `accepts` returns true for its version and the current one.
    fn set_ring_if(&self, ring: Arc<RingMap>, accepts: fn(u64, u64) -> bool) -> bool {
        if ring.cluster != self.cluster || ring.tablets.is_empty() {
            tracing::warn!(cluster = %ring.cluster, "ring map of another cluster ignored");
            return false;
        }
        let mut tablets = self.tablets.lock();
        if !accepts(ring.version.0, self.ring_version.load(Ordering::Relaxed)) {
            return false;
        }
        let before = self.view().map(|view| view.ring.clone());
        // Log only on slaves, because a server logs the change itself. Log only changes of members, because a
        // merge creates two maps for each tablet.
        if self.is_following && before.as_ref().is_none_or(|before| before.nodes != ring.nodes) {
            tracing::info!(version = ring.version.0, servers = ring.nodes.len(), "new ring map");
        }
        let view = View::new(ring.clone(), before.as_deref(), &self.peers, &mut tablets);
        if self.is_following {
            view.connect();
        }
        *self.view.write() = Some(Arc::new(view));
        self.ring_version.store(ring.version.0, Ordering::Relaxed);
        let wanted: HashSet<Target> = self.ring_sources().into_iter().collect();
        self.peers.retain(|target| wanted.contains(target));
        self.ring.send_replace(Some(ring));
        true
    }

    fn no_ring(&self) -> String {
        let last_error = self.ring_error.lock();
        format!("no ring map yet ({last_error})")
    }

    /// Makes the voter after `node` the tablet's presumed leader, if `node` is still the presumed leader.
    fn suspect_leader(&self, state: &TabletState, node: NodeId) {
        if let Some(view) = self.view()
            && let Some(route) = view.of_tablet(state.tablet)
        {
            state.leader_failed(node, &route.place.voters);
        }
    }

    /// Wakes the caller of `Router::wants_ring`. It does nothing if `is_following` is set, because the
    /// router's own ring watch is then already asking for a map.
    fn ask_for_first_ring(&self) {
        if !self.is_following {
            self.ring_wanted.notify_one();
        }
    }

    /// Signals that a new ring map is needed if a server has reported a version newer than ours.
    fn request_ring_if_newer(&self, version: RingVersion) {
        if version.0 > self.ring_version.load(Ordering::Relaxed) {
            self.ring_wanted.notify_one();
        }
    }
}
