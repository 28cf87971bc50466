//! Drops the replicas that the ring map no longer assigns to this server. The server asks the meta group for
//! permission, closes the group, deletes its state and log, and reports the drop to the meta group. After a
//! crash between these steps, the restarted server completes the drop.
//!
//! *Invariant (M6):* a replica is dropped only after the meta group has confirmed that it is no longer
//! needed. This server gets a new replica of that tablet only after the meta group has recorded the drop.

use std::sync::Arc;
use std::time::Duration;

use dkc_cluster::meta::{MetaCommand, MetaReply, MetaState};
use dkc_platform::worker;
use dkc_raft::Group;

use crate::state::meta_group::MetaGroup;
use crate::state::replicas::Replicas;

/// The timeout of a report to the meta group. The next round retries.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Drops the replicas that the ring map does not assign to this node. It asks the meta group for permission
/// before each drop, and reports the finished drops to it.
pub(crate) async fn drop_replicas(replicas: &Replicas, meta: &MetaGroup, state: &MetaState) {
    let Some(ring) = state.ring() else { return };
    let mut unwanted = replicas.on_disk();
    meta.own_places(ring).iter().for_each(|place| _ = unwanted.remove(&place.tablet));
    for place in unwanted.into_iter().filter_map(|tablet| ring.place_of(tablet)) {
        // Keep a replica that still leads, until it has transferred its leadership or learnt of a successor.
        // It does neither while it hibernates, so wake it. The exception is a leader that has long had no
        // replies from a quorum. Drop that one, because it may never learn of its successor.
        let leads = |group: &Arc<Group>| group.is_leader() && !group.is_deserted();
        if let Some(group) = replicas.get(place.tablet.group()).filter(leads) {
            group.hibernation.touch();
            continue;
        }
        let leave = MetaCommand::LeaveReplica { tablet: place.tablet, node: meta.node() };
        match meta.propose(&leave, REPORT_TIMEOUT).await {
            Ok(MetaReply::Done) => {}
            Ok(reply) => {
                tracing::info!(tablet = %place.tablet, ?reply, "replica kept");
                continue;
            }
            Err(error) => {
                worker::failed!(debug, ?error, "replica not dropped; will retry", tablet = %place.tablet);
                return;
            }
        }
        if let Err(error) = replicas.give_up(place.tablet).await {
            dkc_platform::fatal::disk(&format_args!("tablet {} cannot be dropped: {error}", place.tablet));
        }
    }
    report_dropped(replicas, meta, state).await;
}

async fn report_dropped(replicas: &Replicas, meta: &MetaGroup, state: &MetaState) {
    let held = replicas.on_disk();
    for leaving in state.leaving() {
        if leaving.node != meta.node() || held.contains(&leaving.tablet) {
            continue;
        }
        let (tablet, node, since) = (leaving.tablet, leaving.node, leaving.since);
        let dropped = MetaCommand::ReplicaDropped { tablet, node, since };
        if let Err(error) = meta.propose(&dropped, REPORT_TIMEOUT).await {
            worker::failed!(debug, ?error, "drop not reported; will retry", %tablet);
            return;
        }
    }
}
