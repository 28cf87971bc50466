//! Carries out tablet splits, and requests them for tablets that are too large or too busy.
//!
//! A split moves the upper part of the slots of a *parent* tablet to a new *child* tablet. The meta state
//! lists the running splits. The parent's leader writes the split to the parent's log, and starts an election
//! in the child once its own replica of the child is open. The child's leader then reports the finished split
//! to the meta group.
//!
//! The driver keeps no durable state of its own. After a crash or a leader change, the new leader continues a
//! split from the meta state and the parent's state. Only the measurement of a tablet's load starts over.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_base::ordering::Gather;
use dkc_cluster::meta::{MemberChange, MetaCommand, MetaState, Split, middle_of};
use dkc_cluster::ring::{ClusterLoad, RingMap, SLOTS, TabletLoad, is_worth_a_split};
use dkc_platform::worker;
use tokio::time::Instant;

use crate::disk::Disk;
use crate::state::load::{LoadWindows, ServerLoads};
use crate::state::local_node::LocalNode;
use crate::state::meta_group::MetaGroup;
use crate::state::replicas::Replicas;

/// A tablet with more data than this is split, because its Raft snapshots and moves would take too long.
const SPLIT_FROM_BYTES: u64 = 8 << 30;
/// A large tablet is split only if this much of its data is outside its largest slot. Otherwise one half
/// would be nearly as large as before, and would be recounted and split again.
const DIVISIBLE_MIN_BYTES: u64 = SPLIT_FROM_BYTES / 4;
/// Automatic splits are allowed while the ring has fewer tablets than this, however few servers it has.
const TABLET_LIMIT_MIN: usize = 1024;
/// Once the ring has `TABLET_LIMIT_MIN` tablets, automatic splits are allowed only while the servers hold
/// fewer replicas than this on average. Each replica costs its server memory and processor time.
const REPLICAS_PER_SERVER_MAX: usize = 256;
/// A tablet is split for its load after it was busy in this many consecutive time windows, which together
/// last `split_after_ms`.
const LOAD_WINDOWS: u32 = 6;
/// The poll interval while a split is running.
const SPLIT_POLL_INTERVAL: Duration = Duration::from_millis(25);
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of a proposal or a report. The next round retries.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before the parent's leader starts another election in a child tablet that still has no leader.
const CAMPAIGN_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct SplitDriver {
    pub local: Arc<LocalNode>,
    pub disk: Arc<Disk>,
    pub meta: Arc<MetaGroup>,
    pub replicas: Arc<Replicas>,
    pub loads: Arc<ServerLoads>,
}

/// The load history on which splits of busy tablets are based.
struct TabletLoadHistory {
    windows: LoadWindows,
    /// For each tablet, the number of consecutive windows in which its load justified a split.
    for_windows: BTreeMap<TabletId, u32>,
    was_reported: bool,
}

impl SplitDriver {
    /// Performs this server's part of every split, and requests splits of large or busy tablets, until the
    /// meta group closes.
    pub(crate) async fn run(self) {
        let mut meta = self.meta.subscribe();
        let mut campaigned_at: BTreeMap<TabletId, Instant> = BTreeMap::new();
        let mut busy = TabletLoadHistory::new(Instant::now());
        let mut prepared = BTreeSet::new();
        loop {
            let state = meta.borrow_and_update().clone();
            self.prepare(state.splits(), &mut prepared).await;
            campaigned_at.retain(|_, at| at.elapsed() < CAMPAIGN_INTERVAL);
            for split in state.splits() {
                self.advance(&state, split, &mut campaigned_at).await;
            }
            self.split_large(&state).await;
            self.split_busy(&state, &mut busy).await;
            let poll_interval =
                if state.splits().is_empty() { IDLE_POLL_INTERVAL } else { SPLIT_POLL_INTERVAL };
            if let Ok(Err(_)) = worker::idle(tokio::time::timeout(poll_interval, meta.changed())).await {
                return;
            }
        }
    }

    /// Ingests the memtable (writes it to the state store's files) as soon as this server learns of a new
    /// split. The child cannot open or accept writes until everything before the split is ingested. Doing
    /// most of that work now, while the parent still accepts writes, shortens the time in which the child's
    /// keys cannot be written. `prepared` remembers the children for which this was done.
    async fn prepare(&self, splits: &[Split], prepared: &mut BTreeSet<TabletId>) {
        let children: BTreeSet<TabletId> = splits.iter().map(|split| split.child).gather();
        if !children.is_subset(prepared)
            && let Err(error) = self.disk.store().ingest().await
        {
            worker::failed!(debug, %error, "not ingested before a split; the persister will retry");
        }
        *prepared = children;
    }

    /// Requests a split of the largest tablet that this server leads and that a split would help. If a merge
    /// or another operation prevents the split, a later round retries.
    async fn split_large(&self, state: &MetaState) {
        let led = self.replicas.tablets().into_iter().filter(|group| group.is_leader());
        let large = led.filter_map(|group| {
            let summary = group.machine.summary();
            let sizes = summary.namespaces.as_ref()?;
            let bytes = sizes.total_bytes();
            needs_split_for_size(bytes, sizes.indivisible_bytes()).then_some((bytes, group.id.tablet()?))
        });
        let Some((bytes, tablet)) = large.max() else { return };
        if let Some(ring) = may_split(state) {
            tracing::info!(%tablet, bytes, "asking for the split of a large tablet");
            self.ask_for_split(ring, tablet).await;
        }
    }

    /// Measures the load once per window and reports it to the peer set. Requests a split of the busiest
    /// tablet that has been busy for long enough.
    async fn split_busy(&self, state: &MetaState, busy: &mut TabletLoadHistory) {
        let parameters = self.local.parameters();
        let window = Duration::from_millis(parameters.split_after_ms) / LOAD_WINDOWS;
        let Some(ring) = state.ring() else { return };
        let counted = || self.operation_counts(ring);
        let Some(loads) = busy.windows.end(Instant::now(), window, counted) else { return };
        let own_per_s = loads.values().map(TabletLoad::per_s).sum();
        // Report a load of zero only once, when this server becomes idle.
        if own_per_s > 0 || busy.was_reported {
            self.loads.report(own_per_s).await;
        }
        busy.was_reported = own_per_s > 0;
        let cluster = ClusterLoad {
            per_s: self.loads.add_up(own_per_s, window * 2),
            servers: ring.nodes.iter().filter(|node| node.stays()).count(),
            tablets: ring.tablets.len(),
        };
        let needs_split =
            |load: &TabletLoad| is_worth_a_split(*load, cluster, parameters.split_operations_per_s);
        let Some(tablet) = busy.sample(&loads, needs_split) else { return };
        if let Some(ring) = may_split(state) {
            tracing::info!(%tablet, load = ?loads.get(&tablet), ?cluster, "asking for the split of a busy tablet");
            busy.for_windows.clear();
            self.ask_for_split(ring, tablet).await;
        }
    }

    /// Returns the cumulative operation counts of the tablets that this server leads, for the lower and the
    /// upper half of their slots. Tablets with only one slot are left out, because they cannot be split.
    fn operation_counts(&self, ring: &RingMap) -> BTreeMap<TabletId, (u64, u64)> {
        let led = self.replicas.tablets().into_iter().filter(|group| group.is_leader());
        let of_one_range = led.filter_map(|group| {
            let tablet = group.id.tablet()?;
            ring.place_of(tablet).and_then(middle_of)?;
            Some((tablet, group.operations.by_half()))
        });
        of_one_range.gather()
    }

    /// Proposes a split to the meta group, which refuses it during a merge or another operation.
    async fn ask_for_split(&self, ring: &RingMap, tablet: TabletId) {
        let change = MemberChange::SplitTablet { tablet, child: ring.next_tablet(0) };
        match self.meta.propose(&MetaCommand::Change { operation: None, change }, STEP_TIMEOUT).await {
            Ok(reply) => tracing::info!(%tablet, ?reply, "split asked for"),
            Err(error) => worker::failed!(debug, ?error, "split not requested; will retry", %tablet),
        }
    }

    /// Takes the next step of a running split, if this server leads the parent or the child. `campaigned_at`
    /// lists the children in which this server has recently started an election, so that it does not start
    /// another too soon.
    async fn advance(
        &self,
        state: &MetaState,
        split: &Split,
        campaigned_at: &mut BTreeMap<TabletId, Instant>,
    ) {
        let leads = |tablet: dkc_base::ids::TabletId| {
            self.replicas.get(tablet.group()).filter(|group| group.is_leader())
        };
        if leads(split.child).is_some() {
            let report = MetaCommand::TabletSplit { child: split.child };
            if let Err(error) = self.meta.propose(&report, STEP_TIMEOUT).await {
                worker::failed!(debug, ?error, "split not reported; will retry", tablet = %split.tablet);
            }
            return;
        }
        let Some(parent) = leads(split.tablet) else { return };
        if let Some(child) = self.replicas.get(split.child.group()) {
            if let Entry::Vacant(vacant) = campaigned_at.entry(split.child) {
                vacant.insert(Instant::now());
                child.stand().await;
            }
            return;
        }
        let is_open = parent.machine.slots().is_some_and(|slots| slots.contains(&split.first_slot));
        let place = state.ring().and_then(|ring| ring.place_of(split.tablet));
        let Some(place) = place.filter(|_| is_open) else { return };
        let entry = dkc_tablet::Split {
            child: split.child,
            first_slot: split.first_slot,
            epoch: place.epoch,
            voters: place.voters.clone(),
        };
        if let Err(error) = parent.split(&entry, STEP_TIMEOUT).await {
            worker::failed!(debug, %error, "not split; will retry", tablet = %split.tablet);
        }
    }
}

impl TabletLoadHistory {
    fn new(now: Instant) -> TabletLoadHistory {
        TabletLoadHistory {
            windows: LoadWindows::new(now),
            for_windows: BTreeMap::new(),
            was_reported: false,
        }
    }

    /// Records one window. Returns the busiest tablet whose load has justified a split for `LOAD_WINDOWS`
    /// consecutive windows.
    fn sample(
        &mut self,
        loads: &BTreeMap<TabletId, TabletLoad>,
        needs_split: impl Fn(&TabletLoad) -> bool,
    ) -> Option<TabletId> {
        let before = std::mem::take(&mut self.for_windows);
        let candidates = loads.iter().filter(|(_, load)| needs_split(load));
        self.for_windows = candidates
            .map(|(tablet, _)| (*tablet, before.get(tablet).map_or(1, |windows| windows + 1)))
            .gather();
        let long = self.for_windows.iter().filter(|(_, windows)| **windows >= LOAD_WINDOWS);
        long.map(|(tablet, _)| *tablet).max_by_key(|tablet| loads.get(tablet).map(TabletLoad::per_s))
    }
}

fn needs_split_for_size(bytes: u64, indivisible_bytes: u64) -> bool {
    bytes > SPLIT_FROM_BYTES && bytes - indivisible_bytes >= DIVISIBLE_MIN_BYTES
}

/// Returns the ring map if an automatic split is allowed now. No split or merge may be running, no shell may
/// hold the operation lock, and the ring must have fewer tablets than `tablets_max`.
fn may_split(state: &MetaState) -> Option<&RingMap> {
    let is_idle = state.splits().is_empty() && state.merge().is_none() && state.operation().is_none();
    let has_room = |ring: &&RingMap| {
        let servers = ring.nodes.iter().filter(|node| node.stays()).count();
        ring.tablets.len() < tablets_max(servers, ring.replicas)
    };
    state.ring().filter(|_| is_idle).filter(has_room)
}

fn tablets_max(servers: usize, replicas: u32) -> usize {
    (servers * REPLICAS_PER_SERVER_MAX / replicas.max(1) as usize).clamp(TABLET_LIMIT_MIN, SLOTS as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_tablet_is_not_split_if_one_slot_has_nearly_all_its_data() {
        let gibibytes = [(8, 0), (9, 0), (9, 9), (10, 9), (11, 9)];
        let splits =
            gibibytes.map(|(all, one_slot): (u64, u64)| needs_split_for_size(all << 30, one_slot << 30));
        assert_eq!(splits, [false, true, false, false, true]);
    }

    #[test]
    fn a_tablet_splits_only_if_it_is_busy_in_every_window() {
        let mut busy = TabletLoadHistory::new(Instant::now());
        let load = |per_s| TabletLoad { lower_per_s: per_s, upper_per_s: per_s };
        let loads = |first, second| BTreeMap::from([(TabletId(0), load(first)), (TabletId(1), load(second))]);
        let needs_split = |load: &TabletLoad| load.per_s() >= 100;
        for _ in 1..LOAD_WINDOWS {
            assert_eq!(busy.sample(&loads(60, 0), needs_split), None);
        }
        assert_eq!(busy.sample(&loads(0, 0), needs_split), None, "a quiet window begins the time anew");
        for _ in 1..LOAD_WINDOWS {
            assert_eq!(busy.sample(&loads(60, 90), needs_split), None);
        }
        assert_eq!(busy.sample(&loads(60, 90), needs_split), Some(TabletId(1)));
    }

    #[test]
    fn the_tablet_limit_grows_with_the_servers_until_each_tablet_has_one_slot() {
        let bounds = [(3, 3), (12, 3), (60, 3), (60, 5), (1000, 3)].map(|(n, r)| tablets_max(n, r));
        assert_eq!(bounds, [1024, 1024, 5120, 3072, 16384]);
    }
}
