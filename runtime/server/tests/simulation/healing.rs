//! Repairs all faults after the safety phase. The cluster must then converge on its own: it has one ring map
//! and no merge, and every tablet has all its replicas with identical state. The final state is added to the
//! record.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::{NodeId, TabletId};
use dkc_cluster::meta::{MemberChange, Merge};
use dkc_cluster::ring::{ActionProgress, RingMap, ServiceState};
use dkc_platform::simulation::world;
use dkc_server::server::Server;
use tokio::time::Instant;

use crate::cluster::{Cluster, Lifecycle, Member, pick};
use crate::operators::{newest_ring, notice_removals};
use crate::record::{FinalState, Record, RejoinAttempt, Replica, UnfinishedTransactions};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The interval at which the simulated operator checks for manual work.
const OPERATE: Duration = Duration::from_millis(1_000);
/// The deadline for convergence. It exceeds the wait for a straggler, the elections and the catching up
/// combined.
pub const REST_MAX: Duration = Duration::from_secs(120);
/// The time within which a converged cluster must finish its transactions. It exceeds a request's deadline.
const FINISH_MAX: Duration = Duration::from_secs(15);
/// The time within which a restarted removed node has contacted every server.
const ZOMBIE_MAX: Duration = Duration::from_secs(4);

/// Ends every fault and starts every member that has a disk.
pub async fn repair(cluster: &Cluster) {
    world().network().heal();
    for member in cluster.all() {
        if let Some(process) = member.process() {
            process.resume();
        }
        world().disk(member.host()).set_slowness_ms(0);
        member.set_clock_error_ms(0);
    }
    for member in cluster.with_lifecycle(Lifecycle::Member) {
        member.start().await;
    }
}

/// Waits until the cluster has converged. The simulated operator only lets merges continue and takes lost
/// nodes out of the cluster.
pub async fn settle(cluster: &Cluster, record: &Record) -> Result<(), String> {
    let until = Instant::now() + REST_MAX;
    let mut next_operation = Instant::now();
    loop {
        if let Some(failure) = world().failure() {
            return Err(failure);
        }
        notice_removals(cluster);
        let reason = match unrest(cluster) {
            None => return Ok(()),
            Some(reason) => reason,
        };
        if Instant::now() >= until {
            return Err(format!("not at rest {} s after all faults ended: {reason}", REST_MAX.as_secs()));
        }
        if Instant::now() >= next_operation {
            operate(cluster, record).await;
            next_operation = Instant::now() + OPERATE;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits until no replica has a part or a commit record, and reports any that are left at the timeout.
/// The clients must have stopped.
pub async fn await_transactions(cluster: &Cluster, record: &Record) {
    let until = Instant::now() + FINISH_MAX;
    while !unfinished_transactions(cluster).is_empty() && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    record.unfinished.borrow_mut().extend(unfinished_transactions(cluster));
}

fn unfinished_transactions(cluster: &Cluster) -> Vec<UnfinishedTransactions> {
    let servers = cluster.running().into_iter().filter_map(|member| member.server());
    let mut found = Vec::new();
    for group in servers.flat_map(|server| server.replicas().tablets()) {
        let (parts, commits): (Vec<_>, Vec<_>) = group.machine.with_transactions(|all| {
            (all.parts().map(|(id, _)| id).collect(), all.commits().map(|(id, _)| id).collect())
        });
        // The recovery relies on the machine's summary, so the summary alone cannot show what it has missed.
        if group.machine.has_unfinished_transactions() || !parts.is_empty() || !commits.is_empty() {
            found.push(UnfinishedTransactions { node: group.node, group: group.id, parts, commits });
        }
    }
    found
}

async fn operate(cluster: &Cluster, record: &Record) {
    let Some(member) = cluster.any_running() else { return };
    let Some(server) = member.server() else { return };
    let (meta, lost) = (server.meta().state(), cluster.with_lifecycle(Lifecycle::Lost));
    let waits_for =
        |merge: &Merge, lost: &Rc<Member>| merge.moves.iter().any(|one| one.add.contains(&lost.id()));
    let is_stuck = |merge: &Merge| !merge.is_completing() && lost.iter().any(|lost| waits_for(merge, lost));
    let is_staying = |lost: &Rc<Member>| meta.node(lost.id()).is_some_and(|node| node.stays());
    if meta.merge().is_some_and(is_stuck) {
        member.change(None, MemberChange::AbortMerge).await;
    }
    if let Some(operation) = meta.operation() {
        member.end_operation(operation.id).await;
    }
    // A lost node must be taken out of service before the next merge begins.
    let may_merge = meta.merge().is_some() || !lost.iter().any(is_staying);
    if may_merge && (meta.is_merge_suspended() || meta.is_automerge_held()) {
        member.change(None, MemberChange::NoSuspendMerge).await;
    }
    for lost in cluster.with_lifecycle(Lifecycle::Lost) {
        let Some(ring) = newest_ring(cluster) else { return };
        match ring.node(lost.id()).map(|node| node.in_ring) {
            Some(ServiceState::ServiceIn) => {
                drop(member.change(None, MemberChange::ServiceOut { node: lost.id() }).await)
            }
            Some(ServiceState::ServiceOut) => {
                drop(member.change(None, MemberChange::RemoveNode { node: lost.id() }).await);
            }
            None => {}
        }
    }
    record.count("looks of the operator after healing");
}

/// Returns the reason why the cluster has not converged yet.
fn unrest(cluster: &Cluster) -> Option<String> {
    let members = cluster.with_lifecycle(Lifecycle::Member);
    let mut servers: Vec<(Rc<Member>, Arc<Server>)> = Vec::new();
    for member in members {
        let Some(server) = member.server() else { return Some(format!("node {} does not run", member.id())) };
        servers.push((member, server));
    }
    let newest = newest_ring(cluster)?;
    for (member, server) in &servers {
        let meta = server.meta().state();
        let is_known = meta.node(member.id()).is_some();
        if server.ring().version() != newest.version && is_known {
            return Some(format!(
                "node {} has ring {}, not {}",
                member.id(),
                server.ring().version(),
                newest.version
            ));
        }
        if let Some(merge) = meta.merge() {
            return Some(format!("node {} sees: {}", member.id(), merge.describe()));
        }
        if let Some(split) = meta.splits().first() {
            return Some(format!("node {} sees tablet {} being split", member.id(), split.tablet));
        }
        if let Some(lost) =
            cluster.with_lifecycle(Lifecycle::Lost).iter().find(|lost| meta.node(lost.id()).is_some())
        {
            return Some(format!("lost node {} is still registered", lost.id()));
        }
    }
    if let Some(node) = newest.nodes.iter().find(|node| node.operate != ActionProgress::Nothing) {
        return Some(format!("node {} is {} {} {}", node.node_id, node.in_ring, node.action, node.operate));
    }
    let last = final_state(cluster, &newest);
    if let Some(reason) = unlike("the meta group", &last.meta) {
        return Some(reason);
    }
    newest.tablets.iter().find_map(|place| {
        let replicas = last.tablets.get(&place.tablet)?;
        let holders: BTreeSet<NodeId> = replicas.iter().map(|replica| replica.node).collect();
        let listed: BTreeSet<NodeId> = place.voters.iter().copied().collect();
        if holders != listed || listed.len() != last.replicas_wanted {
            return Some(format!(
                "tablet {} is on {holders:?}, the ring map says {listed:?}, {} are wanted",
                place.tablet, last.replicas_wanted
            ));
        }
        unlike(&format!("tablet {}", place.tablet), replicas)
            .or_else(|| leaderless(cluster, place.tablet, &listed))
    })
}

/// Compares only the applied indexes. The checker for D5 verifies that replicas with the same index are
/// identical.
fn unlike(name: &str, replicas: &[Replica]) -> Option<String> {
    let applied: BTreeMap<NodeId, u64> =
        replicas.iter().map(|replica| (replica.node, replica.applied)).collect();
    let is_same = applied.values().collect::<BTreeSet<_>>().len() <= 1;
    (!is_same).then(|| format!("{name} has applied {applied:?}"))
}

fn leaderless(cluster: &Cluster, tablet: TabletId, listed: &BTreeSet<NodeId>) -> Option<String> {
    let mut leaders = BTreeSet::new();
    for member in cluster.running() {
        let Some(group) = member.server().and_then(|server| server.replicas().get(tablet.group())) else {
            continue;
        };
        if group.voters() != *listed {
            return Some(format!("tablet {tablet} has voters {:?} on node {}", group.voters(), member.id()));
        }
        leaders.insert(group.leader());
    }
    let is_one = leaders.len() == 1 && !leaders.contains(&None);
    (!is_one).then(|| format!("tablet {tablet} is led by {leaders:?}"))
}

/// Captures the current state of the cluster.
pub fn final_state(cluster: &Cluster, ring: &RingMap) -> FinalState {
    let mut last = FinalState::default();
    let in_service = ring.nodes.iter().filter(|node| node.in_ring == ServiceState::ServiceIn).count();
    last.replicas_wanted = in_service.min(ring.replicas as usize);
    for member in cluster.running() {
        let Some(server) = member.server() else { continue };
        if ring.node(member.id()).is_some() {
            let (applied, state_hash) = server.meta().group().machine.fingerprint();
            last.meta.push(Replica {
                node: member.id(),
                applied,
                state_hash,
                is_listed: true,
                clock_ahead_ms: 0,
            });
        }
        for group in server.replicas().tablets() {
            let Some(tablet) = group.id.tablet() else { continue };
            let (applied, state_hash) = group.machine.fingerprint();
            let is_listed = ring.place_of(tablet).is_some_and(|place| place.voters.contains(&member.id()));
            let clock_ahead_ms = group.machine.clock_ms() as i64 - dkc_platform::clock::now_ms() as i64;
            let replica = Replica { node: member.id(), applied, state_hash, is_listed, clock_ahead_ms };
            last.tablets.entry(tablet).or_default().push(replica);
        }
    }
    for place in &ring.tablets {
        last.tablets.entry(place.tablet).or_default();
    }
    last
}

/// Removed nodes start with their old disks in the middle of a healthy cluster.
pub async fn let_zombies_rise(cluster: &Cluster, record: &Record) {
    let Some(zombie) = pick(&cluster.with_lifecycle(Lifecycle::Removed)) else { return };
    zombie.start().await;
    tokio::time::sleep(ZOMBIE_MAX).await;
    if let Some(server) = zombie.server() {
        for member in cluster.running().into_iter().filter(|member| server.liveness().is_up(member.id())) {
            let knows_removal =
                member.server().is_some_and(|s| s.meta().state().removed(zombie.entry.node_uuid).is_some());
            if knows_removal && member.id() != zombie.id() {
                record.comebacks.borrow_mut().push(RejoinAttempt::Connected { to: member.id() });
            }
        }
    }
    for member in cluster.running() {
        for group in member.server().iter().flat_map(|server| server.replicas().tablets()) {
            if let (Some(tablet), true) = (group.id.tablet(), group.leader() == Some(zombie.id())) {
                let in_the_eyes_of = member.id();
                record.comebacks.borrow_mut().push(RejoinAttempt::Leads { tablet, in_the_eyes_of });
            }
        }
    }
}
