//! Tests that the meta group's leader computes the placement in a large ring, unless some server could not
//! read the resulting log entry.

use dkc_base::ids::NodeId;
use dkc_cluster::control::ControlReply;
use dkc_net::ALL_CONNECTED_MAX;

use crate::lab::{Lab, Server, wait_for};
use crate::membership::{service_in, service_out};

/// The format version of a meta state whose log may contain a planned merge.
const PLANNED_FORMAT: u32 = 6;

fn meta_format(server: &Server) -> Option<u32> {
    Some(server.try_node_status()?.program?.disk?.meta)
}

/// Waits until every server has the same ring map and this format version, and returns the voters.
fn wait_until_all_agree(lab: &Lab, format: u32) -> Vec<NodeId> {
    lab.wait_until_merged(0);
    wait_for("all have the same ring map", || {
        let ring = lab.servers[0].meta().ring;
        lab.servers.iter().all(|server| server.try_meta().is_some_and(|meta| meta.ring == ring))
    });
    lab.servers.iter().for_each(|server| assert_eq!(meta_format(server), Some(format)));
    lab.servers[0].meta().ring.tablets.into_iter().flat_map(|place| place.voters).collect()
}

#[test]
fn a_large_ring_uses_planned_merges() {
    let mut lab = Lab::new(ALL_CONNECTED_MAX + 1, 6, |parameters| parameters.request_deadline_ms = 30_000);
    let (leaving, last) = (ALL_CONNECTED_MAX - 1, ALL_CONNECTED_MAX);
    lab.start_all();
    lab.found();
    let keys = || (0..20).map(|number| format!("key-{number}"));
    keys().for_each(|key| assert!(matches!(lab.servers[last].set(&key, "kept"), ControlReply::Data(_))));
    let node = lab.servers[leaving].entry.node_id;
    assert!(wait_until_all_agree(&lab, 1).contains(&node));

    service_out(&lab.servers[0], &lab.servers[leaving]);
    assert!(!wait_until_all_agree(&lab, PLANNED_FORMAT).contains(&node));

    service_in(&lab.servers[0], &lab.servers[leaving]);
    assert!(wait_until_all_agree(&lab, PLANNED_FORMAT).contains(&node));
    keys().for_each(|key| assert_eq!(lab.servers[leaving].get(&key).as_deref(), Some("kept")));
}
