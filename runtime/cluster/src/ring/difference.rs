//! Encodes a ring map as its difference from an earlier map, so that a slave that has the earlier map
//! receives only the changes.
//!
//! *Invariant:* applying a difference to its base map gives exactly the later map. Applying it to any other
//! map either gives that same result or fails.

use std::collections::BTreeMap;

use dkc_base::ids::RingVersion;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{Node, RingMap, TabletPlace};

/// The changes that turn one ring map into a later one. The two maps may be equal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingDifference {
    version: RingVersion,
    replicas: u32,
    nodes: Vec<Piece<Node>>,
    tablets: Vec<Piece<TabletPlace>>,
    /// The hash of the later map. It detects a difference that was applied to the wrong base map.
    digest: u64,
}

/// A section of the later map's list of nodes or tablets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Piece<T> {
    /// `count` unchanged items of the earlier list, starting at position `from`.
    Kept {
        from: u32,
        count: u32,
    },
    New(T),
}

impl RingDifference {
    /// Computes the difference that turns `earlier` into `later`.
    pub fn between(earlier: &RingMap, later: &RingMap) -> RingDifference {
        RingDifference {
            version: later.version,
            replicas: later.replicas,
            nodes: pieces(&earlier.nodes, &later.nodes, |node| node.node_id),
            tablets: pieces(&earlier.tablets, &later.tablets, |place| place.tablet),
            digest: digest(later),
        }
    }

    /// Returns the version of the later map.
    pub fn version(&self) -> RingVersion {
        self.version
    }

    /// Reconstructs the later map. Returns `None` if the difference does not fit `earlier`.
    pub fn applied_to(&self, earlier: &RingMap) -> Option<RingMap> {
        let later = RingMap {
            cluster: earlier.cluster,
            version: self.version,
            replicas: self.replicas,
            nodes: join_pieces(&earlier.nodes, &self.nodes)?,
            tablets: join_pieces(&earlier.tablets, &self.tablets)?,
        };
        (digest(&later) == self.digest && later.covers_every_slot_once()).then_some(later)
    }
}

fn digest(ring: &RingMap) -> u64 {
    xxh3_64(&to_bytes(ring))
}

fn to_bytes(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("plain data always encodes")
}

fn pieces<T: Clone + PartialEq, K: Ord>(earlier: &[T], later: &[T], key: impl Fn(&T) -> K) -> Vec<Piece<T>> {
    let positions: BTreeMap<K, u32> = earlier.iter().map(&key).zip(0..).collect();
    let mut pieces = Vec::new();
    for item in later {
        let kept = positions.get(&key(item)).copied().filter(|at| earlier[*at as usize] == *item);
        match (kept, pieces.last_mut()) {
            (Some(at), Some(Piece::Kept { from, count })) if *from + *count == at => *count += 1,
            (Some(at), _) => pieces.push(Piece::Kept { from: at, count: 1 }),
            (None, _) => pieces.push(Piece::New(item.clone())),
        }
    }
    pieces
}

/// Builds the later list from its pieces. It copies at most as many items as `earlier` has, so that a small
/// message cannot expand into a huge list.
fn join_pieces<T: Clone>(earlier: &[T], pieces: &[Piece<T>]) -> Option<Vec<T>> {
    let (mut later, mut left) = (Vec::new(), earlier.len());
    for piece in pieces {
        match piece {
            Piece::New(item) => later.push(item.clone()),
            Piece::Kept { from, count } => {
                left = left.checked_sub(*count as usize)?;
                later.extend_from_slice(earlier.get(*from as usize..)?.get(..*count as usize)?);
            }
        }
    }
    Some(later)
}

#[cfg(test)]
mod tests {
    use dkc_base::ids::{ClusterId, MemberNo, NodeId, NodeUuid};
    use proptest::prelude::*;
    use uuid::Uuid;

    use super::*;
    use crate::ring::{ActionProgress, MemberAction, ServiceState, tablet_ranges};

    fn ring_with(servers: impl IntoIterator<Item = u64>, tablets: u16) -> RingMap {
        let node = |id: u64| Node {
            node_id: NodeId(id),
            uuid: NodeUuid(Uuid::from_u128(id.into())),
            number: MemberNo(id as u32),
            address: format!("server-{id}.example:8020").parse().unwrap(),
            zone: None,
            in_ring: ServiceState::ServiceIn,
            action: MemberAction::None,
            operate: ActionProgress::Nothing,
        };
        let place = |(tablet, first_slot, last_slot)| TabletPlace {
            tablet,
            first_slot,
            last_slot,
            epoch: 1,
            voters: [1, 2, 3].map(NodeId).into(),
            learners: Vec::new(),
            preferred_leader: NodeId(1),
        };
        RingMap {
            cluster: ClusterId(Uuid::nil()),
            version: RingVersion(1),
            replicas: 3,
            nodes: servers.into_iter().map(node).collect(),
            tablets: tablet_ranges(tablets).map(place).collect(),
        }
    }

    #[test]
    fn a_change_of_a_large_ring_takes_a_few_bytes() {
        let earlier = ring_with(1..=1000, 10_000);
        let mut later = RingMap { version: RingVersion(2), ..ring_with(1..=1001, 10_000) };
        later.tablets[5000].learners.push(NodeId(1001));
        let bytes = |later| to_bytes(&RingDifference::between(&earlier, later)).len();
        assert!(to_bytes(&later).len() > 150_000);
        assert!(bytes(&later) < 128 && bytes(&earlier) < 32, "{}, {}", bytes(&later), bytes(&earlier));
    }

    #[test]
    fn a_difference_does_not_apply_to_another_map_of_the_same_version() {
        let difference = RingDifference::between(&ring_with(1..=3, 4), &ring_with(1..=4, 4));
        for other in [ring_with([1, 2, 5], 4), ring_with(1..=2, 4), ring_with(1..=3, 8)] {
            assert_eq!(difference.applied_to(&other), None);
        }
        assert_eq!(join_pieces(&[1, 2], &[0, 0].map(|from| Piece::Kept { from, count: 2 })), None);
    }

    proptest! {
        #[test]
        fn applying_the_difference_of_two_ring_maps_gives_the_later_map(
            servers in [(); 2].map(|()| proptest::sample::subsequence(Vec::from_iter(1..12), 0..11).prop_shuffle()),
            tablets in [(); 2].map(|()| 6..9_u16),
            moved in proptest::collection::vec(0..6_usize, 0..4),
        ) {
            let earlier = ring_with(servers[0].clone(), tablets[0]);
            let mut later = RingMap { version: RingVersion(9), replicas: 5, ..ring_with(servers[1].clone(), tablets[1]) };
            moved.into_iter().for_each(|at| later.tablets[at].epoch += 1);
            prop_assert_eq!(RingDifference::between(&earlier, &later).applied_to(&earlier), Some(later));
        }
    }
}
