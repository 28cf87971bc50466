//! Measures in simulated time how long a key is unavailable while the ring changes.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_cluster::control::ControlReply;
use dkc_cluster::meta::{MemberChange, MetaState};
use dkc_cluster::ring::{MemberAction, RingMap, ServiceState};
use dkc_kv::{Command, Write};
use dkc_platform::simulation;
use dkc_platform::simulation::process::CrashKind;
use dkc_platform::simulation::{Mutant, world};
use tokio::time::{Instant, sleep};

use crate::clients::{Client, key};
use crate::cluster::Cluster;
use crate::leases::seeds_with;
use crate::operators::newest_ring;

const SEEDS: u64 = 20;
const TABLETS: u16 = 6;
/// More than a simulated ring has whose servers each compute a placement.
const MANY_TABLETS: u16 = 36;
const ROUND_TRIP: Duration = Duration::from_millis(10);
const CHANGE_MAX: Duration = Duration::from_secs(60);
const KEYS: u32 = 30;
const PAUSE_MAX: Duration = Duration::from_millis(300);

/// Returns the latency of the slowest write to any key while `change` runs.
async fn longest_write(cluster: &Cluster, change: impl Future<Output = ()>) -> Duration {
    cluster.all().iter().for_each(|member| world().disk(member.host()).lock().is_never_full = true);
    let client = Client::new(1, cluster, cluster.initial_members.clone());
    let (longest, is_over) = (Cell::new(Duration::ZERO), Cell::new(false));
    let write = async |number: u32| {
        while !is_over.get() {
            let started = Instant::now();
            let delete = Write::Delete { key: key(number), version: None };
            client.execute(Command::Write(delete)).await.expect("it is answered");
            longest.set(longest.get().max(started.elapsed()));
            sleep(Duration::from_millis(10)).await;
        }
    };
    let changing = async {
        sleep(Duration::from_secs(1)).await;
        longest.set(Duration::ZERO);
        change.await;
        is_over.set(true);
    };
    tokio::join!(biased; changing, futures::future::join_all((0..KEYS).map(write)));
    assert_eq!(world().failure(), None);
    longest.get()
}

/// Every server leads two tablets, and all are split at once.
async fn longest_write_during_splits() -> Duration {
    let cluster = Cluster::of_size(3, TABLETS);
    cluster.found().await.expect("it is founded");
    // A few slow syncs in a row would delay a write as long as a failed election does.
    cluster.all().iter().for_each(|member| world().disk(member.host()).lock().is_steady = true);
    let split = async {
        for tablet in 0..TABLETS {
            let change =
                MemberChange::SplitTablet { tablet: TabletId(tablet), child: TabletId(TABLETS + tablet) };
            assert_eq!(cluster.all()[0].change(None, change).await, Some(ControlReply::Ok));
        }
        sleep(Duration::from_secs(3)).await;
        assert_eq!(newest_ring(&cluster).expect("a ring map").tablets.len(), 2 * usize::from(TABLETS));
    };
    longest_write(&cluster, split).await
}

/// Adds a fourth server. Returns the latency of the slowest write, and the longest time for which a server
/// routed by a ring map older than its meta state.
async fn longest_write_and_lag_during_a_grow() -> (Duration, Duration) {
    let cluster = Cluster::of_size(3, MANY_TABLETS);
    cluster.found().await.expect("it is founded");
    let (entry, first) = (cluster.fresh(), cluster.all()[0].clone());
    let node_id = entry.node_id;
    first.change(None, MemberChange::register(&entry)).await;
    cluster.deploy(entry).start().await;
    cluster.all().iter().for_each(|member| world().disk(member.host()).lock().is_steady = true);
    world().network().set_regions(4, ROUND_TRIP);
    let servers = Vec::from_iter(cluster.all().iter().map(|member| member.server().expect("it runs")));
    let lag = Cell::new(Duration::ZERO);
    let grow = async {
        assert_eq!(
            first.change(None, MemberChange::ServiceIn { node: node_id }).await,
            Some(ControlReply::Ok)
        );
        let (started, mut current) = (Instant::now(), vec![Instant::now(); servers.len()]);
        let is_joined = |meta: &MetaState| {
            meta.node(node_id).is_some_and(|it| it.action == MemberAction::None) && meta.leaving().is_empty()
        };
        while !is_joined(&servers[0].meta().state()) {
            assert!(started.elapsed() < CHANGE_MAX, "not joined in time");
            sleep(Duration::from_millis(2)).await;
            for (server, current) in servers.iter().zip(&mut current) {
                if server.meta().state().ring().is_none_or(|ring| ring.version == server.ring().version()) {
                    *current = Instant::now();
                }
                lag.set(lag.get().max(current.elapsed()));
            }
        }
        assert_eq!(servers[0].meta().state().format_version(), 6, "the leader plans for so many tablets");
    };
    (longest_write(&cluster, grow).await, lag.get())
}

/// Takes the last of four servers out of service and then stops it at once. Returns the latency of the
/// slowest write.
async fn longest_write_during_a_shrink() -> Duration {
    let cluster = Cluster::of_size(4, TABLETS);
    cluster.found().await.expect("it is founded");
    cluster.all().iter().for_each(|member| world().disk(member.host()).lock().is_steady = true);
    let (first, last) = (cluster.all()[0].clone(), cluster.all()[3].clone());
    let shrink = async {
        let (started, node) = (Instant::now(), last.id());
        assert_eq!(first.change(None, MemberChange::ServiceOut { node }).await, Some(ControlReply::Ok));
        let is_out =
            |ring: Arc<RingMap>| ring.node(node).is_some_and(|it| it.in_ring == ServiceState::ServiceOut);
        while !newest_ring(&cluster).is_some_and(is_out) {
            assert!(started.elapsed() < CHANGE_MAX, "not out in time");
            sleep(Duration::from_millis(2)).await;
        }
        sleep(ROUND_TRIP * 2).await;
        last.end(CrashKind::Kill);
        sleep(Duration::from_secs(2)).await;
    };
    longest_write(&cluster, shrink).await
}

#[test]
fn a_leaving_server_has_transferred_its_leaderships_when_its_merge_ends() {
    let stalls = || async { longest_write_during_a_shrink().await >= PAUSE_MAX };
    let [unmutated, mutated] =
        [None, Some(Mutant::RemovedLeaderLingers)].map(|mutant| seeds_with(mutant, stalls));
    println!("RemovedLeaderLingers: seeds {mutated:?}");
    assert!(unmutated.is_empty() && !mutated.is_empty(), "seeds {unmutated:?} stall");
}

#[test]
fn dropping_replicas_delays_neither_ring_updates_nor_writes() {
    for seed in 1..=2 {
        let (write, lag) = simulation::run(seed, longest_write_and_lag_during_a_grow);
        println!("seed {seed}: {write:?} {lag:?}");
        assert!(write < PAUSE_MAX && lag < ROUND_TRIP, "seed {seed}: {write:?} {lag:?}");
    }
    Mutant::set_active(Some(Mutant::RingMapWaitsForDrops));
    let (write, lag) = simulation::run(1, longest_write_and_lag_during_a_grow);
    Mutant::set_active(None);
    println!("RingMapWaitsForDrops: {write:?} {lag:?}");
    assert!(lag > ROUND_TRIP);
}

#[test]
fn a_tablet_that_is_split_off_has_its_leader_at_the_first_attempt() {
    crate::show_log();
    let longest = Vec::from_iter((1..=SEEDS).map(|seed| simulation::run(seed, longest_write_during_splits)));
    println!("{longest:?}");
    assert!(longest.iter().all(|longest| *longest < PAUSE_MAX), "{longest:?}");
}
