//! Simulates operators during a run. They grow and shrink the cluster, replace and remove servers, split
//! tablets, abort and complete merges, and compete for the operation lock. Removed nodes also try to return,
//! with their old disk or their old identity.

use std::time::Duration;

use dkc_base::ids::{NodeId, TabletId};
use dkc_cluster::config::ServerEntry;
use dkc_cluster::control::ControlReply;
use dkc_cluster::meta::{MemberChange, OperationId};
use dkc_cluster::ring::{MemberAction, RingMap, ServiceState};
use dkc_platform::simulation::process::CrashKind;
use dkc_platform::simulation::world;
use tokio::time::Instant;
use uuid::Uuid;

use crate::cluster::{Cluster, Lifecycle, pick};
use crate::record::{Lock, Record, RejoinAttempt};

const PAUSE_MAX_MS: u64 = 1_000;
/// The maximum number of members, which keeps a simulation small.
const MEMBERS_MAX: usize = 6;
/// The maximum number of tablets.
const TABLETS_MAX: usize = 8;
/// The longest time for which an operator holds the operation lock.
const HOLD_MAX_MS: u64 = 600;
/// The smallest number of voters among which one voter can be outvoted.
pub const OUTVOTED_MIN: usize = 3;

fn is_ok(reply: &Option<ControlReply>) -> bool {
    matches!(reply, Some(ControlReply::Ok | ControlReply::Registered { .. }))
}

async fn pause() {
    tokio::time::sleep(Duration::from_millis(50 + world().draw(PAUSE_MAX_MS))).await;
}

/// Returns the newest ring map of any running server.
pub fn newest_ring(cluster: &Cluster) -> Option<std::sync::Arc<RingMap>> {
    let rings = cluster.running().into_iter().filter_map(|member| member.server()?.ring().map());
    rings.max_by_key(|ring| ring.version)
}

pub async fn run(cluster: &Cluster, record: &Record, until: Instant) {
    while Instant::now() < until {
        pause().await;
        notice_removals(cluster);
        if newest_ring(cluster).is_none() {
            continue;
        }
        match world().draw(100) {
            0..=29 => grow(cluster, record).await,
            30..=49 => shrink(cluster, record).await,
            50..=64 => remove(cluster, record).await,
            65..=72 => lose(cluster, record),
            73..=79 => zombie(cluster, record).await,
            80..=83 => same_name_again(cluster, record).await,
            _ => word(cluster, record).await,
        }
    }
}

async fn request_change(cluster: &Cluster, record: &Record, change: MemberChange) -> Option<ControlReply> {
    let member = cluster.any_running()?;
    record.count("changes asked for");
    let reply = member.change(None, change).await;
    if is_ok(&reply) {
        record.count("changes done");
    }
    reply
}

/// Adds a server, to which replicas then move.
pub async fn grow(cluster: &Cluster, record: &Record) {
    if cluster.with_lifecycle(Lifecycle::Member).len() >= MEMBERS_MAX {
        return;
    }
    let entry = cluster.fresh();
    if !matches!(
        request_change(cluster, record, MemberChange::register(&entry)).await,
        Some(ControlReply::Registered { .. })
    ) {
        return;
    }
    let node = entry.node_id;
    cluster.deploy(entry).start().await;
    record.count("nodes grown");
    request_change(cluster, record, MemberChange::ServiceIn { node }).await;
}

async fn shrink(cluster: &Cluster, record: &Record) {
    let Some(ring) = newest_ring(cluster) else { return };
    let serving: Vec<NodeId> = ring
        .nodes
        .iter()
        .filter(|node| node.in_ring == ServiceState::ServiceIn)
        .map(|node| node.node_id)
        .collect();
    if serving.len() < 2 {
        return;
    }
    if serving.len() <= OUTVOTED_MIN {
        // The shell warns about such a shrink. A server that is left alone uses its own clock.
        cluster.all().iter().for_each(|member| member.set_clock_error_ms(0));
    }
    // An operator never takes a live server out of service while another server is dead, because the shell
    // refuses that.
    let lost = cluster.with_lifecycle(Lifecycle::Lost).first().map(|lost| lost.id());
    if let Some(node) = lost.filter(|lost| serving.contains(lost)).or_else(|| pick(&serving)) {
        request_change(cluster, record, MemberChange::ServiceOut { node }).await;
    }
}

/// Removes a node that is out of service from the registry. Its process either detects the removal or is
/// killed.
pub async fn remove(cluster: &Cluster, record: &Record) {
    let Some(ring) = newest_ring(cluster) else { return };
    let out: Vec<NodeId> = ring
        .nodes
        .iter()
        .filter(|node| node.in_ring == ServiceState::ServiceOut)
        .map(|node| node.node_id)
        .collect();
    let Some(node) = pick(&out) else { return };
    let removed = request_change(cluster, record, MemberChange::RemoveNode { node }).await;
    let Some(member) = cluster.all().into_iter().find(|member| member.id() == node) else { return };
    if is_ok(&removed) && member.lifecycle.get() == Lifecycle::Member {
        record.count("nodes removed");
        member.lifecycle.set(Lifecycle::Removed);
        if world().chance(50) {
            member.end(CrashKind::Kill);
        }
    }
}

/// Detects the removals whose reply was lost, from the meta state of the servers.
pub fn notice_removals(cluster: &Cluster) {
    let metas: Vec<_> =
        cluster.running().iter().filter_map(|member| Some(member.server()?.meta().state())).collect();
    for member in cluster.with_lifecycle(Lifecycle::Member) {
        if metas.iter().any(|meta| meta.removed(member.entry.node_uuid).is_some()) {
            member.lifecycle.set(Lifecycle::Removed);
        }
    }
}

/// Returns whether a host may be permanently lost. That happens at most once in a simulation, and only while
/// every group can spare the host.
pub fn can_spare_one(cluster: &Cluster, serving_min: usize) -> bool {
    !cluster.has_lost.get() && outvotes_each(cluster, serving_min)
}

/// Returns whether no member is joining or leaving, and every group keeps a majority without any one of its
/// voters. A group of two voters does not.
pub fn outvotes_each(cluster: &Cluster, serving_min: usize) -> bool {
    let members = cluster.with_lifecycle(Lifecycle::Member);
    let servers: Vec<_> = members.iter().filter_map(|member| member.server()).collect();
    let Some(ring) = newest_ring(cluster) else { return false };
    let is_at_rest = servers.len() == members.len()
        && servers
            .iter()
            .all(|server| server.ring().version() == ring.version && server.meta().state().merge().is_none());
    let serving = ring
        .nodes
        .iter()
        .filter(|node| node.in_ring == ServiceState::ServiceIn && node.action == MemberAction::None);
    let has_others = serving.count() >= serving_min
        && ring.tablets.iter().all(|place| place.voters.len() >= OUTVOTED_MIN)
        && servers.iter().all(|server| server.meta().group().voters().len() >= OUTVOTED_MIN);
    is_at_rest && has_others
}

/// Permanently destroys a host.
fn lose(cluster: &Cluster, record: &Record) {
    // Another server may be about to leave.
    if !can_spare_one(cluster, 4) {
        return;
    }
    if let Some(member) = pick(&cluster.with_lifecycle(Lifecycle::Member)) {
        cluster.has_lost.set(true);
        record.count("hosts lost for good");
        member.end(CrashKind::PowerCut);
        member.lifecycle.set(Lifecycle::Lost);
    }
}

/// Starts a removed node again with its old disk.
async fn zombie(cluster: &Cluster, record: &Record) {
    if let Some(member) = pick(&cluster.with_lifecycle(Lifecycle::Removed)) {
        record.count("removed nodes started again");
        member.start().await;
    }
}

/// Tries to register a node with the UUID of a removed node, and another node with its node id (M3).
pub async fn same_name_again(cluster: &Cluster, record: &Record) {
    let Some(member) = pick(&cluster.with_lifecycle(Lifecycle::Removed)) else { return };
    let fresh = cluster.fresh();
    let by_uuid = MemberChange::register(&ServerEntry { node_uuid: member.entry.node_uuid, ..fresh.clone() });
    let is_taken = is_ok(&request_change(cluster, record, by_uuid).await);
    record.comebacks.borrow_mut().push(RejoinAttempt::Registered { is_taken });
    let by_id = MemberChange::register(&ServerEntry { node_id: member.id(), ..fresh });
    let is_taken = is_ok(&request_change(cluster, record, by_id).await);
    record.comebacks.borrow_mut().push(RejoinAttempt::IdRequested { is_taken });
}

/// Splits tablets at random times, regardless of other operations. The meta group refuses a split that is not
/// allowed.
pub async fn split(cluster: &Cluster, record: &Record, until: Instant) {
    while Instant::now() < until {
        pause().await;
        split_one(cluster, record).await;
    }
}

/// Asks for the split of a random tablet.
pub async fn split_one(cluster: &Cluster, record: &Record) {
    let Some(ring) = newest_ring(cluster).filter(|ring| ring.tablets.len() < TABLETS_MAX) else { return };
    let tablets: Vec<TabletId> = ring.tablets.iter().map(|place| place.tablet).collect();
    // Prefer the widest tablet, because it has more keys to divide.
    let widest = ring.tablets.iter().max_by_key(|place| place.last_slot.0 - place.first_slot.0);
    let wanted = if world().chance(60) { widest.map(|place| place.tablet) } else { pick(&tablets) };
    let (Some(tablet), Some(member)) = (wanted, cluster.any_running()) else { return };
    let change = MemberChange::SplitTablet { tablet, child: ring.next_tablet(0) };
    if is_ok(&member.change(None, change).await) {
        record.count("tablets split");
    }
}

async fn word(cluster: &Cluster, record: &Record) {
    let change = match world().draw(7) {
        0 => MemberChange::Merge,
        1 => MemberChange::CompleteMerge,
        2 => MemberChange::AbortMerge,
        3 => MemberChange::SuspendMerge,
        // Fewer than three replicas would not survive the faults.
        4 => MemberChange::SetReplicas { replicas: (OUTVOTED_MIN as u64 + world().draw(3)) as u32 },
        _ => MemberChange::NoSuspendMerge,
    };
    request_change(cluster, record, change).await;
}

/// Simulates an operator who takes the operation lock at random times and releases it (M2).
pub async fn operate(cluster: &Cluster, record: &Record, operator: u64, until: Instant) {
    while Instant::now() < until {
        pause().await;
        pause().await;
        let Some(member) = cluster.any_running() else { continue };
        let id = OperationId(Uuid::from_u64_pair(operator, world().draw(u64::MAX)));
        let requested_at = record.now();
        let begin_reply = member.begin_operation(id).await;
        let held = record.now();
        if is_ok(&begin_reply) {
            tokio::time::sleep(Duration::from_millis(world().draw(HOLD_MAX_MS))).await;
            let held = (held, record.now());
            record.locks.borrow_mut().push(Lock { operator, held, requested_at });
        }
        // Release the lock even if it is not known to be held, because it would block all other operators.
        // The healing phase ends any operation that is left after the safety phase.
        let is_refused = matches!(begin_reply, Some(ControlReply::Error { is_outcome_unknown: false, .. }));
        while !is_refused && Instant::now() < until {
            let Some(member) = cluster.any_running() else {
                pause().await;
                continue;
            };
            if is_ok(&member.end_operation(id).await) {
                break;
            }
            pause().await;
        }
    }
}
