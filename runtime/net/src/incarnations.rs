//! Notices that a cluster was destroyed and created again, although it keeps its ids and certificates.
//!
//! A server names the *incarnation* of its data directory in each handshake. It never serves again after
//! losing its data (D4), so a known server with another incarnation belongs to a new cluster.
//!
//! *Invariant:* a new incarnation is counted before any request can use the connection that revealed it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};

use dkc_base::ids::NodeUuid;
use parking_lot::Mutex;

#[derive(Default)]
pub(super) struct Incarnations {
    of_servers: Mutex<BTreeMap<NodeUuid, u64>>,
    changes: AtomicU32,
}

impl Incarnations {
    /// Records a server's incarnation. A server that does not know its own sends 0, which is ignored.
    pub(crate) fn note(&self, server: NodeUuid, incarnation: u64) {
        let mut known = self.of_servers.lock();
        if incarnation != 0 && known.insert(server, incarnation).is_some_and(|old| old != incarnation) {
            // The other servers are new too, and must not count again.
            known.retain(|other, _| *other == server);
            self.changes.fetch_add(1, Ordering::SeqCst);
        }
    }

    pub(crate) fn changes(&self) -> u32 {
        self.changes.load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_cluster_counts_once_and_an_upgrade_or_a_rollback_does_not_count() {
        let seen = Incarnations::default();
        for (server, incarnation, want) in
            [(1, 0, 0), (1, 5, 0), (1, 0, 0), (1, 5, 0), (2, 6, 0), (2, 8, 1), (1, 7, 1), (1, 9, 2)]
        {
            seen.note(NodeUuid(uuid::Uuid::from_u128(server)), incarnation);
            assert_eq!(seen.changes(), want, "server {server} in incarnation {incarnation}");
        }
    }
}
