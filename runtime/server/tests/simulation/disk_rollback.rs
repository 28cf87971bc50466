//! Rolls a server's disk back to an older copy. Often the servers that know most about the lost writes are
//! down at that moment: the leader is down for a while, and another server restarts after a power cut that
//! lost its unsynced data. Some simulations do this at the end of the safety phase, while clients work and no
//! other fault is active.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dkc_base::ids::GroupId;
use dkc_platform::simulation::disk::{GroupImage, LogDisk};
use dkc_platform::simulation::process::{CrashKind, Process};
use dkc_platform::simulation::{Mutant, world};
use dkc_server::server::Server;
use tokio::time::Instant;

use crate::cluster::{Cluster, Lifecycle, Member, pick};
use crate::leases::{bootstrapped, seeds_with, write_surely};
use crate::operators::can_spare_one;
use crate::record::{DiskRollback, Record};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The percentage of simulations that roll back a disk.
pub const WORLDS_PERCENT: u64 = 20;
/// The time that partitioned servers get to reconnect and merges get to finish. After that, the rollback is
/// skipped.
const SETTLE_MAX: Duration = Duration::from_secs(8);
/// The minimum time for which the server keeps running after its disk is copied.
const AGE_MIN_MS: u64 = 300;
const AGE_MORE_MS: u64 = 1_500;
/// Within this time after a sync, another server has learned of it and has stored that knowledge.
const REMEMBERED_AFTER: Duration = Duration::from_millis(1_500);
/// A server that is refused exits within this time.
const REFUSED_AFTER: Duration = Duration::from_millis(2_500);
const DISK_SLOW_MAX_MS: u64 = 250;
const DISASTER_PERCENT: u64 = 70;

/// The servers that take part in the scenario.
struct Cast {
    /// The server whose disk is rolled back.
    old: Rc<Member>,
    /// A server that knows how far the log of `old` had advanced, and is up when `old` returns.
    witness: Rc<Member>,
    /// A server that may be down when `old` returns.
    third: Rc<Member>,
}

fn cast(cluster: &Cluster) -> Option<Cast> {
    let mut running = cluster.running();
    let mut draw = || {
        let one = pick(&running)?;
        running.retain(|member| member.id() != one.id());
        Some(one)
    };
    Some(Cast { old: draw()?, witness: draw()?, third: draw()? })
}

impl Cast {
    fn is_intact(&self) -> bool {
        [&self.old, &self.witness, &self.third]
            .iter()
            .all(|member| member.lifecycle.get() == Lifecycle::Member && member.process().is_some())
    }

    /// Returns whether the old server and the witness are in contact.
    fn is_witnessed(&self) -> bool {
        let witness = self.witness.id();
        let reports_to_witness = |server: Arc<Server>| {
            server.transport().peer_set().partners.contains(&witness) && server.liveness().is_up(witness)
        };
        self.is_intact() && self.old.server().is_some_and(reports_to_witness)
    }
}

/// The vote and the last entry of each group, on which other servers rely. Purges are left out, because
/// opening a log may purge and that promises nothing.
type Promises = BTreeMap<GroupId, (Option<Bytes>, Option<(u64, Bytes)>)>;

fn promises(log: &LogDisk) -> Promises {
    let of_group = |image: &GroupImage| {
        let last = image.entries.back().map(|entry| (image.next() - 1, entry.clone()));
        (image.vote.clone(), last)
    };
    log.synced.iter().map(|(group, image)| (*group, of_group(image))).collect()
}

fn has_promised(before: &Promises, after: &Promises) -> bool {
    let nothing = (None, None);
    after.iter().any(|(group, (vote, last))| {
        let (vote_before, last_before) = before.get(group).unwrap_or(&nothing);
        vote != vote_before || (last.is_some() && last != last_before)
    })
}

fn synced_count(member: &Member) -> u64 {
    world().disk(member.host()).lock().log.synced_count
}

/// Waits until the cluster can spare a server and that server is in contact with a witness.
async fn wait_for_stable_cast(cluster: &Cluster) -> Option<Cast> {
    let until = Instant::now() + SETTLE_MAX;
    while Instant::now() < until {
        let cast = cast(cluster).filter(|cast| cast.is_witnessed() && can_spare_one(cluster, 3));
        if cast.is_some() {
            return cast;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

/// Runs the rollback scenario. The caller must have repaired all faults, and must inject none until this
/// function returns.
pub async fn put_back(cluster: &Cluster, record: &Record) {
    let Some(cast) = wait_for_stable_cast(cluster).await else { return };
    let copy = world().disk(cast.old.host()).copy();
    let (copied_count, copied) = (copy.log.synced_count, promises(&copy.log));
    if world().chance(50) {
        world().disk(cast.witness.host()).set_slowness_ms(world().draw(DISK_SLOW_MAX_MS));
    }
    tokio::time::sleep(Duration::from_millis(AGE_MIN_MS + world().draw(AGE_MORE_MS))).await;
    let remembered_count = synced_count(&cast.old);
    tokio::time::sleep(REMEMBERED_AFTER).await;
    if !cast.is_witnessed() || !can_spare_one(cluster, 3) {
        return;
    }
    cluster.has_lost.set(true);
    record.count("disks put back");
    let is_disaster = world().chance(DISASTER_PERCENT);
    if is_disaster {
        cast.witness.end(CrashKind::PowerCut);
        cast.third.end(CrashKind::Kill);
    }
    cast.old.end(if world().chance(50) { CrashKind::Kill } else { CrashKind::PowerCut });
    let last_count = synced_count(&cast.old);
    world().disk(cast.old.host()).put_back(copy);
    world().disk(cast.witness.host()).set_slowness_ms(0);
    cast.witness.start().await;
    let witness = cast.witness.process();
    cast.old.start().await;
    let is_refused = ends(&cast.old).await;
    // Another operator may have removed the witness.
    let is_still = |before: &std::sync::Arc<Process>| {
        cast.witness.process().is_some_and(|now| std::sync::Arc::ptr_eq(before, &now))
    };
    record.put_backs.borrow_mut().push(DiskRollback {
        node: cast.old.id(),
        has_forgotten: copied_count < remembered_count,
        has_lost_nothing: copied_count == last_count,
        is_witnessed: witness.is_some_and(|before| is_still(&before)),
        is_refused,
        has_promised: has_promised(&copied, &promises(&world().disk(cast.old.host()).lock().log)),
    });
    if copied_count < last_count && cast.old.lifecycle.get() == Lifecycle::Member {
        cast.old.end(CrashKind::PowerCut);
        cast.old.lifecycle.set(Lifecycle::Lost);
    }
    cast.third.start().await;
}

/// Returns whether the server exits on its own.
async fn ends(member: &Member) -> bool {
    let until = Instant::now() + REFUSED_AFTER;
    while member.process().is_some() && Instant::now() < until {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    member.process().is_none()
}

#[test]
fn a_peer_still_refuses_a_rolled_back_server_after_a_power_cut() {
    let is_admitted = || async {
        let cluster = bootstrapped().await;
        let cast = cast(&cluster).expect("three servers");
        tokio::time::sleep(SETTLE_MAX).await;
        let copy = world().disk(cast.old.host()).copy();
        write_surely(&cluster.all(), "v").await;
        tokio::time::sleep(SETTLE_MAX).await;
        cluster.all().iter().for_each(|member| member.end(CrashKind::PowerCut));
        world().disk(cast.old.host()).put_back(copy);
        cast.witness.start().await;
        cast.old.start().await;
        !ends(&cast.old).await
    };
    let [unmutated, mutated] =
        [None, Some(Mutant::OthersForgotten)].map(|mutant| seeds_with(mutant, is_admitted));
    assert!(unmutated.is_empty() && !mutated.is_empty(), "seeds {unmutated:?}; without a memory {mutated:?}");
}
