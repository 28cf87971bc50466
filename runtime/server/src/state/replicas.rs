//! Opens, looks up and drops the replicas of this server. Each open replica is a [`Group`], which is this
//! server's member of the Raft group of a tablet or of the meta group.
//!
//! *Invariant (D4):* when the server drops a replica, it keeps the replica's vote floor on disk
//! (`election/vote_floor.rs` in `dkc-raft`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{GroupId, NodeId, TabletId};
use dkc_base::mutant::Mutant;
use dkc_base::ordering::Gather;
use dkc_cluster::control::StateSize;
use dkc_cluster::ring::SlotId;
use dkc_log::SharedLog;
use dkc_platform::concurrent::join_all;
use dkc_raft::election::vote_floor::{VoteFloor, VoteFloorError};
use dkc_raft::{Group, GroupContext, Machine, TabletBounds};
use dkc_storage::Storage;
use parking_lot::RwLock;
use tokio::sync::{oneshot, watch};

use super::replica_error::ReplicaError;

pub struct Replicas {
    context: GroupContext,
    log: SharedLog,
    store: Storage,
    meta: Arc<Group>,
    tablets: RwLock<BTreeMap<GroupId, Arc<Group>>>,
}

impl Replicas {
    /// Pauses the decisions of transactions across tablets for the snapshot or marker with this number. Then
    /// waits at most `limit` until the committed ones are resolved. The pause ends after twice that time.
    pub(crate) async fn pause_decisions(&self, number: u64, limit: Duration) {
        self.context.tuning.decisions.close(number, 2 * limit);
        join_all(self.tablets().iter().map(|group| group.drain_commits(limit))).await;
    }

    pub(crate) fn resume_decisions(&self, number: u64) {
        self.context.tuning.decisions.open(number);
    }

    pub fn new(context: GroupContext, log: SharedLog, store: Storage, meta: Arc<Group>) -> Replicas {
        Replicas { context, log, store, meta, tablets: RwLock::default() }
    }

    /// Returns this server's id.
    pub fn node(&self) -> NodeId {
        self.context.node
    }

    pub fn get(&self, id: GroupId) -> Option<Arc<Group>> {
        if id == GroupId::META {
            return Some(self.meta.clone());
        }
        self.tablets.read().get(&id).cloned()
    }

    /// Returns the open tablet groups, without the meta group.
    pub fn tablets(&self) -> Vec<Arc<Group>> {
        self.tablets.read().values().cloned().collect()
    }

    pub fn all(&self) -> Vec<Arc<Group>> {
        let mut groups = vec![self.meta.clone()];
        groups.extend(self.tablets());
        groups
    }

    /// Returns the tablets that have state on this disk.
    pub fn on_disk(&self) -> BTreeSet<TabletId> {
        self.store.tablets().into_iter().gather()
    }

    pub fn is_on_disk(&self, tablet: TabletId) -> bool {
        self.store.has_tablet(tablet)
    }

    /// Opens the replica of a tablet. It starts empty if this disk has no state for it.
    pub async fn open(&self, tablet: TabletId, bounds: TabletBounds) -> Result<(), ReplicaError> {
        let id = tablet.group();
        let vote_floor = self.vote_floor(tablet)?;
        if vote_floor.is_some() && !self.is_on_disk(tablet) {
            // A vote floor without state means that an earlier replica was dropped. The server may have
            // stopped before it deleted that replica's log, so delete the log first.
            self.drop_log(tablet).await?;
        }
        let store = self.store.tablet(tablet)?;
        let machine = Machine::open(id, store, bounds)?;
        let group = Group::open(&self.context, machine, self.log.group(id), vote_floor).await?;
        tracing::debug!(%tablet, "tablet opened");
        self.tablets.write().insert(id, group.into_shared());
        Ok(())
    }

    /// Returns the approximate size of the records in all open tablets.
    pub fn live_bytes(&self) -> u64 {
        self.tablets().iter().map(|group| group.machine.summary().size_bytes).sum()
    }

    /// Returns whether the disk can take this many more bytes of rows, and still keep its reserve.
    pub(crate) fn has_room_for(&self, bytes: u64) -> bool {
        let needed_bytes = bytes.saturating_add(StateSize::reserve_for(self.store.disk_bytes()));
        self.store.free_bytes().is_ok_and(|free_bytes| free_bytes >= needed_bytes)
    }

    /// Returns a receiver that changes whenever a split creates a child tablet on this server.
    pub fn births(&self) -> watch::Receiver<u64> {
        self.store.births()
    }

    /// Returns whether `tablet`, whose range begins at `first_slot`, is the child of a split that a local
    /// replica has yet to apply or finish. The split will create the child with its data, so the caller must
    /// not open it empty.
    ///
    /// A parent replica that still waits for its first Raft snapshot does not count, because it will never
    /// create the child. No merge runs during a split, so either its snapshot is from after the split, or
    /// this server is not among the split's voters.
    pub fn awaits_split(&self, tablet: TabletId, first_slot: SlotId) -> bool {
        let covers = |group: &Arc<Group>| {
            group.id != tablet.group()
                && group.machine.applied().is_some()
                && group.machine.slots().is_some_and(|slots| slots.contains(&first_slot))
        };
        let is_covered = self.tablets().iter().any(covers) && !Mutant::ChildBornTwice.is_active();
        is_covered || self.store.is_being_born(tablet)
    }

    /// Returns whether the local state of `parent` is from after the split whose child begins at
    /// `first_slot`.
    ///
    /// A replica that received such a state in a Raft snapshot never applies the split, and so never creates
    /// the child. The caller must then open the child empty, because the child may need this server's vote to
    /// elect its first leader.
    pub(crate) fn is_past_split(&self, parent: TabletId, first_slot: SlotId) -> bool {
        let slots = self.get(parent.group()).and_then(|parent| parent.machine.slots());
        slots.is_some_and(|slots| !slots.contains(&first_slot))
    }

    /// Closes the replica and drops its state and its log. Its vote floor stays on disk (D4).
    pub async fn give_up(&self, tablet: TabletId) -> Result<(), ReplicaError> {
        let id = tablet.group();
        let group = self.tablets.write().remove(&id);
        if let Some(group) = group {
            group.close().await;
        }
        let log = self.log.group(id);
        let vote_floor = VoteFloor::of(&log, self.vote_floor(tablet)?.as_ref())?;
        let store = self.store.clone();
        let dropping =
            dkc_platform::task::spawn_blocking(move || store.drop_tablet(tablet, vote_floor.encode()));
        dropping.await.unwrap_or_else(|error| panic!("dropping ended without a result: {error}"))?;
        self.drop_log(tablet).await?;
        tracing::info!(%tablet, "replica dropped");
        Ok(())
    }

    /// Returns the vote floor of an earlier replica of the tablet that this server dropped.
    fn vote_floor(&self, tablet: TabletId) -> Result<Option<VoteFloor>, VoteFloorError> {
        self.store.vote_floor(tablet).map(|bytes| VoteFloor::decode(&bytes)).transpose()
    }

    /// Drops the log of a tablet that has no state here, if there is one.
    async fn drop_log(&self, tablet: TabletId) -> Result<(), VoteFloorError> {
        let log = self.log.group(tablet.group());
        let state = log.state();
        if state.vote.is_none() && state.last_index.is_none() && state.purged.is_none() {
            return Ok(());
        }
        let (sender, receiver) = oneshot::channel();
        log.drop_group(Box::new(move |result| drop(sender.send(result))));
        receiver.await.unwrap_or_else(|_| Err(std::io::Error::other("the log has ended")))?;
        Ok(())
    }
}
