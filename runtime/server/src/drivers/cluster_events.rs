//! Records events of the whole cluster in this node's history, if this server leads the meta group at that
//! moment: the start and end of each merge, and servers that stop answering or return.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use dkc_platform::worker;
use dkc_raft::Group;

use crate::state::known_ring::KnownRing;
use crate::state::liveness::Liveness;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// A change counts as recorded only once the meta group has a leader, so the death of that leader is too.
pub(crate) async fn note_absences(meta: &Group, ring: &KnownRing, liveness: &Liveness) {
    let (mut seen_up, mut absent) = (BTreeSet::new(), BTreeSet::new());
    loop {
        worker::tick(POLL_INTERVAL).await;
        let Some(ring) = ring.map().filter(|_| meta.leader().is_some()) else { continue };
        for node in &ring.nodes {
            let change = if liveness.is_up(node.node_id) {
                seen_up.insert(node.node_id);
                absent.remove(&node.node_id).then_some("answers again")
            } else {
                (seen_up.contains(&node.node_id) && absent.insert(node.node_id))
                    .then_some("stopped answering")
            };
            if let Some(change) = change.filter(|_| meta.is_leader()) {
                dkc_platform::activity::happened(format!("server No.{} {change}", node.number));
            }
        }
    }
}

pub(crate) async fn note_merges(meta: Arc<Group>) {
    let mut state = meta.machine.meta();
    let mut was_merging = state.borrow().merge().is_some();
    while worker::idle(state.changed()).await.is_ok() {
        let moves = state.borrow().merge().map(|merge| merge.moves.len());
        if std::mem::replace(&mut was_merging, moves.is_some()) != was_merging && meta.is_leader() {
            dkc_platform::activity::happened(
                moves.map_or("merge ended".into(), |moves| format!("merge of {moves} tablets began")),
            );
        }
    }
}
