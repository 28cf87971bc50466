//! Tests groups that could stall permanently although a majority is running. Each scenario returns whether a
//! group stalled.

use std::time::Duration;

use dkc_base::ids::{GroupId, NodeId, TabletId};
use dkc_cluster::meta::MemberChange;
use dkc_platform::simulation::Mutant;
use dkc_platform::simulation::process::CrashKind;
use dkc_platform::simulation::task::spawn_in;
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Member};
use crate::leases::{bootstrapped, leader, others, partition, seeds_with, tablet_of, write_surely};
use crate::operators::newest_ring;

const SETTLE_TIME: Duration = Duration::from_secs(4);

async fn becomes_true(is_so: impl Fn() -> bool) -> bool {
    let waiting = async {
        while !is_so() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(3 * SETTLE_TIME, waiting).await.is_ok()
}

#[track_caller]
fn check<F: Future<Output = bool>>(mutant: Mutant, stalls: impl Fn() -> F) {
    let [unmutated, mutated] = [None, Some(mutant)].map(|mutant| seeds_with(mutant, &stalls));
    println!("{mutant:?}: seeds {mutated:?}");
    assert!(unmutated.is_empty() && !mutated.is_empty(), "seeds {unmutated:?} stall");
}

#[test]
fn a_replica_that_skipped_a_split_by_a_snapshot_votes_in_the_new_tablet() {
    check(Mutant::SkippedSplitIgnored, || async {
        let cluster = bootstrapped().await;
        sleep(SETTLE_TIME).await;
        let first = leader(&cluster.all()).await;
        let [lagging, lost] = &others(&cluster, &first)[..] else { panic!("three servers") };
        lagging.end(CrashKind::Kill);
        for _ in 0..150 {
            write_surely(&cluster.running(), "v").await;
        }
        sleep(SETTLE_TIME).await;
        let slots = || tablet_of(&first).and_then(|group| group.machine.slots());
        let before = slots();
        let splitting =
            first.change(None, MemberChange::SplitTablet { tablet: TabletId(0), child: TabletId(1) });
        tokio::join!(biased; splitting, async {
            assert!(becomes_true(|| slots() != before).await, "no split");
            lost.end(CrashKind::Kill);
        });
        sleep(SETTLE_TIME).await;
        lagging.start().await;
        !becomes_true(|| newest_ring(&cluster).is_some_and(|ring| ring.tablets.len() == 2)).await
    });
}

#[test]
fn a_leadership_transfer_that_no_server_accepts_ends_in_an_election() {
    check(Mutant::HibernatesInTransfer, || async {
        let cluster = bootstrapped().await;
        sleep(SETTLE_TIME).await;
        write_surely(&cluster.all(), "v").await;
        let old = leader(&cluster.all()).await;
        let group = tablet_of(&old).expect("it leads");
        let (term, leaving) = (group.progress().term, group.clone());
        sleep(Duration::from_millis(60)).await;
        drop(spawn_in(
            &old.process().expect("it runs"),
            async move { leaving.transfer_leader(NodeId(9)).await },
        ));
        !becomes_true(|| group.progress().term > term).await
    });
}

#[test]
fn a_leader_that_misses_its_own_removal_during_a_transfer_drops_its_replica() {
    check(Mutant::DesertedLeaderStays, || async {
        let cluster = Cluster::new(4, 1, 0);
        cluster.found().await.expect("it is founded");
        sleep(SETTLE_TIME).await;
        write_surely(&cluster.all(), "v").await;
        let old = leader(&cluster.all()).await;
        let group = tablet_of(&old).expect("it leads");
        let (partners, spare): (Vec<_>, Vec<_>) =
            others(&cluster, &old).into_iter().partition(|other| group.voters().contains(&other.id()));
        // The old leader learns of the ring from the server that has no replica yet, and receives nothing
        // from the servers that have one.
        let meta = |member: &Member| member.server().expect("it runs").meta().group().clone();
        let first = cluster.all().into_iter().find(|member| meta(member).is_leader()).expect("a leader");
        let (ring, to) = (meta(&first), spare[0].id());
        drop(spawn_in(&first.process().expect("it runs"), async move { ring.transfer_leader(to).await }));
        // In some seeds another server is elected, so the case does not arise.
        if !becomes_true(|| meta(&spare[0]).is_leader()).await {
            return false;
        }
        sleep(Duration::from_millis(200)).await;
        drop(spawn_in(
            &old.process().expect("it runs"),
            async move { group.transfer_leader(NodeId(9)).await },
        ));
        sleep(Duration::from_millis(60)).await;
        partners.iter().for_each(|partner| partition(&old, partner));
        sleep(SETTLE_TIME).await;
        spare[0].change(None, MemberChange::ServiceOut { node: old.id() }).await;
        let has_moved =
            || newest_ring(&cluster).is_some_and(|ring| !ring.tablets[0].voters.contains(&old.id()));
        assert!(becomes_true(has_moved).await, "the tablet does not move");
        !becomes_true(|| tablet_of(&old).is_none()).await
    });
}

#[test]
fn a_learner_that_restarts_while_its_group_hibernates_gets_the_last_entries() {
    check(Mutant::RestartWakesNoGroup, || async {
        let cluster = Cluster::new(4, 1, 0);
        cluster.found().await.expect("it is founded");
        sleep(SETTLE_TIME).await;
        let meta = |member: &Member| {
            member.server().and_then(|server| server.replicas().get(GroupId::META)).expect("it runs")
        };
        let learner = cluster
            .all()
            .into_iter()
            .find(|member| !meta(member).voters().contains(&member.id()))
            .expect("a learner");
        learner.change(None, MemberChange::SuspendMerge).await;
        sleep(Duration::from_millis(50)).await;
        assert!(
            becomes_true(|| meta(&learner).hibernation.hibernating_under().is_some()).await,
            "it does not hibernate"
        );
        let applied = meta(&learner).machine.applied();
        learner.end(CrashKind::Kill);
        learner.start().await;
        !becomes_true(|| meta(&learner).machine.applied() >= applied).await
    });
}
