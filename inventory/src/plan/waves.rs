//! Which servers of a rolling change go together.
//!
//! *Invariant:* the servers of a wave lie in one zone, and no two of them vote in the same group: every
//! tablet and the meta group miss one replica at most, as they do when servers go one by one.

use std::collections::{BTreeMap, BTreeSet};

use dkc_core::ids::NodeId;
use dkc_core::ring::RingMap;

/// A server, by its position among those that were given.
pub(super) type Wave = Vec<usize>;

struct Gathering<'a> {
    zone: Option<&'a str>,
    groups: BTreeSet<usize>,
    servers: Wave,
}

/// Waves of at most `at_once` servers, zone by zone; that of the last server is the last one.
pub(super) fn waves(ring: &RingMap, meta_voters: &[NodeId], servers: &[NodeId], at_once: usize) -> Vec<Wave> {
    let mut groups_of: BTreeMap<NodeId, BTreeSet<usize>> = BTreeMap::new();
    let tablets = ring.tablets.iter().map(|place| Vec::from_iter(place.replicas()));
    for (group, nodes) in tablets.chain([meta_voters.to_vec()]).enumerate() {
        nodes.into_iter().for_each(|node| _ = groups_of.entry(node).or_default().insert(group));
    }
    let mut all: Vec<Gathering<'_>> = Vec::new();
    for (at, node) in servers.iter().enumerate() {
        let zone = ring.node(*node).and_then(|node| node.zone.as_deref());
        let groups = groups_of.remove(node).unwrap_or_default();
        let takes_it = |wave: &&mut Gathering<'_>| {
            wave.zone == zone && wave.servers.len() < at_once && wave.groups.is_disjoint(&groups)
        };
        match all.iter_mut().find(takes_it) {
            Some(wave) => {
                wave.groups.extend(groups);
                wave.servers.push(at);
            }
            None => all.push(Gathering { zone, groups, servers: vec![at] }),
        }
    }
    let has_last = |wave: &Gathering<'_>| wave.servers.contains(&(servers.len() - 1));
    let last_zone = all.iter().find(|wave| has_last(wave)).map(|wave| wave.zone);
    all.sort_by_key(|wave| (Some(wave.zone) == last_zone, wave.zone, has_last(wave)));
    all.into_iter().map(|wave| wave.servers).collect()
}
