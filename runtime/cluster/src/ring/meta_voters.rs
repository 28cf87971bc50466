//! Chooses the voters of the meta group, so that it survives the same failures as the tablets.

use std::collections::{BTreeMap, BTreeSet};

use dkc_base::ids::NodeId;
use dkc_base::ordering::Order;

use super::Node;

/// The number of voters at bootstrap, and the least that a cluster with enough servers has.
const VOTERS_MIN: usize = 3;

/// Chooses the initial voters of the meta group. It prefers distinct hosts, and then the lowest node ids. All
/// initial members must arrive at the same voters, whatever their release, so this rule never changes.
pub fn voters_of_meta<'a>(nodes: impl IntoIterator<Item = &'a Node>) -> Vec<NodeId> {
    next_voters_of_meta(nodes, &BTreeSet::new())
}

/// Chooses the voters of the meta group like [`voters_of_meta`], but prefers the `present` voters to lower
/// node ids.
pub(crate) fn next_voters_of_meta<'a>(
    nodes: impl IntoIterator<Item = &'a Node>,
    present: &BTreeSet<NodeId>,
) -> Vec<NodeId> {
    let mut sorted: Vec<&Node> = nodes.into_iter().collect();
    sorted.order_by_key(|node| (!present.contains(&node.node_id), node.node_id));
    let mut hosts = BTreeSet::new();
    let (first, again): (Vec<&Node>, Vec<&Node>) =
        sorted.into_iter().partition(|node| hosts.insert(&node.address.host));
    let by_host = first.into_iter().chain(again);
    let mut voters: Vec<NodeId> = by_host.map(|node| node.node_id).take(VOTERS_MIN).collect();
    voters.order();
    voters
}

/// Chooses the voters of a running cluster whose tablets have `replicas` replicas. The meta group gets enough
/// voters to tolerate as many failures as a tablet. The voters are spread over hosts and then over zones. If
/// several servers spread them equally well, it prefers a `present` voter, and then a server that is `up`.
pub fn spread_voters_of_meta(
    nodes: &[&Node],
    replicas: u32,
    present: &BTreeSet<NodeId>,
    up: &BTreeSet<NodeId>,
) -> Vec<NodeId> {
    // An even number of voters tolerates no more failures than the odd number below it.
    let count = ((replicas as usize).saturating_sub(1) / 2 * 2 + 1).max(VOTERS_MIN);
    let (mut on_host, mut in_zone, mut voters) = (BTreeMap::new(), BTreeMap::new(), BTreeSet::new());
    for _ in 0..count {
        let rank = |node: &&&Node| {
            let (host, id) = (on_host.get(&node.address.host).copied().unwrap_or(0), node.node_id);
            // As in the placement of tablets, a node without a zone is in a zone that consists of its host.
            let zone = node.zone.as_ref().map_or(host, |zone| in_zone.get(zone).copied().unwrap_or(0));
            (host, zone, !present.contains(&id), !up.contains(&id), id)
        };
        let Some(node) = nodes.iter().filter(|node| !voters.contains(&node.node_id)).min_by_key(rank) else {
            break;
        };
        voters.insert(node.node_id);
        *on_host.entry(&node.address.host).or_insert(0) += 1;
        node.zone.iter().for_each(|zone| *in_zone.entry(zone).or_insert(0) += 1);
    }
    voters.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::{MemberNo, NodeUuid};
    use proptest::prelude::*;

    use super::*;
    use crate::ring::{ActionProgress, MemberAction, ServiceState};

    /// Returns the nodes 1, 2, … on these hosts. Each host is in the zone that its first letter names.
    fn nodes(hosts: &[&str]) -> Vec<Node> {
        let node = |(id, host): (u16, &&str)| Node {
            node_id: NodeId(id.into()),
            uuid: NodeUuid(uuid::Uuid::from_u128(id.into())),
            number: MemberNo(id.into()),
            address: format!("{host}:{}", 8000 + id).parse().unwrap(),
            zone: Some(host[..1].into()),
            in_ring: ServiceState::ServiceIn,
            action: MemberAction::None,
            operate: ActionProgress::Nothing,
        };
        (1..).zip(hosts).map(node).collect()
    }

    fn chosen(nodes: &[Node], replicas: u32, present: &[u64], down: &[u64]) -> Vec<u64> {
        let up = nodes.iter().map(|node| node.node_id).filter(|id| !down.contains(&id.0)).collect();
        let (nodes, present): (Vec<_>, _) =
            (nodes.iter().collect(), present.iter().copied().map(NodeId).collect());
        spread_voters_of_meta(&nodes, replicas, &present, &up).iter().map(|id| id.0).collect()
    }

    #[test]
    fn the_voters_tolerate_as_many_failures_as_the_replicas() {
        let eight = nodes(&["a1", "b1", "c1", "d1", "e1", "f1", "g1", "h1"]);
        let counts: Vec<usize> = (1..=7).map(|replicas| chosen(&eight, replicas, &[], &[]).len()).collect();
        assert_eq!(counts, [3, 3, 3, 3, 5, 5, 7]);
        assert_eq!(chosen(&eight[..4], 5, &[], &[]), [1, 2, 3, 4]);
    }

    #[test]
    fn the_voters_move_only_to_spread_over_failure_domains() {
        let six = nodes(&["a1", "a2", "a3", "b1", "b2", "c1"]);
        assert_eq!(chosen(&six, 3, &[1, 2, 3], &[]), [1, 4, 6]);
        assert_eq!(chosen(&six, 3, &[1, 2, 3], &[1, 4]), [2, 5, 6], "servers that are up come first");
        assert_eq!(chosen(&six, 3, &[3, 5, 6], &[3]), [3, 5, 6], "a voter stays while it is down");
        assert_eq!(chosen(&six, 5, &[3, 5, 6], &[]), [1, 3, 4, 5, 6]);
        assert_eq!(chosen(&nodes(&["a1", "a1", "a1", "a2", "a3"]), 3, &[1, 2, 3], &[]), [1, 4, 5]);
    }

    proptest! {
        #[test]
        fn the_choice_of_voters_is_stable_even_if_servers_are_down(
            hosts in prop::collection::vec("[a-d][1-3]", 1..12),
            replicas in 1..=7_u32,
            present in prop::collection::vec(1..12_u64, 0..7),
            down in prop::collection::vec(1..12_u64, 0..4),
        ) {
            let nodes = nodes(&hosts.iter().map(String::as_str).collect::<Vec<_>>());
            let first = chosen(&nodes, replicas, &present, &[]);
            prop_assert_eq!(chosen(&nodes, replicas, &first, &down), first);
        }
    }
}
