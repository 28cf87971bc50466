//! Reports changes of a replica's vote, role and members.
//!
//! openraft's server metrics also hold the time of the leader's last message, so on a follower they change
//! with every append. This module ignores those changes.

use std::sync::Arc;

use dkc_base::ids::GroupId;
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;

use crate::election::timer::ElectionTimer;
use crate::machine::{Machine, Raft};
use crate::types::Types;

type Metrics = RaftServerMetrics<Types>;

/// A subscription to changes of a group's leader and members.
pub struct RoleChanges {
    metrics: WatchReceiverOf<Types, Metrics>,
    seen: Option<Metrics>,
}

impl RoleChanges {
    pub(super) fn new(raft: &Raft) -> RoleChanges {
        RoleChanges { metrics: raft.server_metrics(), seen: None }
    }

    /// Waits for the next change, and returns the role. Returns `None` once the Raft task has ended.
    pub async fn next(&mut self) -> Option<ServerState> {
        loop {
            self.metrics.changed().await.ok()?;
            let now = Metrics { last_leader_contact: None, ..self.metrics.borrow_watched().clone() };
            if self.seen.as_ref() != Some(&now) {
                return Some(self.seen.insert(now).state);
            }
        }
    }
}

/// Reacts to changes of this node's role, and ends the process if the Raft task fails.
///
/// Every change invalidates the keys that slaves have cached from this replica, so that the slaves read them
/// again from the current leader. As a follower, this replica would apply writes later than the leader, and
/// its invalidations would come late.
///
/// A group whose Raft task has failed cannot be trusted or repaired in place, so the process exits and the
/// next start recovers from disk.
pub(super) async fn follow_role(
    group: GroupId,
    raft: Raft,
    machine: Arc<Machine>,
    election_timer: Arc<ElectionTimer>,
) {
    let (mut changes, mut led) = (RoleChanges::new(&raft), false);
    while let Some(role) = changes.next().await {
        let leads = role == ServerState::Leader;
        if !std::mem::replace(&mut led, leads) && leads {
            election_timer.record_leader_contact(machine.node());
            group.tablet().into_iter().for_each(dkc_platform::activity::elected);
        }
        machine.tracking.changed_all();
    }
    let metrics = raft.metrics();
    if let Err(fatal) = &metrics.borrow_watched().running_state
        && !matches!(fatal, openraft::errors::Fatal::Stopped)
    {
        dkc_platform::fatal::group(group, fatal, matches!(fatal, openraft::errors::Fatal::Panicked));
    }
}
