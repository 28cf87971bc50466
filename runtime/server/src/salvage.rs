//! Implements `dkcd salvage`, which reads the directory of a stopped server for a recovery. The process
//! listens on the server's control socket, where it lists the tablets and returns pages of their records. It
//! holds the directory lock, so that the server cannot start meanwhile.
//!
//! *Invariant:* the process does not contact the cluster, and does not write the effects of the log entries
//! that it applies to disk. It opens the log and the state store as a normal start does, which preserves
//! their contents. The operator can therefore salvage the directory again, or start the server afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{GroupId, NodeId, TabletId};
use dkc_base::ordering::Gather;
use dkc_cluster::config::{NodeConfig, Role, ServerRole, paths};
use dkc_cluster::control::{ControlReply, ControlRequest};
use dkc_cluster::ring::{ALL_SLOTS, founding_slots};
use dkc_cluster::salvage::{SalvagedReplica, SalvagedServer, SlotRange};
use dkc_kv::layout::Link;
use dkc_kv::operation::transaction::AttemptId;
use dkc_log::SharedLog;
use dkc_node::config::ConfigError;
use dkc_node::control;
use dkc_node::control::{ControlError, Handler};
use dkc_node::directory_lock::{DirectoryLock, LockError};
use dkc_platform::retry::Retry;
use dkc_raft::read::consistent_snapshot::{FrozenTablet, FrozenTabletReader};
use dkc_raft::repair::salvage::{SalvageError, replay_meta, replay_tablet, resolve_parts};
use dkc_raft::{Machine, TabletBounds};
use dkc_storage::Storage;
use dkc_tablet::{NamespaceRead, NamespaceReply};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::control::page_of_salvaged;
use crate::disk::{Disk, DiskError};

/// The process exits after this time without a request, in case the shell was killed or disconnected.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The limit on attempts to take the directory lock, which an exiting process may still hold.
const LOCK_ATTEMPTS_MAX: u32 = 30;
const LOCK_PAUSE: Duration = Duration::from_millis(100);
/// A node id that no server has. Salvage replays logs under this id, so that a split in a log does not create
/// the child tablet on disk.
const UNUSED_NODE_ID: NodeId = NodeId(u64::MAX);

#[derive(Debug, thiserror::Error)]
pub enum SalvageFailed {
    #[error(transparent)]
    Config(#[from] ConfigError),
    #[error("{0} is the directory of a slave, which has no records")]
    Slave(String),
    #[error("{0} is missing: there is nothing to read")]
    NoData(String),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error(transparent)]
    Control(#[from] ControlError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Salvage(#[from] SalvageError),
}

/// The opened data of a stopped server, and the handler of its control socket.
pub struct Salvager {
    found: SalvagedServer,
    snapshots: Mutex<BTreeMap<TabletId, FrozenTablet>>,
    /// The replicas that have prepared parts or commit records.
    unfinished: BTreeMap<TabletId, Machine>,
    /// The tablet that the shell read last, with its reader, which is reused for the next page.
    open: Mutex<Option<(TabletId, Arc<FrozenTabletReader>)>>,
    activity: watch::Sender<SalvageActivity>,
    _lock: DirectoryLock,
    _files: (SharedLog, Storage),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SalvageActivity {
    /// The number of requests so far. Each change resets the idle timeout.
    Times(u64),
    ToEnd,
}

impl Salvager {
    /// Locks and opens the directory with blocking I/O. For every group, it then applies in memory the log
    /// entries that the state store does not have yet.
    pub fn open(directory: &Path) -> Result<Salvager, SalvageFailed> {
        let config = dkc_node::config::read(directory)?;
        let Role::Server(role) = config.role.clone() else {
            return Err(SalvageFailed::Slave(directory.display().to_string()));
        };
        for part in [paths::IDENTITY, paths::RAFT_LOG_DIR, paths::STATE_DIR] {
            // Check that the data exists first, because opening would create an empty log or state store.
            if matches!(directory.join(part).try_exists(), Ok(false)) {
                return Err(SalvageFailed::NoData(directory.join(part).display().to_string()));
            }
        }
        let lock = take_lock(directory)?;
        #[cfg(debug_assertions)]
        dkc_raft::injected::look_in(directory);
        let (log, store) = Disk::open_log_and_store(directory, &config, &role)?;
        let path = directory.join(paths::PUT_BACK);
        let is_put_back = path.try_exists().map_err(|source| {
            DiskError::Storage(dkc_storage::StorageError::Io { step: "look at", path: path.clone(), source })
        })?;
        let (found, snapshots, unfinished) = read(&config, &role, &log, &store, is_put_back)?;
        let (open, activity) = (Mutex::default(), watch::channel(SalvageActivity::Times(0)).0);
        let snapshots = Mutex::new(snapshots);
        Ok(Salvager { found, snapshots, unfinished, open, activity, _lock: lock, _files: (log, store) })
    }

    fn reader_for(&self, tablet: TabletId) -> Result<Arc<FrozenTabletReader>, String> {
        if let Some((open, snapshot)) = &*self.open.lock()
            && *open == tablet
        {
            return Ok(snapshot.clone());
        }
        let snapshots = self.snapshots.lock();
        let snapshot = snapshots.get(&tablet).ok_or_else(|| format!("tablet {tablet} is not here"))?;
        let snapshot =
            Arc::new(snapshot.open().map_err(|error| format!("tablet {tablet} cannot be read: {error}"))?);
        *self.open.lock() = Some((tablet, snapshot.clone()));
        Ok(snapshot)
    }

    fn note_request(&self) {
        self.activity.send_modify(|activity| {
            if let SalvageActivity::Times(times) = activity {
                *times += 1;
            }
        });
    }

    fn commits(&self, tablets: &[TabletId]) -> Vec<String> {
        let mut names: Vec<String> = Vec::new();
        for (tablet, machine) in &self.unfinished {
            if tablets.contains(tablet) {
                machine.with_transactions(|all| names.extend(all.commits().map(|(id, _)| attempt_name(id))));
            }
        }
        names
    }

    /// Applies the committed parts, and returns the tablets in which that has failed. Such a tablet is still
    /// worth saving, and the recovery may not even need this replica.
    fn resolve(&self, committed: &BTreeSet<&str>) -> Vec<TabletId> {
        let has_committed = |id: AttemptId| committed.contains(attempt_name(id.whole()).as_str());
        let (mut snapshots, mut failed) = (self.snapshots.lock(), Vec::new());
        *self.open.lock() = None;
        for (&tablet, machine) in &self.unfinished {
            match resolve_parts(machine, tablet, has_committed) {
                Ok(resolved) => {
                    snapshots.extend(resolved.map(|snapshot| (tablet, snapshot)));
                    // A resolve that was skipped leaves its part behind.
                    if machine.with_transactions(|all| all.parts().any(|(id, _)| has_committed(id))) {
                        failed.push(tablet);
                    }
                }
                Err(error) => {
                    tracing::error!(%tablet, %error, "a transaction cannot be completed");
                    failed.push(tablet);
                }
            }
        }
        failed
    }

    fn links(&self, tablet: TabletId) -> Result<Vec<Link>, String> {
        match self.reader_for(tablet)?.read_namespace(&NamespaceRead::Summary) {
            Ok(NamespaceReply::Summary(_, _, report)) => Ok(report.links),
            _ => Err(format!("tablet {tablet} has no summary")),
        }
    }

    async fn page(&self, tablet: TabletId, slots: &[SlotRange], cursor: Option<&str>) -> ControlReply {
        match self.reader_for(tablet) {
            Ok(open) => {
                let found = self.found.tablets.iter().find(|found| found.tablet == tablet);
                let is_damaged = found.is_some_and(|found| found.replica == SalvagedReplica::damaged());
                page_of_salvaged((&open, is_damaged), tablet, slots, cursor).await
            }
            Err(reason) => ControlReply::refusal(reason),
        }
    }
}

/// Returns the name of an attempt in a call. Servers of different releases must agree on it.
fn attempt_name(AttemptId { began_ms, nonce, number, generation }: AttemptId) -> String {
    format!("{began_ms}-{nonce}-{number}-{generation}")
}

/// Takes the directory lock. It retries, because a process that was just asked to stop may still hold the
/// lock.
fn take_lock(directory: &Path) -> Result<DirectoryLock, LockError> {
    let path = directory.join(paths::DAEMON_LOCK);
    Retry::times(LOCK_ATTEMPTS_MAX, LOCK_PAUSE)
        .run_blocking(|| DirectoryLock::take(&path), |taken| matches!(taken, Err(LockError::Held { .. })))
}

type Read = (SalvagedServer, BTreeMap<TabletId, FrozenTablet>, BTreeMap<TabletId, Machine>);

fn read(
    config: &NodeConfig,
    role: &ServerRole,
    log: &SharedLog,
    store: &Storage,
    is_put_back: bool,
) -> Result<Read, SalvageFailed> {
    let mut initial_tablets = role.tablets;
    let mut meta = None;
    if store.has_group(GroupId::META) {
        let bounds = TabletBounds { value_max_bytes: 0, slots: ALL_SLOTS, node: UNUSED_NODE_ID };
        let opened = store.meta().map_err(DiskError::from)?;
        let machine = Machine::open(GroupId::META, opened, bounds).map_err(SalvageError::from)?;
        meta = replay_meta(&machine, log.group(GroupId::META))?;
        let state = machine.meta().borrow().clone();
        if state.founding_tablets() > 0 {
            initial_tablets = state.founding_tablets();
        }
    }
    let (mut tablets, mut snapshots, mut unfinished) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    for tablet in store.tablets() {
        let value_max_bytes = config.parameters.value_max_bytes as usize;
        let bounds = TabletBounds {
            value_max_bytes,
            slots: founding_slots(tablet, initial_tablets),
            node: UNUSED_NODE_ID,
        };
        let opened = store.tablet(tablet).map_err(DiskError::from)?;
        let replay = || -> Result<_, SalvageError> {
            let machine = Machine::open(tablet.group(), opened.clone(), bounds.clone())?;
            let found = replay_tablet(&machine, tablet, log.group(tablet.group()), |tablet| {
                store.has_tablet(tablet)
            })?;
            Ok((found, machine.has_unfinished_transactions().then_some(machine)))
        };
        let replayed = opened.unreadable().is_none().then(replay);
        // The replay itself may have found the damage.
        let (replayed, machine) = match replayed.filter(|_| opened.unreadable().is_none()) {
            Some(replayed) => replayed?,
            None => {
                opened.accept_loss().map_err(DiskError::from)?;
                // The other servers may have an intact replica, and this disk's other tablets are still
                // needed.
                let (mut remains, machine) = replay().unwrap_or_else(|error| {
                    tracing::error!(%tablet, %error, "the replica cannot be read and is left out");
                    (Vec::new(), None)
                });
                remains.iter_mut().for_each(|found| found.tablet.replica = SalvagedReplica::damaged());
                (remains, machine)
            }
        };
        unfinished.extend(machine.map(|machine| (tablet, machine)));
        for found in replayed {
            snapshots.insert(found.tablet.tablet, found.cut);
            tablets.push(found.tablet);
        }
    }
    let (cluster_id, node_id, node_uuid) = (config.cluster_id, role.node_id, config.node_uuid);
    Ok((SalvagedServer { cluster_id, node_id, node_uuid, is_put_back, meta, tablets }, snapshots, unfinished))
}

impl Handler for Salvager {
    fn handle(&self, request: ControlRequest) -> BoxFuture<'_, ControlReply> {
        Box::pin(async move {
            self.note_request();
            match request {
                ControlRequest::Salvage => ControlReply::Salvaged(Box::new(self.found.clone())),
                ControlRequest::SalvagePage { tablet, slots, cursor } => {
                    self.page(tablet, &slots, cursor.as_deref()).await
                }
                ControlRequest::SalvageCommits(tablets) => ControlReply::Commits(self.commits(&tablets)),
                ControlRequest::SalvageResolve(names) => {
                    ControlReply::Unresolved(self.resolve(&names.iter().map(String::as_str).gather()))
                }
                ControlRequest::SalvageLinks(tablet) => {
                    self.links(tablet).map_or_else(ControlReply::refusal, ControlReply::Links)
                }
                ControlRequest::EndSalvage => {
                    self.activity.send_replace(SalvageActivity::ToEnd);
                    ControlReply::Ok
                }
                _ => ControlReply::refusal(
                    "this server is stopped, and its directory is being read for a recovery",
                ),
            }
        })
    }
}

/// Serves the control socket until the shell sends `EndSalvage`, or sends nothing for `IDLE_MAX`. Calls
/// `ready` once the socket is open.
pub async fn run(directory: &Path, ready: impl FnOnce()) -> Result<(), SalvageFailed> {
    let place = directory.to_owned();
    let opening = dkc_platform::task::spawn_blocking(move || Salvager::open(&place));
    let salvager =
        opening.await.unwrap_or_else(|error| panic!("opening the directory ended without a result: {error}"));
    let salvager = Arc::new(salvager?);
    let socket = directory.join(paths::CONTROL_SOCKET);
    let listener = control::open(&socket)?;
    let mut activity = salvager.activity.subscribe();
    let answering = dkc_platform::task::spawn(control::serve(listener, salvager.clone()));
    ready();
    while *activity.borrow_and_update() != SalvageActivity::ToEnd {
        match tokio::time::timeout(IDLE_MAX, activity.changed()).await {
            Ok(Ok(())) => {}
            _ => break,
        }
    }
    // Remove the socket while the directory lock is still held. Afterwards the path could be the socket of a
    // new process.
    drop(std::fs::remove_file(&socket));
    answering.abort();
    Ok(())
}
