//! Gives access to the listener's connection count, its connection limit and its list of connected slaves.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use dkc_base::ids::NodeUuid;
use dkc_base::ordering::Gather;
use dkc_cluster::certificate::CLOCK_TOLERANCE_S;
use dkc_cluster::meta::{EnrolledSlave, MetaState};
use dkc_cluster::token::TokenId;
use dkc_net::{ConnectedSlaves, Listener};

pub struct PortConnections {
    count: Arc<AtomicU32>,
    max: Arc<AtomicU32>,
    slaves: ConnectedSlaves,
}

impl PortConnections {
    pub fn of(listener: &Listener) -> PortConnections {
        PortConnections {
            count: listener.connections(),
            max: listener.connections_max(),
            slaves: listener.connected_slaves(),
        }
    }

    /// Returns the number of open connections.
    pub fn count(&self) -> u32 {
        self.count.load(Ordering::Relaxed)
    }

    /// Returns the source address of each connected slave.
    pub fn slaves(&self) -> BTreeMap<NodeUuid, String> {
        let sources = self.slaves.sources().into_iter();
        sources.map(|(slave, source)| (slave, source.to_string())).gather()
    }

    /// Describes the connected slaves that joined with a reusable token. The meta state does not record such
    /// slaves, so the time at which a slave's certificate was signed is reported as the time at which it
    /// joined.
    pub(crate) fn unrecorded_slaves(&self, state: &MetaState) -> Vec<(NodeUuid, EnrolledSlave)> {
        let described = |(slave, access): (NodeUuid, Option<(NodeUuid, i64)>)| {
            let (token, from_s) = access?;
            let at_ms = u64::try_from(from_s + CLOCK_TOLERANCE_S).ok()? * 1000;
            Some((slave, state.unrecorded_slave(TokenId(token.0), slave, at_ms)?))
        };
        self.slaves.access_ids().into_iter().filter_map(described).collect()
    }

    /// Returns the expiry time of each connected slave's certificate.
    pub fn certificates_until_s(&self) -> BTreeMap<NodeUuid, i64> {
        self.slaves.certificates_until_s()
    }

    /// Sets the connection limit. Existing connections stay open.
    pub fn set_max(&self, max: u32) {
        self.max.store(max, Ordering::Relaxed);
    }
}
