//! Chooses the replica for a follower read. It prefers the lowest recent latency, which favours replicas that
//! are near and lightly loaded.

use dkc_base::ids::NodeId;
use dkc_net::Client;

use crate::latency::ReadLatency;
use crate::routes::View;

/// One in this many reads goes to the replicas in rotation, so that all their latencies stay up to date.
const MEASURE_EVERY: u32 = 32;

/// Returns the replica to ask, or `None` if none is responsive. `reads` is the
/// number of follower reads so far.
pub(super) fn choose(view: &View, voters: &[NodeId], reads: u32) -> Option<(NodeId, Client)> {
    let able = |node: &NodeId| Some((*node, view.link(*node)?.answering()?));
    if reads.is_multiple_of(MEASURE_EVERY) {
        // In a large ring, this opens the connections to the replicas.
        voters.iter().filter_map(|node| view.use_link(*node)).for_each(|link| drop(link.current()));
        let first = (reads / MEASURE_EVERY) as usize % voters.len().max(1);
        return voters.iter().cycle().skip(first).take(voters.len()).find_map(able);
    }
    let able = voters.iter().filter_map(able);
    able.min_by_key(|(node, _)| view.pace(*node).map_or(0, ReadLatency::us))
}
