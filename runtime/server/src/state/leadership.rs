//! Transfers the leadership of Raft groups. It returns the leadership of each tablet to its preferred leader
//! (or to a voter in `leader_zone`), a few tablets at a time, once that server is up and has caught up. It
//! also transfers all leadership to other servers before this server stops.
//!
//! A stopping server announces that it declines leadership, and waits for other servers to take over. They
//! forget the announcement as soon as that server reconnects. If they kept it, the last server of a rolling
//! restart would find that all others still decline, and would have no successor.
//!
//! Raft needs only a leader's outgoing connections. A server behind a firewall or on a wrong port can
//! therefore lead although no request reaches it. Such a server transfers its leadership too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_base::ordering::Gather;
use dkc_platform::concurrent::join_all;
use dkc_platform::retry::Retry;
use dkc_platform::worker;
use dkc_raft::Group;
use tokio::sync::watch;
use tokio::time::Instant;

use super::known_ring::KnownRing;
use super::liveness::Liveness;
use super::replicas::Replicas;
use crate::disk::Disk;

/// The interval at which tablets are checked for a better leader.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Each round divides the number of tablets that have a better leader by this number, rounds up, and starts
/// that many transfers, but at most `TRANSFERS_MAX`. The rate grows with the backlog, because a tablet cannot
/// hibernate while it waits for its transfer, and a new server may be due to lead a hundred.
const TRANSFER_DIVISOR: usize = 8;
const TRANSFERS_MAX: usize = 5;
/// Leadership is transferred only to a follower that lags by at most this many entries, so that the transfer
/// causes no noticeable pause.
const LAG_MAX_ENTRIES: u64 = 16;
/// After an attempt to transfer a tablet's leadership, the next attempt comes this many rounds later at the
/// earliest.
const POLLS_TO_SKIP: u32 = 10;
/// A server looks for successors whenever no other server has been connected to it for this many rounds.
/// After a restart, the others connect within one round.
const UNREACHED_POLLS: u32 = 6;
/// The longest wait for all leadership transfers before a stop. After it, the server stops anyway. With
/// healthy peers, each transfer takes a few milliseconds.
const TRANSFER_ALL_TIMEOUT: Duration = Duration::from_secs(5);
/// For this long, a stopping server keeps a group whose followers all have many entries to apply. It then
/// transfers the leadership to the follower that lags least.
const APPLY_WAIT_MAX: Duration = Duration::from_secs(2);
const TRANSFER_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Balancing gives leadership to a server only after the connection to it has been open for this long. After
/// a restart of that server, slaves need this time to reconnect to it.
const CONNECTION_AGE_MIN: Duration = Duration::from_secs(2);
/// If no stop follows [`Leadership::prepare_stop`] within this time, the server accepts leadership again.
const STOP_WAIT_MAX: Duration = Duration::from_secs(30);

/// Numbers the requests to stop or to prepare a stop. The server counts as stopping until the latest request
/// has expired, so the timer of an earlier request cannot cut a later one short.
#[derive(Default)]
struct StopRequests {
    latest: AtomicU64,
    expired: AtomicU64,
}

impl StopRequests {
    /// Records a request and returns its number.
    fn begin(&self) -> u64 {
        self.latest.fetch_add(1, Ordering::Relaxed) + 1
    }

    fn expire(&self, request: u64) {
        self.expired.fetch_max(request, Ordering::Relaxed);
    }

    fn is_pending(&self) -> bool {
        self.expired.load(Ordering::Relaxed) < self.latest.load(Ordering::Relaxed)
    }
}

pub struct Leadership {
    node: NodeId,
    ring: Arc<KnownRing>,
    liveness: Arc<Liveness>,
    replicas: Arc<Replicas>,
    disk: Arc<Disk>,
    stops: StopRequests,
    /// Becomes true when the node is really asked to stop. `stops` also counts a stop that is only prepared.
    stopped: watch::Receiver<bool>,
}

impl Leadership {
    pub fn new(
        ring: Arc<KnownRing>,
        liveness: Arc<Liveness>,
        replicas: Arc<Replicas>,
        disk: Arc<Disk>,
        stopped: watch::Receiver<bool>,
    ) -> Leadership {
        let (node, stops) = (replicas.node(), StopRequests::default());
        Leadership { node, ring, liveness, replicas, disk, stops, stopped }
    }

    pub fn is_stopping(&self) -> bool {
        self.stops.is_pending()
    }

    /// Returns whether this server accepts leadership. It does not while it is stopping or its disk is full.
    pub(crate) fn is_willing(&self) -> bool {
        !self.is_stopping() && !self.disk.is_full()
    }

    /// Returns whether `node` is up. A quiet group cannot tell that from the node's log.
    pub(crate) fn is_up(&self, node: NodeId) -> bool {
        self.liveness.is_up(node)
    }

    /// Keeps transferring leadership to the preferred leaders. Never returns.
    pub(crate) async fn keep_balanced(self: Arc<Self>) {
        let mut skip = BTreeMap::new();
        let mut unreached_polls = 0;
        loop {
            worker::tick(POLL_INTERVAL).await;
            if !self.is_willing() {
                continue;
            }
            // The simulation has no fault that blocks only incoming connections.
            let is_reached = cfg!(feature = "simulation") || self.liveness.has_incoming();
            unreached_polls = if is_reached { 0 } else { unreached_polls + 1 };
            if unreached_polls == UNREACHED_POLLS {
                unreached_polls = 0;
                self.transfer_while_unreached().await;
            }
            skip.retain(|_, polls_left: &mut u32| {
                *polls_left -= 1;
                *polls_left > 0
            });
            let tablets = self.replicas.tablets().into_iter().filter(|group| !skip.contains_key(&group.id));
            let due: Vec<_> = tablets.filter(|group| self.better_leader(group).is_some()).collect();
            let mut transfers_left = due.len().div_ceil(TRANSFER_DIVISOR).min(TRANSFERS_MAX);
            for group in due {
                if transfers_left > 0 && self.transfer_to_better_leader(&group).await {
                    skip.insert(group.id, POLLS_TO_SKIP);
                    transfers_left -= 1;
                }
            }
        }
    }

    /// Transfers each group that has a quorum without this server. In any other group the successor would
    /// lose its election, because it cannot ask for this server's vote.
    async fn transfer_while_unreached(&self) {
        let led: Vec<Arc<Group>> =
            self.replicas.all().into_iter().filter(|group| group.is_leader()).collect();
        let mut peers: BTreeSet<NodeId> = led.iter().flat_map(|group| self.successors(group)).gather();
        peers.retain(|node| self.liveness.up_for(*node) >= Some(CONNECTION_AGE_MIN));
        let questions: Vec<_> = peers.iter().map(|node| self.liveness.ask_connected(*node)).collect();
        let replies = join_all(questions).await;
        if self.liveness.has_incoming() {
            return;
        }
        let connected: BTreeMap<NodeId, BTreeSet<NodeId>> =
            peers.into_iter().zip(replies).filter_map(|(node, reply)| Some((node, reply?))).gather();
        for (index, group) in led.into_iter().enumerate() {
            let able = electable(&self.successors(&group), &connected, group.voters().len());
            let Some(to) = index.checked_rem(able.len()).map(|at| able[at]) else { continue };
            tracing::warn!(group = %group.id, %to, "transferring leadership: no peer can connect");
            group.transfer_leader(to).await;
        }
    }

    /// Starts a transfer if the better leader has nearly applied its log. Returns whether it has started one.
    async fn transfer_to_better_leader(&self, group: &Group) -> bool {
        let Some(to) = self.better_leader(group) else { return false };
        if !group.apply_lags(&[to]).await.is_ready(to) || self.better_leader(group) != Some(to) {
            return false;
        }
        tracing::info!(group = %group.id, %to, "transferring leadership to the preferred leader");
        group.transfer_leader(to).await;
        true
    }

    /// If this server leads the tablet, returns a server that ranks above it as leader and can take over now.
    /// The voters in `leader_zone` rank first, in an order that depends on the tablet, then the preferred
    /// leader, then all others.
    pub(crate) fn better_leader(&self, group: &Group) -> Option<NodeId> {
        if !group.is_leader() {
            return None;
        }
        let ring = self.ring.map()?;
        let place = ring.place_of(group.id.tablet()?)?;
        let zone = group.tuning.leader_zone.lock().clone();
        let is_near =
            |node: &NodeId| zone.is_some() && ring.node(*node).is_some_and(|node| node.zone == zone);
        let mut caught_up: Vec<NodeId> = place.voters.iter().copied().filter(is_near).collect();
        // Start at a different voter for each tablet, to spread leadership over the zone.
        let first = usize::from(place.tablet.0).checked_rem(caught_up.len()).unwrap_or(0);
        caught_up.rotate_left(first);
        let is_steady =
            |node: NodeId| self.liveness.up_for(node).is_some_and(|uptime| uptime >= CONNECTION_AGE_MIN);
        let mut better =
            caught_up.into_iter().chain([place.preferred_leader]).take_while(|node| *node != self.node);
        better.find(|node| is_steady(*node) && self.can_lead(group, *node))
    }

    /// Returns whether `node` could take over the group from this server right now. It may still have to
    /// apply its log (see [`Group::apply_lags`]).
    pub fn can_lead(&self, group: &Group, node: NodeId) -> bool {
        self.liveness.is_up(node)
            && !self.liveness.is_draining(node)
            && !group.is_stopped_at(node)
            && group.voters().contains(&node)
            && group.caught_up(LAG_MAX_ENTRIES).contains(&node)
    }

    /// Transfers all leadership in preparation for a stop. If no stop follows within `STOP_WAIT_MAX` of the
    /// latest call, this server accepts leadership again.
    pub async fn prepare_stop(self: &Arc<Self>) {
        let request = self.stops.begin();
        self.decline_and_transfer().await;
        let leadership = self.clone();
        dkc_platform::task::spawn(async move {
            tokio::time::sleep(STOP_WAIT_MAX).await;
            if !*leadership.stopped.borrow() {
                leadership.stops.expire(request);
            }
        });
    }

    /// Marks this server as stopping, announces that it declines leadership, and transfers all leadership.
    /// Returns once other servers lead all its groups, once none of the remaining groups has a possible
    /// successor, or after `TRANSFER_ALL_TIMEOUT`.
    pub(crate) async fn transfer_all(&self) {
        self.stops.begin();
        self.decline_and_transfer().await;
    }

    async fn decline_and_transfer(&self) {
        self.decline().await;
        let mut retry = Retry::within(TRANSFER_ALL_TIMEOUT, TRANSFER_POLL_INTERVAL);
        let accept_lag_at = Instant::now() + APPLY_WAIT_MAX;
        // Wait only for the groups that this server leads now, until each is known to have another leader.
        let mut led: Vec<Arc<Group>> =
            self.replicas.all().into_iter().filter(|group| group.is_leader()).collect();
        loop {
            led.retain(|group| group.leader().is_none_or(|leader| leader == self.node));
            if led.is_empty() {
                tracing::info!("all leadership transferred");
                return;
            }
            if retry.is_late() || led.iter().all(|group| !self.may_have_successor(group)) {
                if led.iter().any(|group| group.voters().len() > 1) {
                    tracing::warn!(groups = led.len(), "leadership not transferred in time");
                }
                return;
            }
            self.offer_all(accept_lag_at).await;
            retry.sleep().await;
        }
    }

    /// Returns whether another voter is up and not draining, so that it could lead once it has caught up.
    fn may_have_successor(&self, group: &Group) -> bool {
        let may_lead = |node: &NodeId| {
            *node != self.node && self.liveness.is_up(*node) && !self.liveness.is_draining(*node)
        };
        group.voters().iter().any(may_lead)
    }

    /// Announces to the connected servers of the peer set that this server declines leadership.
    pub(crate) async fn decline(&self) {
        self.liveness.decline_leadership().await;
    }

    /// Starts a leadership transfer for each group that this server leads and that has an eligible successor
    /// ([`Self::can_lead`]). It does not wait for the results, so call it again to retry failed transfers.
    pub async fn offer(&self) {
        self.offer_all(Instant::now()).await;
    }

    /// Before `accept_lag_at`, only a follower that has nearly applied its log becomes the successor.
    async fn offer_all(&self, accept_lag_at: Instant) {
        let offers: Vec<_> = self
            .replicas
            .all()
            .into_iter()
            .filter(|group| group.is_leader())
            .enumerate()
            .map(|(index, group)| self.offer_group(group, index, accept_lag_at))
            .collect();
        join_all(offers).await;
    }

    /// `index` selects among equally good successors, to spread the groups over those servers.
    async fn offer_group(&self, group: Arc<Group>, index: usize, accept_lag_at: Instant) {
        let mut able = self.successors(&group);
        let Some(first) = index.checked_rem(able.len()) else { return };
        able.rotate_left(first);
        let lags = group.apply_lags(&able).await;
        if let Some(to) = lags.best(able)
            && (lags.is_ready(to) || accept_lag_at <= Instant::now())
            && group.is_leader()
            && !self.liveness.is_draining(to)
        {
            group.transfer_leader(to).await;
        }
    }

    pub fn successor(&self, group: &Group) -> Option<NodeId> {
        self.successors(group).first().copied()
    }

    /// Returns the other voters that could take over now.
    pub(crate) fn successors(&self, group: &Group) -> Vec<NodeId> {
        group.voters().into_iter().filter(|node| *node != self.node && self.can_lead(group, *node)).collect()
    }
}

/// Returns the successors that are connected to enough other successors for a majority of the voters.
fn electable(
    successors: &[NodeId],
    connected: &BTreeMap<NodeId, BTreeSet<NodeId>>,
    voters: usize,
) -> Vec<NodeId> {
    let can_win = |node: &NodeId| {
        let Some(reached) = connected.get(node) else { return false };
        successors.iter().filter(|voter| *voter == node || reached.contains(*voter)).count() > voters / 2
    };
    successors.iter().copied().filter(can_win).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_successor_of_an_unreached_leader_needs_a_quorum_of_its_own() {
        let (one, other) = (NodeId(1), NodeId(2));
        let connected = BTreeMap::from([(one, BTreeSet::from([other])), (other, BTreeSet::new())]);
        assert_eq!(electable(&[one, other], &connected, 3), [one]);
        assert!(electable(&[one, other], &connected, 4).is_empty());
        assert!(electable(&[one], &connected, 3).is_empty(), "the third voter is down or full");
        assert!(electable(&[one, other], &BTreeMap::new(), 3).is_empty(), "older releases do not answer");
    }

    #[test]
    fn the_timer_of_an_earlier_prepared_stop_does_not_end_a_later_one() {
        let stops = StopRequests::default();
        assert!(!stops.is_pending());
        let (first, second) = (stops.begin(), stops.begin());
        stops.expire(first);
        assert!(stops.is_pending());
        stops.expire(second);
        assert!(!stops.is_pending());
        stops.begin();
        assert!(stops.is_pending());
    }
}
