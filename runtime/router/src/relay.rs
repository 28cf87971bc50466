//! Chooses a relay for a request whose leader is unreachable from this node. The relay is another server,
//! which forwards the request. The module also counts the relayed requests for each leader.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::{MemberNo, NodeId};
use dkc_net::{Client, Link};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::routes::View;

/// How long after the last relayed request `status` still reports the server as relayed.
const REPORT_WINDOW: Duration = Duration::from_secs(10);

/// The number of relayed requests and the time of the last one, for each server that answered them.
#[derive(Default)]
pub(super) struct RelayCounts(Mutex<BTreeMap<MemberNo, (u64, Instant)>>);

impl RelayCounts {
    pub(crate) fn note(&self, leader: MemberNo) {
        let now = Instant::now();
        let mut all = self.0.lock();
        let (count, last) = all.entry(leader).or_insert((0, now));
        (*count, *last) = (*count + 1, now);
    }

    pub(crate) fn count(&self, leader: MemberNo) -> u64 {
        self.0.lock().get(&leader).map_or(0, |(count, _)| *count)
    }

    pub(crate) fn is_recent(&self, leader: MemberNo) -> bool {
        self.0.lock().get(&leader).is_some_and(|(_, last)| last.elapsed() < REPORT_WINDOW)
    }
}

/// Returns true if a relay is worth trying. That is the case if the server does not answer now and the link
/// is past its first connection attempt.
pub(super) fn is_wanted(link: &Link) -> bool {
    link.answering().is_none() && link.has_failed()
}

/// Returns a responsive server that can forward requests to `leader`. It prefers the tablet's voters, because
/// they are the first to learn of a new leader.
pub(super) fn choose_server(view: &View, leader: NodeId, voters: &[NodeId]) -> Option<Client> {
    let others = view.ring.nodes.iter().map(|node| node.node_id);
    voters.iter().copied().chain(others).filter(|node| *node != leader).find_map(|node| {
        let link = view.link(node)?;
        link.answering().inspect(|_| link.note_use())
    })
}
