//! Tests that a tablet gets a new replica while writes arrive faster than the snapshot is transferred, and
//! that a replica does not get the leadership while it has many entries to apply.

use std::cell::Cell;
use std::time::Duration;

use dkc_cluster::control::ControlReply;
use dkc_cluster::meta::MemberChange;
use dkc_kv::{Command, Expiry, StoreMode, Write};
use dkc_platform::simulation;
use dkc_platform::simulation::task::spawn_in;
use dkc_platform::simulation::{Mutant, world};
use tokio::time::Instant;

use crate::clients::{Client, key};
use crate::cluster::{Cluster, Member};
use crate::leases::{bootstrapped, leader, others, tablet_of, write_surely};
use crate::operators::newest_ring;

const KEYS: u32 = 200;
const VALUE_BYTES: usize = 1_000;
/// A snapshot takes four seconds, in which the log is purged many times over.
const SNAPSHOT_BYTES_PER_S: u64 = 50_000;
const WRITERS: u32 = 4;
const MOVED_MAX: Duration = Duration::from_secs(25);
/// A replica with this many entries to apply is not ready.
const BACKLOG_ENTRIES: u64 = 100;

fn store(number: u32) -> Command {
    let value = vec![number as u8; VALUE_BYTES].into();
    let (key, mode) = (key(number), StoreMode::Set);
    Command::Write(Write::Store { key, mode, flags: 0, expiry: Expiry::Never, value })
}

fn slow_down(cluster: &Cluster) {
    for server in cluster.running().iter().filter_map(|member| member.server()) {
        server.transport().sending.set_bytes_per_s(SNAPSHOT_BYTES_PER_S);
    }
}

/// Returns whether the new server holds the tablet before the deadline.
async fn moves() -> bool {
    moves_during(Cluster::new(3, 1, 0), async |_: &Cluster, _: &Cell<bool>| {}).await
}

/// `fault` can stop the writers by setting its second argument.
async fn moves_during(cluster: Cluster, fault: impl AsyncFnOnce(&Cluster, &Cell<bool>)) -> bool {
    cluster.found().await.expect("it is founded");
    let client = Client::new(1, &cluster, cluster.initial_members.clone());
    for number in 0..KEYS {
        client.execute(store(number)).await.expect("it is stored");
    }
    let (is_over, has_moved) = (Cell::new(false), Cell::new(false));
    let write = async |writer: u32| {
        let mut number = writer;
        while !is_over.get() {
            number = (number + WRITERS) % KEYS;
            client.execute(store(number)).await.expect("it is stored");
        }
    };
    let replace = async {
        let (entry, old) = (cluster.fresh(), cluster.all().last().expect("a server").id());
        let (node, first) = (entry.node_id, cluster.all()[0].clone());
        let registered = first.change(None, MemberChange::register(&entry)).await;
        assert!(matches!(registered, Some(ControlReply::Registered { .. })), "{registered:?}");
        cluster.deploy(entry).start().await;
        slow_down(&cluster);
        for change in [MemberChange::ServiceIn { node }, MemberChange::ServiceOut { node: old }] {
            let until = Instant::now() + MOVED_MAX;
            while !matches!(first.change(None, change.clone()).await, Some(ControlReply::Ok)) {
                assert!(Instant::now() < until, "{change:?} is refused");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
        let until = Instant::now() + MOVED_MAX;
        while !has_moved.get() && Instant::now() < until {
            tokio::time::sleep(Duration::from_millis(100)).await;
            let ring = newest_ring(&cluster).expect("a ring map");
            has_moved.set(ring.tablets.iter().all(|place| place.voters.contains(&node)));
        }
        is_over.set(true);
    };
    tokio::join!(biased; replace, write(0), write(1), write(2), write(3), fault(&cluster, &is_over));
    assert_eq!(world().failure(), None);
    has_moved.get()
}

#[test]
fn a_new_replica_catches_up_under_constant_writes() {
    assert!(simulation::run(1, moves));
    Mutant::set_active(Some(Mutant::PurgeBehindSnapshot));
    let has_moved = simulation::run(1, moves);
    Mutant::set_active(None);
    assert!(!has_moved, "the test sees nothing");
}

/// Keeps the member from applying entries. It still stores and acknowledges them.
fn stall(member: &Member, time: Duration) {
    let disk = world().disk(member.host());
    let mut disk = disk.lock();
    disk.is_never_full = true;
    disk.full_until = Some(Instant::now() + time);
}

async fn stall_the_learner(cluster: &Cluster, stops_writes: &Cell<bool>) {
    let (until, pause) = (Instant::now() + MOVED_MAX, Duration::from_millis(100));
    while cluster.all().get(1).and_then(|member| tablet_of(member)).is_none() {
        assert!(Instant::now() < until, "no learner is added");
        tokio::time::sleep(pause).await;
    }
    let (learner, time) = (cluster.all()[1].clone(), Duration::from_secs(10));
    stall(&learner, time + pause);
    tokio::time::sleep(time).await;
    let group = tablet_of(&learner).expect("it has a replica");
    let progress = group.progress();
    assert!(progress.last_index > progress.applied_index + BACKLOG_ENTRIES, "no backlog: {progress:?}");
    assert!(!group.voters().contains(&learner.id()), "promoted with a backlog: {progress:?}");
    stops_writes.set(true);
}

#[test]
fn the_only_replica_of_a_tablet_is_replaced_once_the_learner_has_applied_its_log() {
    assert!(simulation::run(1, || async { moves_during(Cluster::unreplicated(), stall_the_learner).await }));
}

async fn build_backlog(cluster: &Cluster, follower: &Member) {
    stall(follower, Duration::from_secs(600));
    for _ in 0..BACKLOG_ENTRIES {
        write_surely(&cluster.all(), "v").await;
    }
}

async fn prepare_stop(member: &Member) {
    let (process, server) = member.process().zip(member.server()).expect("it runs");
    assert!(spawn_in(&process, async move { server.leadership().prepare_stop().await }).await.is_ok());
}

#[test]
fn a_follower_with_a_backlog_gets_the_leadership_only_as_a_last_resort() {
    for slow in 0..2_usize {
        simulation::run(1, move || async move {
            let cluster = bootstrapped().await;
            for member in cluster.all() {
                world().disk(member.host()).lock().is_steady = true;
            }
            tokio::time::sleep(Duration::from_secs(4)).await;
            let preferred = leader(&cluster.all()).await;
            let followers = others(&cluster, &preferred);
            let ready = &followers[1 - slow];
            build_backlog(&cluster, &followers[slow]).await;
            prepare_stop(&preferred).await;
            assert_eq!(leader(&cluster.all()).await.id(), ready.id(), "the ready follower takes over");

            build_backlog(&cluster, &preferred).await;
            // No stop follows, so the preferred leader accepts leadership again within this time.
            tokio::time::sleep(Duration::from_secs(40)).await;
            assert_eq!(leader(&cluster.all()).await.id(), ready.id(), "the preferred leader must wait");

            prepare_stop(ready).await;
            assert_eq!(leader(&cluster.all()).await.id(), preferred.id(), "the smaller backlog wins");
        });
    }
}
