//! Holds the mode and the addresses that a pair reports to its clients when it emulates Redis Cluster or
//! Sentinel.

use dkc_base::ids::NodeAddress;
use dkc_cluster::config::{Emulation, Pair};
use parking_lot::Mutex;

/// The emulation of one pair. Its addresses change with a reload, while the connections stay open.
#[derive(Default)]
pub(crate) struct PairEmulation {
    pub kind: Option<Emulation>,
    addresses: Mutex<Vec<NodeAddress>>,
}

impl PairEmulation {
    pub fn for_pair(pair: &Pair) -> PairEmulation {
        let emulation = PairEmulation { kind: pair.emulate.clone(), addresses: Mutex::default() };
        emulation.announce(pair);
        emulation
    }

    /// Sets the reported addresses to the pair's `announce` list, or to its listen address if that list is
    /// empty.
    pub fn announce(&self, pair: &Pair) {
        *self.addresses.lock() = if pair.announce.is_empty() {
            pair.listen.parse().into_iter().collect()
        } else {
            pair.announce.clone()
        };
    }

    /// Returns the pair's own address, followed by its siblings' addresses.
    pub fn addresses(&self) -> Vec<NodeAddress> {
        self.addresses.lock().clone()
    }

    pub fn is_cluster(&self) -> bool {
        self.kind == Some(Emulation::Cluster)
    }

    /// Returns the mode that `INFO` and `HELLO` report.
    pub fn mode(&self) -> &'static str {
        if self.is_cluster() { "cluster" } else { "standalone" }
    }
}
