//! Tests that a tablet gets a new replica while writes arrive faster than the snapshot is transferred.

use std::cell::Cell;
use std::time::Duration;

use dkc_cluster::control::ControlReply;
use dkc_cluster::meta::MemberChange;
use dkc_kv::{Command, Expiry, StoreMode, Write};
use dkc_platform::simulation;
use dkc_platform::simulation::{Mutant, set_active, world};
use tokio::time::Instant;

use crate::clients::{Client, key};
use crate::cluster::Cluster;
use crate::operators::newest_ring;

const KEYS: u32 = 200;
const VALUE_BYTES: usize = 1_000;
/// A snapshot takes four seconds, in which the log is purged many times over.
const SNAPSHOT_BYTES_PER_S: u64 = 50_000;
const WRITERS: u32 = 4;
const MOVED_MAX: Duration = Duration::from_secs(25);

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
    let cluster = Cluster::new(3, 1, 0);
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
        let (entry, old) = (cluster.fresh(), cluster.all()[2].id());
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
    tokio::join!(biased; replace, write(0), write(1), write(2), write(3));
    assert_eq!(world().failure(), None);
    has_moved.get()
}

#[test]
fn a_new_replica_catches_up_under_constant_writes() {
    assert!(simulation::run(1, moves));
    set_active(Some(Mutant::PurgeBehindSnapshot));
    let has_moved = simulation::run(1, moves);
    set_active(None);
    assert!(!has_moved, "the test sees nothing");
}
