//! Computes the peer set, which lists the servers to which this server stays connected.
//!
//! In a small ring (up to `ALL_CONNECTED_MAX` servers), these are all servers. In a large ring, they are the
//! servers that share a tablet with this server (its partners) and the voters of the meta group. The voters
//! connect to every server and gossip their observations (`state/gossip.rs` in `dkc-server`). Other
//! connections are opened on demand.

use std::collections::BTreeSet;
use std::time::Duration;

use dkc_base::ids::NodeId;
use dkc_net::{ALL_CONNECTED_MAX, is_large};

/// A server pings a silent peer, and closes the connection if no reply arrives. In a large ring it waits
/// longer before it pings some peers (see [`patience`]). The extra wait is one step from 32 servers, two
/// steps from 48, and so on for every `ALL_CONNECTED_MAX` servers.
const EXTRA_SILENCE_STEP: Duration = Duration::from_millis(250);
const EXTRA_SILENCE_MAX: Duration = Duration::from_secs(3);

/// Returns how much longer than usual a connection may be silent before it counts as dead, if it joins a
/// voter of the meta group and a server that is not its partner. The time grows with the number of servers,
/// because pings are most of a voter's work and no client request depends on these pings.
pub fn patience(servers: usize) -> Duration {
    (EXTRA_SILENCE_STEP * (servers / ALL_CONNECTED_MAX).saturating_sub(1) as u32).min(EXTRA_SILENCE_MAX)
}

/// The peer set of a server. None of its sets contains the server itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PeerSet {
    /// The servers that rely on this server's acknowledgements. They are the servers that share a tablet with
    /// this server. If this server votes in the meta group, the other voters count too. In a small ring, all
    /// other servers count.
    pub partners: BTreeSet<NodeId>,
    /// The voters of the meta group.
    pub voters: BTreeSet<NodeId>,
    /// The servers to stay connected to. These are the partners and voters, or all other servers if this
    /// server is a voter of the meta group.
    pub watched: BTreeSet<NodeId>,
    /// Whether `watched` contains all other servers.
    pub is_whole: bool,
}

impl PeerSet {
    /// Returns the peer set of a small ring, in which every other server is a partner.
    pub fn of_all(others: &BTreeSet<NodeId>, voters: &BTreeSet<NodeId>) -> PeerSet {
        PeerSet { partners: others.clone(), voters: voters & others, watched: others.clone(), is_whole: true }
    }

    /// Computes the peer set of the server `own`. `sharing` lists the servers that have a replica of one of
    /// its tablets. Until the voters are known, the servers with the lowest ids take their place.
    pub fn new(
        own: NodeId,
        others: &BTreeSet<NodeId>,
        voters: &BTreeSet<NodeId>,
        sharing: &BTreeSet<NodeId>,
    ) -> PeerSet {
        if !is_large(others.len() + 1) {
            return PeerSet::of_all(others, voters);
        }
        let (is_voter, mut voters, mut partners) = (voters.contains(&own), voters & others, sharing & others);
        if is_voter {
            partners.extend(&voters);
        } else if voters.is_empty() {
            voters.extend(others.iter().take(ALL_CONNECTED_MAX));
        }
        let watched = if is_voter { others.clone() } else { &partners | &voters };
        PeerSet { is_whole: watched.len() == others.len(), partners, voters, watched }
    }

    /// Returns the partners and voters. They are a few dozen at most, however large the ring is.
    pub fn near(&self) -> impl Iterator<Item = NodeId> {
        self.partners.union(&self.voters).copied()
    }

    pub fn is_near(&self, node: NodeId) -> bool {
        self.partners.contains(&node) || self.voters.contains(&node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: impl IntoIterator<Item = u64>) -> BTreeSet<NodeId> {
        ids.into_iter().map(NodeId).collect()
    }

    fn peer_set(own: u64, servers: u64, voters: &[u64], sharing: &[u64]) -> PeerSet {
        let others = ids((1..=servers).filter(|id| *id != own));
        PeerSet::new(NodeId(own), &others, &ids(voters.to_vec()), &ids(sharing.to_vec()))
    }

    #[test]
    fn in_a_small_ring_a_server_watches_all_other_servers() {
        let small = peer_set(4, 4, &[1, 2, 3], &[]);
        assert_eq!((small.partners, small.watched, small.is_whole), (ids(1..=3), ids(1..=3), true));
    }

    #[test]
    fn in_a_large_ring_only_voters_watch_every_server() {
        let plain = peer_set(50, 100, &[1, 2, 3], &[2, 50, 77, 200]);
        assert_eq!(
            (plain.partners, plain.watched, plain.is_whole),
            (ids([2, 77]), ids([1, 2, 3, 77]), false)
        );
        let voter = peer_set(1, 100, &[1, 2, 3], &[77]);
        assert_eq!((voter.partners, voter.watched, voter.is_whole), (ids([2, 3, 77]), ids(2..=100), true));
    }

    #[test]
    fn the_extra_timeout_grows_with_the_ring_up_to_three_seconds() {
        let in_ms = [1, 2, 4, 13, 64].map(|times| patience(times * ALL_CONNECTED_MAX).as_millis());
        assert_eq!(in_ms, [0, 250, 750, 3_000, 3_000]);
    }

    #[test]
    fn without_known_voters_the_first_servers_are_watched() {
        for voters in [&[][..], &[101, 102, 103]] {
            assert_eq!(peer_set(50, 100, voters, &[]).watched, ids(1..=ALL_CONNECTED_MAX as u64));
        }
    }
}
