//! Tests what `top` computes from two samples of a cluster.

use dkc_base::ids::{NodeId, TabletId};
use dkc_cluster::control::{Health, Latency, RoleStatus, ServerStatus, TabletStatus};
use dkc_inventory::live::{ClusterMonitor, ClusterSample, EVENTS_MAX, HISTORY_MAX};
use dkc_inventory::model::{Inventory, NodeName};
use dkc_inventory::observed::{ObservedState, RunState};

use crate::lab;
use crate::plans::running;

fn node(number: u32) -> NodeName {
    NodeName::Server("c0".parse().unwrap(), dkc_base::ids::MemberNo(number))
}

/// Changes the status that a server reports.
fn edit_status(
    inventory: &Inventory,
    observed: &mut ObservedState,
    number: u32,
    change: impl FnOnce(&mut ServerStatus),
) {
    let host = inventory.host_of(&node(number)).unwrap();
    let view = lab::facts_mut(observed, host.as_str()).nodes.get_mut(&node(number)).unwrap();
    let Some(status) = &mut view.status else { panic!("server {number} says nothing") };
    let RoleStatus::Server(server_status) = &mut status.role else { panic!("not a server") };
    change(server_status);
}

fn sample(inventory: &Inventory, observed: &ObservedState, at_ms: u64) -> ClusterSample {
    let name = "c0".parse().unwrap();
    ClusterSample::of(inventory, observed, &name, lab::diagnosis(inventory, observed, &name), at_ms)
}

fn tablet(leader: u64, term: u64) -> TabletStatus {
    TabletStatus {
        tablet: TabletId(0),
        leader: Some(NodeId(leader)),
        term,
        last_index: 9,
        applied_index: 9,
        records: 1,
        bytes: 1,
        operations: 0,
    }
}

fn event_texts(live: &ClusterMonitor) -> Vec<&str> {
    live.events.iter().map(|event| event.words.as_str()).collect()
}

#[test]
fn rates_and_latencies_are_computed_between_two_samples() {
    let (inventory, mut observed) = running();
    let serve = |observed: &mut ObservedState, reads: u64, writes: u64, counts: &[u64]| {
        edit_status(&inventory, observed, 0, |server_status| {
            (server_status.served.reads, server_status.served.writes) = (reads, writes);
            server_status.served.write_latency = Latency { counts: counts.to_vec(), sum_us: 0 };
        });
    };
    let mut live = ClusterMonitor::default();
    serve(&mut observed, 1_000, 500, &[500]);
    live.take(sample(&inventory, &observed, 0));
    assert_eq!(live.picture.as_ref().unwrap().rates, None, "one look has no rate");

    serve(&mut observed, 3_000, 600, &[500, 0, 90, 10]);
    live.take(sample(&inventory, &observed, 2_000));
    let rates = live.picture.as_ref().unwrap().rates.as_ref().unwrap();
    assert_eq!((rates.reads_per_s, rates.writes_per_s), (1_000, 50));
    assert_eq!(rates.write_latency.per_mille_us(500), Some(500));
    assert_eq!(rates.write_latency.per_mille_us(990), Some(1_000));
    assert_eq!(live.operations, [1_050]);
    assert!(live.events.is_empty(), "{:?}", live.events);
}

#[test]
fn a_restarted_server_has_no_rate_until_its_second_sample() {
    let (inventory, mut observed) = running();
    let mut live = ClusterMonitor::default();
    live.take(sample(&inventory, &observed, 0));
    let host = inventory.host_of(&node(1)).unwrap();
    let view = lab::facts_mut(&mut observed, host.as_str()).nodes.get_mut(&node(1)).unwrap();
    view.status.as_mut().unwrap().pid = 101;
    live.take(sample(&inventory, &observed, 1_000));
    let rates =
        |live: &ClusterMonitor, number: usize| live.picture.as_ref().unwrap().servers[number].rates.clone();
    assert_eq!((rates(&live, 0).is_some(), rates(&live, 1)), (true, None));
    live.take(sample(&inventory, &observed, 2_000));
    assert!(rates(&live, 1).is_some());
}

#[test]
fn events_describe_changes_and_mark_degradations() {
    let (inventory, mut observed) = running();
    let mut live = ClusterMonitor::default();
    for number in 0..3 {
        edit_status(&inventory, &mut observed, number, |server_status| {
            server_status.tablets = vec![tablet(1, 4)]
        });
    }
    live.take(sample(&inventory, &observed, 0));

    // Server 0 (node 1) stops. Server 1 (node 2) leads in a higher term, which server 2 does not know of yet.
    let host = inventory.host_of(&node(0)).unwrap();
    let view = lab::facts_mut(&mut observed, host.as_str()).nodes.get_mut(&node(0)).unwrap();
    (view.run, view.status) = (RunState::Stopped, None);
    edit_status(&inventory, &mut observed, 1, |server_status| server_status.tablets = vec![tablet(2, 5)]);
    live.take(sample(&inventory, &observed, 1_000));
    assert_eq!(
        event_texts(&live),
        [
            "cluster c0: running -> degraded (2 of 3 servers running)",
            "server 0: running -> stopped",
            "tablet 0: leader is server 1 (was 0)",
        ]
    );
    assert!(live.events[1].is_bad && !live.events[2].is_bad);

    for number in 1..3 {
        edit_status(&inventory, &mut observed, number, |server_status| {
            server_status.tablets[0].leader = None
        });
    }
    live.take(sample(&inventory, &observed, 2_000));
    assert_eq!(event_texts(&live)[3..], ["tablet 0: no leader known"]);
}

#[test]
fn the_monitors_history_is_bounded() {
    let (inventory, observed) = running();
    let mut silent = observed.clone();
    lab::silence(&mut silent, "10.77.0.12");
    let mut live = ClusterMonitor::default();
    for at in 0..1_000 {
        live.take(sample(&inventory, if at % 2 == 0 { &observed } else { &silent }, at * 1_000));
    }
    assert_eq!(live.operations.len(), HISTORY_MAX);
    assert_eq!(live.write_p99_us.len(), HISTORY_MAX);
    assert_eq!(live.events.len(), EVENTS_MAX);
    assert_eq!(live.events.back().unwrap().at_ms, 999_000);
}

#[test]
fn a_slow_disk_is_listed_among_the_clusters_problems() {
    let (inventory, mut observed) = running();
    for number in 0..3 {
        edit_status(&inventory, &mut observed, number, |server_status| {
            let took_us = if number == 2 { 480_000 } else { 1_200 };
            server_status.health = Some(Health { disk_sync_us: Some(took_us), ..Health::default() });
        });
    }
    let problems = sample(&inventory, &observed, 0).cluster.troubles;
    let sentences: Vec<String> = problems.iter().map(|problem| problem.sentence()).collect();
    assert!(sentences.contains(&"No.2: a disk sync takes 480 ms (others 1 ms)".to_owned()), "{sentences:?}");
}
