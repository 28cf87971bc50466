//! Tests a tablet that receives writes from more slaves than it can keep sessions for.

use std::cell::Cell;
use std::time::Duration;

use dkc_base::ids::TabletId;
use dkc_cluster::wire::Answer;
use dkc_kv::{Command, Expiry, Read, Reply, StoreMode, Write};
use dkc_platform::simulation;
use dkc_platform::simulation::{Mutant, world};
use dkc_raft::{QueuedWrite, ReplySender};
use dkc_tablet::{Item, SESSIONS_MAX};
use tokio::time::{Instant, sleep};

use crate::clients::{Client, client_host, key, number_of};
use crate::cluster::{Cluster, Member};
use crate::leases::{leader, others, tablet_of};

const SEEDS: u64 = 5;
const WRITERS: usize = 8;
const PHASE: Duration = Duration::from_secs(3);

fn zero() -> Write {
    Write::Store { key: key(1), mode: StoreMode::Set, flags: 0, expiry: Expiry::Never, value: "0".into() }
}

/// Fills the tablet's session table by writing once from each of `SESSIONS_MAX` sessions.
async fn crowd(leader: &Member) {
    let (process, group) =
        (leader.process().expect("it runs"), tablet_of(leader).expect("it has the tablet"));
    let ring = leader.server().and_then(|server| server.ring().map()).expect("a ring map");
    let epoch = ring.place_of(TabletId(0)).expect("the tablet").epoch;
    for sessions in Vec::from_iter(1..=SESSIONS_MAX as u64).chunks(256) {
        let answers = sessions.iter().map(|&session| {
            let item = Item { session, sequence: 1, answered_below: 1, is_retry: false, write: zero() };
            let ((respond, answered), until) = (ReplySender::task(), Instant::now() + PHASE);
            let _inside = process.enter();
            group.write(QueuedWrite::new(item, epoch, until, respond));
            answered
        });
        for answer in futures::future::join_all(answers).await {
            assert!(matches!(answer, Ok(Answer::Reply(Reply::Stored { .. }))), "{answer:?}");
        }
    }
}

/// Returns whether the counter's final value exceeds the sum of all increments that were or may have been
/// applied.
async fn counts_twice() -> bool {
    let cluster = Cluster::of_size(3, 1);
    cluster.found().await.expect("it is founded");
    let first = leader(&cluster.all()).await;
    crowd(&first).await;
    let client = Client::new(1, &cluster, cluster.initial_members.clone());
    let (known, unknown, is_over) = (Cell::new(0), Cell::new(0), Cell::new(false));
    let write = async || {
        while !is_over.get() {
            match client
                .execute(Command::Write(Write::Increment { key: key(1), by: 1, is_decrement: false }))
                .await
            {
                Ok(Reply::Number { .. }) => known.set(known.get() + 1),
                Err(error) if error.is_outcome_unknown() => unknown.set(unknown.get() + 1),
                other => panic!("{other:?}"),
            }
            sleep(Duration::from_millis(world().draw(10))).await;
        }
    };
    let faults = async {
        sleep(PHASE).await;
        let next = others(&cluster, &first)[0].id();
        let group = tablet_of(&first).expect("it has the tablet");
        let handing = async move { group.transfer_leader(next).await };
        dkc_platform::simulation::task::spawn_in(&first.process().expect("it runs"), handing)
            .await
            .expect("it ends");
        sleep(PHASE).await;
        assert!(known.get() > 100 && unknown.get() == 0, "{known:?} and {unknown:?} without a fault");
        // The writes arrive, but their replies are lost.
        world().network().cut(leader(&cluster.all()).await.host(), &client_host(1));
        sleep(PHASE).await;
        world().network().heal();
        sleep(PHASE).await;
        is_over.set(true);
    };
    tokio::join!(biased; faults, futures::future::join_all((0..WRITERS).map(|_| write())));
    let read = client.execute(Command::Read(Read::Get { key: key(1) })).await;
    let Ok(Reply::Record(record)) = read else { panic!("{read:?}") };
    assert!(number_of(&record.value) >= known.get(), "a write is lost");
    assert_eq!(world().failure(), None);
    number_of(&record.value) > known.get() + unknown.get()
}

#[test]
fn a_slave_without_a_session_can_write_and_no_write_is_applied_twice() {
    assert!((1..=SEEDS).all(|seed| !simulation::run(seed, counts_twice)));
    Mutant::set_active(Some(Mutant::RetryWithoutSession));
    let is_detected = (1..=SEEDS).any(|seed| simulation::run(seed, counts_twice));
    Mutant::set_active(None);
    assert!(is_detected, "the test sees nothing");
}
