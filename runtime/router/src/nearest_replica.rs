//! Which replica a read goes to that any may answer: the one that has answered soonest lately, which is the
//! nearest of those with little to do.

use dkc_base::ids::NodeId;
use dkc_cluster::wire::WIRE_VERSION_READ_ANY;
use dkc_net::Client;

use crate::latency::Pace;
use crate::routes::View;

/// One of so many reads goes to a replica by turns, so that all of them stay measured.
const MEASURE_EVERY: u32 = 32;

/// The replica to ask, if one answers that knows such reads.
pub(super) fn choose(view: &View, voters: &[NodeId], reads: u32) -> Option<(NodeId, Client)> {
    let able = |node: &NodeId| {
        let client = view.link(*node)?.answering()?;
        (client.wire_version() >= WIRE_VERSION_READ_ANY).then_some((*node, client))
    };
    if reads.is_multiple_of(MEASURE_EVERY) {
        // In a large ring this is what connects to them.
        voters.iter().filter_map(|node| view.use_link(*node)).for_each(|link| drop(link.current()));
        let first = (reads / MEASURE_EVERY) as usize % voters.len().max(1);
        return voters.iter().cycle().skip(first).take(voters.len()).find_map(able);
    }
    let able = voters.iter().filter_map(able);
    able.min_by_key(|(node, _)| view.pace(*node).map_or(0, Pace::us))
}
