//! Assembles a server from its parts and starts their loops. Each part owns its state and refers only to the
//! parts that it needs. The meta group decides which server holds which replica, and the parts carry out its
//! decisions.

mod metrics;
mod peer_control;
mod status;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::config::{NodeConfig, ServerRole};
use dkc_net::certificates::Certificates;
use dkc_net::{Alpn, Listener, Peers, Tls};
use dkc_platform::clock::agreed::AgreedClock;
use dkc_platform::clock::standstill::Standstill;
use dkc_platform::concurrent::join_all;
use dkc_platform::task::of_this_node;
use dkc_platform::worker::Workers;
use dkc_raft::snapshot::sends::SnapshotSends;
use dkc_raft::{GroupContext, SkippedEntries, Transport};
use dkc_storage::StorageError;
use futures::FutureExt;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::clocks::Clocks;
use crate::consistent_snapshot::ConsistentSnapshots;
use crate::disk::Disk;
use crate::drivers::abandoned_leave::LeaveWatcher;
use crate::drivers::address::announce_address;
use crate::drivers::bootstrap::Bootstrapper;
use crate::drivers::catch_up::keep_followers_close;
use crate::drivers::disk_space::watch_disk;
use crate::drivers::follow_meta::{MetaFollower, targets};
use crate::drivers::gossip::Gossip;
use crate::drivers::hibernation::Hibernator;
use crate::drivers::memory;
use crate::drivers::merge_driver::MergeDriver;
use crate::drivers::peer_set::PeerSetKeeper;
use crate::drivers::persist::Persister;
use crate::drivers::reclaim::keep_reclaiming;
use crate::drivers::replica_checks::ReplicaChecks;
use crate::drivers::serviceout::take_out_the_overdue;
use crate::drivers::split_driver::SplitDriver;
use crate::drivers::token_sweep::keep_tokens_swept;
use crate::feed::{Consumers, Feed, Histories, Journal};
use crate::layout::Layouts;
use crate::lock_holders::LockHeartbeats;
use crate::measurements::HealthMonitor;
use crate::node_port;
use crate::node_port::{
    Admission, LateHandler, NodePort, OwnProgram, PortConnections, Relays, Requests, learn_member_sources,
};
use crate::roll_call::NodeHome;
use crate::rollback_check::RollbackCheck;
use crate::standby::Standby;
use crate::state::known_ring::KnownRing;
use crate::state::leadership::Leadership;
use crate::state::liveness::Liveness;
use crate::state::load::ServerLoads;
use crate::state::local_node::LocalNode;
use crate::state::meta_group::MetaGroup;
use crate::state::replica_error::ReplicaError;
use crate::state::replicas::Replicas;
use crate::transactions::Coordinator;

/// The longest wait for the Raft tasks of all groups to end when the node stops. After it, the server logs a
/// warning and closes the disk anyway.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Everything that [`Server::start`] needs from its caller, such as the configuration, the open disk, the
/// certificates and the bound node port.
pub struct Parts {
    pub directory: PathBuf,
    pub config: NodeConfig,
    pub role: ServerRole,
    pub tls: Arc<Tls>,
    pub listener: Listener,
    pub disk: Disk,
    /// A time by which every earlier process of this node had ended. Such a process may have promised a
    /// leader not to vote for another one, and the groups count the expiry of that promise from this time.
    pub began: Instant,
    /// Whether the previous process crashed, was killed, or exited with an error.
    pub has_failed_before: bool,
    /// Becomes true when the node is asked to stop.
    pub stopped: watch::Receiver<bool>,
}

/// A running server, which holds all the parts that are listed in the [crate documentation](crate).
pub struct Server {
    local: Arc<LocalNode>,
    certificates: Arc<Certificates>,
    disk: Arc<Disk>,
    ring: Arc<KnownRing>,
    transport: Arc<Transport>,
    liveness: Arc<Liveness>,
    gossip: Arc<Gossip>,
    meta: Arc<MetaGroup>,
    replicas: Arc<Replicas>,
    replica_checks: Arc<ReplicaChecks>,
    leadership: Arc<Leadership>,
    bootstrapper: Bootstrapper,
    hibernator: Arc<Hibernator>,
    requests: Arc<Requests>,
    relays: Arc<Relays>,
    snapshots: Arc<ConsistentSnapshots>,
    feed: Arc<Feed>,
    standby: Arc<Standby>,
    layouts: Arc<Layouts>,
    loads: Arc<ServerLoads>,
    rollback_check: Arc<RollbackCheck>,
    clocks: Arc<Clocks>,
    health_monitor: Arc<HealthMonitor>,
    connections: PortConnections,
    program: Arc<OwnProgram>,
    lock_heartbeats: Arc<LockHeartbeats>,
    leave_watcher: Arc<LeaveWatcher>,
    home: NodeHome,
    control: LateHandler,
    workers: Workers,
}

impl Server {
    /// Opens the groups and starts the server's loops in `tasks`.
    pub async fn start(parts: Parts, tasks: &mut JoinSet<()>) -> Result<Arc<Server>, ReplicaError> {
        let (server, listener) = Server::open(parts).await?;
        let server = Arc::new(server);
        let follower = Arc::new(server.meta_follower());
        let recording = server.feed.load(&server.home.directory);
        // Open the groups that are on disk before the first request can arrive.
        follower.open_groups(&server.meta.state()).await;
        server.feed.restore_with_journal(recording, server.disk.store());
        server.feed.restore_recovered(&server.home.directory);
        server.workers.spawn(tasks, "peer-set", server.peer_set_keeper().start());
        server.serve(listener, tasks);
        server.workers.spawn(tasks, "ring-map", follower.clone().keep_ring_map());
        server.workers.spawn(tasks, "groups", follower.keep_groups());
        server.spawn_workers(tasks);
        Ok(server)
    }

    async fn open(parts: Parts) -> Result<(Server, Listener), ReplicaError> {
        let Parts { directory, config, role, tls, listener, disk, began, has_failed_before, stopped } = parts;
        let local = Arc::new(LocalNode::new(&directory, config, role));
        let certificates = Certificates::new(tls.clone(), directory.clone());
        let (disk, ring) = (Arc::new(disk), Arc::new(KnownRing::default()));
        let transport = new_peer_transport(&local, &ring, tls);
        let (takes_part, _) = watch::channel(false);
        let clock = Arc::new(AgreedClock::default());
        let clocks = Arc::new(Clocks::new(clock.clone(), transport.clone(), &directory));
        let health_monitor =
            HealthMonitor::new(local.clone(), disk.clone(), transport.clone(), clock.clone());
        let context =
            group_context(&directory, &local, &ring, &transport, &takes_part, began, clock.clone())?;
        let rollback_check = RollbackCheck::new(
            local.clone(),
            disk.clone(),
            ring.clone(),
            transport.clone(),
            clocks.clone(),
            takes_part,
        );
        // Only the meta group is opened here. The tablets are opened later.
        let (store, log) = (disk.store().clone(), disk.log().clone());
        let meta = Arc::new(MetaGroup::open(&context, &store, &log).await?);
        let replicas = Arc::new(Replicas::new(context, log, store, meta.group().clone()));
        let liveness = Arc::new(Liveness::new(local.id(), transport.clone()));
        let leadership =
            Leadership::new(ring.clone(), liveness.clone(), replicas.clone(), disk.clone(), stopped);
        let leadership = Arc::new(leadership);
        let hibernator = Hibernator {
            local: local.clone(),
            meta: meta.clone(),
            replicas: replicas.clone(),
            liveness: liveness.clone(),
            leadership: leadership.clone(),
            transport: transport.clone(),
            beats: Default::default(),
        };
        let bootstrapper = Bootstrapper {
            barred: Arc::default(),
            local: local.clone(),
            meta: meta.clone(),
            replicas: replicas.clone(),
            transport: transport.clone(),
        };
        let value_max_bytes = local.config().parameters.value_max_bytes as usize;
        let coordinator = Coordinator::new(replicas.clone(), value_max_bytes);
        let requests =
            Requests::new(local.clone(), ring.clone(), replicas.clone(), disk.clone(), coordinator);
        let relays = Relays::new(ring.clone(), replicas.clone(), transport.clone());
        let snapshots = Arc::new(ConsistentSnapshots::new(
            local.clone(),
            ring.clone(),
            replicas.clone(),
            transport.clone(),
        ));
        let feed = Arc::new(Feed {
            ring: ring.clone(),
            replicas: replicas.clone(),
            transport: transport.clone(),
            liveness: liveness.clone(),
            cuts: snapshots.clone(),
            clock,
            buffer: local.tuning().feed.clone(),
            consumers: Arc::new(Consumers::load(directory.join(dkc_cluster::config::paths::CONSUMERS))),
            histories: Histories::default(),
            journal: Journal::new(&directory),
            backup_progress: Default::default(),
        });
        let standby =
            Arc::new(Standby::new(local.config().cluster.clone(), feed.clone(), certificates.clone()));
        let layouts = Arc::new(Layouts::new(feed.clone(), standby.clone()));
        let loads = Arc::new(ServerLoads::new(local.id(), transport.clone(), liveness.clone()));
        let gossip = Arc::new(Gossip::new(local.id(), liveness.clone(), loads.clone(), transport.clone()));
        let program = Arc::new(OwnProgram::new(meta.clone(), &directory));
        let leave_watcher = Arc::new(LeaveWatcher {
            local: local.clone(),
            meta: meta.clone(),
            transport: transport.clone(),
            heartbeats: Arc::default(),
        });
        let server = Server {
            local,
            certificates,
            disk,
            ring,
            transport,
            liveness,
            gossip,
            meta,
            replica_checks: Arc::new(ReplicaChecks::new(replicas.clone())),
            replicas,
            leadership,
            bootstrapper,
            hibernator: Arc::new(hibernator),
            requests: Arc::new(requests),
            relays: Arc::new(relays),
            snapshots,
            feed,
            standby,
            layouts,
            loads,
            rollback_check: Arc::new(rollback_check),
            clocks,
            health_monitor: Arc::new(health_monitor),
            connections: PortConnections::of(&listener),
            program,
            lock_heartbeats: leave_watcher.heartbeats.clone(),
            leave_watcher,
            home: NodeHome { directory, has_failed_before },
            control: LateHandler::default(),
            workers: Workers::default(),
        };
        Ok((server, listener))
    }

    /// Lets backup nodes reach the handler of the control socket, for as long as the caller keeps it.
    pub(crate) fn serve_backup_nodes(&self, handler: Arc<dyn dkc_node::control::Handler>) {
        self.control.get_or_init(|| Arc::downgrade(&handler));
    }

    pub(crate) fn directory(&self) -> &std::path::Path {
        &self.home.directory
    }

    fn meta_follower(&self) -> MetaFollower {
        MetaFollower {
            local: self.local.clone(),
            meta: self.meta.clone(),
            ring: self.ring.clone(),
            replicas: self.replicas.clone(),
            leadership: self.leadership.clone(),
            transport: self.transport.clone(),
            adopting: Default::default(),
        }
    }

    fn peer_set_keeper(&self) -> PeerSetKeeper {
        PeerSetKeeper {
            ring: self.ring.clone(),
            meta: self.meta.clone(),
            replicas: self.replicas.clone(),
            transport: self.transport.clone(),
        }
    }

    fn serve(self: &Arc<Self>, listener: Listener, tasks: &mut JoinSet<()>) {
        let sources = learn_member_sources(self.transport.clone(), self.ring.subscribe(), listener.members());
        let admission = Arc::new(Admission {
            local: self.local.clone(),
            ring: self.ring.clone(),
            meta: self.meta.clone(),
            certificates: self.certificates.clone(),
            program: self.program.clone(),
            barred: self.bootstrapper.barred.clone(),
            incarnation: self.disk.incarnation,
        });
        let server = self.clone();
        let port = Arc::new(NodePort {
            requests: self.requests.clone(),
            relays: self.relays.clone(),
            standby: self.standby.clone(),
            admission: admission.clone(),
            certificates: self.certificates.clone(),
            slaves: listener.connected_slaves(),
            large_frames: self.local.tuning().large_frames.clone(),
            control: self.control.clone(),
            peer_control: Box::new(move |from, body| {
                let server = server.clone();
                Box::pin(async move { server.answer_peer(from, &body).await })
            }),
            liveness: self.liveness.clone(),
            ring: self.ring.clone(),
            meta: self.meta.clone(),
            replicas: self.replicas.clone(),
            leadership: self.leadership.clone(),
            disk: self.disk.clone(),
            rollback_check: self.rollback_check.clone(),
            surveys: node_port::Surveys::default(),
        });
        let serve = move |connection| node_port::serve(port.clone(), connection);
        self.workers.spawn(tasks, "member-addresses", sources);
        self.workers.spawn(tasks, "node-port", listener.run(admission, serve));
    }

    fn spawn_workers(&self, tasks: &mut JoinSet<()>) {
        let Server { workers, local, disk, meta, replicas, liveness, leadership, replica_checks, .. } = self;
        let merges = MergeDriver {
            local: local.clone(),
            meta: meta.clone(),
            replicas: replicas.clone(),
            liveness: liveness.clone(),
            leadership: leadership.clone(),
            apply_waits: Default::default(),
        };
        let splits = SplitDriver {
            local: local.clone(),
            disk: disk.clone(),
            meta: meta.clone(),
            replicas: replicas.clone(),
            loads: self.loads.clone(),
        };
        let persister = Persister { local: local.clone(), disk: disk.clone(), replicas: replicas.clone() };
        workers.spawn(tasks, "rollback-check", self.rollback_check.clone().run());
        workers.spawn(tasks, "clocks", self.clocks.clone().run(replicas.clone()));
        let probe = workers.register("disk-probe", self.health_monitor.clone().keep_disk_measured());
        let links = workers.register("one-way-links", self.health_monitor.clone().watch_one_way_peers());
        tasks.spawn(of_this_node(futures::future::join(probe, links).map(drop)));
        workers.spawn(tasks, "splits", splits.run());
        if local.config().moved.contains_key(&local.config().node_uuid) {
            let announcing =
                announce_address(local.role().listen.clone(), meta.clone(), self.transport.clone());
            workers.spawn(tasks, "new-address", announcing);
        }
        workers.spawn(
            tasks,
            "snapshot-expiry",
            ConsistentSnapshots::keep_tidy(Arc::downgrade(&self.snapshots)),
        );
        workers.spawn(tasks, "merges", merges.run());
        workers.spawn(tasks, "connections", liveness.clone().keep_connected());
        workers.spawn(tasks, "gossip", self.gossip.clone().run());
        workers.spawn(tasks, "leader-balance", leadership.clone().keep_balanced());
        workers.spawn(tasks, "heartbeats", self.hibernator.clone().keep_beating());
        workers.spawn(tasks, "hibernation", self.hibernator.clone().keep_hibernating());
        workers.spawn(tasks, "persist", persister.run());
        workers.spawn(tasks, "reclaim", keep_reclaiming(disk.clone(), replicas.clone()));
        if !cfg!(feature = "simulation") {
            workers.spawn(tasks, "feed-consumers", self.feed.consumers.clone().keep_saved());
            workers.spawn(
                tasks,
                "catch-up",
                keep_followers_close(local.clone(), disk.clone(), replicas.clone()),
            );
            workers.spawn(tasks, "replica-reports", replica_checks.clone().keep_reporting());
            workers.spawn(tasks, "replica-rebuilds", replica_checks.clone().rebuild_unreadable());
            workers.spawn(tasks, "replica-comparisons", replica_checks.clone().keep_comparing());
            workers.spawn(tasks, "abandoned-leave", self.leave_watcher.clone().run());
            workers.spawn(tasks, "memory", memory::keep_within(local.config().parameters.memory_bytes));
        }
        workers.spawn(tasks, "token-expiry", keep_tokens_swept(meta.clone()));
        workers.spawn(
            tasks,
            "serviceout",
            take_out_the_overdue(local.clone(), meta.clone(), liveness.clone()),
        );
        let watching = watch_disk(disk.clone(), leadership.clone(), liveness.clone(), replicas.clone());
        workers.spawn(tasks, "disk-space", watching);
    }

    /// Shuts down cleanly after the loops have ended: closes the groups and makes everything durable.
    pub async fn close(&self) -> Result<(), StorageError> {
        // Stop groups from waiting for room in the memtable. The loop that empties it has ended, so a waiting
        // group would never close.
        self.disk.store().stop_waiting();
        let groups = self.replicas.all();
        let closing = join_all(groups.iter().map(|group| group.close()));
        if tokio::time::timeout(CLOSE_TIMEOUT, closing).await.is_err() {
            tracing::warn!("groups did not stop in time");
        }
        self.disk.close().await
    }

    /// Saves the recent changes of the change feed for the next process. Call it after [`Server::close`].
    pub(crate) fn save_feed(&self) {
        if let Err(error) = self.feed.save(&self.home.directory) {
            tracing::warn!(%error, "recent changes not saved; the change feed may have a gap");
        }
    }

    pub(crate) fn workers(&self) -> &Workers {
        &self.workers
    }

    pub(crate) fn coordinator(&self) -> &Coordinator {
        &self.requests.coordinator
    }

    pub(crate) fn feed(&self) -> &Feed {
        &self.feed
    }

    pub fn local(&self) -> &LocalNode {
        &self.local
    }

    pub fn disk(&self) -> &Disk {
        &self.disk
    }

    pub fn certificates(&self) -> &Arc<Certificates> {
        &self.certificates
    }

    pub fn ring(&self) -> &KnownRing {
        &self.ring
    }

    pub fn transport(&self) -> &Transport {
        &self.transport
    }

    pub fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    pub fn meta(&self) -> &MetaGroup {
        &self.meta
    }

    /// Returns the heartbeats that this server has received from holders of the operation lock.
    pub(crate) fn lock_heartbeats(&self) -> &LockHeartbeats {
        &self.lock_heartbeats
    }

    pub fn replicas(&self) -> &Replicas {
        &self.replicas
    }

    pub(crate) fn replica_checks(&self) -> &ReplicaChecks {
        &self.replica_checks
    }

    pub fn leadership(&self) -> &Arc<Leadership> {
        &self.leadership
    }

    pub fn cuts(&self) -> &ConsistentSnapshots {
        &self.snapshots
    }

    /// Returns the part that answers requests for the change feed, and requests about the cluster's role as a
    /// primary or standby.
    pub fn standby(&self) -> &Arc<Standby> {
        &self.standby
    }

    /// Returns the part that changes the layouts of namespaces.
    pub fn layouts(&self) -> &Arc<Layouts> {
        &self.layouts
    }

    pub fn bootstrapper(&self) -> &Bootstrapper {
        &self.bootstrapper
    }

    pub fn connections(&self) -> &PortConnections {
        &self.connections
    }

    pub fn program(&self) -> &OwnProgram {
        &self.program
    }
}

/// Creates the transport to other servers. Until there is a ring map, it connects to the servers that the
/// configuration lists.
fn new_peer_transport(local: &Arc<LocalNode>, ring: &Arc<KnownRing>, tls: Arc<Tls>) -> Arc<Transport> {
    let (local_node, known) = (local.clone(), ring.clone());
    let hello = Arc::new(move || local_node.hello(known.version()));
    let messages = Peers::new(tls.clone(), Alpn::Peer, hello.clone());
    let sending = SnapshotSends::new(local.parameters().merge_bytes_per_s);
    let relays = Peers::new(tls.clone(), Alpn::Peer, hello.clone());
    let transport = Transport::new(messages, Peers::new(tls, Alpn::Snapshot, hello), relays, sending);
    transport.set_moved(&local.config().moved);
    transport.set_format_hold(local.in_use().config().parameters.format_hold());
    transport.set_targets(targets(local.config(), None, local.id()));
    Arc::new(transport)
}

/// Builds the context that all Raft groups of this server share. Reads from `directory` the list of log
/// entries that `dkc repair` has skipped.
fn group_context(
    directory: &Path,
    local: &LocalNode,
    ring: &KnownRing,
    transport: &Arc<Transport>,
    takes_part: &watch::Sender<bool>,
    began: Instant,
    clock: Arc<AgreedClock>,
) -> Result<GroupContext, StorageError> {
    #[cfg(debug_assertions)]
    dkc_raft::injected::look_in(directory);
    let skipped = SkippedEntries::open(directory).map_err(|source| StorageError::Io {
        step: "list the skipped entries in",
        path: directory.to_owned(),
        source,
    })?;
    Ok(GroupContext {
        node: local.id(),
        transport: transport.clone(),
        parameters: local.parameters(),
        tuning: local.tuning().clone(),
        write_latency: local.write_latency().clone(),
        ring_version: ring.version_source(),
        takes_part: takes_part.subscribe(),
        began,
        clock,
        standstill: Arc::new(Standstill::default()),
        skipped: Arc::new(skipped),
    })
}
