//! The detour of a request whose server does not answer here, while others may reach it: some other server
//! passes it on. How many requests went so is counted for each server that was not reached.

use std::collections::BTreeMap;
use std::time::Duration;

use dkc_base::ids::{MemberNo, NodeId};
use dkc_cluster::wire::WIRE_VERSION_RELAY;
use dkc_net::{Client, Link};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::routes::View;

/// For so long after the last one `status` says that requests are relayed.
const RECENT: Duration = Duration::from_secs(10);

/// Requests that other servers passed on, by the server that answered them.
#[derive(Default)]
pub(super) struct Relayed(Mutex<BTreeMap<MemberNo, (u64, Instant)>>);

impl Relayed {
    pub fn note(&self, leader: MemberNo) {
        let now = Instant::now();
        let mut all = self.0.lock();
        let (count, last) = all.entry(leader).or_insert((0, now));
        (*count, *last) = (*count + 1, now);
    }

    pub fn count(&self, leader: MemberNo) -> u64 {
        self.0.lock().get(&leader).map_or(0, |(count, _)| *count)
    }

    pub fn is_recent(&self, leader: MemberNo) -> bool {
        self.0.lock().get(&leader).is_some_and(|(_, last)| last.elapsed() < RECENT)
    }
}

/// Whether another way to the server is worth a try: it was reached once, or could not be, and does not
/// answer now.
pub(super) fn is_wanted(link: &Link) -> bool {
    link.answering().is_none() && link.has_failed()
}

/// A server that answers and can pass requests on to `leader`: a voter of the tablet if possible, which knows
/// the next leader first.
pub(super) fn through(view: &View, leader: NodeId, voters: &[NodeId]) -> Option<Client> {
    let others = view.ring.nodes.iter().map(|node| node.node_id);
    voters.iter().copied().chain(others).filter(|node| *node != leader).find_map(|node| {
        let link = view.link(node)?;
        let client = link.answering().inspect(|_| link.note_use())?;
        (client.wire_version() >= WIRE_VERSION_RELAY).then_some(client)
    })
}
