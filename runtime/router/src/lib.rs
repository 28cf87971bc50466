//! Sends a command to the leader of its tablet and returns the reply, while leadership moves, servers fail
//! and the ring changes. Used by slaves and by a server's control socket.
//!
//! *Invariant:* a write is applied at most once: every attempt carries the same session and sequence, and
//! a retry is marked as one if an earlier attempt may have arrived.
//! *Invariant:* `RouteError::Unreachable` and `Refused` mean that the command was not applied and never will
//! be; every other error is `Unknown`.
//! *Invariant:* a command is not sent again while its leader confirms that it still leads (`net::progress`).
//!
//! The ring map here is a hint: safety depends on the leader's check and on the epoch check when the write is
//! applied.

mod batch;
mod cached_reads;
mod in_flight;
mod late_reply;
mod latency;
mod nearest_replica;
mod placement;
mod read_batch;
mod relay;
mod retry;
pub mod ring_answers;
mod routes;
mod session;
#[cfg(all(any(test, feature = "testing"), not(feature = "simulation")))]
pub mod testing;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod tests_of_large_rings;
#[cfg(test)]
mod tests_of_runs;
#[cfg(test)]
mod tests_of_scripts;
#[cfg(test)]
mod tests_of_slow_commands;
mod watch;

use std::collections::HashSet;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use batch::ReplyBatch;
pub use batch::{AdmitValue, Outcome};
use cached_reads::CacheListener;
pub use cached_reads::CachedReads;
use dkc_base::ids::{MemberNo, NodeId, RingVersion, TabletId};
use dkc_cluster::config::ServerEntry;
use dkc_cluster::control::ServerLink;
use dkc_cluster::ring::RingMap;
use dkc_cluster::wire::Hello;
use dkc_kv::{Command, Reply};
use dkc_net::{Alpn, Peers, Target, Tls, Unrequested};
use in_flight::InFlight;
use parking_lot::{Mutex, RwLock};
pub use placement::Placement;
use relay::Relayed;
use retry::Retries;
use routes::{Tablets, View};
use session::TabletState;
use tokio::time::Instant;

/// For servers that are off; others are connected within milliseconds.
const TRY_AGAIN_MAX: Duration = Duration::from_secs(1);
/// How often a request that waits for a ring map looks whether there will ever be one.
const REVOKED_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Begins the reason of `RouteError::Unreachable` when the leader was alive but did not finish in time.
const TOO_SLOW: &str = "too slow for request_deadline_ms";

/// Why a command got no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RouteError {
    /// Not carried out, and never will be.
    #[error("{0}")]
    Refused(String),
    /// Not carried out: no server accepted it within the deadline.
    #[error("no server carried it out within {after_ms} ms: {why}")]
    Unreachable { after_ms: u64, why: String },
    /// It may or may not have been carried out.
    #[error("outcome unknown after {after_ms} ms: {why}")]
    Unknown { after_ms: u64, why: String },
    /// It was carried out; the record's value of this size was not admitted, or not even sent.
    #[error("no room for a reply of {bytes} bytes")]
    NoRoom { bytes: usize },
}

impl RouteError {
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, RouteError::Unknown { .. })
    }

    /// The command was not carried out because its leader was slow or busy. No server has failed.
    pub fn is_too_slow(&self) -> bool {
        matches!(self, RouteError::Unreachable { why, .. } if why.starts_with(TOO_SLOW))
    }

    /// Nothing has changed, and nothing will.
    pub fn is_not_carried_out(&self) -> bool {
        matches!(self, RouteError::Refused(_) | RouteError::Unreachable { .. })
    }
}

/// A command, and its tablet if it names no key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Call {
    pub command: Command,
    pub tablet: Option<TabletId>,
    /// A reply with a value larger than `REPLY_BOUNDED_MAX_BYTES` ends with `NoRoom`, and the value is not
    /// sent.
    pub reply_is_bounded: bool,
    /// A read that any replica may answer with what was acknowledged longer ago than this, in milliseconds.
    pub staleness_max_ms: Option<u32>,
    /// A read of a record that `RouterOptions::cache` is to keep.
    pub is_tracked: bool,
}
impl From<Command> for Call {
    fn from(command: Command) -> Call {
        Call { command, tablet: None, reply_is_bounded: false, staleness_max_ms: None, is_tracked: false }
    }
}

impl Call {
    fn on(tablet: TabletId, command: Command) -> Call {
        Call { tablet: Some(tablet), ..Call::from(command) }
    }
}

pub struct RouterOptions {
    pub tls: Arc<Tls>,
    /// `Slave` for a slave, `Peer` for a server.
    pub alpn: Alpn,
    /// 0 for a slave.
    pub node_id: NodeId,
    /// Servers to ask when no ring map is known.
    pub servers: Vec<ServerEntry>,
    /// The last known ring map.
    pub ring: Option<RingMap>,
    pub deadline: Duration,
    /// Watch the servers for newer ring maps and keep connections to them. A server does not: `set_ring`
    /// gives it the map, and it routes little.
    pub is_following: bool,
    /// Keeps what tracked calls have read.
    pub cache: Option<Arc<dyn CachedReads>>,
}

/// Shared by all parts of the router.
pub(crate) struct Shared {
    peers: Peers,
    cluster: dkc_base::ids::ClusterId,
    servers: Vec<ServerEntry>,
    deadline_ms: AtomicU64,
    view: RwLock<Option<Arc<View>>>,
    /// Sessions and leaders outlive a ring map.
    tablets: Mutex<Tablets>,
    ring: tokio::sync::watch::Sender<Option<Arc<RingMap>>>,
    ring_version: Arc<AtomicU64>,
    /// A request waits for the first ring map, or a server reported a newer one than ours.
    ring_wanted: tokio::sync::Notify,
    /// Why there is no ring map yet, for errors.
    ring_error: Mutex<String>,
    retries: Retries,
    operations: AtomicU64,
    /// Reads that any replica might answer.
    reads_any: AtomicU32,
    relayed: Relayed,
    is_following: bool,
    cache: Option<Arc<dyn CachedReads>>,
}

/// Cheap to clone; its tasks end with the last clone.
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
    /// As `Peers::set_moved`.
    pub fn set_moved(&self, moved: &dkc_cluster::config::Moved) {
        self.shared.peers.set_moved(moved);
    }

    /// Must be called inside a runtime.
    pub fn new(options: RouterOptions) -> Router {
        let ring_version = Arc::new(AtomicU64::new(0));
        let identity = options.tls.identity();
        let (node_id, version) = (options.node_id, ring_version.clone());
        let hello = move || Hello {
            cluster: identity.cluster,
            node: identity.node,
            node_id,
            ring_version: RingVersion(version.load(Ordering::Relaxed)),
            release: env!("CARGO_PKG_VERSION").into(),
        };
        let told = options.cache.clone().map(|cache| Arc::new(CacheListener(cache)) as Arc<dyn Unrequested>);
        let shared = Arc::new(Shared {
            peers: Peers::listening(options.tls, options.alpn, Arc::new(hello), told),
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
            relayed: Relayed::default(),
            is_following: options.is_following,
            cache: options.cache,
        });
        if let Some(ring) = options.ring {
            shared.set_ring(ring);
        }
        let mut tasks = vec![dkc_platform::task::spawn(retry::run(shared.clone()))];
        if options.is_following {
            tasks.push(dkc_platform::task::spawn(watch::follow(shared.clone())));
            tasks.push(dkc_platform::task::spawn(watch::keep_connected(shared.clone())));
        }
        Router { shared, _tasks: Arc::new(Tasks(tasks)) }
    }

    /// Carries out one command on a key.
    pub async fn execute(&self, command: Command) -> Result<Reply, RouteError> {
        only(self.execute_all(vec![command.into()]).await)
    }

    /// Carries out one command on a tablet.
    pub async fn execute_on(&self, tablet: TabletId, command: Command) -> Result<Reply, RouteError> {
        only(self.execute_all(vec![Call::on(tablet, command)]).await)
    }

    /// Carries out commands concurrently: all of them are sent when this returns, those to the same server in
    /// one write, and the future wakes once, when all replies have arrived. The results are in the order of
    /// the calls.
    pub fn execute_all(
        &self,
        calls: Vec<Call>,
    ) -> impl Future<Output = Vec<Result<Reply, RouteError>>> + use<> {
        self.execute_admitted(calls, None)
    }

    /// The same; a record is kept only if `admit` admits its value.
    pub fn execute_admitted(
        &self,
        calls: Vec<Call>,
        admit: Option<Arc<dyn AdmitValue>>,
    ) -> impl Future<Output = Vec<Result<Reply, RouteError>>> + use<> {
        let batch = ReplyBatch::new(calls.len(), admit);
        self.shared.operations.fetch_add(calls.len() as u64, Ordering::Relaxed);
        let began = Instant::now();
        let alone = |(index, call)| InFlight::begin(&self.shared, call, began, batch.clone(), index);
        if read_batch::may_share(&calls) {
            read_batch::send(&self.shared, calls, began, &batch).into_iter().for_each(alone)
        } else {
            calls.into_iter().enumerate().for_each(alone)
        }
        batch::all_done(batch)
    }

    /// Carries out commands on keys in their order, each exactly once. Neighbours in the same tablet share a
    /// log entry, and reads go through the log too.
    ///
    /// When a command is refused, the later ones are not carried out and get the same error. After a timeout
    /// the remaining commands fail together, but the first few of them may still take effect.
    ///
    /// # Panics
    ///
    /// If a read is neither `Read::Get` nor `Read::Operations`.
    pub fn execute_in_order(
        &self,
        commands: Vec<Command>,
        admit: Option<Arc<dyn AdmitValue>>,
    ) -> impl Future<Output = Vec<Result<Reply, RouteError>>> + use<> {
        let batch = ReplyBatch::new(commands.len(), admit);
        self.shared.operations.fetch_add(commands.len() as u64, Ordering::Relaxed);
        InFlight::begin_run(&self.shared, commands, &batch);
        batch::all_done(batch)
    }

    /// `None` while there is no ring map.
    pub fn placement(&self) -> Option<Placement> {
        self.shared.view().map(Placement)
    }

    /// Carries out a command on every tablet, in the order of their ids. Waits for a ring map if there is
    /// none yet.
    pub async fn execute_everywhere(
        &self,
        command: Command,
    ) -> Result<Vec<Result<Reply, RouteError>>, RouteError> {
        let mut results = Vec::new();
        loop {
            // A tablet that has been split meanwhile has answered for what it kept: the new one comes behind
            // all others.
            let tablets = self.tablets().await?;
            if tablets.len() <= results.len() {
                return Ok(results);
            }
            let calls = tablets[results.len()..].iter().map(|tablet| Call::on(*tablet, command.clone()));
            results.extend(self.execute_all(calls.collect()).await);
        }
    }

    /// All tablets, in the order of their ids, so that those of later splits come last. Waits for a ring map
    /// if there is none yet.
    pub async fn tablets(&self) -> Result<Vec<TabletId>, RouteError> {
        let mut ring = self.shared.ring.subscribe();
        if ring.borrow().is_none() {
            self.shared.ask_for_first_ring();
        }
        let (began, deadline) = (Instant::now(), self.shared.deadline());
        let known = tokio::select! {
            biased;
            known = tokio::time::timeout(deadline, ring.wait_for(Option::is_some)) => known,
            why = self.shared.is_revoked() => {
                return Err(RouteError::Unreachable { after_ms: began.elapsed().as_millis() as u64, why });
            }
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
                why: self.shared.no_ring(),
            }),
        }
    }

    /// Applies to later operations.
    pub fn set_deadline(&self, deadline: Duration) {
        self.shared.deadline_ms.store(deadline.as_millis() as u64, Ordering::Relaxed);
    }

    /// Replaces the connections to all servers, so that they know what the certificate of now allows. Fails
    /// no operation.
    pub async fn reconnect(&self) {
        self.shared.peers.reconnect().await;
    }

    /// Connects at once to those that could not be reached, and waits for it, but not for long.
    pub async fn try_again(&self) {
        let _ = tokio::time::timeout(TRY_AGAIN_MAX, self.shared.peers.try_again()).await;
    }

    /// Adopts a ring map if it is newer; true if it was.
    pub fn set_ring(&self, ring: impl Into<Arc<RingMap>>) -> bool {
        self.shared.set_ring(ring)
    }

    /// Returns when a request needs a ring map that it was not given. Not for one that follows the ring.
    pub async fn wants_ring(&self) {
        self.shared.ring_wanted.notified().await;
    }

    /// The ring map and its changes.
    pub fn ring(&self) -> tokio::sync::watch::Receiver<Option<Arc<RingMap>>> {
        self.shared.ring.subscribe()
    }

    /// Commands so far.
    pub fn operations(&self) -> u64 {
        self.shared.operations.load(Ordering::Relaxed)
    }

    /// Every known server, and whether it is connected; of a large ring, those that are in use.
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
        let is_told = |link: &ServerLink| {
            !dkc_net::is_large(targets.len()) || link.is_connected || link.error.is_some()
        };
        targets.iter().map(|(number, target)| link(*number, target)).filter(is_told).collect()
    }
}

fn only(mut results: Vec<Result<Reply, RouteError>>) -> Result<Reply, RouteError> {
    results.pop().expect("one call, one result")
}

impl Shared {
    fn deadline(&self) -> Duration {
        Duration::from_millis(self.deadline_ms.load(Ordering::Relaxed))
    }

    fn view(&self) -> Option<Arc<View>> {
        self.view.read().clone()
    }

    /// The servers of the ring map, or those of the configuration while there is none.
    fn targets(&self) -> Vec<(MemberNo, Target)> {
        match self.view() {
            Some(view) => {
                let target = |node: &dkc_cluster::ring::Node| (node.number, routes::target_of(node));
                view.ring.nodes.iter().map(target).collect()
            }
            None => {
                let target = |server: &ServerEntry| {
                    let node = Some(server.node_uuid);
                    (server.number, Target { address: server.address.clone(), node })
                };
                self.servers.iter().map(target).collect()
            }
        }
    }

    /// Why nothing will ever be carried out for this node. One server's word is enough, since an identity is
    /// never given back, but for one that still serves it and may not know yet.
    fn revoked(&self) -> Option<String> {
        let links: Vec<_> = self.targets().iter().map(|(_, target)| self.peers.link(target)).collect();
        let is_served = links.iter().any(|link| link.connected_for().is_some());
        if is_served { None } else { links.iter().find_map(|link| link.revoked()) }
    }

    /// Returns the reason once there is one.
    async fn is_revoked(&self) -> String {
        loop {
            if let Some(why) = self.revoked() {
                return why;
            }
            tokio::time::sleep(REVOKED_POLL_INTERVAL).await;
        }
    }

    /// Sources of the ring map: the servers of the map, then those of the configuration.
    fn ring_sources(&self) -> Vec<Target> {
        let mut all: Vec<Target> = self.targets().into_iter().map(|(_, target)| target).collect();
        let of_map: HashSet<Target> = all.iter().cloned().collect();
        let target =
            |server: &ServerEntry| Target { address: server.address.clone(), node: Some(server.node_uuid) };
        all.extend(self.servers.iter().map(target).filter(|target| !of_map.contains(target)));
        all
    }

    fn set_ring(&self, ring: impl Into<Arc<RingMap>>) -> bool {
        let ring = ring.into();
        if ring.cluster != self.cluster || ring.tablets.is_empty() {
            tracing::warn!(cluster = %ring.cluster, "ring map of another cluster ignored");
            return false;
        }
        let mut tablets = self.tablets.lock();
        if ring.version.0 <= self.ring_version.load(Ordering::Relaxed) {
            return false;
        }
        let before = self.view().map(|view| view.ring.clone());
        // A server has said it already, and a merge makes two maps for each tablet.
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

    /// The next attempt on this tablet goes to another replica than `node`.
    fn suspect_leader(&self, state: &TabletState, node: NodeId) {
        if let Some(view) = self.view()
            && let Some(route) = view.of_tablet(state.tablet)
        {
            state.leader_failed(node, &route.place.voters);
        }
    }

    /// One that follows the ring is asking for it already.
    fn ask_for_first_ring(&self) {
        if !self.is_following {
            self.ring_wanted.notify_one();
        }
    }

    /// A server reported this ring version.
    fn notice_ring(&self, version: RingVersion) {
        if version.0 > self.ring_version.load(Ordering::Relaxed) {
            self.ring_wanted.notify_one();
        }
    }
}
