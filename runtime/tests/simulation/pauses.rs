//! How long a key goes unanswered while the ring changes, by the simulated clock.

use std::cell::Cell;
use std::time::Duration;

use dkc_core::control::ControlReply;
use dkc_core::ids::TabletId;
use dkc_core::kv::{Command, Write};
use dkc_core::meta::MemberChange;
use dkcd::simulation::{self, world};
use tokio::time::{Instant, sleep};

use crate::clients::{Client, key};
use crate::cluster::Cluster;
use crate::operators::newest_ring;

const SEEDS: u64 = 20;
const TABLETS: u16 = 6;
const KEYS: u32 = 30;
const PAUSE_MAX: Duration = Duration::from_millis(300);

/// Every server leads two tablets, and all are split at once.
async fn longest_write_during_splits() -> Duration {
    let cluster = Cluster::of_size(3, TABLETS);
    cluster.found().await.expect("it is founded");
    cluster.all().iter().for_each(|member| world().disk(member.host()).lock().is_never_full = true);
    let client = Client::new(1, &cluster, cluster.founders.clone());
    let (longest, is_over) = (Cell::new(Duration::ZERO), Cell::new(false));
    let write = async |number: u32| {
        while !is_over.get() {
            let began = Instant::now();
            let delete = Write::Delete { key: key(number), version: None };
            client.execute(Command::Write(delete)).await.expect("it is answered");
            longest.set(longest.get().max(began.elapsed()));
            sleep(Duration::from_millis(10)).await;
        }
    };
    let split = async {
        sleep(Duration::from_secs(1)).await;
        longest.set(Duration::ZERO);
        for tablet in 0..TABLETS {
            let change =
                MemberChange::SplitTablet { tablet: TabletId(tablet), child: TabletId(TABLETS + tablet) };
            assert_eq!(cluster.all()[0].change(None, change).await, Some(ControlReply::Ok));
        }
        sleep(Duration::from_secs(3)).await;
        assert_eq!(newest_ring(&cluster).expect("a ring map").tablets.len(), 2 * usize::from(TABLETS));
        is_over.set(true);
    };
    tokio::join!(biased; split, futures::future::join_all((0..KEYS).map(write)));
    assert_eq!(world().failure(), None);
    longest.get()
}

#[test]
fn a_tablet_that_is_split_off_has_its_leader_at_the_first_attempt() {
    let mut longest =
        Vec::from_iter((1..=SEEDS).map(|seed| simulation::run(seed, longest_write_during_splits)));
    longest.sort();
    println!("{longest:?}");
    assert!(longest.iter().all(|longest| *longest < PAUSE_MAX), "{longest:?}");
}
