//! Groups the servers of a rolling restart into waves that can restart together.
//!
//! *Invariant:* the servers of a wave are in one zone, and no two of them vote in the same Raft group. Every
//! tablet and the meta group therefore lack at most one replica, just as when servers restart one by one.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::NodeId;
use dkc_base::ordering::Order;
use dkc_cluster::ring::RingMap;

/// The servers that restart together, as indices into the list passed to [`waves()`].
pub(super) type Wave = Vec<usize>;

/// A wave under construction, with its zone and the Raft groups in which its servers have replicas.
struct WaveBuilder<'a> {
    zone: Option<&'a str>,
    groups: BTreeSet<usize>,
    servers: Wave,
}

/// Returns waves of at most `at_once` servers, ordered by zone. The wave that contains the last of `servers`
/// comes last.
pub(super) fn waves(ring: &RingMap, meta_voters: &[NodeId], servers: &[NodeId], at_once: usize) -> Vec<Wave> {
    let mut groups_of: BTreeMap<NodeId, BTreeSet<usize>> = BTreeMap::new();
    let tablets = ring.tablets.iter().map(|place| Vec::from_iter(place.replicas()));
    for (group, nodes) in tablets.chain([meta_voters.to_vec()]).enumerate() {
        nodes.into_iter().for_each(|node| _ = groups_of.entry(node).or_default().insert(group));
    }
    let mut all: Vec<WaveBuilder<'_>> = Vec::new();
    for (at, node) in servers.iter().enumerate() {
        let zone = ring.node(*node).and_then(|node| node.zone.as_deref());
        let groups = groups_of.remove(node).unwrap_or_default();
        let has_capacity = |wave: &&mut WaveBuilder<'_>| {
            wave.zone == zone && wave.servers.len() < at_once && wave.groups.is_disjoint(&groups)
        };
        match all.iter_mut().find(has_capacity) {
            Some(wave) => {
                wave.groups.extend(groups);
                wave.servers.push(at);
            }
            None => all.push(WaveBuilder { zone, groups, servers: vec![at] }),
        }
    }
    let has_last = |wave: &WaveBuilder<'_>| wave.servers.contains(&(servers.len() - 1));
    let last_zone = all.iter().find(|wave| has_last(wave)).map(|wave| wave.zone);
    all.order_by_key(|wave| (Some(wave.zone) == last_zone, wave.zone, has_last(wave)));
    all.into_iter().map(|wave| wave.servers).collect()
}
