//! Adds further connections, called *lanes*, to a busy connection.
//!
//! One task decrypts, decodes and dispatches all frames of a connection, so a connection uses about one core
//! of its server. A server with many worker threads therefore offers lanes. The client opens them when its
//! main connection gets busy, and closes them when the load or the main connection ends.
//!
//! The offer is the group number of the `HelloAccepted` frame. A server that offers no lanes sends 0.
//!
//! *Invariant:* no request waits or fails for lack of a lane. It takes the main connection instead.
//!
//! *Invariant:* a tracked read takes the main connection, because only that one receives invalidations.
//!
//! *Invariant:* frames keep their order only within one connection. A caller that needs an order must wait
//! for its replies before it changes the connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use dkc_base::ids::GroupId;
use parking_lot::{Mutex, RwLock};
use tokio::time::Instant;

/// The group number of a lane's `Hello` frame.
pub(crate) const LANE_HELLO: GroupId = GroupId(1);
/// With fewer worker threads, the tasks of the main connections can keep all of them busy.
const WORKERS_MIN: usize = 4;
const LANES_MAX: usize = 16;
/// Requests that start within this time share a lane, so that they can also share a system call.
const TURN: Duration = Duration::from_micros(200);

/// Returns the number of lanes that a server offers to each connection.
pub(crate) fn offer(workers: usize) -> u16 {
    if workers < WORKERS_MIN { 0 } else { workers.min(LANES_MAX) as u16 }
}

/// The open lanes of one main connection.
pub(crate) struct Lanes<C> {
    pub offered: usize,
    created: Instant,
    requests: AtomicU32,
    open: RwLock<Vec<C>>,
    /// The order in which Raft groups first asked for a lane. Their ids would spread badly, because a server
    /// often leads every third tablet.
    turn_of_group: Mutex<BTreeMap<GroupId, usize>>,
}

impl<C: Clone> Lanes<C> {
    /// Returns `None` if the server offers no lanes.
    pub(crate) fn new(offered: u16) -> Option<Arc<Self>> {
        let (requests, open, turn_of_group) = Default::default();
        let offered = usize::from(offered).min(LANES_MAX);
        (offered > 0)
            .then(|| Arc::new(Lanes { offered, created: Instant::now(), requests, open, turn_of_group }))
    }

    pub(crate) fn at(&self, started: Instant) -> Option<C> {
        self.of_turn(
            (started.saturating_duration_since(self.created).as_micros() / TURN.as_micros()) as usize,
        )
    }

    pub(crate) fn of_group(&self, group: GroupId) -> Option<C> {
        let mut turns = self.turn_of_group.lock();
        let next = turns.len();
        self.of_turn(*turns.entry(group).or_insert(next))
    }

    fn of_turn(&self, turn: usize) -> Option<C> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let open = self.open.read();
        Some(open[turn.checked_rem(open.len())?].clone())
    }

    /// Returns how often a lane was requested since the last call.
    pub(crate) fn take_requests(&self) -> u32 {
        self.requests.swap(0, Ordering::Relaxed)
    }

    pub(crate) fn any(&self, test: impl Fn(&C) -> bool) -> bool {
        self.open.read().iter().any(test)
    }

    pub(crate) fn set_open(&self, lanes: Vec<C>) {
        *self.open.write() = lanes;
        self.turn_of_group.lock().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_server_with_many_workers_offers_lanes() {
        assert_eq!([1, 3, 4, 15, 63].map(offer), [0, 0, 4, 15, 16]);
        assert!(Lanes::<u8>::new(GroupId::META.0).is_none());
    }

    #[test]
    fn groups_and_start_times_spread_evenly_and_keep_their_lanes() {
        let lanes = Lanes::new(3).unwrap();
        assert_eq!((lanes.of_group(GroupId(1)), lanes.at(lanes.created)), (None, None));
        lanes.set_open(vec![0, 1, 2]);
        assert_eq!([3, 6, 9, 6, 12].map(|id| lanes.of_group(GroupId(id)).unwrap()), [0, 1, 2, 1, 0]);
        let after_half_turns = |halves: u32| lanes.at(lanes.created + TURN * halves / 2).unwrap();
        assert_eq!([0, 1, 2, 4, 6].map(after_half_turns), [0, 0, 1, 2, 0]);
    }
}
